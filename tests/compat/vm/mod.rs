//! Tests under a real kernel, in virtual machines that qemu emulates. They need no KVM.
//!
//! - [`package`]: the Debian package under systemd, by the manual.
//! - [`power_cuts`]: members on ext4 and XFS whose machine loses its power.
//! - [`stalled_clients`]: a memory limit of cgroups v2, and clients that stop reading.
//!
//! | variable | names |
//! |---|---|
//! | `DETCD_KERNEL` | a directory with Debian's kernel and `busybox-static`, unpacked |
//! | `DETCD_DEBIAN` | a Debian system with systemd, from `debootstrap` |
//! | `DETCD_PACKAGE`, `DETCD_OLD_PACKAGE` | the packages of this version and of the last release |
//! | `DETCD_PROGRAM` | a static server |
//! | `DETCD_CUTS`, `DETCD_SEED` | the number of power cuts, and their times |

pub(crate) mod package;
pub(crate) mod power_cuts;
pub(crate) mod stalled_clients;

mod debian;
mod drive;
mod guest;
mod writers;
