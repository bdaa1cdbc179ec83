//! Backups, and the clusters that are restored from them.
//!
//! - [`jumps`]: the revision jump after a restore or a forced start.
//! - [`memory`]: memory usage during a backup.
//! - [`options`]: revision bumps and backup retention.
//! - [`restore`]: restored members mixed with old, empty or differently restored ones.

mod jumps;
mod memory;
mod options;
mod restore;
