//! `StorageError`: what can go wrong with the files of a data directory, and what to do about it.

use detcd_env::descriptors;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

/// A failure of storage.
///
/// Other replicas do not have the same failure, so it must never decide what an entry does. Every
/// failure has its outcome in the table of `docs/storage-format.md`.
#[derive(Debug)]
#[allow(missing_docs)] // Offsets are bytes, and texts are for the operator.
pub enum StorageError {
    /// The device or the file system failed.
    Io { path: PathBuf, doing: &'static str, source: io::Error },
    /// The disk is full, and nothing durable was changed. The caller may continue to read, and try
    /// again.
    NoSpace { path: PathBuf },
    /// Too many files are open. Nothing was changed, and the caller may try again.
    NoDescriptors { path: PathBuf },
    /// A new file was corrupt before anything needed it. The caller may write it again.
    CorruptOnWrite { path: PathBuf },
    /// Data that was durable does not verify.
    Corrupt { path: PathBuf, offset: u64, what: String },
    /// The log lacks entries that a durable commit index or a checkpoint depends on.
    Missing { path: PathBuf, what: String },
    /// The file was written by a later version of detcd.
    Newer { path: PathBuf, found: u32, supported: u32 },
    /// The directory has no log: none was ever created, or its creation was interrupted.
    NotInitialised { path: PathBuf },
    /// The directory already has the data of a member.
    AlreadyInitialised { path: PathBuf },
    /// The member's log is in another directory than the requested one.
    WalElsewhere { asked: PathBuf, found: PathBuf },
    /// The recorded directory of the log is not there, or is not the one that was used.
    WalGone { path: PathBuf },
    /// Another process uses the data directory.
    Locked { path: PathBuf },
    /// An earlier write failed or was abandoned, so it is unknown what the disk contains.
    Poisoned { path: PathBuf },
}

impl StorageError {
    /// Wraps an error of the disk. A full disk and too many open files have their own variants.
    pub fn io(path: &Path, doing: &'static str, source: io::Error) -> StorageError {
        if descriptors::are_used_up(&source) {
            return StorageError::NoDescriptors { path: path.to_path_buf() };
        }
        if is_full(&source) {
            return StorageError::NoSpace { path: path.to_path_buf() };
        }
        StorageError::Io { path: path.to_path_buf(), doing, source }
    }

    /// Wraps an error from opening or reading a file that must exist. If the file is gone or too
    /// short, or the device or the file system has lost its bytes, that is `Corrupt`.
    pub fn reading(path: &Path, offset: u64, source: io::Error) -> StorageError {
        match is_lost(&source) {
            true => StorageError::corrupt(path, offset, format!("it can't be read ({source})")),
            false => StorageError::io(path, "reading", source),
        }
    }

    /// Wraps an error from giving a new file its name. If it has vanished, it may be written again.
    pub(crate) fn naming(path: &Path, source: io::Error) -> StorageError {
        match source.kind() {
            io::ErrorKind::NotFound => StorageError::CorruptOnWrite { path: path.to_path_buf() },
            _ => StorageError::io(path, "renaming", source),
        }
    }

    /// Whether durable data is corrupt or missing.
    pub fn is_damage(&self) -> bool {
        matches!(self, StorageError::Corrupt { .. } | StorageError::Missing { .. })
    }

    /// What has happened, without the advice for lost data.
    pub fn summary(&self) -> String {
        let text = self.to_string();
        text.strip_suffix(REPLACE).map_or(&*text, |text| text.trim_end_matches("; ")).to_string()
    }

    /// Whether nothing was changed, so that the same call may succeed later.
    pub fn may_pass(&self) -> bool {
        matches!(
            self,
            StorageError::NoSpace { .. }
                | StorageError::NoDescriptors { .. }
                | StorageError::CorruptOnWrite { .. }
        )
    }

    /// The same error for a file that was written a moment ago, and that nothing needs yet.
    pub fn of_new_file(self) -> StorageError {
        match self {
            StorageError::Corrupt { path, .. } => StorageError::CorruptOnWrite { path },
            other => other,
        }
    }

    /// `Corrupt`, at a byte offset.
    pub fn corrupt(path: &Path, offset: u64, what: impl Into<String>) -> StorageError {
        StorageError::Corrupt { path: path.to_path_buf(), offset, what: what.into() }
    }

    /// `Missing`, with a text that says what.
    pub fn missing(path: &Path, what: impl Into<String>) -> StorageError {
        StorageError::Missing { path: path.to_path_buf(), what: what.into() }
    }
}

/// Whether the disk is full, or the user's quota on it is used up.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether an error of a read means that the bytes are lost.
pub(crate) fn is_lost(source: &io::Error) -> bool {
    use io::ErrorKind::{IsADirectory, NotFound, UnexpectedEof};
    // File systems report bad metadata as EUCLEAN or EBADMSG, and devices bad media as ENODATA
    // or EILSEQ.
    let lost = [libc::EIO, libc::EUCLEAN, libc::EBADMSG, libc::ENODATA, libc::EILSEQ];
    matches!(source.kind(), IsADirectory | NotFound | UnexpectedEof)
        || source.raw_os_error().is_some_and(|code| lost.contains(&code))
}

/// Whether the file system has lost what it knew of a file. Then only `fsck` can remove its name.
pub fn is_bad_inode(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EUCLEAN | libc::EBADMSG))
}

