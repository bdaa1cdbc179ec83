//! Checks that frequent restarts do not postpone periodic jobs forever.

use super::subject::Subject;
use detcd_config::settings::AutoCompaction;
use detcd_storage::data_file::file_name;
use sim_cluster::event_log::images::AnyError;
use sim_machine::directories::checkpoint_dir;
use sim_machine::timer::sleep;
use std::time::Duration;

/// Periodic compaction must happen after an hour of total uptime, and not before.
pub(super) async fn check_compaction(seed: u64) -> Result<(), AnyError> {
    let mut subject = Subject::create(seed, 1_000).await?;
    subject.config.auto_compaction = AutoCompaction::Periodic(Duration::from_hours(1));
    // Fewer ticks make the hour cheaper to simulate.
    subject.config.heartbeat_ms = 1_000;
    subject.config.election_ms = 5_000;

    for is_due in [false, true] {
        subject.stop().await;
        subject.start().await?;
        sleep(Duration::from_mins(31)).await;

        let compacted = subject.server().state.read().store.compact_revision();
        assert_eq!(compacted > 0, is_due, "periodic compaction across a restart");
    }
    subject.stop().await;
    Ok(())
}

/// The scrub must find corruption near the end of the data, although it never completes a pass.
pub(super) async fn check_scrub(seed: u64) -> Result<(), AnyError> {
    const RESTARTS_MAX: usize = 100;

    let mut subject = Subject::create(seed, 1_000).await?;
    for prefix in ["a", "b"] {
        subject.put_hundred(prefix, 3_000, 0).await?;
        subject.settle().await?;
    }
    let file = *subject.server().internals.files.metas().last().ok_or("there is no data file")?;

    // After another checkpoint, startup reads only the hint file and misses the corruption.
    subject.settle().await?;
    subject.stop().await;
    assert!(subject.disk.rot(&checkpoint_dir().join(file_name(file.id)), file.bytes / 10 * 9, 0));
    subject.config.checkpoints.scrub_bytes_per_second = file.bytes / 20;

    for _ in 0..RESTARTS_MAX {
        subject.start().await?;
        sleep(Duration::from_secs(10)).await;
        let is_found = subject.server().metrics.scrub_damage_total.get() > 0;
        subject.stop().await;
        if is_found {
            return Ok(());
        }
    }
    Err("the scrub never reached the corrupt block".into())
}
