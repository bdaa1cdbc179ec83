//! `StorageError`: storage failures, with advice for the operator.

use detcd_env::{DiskFuture, descriptors, platform};
use detcd_state::apply::compatibility::Unsupported;
use std::io;
use std::path::{Path, PathBuf};

/// A storage failure.
///
/// These failures are local to one replica, so they must never affect the result of applying an
/// entry. The table in `docs/internals/storage-format.md` lists how each is handled.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The device or the file system failed.
    #[error("{action} {path}: {source}; {}", advice(.source))]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The failed operation, used as the message prefix.
        action: &'static str,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The disk is full, and nothing durable was changed. The caller may continue to read, and try
    /// again.
    #[error("{path}: no space left on the device; free some space")]
    NoSpace {
        /// The path being written.
        path: PathBuf,
    },
    /// Too many files are open. Nothing was changed, and the caller may try again.
    #[error("{path}: too many open files; raise the limit (ulimit -n, LimitNOFILE)")]
    NoDescriptors {
        /// The path being opened.
        path: PathBuf,
    },
    /// A new file was found corrupt before anything depended on it. The caller may rewrite it.
    #[error(
        "{path} was corrupt immediately after being written; if this happens again, replace the \
         device"
    )]
    CorruptOnWrite {
        /// The new file.
        path: PathBuf,
    },
    /// Durable data failed verification.
    #[error("{path} is corrupt at byte {offset}: {detail}; {}", REPLACE)]
    Corrupt {
        /// The corrupt file.
        path: PathBuf,
        /// Where the check failed, in bytes from the start of the file.
        offset: u64,
        /// The failed check, for the operator.
        detail: String,
    },
    /// The log lacks entries that a durable commit index or a checkpoint depends on.
    #[error("{path} is incomplete: {detail}; {}", REPLACE)]
    Missing {
        /// The incomplete file or directory.
        path: PathBuf,
        /// A description of the missing data.
        detail: String,
    },
    /// The file was written by a later version of detcd.
    #[error(
        "{path} has format version {found}, but this binary supports up to version {supported}; \
         use the newer version that wrote it"
    )]
    Newer {
        /// The file.
        path: PathBuf,
        /// The format version of the file.
        found: u32,
        /// The highest version that this binary reads.
        supported: u32,
    },
    /// The file format is supported, but the contents require a different version of detcd.
    #[error("{path}: {reason}")]
    Unsupported {
        /// The manifest or the WAL directory.
        path: PathBuf,
        /// What this binary does not support.
        reason: Unsupported,
    },
    /// The directory has no log: none was ever created, or its creation was interrupted.
    #[error(
        "{path} contains no write-ahead log: configure the member to join or bootstrap a cluster"
    )]
    NotInitialized {
        /// The directory.
        path: PathBuf,
    },
    /// The directory already holds a member's data.
    #[error("{path} already contains member data; choose an empty directory")]
    AlreadyInitialized {
        /// The directory.
        path: PathBuf,
    },
    /// A restore into the directory failed or was interrupted.
    #[error(
        "{path} contains an unfinished restore; run `detcdutl snapshot restore` again, or abandon \
         it with `detcdutl set-aside move`"
    )]
    UnfinishedRestore {
        /// The data directory.
        path: PathBuf,
    },
    /// The member's WAL is not in the requested directory.
    #[error(
        "this member's WAL is in {found}, not in {requested}; start with --wal-dir={found}, or \
         move its files first. If the member was just restored and has never run, you can instead \
         repeat the restore into empty directories: detcdutl snapshot restore FILE \
         --wal-dir={requested}, with the other flags as before"
    )]
    WalElsewhere {
        /// The directory implied by the flags.
        requested: PathBuf,
        /// The directory that holds the log.
        found: PathBuf,
    },
    /// The data directory may be a copy whose recorded WAL belongs to the original.
    #[error(
        "{path} uses a separate WAL directory and may have been copied or moved; specify that \
         directory with --wal-dir. A copied data directory needs its own copy of the WAL: never \
         use the original"
    )]
    WalDirNotSpecified {
        /// The data directory's `member` subdirectory.
        path: PathBuf,
    },
    /// The recorded WAL directory is missing or is not the one that was used before.
    #[error("{path} no longer contains this member's WAL; check that its disk is mounted")]
    WalGone {
        /// The recorded directory.
        path: PathBuf,
    },
    /// Another process is using the data directory.
    #[error(
        "{path} is locked: another process is using this directory; stop it or use a different \
         directory"
    )]
    Locked {
        /// The directory that could not be locked.
        path: PathBuf,
    },
    /// An earlier write failed or was abandoned, so the on-disk state is unknown.
    #[error(
        "{path}: an earlier write failed, leaving the on-disk state unknown; restart the process"
    )]
    Poisoned {
        /// The target of that write.
        path: PathBuf,
    },
}

