//! The services that clients call, one type each, and what they share: `Proposer` puts a request
//! into the log, `Permissions` authorizes its caller, and `Consensus` reaches the consensus task.

/// Makes a backup of the state and sends it.
pub mod backup;
pub mod consensus;
pub mod election;
/// The lease calls: grant, revoke, keep alive, time to live, list.
pub mod keep_alive;
/// Lease renewals that wait.
pub mod keep_alive_queue;
pub mod kv;
/// The leader's work for leases: it ends them and replicates their remaining time.
pub mod lease_driver;
pub mod lock;
/// Status, alarms, hashes and backups.
pub mod maintenance;
pub mod permissions;
pub mod proposer;
/// Places in the queue of a lock or an election.
pub mod queue_key;
/// Locks and elections.
pub mod recipes;
/// Changes of the members.
pub mod reconfigure;
/// Users, roles and tokens.
pub mod users;
/// Watches.
pub mod watch_stream;
