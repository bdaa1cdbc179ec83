//! The file that keeps a member from starting once its log was proved inconsistent.
//!
//! Only a leader that has seen this member's acknowledgements can prove that they are lost. After
//! the next election nobody can, and the member would vote with a log that lacks committed entries.

use bytes::Bytes;
use detcd_env::Disk;
use std::io;
use std::path::{Path, PathBuf};

/// The most bytes of the file that are shown.
const TEXT_BYTES_MAX: u64 = 4096;

/// The file `halted` beside the log of a member. It holds the cause and the remedy as text.
#[derive(Clone, Debug)]
pub(crate) struct HaltFile {
    dir: PathBuf,
}

impl HaltFile {
    pub(crate) fn new(dir: &Path) -> HaltFile {
        HaltFile { dir: dir.to_path_buf() }
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.dir.join("halted")
    }

    /// Creates the file durably. The directory is synced before the text is written, so that the
    /// file exists even if the disk is too full for the text.
    pub(crate) async fn write(&self, disk: &dyn Disk, text: &str) -> io::Result<()> {
        let file = disk.create(&self.path()).await?;
        disk.sync_dir(&self.dir).await?;
        file.write(0, Bytes::copy_from_slice(text.as_bytes())).await?;
        file.sync().await
    }

    /// The text of the file, which may be empty; `None` if there is no file.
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
