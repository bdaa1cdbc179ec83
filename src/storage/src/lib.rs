//! The files that survive a crash: the write-ahead log, data files and checkpoints, on a
//! [`detcd_env::Disk`].
//!
//! The log comes first: `wal` makes each batch durable with one sync. `frame` is the format of
//! a batch, and distinguishes a batch torn by a power cut from corrupted data. `segment` is one
//! file of the log, `replay` reads the log at the start, and `data_dir` knows where all files
//! are.
//!
//! A `data_file` is an immutable file of key-value records in the order of their revisions.
//! `data_file_writer` writes data files, and `data_file_receiver` receives them from another
//! member. A `manifest` names the data files, and the rest of the state, for one log index. A
//! manifest with its data files is a checkpoint; `checkpoint` stores them, and finds the newest
//! valid one at the start.
//!
//! `verify` checks all files of a member that is not running. `bbolt` is the format of etcd's
//! backups; `etcd_wal` reads a log that etcd's tools wrote.
//!
//! Every file begins with a magic number and a version; a later version is refused. Checksums cover
//! every byte. `docs/storage-format.md` draws the formats.

pub mod bbolt;
pub mod checkpoint;
mod data_dir;
pub mod data_file;
mod data_file_receiver;
pub mod data_file_writer;
mod directory;
mod error;
pub mod etcd_wal;
mod frame;
pub mod manifest;
pub mod record;
mod replay;
mod reserve;
/// Turns a backup into a data directory.
mod restore;
/// The id of a restored cluster.
mod restored_id;
mod segment;
mod varint;
mod verify;
mod wal;
pub mod wal_location;
mod walk;

pub use data_dir::DataDir;
pub use data_file_receiver::{DataFileReceiver, verify_file};
pub use error::StorageError;
pub use frame::Record;
pub use replay::{Base, replay, replay_rest};
pub use reserve::Reserve;
pub use restore::{
    BackupFile, BackupStatus, FIRST_TERM, RestoreOptions, initial_cluster, restore, restore_as,
    to_stored,
};
pub use segment::{SegmentHeader, SegmentName, WalMetadata};
pub use varint::Reader;
pub use verify::{FileReport, verify};
pub use wal::{Detached, FIRST_SEGMENT_BYTES, Wal, WalBatch, WalOptions, WalState};
pub use walk::{End, Step, walk};
