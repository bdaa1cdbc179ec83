//! Restore and scheduled backup options: revision bumps and retention.

use crate::binary;
use crate::support::members::wait_voters_ready;
use crate::support::tools::ctl;
use harness::{Cluster, Run, detcdutl, scratch_dir};

/// The restored revision is `--bump-revision-to`, or the backup's revision plus `--bump-revision`
/// if that is higher. Each round restores a backup of the previous round.
#[tokio::test]
async fn a_restore_can_begin_at_a_given_revision() {
    const TARGET: i64 = 3_000_000_000_000;
    let mut cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let url = cluster.endpoints().remove(0);
    let dir = scratch_dir("bumped").unwrap();
    let file = dir.join("backup.db");
    ctl(&url, "put a b");

    // From the second round on, the backup's revision is later than its last record.
    let rounds = [(TARGET, TARGET), (TARGET + 5, TARGET + 5), (TARGET, TARGET + 5 + 1000)];
    for (target, expected) in rounds {
        ctl(&url, &format!("snapshot save {}", file.display()));
        cluster.kill(0).unwrap();
        cluster.wipe(0).unwrap();

        let member = &cluster.members[0];
        detcdutl()
            .args(["snapshot", "restore", "--bump-revision=1000", "--mark-compacted"])
            .arg(format!("--bump-revision-to={target}"))
            .arg(format!("--name={}", member.name))
            .arg(format!("--initial-cluster={}={}", member.name, member.peer_url))
            .arg(format!("--initial-advertise-peer-urls={}", member.peer_url))
            .arg("--data-dir")
            .args([&member.dir, &file])
            .run_ok();

        cluster.spawn(0).unwrap();
        wait_voters_ready(std::slice::from_ref(&url)).await;
        let response = ctl(&url, "get a -w json");
        assert!(response.contains(&format!("\"revision\":{expected},")), "{response}");
    }
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn restore_says_whether_the_jump_finds_an_unused_revision() {
    let cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let dir = scratch_dir("ahead").unwrap();
    let file = dir.join("backup.db");
    ctl(&cluster.endpoints().remove(0), &format!("snapshot save {}", file.display()));
    let advice = |name: &str, flags: &[&str]| {
        let mut restore = detcdutl();
        restore.args(["snapshot", "restore"]).args(flags).arg("--data-dir");
        let output = restore.arg(dir.join(name)).arg(&file).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };

    let by_default = advice("default", &[]);
    assert!(by_default.contains("the cluster jumps"), "{by_default}");
    let ahead = advice("ahead", &["--bump-revision=1000000000000000", "--mark-compacted"]);
    assert!(ahead.contains("is ahead of the clock"), "{ahead}");
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn restore_rejects_an_incomplete_or_excessive_revision_bump() {
    let dir = scratch_dir("refused").unwrap();
    let data_dir = dir.join("data");
    let cases = [
        ("--bump-revision-to=9 --mark-compacted", "and --bump-revision"),
        ("--bump-revision-to=9 --mark-compacted=false", "requires --mark-compacted"),
        ("--bump-revision-to=0 --bump-revision=5 --mark-compacted", "between 1 and"),
        ("--bump-revision-to=0x7fffffffffffffff --bump-revision=5 --mark-compacted", "between 1"),
        ("--bump-revision=0x7fffffffffffffff --mark-compacted", "must be at most"),
    ];

    for (flags, expected) in cases {
        let output = detcdutl()
            .args(["snapshot", "restore", "backup.db", "--data-dir"])
            .arg(&data_dir)
            .args(flags.split(' '))
            .run();
        assert!(!output.status.success() && output.stderr.contains(expected), "{output}");
        assert!(!data_dir.exists());
    }
    std::fs::remove_dir_all(dir).unwrap();
}

#[tokio::test]
async fn newest_backup_is_restored_once_and_not_pruned_after_a_wipe() {
    let mut cluster = Cluster::start(&binary(), 1, &[]).unwrap();

    let url = cluster.endpoints().remove(0);
    let dir = scratch_dir("kept").unwrap();
    let back_up = |name: &str| {
        let made = ctl(&url, &format!("backup {} --keep=1", dir.display()));
        std::fs::rename(made.split(':').next().unwrap(), dir.join(name)).unwrap();
        dir.join(name)
    };

    ctl(&url, "put a b");
    let full = back_up("detcd-20010101-000000.db");

    // A member that has lost its data makes a backup too, which must not displace the full one.
    cluster.kill(0).unwrap();
    cluster.wipe(0).unwrap();
    cluster.spawn(0).unwrap();
    wait_voters_ready(std::slice::from_ref(&url)).await;
    back_up("detcd-20000101-000000.db");
    assert!(full.exists(), "the backup with the lost data should be kept");

    for expected in ["up to revision 2", "skipping the restore"] {
        let mut restore = detcdutl();
        restore.args(["snapshot", "restore", "--keep-existing", "--data-dir"]);
        let printed = restore.args([&dir.join("data"), &dir]).run_ok();
        assert!(printed.contains(expected), "{printed}");
    }
    std::fs::remove_dir_all(dir).unwrap();
}
