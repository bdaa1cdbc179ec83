//! One file system that a member writes to, and its reserve.
//!
//! The reserve is a file that is deleted when the disk is full. An operator then deletes keys to
//! make space, so it must hold the log of those deletes and the files of a checkpoint.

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

    /// Waits until no other task uses the reserve. Restoring it takes several calls. If the log
    /// asked for the reserve between them, it would find none, and then lose the space to it.
    pub(super) async fn lock_reserve(&self) -> SemaphorePermit<'_> {
        self.reserve_lock.acquire().await.expect("nobody closes it")
    }

    pub(super) async fn free_bytes(&self) -> u64 {
        self.disk.free_bytes(&self.dir).await.unwrap_or(0)
    }

    pub(super) async fn reserved_bytes(&self) -> u64 {
        self.reserve.held_bytes().await.unwrap_or(0)
    }

    /// Brings the reserve to `reserve_bytes`, if `spare_bytes` stay free beside it. Returns false
    /// if there is too little space for that.
    pub(super) async fn restore_reserve(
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
        self.reserve.restore(reserve_bytes).await
    }

    /// Frees the reserve. Returns false if there is none.
    pub(super) async fn spend_reserve(&self) -> bool {
        self.reserve.spend().await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot free the disk reserve");
            false
        })
    }
}
