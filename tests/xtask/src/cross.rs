//! The stages for other machines than this one: arm64 Linux under qemu-user, and macOS.
//!
//! qemu-user runs Arm's instructions on this machine's kernel. So it finds wrong types, constants
//! and system calls, but not the reordering of memory accesses that a real Arm processor does.

use crate::Result;
use crate::tools::{require, require_binaries, work};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command};
use xshell::{Cmd, Shell, cmd};

const ARM64: &str = "aarch64-unknown-linux-gnu";
const MACOS: &str = "aarch64-apple-darwin";
const TARGET_DIR: &str = "target/cross";
/// From Debian's `gcc-aarch64-linux-gnu`.
const ARM64_COMPILER: &str = "aarch64-linux-gnu-gcc";
/// From Debian's `qemu-user`.
const QEMU: &str = "qemu-aarch64";
/// The arguments with which cargo builds the simulator.
const SIMULATED: [&str; 2] = ["--package=detcd-sim", "--config=build.rustflags=['--cfg','madsim']"];

/// Type-checks for macOS all that plain `cargo test` builds. Nothing is linked or run.
pub(crate) fn macos(sh: &Shell) -> Result {
    build_for(sh, MACOS);
    // The C code of ring and mimalloc would need Apple's SDK. A check needs no object files.
    sh.set_var("CC_aarch64_apple_darwin", "true");
    sh.set_var("AR_aarch64_apple_darwin", "true");

    cmd!(sh, "cargo check --locked --workspace --all-targets").run()?;
    Ok(cmd!(sh, "cargo check --locked {SIMULATED...}").run()?)
}

/// Writes to an arm64 member. The keys must survive a kill, and a backup with its restore.
pub(crate) fn arm64(sh: &Shell) -> Result {
    prepare_arm64(sh);
    cmd!(sh, "cargo build --locked --bin detcd --bin detcdctl").run()?;

    let dir = sh.create_dir(work("arm64"))?;
    let member = Member::start(sh, &dir.join("first"))?;
    let mut written = Vec::new();
    for number in 10..25 {
        let key = format!("key/{number}");
        let value = key.repeat(50 * number);
        member.client().args(["put", &key, &value]).run()?;
        written.extend([key, value]);
    }
    drop(member);

    let member = Member::start(sh, &dir.join("first"))?;
    assert!(member.read_all()? == written, "the keys differ after the kill");
    let backup = dir.join("backup.db");
    member.client().args(["snapshot", "save"]).arg(&backup).run()?;
    drop(member);

    let restored = dir.join("restored");
    let restore = emulated(sh, "detcdctl").args(["snapshot", "restore"]).arg(&backup);
    restore.arg("--data-dir").arg(&restored).run()?;
    let member = Member::start(sh, &restored)?;
    assert!(member.read_all()? == written, "the keys differ after the restore");
    Ok(())
}

/// An arm64 simulator must give the traces whose hashes were written on x86-64.
pub(crate) fn arm64_seeds(sh: &Shell) -> Result {
    prepare_arm64(sh);
    cmd!(sh, "cargo build --locked {SIMULATED...}").run()?;
    Ok(emulated(sh, "sim").args(["hashes", "sim/trace-hashes.toml"]).run()?)
}

/// Makes cargo build for `target` in this shell, as quickly as it can.
fn build_for(sh: &Shell, target: &str) {
    require(cmd!(sh, "rustup target add {target}"));
    sh.set_var("CARGO_BUILD_TARGET", target);
    sh.set_var("CARGO_TARGET_DIR", TARGET_DIR);
}

fn prepare_arm64(sh: &Shell) {
    require_binaries(&[ARM64_COMPILER, QEMU]);
    build_for(sh, ARM64);
    sh.set_var("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", ARM64_COMPILER);
    // Debian's `libc6-arm64-cross` has the C library here.
    sh.set_var("QEMU_LD_PREFIX", "/usr/aarch64-linux-gnu");
}

fn emulated<'a>(sh: &'a Shell, binary: &str) -> Cmd<'a> {
    cmd!(sh, "{QEMU} {TARGET_DIR}/{ARM64}/debug/{binary}").quiet()
}

/// A lone member under qemu. Dropping it kills the process, like `kill -9`.
struct Member<'a> {
    sh: &'a Shell,
    url: String,
    process: Child,
}

impl<'a> Member<'a> {
    /// Starts it on free ports, and waits until it serves.
    fn start(sh: &'a Shell, data_dir: &Path) -> Result<Member<'a>> {
        let url = format!("http://{}", TcpListener::bind("127.0.0.1:0")?.local_addr()?);
        let command = emulated(sh, "detcd")
            .args(["--listen-client-urls", &url, "--advertise-client-urls", &url])
            .args(["--listen-peer-urls=http://127.0.0.1:0", "--log-level=warn"])
            // Old values must then be read from data files, while the newest are only in the log.
            .args(["--snapshot-count=10", "--resident-bytes=1000"])
            .arg("--data-dir")
            .arg(data_dir);

        let member = Member { sh, url, process: Command::from(command).spawn()? };
        member.client().args(["get", "ready"]).run()?;
        Ok(member)
    }

    fn client(&self) -> Cmd<'a> {
        let long_timeouts = ["--dial-timeout=60s", "--command-timeout=60s"];
        emulated(self.sh, "detcdctl").args(["--endpoints", &self.url]).args(long_timeouts)
    }

    /// Each key, followed by its value.
    fn read_all(&self) -> Result<Vec<String>> {
        let listing = self.client().args(["get", "", "--prefix"]).read()?;
        Ok(listing.lines().map(String::from).collect())
    }
}

impl Drop for Member<'_> {
    fn drop(&mut self) {
        // The process may have ended by itself; then both calls change nothing.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}
