//! Data directories and disk space management.
//!
//! - [`directories`]: unusual data directories and volumes.
//! - [`reclamation`]: reclaiming space after compaction.
//! - [`space`]: full disks.
//! - [`wal_dir`]: a dedicated WAL directory.

mod directories;
mod reclamation;
mod space;
mod wal_dir;
