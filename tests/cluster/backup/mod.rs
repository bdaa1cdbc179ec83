//! Backups, and the clusters that are restored from them.
//!
//! - [`memory`]: the memory that a backup takes.
//! - [`options`]: revision bumps, and which backup is kept.
//! - [`restore`]: a restored cluster beside old, empty or differently restored members.

mod memory;
mod options;
mod restore;
