//! Backups, and the clusters that are restored from them.
//!
//! - [`memory`]: memory usage during a backup.
//! - [`options`]: revision bumps and backup retention.
//! - [`restore`]: restored members mixed with old, empty or differently restored ones.

mod memory;
mod options;
mod restore;
