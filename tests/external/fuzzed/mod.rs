//! Fuzzes real processes. Clients send extreme values in every field of every RPC, over gRPC and
//! JSON, with cancellations and retries, while ordinary clients run alongside them.
//!
//! `DETCD_SEED=S DETCD_FROM=N DETCD_REQUESTS=1` replays request N.

mod client;
mod differential;
mod fuzzers;
mod generate;
mod json;
mod known_differences;
mod monitor;
mod observations;
mod options;
mod request_size;
mod stress;
mod well_behaved;

use crate::support::grpc::block_on;
use crate::support::{no_failures, settings};
use anyhow::Result;
use options::Options;

/// Sends many requests concurrently. No member may exit, the leader must not change, and ordinary
/// clients must see no errors or data loss.
pub(crate) fn stress() -> Result<()> {
    no_failures(stress::run(&Options::read())?)
}

/// Sends requests sequentially to etcd and detcd. Error codes and messages must match.
pub(crate) fn errors() -> Result<()> {
    let etcd = settings::tool("DETCD_ETCD")?;
    no_failures(block_on(differential::run(&Options::read(), &etcd))?)
}
