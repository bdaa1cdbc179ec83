//! Watches the source from each member: measures the lag, and keeps the source's leases alive while
//! no client can. Every member renews them, so that none ends while this cluster elects a leader.

use super::migrator::Migrator;
use crate::transport::source::{Link, Outcome};
use detcd_env::Mono;
use detcd_proto::raftpb::MigrationPhase::{Closing, Finished, Following, Returning, Serving};
use detcd_proto::raftpb::MigrationState;
use detcd_proto::raftpb::migration_step::Step;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(250);
/// How long one look at the source may take, before another of its members is tried.
const TIMEOUT: Duration = Duration::from_secs(5);
/// A member that knows no leader for this time stops renewing: the source may serve again.
const LEADERLESS: Duration = Duration::from_secs(30);

/// The metrics of a migration, each with its help. They exist only with `--follow`.
const GAUGES: [(&str, &str); 7] = [
    ("phase", "0 following, 1 closing, 2 serving, 3 returning, 4 finished."),
    ("lag_revisions", "Revisions that the copy lacks, or after a switch the source."),
    ("compared_revision", "The revision of the last comparison of hashes; 0 if there was none."),
    ("differs", "1 if the last hashes differed, or the two clusters have diverged."),
    ("held_up", "1 if this member or the leader can't work with the source."),
    ("importing", "1 while the copy has only a part of a snapshot."),
    ("forwarded_connections", "Connections that are forwarded to the source."),
];

/// Runs until the server stops.
pub(super) async fn run(migrator: Arc<Migrator>) {
    let gauge = |(name, help)| migrator.metrics.add_gauge(&format!("detcd_migration_{name}"), help);
    let (mut gauges, mut due, mut has_checked) = (None, BTreeMap::new(), false);
    loop {
        migrator.clock.sleep(INTERVAL).await;
        let Some(migration) = migrator.migration() else { continue };
        if migration.phase() == Finished && !std::mem::replace(&mut has_checked, true) {
            refuse_another(&migrator, &migration).await;
        }
        let is_over = migration.is_fenced;
        let looked = if is_over { Ok(None) } else { look(&migrator, &migration, &mut due).await };
        if looked.is_ok() && migrator.source.shared().is_some() {
            offer_to_lead(&migrator, &migration);
        }
        let own = migrator.state.revision();
        migrator.observed.update(|observed| {
            let failure = looked.as_ref().err().map(ToString::to_string);
            observed.source_error = failure
                .or_else(|| migrator.front.failure(migrator.clock.now()))
                .unwrap_or_default();
            observed.source_revision = looked.ok().flatten().unwrap_or(observed.source_revision);
            observed.lag = match migration.phase() {
                Following | Closing => (observed.source_revision - own).max(0),
                Serving | Returning => own - observed.source_revision.max(migration.written),
                Finished => 0,
            };
        });
        let (observed, comparison) = (migrator.observed.get(), migration.comparison);
        let values = [
            i64::from(migration.phase),
            observed.lag,
            comparison.map_or(0, |last| last.revision),
            (comparison.is_some_and(|last| !last.is_equal) || !migration.divergence.is_empty())
                .into(),
            (!migration.problem.is_empty() || !observed.source_error.is_empty()).into(),
            migration.is_importing.into(),
            migrator.front.forwarded().cast_signed(),
        ];
        gauges
            .get_or_insert_with(|| GAUGES.map(gauge))
            .iter()
            .zip(values)
            .for_each(|(gauge, value)| gauge.set(value));
    }
}

/// Stops this member if it was given another source after the move. It would take writes while
/// it is meant to be a copy.
async fn refuse_another(migrator: &Migrator, migration: &MigrationState) {
    let link = migrator.source.connect(0).await;
    if link.is_ok_and(|link| link.cluster_id != migration.source_cluster_id) {
        migrator.refuse_to_follow();
    }
}

/// Tells a leader that does not reach the source that this member does.
fn offer_to_lead(migrator: &Arc<Migrator>, migration: &MigrationState) {
    let view = migrator.status.view();
    let may_lead = view.leader != 0 && !view.is_leader && !view.is_learner;
    if migration.is_outage && migration.reached_by == 0 && may_lead {
        let (migrator, epoch) = (migrator.clone(), migration.epoch);
        // The renewals of leases must not wait for it. After a failure, the next look repeats it.
        let step = Step::ReachedBy(migrator.settings.member_id);
        tokio::spawn(async move { migrator.step(epoch, step).await.is_ok() });
    }
}

/// Returns the revision of the source, unless it is stopped.
async fn look(
    migrator: &Migrator,
    migration: &MigrationState,
    due: &mut Due,
) -> Outcome<Option<i64>> {
    let (source, cluster_id) = (&migrator.source, migration.source_cluster_id);
    let mut link = match source.shared().filter(|link| link.cluster_id == cluster_id) {
        Some(link) => link,
        None if cluster_id == 0 && !migration.is_outage => return Ok(None),
        None => source.connect(cluster_id).await?,
    };
    let view = migrator.status.view();
    let is_current = view.leader != 0 || migrator.clock.now() - view.leaderless_since < LEADERLESS;
    let looked = migrator.clock.within(TIMEOUT, async {
        if !matches!(migration.phase(), Following | Finished) && is_current {
            renew(migrator, &mut link, due).await?;
        } else {
            due.clear();
        }
        match link.revision().await {
            Err(failure) if failure.is(detcd_proto::Error::Corrupt) => Ok(None),
            revision => revision.map(Some),
        }
    });
    let looked = looked.await.unwrap_or_else(|| Err(detcd_client::Error::Timeout.into()));
    source.share(looked.is_ok().then_some(link));
    looked
}

/// When each lease is renewed next, and the TTL that it had in this cluster at its last renewal.
type Due = BTreeMap<i64, (Mono, Option<i64>)>;

/// Renews each lease four times in its TTL. An id may be granted again with another TTL, and the
/// source follows that only later. So the shorter of both counts.
async fn renew(migrator: &Migrator, link: &mut Link, due: &mut Due) -> Outcome {
    let (listed, now) = (link.leases().await?, migrator.clock.now());
    let own = |id: i64| migrator.state.read().lessor.ttl(id);
    let known = |id: &i64| due.get_key_value(id).filter(|(id, it)| it.0 > now && it.1 == own(**id));
    *due = listed.iter().filter_map(known).map(|(id, next)| (*id, *next)).collect();
    let ids: Vec<i64> = listed.into_iter().filter(|id| !due.contains_key(id)).collect();
    for (id, ttl) in link.renew(&ids).await? {
        let own = own(id);
        let pause = Duration::from_secs(ttl.min(own.unwrap_or(1)).unsigned_abs()) / 4;
        due.insert(id, (now + pause.min(LEADERLESS), own));
    }
    Ok(())
}
