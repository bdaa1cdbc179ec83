//! The calls of clients. All of them go through a `handle::Handle`; each file here adds the calls
//! of one subject to it.

/// Makes a backup of the state and sends it.
pub mod backup;
/// Asks whether every member knows an operation.
pub mod feature_versions;
/// Reads, writes, transactions and compactions.
pub mod handle;
/// The lease calls: grant, revoke, keep alive, time to live, list.
pub mod keep_alive;
/// Lease renewals that wait.
pub mod keep_alive_queue;
/// The leader's work for leases: it ends them and replicates their remaining time.
pub mod lease_driver;
/// The current lengths of all queues.
pub mod load;
/// Status, alarms, hashes and backups.
pub mod maintenance;
/// Places in the queue of a lock or an election.
pub mod queue_key;
/// Work that waits in this member's memory: lease keep-alives, lock keys to delete.
pub mod queues;
/// Locks and elections.
pub mod recipes;
/// Changes of the members.
pub mod reconfigure;
/// Users, roles and tokens.
pub mod users;
/// Watches.
pub mod watch_stream;
