//! Tests the offline commands on a copy of a member that has a separate WAL directory.

use crate::{split_args, stdout_of};
use harness::{Cluster, Run, detcdutl};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

#[test]
fn copy_is_read_only_together_with_its_own_wal() {
    let mut cluster = Cluster::prepare(Path::new(harness::binary("detcd")), 1, &[]).unwrap();
    let dir = cluster.members[0].dir.parent().unwrap().to_path_buf();
    let shell = |script| Command::new("sh").args(["-ec", script]).current_dir(&dir).run_ok();
    let utl = |line: &str| detcdutl().current_dir(&dir).args(split_args(line)).run();

    cluster.members[0].dir = dir.join("data");
    let wal_flag = format!("--wal-dir={}", dir.join("wal").display());
    for script in ["cp -a data copy; cp -a wal copy-wal", "cp -a wal untouched; ln -s data link"] {
        cluster.spawn_with(0, &[&wal_flag]).unwrap();
        cluster.wait_ready(0, Duration::from_secs(60)).unwrap();
        stdout_of(&cluster.endpoints()[0], &format!("put \"{script}\" v"), "");
        cluster.kill(0).unwrap();
        shell(script);
    }

    for line in [
        "salvage --data-dir copy --backup rejected.db",
        "salvage --data-dir copy --write",
        "verify --data-dir copy",
        "wal dump --data-dir copy",
        "triage copy",
    ] {
        for (flag, reason) in [
            ("", "its own copy of the WAL with --wal-dir"),
            (" --wal-dir wal", "a copy needs its own copy of the WAL"),
            (" --wal-dir mistyped", "contains no WAL"),
        ] {
            let output = utl(&format!("{line}{flag}"));
            assert!(!output.status.success() && output.stderr.contains(reason), "{line}: {output}");
        }
    }
    assert!(!dir.join("rejected.db").exists() && !dir.join("mistyped").exists());

    // Another path to the original is not a copy.
    for (line, expected) in [
        ("salvage --data-dir link --backup link.db", "saved    2 keys"),
        ("salvage --data-dir data --wal-dir wal --backup data.db", "saved    2 keys"),
        ("salvage --data-dir copy --wal-dir copy-wal --backup copy.db", "saved    1 keys"),
        ("verify --data-dir copy --wal-dir copy-wal", "ok"),
        ("wal dump --data-dir copy --wal-dir copy-wal", "cp -a data copy"),
        ("triage copy --wal-dir copy-wal", "copy-wal --backup"),
        ("salvage --data-dir copy --wal-dir copy-wal --write", "lost     nothing"),
    ] {
        let stdout = utl(line).into_result().unwrap();
        assert!(stdout.contains(expected), "{line}: {stdout}");
    }
    shell("diff -r wal untouched");
}
