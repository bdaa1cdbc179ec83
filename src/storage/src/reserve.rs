//! The disk reserve, which is released when the disk fills up.
//!
//! The space is held by a ballast file with no contents. Nothing depends on this file: it is
//! recreated if missing, and a crash may leave it with any length.

use crate::error::{is_bad_inode, is_full};
use detcd_env::Disk;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// The file name within the member's directory.
pub(crate) const FILE_NAME: &str = "reserve";

/// A member's disk reserve. The size is passed to each call, because it grows with the data.
pub struct Reserve {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl Reserve {
    /// Creates a handle for the reserve file at `path`, without performing any I/O.
    pub fn new(disk: Arc<dyn Disk>, path: PathBuf) -> Reserve {
        Reserve { disk, path }
    }

    /// Returns the free space needed to reserve `bytes`, or 0 if they are already reserved. An
    /// undersized reserve does not count, because it is replaced entirely.
    ///
    /// # Errors
    ///
    /// Fails if the reserve file's size can't be determined.
    pub async fn missing_bytes(&self, bytes: u64) -> io::Result<u64> {
        Ok(if bytes == 0 || self.held_bytes().await? >= bytes { 0 } else { bytes })
    }

    /// Returns the number of bytes reserved.
    ///
    /// # Errors
    ///
    /// Fails if the reserve file's size can't be determined. A missing file is not an error.
    pub async fn held_bytes(&self) -> io::Result<u64> {
        // This is polled every second, so keep the common case to a single call.
        if let Ok(bytes) = self.disk.file_len(&self.path).await {
            return Ok(bytes);
        }

        let path = self.path().await;
        if self.disk.exists(&path).await? { self.disk.file_len(&path).await } else { Ok(0) }
    }

    /// The reserve's path, or a fallback if that name has a corrupt inode and is unusable until
    /// `fsck`.
    async fn path(&self) -> PathBuf {
        // Once the fallback file exists, keep using it, even after `fsck` has repaired the name.
        let other = self.path.with_extension("1");
        let is_bad = self.disk.exists(&self.path).await.is_err_and(|error| is_bad_inode(&error));
        if is_bad || self.disk.exists(&other).await.unwrap_or(false) {
            other
        } else {
            self.path.clone()
        }
    }

    /// Frees the space for other files. Returns false if nothing was reserved.
    ///
    /// # Errors
    ///
    /// Fails if the reserve file can't be looked up or removed.
    pub async fn release(&self) -> io::Result<bool> {
        let path = self.path().await;
        let held = self.disk.exists(&path).await?;
        if held {
            self.disk.remove(&path).await?;
        }
        Ok(held)
    }

    /// Reserves `bytes`. If the disk is too full, reserves nothing and returns false.
    ///
    /// # Errors
    ///
    /// Fails if the old reserve can't be inspected or removed, or if allocation fails for a reason
    /// other than a full disk.
    pub async fn allocate(&self, bytes: u64) -> io::Result<bool> {
        if self.missing_bytes(bytes).await? == 0 {
            return Ok(true);
        }
        self.release().await?;
        let path = self.path().await;
        let allocated = async { self.disk.create(&path).await?.allocate(bytes).await };
        match allocated.await {
            Ok(()) => Ok(true),
            Err(error) => {
                // A partial reserve would only take space from other files.
                self.release().await?;
                if is_full(&error) { Ok(false) } else { Err(error) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_env::MemDisk;
    use futures::executor::block_on;
    use std::path::Path;

    const PATH: &str = "/m/reserve";

    fn disk() -> Arc<dyn Disk> {
        let disk = MemDisk::new();
        block_on(disk.create_dir_all(Path::new("/m"))).unwrap();
        Arc::new(disk)
    }

    #[test]
    fn reserve_can_be_allocated_released_and_reallocated() {
        let reserve = Reserve::new(disk(), PATH.into());
        let missing_bytes = || block_on(reserve.missing_bytes(4096)).unwrap();
        assert_eq!(missing_bytes(), 4096);
        assert!(!block_on(reserve.release()).unwrap(), "there is nothing to release yet");

        for _ in 0..2 {
            assert!(block_on(reserve.allocate(4096)).unwrap());
            assert_eq!(missing_bytes(), 0);

            assert!(block_on(reserve.release()).unwrap());
            assert_eq!(missing_bytes(), 4096);
        }
    }

    #[test]
    fn undersized_reserve_is_replaced_entirely() {
        let disk = disk();
        let reserve = Reserve::new(disk.clone(), PATH.into());
        let missing_bytes = |bytes| block_on(reserve.missing_bytes(bytes)).unwrap();
        block_on(reserve.allocate(4096)).unwrap();

        // A crash may leave a file that is too short.
        let file = block_on(disk.open(Path::new(PATH))).unwrap();
        block_on(file.set_len(9)).unwrap();
        assert_eq!(missing_bytes(4096), 4096);
        assert!(block_on(reserve.allocate(4096)).unwrap());
        assert_eq!(missing_bytes(4096), 0);

        // The required size may also grow.
        assert_eq!(missing_bytes(5000), 5000);
        assert!(block_on(reserve.allocate(5000)).unwrap());
        assert_eq!(missing_bytes(5000), 0);
    }

    #[test]
    fn reserve_of_zero_bytes_releases_nothing() {
        let reserve = Reserve::new(disk(), PATH.into());
        assert!(block_on(reserve.allocate(0)).unwrap());
        assert!(!block_on(reserve.release()).unwrap());
    }
}
