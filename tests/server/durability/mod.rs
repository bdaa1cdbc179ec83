//! Injects crashes at every disk operation, torn sectors and bit flips. Acknowledged data must
//! survive, and untrustworthy data must be rejected. Also covers files from other releases.

mod checkpoint;
mod disk;
mod disk_errors;
mod followed;
mod forged_wal;
mod real_disk;
mod releases;
mod salvage;
mod versions;
mod wal;
