//! Tests that `detcdutl set-aside move` leaves a directory that accepts new data.

use crate::{start, stdout_of};
use harness::{Run, scratch_dir};
use std::fs;
use std::process::Command;

#[test]
fn pending_force_new_cluster_request_is_set_aside() {
    let cluster = start(1, &[]);
    let dir = scratch_dir("set-aside").unwrap();
    let save = format!("snapshot save {}", dir.join("backup.db").display());
    stdout_of(&cluster.endpoints()[0], &save, "");
    let detcdutl = |args: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_detcdutl"));
        command.current_dir(&dir).args(args).arg("--data-dir=data").run_ok()
    };
    detcdutl(&["snapshot", "restore", "backup.db"]);

    detcdutl(&["force-new-cluster"]);
    detcdutl(&["set-aside", "move"]);
    assert!(dir.join("data/set-aside/member-1/force-new-cluster").exists());

    // An interrupted move can leave only the request behind.
    fs::write(dir.join("data/force-new-cluster"), "").unwrap();
    detcdutl(&["set-aside", "move"]);
    assert!(!dir.join("data/force-new-cluster").exists());

    detcdutl(&["snapshot", "restore", "backup.db"]);
    fs::remove_dir_all(&dir).unwrap();
}
