//! Reads backups in etcd's format and restores new clusters from them.
//!
//! `bbolt` implements the file format, and `restore` converts a backup to a data directory.
//! `etcd_wal` reads the WAL of a directory restored by etcd's own tools.

pub mod bbolt;
pub(crate) mod error;
pub mod etcd_wal;
mod hash;
mod key_digest;
mod marker;
pub(crate) mod restore;
mod restored_id;
