//! Checks that restarts neither postpone periodic jobs forever nor need extra memory.

use super::member::TestMember;
use detcd_config::settings::AutoCompaction;
use detcd_proto::etcdserverpb::DeleteRangeRequest;
use detcd_server::Caller;
use detcd_storage::data_file::file_name;
use sim_cluster::directories::checkpoint_dir;
use sim_cluster::event_log::images::AnyError;
use sim_machine::timer::sleep;
use std::time::Duration;

/// Periodic compaction must happen after an hour of total uptime, and not before.
pub(super) async fn check_compaction(seed: u64) -> Result<(), AnyError> {
    let mut member = TestMember::create(seed, 1_000).await?;
    member.config.auto_compaction = AutoCompaction::Periodic(Duration::from_hours(1));
    // Fewer ticks make the hour cheaper to simulate.
    member.config.heartbeat_ms = 1_000;
    member.config.election_ms = 5_000;

    // Neither process runs for an hour, but together they run for 62 minutes.
    for is_due in [false, true] {
        member.stop().await;
        member.start().await?;
        sleep(Duration::from_mins(31)).await;

        let compacted = member.server().state.read().store.compact_revision();
        assert_eq!(compacted > 0, is_due, "periodic compaction across a restart");
    }
    member.stop().await;
    Ok(())
}

/// The scrub must find corruption near the end of the data, although it never completes a pass.
pub(super) async fn check_scrub(seed: u64) -> Result<(), AnyError> {
    const RESTARTS_MAX: usize = 100;

    let mut member = TestMember::create(seed, 1_000).await?;
    for prefix in ["a", "b"] {
        member.put_hundred(prefix, 3_000, 0).await?;
        member.settle().await?;
    }
    let file = *member.server().internals.files.metas().last().ok_or("there is no data file")?;

    // After another checkpoint, startup reads only the hint file and misses the corruption.
    member.settle().await?;
    member.stop().await;
    assert!(member.disk.flip_bit(
        &checkpoint_dir().join(file_name(file.id)),
        file.bytes / 10 * 9,
        0
    ));

    // Each process below runs for 10 s, which is enough to scrub only half of the file. A scrub
    // that always began at the start would never reach the flipped bit at 90%.
    member.config.checkpoints.scrub_bytes_per_second = file.bytes / 20;

    for _ in 0..RESTARTS_MAX {
        member.start().await?;
        sleep(Duration::from_secs(10)).await;
        let is_found = member.server().metrics.scrub_corruptions_total.get() > 0;
        member.stop().await;
        if is_found {
            return Ok(());
        }
    }
    Err("the scrub never reached the corrupt block".into())
}

/// Replaying several compactions from the WAL must not pile up the keys that they removed.
pub(super) async fn check_replay(seed: u64) -> Result<(), AnyError> {
    // No checkpoint is due, so the WAL keeps all rounds. Each creates 2,000 keys and removes them.
    let mut member = TestMember::create(seed, 1_000_000).await?;
    for round in 0..8 {
        for group in 0..20 {
            member.put_hundred(&format!("{round}/{group}"), 0, 0).await?;
        }
        let all = DeleteRangeRequest { key: "0".into(), range_end: "9".into(), prev_kv: false };
        member.server().kv.delete_range(&Caller::anonymous(), all).await?;
        member.compact().await?;
    }
    assert_eq!(member.server().internals.checkpoints.newest(), 0, "all rounds should be replayed");

    member.stop().await;
    // Replay with a low memory limit, from which the quota for keys is derived.
    member.config.limits.memory_bytes = 8 << 20;
    member.start().await?;

    let key_bytes = member.server().state.read().key_memory_bytes() as i64;
    let quota_bytes = member.server().metrics.key_memory_quota_bytes.get();
    assert!(key_bytes < quota_bytes, "replay left {key_bytes} bytes of keys, of {quota_bytes}");
    member.stop().await;
    Ok(())
}
