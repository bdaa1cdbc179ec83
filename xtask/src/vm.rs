//! The stage that runs virtual machines. Its tests are in `tests/external/vm`.

use crate::runner::skip;
use crate::selection::external;
use crate::tools::{self, require, require_binaries, work};
use crate::{Result, last_release, release};
use std::env;
use std::path::PathBuf;
use xshell::{Shell, cmd};

/// Tests the release package on Debian with systemd, and the server under power failures.
pub(crate) fn run(sh: &Shell) -> Result {
    fetch_kernel(sh)?;
    require_binaries(&["nbdkit", "mkfs.xfs"]);
    sh.set_var("DETCD_DEBIAN", debian_root(sh)?);
    let built = release::build(sh)?;
    sh.set_var("DETCD_PROGRAM", built.join("detcd"));

    let package = work("new.deb");
    release::write_licenses(sh)?;
    release::package(sh, &built, &package)?;
    sh.set_var("DETCD_PACKAGE", package);
    sh.set_var("DETCD_OLD_PACKAGE", last_release::package(sh)?);

    Ok(external(sh, "vm::").run()?)
}

/// Checks that guests can run here and points the tests at Debian's kernel and busybox.
fn fetch_kernel(sh: &Shell) -> Result {
    if env::consts::ARCH != "x86_64" {
        skip("the guests are for x86-64");
    }
    require_binaries(&["qemu-system-x86_64", "setpriv", "depmod", "modprobe", "mkfs.ext4"]);

    let dir = work("kernel");
    if !dir.join("boot").exists() {
        // This metapackage depends on the current kernel package.
        let listed = cmd!(sh, "apt-cache depends linux-image-cloud-amd64").read();
        let listed = listed.unwrap_or_else(|_| skip("apt does not know Debian's kernel"));
        let kernel = listed.lines().find_map(|line| line.trim().strip_prefix("Depends: "));

        sh.create_dir(&dir)?;
        tools::unpack_debian(sh, &[kernel.ok_or("no kernel")?, "busybox-static"], &dir)?;
    }
    sh.set_var("DETCD_KERNEL", dir);
    Ok(())
}

/// Bootstraps a minimal Debian system and returns its directory. Requires root.
fn debian_root(sh: &Shell) -> Result<PathBuf> {
    require_binaries(&["debootstrap"]);

    let dir = work("debian");
    let packages = "--include=systemd-sysv,dbus,adduser";
    require(cmd!(sh, "debootstrap --variant=minbase {packages} bookworm {dir}").ignore_stdout());
    sh.remove_path(dir.join("var/cache/apt/archives"))?;
    // An emulated apt would take minutes to read the list of all packages.
    sh.remove_path(dir.join("var/lib/apt/lists"))?;
    Ok(dir)
}
