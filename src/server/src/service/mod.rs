//! The services that clients call, one type each, and what they share: `Proposer` puts a request
//! into the log, `Permissions` authorizes its caller, and `Consensus` reaches the consensus task.

/// Users, roles and tokens.
pub mod auth;
/// Makes a backup of the state and sends it.
pub mod backup;
/// Changes of the members.
pub mod cluster;
pub mod consensus;
pub mod election;
/// Lease renewals that wait.
pub mod keep_alive_queue;
/// Locks and elections.
pub mod key_queues;
pub mod kv;
/// The lease calls: grant, revoke, keep alive, time to live, list.
pub mod lease;
/// The leader's work for leases: it ends them and replicates their remaining time.
pub mod lease_driver;
pub mod lock;
/// Status, alarms, hashes and backups.
pub mod maintenance;
pub mod permissions;
pub mod proposer;
/// Places in the queue of a lock or an election.
pub mod queue_key;
/// Watches.
pub mod watch;
