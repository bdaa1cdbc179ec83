//! A generation never joins two histories, and never ends because of an election or a restart.

use crate::archive::testbed::{
    BlockingClient, EXIT_CONFLICT, EXIT_FAILURE, TIMEOUT, Testbed, put_request,
};
use anyhow::{Result, ensure};
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, RangeRequest, RequestOp, TxnRequest,
};
use harness::{Archiver, Run, is_etcd, retry, signal};
use std::fs;
use std::process::Command;

const FLAGS: &[&str] = &["--verify-every=0"];
/// The member that is left when the other two are lost.
const SURVIVOR: usize = 2;

/// Writes ten revisions. The last one is the same for every `key` and `value`.
fn write_ten(client: &mut BlockingClient, key: &str, value: &str) -> Result<i64> {
    for _ in 0..8 {
        client.put(key, value)?;
    }
    client.put(key, "final")?;
    client.put("heartbeat", "ok")
}

/// Kills the survivor once it has `revision`, and connects the client to the other members.
fn leave_survivor_at(testbed: &mut Testbed, revision: i64) -> Result<()> {
    let endpoints = testbed.cluster.endpoints();
    let request = RangeRequest { key: "key".into(), revision, ..RangeRequest::default() };
    BlockingClient::connect(&endpoints[SURVIVOR..])?.call(request)?;

    // A graceful shutdown persists the commit index and transfers leadership.
    testbed.cluster.terminate(SURVIVOR)?;
    ensure!(testbed.cluster.wait_exit(SURVIVOR, TIMEOUT)?.is_some(), "the member did not exit");
    testbed.client = BlockingClient::connect(&endpoints[..SURVIVOR])?;
    testbed.client.state().map(drop)
}

/// Starts a member with `flags`, and extends its Raft log beyond any length that was archived.
fn start_with_long_log(testbed: &mut Testbed, member: usize, flags: &[&str]) -> Result<()> {
    testbed.cluster.spawn_with(member, flags)?;
    testbed.cluster.wait_ready(member, TIMEOUT)?;
    testbed.client = BlockingClient::connect(&testbed.cluster.endpoints()[member..=member])?;
    for _ in 0..100 {
        testbed.client.call(LeaseGrantRequest { ttl: 3600, id: 0 })?;
    }
    Ok(())
}

/// Suspends the archiver, as if it had not reconnected yet, and forces a one-member cluster.
fn force_new_cluster(testbed: &mut Testbed, archiver: &Archiver, jumps: bool) -> Result<()> {
    signal(archiver.pid(), "-STOP");
    for member in 0..SURVIVOR {
        testbed.cluster.kill(member)?;
    }

    let mut flags = vec!["--force-new-cluster"];
    // etcd never jumps, and rejects the flag.
    if !jumps && !is_etcd(&crate::binary()) {
        flags.push("--revision-jump=false");
    }
    start_with_long_log(testbed, SURVIVOR, &flags)
}

/// Resumes the archiver, which must exit without archiving anything from the new history.
fn expect_divergence(testbed: &mut Testbed, archiver: Archiver) -> Result<()> {
    let unarchived = testbed.client.put("later", "value")?;
    signal(archiver.pid(), "-CONT");
    retry(TIMEOUT, || {
        let has_joined = archiver.metric("revision").is_ok_and(|last| last >= unarchived as f64);
        assert!(!has_joined, "two histories were joined:\n{}", archiver.log());
        ensure!(archiver.log().contains("Error: "), "the archiver is still running");
        Ok(())
    })?;
    archiver.expect_exit(EXIT_CONFLICT, "history differs")?;
    Ok(testbed.spawn_archiver(FLAGS)?.expect_exit(EXIT_CONFLICT, "history differs")?)
}

/// The survivor lacks ten archived writes, and then takes ten others that end in the same write.
/// As in etcd, they reuse the lost revisions.
fn check_forced_divergence(key: &str, is_compacted: bool) -> Result<()> {
    let mut testbed = Testbed::start(3)?;
    let archiver = testbed.start_archiver(FLAGS)?;
    let shared = testbed.put_archived(&archiver, "shared")?;
    leave_survivor_at(&mut testbed, shared.revision)?;
    let revision = write_ten(&mut testbed.client, "lost", "old")?;
    archiver.wait_for_revision(revision)?;
    let archived = testbed.client.state()?;

    force_new_cluster(&mut testbed, &archiver, /* jumps */ false)?;
    assert_eq!(write_ten(&mut testbed.client, key, "new")?, revision);
    if is_compacted {
        testbed.client.call(CompactionRequest { revision, physical: true })?;
    }

    expect_divergence(&mut testbed, archiver)?;
    testbed.check_restore(&archived).map(drop)
}

#[test]
fn forced_cluster_with_other_keys_is_not_joined() -> Result<()> {
    check_forced_divergence("other", /* is_compacted */ false)
}

#[test]
fn forced_cluster_is_not_joined_after_compacting_the_differing_revisions() -> Result<()> {
    check_forced_divergence("other", /* is_compacted */ true)
}

#[test]
fn forced_cluster_with_equal_keys_but_other_revisions_is_not_joined() -> Result<()> {
    check_forced_divergence("lost", /* is_compacted */ false)
}

/// The last archived revision is skipped, which must not be mistaken for a compaction.
#[test]
fn forced_cluster_that_jumped_over_archived_writes_is_not_joined() -> Result<()> {
    for is_compacted in [false, true] {
        let mut testbed = Testbed::start(3)?;
        let archiver = testbed.start_archiver(FLAGS)?;
        let revision = testbed.put_archived(&archiver, "shared")?.revision;
        if is_compacted {
            testbed.client.call(CompactionRequest { revision, physical: true })?;
        }
        leave_survivor_at(&mut testbed, revision)?;
        archiver.wait_for_revision(write_ten(&mut testbed.client, "lost", "old")?)?;

        force_new_cluster(&mut testbed, &archiver, /* jumps */ true)?;
        expect_divergence(&mut testbed, archiver)?;
    }
    Ok(())
}

