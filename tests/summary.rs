//! The last binary of `cargo test`, which lists the skipped tests and gives the verdict.

use harness::test_run;

fn main() -> std::io::Result<()> {
    if test_run::is_whole() {
        println!("\n{}", test_run::finish()?);
    }
    Ok(())
}