impl StorageError {
    /// Wraps an I/O error. A full disk and file descriptor exhaustion map to their own variants.
    pub fn io(path: &Path, action: &'static str, source: io::Error) -> StorageError {
        if descriptors::are_exhausted(&source) {
            return StorageError::NoDescriptors { path: path.to_path_buf() };
        }
        if is_full(&source) {
            return StorageError::NoSpace { path: path.to_path_buf() };
        }
        StorageError::Io { path: path.to_path_buf(), action, source }
    }

    /// Wraps an error from opening or reading a file that must exist. Returns `Corrupt` if the file
    /// is missing or truncated, or if the device or file system has lost its data.
    pub fn from_read(path: &Path, offset: u64, source: io::Error) -> StorageError {
        if is_lost(&source) {
            StorageError::corrupt(path, offset, format!("read failed ({source})"))
        } else {
            StorageError::io(path, "reading", source)
        }
    }

    /// Wraps an error from renaming a temporary file to its final name. If the temporary file has
    /// vanished, the result is `CorruptOnWrite`, so that the caller writes it again.
    pub(crate) fn from_rename(path: &Path, source: io::Error) -> StorageError {
        match source.kind() {
            io::ErrorKind::NotFound => StorageError::CorruptOnWrite { path: path.to_path_buf() },
            _ => StorageError::io(path, "renaming", source),
        }
    }

    /// Whether durable data is corrupt or missing.
    pub fn is_corruption(&self) -> bool {
        matches!(self, StorageError::Corrupt { .. } | StorageError::Missing { .. })
    }

    /// Whether the data is intact, but requires a different version of detcd.
    pub fn is_unsupported(&self) -> bool {
        matches!(self, StorageError::Newer { .. } | StorageError::Unsupported { .. })
    }

    /// The error message without the data loss advice.
    pub fn summary(&self) -> String {
        let text = self.to_string();
        text.strip_suffix(REPLACE).map_or(&*text, |text| text.trim_end_matches("; ")).to_string()
    }

    /// Whether the error is transient: nothing was changed, and the caller may retry.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            StorageError::NoSpace { .. }
                | StorageError::NoDescriptors { .. }
                | StorageError::CorruptOnWrite { .. }
        )
    }

    /// Converts `Corrupt` to the transient `CorruptOnWrite`. Use this for a newly written file that
    /// nothing depends on yet.
    pub fn into_corrupt_on_write(self) -> StorageError {
        match self {
            StorageError::Corrupt { path, .. } => StorageError::CorruptOnWrite { path },
            other => other,
        }
    }

    /// Creates a `Corrupt` error for the byte at `offset`.
    pub fn corrupt(path: &Path, offset: u64, detail: impl Into<String>) -> StorageError {
        StorageError::Corrupt { path: path.to_path_buf(), offset, detail: detail.into() }
    }

    /// Creates a `Missing` error. `detail` describes the missing data.
    pub fn missing(path: &Path, detail: impl Into<String>) -> StorageError {
        StorageError::Missing { path: path.to_path_buf(), detail: detail.into() }
    }
}

