//! Crash-safe storage on a [`detcd_env::Disk`]. [`DataDir`] defines the directory layout.
//!
//! - [`Wal`], the write-ahead log, makes each batch of Raft entries durable with one fsync.
//! - [`VoteFiles`] store the term and vote outside the WAL, and [`Salvage`] replaces a damaged WAL.
//! - A [`data_file`] is an immutable file of [`record`]s in revision order.
//! - A [`manifest`] lists the data files and holds the remaining state at one log index. Together
//!   they form a [`checkpoint`].
//! - [`SetAside`] preserves all these files before a repair. Only `discard` deletes them.
//! - [`bbolt`] and [`etcd_wal`] are etcd's formats. [`restore()`] restores a backup.
//! - [`verify()`] and [`walk()`] read the files of a member that is not running.
//!
//! Sizes and offsets are in bytes. A [`StorageError`] stops the member unless it is transient
//! (`is_transient`). WAL segments, vote files, manifests and data files have a magic number, a
//! version and checksums, and later versions are rejected. See `docs/internals/storage-format.md`
//! for the formats.

mod backup;
pub mod checkpoint;
mod data_dir;
pub mod data_file;
mod directory;
mod discard;
mod error;
mod move_aside;
mod reserve;
mod restore_marker;
mod salvage;
mod set_aside;
mod varint;
mod verify;
mod vote;
mod wal;

pub use backup::error::{BackupDefect, BackupError, RestoreError};
pub use backup::restore::{
    BackupFile, BackupStatus, FIRST_TERM, RestoreOptions, RestoredMember, claim_restore_target,
    initial_cluster, restore, restore_as, to_stored,
};
pub use backup::{bbolt, etcd_wal};
pub use checkpoint::manifest;
pub use data_dir::DataDir;
pub use data_dir::{FORCE_FILE, HALT_FILE, LOST_ENTRIES};
pub use data_file::receiver::{DataFileReceiver, verify_file};
pub use data_file::{record, writer as data_file_writer};
pub use directory::has_damaged;
pub use directory::lock as lock_directory;
pub use directory::{lock_file, remove_unneeded};
pub use error::{StorageError, is_bad_inode, length_in_memory, read_with_retry};
pub use move_aside::{MovedAside, is_move_unfinished, move_aside};
pub use reserve::Reserve;
pub use restore_marker::{is_restore_unfinished, restore_marker_path};
pub use salvage::{ReadableLog, Salvage, SalvageError, SalvagedBackup};
pub use set_aside::{SavedCopy, SetAside};
pub use varint::Reader;
pub use verify::{FileReport, verify, verify_with_wal};
pub use vote::{CorruptVote, Vote, VoteFiles};
pub use wal::frame::Record;
pub use wal::location as wal_location;
pub use wal::replay::{Base, Replayed, replay, replay_without_checkpoint};
pub use wal::segment::{Extent, SegmentHeader, SegmentName, WalMetadata};
pub use wal::walk::{End, Step, walk};
pub use wal::{DetachedSegments, FIRST_SEGMENT_BYTES, Wal, WalBatch, WalOptions, WalState};
