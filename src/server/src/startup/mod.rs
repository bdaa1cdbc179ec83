//! Everything that happens before the tasks run: a member reads its disk, founds or joins a
//! cluster, or converts a directory of etcd's tools.

/// Converts a data directory that etcd's tools have restored.
pub mod adopt;
/// The state in which a member begins.
pub mod first_state;
/// Checks that a data directory belongs to this member.
pub mod identity;
/// Tells how to import the data of an etcd that has run.
pub mod import_advice;
/// Finds the cluster that a new member belongs to.
pub mod join;
/// Starts a member whose checkpoints are all damaged.
pub mod lost_state;
/// Refuses a start that could destroy or replace a running cluster.
pub mod neighbors;
/// Recovers the log and the state from the disk.
pub mod recovery;
/// The settings of a server.
pub mod server_config;
/// Why a server did not start.
pub mod start_error;
