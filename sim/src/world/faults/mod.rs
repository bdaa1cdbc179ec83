//! The faults of a plan. `tasks` carries out each of them, with the help of the other files.

/// Corrupts files on a disk.
pub mod bit_rot;
/// Corrupts values in memory.
pub mod corruption;
/// Crashes during an install, and after a failed sync.
pub mod crashes;
/// The loss of a majority, and `--force-new-cluster`.
pub mod disaster;
/// Carries out the faults that corrupt files.
pub mod disk_corruption;
/// Stops a member at the worst moment of a request.
pub mod freeze;
/// A backup that is restored on only some members.
pub mod partial_restore;
/// One task for each fault of the plan.
pub mod tasks;
