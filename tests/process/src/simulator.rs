//! Starts the simulator, which is a separate build: package `sim` with `--cfg madsim`, in its own
//! target directory.
//!
//! The two builds must not share a directory, or the binaries of one would replace those of the
//! other. `--offline` is not passed, because a new machine has not yet downloaded the dependencies
//! of the simulated build.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The command that runs the simulator of the source tree at `root`, and builds it first if needed.
pub fn simulator(root: &Path, arguments: &[&str]) -> Command {
    let target = env::var_os("CARGO_TARGET_DIR").map_or(root.join("target"), PathBuf::from);
    // RUSTFLAGS from the environment replace those of a configuration file, so add our flag to
    // them.
    let mut flags = env::var("RUSTFLAGS").unwrap_or_default();
    flags.push_str(" --cfg madsim");
    let mut command = crate::cargo::cargo();
    command
        .current_dir(root)
        .args(["run", "--locked", "--quiet", "--profile", "simulated", "--package", "detcd-sim"])
        .arg("--target-dir")
        .arg(target.join("sim"))
        .arg("--")
        .args(arguments)
        .env("RUSTFLAGS", flags.trim())
        .env_remove("CARGO_ENCODED_RUSTFLAGS");
    command
}
