//! What [`crate::scenario`] needs of the simulated runtime, which the ordinary build does not have.

use crate::disturbance::Disturbance;
use crate::time::Nanos;
use detcd_env::{Clock, Disk};
use detcd_timeline::record::What;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;

/// The entry point of a node. It is called whenever the node starts.
pub(crate) type Entrypoint = Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

/// Controls the simulated nodes. They are numbered from 0: first the members, then the services in
/// the order in which they were started.
pub(crate) trait Backend: Send + Sync {
    /// Nanoseconds since the run began.
    fn now(&self) -> Nanos;

    /// The URL at which a member serves its clients.
    fn url(&self, member: usize) -> String;

    /// Makes the next node and starts it.
    fn start(&self, name: &str, entrypoint: Entrypoint);

    fn clock(&self, node: usize) -> Arc<dyn Clock>;

    fn disk(&self, node: usize) -> Arc<dyn Disk>;

    /// Begins a disturbance, which the caller must end after `time`.
    fn begin(&self, node: usize, disturbance: Disturbance, time: Duration);

    fn end(&self, node: usize, disturbance: Disturbance);

    /// Records an event for the timeline.
    fn keep(&self, node: Option<usize>, what: What);
}
