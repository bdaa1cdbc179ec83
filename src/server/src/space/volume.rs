//! A file system that the member writes to, and its disk reserve.
//!
//! The reserve is a ballast file that is deleted when the disk fills up. An operator then deletes
//! keys to free space, so the reserve must be large enough for the WAL entries of those deletes
//! plus a checkpoint.

use detcd_env::Disk;
use detcd_storage::Reserve;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{Semaphore, SemaphorePermit};

/// A directory, and the reserve on its file system.
pub(crate) struct Volume {
    disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
    reserve: Reserve,
    reserve_lock: Semaphore,
}

impl Volume {
    pub(crate) fn new(disk: &Arc<dyn Disk>, dir: PathBuf, reserve_path: PathBuf) -> Volume {
        Volume {
            disk: disk.clone(),
            dir,
            reserve: Reserve::new(disk.clone(), reserve_path),
            reserve_lock: Semaphore::new(1),
        }
    }

    /// Acquires exclusive access to the reserve. Restoring it takes several disk operations, and if
    /// the log writer needed it in between, it would find no reserve and then lose the free space
    /// to the new one.
    pub(super) async fn lock_reserve(&self) -> SemaphorePermit<'_> {
        self.reserve_lock.acquire().await.expect("semaphore is never closed")
    }

    pub(super) async fn free_bytes(&self) -> u64 {
        self.disk.free_bytes(&self.dir).await.unwrap_or(0)
    }

    pub(super) async fn reserved_bytes(&self) -> u64 {
        self.reserve.held_bytes().await.unwrap_or(0)
    }

    /// Restores the reserve to `reserve_bytes`, provided that `spare_bytes` remain free. Returns
    /// false if there is not enough space.
    pub(super) async fn allocate_reserve(
        &self,
        reserve_bytes: u64,
        spare_bytes: u64,
    ) -> io::Result<bool> {
        let free_bytes = self.disk.free_bytes(&self.dir).await?;
        let missing_bytes = self.reserve.missing_bytes(reserve_bytes).await?;
        if free_bytes < missing_bytes.saturating_add(spare_bytes) {
            return Ok(false);
        }
        if missing_bytes == 0 {
            return Ok(true);
        }
        self.reserve.allocate(reserve_bytes).await
    }

    /// Frees the reserve. Returns false if there is none.
    pub(super) async fn release_reserve(&self) -> bool {
        self.reserve.release().await.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to release the disk reserve");
            false
        })
    }
}
