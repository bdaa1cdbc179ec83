//! Integration tests that run real detcd processes on loopback, with one module per topic:
//!
//! - [`api`]: client-visible gRPC, HTTP and WebSocket behavior.
//! - [`archive`]: continuous backup, point-in-time recovery and undo.
//! - [`availability`]: members that crash, lag, start and stop.
//! - [`backup`]: backups and restores.
//! - [`file_systems`]: full disks and bad sectors on ext4, xfs and btrfs. These tests need root.
//! - [`membership`]: members that join, leave or change their address.
//! - [`network`]: name lookups, bad links and too many connections.
//! - [`observability`]: logs, metrics and recordings.
//! - [`operations`]: command lines, startup failures and feature versions.
//! - [`recovery`]: corrupt and lost data.
//! - [`starvation`]: greedy clients and the memory limit.
//! - [`storage`]: data directories and disk space.
//! - [`tools`]: `detcdctl` and `detcdutl`.
//!
//! Topic modules do not import each other; shared helpers are in [`support`].
//!
//! These tests are slow, so plain `cargo test` skips them. Run `cargo test --test cluster`, or
//! `cargo test --test cluster recovery::` for one topic.
//!
//! `DETCD_PROGRAM` tests another server for comparison.

mod api;
mod archive;
mod availability;
mod backup;
mod file_systems;
mod membership;
mod network;
mod observability;
mod operations;
mod recovery;
mod starvation;
mod storage;
mod support;
mod tools;

use std::path::PathBuf;

/// The server under test.
fn binary() -> PathBuf {
    let other = std::env::var_os("DETCD_PROGRAM").map(PathBuf::from);
    other.unwrap_or_else(|| PathBuf::from(env!("CARGO_BIN_EXE_detcd")))
}
