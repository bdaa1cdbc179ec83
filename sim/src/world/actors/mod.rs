//! Everybody who sends requests: clients of all kinds, and operators.

/// A user whose permission comes and goes.
pub mod auth_workload;
/// Clients that take backups.
pub mod backups;
/// Sends too many requests at once.
pub mod burst;
/// The ordinary clients.
pub mod client;
/// Clients that send fuzzed requests.
pub mod fuzz_client;
/// Clients that hold leases.
pub mod lease_client;
/// Clients that hold leases while a fault could end them wrongly.
pub mod lease_probe;
/// Clients that use locks and elections.
pub mod lock_client;
/// Operators that add, update, remove and replace members.
pub mod membership;
/// The operator that handles quotas and alarms.
pub mod operator;
/// Clients that overwrite values which were just corrupted.
pub mod overwriters;
/// Clients that a stalled disk must not stop.
pub mod slow_disk;
/// Clients that read from members that may be out of date.
pub mod stale_read_probe;
/// The watchers.
pub mod watcher;
