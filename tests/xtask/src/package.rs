//! Installs, uses, upgrades, downgrades and purges the Debian package, in an overlay of this
//! machine's files that ends with the stage.

use crate::Result;
use crate::tools::{cargo_install, require, require_binaries, work};
use std::process::Command;
use std::time::Duration;
use std::{env, os, thread};
use xshell::{Shell, cmd};

/// The internal command that runs `in_namespaces`.
pub(crate) const CHILD: &str = "run-package";
const UNSHARE: [&str; 4] = ["--mount", "--net", "--pid", "--fork"];
/// Mounts the overlay at `root` below the current directory.
const MOUNT: &str = "mount -t tmpfs tmpfs \"$PWD\" && cd \"$PWD\" && mkdir up work root && \
    mount -t overlay overlay -o lowerdir=/,upperdir=up,workdir=work root";
const AS_DETCD: [&str; 3] = ["--reuid=detcd", "--regid=detcd", "--init-groups"];

/// Packs the unoptimised binaries of the tests under two versions, and tests the packages.
pub(crate) fn run(sh: &Shell) -> Result {
    let xtask = env::current_exe()?;
    let overlay = sh.create_dir(work("overlay"))?;
    require_binaries(&["dpkg", "adduser", "systemd-analyze", "setpriv"]);
    require(cmd!(sh, "env -C {overlay} unshare {UNSHARE...} sh -c {MOUNT}"));
    cargo_install(sh, "cargo-deb@3.8.0");

    // With a test among its targets, the build has the features of `cargo test` and reuses it.
    cmd!(sh, "cargo build --bins --test ctl").run()?;
    let pack = || cmd!(sh, "cargo deb --package detcd --no-build --profile dev --fast --output");
    pack().arg(work("new.deb")).run()?;
    pack().arg(work("old.deb")).args(["--deb-version", "0.0.1"]).run()?;

    Ok(cmd!(sh, "unshare {UNSHARE...} {xtask} {CHILD}").run()?)
}

/// The test itself. It runs as the first process of new namespaces.
pub(crate) fn in_namespaces(sh: &Shell) -> Result {
    let overlay = work("overlay");
    let old = work("old.deb");
    let new = work("new.deb");
    let root = overlay.join("root");

    cmd!(sh, "env -C {overlay} sh -c {MOUNT}").run()?;
    cmd!(sh, "mount --bind /proc {root}/proc").run()?;
    cmd!(sh, "mount --bind /dev {root}/dev").run()?;
    cmd!(sh, "ip link set lo up").run()?;
    cmd!(sh, "cp {old} {new} {root}").run()?;
    os::unix::fs::chroot(root)?;
    sh.change_dir("/");

    cmd!(sh, "dpkg -i /old.deb").run()?;
    let _units = sh.push_dir("/usr/lib/systemd/system");
    cmd!(sh, "systemd-analyze verify ./detcd.service ./detcd-backup.timer").run()?;
    cmd!(sh, "systemd-analyze verify ./detcd-archive.service").run()?;

    cmd!(sh, "install -d -o detcd -g detcd /var/lib/detcd").run()?;
    sh.change_dir("/var/lib/detcd");
    with_member(sh, || {
        cmd!(sh, "detcdctl put kept yes").run()?;
        Ok(cmd!(sh, "setpriv {AS_DETCD...} detcdutl backup backups").run()?)
    })?;

    // The data must survive an upgrade and a downgrade.
    for package in ["/new.deb", "/old.deb"] {
        cmd!(sh, "dpkg -i {package}").run()?;
        with_member(sh, || {
            assert_eq!(cmd!(sh, "detcdctl get kept --print-value-only").read()?, "yes");
            Ok(())
        })?;
    }

    cmd!(sh, "dpkg --purge detcd").run()?;
    assert!(!sh.path_exists("/usr/bin/detcd"), "a purge removes the binary");
    assert!(!sh.path_exists("/etc/detcd/detcd.yaml"), "a purge removes the configuration");
    assert!(sh.path_exists("default.etcd"), "a purge keeps the data");
    Ok(())
}

/// Starts the installed server as its unit would, calls `client`, and stops the server.
fn with_member(sh: &Shell, client: impl FnOnce() -> Result) -> Result {
    let serve = cmd!(sh, "setpriv {AS_DETCD...} detcd --config-file /etc/detcd/detcd.yaml");
    let mut member = Command::from(serve).spawn()?;
    while cmd!(sh, "detcdctl endpoint health --command-timeout 1s").run().is_err() {
        if let Some(status) = member.try_wait()? {
            return Err(format!("the member has ended: {status}").into());
        }
        thread::sleep(Duration::from_millis(100));
    }

    client()?;
    // SAFETY: the call takes no pointers.
    unsafe { libc::kill(member.id().try_into()?, libc::SIGTERM) };
    member.wait()?;
    Ok(())
}
