//! Runs the simulator as part of `cargo test`: the trace hashes, the incidents and the
//! default sweep.

use harness::simulator::simulator;
use std::path::Path;

/// The simulator runs as a subprocess, so its progress is visible despite test output capture.
#[test]
fn the_default_sweep_holds_all_guarantees() {
    let mut command = simulator(Path::new(env!("CARGO_MANIFEST_DIR")), &["test"]);
    let status = command.status().expect("failed to run cargo");
    assert!(status.success(), "simulation failed; the failing seeds are printed above");
}
