//! The client-facing services and their shared components: `Proposer` submits requests to the log,
//! `Permissions` authorizes callers, and `TrustedState` guards reads.
//!
//! The `lease_driver` and `space_alarm` tasks propose requests on the member's own behalf.

mod auth;
pub(crate) mod automatic_changes;
mod backup;
mod backup_checksum;
mod cluster;
mod defragment;
mod election;
mod feature_versions;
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
pub(crate) mod space_alarm;
mod trusted_state;
mod watch;
pub(crate) mod watch_loads;
mod write_admission;
mod write_memory;

pub use auth::AuthService;
pub(crate) use backup::Backups;
pub use backup::{BackupChunk, BackupChunks};
pub use cluster::ClusterService;
pub(crate) use cluster::rejected;
pub(crate) use defragment::Defragmenter;
pub use election::ElectionService;
pub(crate) use feature_versions::FeatureVersions;
pub(crate) use keep_alive_queue::KeepAlives;
pub(crate) use key_queues::KeyQueues;
pub use key_queues::queue_prefix;
pub use kv::KvService;
pub use lease::LeaseService;
pub(crate) use lease_driver::LeaseDriver;
pub use lock::LockService;
pub(crate) use maintenance::Version;
pub use maintenance::{MaintenanceService, db_size, storage_version};
pub use permissions::{Caller, Permissions};
pub(crate) use proposer::Proposer;
pub(crate) use queue_key::Abandoned;
pub(crate) use trusted_state::TrustedState;
pub use watch::{WatchService, WatchSession};
pub(crate) use write_admission::WriteAdmission;
