//! Tests fuzzed clients with real processes. They send extreme values in every field of every call,
//! by gRPC and in JSON, cancel calls and repeat them. Ordinary clients run beside them.
//!
//! `DETCD_SEED=S DETCD_FROM=N DETCD_REQUESTS=1` repeats request N. `options.rs` has the other
//! variables.

mod client;
mod differential;
mod draw;
mod fuzzers;
mod intended;
mod json;
mod monitor;
mod observations;
mod options;
mod ordinary;
mod storm;

use crate::common::grpc::block_on;
use crate::common::{no_faults, settings};
use anyhow::Result;
use options::Options;

/// Sends many requests at once. No member may end, the leader must not change, and the ordinary
/// clients must see no error and lose nothing.
pub(crate) fn storm() -> Result<()> {
    no_faults(storm::run(&Options::read())?)
}

/// Sends the requests one after the other to etcd and detcd. Codes and texts must be equal.
pub(crate) fn errors() -> Result<()> {
    let etcd = settings::tool("DETCD_ETCD")?;
    no_faults(block_on(differential::run(&Options::read(), &etcd))?)
}
