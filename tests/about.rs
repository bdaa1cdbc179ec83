//! The first binary of `cargo test`, which says what will follow. Cargo runs packages, and the test
//! binaries of each, in alphabetical order. `summary.rs` is the last.

use harness::test_run;

const PLAN: &str = "
`cargo test` now runs:
  1. the unit tests, and tests of real servers and tools on loopback;
  2. the build of the simulator, which is this code compiled again for madsim;
  3. the simulator's scenarios, incidents and fuzzers, and a sweep of random clusters.
Steps 2 and 3 take most of the time. The last line gives the verdict.
";

fn main() -> std::io::Result<()> {
    if test_run::is_whole() {
        test_run::begin()?;
        println!("{PLAN}");
    }
    Ok(())
}
