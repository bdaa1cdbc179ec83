//! The storage backend interface for archives.

use bytes::Bytes;
use futures::future::BoxFuture;
use std::io;

/// A flat set of immutable files, such as a directory or a prefix in S3.
///
/// Files are read and written whole. A snapshot is cut into parts, so a file exceeds
/// `Settings::file_bytes` by little more than one revision.
///
/// Every call must eventually complete, so implementations are responsible for timeouts. A failed
/// or canceled change may still take effect at any later time.
///
/// Only a store that locks out other writers may fail with `StorageFull` or `QuotaExceeded`. An
/// archiver then expires files even if it can't write its claim.
pub trait Store: Send + Sync {
    /// Lists all file names, in any order. Files created or deleted during the call may be omitted.
    fn list(&self) -> BoxFuture<'_, io::Result<Vec<String>>>;

    /// Reads a file, or fails with `NotFound`.
    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Bytes>>;

    /// Creates a file atomically and durably, or fails with `AlreadyExists`.
    fn create<'a>(&'a self, name: &'a str, contents: Bytes) -> BoxFuture<'a, io::Result<()>>;

    /// Deletes a file. Deleting a missing file may either succeed or fail with `NotFound`.
    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<()>>;
}
