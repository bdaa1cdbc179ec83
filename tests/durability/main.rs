//! Tests with crashes at every disk operation, torn sectors and flipped bits. Acknowledged data
//! must be there afterwards, and data that can't be trusted must be refused.

mod checkpoint;
mod outcomes;
mod real;
mod salvage;
mod wal;

use detcd_env::Disk;
use sim_machine::disk::SimDisk;
use sim_machine::disk::faults::DiskFaults;
use std::sync::Arc;

/// A disk whose operations take no time, so that the test needs no runtime.
fn sim_disk(seed: u64) -> SimDisk {
    SimDisk::new(seed, "disk", DiskFaults::none())
}

fn shared(disk: &SimDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}
