//! Says what plain `cargo test` is about to do. Cargo runs tests in the order of their names, so
//! this comes first.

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
    // Whoever names some tests, or asks for their list, is not about to run them all.
    if std::env::args_os().len() == 1 {
        eprintln!("{AGENDA}");
    }
}