#[test]
fn forced_cluster_that_lost_nothing_begins_a_generation_after_its_jump() -> Result<()> {
    let mut testbed = Testbed::start(3)?;
    let archiver = testbed.start_archiver(FLAGS)?;
    let shared = testbed.put_archived(&archiver, "shared")?;
    leave_survivor_at(&mut testbed, shared.revision)?;

    // No write precedes the new base, so it ends in the jump.
    force_new_cluster(&mut testbed, &archiver, /* jumps */ true)?;
    signal(archiver.pid(), "-CONT");
    let jumped = testbed.client.state()?;
    archiver.wait_for_revision(jumped.revision)?;
    let later = testbed.put_archived(&archiver, "later")?;

    assert_eq!(archiver.metric("generation")?, 2.0);
    for state in [&shared, &jumped, &later] {
        testbed.check_restore(state)?;
    }
    let skipped = format!("--at {}", shared.revision + 1);
    testbed.check_restore_fails(&skipped, EXIT_FAILURE, "skipped revision")?;

    testbed.run(&format!("undo later --to {} -y", shared.revision))?;
    assert_eq!(testbed.client.state()?.keys, shared.keys);
    Ok(())
}

#[test]
fn forced_cluster_that_neither_lost_writes_nor_jumped_continues_the_generation() -> Result<()> {
    let mut testbed = Testbed::start(3)?;
    let archiver = testbed.start_archiver(FLAGS)?;
    testbed.client.put_leased("leased")?;
    testbed.client.put("deleted", "value")?;
    testbed.run("del deleted")?;
    let shared = testbed.put_archived(&archiver, "shared")?;
    leave_survivor_at(&mut testbed, shared.revision)?;

    force_new_cluster(&mut testbed, &archiver, /* jumps */ false)?;
    signal(archiver.pid(), "-CONT");
    let state = testbed.put_archived(&archiver, "later")?;

    assert_eq!(archiver.metric("generation")?, 1.0);
    testbed.check_restore(&state).map(drop)
}

/// The membership and the Raft term are the same in both histories.
#[test]
fn sole_member_on_an_older_copy_of_its_disk_is_not_joined() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    let archiver = testbed.start_archiver(FLAGS)?;
    let dir = testbed.cluster.members[0].dir.clone();
    let copy = testbed.path("copy");

    testbed.cluster.kill(0)?;
    Command::new("cp").arg("-a").arg(&dir).arg(&copy).try_run_ok()?;
    testbed.cluster.spawn(0)?;
    testbed.cluster.wait_ready(0, TIMEOUT)?;
    testbed.client = BlockingClient::connect(&testbed.cluster.endpoints())?;
    archiver.wait_for_revision(write_ten(&mut testbed.client, "lost", "old")?)?;

    signal(archiver.pid(), "-STOP");
    testbed.cluster.kill(0)?;
    fs::remove_dir_all(&dir)?;
    fs::rename(&copy, &dir)?;
    start_with_long_log(&mut testbed, 0, &[])?;
    write_ten(&mut testbed.client, "other", "new")?;

    expect_divergence(&mut testbed, archiver)
}

/// The last archived revision writes a key twice, so the compaction removes one of its events.
#[test]
fn restarts_after_a_compaction_at_the_last_revision_continue_the_generation() -> Result<()> {
    let mut testbed = Testbed::start(3)?;
    let archiver = testbed.start_archiver(FLAGS)?;
    let delete = DeleteRangeRequest { key: "a".into(), range_end: "\0".into(), prev_kv: false };
    let requests = [Request::RequestPut(put_request("a", "")), Request::RequestDeleteRange(delete)];
    let success = requests.map(|request| RequestOp { request: Some(request) }).to_vec();
    testbed.client.call(TxnRequest { success, ..TxnRequest::default() })?;
    let revision = testbed.client.state()?.revision;
    archiver.wait_for_revision(revision)?;
    testbed.client.call(CompactionRequest { revision, physical: true })?;

    for member in 0..3 {
        testbed.cluster.kill(member)?;
    }
    for member in 0..3 {
        testbed.cluster.spawn(member)?;
    }
    testbed.client.state()?;
    let state = testbed.put_archived(&archiver, "later")?;
    assert_eq!(archiver.metric("generation")?, 1.0, "{}", archiver.log());
    testbed.check_restore(&state)?;

    archiver.stop()?;
    assert_eq!(testbed.start_archiver(FLAGS)?.metric("generation")?, 1.0);
    Ok(())
}

/// Staging has the same IDs and a longer log, and has compacted the last archived revision. Its
/// archiver must not take over, or retention would eventually delete production's generation.
#[test]
fn cluster_with_other_old_keys_is_not_mistaken_for_a_gap() -> Result<()> {
    let mut testbed = Testbed::start(1)?;
    testbed.client.put("owner", "production")?;
    testbed.start_archiver(FLAGS)?.stop()?;

    testbed.cluster.kill(0)?;
    testbed.cluster.wipe(0)?;
    start_with_long_log(&mut testbed, 0, &[])?;
    testbed.client.put("owner", "staging")?;
    let revision = write_ten(&mut testbed.client, "key", "value")?;
    testbed.client.call(CompactionRequest { revision, physical: true })?;

    let archiver = testbed.spawn_archiver(FLAGS)?;
    expect_divergence(&mut testbed, archiver)
}
