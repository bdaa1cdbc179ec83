//! Injects faults into a simulated cluster, and heals it.
//!
//! Each fault is implemented once, in the module for its `FaultKind`. Starting it yields an
//! `Effect`. Most faults are reversible: they change something, and return the `Undo` that
//! changes it back. A plan drops that after the fault's duration (`schedule`), and a script when
//! it chooses (`ongoing`). The other faults are a sequence of steps.
//!
//! Either kind is dropped when its phase ends, so a fault must keep all its changes in `Undo`s. It
//! must also record a cause, usually with `Cluster::tolerate`, or the checkers report the requests
//! that it disrupts as unexplained failures.
//!
//! This crate is empty unless it is built with `--cfg madsim`, as `cargo sim` does.

#![cfg(madsim)]
// This crate is internal to the simulator and tests, so obvious items need no docs.
#![allow(missing_docs)]

mod clocks;
pub mod controlled;
pub mod corruption;
pub mod data_loss;
mod disks;
mod freeze;
pub mod heal;
mod instances;
mod network;
pub mod ongoing;
mod operations;
mod partitions;
pub mod pods;
mod processes;
pub mod schedule;

use futures::FutureExt;
use futures::future::BoxFuture;
use sim_cluster::clients::membership;
use sim_cluster::members::cluster::Cluster;
use sim_cluster::owned::Undo;
use sim_plan::fault::{Action, FaultKind};
use std::time::Duration;

/// A fault that has been started.
enum Effect<'a> {
    /// It is in effect until `undo` is dropped, which a plan does after `for_ms`.
    Reversible { undo: Undo, for_ms: u64 },
    /// Like `Reversible`, but only a script ever undoes it.
    Lasting(Undo),
    /// It takes these steps, and is over when they are done.
    Steps(BoxFuture<'a, ()>),
}

impl<'a> Effect<'a> {
    fn reversible(undo: Undo, for_ms: u64) -> Effect<'a> {
        Effect::Reversible { undo, for_ms }
    }

    fn steps(steps: impl Future<Output = ()> + Send + 'a) -> Effect<'a> {
        Effect::Steps(steps.boxed())
    }

    /// For a fault that is over as soon as it has started, or that only arms a later one.
    fn done() -> Effect<'a> {
        Effect::steps(async {})
    }

    /// Waits until the fault is over, as in a plan.
    async fn finish(self) {
        match self {
            Effect::Reversible { undo, for_ms } => {
                sleep_ms(for_ms).await;
                drop(undo);
            }
            Effect::Lasting(undo) => undo.keep(),
            Effect::Steps(steps) => steps.await,
        }
    }
}

/// Starts the fault of `action`.
fn start<'a>(cluster: &'a Cluster, action: &'a Action) -> Effect<'a> {
    let fault = &action.fault;
    if let Some((effect, settings)) = fault.on_instance() {
        return instances::start(cluster, effect, settings, /* hit */ None);
    }

    match fault.kind() {
        FaultKind::Partition => partitions::start(cluster, fault),
        FaultKind::Network => network::start(cluster, fault),
        FaultKind::Crash | FaultKind::Pause | FaultKind::SlowSteps => {
            processes::start(cluster, fault)
        }
        FaultKind::SlowDisk | FaultKind::DiskError => disks::start(cluster, fault),
        FaultKind::Corruption => Effect::steps(corruption::execute(cluster, action)),
        FaultKind::Clock => clocks::start(cluster, fault),
        FaultKind::Membership => Effect::steps(membership::change(cluster, action)),
        FaultKind::Operation | FaultKind::Overload => operations::start(cluster, fault),
        FaultKind::DataLoss => data_loss::start(cluster, action),
        FaultKind::Kubernetes => pods::start(cluster, fault),
    }
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

async fn sleep_ms(for_ms: u64) {
    tokio::time::sleep(ms(for_ms)).await;
}
