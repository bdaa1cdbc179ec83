//! One member of a detcd cluster: its tasks, its services, and the daemon around them.

pub mod api;
/// The work that a member does by itself.
pub mod background;
/// Writes, sends, receives and repairs checkpoints.
pub mod checkpoints;
#[cfg(not(madsim))]
pub mod daemon;
/// Reads values that are on the disk and not in memory.
pub mod data_files;
pub mod handle;
#[cfg(not(madsim))]
pub mod http;
/// The data that all tasks of one member share.
pub mod member;
pub mod metrics;
/// The tasks that propose, write and apply entries.
pub mod node;
/// The gRPC service for the other members.
pub mod peer_service;
pub mod server;
/// The calls of clients.
pub mod service;
/// Everything that happens before the tasks run.
pub mod startup;
#[cfg(all(test, feature = "shuttle"))]
mod thread_orders;
/// The connections to the other members.
pub mod transport;
mod wiring;
