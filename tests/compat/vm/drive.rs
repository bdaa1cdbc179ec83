//! A drive with a volatile write cache, which nbdkit serves to a guest.
//!
//! With a plain file as its drive, a guest would keep every write that has left its kernel. The log
//! bypasses the page cache, so a missing sync would go unnoticed.

use anyhow::{Result, ensure};
use harness::{Run, retry};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

/// A sparse file of this size holds the drive.
const SIZE_BYTES: u64 = 1 << 30;

/// A drive. What is written to it reaches its file only when the guest flushes the cache.
pub(super) struct Drive {
    file: PathBuf,
    socket: PathBuf,
    nbdkit: Child,
}

impl Drive {
    /// Makes a drive in `dir` with an empty file system, such as `xfs`, and its default options.
    pub(super) fn format(dir: &Path, file_system: &str) -> Result<Drive> {
        let file = dir.join(format!("{file_system}.img"));
        File::create(&file)?.set_len(SIZE_BYTES)?;
        Command::new(format!("mkfs.{file_system}")).arg("-q").arg(&file).try_run_ok()?;

        let socket = file.with_extension("sock");
        let nbdkit = serve(&file, &socket)?;
        Ok(Drive { file, socket, nbdkit })
    }

    /// Its name for qemu.
    pub(super) fn address(&self) -> String {
        format!("nbd:unix:{}", self.socket.display())
    }

    /// Loses all that is in the cache. A flush that is under way is left half done.
    pub(super) fn power_off(&mut self) -> Result<()> {
        Ok(self.nbdkit.kill()?)
    }

    /// Serves the drive again after `power_off`.
    pub(super) fn power_on(&mut self) -> Result<()> {
        self.nbdkit.wait()?;
        fs::remove_file(&self.socket)?;
        self.nbdkit = serve(&self.file, &self.socket)?;
        Ok(())
    }
}

impl Drop for Drive {
    fn drop(&mut self) {
        drop(self.nbdkit.kill());
        drop(self.nbdkit.wait());
    }
}

fn serve(file: &Path, socket: &Path) -> Result<Child> {
    let mut nbdkit = Command::new("nbdkit");
    nbdkit.args(["--exit-with-parent", "--log=null", "--filter=cache", "--unix"]).arg(socket);
    nbdkit.arg("file").arg(file).args(["cache=writeback", "cache-min-block-size=4096"]);
    let child = nbdkit.spawn()?;

    retry(Duration::from_secs(60), || {
        ensure!(socket.exists(), "nbdkit does not listen");
        Ok(())
    })?;
    Ok(child)
}
