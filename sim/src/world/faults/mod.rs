//! The faults of a plan. `tasks` carries out each of them, with the help of the other files.

/// Damages values in memory.
pub mod corruption;
/// Crashes during an install, and after a failed sync.
pub mod crashes;
/// The loss of a majority, and `--force-new-cluster`.
pub mod disaster;
/// Stops a member at the worst moment of a request.
pub mod freeze;
/// A backup that is restored on only some members.
pub mod partial_restore;
/// Damages files on a disk.
pub mod rot;
/// Carries out the faults that damage files.
pub mod rot_faults;
/// One task for each fault of the plan.
pub mod tasks;
