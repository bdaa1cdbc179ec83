//! Tests that run on a real kernel in qemu virtual machines. KVM is not required.
//!
//! - [`mixed_values`]: tiny values next to huge ones, under a cgroups v2 memory limit.
//! - [`package`]: the Debian package under systemd, following the manual.
//! - [`power_cuts`]: power failures on ext4 and XFS.
//! - [`stalled_clients`]: clients that stop reading, under a cgroups v2 memory limit.
//!
//! | variable | meaning |
//! |---|---|
//! | `DETCD_KERNEL` | a directory with Debian's kernel and `busybox-static`, unpacked |
//! | `DETCD_DEBIAN` | a Debian system with systemd, from `debootstrap` |
//! | `DETCD_PACKAGE`, `DETCD_OLD_PACKAGE` | the packages of this version and of the last release |
//! | `DETCD_PROGRAM` | a static server |
//! | `DETCD_SEED` | determines the times of the power cuts |

pub(crate) mod mixed_values;
pub(crate) mod package;
pub(crate) mod power_cuts;
pub(crate) mod stalled_clients;

mod debian;
mod drive;
mod guest;
mod writers;
