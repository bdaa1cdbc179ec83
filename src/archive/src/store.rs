//! The interface to the place that holds the files of an archive.

use bytes::Bytes;
use futures::future::BoxFuture;
use std::io;

/// A flat set of immutable files, such as a directory or a prefix in S3.
///
/// Files are read and written whole. A snapshot is cut into parts, so a file exceeds
/// `Settings::file_bytes` by little more than one revision.
///
/// Every call must end: timeouts are the store's job. A change that has failed or was cancelled may
/// still take effect, even later.
///
/// Only a store that locks out other writers may fail with `StorageFull` or `QuotaExceeded`. An
/// archiver then expires files even if it can't write its claim.
pub trait Store: Send + Sync {
    /// The names of all files, in any order. It may omit those created or deleted during the call.
    fn list(&self) -> BoxFuture<'_, io::Result<Vec<String>>>;

    /// The contents of a file, or the error `NotFound`.
    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Bytes>>;

    /// Creates a file atomically and durably, or fails with `AlreadyExists`.
    fn create<'a>(&'a self, name: &'a str, contents: Bytes) -> BoxFuture<'a, io::Result<()>>;

    /// Deletes a file. If there is none, it may succeed or fail with `NotFound`.
    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<()>>;
}