/// Whether a failed removal leaves nothing that could be removed.
pub(crate) fn is_gone(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound || is_bad_inode(error)
}

/// The advice to an operator if the data of a member is lost.
const REPLACE: &str = "this copy can't be trusted, but do not delete it: replace the member if the \
    others have a leader; otherwise run `detcdutl triage`, or restore a backup \
    (docs/runbooks/corruption.md)";

/// The advice to an operator if an operation has failed.
fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "if another user has started or restored a member here, give the whole directory to \
             the user of this process (chown -R)"
        }
        io::ErrorKind::NotFound => {
            "check whether its directory was removed, emptied or replaced, or unmounted"
        }
        _ if is_bad_inode(error) => "the file system is damaged: unmount it and run fsck",
        _ => "check the device, its mount and the owner of the directory",
    }
}

impl fmt::Display for StorageError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StorageError::Io { path, doing, source } => {
                write!(out, "{doing} {}: {source}; {}", path.display(), advice(source))
            }
            StorageError::NoSpace { path } => {
                write!(out, "{}: no space left on the device; free some", path.display())
            }
            StorageError::NoDescriptors { path } => {
                write!(out, "{}: too many open files; raise the limit ", path.display())?;
                out.write_str("(ulimit -n, LimitNOFILE)")
            }
            StorageError::CorruptOnWrite { path } => {
                write!(out, "{} was corrupt as soon as it was written; ", path.display())?;
                out.write_str("if this happens again, replace the device")
            }
            StorageError::Corrupt { path, offset, what } => {
                write!(out, "{} is corrupt at byte {offset}: {what}; {REPLACE}", path.display())
            }
            StorageError::Missing { path, what } => {
                write!(out, "{} is incomplete: {what}; {REPLACE}", path.display())
            }
            StorageError::Newer { path, found, supported } => {
                write!(out, "{} has format version {found}, ", path.display())?;
                write!(out, "and this binary reads up to version {supported}; ")?;
                out.write_str("start the later version that wrote it")
            }
            StorageError::NotInitialised { path } => {
                write!(out, "{} holds no write-ahead log: ", path.display())?;
                out.write_str("start the member as one that joins or bootstraps a cluster")
            }
            StorageError::AlreadyInitialised { path } => {
                write!(out, "{} holds the data of a member already; ", path.display())?;
                out.write_str("choose an empty directory")
            }
            StorageError::WalElsewhere { asked, found } => {
                write!(out, "the log of this member is in {}, ", found.display())?;
                write!(
                    out,
                    "and not in {}; start with --wal-dir={}, ",
                    asked.display(),
                    found.display()
                )?;
                out.write_str("or move its files first")
            }
            StorageError::WalGone { path } => {
                write!(out, "{} does not hold the log of this member any more; ", path.display())?;
                out.write_str("see that its disk is mounted")
            }
            StorageError::Locked { path } => {
                write!(out, "{} is locked: another process uses this directory; ", path.display())?;
                out.write_str("stop it, or give this one its own directory")
            }
            StorageError::Poisoned { path } => {
                write!(out, "{}: an earlier write failed, and ", path.display())?;
                out.write_str("what it left on the disk is unknown; restart the process")
            }
        }
    }
}

impl std::error::Error for StorageError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            StorageError::Io { source, .. } => Some(source),
            StorageError::NoSpace { .. }
            | StorageError::NoDescriptors { .. }
            | StorageError::CorruptOnWrite { .. }
            | StorageError::Corrupt { .. }
            | StorageError::Missing { .. }
            | StorageError::Newer { .. }
            | StorageError::NotInitialised { .. }
            | StorageError::AlreadyInitialised { .. }
            | StorageError::WalElsewhere { .. }
            | StorageError::WalGone { .. }
            | StorageError::Locked { .. }
            | StorageError::Poisoned { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_changed_nothing_may_be_tried_again() {
        let failed = |code| {
            let error = io::Error::from_raw_os_error(code);
            StorageError::io(Path::new("x"), "making", error)
        };
        assert!(failed(libc::ENOSPC).may_pass() && failed(libc::EMFILE).may_pass());
        assert!(failed(libc::EMFILE).to_string().contains("raise the limit"));
        assert!(!failed(libc::EIO).may_pass());
        let corrupt = || StorageError::corrupt(Path::new("x"), 7, "a bit");
        assert!(!corrupt().may_pass() && corrupt().of_new_file().may_pass());
        assert!(matches!(failed(libc::EDQUOT), StorageError::NoSpace { .. }));
        let naming =
            |code| StorageError::naming(Path::new("x"), io::Error::from_raw_os_error(code));
        assert!(naming(libc::ENOENT).may_pass() && !naming(libc::EROFS).may_pass());
    }

    #[test]
    fn a_read_that_fails_for_good_is_corruption() {
        let is_corrupt = |error| {
            matches!(StorageError::reading(Path::new("x"), 0, error), StorageError::Corrupt { .. })
        };
        let of = io::Error::from_raw_os_error;
        assert!([libc::EIO, libc::ENOENT, libc::EUCLEAN].map(of).into_iter().all(is_corrupt));
        assert!(is_corrupt(io::ErrorKind::UnexpectedEof.into()));
        assert!(![libc::EACCES, libc::EMFILE, libc::ENOMEM].map(of).into_iter().any(is_corrupt));
    }
}
