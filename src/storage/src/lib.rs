//! The files that survive a crash, on a [`detcd_env::Disk`]. [`DataDir`] knows where they are.
//!
//! - [`Wal`], the write-ahead log, makes each batch of Raft entries durable with one sync.
//! - [`VoteFiles`] keep term and vote outside of it, and [`Salvage`] replaces it if it is damaged.
//! - A [`data_file`] is an immutable file of [`record`]s in the order of their revisions.
//! - A [`manifest`] names the data files, and holds the rest of the state, for one log index.
//!   Together they are a [`checkpoint`].
//! - [`SetAside`] keeps all of these before a repair replaces any. Only `discard` deletes them.
//! - [`bbolt`] and [`etcd_wal`] are etcd's formats. [`restore()`] restores a backup.
//! - [`verify()`] and [`walk()`] read the files of a member that is not running.
//!
//! Sizes and offsets are bytes. A [`StorageError`] stops the member, unless it `may_pass`. Each of
//! our files begins with a magic number and a version; a later version is refused. Checksums cover
//! every byte. `docs/internals/storage-format.md` draws the formats.

mod backup;
pub mod checkpoint;
mod data_dir;
pub mod data_file;
mod directory;
mod discard;
mod error;
mod move_aside;
mod reserve;
mod salvage;
mod set_aside;
mod varint;
mod verify;
mod vote;
mod wal;

pub use backup::error::{BackupDefect, BackupError, RestoreError};
pub use backup::restore::{
    BackupFile, BackupStatus, FIRST_TERM, RestoreOptions, RestoredMember, initial_cluster, restore,
    restore_as, to_stored,
};
pub use backup::{bbolt, etcd_wal};
pub use checkpoint::manifest;
pub use data_dir::DataDir;
pub use data_dir::FORCE_FILE;
pub use data_file::receiver::{DataFileReceiver, verify_file};
pub use data_file::{record, writer as data_file_writer};
pub use directory::has_damaged;
pub use directory::remove_unneeded;
pub use error::{StorageError, is_bad_inode};
pub use move_aside::{MovedAside, move_aside};
pub use reserve::Reserve;
pub use salvage::{ReadableLog, Salvage, SalvageError, SalvagedBackup};
pub use set_aside::{SavedCopy, SetAside};
pub use varint::Reader;
pub use verify::{FileReport, verify};
pub use vote::{DamagedVote, Vote, VoteFiles};
pub use wal::frame::Record;
pub use wal::location as wal_location;
pub use wal::replay::{Base, Replayed, replay, replay_rest};
pub use wal::segment::{Extent, SegmentHeader, SegmentName, WalMetadata};
pub use wal::walk::{End, Step, walk};
pub use wal::{Detached, FIRST_SEGMENT_BYTES, Wal, WalBatch, WalOptions, WalState};
