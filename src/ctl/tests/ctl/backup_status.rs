//! Tests `snapshot status`, which scripts use to check that a backup is not empty.

use crate::{start, stdout_of};
use harness::scratch_dir;
use std::fs;

/// The expected counts match etcdutl 3.7.5's output for the same files.
#[test]
fn status_counts_only_live_keys() {
    let cluster = start(1, &[]);
    let endpoint = cluster.endpoints().remove(0);
    let dir = scratch_dir("backup-status").unwrap();
    let backup = dir.join("backup.db").display().to_string();

    for (line, count) in [
        ("member list", 0),
        ("lease grant 600", 0),
        ("role add reader", 0),
        ("put a 1", 1),
        ("put a 2", 1),
        ("put b 1", 2),
        ("del a", 1),
        ("put a 3", 2),
        ("compaction 5", 2),
        ("del a c --range", 0),
    ] {
        stdout_of(&endpoint, line, "");
        stdout_of(&endpoint, &format!("snapshot save {backup}"), "");

        let status = stdout_of(&endpoint, &format!("snapshot status {backup} -w json"), "");
        assert!(status.contains(&format!("\"totalKey\":{count},")), "after {line}: {status}");
    }
    fs::remove_dir_all(&dir).unwrap();
}
