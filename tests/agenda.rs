//! Prints what plain `cargo test` is about to do. Cargo runs test targets in alphabetical order, so
//! this one comes first.

const AGENDA: &str = "
cargo test has three parts:

  - Tests across crates, and with real processes.
  - The simulator. It is built first, and then runs 2,000 clusters with faults.
    This is most of the time: about a quarter of an hour on two slow cores.
  - The unit tests of each crate, and the examples in their documentation.

For only the unit tests:     cargo test --lib
For all but the simulator:   cargo test -- --skip the_default_sweep
";

fn main() {
    // Arguments mean that tests are being filtered or listed, so this is not a full run.
    if std::env::args_os().len() == 1 {
        eprintln!("{AGENDA}");
    }
}
