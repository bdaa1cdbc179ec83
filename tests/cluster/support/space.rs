//! Small file systems, and the errors and alarms of a member that is out of space.

use super::client::{channel, with_timeout};
use detcd_proto::etcdserverpb as pb;
use harness::{Run, scratch_dir};
use pb::alarm_request::AlarmAction;
use pb::maintenance_client::MaintenanceClient;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use tonic::{Code, Status};

/// The error message for a write rejected for lack of space.
pub(crate) const SPACE_EXCEEDED: &str = "etcdserver: mvcc: database space exceeded";

/// Asserts that a request was rejected for lack of space.
pub(crate) fn assert_no_space<T: std::fmt::Debug>(what: &str, response: Result<T, Status>) {
    let status = response.expect_err(what);
    assert_eq!(status.code(), Code::ResourceExhausted, "{what}: {status:?}");
    assert_eq!(status.message(), SPACE_EXCEEDED, "{what}");
}

/// Lists all active alarms.
pub(crate) async fn alarms(url: &str) -> Vec<pb::AlarmMember> {
    let request = pb::AlarmRequest { action: AlarmAction::Get.into(), ..Default::default() };
    with_timeout(MaintenanceClient::new(channel(url)).alarm(request)).await.unwrap().alarms
}

/// A small file system, mounted until this value is dropped.
pub(crate) struct SmallDisk {
    pub(crate) dir: PathBuf,
}

impl SmallDisk {
    /// Mounts a tmpfs, or returns `None` if this process lacks permission.
    pub(crate) fn mount(label: &str, mebibytes: u64) -> Option<SmallDisk> {
        let dir = scratch_dir(label).unwrap();
        let size = format!("size={mebibytes}m");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(&dir);
        if !mount.succeeds() {
            std::fs::remove_dir(&dir).unwrap();
            return None;
        }
        Some(SmallDisk { dir })
    }

    /// Fills the file system until only `free_bytes` remain, and returns the filler file.
    pub(crate) fn fill_leaving(&self, free_bytes: u64) -> PathBuf {
        let path = self.dir.join("filler");
        let mut file = File::create(&path).unwrap();
        while available_bytes(&self.dir) > free_bytes {
            let bytes = (available_bytes(&self.dir) - free_bytes).min(16 << 20);
            let bytes = usize::try_from(bytes).unwrap();
            file.write_all(&vec![1; bytes]).unwrap();
        }
        path
    }
}

/// The free space of the file system that holds `dir`.
pub(crate) fn available_bytes(dir: &Path) -> u64 {
    let text = Command::new("df").args(["--output=avail", "-B1"]).arg(dir).run().stdout;
    let line = text.lines().nth(1).unwrap();
    line.trim().parse().unwrap()
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        if Command::new("umount").arg("-l").arg(&self.dir).succeeds() {
            drop(std::fs::remove_dir(&self.dir));
        }
    }
}
