//! The archive stays correct across disruptions to the cluster, the target or the log output.

use crate::archive::mount::Mount;
use crate::archive::testbed::{
    EXIT_FAILURE, EXIT_USAGE, TIMEOUT, Testbed, check_contains, check_failure, incompressible_text,
};
use anyhow::{Result, ensure};
use harness::{Archiver, Run, binary, detcdctl, retry, skip};
use std::fs;
use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;

/// After a restore with `--bump-revision`, the cluster has no events to compare with the archive. A
/// restarted archiver cannot prove that the histories match, so it starts exactly one new
/// generation.
#[test]
fn unverifiable_history_starts_exactly_one_new_generation() -> Result<()> {
    if std::env::var_os("DETCD_PROGRAM").is_some() {
        skip("only detcd starts on what detcdutl restores");
        return Ok(());
    }

    let mut testbed = Testbed::start(1)?;
    let snapshot = testbed.path("snapshot.db");
    testbed.client.put("key", "value")?;
    testbed.ctl("snapshot save").arg(&snapshot).try_run_ok()?;

    // A bumped revision has no events. Any other snapshot could have been bumped to it.
    testbed.cluster.kill(0)?;
    testbed.cluster.wipe(0)?;
    let member = &testbed.cluster.members[0];
    Command::new(binary("detcdutl"))
        .args(["snapshot", "restore", "--bump-revision=100", "--mark-compacted"])
        .arg(snapshot)
        .args(["--name", &member.name, "--initial-advertise-peer-urls", &member.peer_url])
        .arg(format!("--initial-cluster={}={}", member.name, member.peer_url))
        .arg(format!("--data-dir={}", member.dir.display()))
        .try_run_ok()?;
    testbed.cluster.spawn(0)?;
    testbed.cluster.wait_ready(0, TIMEOUT)?;

    testbed.start_archiver(&[])?.stop()?;
    let archiver = testbed.start_archiver(&[])?;
    archiver.wait_for_log("verified")?;
    assert_eq!(archiver.metric("generation")?, 2.0);
    Ok(())
}

/// After a wipe, revision 2 differs between the archive and the cluster. Undo then requires
/// `--generation`, except for revisions that exist only in the cluster.
#[test]
fn undo_rejects_an_ambiguous_revision_after_a_wipe() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    testbed.client.put("key", "archived")?;
    testbed.start_archiver(&[])?.stop()?;

    let preview = "undo key --to latest --archive TARGET --dry-run";
    let warning = "history differs from the backup's";
    assert!(!testbed.run(preview)?.contains(warning));

    // At first the new cluster lacks the archived revision; later it has different data there.
    testbed.replace_cluster(&[])?;
    check_contains(&testbed.run(preview)?, warning)?;
    testbed.client.put("key", "unrelated")?;
    testbed.client.put("key", "unarchived")?;
    check_contains(&testbed.run(preview)?, warning)?;

    let ambiguous = testbed.ctl("undo key --to 2 --archive TARGET -y").run();
    check_failure(&ambiguous, EXIT_FAILURE, "pass --generation 1")?;
    testbed.run("undo key --to 2 --archive TARGET --generation 1 -y")?;
    assert_eq!(testbed.client.pairs()?, ["key=archived"]);

    check_contains(
        &testbed.run("undo key --to 3 --archive TARGET -y")?,
        "that revision is not in the archive",
    )?;
    assert_eq!(testbed.client.pairs()?, ["key=unarchived"]);

    // The retry command suggested after an interruption must select the same source.
    for line in [
        "user add root:secret",
        "user add app:secret",
        "role add app",
        "role grant-permission app read key",
        "user grant-role app app",
        "auth enable",
    ] {
        testbed.run(line)?;
    }
    let rejected = testbed
        .ctl("undo key --to latest --archive TARGET -y --user=app:secret")
        .arg("--allow-other-cluster")
        .run();
    check_failure(&rejected, EXIT_FAILURE, "--to 2 --generation 1")
}

/// An archiver that starts on a full disk with a shorter `--retention` deletes old bases, and then
/// archives again.
#[test]
fn shorter_retention_frees_space_on_a_full_target() -> Result<()> {
    // With one free page, the archiver's claim file fits but the first archive segment does not.
    for free_bytes in [0, 4096] {
        let mut testbed = Testbed::start(1)?;
        let Some(_mount) = Mount::tmpfs(&testbed.target, "1m")? else { return Ok(()) };
        let archiver = testbed.start_archiver(&["--base-every=1s", "--verify-every=0"])?;
        retry(TIMEOUT, || {
            ensure!(testbed.files("base")?.len() >= 4, "too few bases");
            Ok(())
        })?;
        archiver.stop()?;

        let mut filler = fs::File::create(Path::new(&testbed.target).join("filler"))?;
        filler.write_all(&vec![1; 1 << 20]).unwrap_err();
        filler.set_len(filler.metadata()?.len() - free_bytes)?;

        let archiver = testbed.spawn_archiver(&["--retention=1s", "--verify-every=0"])?;
        let state = testbed.put_archived(&archiver, "after")?;
        testbed.check_restore(&state)?;
        archiver.wait_for_log("shorten --retention")?;
    }
    Ok(())
}

/// If a snapshot would not fit, the archiver logs the required space and keeps archiving new
/// revisions instead of filling the disk.
#[test]
fn base_snapshot_is_skipped_if_it_would_fill_the_target() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let Some(_mount) = Mount::tmpfs(&testbed.target, "1m")? else { return Ok(()) };
    testbed.client.put("large", &incompressible_text(600_000))?;

    let archiver = testbed.spawn_archiver(&[])?;
    archiver.wait_for_log("bytes are needed")?;
    archiver.wait_for_metric("revision", testbed.client.put("key", "value")? as f64)?;
    ensure!(!archiver.log().contains("No space left"), "{}", archiver.log());
    Ok(())
}

