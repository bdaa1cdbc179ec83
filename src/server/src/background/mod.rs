//! The work that a member does by itself while it runs. Each file is one task, which sends ordinary
//! requests.

/// Requests compactions.
pub mod auto_compactor;
/// Publishes this member's name and client URLs.
pub mod publish;
/// Logs which members are missing while there is no leader.
pub mod quorum;
/// Compares the disk with the quota, and raises alarms.
pub mod space_driver;
/// Compares this state with those of the other members.
pub mod state_check;
/// Sets the cluster version, and downgrades it.
pub mod versions;
