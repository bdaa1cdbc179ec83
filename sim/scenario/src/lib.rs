//! Scenario tests: scripts that drive a simulated cluster through a specific sequence of events.
//!
//! A `Scenario` starts the real server code in the simulator and passes a `Cluster` to your
//! script, which injects faults and sends requests through a `Client`. Every request is recorded
//! and compared with the reference model, so a stale read or a lost write fails the test even if
//! the script does not assert on it.
//!
//! The scenarios are in `tests/scenarios/src`, and `cargo sim scenario NAME` runs one. See
//! `docs/tutorials/scenarios.md` for an introduction.
//!
//! A script can also run your own application beside the cluster, with `Cluster::start_app`. See
//! `docs/tutorials/your-service.md`.
//!
//! **This API is unstable.** It exposes the simulator's own types, which may change in any release.
//!
//! All times are simulated. This crate is empty unless it is built with `--cfg madsim`.

#![cfg(madsim)]
// All requests fail in the same ways, which `Client` and `Watch` document once.
#![allow(clippy::missing_errors_doc)]

mod app_machine;
mod application;
mod assertions;
mod auth;
mod client;
mod cluster;
mod faults;
mod files;
mod kv;
mod lease;
mod machine;
mod membership;
mod post_heal;
mod processes;
mod random_faults;
mod real_client;
mod rollback;
mod run;
mod scenario;
mod script;
mod send;
mod snapshot;
mod time;
mod verdict;
mod watch;

pub use app_machine::Channel;
pub use application::App;
pub use auth::Permission;
pub use client::{Client, Error};
pub use cluster::{Cluster, Member, Task};
pub use faults::{ActiveFault, Skew};
pub use files::File;
pub use kv::{Txn, Value};
pub use lease::KeepAliveStream;
pub use processes::DiskCopy;
pub use scenario::Scenario;
pub use snapshot::Snapshot;
pub use time::{eventually, millis, secs, sleep, timeout};
pub use watch::{Event, Watch};

pub use futures::future::{join, join_all};
pub use sim_machine::random::SimRng;
pub use sim_plan::fault::instance::{InstanceFault, Rpc};
pub use sim_plan::fault::trigger::TriggerEvent;
pub use sim_plan::fault::{Damage, Direction, Fault, Shape, Target};
pub use tokio::time::Instant;
pub use tonic::Code;

/// The settings that [`Scenario::configure`] can edit.
pub mod plan {
    pub use sim_plan::Plan;
    pub use sim_plan::clients::{Weights, Workload};
    pub use sim_plan::options::Options;
}

/// What `sim/runner` needs beyond the public API, to run a plan as a script.
#[doc(hidden)]
pub mod internals {
    pub use crate::assertions::Assertions;
    pub use crate::post_heal::run_labeled;
    pub use crate::rollback::check as check_rollback;
    pub use crate::run::{Script, run};
    pub use crate::script::check_history;
}

/// The protobuf messages of the etcd API, for [`Client::call`].
pub mod pb {
    pub use detcd_proto::etcdserverpb::*;
    pub use detcd_proto::v3electionpb::*;
    pub use detcd_proto::v3lockpb::*;
    pub use detcd_proto::{authpb, mvccpb};
}