/// The archive may share a disk with a member's WAL, so the archiver reports a full disk while
/// other programs can still write 200 kB of the 1 MiB.
#[test]
fn the_archiver_leaves_free_space_for_other_programs() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let Some(_mount) = Mount::tmpfs(&testbed.target, "1m")? else { return Ok(()) };
    let archiver = testbed.start_archiver(&["--verify-every=0"])?;

    testbed.client.put("large", &incompressible_text(880_000))?;
    archiver.wait_for_log("No space left")?;
    Ok(fs::write(Path::new(&testbed.target).join("wal"), vec![1; 200_000])?)
}

#[test]
fn the_archiver_rebuilds_an_archive_whose_directory_was_removed() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let archiver = testbed.start_archiver(&["--base-every=2s", "--verify-every=0"])?;
    archiver.wait_for_log(&format!("archiving to directory {}", testbed.target))?;

    fs::rename(&testbed.target, testbed.path("removed"))?;
    let state = testbed.put_archived(&archiver, "after")?;
    retry(TIMEOUT, || testbed.check_restore(&state))?;
    Ok(())
}

/// Only base snapshots record users and roles. The first auth change triggers one immediately, but
/// the next is rate-limited. If the archiver stops in between, it warns about the missing
/// change, and a later restore requires a flag.
#[test]
fn auth_change_awaiting_a_base_snapshot_blocks_a_restore_without_a_flag() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let archiver = testbed.start_archiver(&["--verify-every=0"])?;

    // This timeout is well below the minimum interval between auth-triggered base snapshots.
    testbed.run("role add first")?;
    retry(TIMEOUT / 3, || {
        ensure!(testbed.files("base")?.len() == 2, "no second base");
        Ok(())
    })?;

    testbed.run("role add second")?;
    harness::signal(archiver.pid(), "-TERM");
    archiver.expect_exit(0, "users or roles is not archived")?;

    testbed.check_restore_fails("", EXIT_FAILURE, "--allow-stale-auth")?;

    let mut restore = testbed.ctl("archive restore --allow-stale-auth TARGET");
    let output = restore.arg(testbed.path("snapshot.db")).run();
    ensure!(output.status.success(), "{output}");
    for text in ["authentication changed", "without keys are omitted", "--allow-new-cluster"] {
        check_contains(&output.combined(), text)?;
    }
    Ok(())
}

/// A compaction forces a new generation that starts right after the last archived revision.
/// `archive list` shows no gap, and `latest` refers to the new generation.
#[test]
fn contiguous_generations_report_no_gap() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    testbed.client.put("key", "first")?;
    testbed.start_archiver(&[])?.stop()?;
    testbed.client.put("key", "second")?;
    testbed.run("compact 3")?;
    testbed.start_archiver(&[])?.stop()?;

    let listed = testbed.run("archive list TARGET")?;
    ensure!(listed.contains("Generation 2") && !listed.contains("Gap"), "{listed}");
    check_contains(
        &testbed.ctl("archive get TARGET key").run().stderr,
        "`latest` is in generation 2",
    )?;
    testbed.check_restore_fails("--at 2201-01-01T00:00:00Z", EXIT_FAILURE, "use `latest`")
}

#[test]
fn errors_explain_a_missing_archive_an_unsupported_format_and_a_malformed_url() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    check_failure(&testbed.ctl("archive list TARGET").run(), EXIT_FAILURE, &testbed.target)?;
    check_contains(&testbed.ctl("undo key --to 1 -w json").run().stderr, "json not supported")?;

    testbed.target = "s3:/bucket/prefix".to_string();
    Ok(testbed.spawn_archiver(&[])?.expect_exit(EXIT_USAGE, "s3://BUCKET/PREFIX")?)
}

/// One endpoint belongs to a different cluster. While its own cluster is down, the archiver only
/// logs the mismatch, and afterward it resumes the same generation.
#[test]
fn endpoint_of_another_cluster_does_not_stop_the_archiver() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let foreign = Testbed::start(1)?;
    let endpoints = [testbed.cluster.endpoints(), foreign.cluster.endpoints()].concat();
    let archiver = Archiver::spawn(detcdctl(&endpoints.join(",")), &testbed.target, &[])?;
    testbed.put_archived(&archiver, "before")?;

    testbed.cluster.kill(0)?;
    archiver.wait_for_log("belongs to cluster")?;
    testbed.cluster.spawn(0)?;
    testbed.cluster.wait_ready(0, TIMEOUT)?;

    testbed.run("put after value")?;
    archiver.wait_for_revision(3)?;
    assert_eq!(archiver.metric("generation")?, 1.0);
    Ok(())
}

/// The archiver's stderr is a full socket, so every write to it blocks. The archiver must still
/// produce a restorable archive.
#[test]
fn blocked_stderr_does_not_stall_the_archiver() -> Result<()> {
    let testbed = Testbed::start(1)?;
    let (mut log, _unread) = UnixStream::pair()?;
    log.set_nonblocking(true)?;
    while log.write(b"x").is_ok() {}
    log.set_nonblocking(false)?;

    let mut command = testbed.ctl("archive run TARGET --verify-every=0");
    let mut archiver = command.stderr(OwnedFd::from(log)).spawn()?;
    let restored = retry(TIMEOUT, || testbed.restore(""));

    archiver.kill()?;
    archiver.wait()?;
    restored.map(drop)
}