/// Adds the affected path to the error from a disk operation.
pub(crate) trait IoContext<T> {
    /// Wraps the error with [`StorageError::io`]. `action` names the operation, such as "syncing".
    fn context(self, path: &Path, action: &'static str) -> Result<T, StorageError>;

    /// Wraps the error with [`StorageError::from_read`], so that lost data counts as corruption.
    fn read_context(self, path: &Path, offset: u64) -> Result<T, StorageError>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn context(self, path: &Path, action: &'static str) -> Result<T, StorageError> {
        self.map_err(|source| StorageError::io(path, action, source))
    }

    fn read_context(self, path: &Path, offset: u64) -> Result<T, StorageError> {
        self.map_err(|source| StorageError::from_read(path, offset, source))
    }
}

/// Converts the length of a file that is about to be read into memory.
///
/// Files have no fixed size limit, because the settings determine how large a request can be. A
/// failed allocation aborts the process, so a large one is tried first.
///
/// # Errors
///
/// Returns `OutOfMemory`, which does not count as corruption, if the allocation would fail.
pub fn length_in_memory(file_bytes: u64) -> io::Result<usize> {
    const UNCHECKED_BYTES_MAX: usize = 64 << 20;

    let length = usize::try_from(file_bytes).unwrap_or(usize::MAX);
    let mut trial = Vec::<u8>::new();
    if length > UNCHECKED_BYTES_MAX && trial.try_reserve_exact(length).is_err() {
        let text = format!("the file has {file_bytes} bytes, which do not fit in memory");
        return Err(io::Error::new(io::ErrorKind::OutOfMemory, text));
    }
    // The compiler may otherwise remove the unused allocation.
    std::hint::black_box(trial);
    Ok(length)
}

/// Whether the disk is full, or the user's quota on it is used up.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether a read error means that the data is lost.
pub(crate) fn is_lost(source: &io::Error) -> bool {
    use io::ErrorKind::{IsADirectory, NotFound, UnexpectedEof};
    // Devices report bad media as ENODATA or EILSEQ.
    let lost = [libc::EIO, libc::ENODATA, libc::EILSEQ];
    matches!(source.kind(), IsADirectory | NotFound | UnexpectedEof)
        || source.raw_os_error().is_some_and(|code| lost.contains(&code))
        || is_bad_inode(source)
}

/// Runs `read`, and repeats it once if it fails as if the data were lost. A single such error must
/// not make a running member replace a file.
///
/// # Errors
///
/// Returns the error of the last attempt.
pub async fn read_with_retry<'a, T>(read: impl Fn() -> DiskFuture<'a, T>) -> io::Result<T> {
    match read().await {
        Err(error) if is_lost(&error) => read().await,
        result => result,
    }
}

/// Whether the file's inode is corrupt. Its name can't be reused or removed until `fsck` has run.
pub fn is_bad_inode(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|code| platform::BAD_METADATA_ERRORS.contains(&code))
}

/// Whether the file does not exist or has a corrupt inode, so that there is nothing to remove.
pub(crate) fn is_gone(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound || is_bad_inode(error)
}

/// Operator advice for when a member has lost data.
const REPLACE: &str = "this copy can't be trusted, but do not delete it. A read error may be \
    temporary, so try again first. Then replace the member if the others have a leader; otherwise \
    run `detcdutl triage`, or restore a backup (docs/runbooks/corruption.md)";

/// Operator advice for a failed I/O operation.
fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "if another user has started or restored a member here, make this process's user the \
             owner of the whole directory (chown -R)"
        }
        io::ErrorKind::NotFound => {
            "check whether its directory was removed, emptied or replaced, or is not mounted"
        }
        io::ErrorKind::OutOfMemory => "check the file's size and this process's memory limit",
        _ if is_bad_inode(error) => "the file system is damaged: unmount it and run fsck",
        _ => "check the device, its mount and the owner of the directory",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_without_side_effects_are_retryable() {
        let failed = |code| {
            let error = io::Error::from_raw_os_error(code);
            StorageError::io(Path::new("x"), "making", error)
        };
        assert!(failed(libc::ENOSPC).is_transient() && failed(libc::EMFILE).is_transient());
        assert!(failed(libc::EMFILE).to_string().contains("raise the limit"));
        assert!(!failed(libc::EIO).is_transient());

        let corrupt = || StorageError::corrupt(Path::new("x"), 7, "a bit");
        assert!(!corrupt().is_transient() && corrupt().into_corrupt_on_write().is_transient());
        assert!(matches!(failed(libc::EDQUOT), StorageError::NoSpace { .. }));

        let from_rename =
            |code| StorageError::from_rename(Path::new("x"), io::Error::from_raw_os_error(code));
        assert!(
            from_rename(libc::ENOENT).is_transient() && !from_rename(libc::EROFS).is_transient()
        );
    }

    #[test]
    fn permanent_read_failure_is_corruption() {
        let is_corrupt = |error| {
            matches!(
                StorageError::from_read(Path::new("x"), 0, error),
                StorageError::Corrupt { .. }
            )
        };
        let of = io::Error::from_raw_os_error;
        assert!([libc::EIO, libc::ENOENT, libc::EBADMSG].map(of).into_iter().all(is_corrupt));

        #[cfg(target_os = "linux")]
        assert!(is_corrupt(of(libc::EUCLEAN)));
        assert!(is_corrupt(io::ErrorKind::UnexpectedEof.into()));
        assert!(![libc::EACCES, libc::EMFILE, libc::ENOMEM].map(of).into_iter().any(is_corrupt));
    }
}
