//! The cross-compilation stage, covering arm64 Linux (under qemu-user) and macOS.
//!
//! The CI workflow also runs the tests natively on both platforms.

use crate::Result;
use crate::tools::{require, require_binaries};
use xshell::{Shell, cmd};

const ARM64: &str = "aarch64-unknown-linux-gnu";
const MACOS: &str = "aarch64-apple-darwin";
const TARGET_DIR: &str = "target/cross";
/// From Debian's `gcc-aarch64-linux-gnu`.
const ARM64_COMPILER: &str = "aarch64-linux-gnu-gcc";
/// From Debian's `qemu-user`.
const QEMU: &str = "qemu-aarch64";
/// The cargo arguments for building the simulator.
const SIMULATED: [&str; 2] = ["--package=detcd-sim", "--config=build.rustflags=['--cfg','madsim']"];

pub(crate) fn run(sh: &Shell) -> Result {
    require_binaries(&[ARM64_COMPILER, QEMU]);
    require(cmd!(sh, "rustup target add {ARM64} {MACOS}"));
    sh.set_var("CARGO_TARGET_DIR", TARGET_DIR);

    compare_traces_on_arm64(sh)?;
    check_for_macos(sh)
}

/// Checks that an unoptimized arm64 simulator reproduces the trace hashes recorded by an optimized
/// x86-64 build.
fn compare_traces_on_arm64(sh: &Shell) -> Result {
    sh.set_var("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", ARM64_COMPILER);
    cmd!(sh, "cargo build --locked --target {ARM64} {SIMULATED...}").run()?;

    // Debian's `libc6-arm64-cross` installs libc here.
    sh.set_var("QEMU_LD_PREFIX", "/usr/aarch64-linux-gnu");
    Ok(cmd!(sh, "{QEMU} {TARGET_DIR}/{ARM64}/debug/sim hashes sim/trace-hashes.toml").run()?)
}

/// Type-checks everything that `cargo test` builds without `--cfg madsim`. Nothing is linked or
/// run.
fn check_for_macos(sh: &Shell) -> Result {
    // Stub out the C and C++ toolchain: AWS-LC and mimalloc would need Apple's SDK, and
    // `cargo check` does not use their object files.
    sh.set_var("CC_aarch64_apple_darwin", "true");
    sh.set_var("CXX_aarch64_apple_darwin", "true");
    sh.set_var("AR_aarch64_apple_darwin", "true");

    Ok(cmd!(sh, "cargo check --locked --target {MACOS} --all-targets").run()?)
}
