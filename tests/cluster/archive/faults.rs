//! Bad input and faults give a clear error, and harm neither the archive nor the cluster.

use crate::archive::mount::Mount;
use crate::archive::testbed::{
    EXIT_CONFLICT, EXIT_CORRUPT, EXIT_FAILURE, EXIT_USAGE, Testbed, check_contains, check_failure,
    flip_bit, incompressible_text, read_snapshot,
};
use anyhow::Result;
use harness::{Archiver, Run, binary, skip};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

#[test]
fn missing_empty_or_unsupported_target_is_rejected() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    testbed.check_restore_fails("", EXIT_FAILURE, "No such file")?;

    fs::create_dir(&testbed.target)?;
    testbed.check_restore_fails("", EXIT_FAILURE, "no archive found")?;
    check_failure(&testbed.ctl("archive verify TARGET").run(), EXIT_FAILURE, "no archive found")?;

    testbed.target = "gs://bucket".to_string();
    Ok(testbed.spawn_archiver(&[])?.expect_exit(EXIT_USAGE, "s3://BUCKET/PREFIX")?)
}

#[test]
fn the_archiver_exits_if_it_may_not_write_to_its_directory() -> Result<()> {
    // In a user namespace, file permissions apply even to root.
    if !Command::new("unshare").args(["--user", "true"]).succeeds() {
        skip("user namespaces are not allowed");
        return Ok(());
    }

    let testbed = Testbed::start(1)?;
    fs::create_dir(&testbed.target)?;
    fs::set_permissions(&testbed.target, Permissions::from_mode(0o500))?;

    let mut command = Command::new("unshare");
    command.args(["--user", binary("detcdctl"), "--endpoints", &testbed.cluster.endpoints()[0]]);
    Ok(Archiver::spawn(command, &testbed.target, &[])?
        .expect_exit(EXIT_FAILURE, "Permission denied")?)
}

#[test]
fn the_archiver_exits_if_its_user_lacks_the_root_role() -> Result<()> {
    let testbed = Testbed::start(1)?;
    for line in ["user add root:secret", "user add app:secret", "auth enable"] {
        testbed.run(line)?;
    }

    testbed
        .spawn_archiver(&["--user=app:secret"])?
        .expect_exit(EXIT_FAILURE, "permission denied")?;
    Ok(testbed.spawn_archiver(&["--user=root:secret"])?.wait_for_revision(1)?)
}

#[test]
fn full_target_is_reported_and_archiving_resumes_without_loss() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let Some(_mount) = Mount::tmpfs(&testbed.target, "512k")? else { return Ok(()) };
    let archiver = testbed.start_archiver(&["--verify-every=0"])?;
    let before = testbed.put_archived(&archiver, "before")?;

    testbed.client.put("large", &incompressible_text(600_000))?;
    archiver.wait_for_log("No space left")?;
    let revision = testbed.client.put("during", "value")?;
    testbed.check_restore(&before)?;
    testbed.check_restore_fails(
        &format!("--at {revision}"),
        EXIT_FAILURE,
        "is not in the archive",
    )?;

    // The operator enlarges the disk.
    Command::new("mount").args(["-oremount,size=16m", &testbed.target]).try_run_ok()?;
    let after = testbed.put_archived(&archiver, "after")?;
    testbed.check_restore(&after)?;
    assert_eq!(archiver.metric("generation")?, 1.0);
    Ok(())
}

/// Corrupts, and then removes, each file that holds a key. Restore and verify report the damage
/// each time, instead of leaving the key out.
#[test]
fn corrupt_or_missing_file_never_yields_an_incomplete_restore() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    testbed.client.put("needed-in-base", "value")?;
    let archiver = testbed.start_archiver(&["--verify-every=0"])?;
    testbed.put_archived(&archiver, "needed-in-middle")?;
    let last = testbed.put_archived(&archiver, "needed-at-end")?;

    // After a kill, the last segment contains a write, and no later segment reveals its loss.
    drop(archiver);

    let aside = testbed.path("aside");
    let mut tried_count = 0;
    for file in [testbed.files("part")?, testbed.files("segment")?].concat() {
        if !String::from_utf8_lossy(&fs::read(&file)?).contains("needed") {
            continue;
        }
        tried_count += 1;

        flip_bit(&file)?;
        testbed.check_restore_fails("", EXIT_CORRUPT, "is corrupt")?;
        check_failure(&testbed.ctl("archive verify TARGET").run(), EXIT_CORRUPT, "is corrupt")?;
        flip_bit(&file)?;

        fs::rename(&file, &aside)?;
        testbed.check_restore_fails("", EXIT_CORRUPT, "file")?;
        check_failure(&testbed.ctl("archive verify TARGET").run(), EXIT_CORRUPT, "file")?;
        check_contains(&testbed.run("archive list TARGET")?, "DAMAGED")?;
        fs::rename(&aside, &file)?;
    }

    assert!(tried_count >= 2, "expected to corrupt both a base and a segment");
    testbed.check_restore(&last)?;
    Ok(())
}

