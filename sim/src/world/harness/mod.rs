//! The simulated cluster: its members, their disks and the links between them.

/// The addresses of the members.
pub mod addresses;
/// The members and the links between them.
pub mod cluster;
/// The numbers of the simulated nodes that are not members.
pub mod nodes;
/// Tasks that end with their owner.
pub mod owned;
/// Resets connections.
pub mod resets;
/// The version of the binary that a member runs.
pub mod version;
/// Waits for conditions, with a limit.
pub mod waiting;
/// Makes work in memory take time.
pub mod work;
