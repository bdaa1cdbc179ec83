//! Runs the scenarios in `tests/scenarios/` as part of `cargo test`. They need the simulated build.

use harness::simulator::simulator;
use std::path::Path;

#[test]
fn all_scenarios_pass() {
    let mut command = simulator(Path::new(env!("CARGO_MANIFEST_DIR")), &["scenario"]);
    let status = command.status().expect("cargo should be installed");
    assert!(status.success(), "a scenario failed; the command to repeat it is printed above");
}
