//! Backups, which have etcd's format, and how a new cluster is restored from one.
//!
//! `bbolt` is the format of the file, and `restore` turns it into a data directory. `etcd_wal`
//! reads the log of a directory that etcd's own tools have restored.

pub mod bbolt;
pub(crate) mod error;
pub mod etcd_wal;
mod hash;
mod key_digest;
pub(crate) mod restore;
mod restore_marker;
mod restored_id;
