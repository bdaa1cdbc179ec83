//! The services that clients call, one type each, and what they share: `Proposer` puts a request
//! into the log, `Permissions` authorizes its caller, and `Consensus` reaches the consensus task.

mod auth;
mod backup;
mod cluster;
mod consensus;
mod election;
mod keep_alive_queue;
mod key_queues;
mod kv;
mod lease;
mod lease_driver;
mod lock;
mod maintenance;
mod permissions;
mod proposer;
mod queue_key;
mod watch;

pub use auth::AuthService;
pub use backup::{Backups, Piece, Pieces};
pub use cluster::ClusterService;
pub use consensus::Consensus;
pub use election::ElectionService;
pub use keep_alive_queue::KeepAlives;
pub use key_queues::{KeyQueues, queue_prefix};
pub use kv::KvService;
pub use lease::LeaseService;
pub use lease_driver::LeaseDriver;
pub use lock::LockService;
pub use maintenance::{MaintenanceService, Version, db_size, storage_version};
pub use permissions::{Caller, Permissions};
pub use proposer::Proposer;
pub use queue_key::Abandoned;
pub use watch::{WatchService, WatchSession};
