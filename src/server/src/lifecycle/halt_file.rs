//! A marker file that prevents a member from starting after its log was proven inconsistent.
//!
//! Only a leader that saw this member's acknowledgments can prove that the entries were lost. After
//! the next election no member can, and this member would vote with a log that lacks committed
//! entries.

use bytes::Bytes;
use detcd_config::flags::Flags;
use detcd_env::Disk;
use detcd_storage::HALT_FILE;
use std::io;
use std::path::{Path, PathBuf};

/// The maximum number of bytes to display from the file.
const TEXT_BYTES_MAX: u64 = 4096;

/// Tells the operator how to replace a member that can't take part again under its ID.
pub(crate) fn replacement_advice(flags: &Flags) -> String {
    let rejoin = if flags.statefulset {
        "set this pod's volume aside (docs/operations/helm.md#set-a-volume-aside)"
    } else {
        "run `detcdctl member rejoin` on this machine (docs/runbooks/corruption.md)"
    };
    format!(
        "If the member runs elsewhere, this is a stale copy: retire it \
         (docs/operations/copies.md). Otherwise, if the other members have a leader, {rejoin}. If \
         they can't elect one, keep this directory and see docs/runbooks/disaster.md"
    )
}

/// Explains that this member's entries up to `commit` contradict the history of `other`.
pub(crate) fn divergence_message(commit: u64, other: &str) -> String {
    fork_message(&format!(
        "this member has committed entries up to {commit}, and {other} has others. This data \
         directory may be the only one with this member's history, so save its keys with \
         `detcdutl salvage --data-dir DIR --backup FILE`"
    ))
}

/// Explains how a cluster gets the two histories that `finding` describes, and what to do.
pub(crate) fn fork_message(finding: &str) -> String {
    format!(
        "the cluster has two histories: {finding}. A majority has lost acknowledged writes, or has \
         started on empty disks, from a backup or from older copies of its data. Keep all data \
         directories, and choose one history (docs/runbooks/corruption.md)"
    )
}

/// The `halted` file next to a member's WAL, which describes the cause and the remedy.
#[derive(Clone, Debug)]
pub(crate) struct HaltFile {
    dir: PathBuf,
}

impl HaltFile {
    pub(crate) fn new(dir: &Path) -> HaltFile {
        HaltFile { dir: dir.to_path_buf() }
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.dir.join(HALT_FILE)
    }

    /// Creates the file durably. The directory is synced before the text is written, so that the
    /// file exists even if the disk is too full for the text.
    pub(crate) async fn write(&self, disk: &dyn Disk, text: &str) -> io::Result<()> {
        let file = disk.create(&self.path()).await?;
        disk.sync_dir(&self.dir).await?;
        file.write(0, Bytes::copy_from_slice(text.as_bytes())).await?;
        file.sync().await
    }

    /// Returns the file's contents, which may be empty, or `None` if it does not exist.
    pub(crate) async fn read(&self, disk: &dyn Disk) -> io::Result<Option<String>> {
        if !disk.exists(&self.path()).await? {
            return Ok(None);
        }
        let file = disk.open_to_read(&self.path()).await?;
        let bytes = file.read(0, file.len().await?.min(TEXT_BYTES_MAX) as usize).await?;
        Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
    }

    pub(crate) async fn remove(&self, disk: &dyn Disk) -> io::Result<()> {
        disk.remove(&self.path()).await?;
        disk.sync_dir(&self.dir).await
    }
}