/// A compaction while the archiver is down leaves a gap. A restore to a point before the archive,
/// in the gap or after the archive fails. Revisions on both sides of the gap can be restored.
#[test]
fn restore_outside_the_archive_or_in_a_gap_is_rejected() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    testbed.client.put("early", "value")?;
    let archiver = testbed.start_archiver(&[])?;
    let before = testbed.put_archived(&archiver, "before")?;
    drop(archiver);

    let in_gap = testbed.client.put("lost", "1")?.to_string();
    let compacted = testbed.client.put("lost", "2")?;
    testbed.run(&format!("compact {compacted}"))?;
    let archiver = testbed.start_archiver(&[])?;
    let after = testbed.put_archived(&archiver, "after")?;

    for moment in ["1", &in_gap, "1000", "2001-01-01T00:00:00Z", "2201-01-01T00:00:00Z"] {
        testbed.check_restore_fails(
            &format!("--at {moment}"),
            EXIT_FAILURE,
            "which can restore revisions",
        )?;
    }
    let gap = format!("Gap between revisions {}", before.revision);
    check_contains(&testbed.run("archive list TARGET")?, &gap)?;
    testbed.check_restore(&before)?;
    testbed.check_restore(&after)?;
    Ok(())
}

#[test]
fn second_archiver_on_a_directory_is_rejected() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let first = testbed.start_archiver(&[])?;

    testbed.spawn_archiver(&[])?.expect_exit(EXIT_CONFLICT, "another archiver")?;

    let state = testbed.put_archived(&first, "key")?;
    testbed.check_restore(&state)?;
    Ok(())
}

/// A conflict with another archiver or cluster requires an operator, so the packaged unit tells
/// systemd not to restart on that exit code.
#[test]
fn the_systemd_unit_does_not_restart_after_a_conflict() -> Result<()> {
    let unit = include_str!("../../../packaging/detcd-archive.service");
    check_contains(unit, &format!("\nRestartPreventExitStatus={EXIT_CONFLICT}\n"))
}

/// The archiver and undo both fail if the cluster ID changes. `--allow-new-cluster` starts a second
/// generation, and either generation can be restored.
#[test]
fn another_cluster_at_the_same_address_is_archived_only_on_request() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let archiver = testbed.start_archiver(&[])?;
    let old = testbed.put_archived(&archiver, "old")?;

    testbed.replace_cluster(&["--initial-cluster-token=other"])?;
    archiver.expect_exit(EXIT_CONFLICT, "belongs to cluster")?;
    testbed.spawn_archiver(&[])?.expect_exit(EXIT_CONFLICT, "--allow-new-cluster")?;
    let undo = testbed.ctl("undo old --to latest --archive TARGET --yes").run();
    check_failure(&undo, EXIT_CONFLICT, "belongs to cluster")?;

    let archiver = testbed.start_archiver(&["--allow-new-cluster"])?;
    let new = testbed.put_archived(&archiver, "new")?;
    testbed.check_restore_fails("--at 2", EXIT_FAILURE, "--generation")?;
    assert_eq!(read_snapshot(&testbed.restore("--generation 1")?)?, old.keys);
    assert_eq!(read_snapshot(&testbed.restore("--generation 2")?)?, new.keys);
    Ok(())
}

/// A wiped cluster keeps its id, but the archiver notices and exits. Even if the empty cluster is
/// then archived, a restore asks for the generation instead of returning the empty state.
#[test]
fn wiped_cluster_with_the_same_id_is_not_restored_as_latest() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let archiver = testbed.start_archiver(&[])?;
    let old = testbed.put_archived(&archiver, "old")?;

    testbed.replace_cluster(&[])?;
    archiver.expect_exit(EXIT_CONFLICT, "restore it from this archive")?;
    let archiver = testbed.spawn_archiver(&["--allow-new-cluster"])?;
    archiver.wait_for_metric("generation", 2.0)?;

    testbed.check_restore_fails("", EXIT_FAILURE, "--generation")?;
    assert_eq!(read_snapshot(&testbed.restore("--generation 1")?)?, old.keys);
    Ok(())
}

/// A wiped cluster reaches the archive's last revision with the same last write, but with other
/// data before it. The archiver refuses to continue the old history with it.
#[test]
fn two_histories_with_an_equal_last_revision_are_not_spliced() -> Result<()> {
    let mut testbed = Testbed::start(1)?;

    // Lease grants extend the Raft log without creating revisions.
    for _ in 0..10 {
        testbed.run("lease grant 600")?;
    }
    testbed.client.put("owner", "alice")?;
    testbed.client.put("heartbeat", "ok")?;
    testbed.start_archiver(&[])?.stop()?;

    testbed.replace_cluster(&[])?;
    testbed.client.put("owner", "bob")?;
    testbed.client.put("heartbeat", "ok")?;
    Ok(testbed.spawn_archiver(&[])?.expect_exit(EXIT_CONFLICT, "history differs")?)
}

/// Staging may have the same cluster id as production. Its archiver exits without writing a claim
/// (a `.writer` file), which would displace the rightful archiver.
#[test]
fn cluster_with_the_same_id_is_rejected_before_claiming_the_archive() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    testbed.client.put("owner", "production")?;
    testbed.start_archiver(&[])?.stop()?;
    let claims = testbed.files("writer")?;

    testbed.replace_cluster(&[])?;
    testbed.spawn_archiver(&[])?.expect_exit(EXIT_CONFLICT, "history differs")?;

    // Give this cluster a higher revision and a longer log, so that only comparing events can
    // reveal the mismatch.
    for _ in 0..50 {
        testbed.client.put("owner", "staging")?;
    }
    testbed.spawn_archiver(&[])?.expect_exit(EXIT_CONFLICT, "history differs")?;

    assert_eq!(testbed.files("writer")?, claims);
    Ok(())
}
