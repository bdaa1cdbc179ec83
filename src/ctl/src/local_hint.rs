//! Hints for local file and command-line errors.

use crate::command_line;
use crate::local_error::LocalError;
use clap::Command;
use detcd_jwt::KeyError;
use detcd_net::tls::TlsError;
use detcd_storage::bbolt::BboltError;
use detcd_storage::{BackupDefect, BackupError, RestoreError, SalvageError, StorageError};
use detcd_timeline::InputError;
use detcd_timeline::recording::ReadError;
use std::error::Error;
use std::io::{self, ErrorKind};

const DATA_DIR: &str = "Specify a member's --data-dir, which contains a directory called `member`.";

/// A hint that points to the invoked command's help.
pub(crate) fn for_usage(root: &Command) -> String {
    format!("Run `{} --help` for usage.", command_line::invoked_command(root))
}

/// The hint for the first error in a chain that has one.
pub(crate) fn for_chain(error: &anyhow::Error) -> Option<&'static str> {
    error.chain().find_map(for_error)
}

/// The hint for a file error. It depends only on the error's type, never on its message.
pub(crate) fn for_error(error: &(dyn Error + 'static)) -> Option<&'static str> {
    if let Some(error) = error.downcast_ref::<io::Error>() {
        for_io(error)
    } else if let Some(error) = error.downcast_ref::<LocalError>() {
        Some(for_local(error))
    } else if let Some(error) = error.downcast_ref::<StorageError>() {
        for_storage(error)
    } else if let Some(error) = error.downcast_ref::<BackupError>() {
        for_backup(error)
    } else if let Some(error) = error.downcast_ref::<RestoreError>() {
        for_restore(error)
    } else if let Some(SalvageError::Storage(error)) = error.downcast_ref() {
        for_storage(error)
    } else if let Some(SalvageError::Write { error, .. }) = error.downcast_ref() {
        for_io(error)
    } else if let Some(InputError::Recording(error)) = error.downcast_ref() {
        for_error(error)
    } else if let Some(ReadError::Io { error, .. }) = error.downcast_ref() {
        for_io(error)
    } else if let Some(ReadError::NewerFormat { .. }) = error.downcast_ref() {
        Some("Use the detcdutl from the release that wrote the recording.")
    } else if let Some(KeyError::Read { error, .. }) = error.downcast_ref() {
        for_io(error)
    } else if let Some(TlsError::Read { error, .. } | TlsError::ReadCa { error, .. }) =
        error.downcast_ref()
    {
        for_io(error)
    } else {
        None
    }
}

fn for_io(error: &io::Error) -> Option<&'static str> {
    Some(match error.kind() {
        ErrorKind::NotFound => "Check the path. The parent directory must exist.",
        ErrorKind::PermissionDenied => {
            "Run the command as the owner of the files, or choose another path."
        }
        ErrorKind::ReadOnlyFilesystem => "Choose a writable path.",
        ErrorKind::StorageFull => "Free some space on that disk, or choose a path on another.",
        ErrorKind::AlreadyExists => "Choose a path that is not in use.",
        ErrorKind::FileTooLarge => "Check that this is the intended file, and its size.",
        ErrorKind::IsADirectory => "Specify a file, not a directory.",
        ErrorKind::NotADirectory => "Specify a directory, not a file.",
        _ => return None,
    })
}

fn for_local(error: &LocalError) -> &'static str {
    match error {
        LocalError::NotDataDir(_) => DATA_DIR,
        LocalError::CorruptFiles { .. } => {
            "Keep the directory, and see docs/runbooks/corruption.md"
        }
        LocalError::InsecureSettings { .. } => {
            "Each warning above includes a fix. See docs/tutorials/secure.md"
        }
    }
}

fn for_storage(error: &StorageError) -> Option<&'static str> {
    match error {
        StorageError::Io { source, .. } => for_io(source),
        StorageError::NotInitialized { .. } => Some(DATA_DIR),
        StorageError::Newer { .. } | StorageError::Unsupported { .. } => {
            Some("Keep the directory, and see docs/operations/upgrades.md")
        }
        // The other errors already include advice in their messages.
        _ => None,
    }
}

fn for_backup(error: &BackupError) -> Option<&'static str> {
    match error {
        BackupError::Open { error, .. } | BackupError::NoEtcdDatabase { error, .. } => {
            for_io(error)
        }
        BackupError::Invalid { defect, .. } => match defect.as_ref() {
            BackupDefect::Database(BboltError::Io(error)) => for_io(error),
            BackupDefect::Database(BboltError::Foreign(_)) => {
                Some("Specify a backup written by `detcdctl snapshot save FILE`.")
            }
            BackupDefect::Database(BboltError::Truncated { .. } | BboltError::Corrupt { .. })
            | BackupDefect::ChecksumMismatch => Some("Copy the backup again, or use an older one."),
            BackupDefect::NoChecksum => Some(
                "If this file came from `snapshot save`, it is truncated. Copy the backup again.",
            ),
            _ => None,
        },
        BackupError::Revision { .. } => None,
    }
}

fn for_restore(error: &RestoreError) -> Option<&'static str> {
    match error {
        RestoreError::Backup(error) => for_backup(error),
        RestoreError::Storage(error) => for_storage(error),
        RestoreError::ListDir { error, .. } => for_io(error),
        RestoreError::NotEmpty { .. } => {
            Some("Move the old data aside (`detcdutl set-aside move`), or specify a new directory.")
        }
        RestoreError::UnknownName(_) => {
            Some("List all members with --initial-cluster NAME=PEER_URL,...")
        }
        RestoreError::UrlMismatch { .. } | RestoreError::RevisionOverflow => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_backup_hint_suggests_copying_again() {
        let truncated = BboltError::Truncated { bytes: 9000, declared_bytes: 20480 };
        for defect in [BackupDefect::Database(truncated), BackupDefect::NoChecksum] {
            let error = BackupError::Invalid { path: "a.db".into(), defect: Box::new(defect) };
            let hint = for_error(&RestoreError::Backup(error)).unwrap();
            assert!(hint.contains("Copy the backup again"), "{hint}");
        }
    }
}
