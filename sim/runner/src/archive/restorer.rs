//! Restores from the archive while it is written, merged and expired. `api/restores.rs` compares
//! each result with the model.

use super::{Backup, COMMAND_TIMEOUT, RestorableRevision};
use detcd_archive::{Error, RecoveryPoint, Scope, Timestamp};
use sim_check::guarantee::Guarantee::{ArchiveIsComplete, ArchiveIsExact};
use sim_check::history::{Image, Restore};
use sim_check::observation::Observation;
use sim_cluster::event_log::images;
use sim_machine::random::SimRng;
use sim_machine::time::{MILLISECOND, Nanos, SECOND};
use sim_machine::timer::sleep;
use sim_scenario::internals::Assertions;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Restores random points until the faults are over.
pub(super) async fn run(backup: Arc<Backup>, mut rng: SimRng) {
    let event_log = backup.cluster.event_log();
    while backup.has_faults() {
        sleep(Duration::from_millis(rng.between(100, 700))).await;

        // These points may be in a gap, or expired. If they can be restored, they must be exact.
        let point = if rng.chance(500) {
            let newest = event_log.view().acknowledged_revision;
            RecoveryPoint::Revision(newest - rng.log_between(1, 60) as i64)
        } else {
            let now_ms = (event_log.now() / MILLISECOND) as i64;
            RecoveryPoint::Time(Timestamp(now_ms - rng.log_between(100, 3_000) as i64))
        };
        let _may_be_outside = restore(&backup, point, None).await;

        // The oldest revision is the most at risk from retention.
        let valid = unexpired_revisions(&backup);
        if !valid.is_empty() {
            let restorable = if rng.chance(500) { valid[0] } else { *rng.pick(&valid) };
            check_restorable(&backup, restorable).await;
        }
    }
}

/// Checks the archive after the last archiver has ended.
pub(super) async fn check_at_rest(backup: &Backup) {
    let last = backup.restorable_revisions.lock().last().copied();
    let last = last.expect("the archiver has caught up");
    // No archiver is left to expire files, so the last revision must stay restorable.
    check_restorable(backup, RestorableRevision { expires_at: Nanos::MAX, ..last }).await;

    let event_log = backup.cluster.event_log();
    let archive = backup.archive(backup.store.reliable());
    let catalog = archive.catalog().await.expect("the connection is reliable");
    let Some(generation) = catalog.generations.iter().rfind(|it| !it.bases.is_empty()) else {
        return;
    };
    match archive.verify(generation, Scope::Latest).await {
        Ok(it) if it.hash_revision.is_some() => event_log.reach("archive verified by a hash"),
        Ok(_) => {}
        Err(error) if error.is_corruption() && backup.is_damaged() => {}
        Err(error) => event_log.fail(ArchiveIsComplete, format!("verification failed: {error}")),
    }
}

/// The revisions that stay restorable for about as long as a restore takes, the oldest first.
fn unexpired_revisions(backup: &Backup) -> Vec<RestorableRevision> {
    let soon = backup.cluster.event_log().now() + 100 * MILLISECOND;
    let restorable_revisions = backup.restorable_revisions.lock();
    restorable_revisions.iter().filter(|restorable| restorable.expires_at > soon).copied().collect()
}

/// Checks that a revision can be restored, unless it expires meanwhile or the store is damaged.
async fn check_restorable(backup: &Backup, restorable: RestorableRevision) {
    let event_log = backup.cluster.event_log();
    let point = RecoveryPoint::Revision(restorable.revision);
    let Err(error) = restore(backup, point, Some(restorable.generation)).await else {
        return event_log.mark_exercised(ArchiveIsComplete);
    };

    if backup.is_damaged() {
        event_log.reach("corrupt archive rejected");
    } else if event_log.now() < restorable.expires_at {
        event_log.fail(ArchiveIsComplete, format!("{restorable:?} is broken: {error}"));
    }
}

/// Writes a snapshot of `point`, makes a member from it, and adds its state to the history.
async fn restore(
    backup: &Backup,
    point: RecoveryPoint,
    generation: Option<i64>,
) -> Result<(), Error> {
    let event_log = backup.cluster.event_log();
    let archive = backup.archive(backup.store.reliable());
    let located = archive.locate(point, generation).await?;

    let mut snapshot = Vec::new();
    let restored = archive
        .restore(&located, &mut |bytes| std::io::Write::write_all(&mut snapshot, bytes))
        .await?;
    event_log.line(format_args!("archive: {point:?} is restored as {}", located.revision));

    let image = match images::of_backup(snapshot).await {
        Ok(Some(image)) => Image { at: event_log.now(), ..image },
        other => {
            event_log
                .fail(ArchiveIsExact, format!("cannot restore a member from {point:?}: {other:?}"));
            return Ok(());
        }
    };

    let mut restore = Restore {
        revision: located.revision,
        current_within: None,
        base_revision: restored.base.revision,
        leases_without_ttl: restored.leases_without_ttl,
        image,
    };
    match point {
        // Compare with the requested revision, so that locating a different one is caught.
        RecoveryPoint::Revision(asked) => restore.revision = asked,
        RecoveryPoint::Time(time) => {
            restore.current_within = Some(precision_of(time));
            event_log.reach("point-in-time restore");
        }
        RecoveryPoint::Latest => {}
    }
    event_log.observe(Observation::ArchiveRestored(restore));
    Ok(())
}

/// Returns the acceptable time range for a restore to `time`: no later than that millisecond, and
/// no earlier than the request whose response arrived three seconds before.
fn precision_of(time: Timestamp) -> Range<Nanos> {
    let end = (time.0.unsigned_abs() + 1) * MILLISECOND;
    end.saturating_sub(3 * SECOND + COMMAND_TIMEOUT.as_nanos() as Nanos)..end
}
