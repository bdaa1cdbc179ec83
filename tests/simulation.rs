//! Runs the standard set of simulations as part of `cargo test`.

use process::simulator::simulator;
use std::env;
use std::path::Path;

/// Seeds of this set: half of them in the standard mode and half in the lite mode, and a tenth more
/// each in the modes whose faults spare a quorum, and with switches.
const SEEDS: &str = "5000";

#[test]
fn the_everyday_sweep_holds_all_guarantees() {
    let seeds = env::var("SIM_SEEDS").unwrap_or_else(|_| SEEDS.to_string());
    let arguments = ["everyday", "--seeds", &seeds, "sim/trace-hashes.toml"];
    let mut command = simulator(Path::new(env!("CARGO_MANIFEST_DIR")), &arguments);
    let status = command.status().expect("cargo is there, for it runs this test");
    assert!(status.success(), "the simulation failed; the seeds to repeat are printed above");
}
