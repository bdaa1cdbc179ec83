//! Starts members whose fsyncs can be blocked at run time.

use super::timeouts::LONG_TIMEOUT;
use crate::binary;
use harness::{Cluster, faults};
use std::fs;
use std::path::PathBuf;

/// The disk of one member.
pub(crate) struct FaultyDisk {
    /// The member's fsyncs hang while this file exists.
    fault_file: PathBuf,
}

impl FaultyDisk {
    pub(crate) fn hang(&self) {
        fs::write(&self.fault_file, "").unwrap();
    }

    pub(crate) fn heal(&self) {
        fs::remove_file(&self.fault_file).unwrap();
    }
}

/// Starts three members, waits until they are ready, and returns the cluster and its disks.
pub(crate) fn start_on_faulty_disks() -> (Cluster, Vec<FaultyDisk>) {
    let mut cluster = Cluster::prepare(&binary(), 3, &[]).unwrap();
    let dir = cluster.members[0].dir.parent().unwrap().to_path_buf();
    let library = faults::library(&dir).unwrap();

    let mut disks = Vec::new();
    for index in 0..3 {
        let fault_file = dir.join(format!("fault-{index}"));
        let setting = format!("SYNC_HANGS_WHILE={}", fault_file.display());
        cluster.members[index].launcher = faults::launcher(&library, &setting);
        cluster.spawn(index).unwrap();
        disks.push(FaultyDisk { fault_file });
    }

    for index in 0..3 {
        cluster.wait_ready(index, LONG_TIMEOUT).unwrap();
    }
    (cluster, disks)
}
