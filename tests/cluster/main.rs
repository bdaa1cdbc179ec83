//! Tests with real processes of detcd on loopback: killed members, lost quorums, full disks and
//! invalid input.
//!
//! They are slow, so plain `cargo test` leaves them out: run `cargo test --test cluster`.
//!
//! `DETCD_KILLS=20` kills 20 leaders instead of four, and `DETCD_PROGRAM` tests another server for
//! comparison.

mod audit;
mod auto_join;
mod backup;
mod checkpoint;
mod client;
mod connections;
mod corruption;
mod deployments;
mod directories;
mod disk_corruption;
mod distance;
mod failover;
mod file_systems;
mod garbage;
mod grpc;
mod input;
mod kill;
mod learner_endpoints;
mod leases;
mod links;
mod log_damage;
mod log_outputs;
mod log_texts;
mod lost_files;
mod membership;
mod metric_values;
mod metrics;
mod moved_members;
mod overload;
mod peers;
mod quorum;
mod recording;
mod require_leader;
mod restore;
mod second_faults;
mod side_channels;
mod space;
mod starvation;
mod states;
mod switch;
mod versions;
mod wal_dump;
mod websocket;

use std::path::PathBuf;

/// The server under test.
fn binary() -> PathBuf {
    let other = std::env::var_os("DETCD_PROGRAM").map(PathBuf::from);
    other.unwrap_or_else(|| PathBuf::from(env!("CARGO_BIN_EXE_detcd")))
}
