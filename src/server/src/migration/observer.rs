//! Watches the source from each member: measures the lag, and reports it. After a switch, the
//! leader also keeps the source's leases alive, because their clients no longer do.

use super::migrator::Migrator;
use crate::transport::source::{Link, Outcome};
use detcd_env::Mono;
use detcd_proto::etcdserverpb::MemberListRequest;
use detcd_proto::raftpb::MigrationPhase::{
    Closing, Finished, Following, Retired, Returning, Serving,
};
use detcd_proto::raftpb::migration_step::Step;
use detcd_proto::raftpb::{MigrationState, SourceMember};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The pause between two polls of the source.
const INTERVAL: Duration = Duration::from_millis(250);
/// How long one poll of the source may take, before another of its members is tried. It is also the
/// pause after the source has refused a login, because logins are expensive.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The most leases that one poll renews, so that it ends in time.
const RENEWALS_MAX: usize = 2000;
/// How often the members of the source are listed.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(1);

/// The metrics of a migration, each with its help. They exist only with `--follow`.
const GAUGES: [(&str, &str); 7] = [
    ("phase", "0 following, 1 closing, 2 serving, 3 returning, 4 finished, 5 retired."),
    (
        "lag_revisions",
        "Revisions not yet copied from the source; after a switch, not yet written back to it.",
    ),
    ("compared_revision", "The revision of the last comparison of hashes; 0 if there was none."),
    ("differs", "1 if the last hashes differed, or the two clusters have diverged."),
    ("held_up", "1 if this member or the leader can't work with the source."),
    ("importing", "1 while the copy has only a part of a snapshot."),
    ("forwarded_connections", "Connections that are forwarded to the source."),
];

struct Observer {
    migrator: Arc<Migrator>,
    /// When each lease of the source is renewed next.
    renew_at: BTreeMap<i64, Mono>,
    list_members_at: Mono,
}

/// Polls the source, and updates the metrics and the status of the migration. Runs until the server
/// stops.
pub(super) async fn run(migrator: Arc<Migrator>) {
    migrator.until(|| migrator.migration().is_some()).await;
    let gauges = GAUGES.map(|(name, help)| {
        migrator.context.metrics.add_gauge(&format!("detcd_migration_{name}"), help)
    });
    let mut observer = Observer {
        migrator: migrator.clone(),
        renew_at: BTreeMap::new(),
        list_members_at: Mono::ZERO,
    };

    loop {
        let migration = migrator.migration().unwrap_or_default();
        for (gauge, value) in gauges.iter().zip(observer.gauge_values(&migration)) {
            gauge.set(value);
        }

        let polled = observer.poll(&migration).await;
        observer.publish(&migration, &polled);
        if polled.is_ok() && migrator.source.shared().is_some() {
            observer.offer_to_lead(&migration);
        }

        let is_denied = polled.is_err_and(|failure| failure.is_denied_login());
        migrator.context.clock.sleep(if is_denied { TIMEOUT } else { INTERVAL }).await;
    }
}

impl Observer {
    /// Polls the source once. Returns its revision, or `None` if that is not available.
    async fn poll(&mut self, migration: &MigrationState) -> Outcome<Option<i64>> {
        let migrator = self.migrator.clone();
        let cluster_id = migration.source_cluster_id;

        // Once the source is stopped for good, only its list of members is needed, for a restore.
        let is_over = migration.is_fenced && !migrator.observed.get().source_members.is_empty();
        if is_over || (cluster_id == 0 && !migration.is_outage) {
            return Ok(None);
        }

        let mut link = match migrator.source.shared() {
            Some(link) if link.cluster_id == cluster_id => link,
            Some(_) | None => migrator.source.connect(cluster_id).await?,
        };
        let polled =
            migrator.context.clock.within(TIMEOUT, self.poll_link(migration, &mut link)).await;
        let polled = polled.unwrap_or_else(|| Err(detcd_client::Error::Timeout.into()));
        // Only a connection that works is kept.
        migrator.source.share(polled.is_ok().then_some(link));
        polled
    }

    /// Renews leases and lists the members if that is due, and reads the revision.
    async fn poll_link(
        &mut self,
        migration: &MigrationState,
        link: &mut Link,
    ) -> Outcome<Option<i64>> {
        let writes_back =
            matches!(migration.phase(), Serving | Returning) && migration.divergence.is_empty();
        if writes_back && self.migrator.source.is_in_front && self.migrator.status.view().is_leader
        {
            self.renew_leases(link).await?;
        } else {
            self.renew_at.clear();
        }

        if self.migrator.context.clock.now() >= self.list_members_at {
            self.list_members(link).await?;
        }

        match link.revision().await {
            Err(failure) if failure.is(detcd_proto::Error::Corrupt) => Ok(None),
            revision => revision.map(Some),
        }
    }

    /// Renews each lease of the source four times in its TTL.
    async fn renew_leases(&mut self, link: &mut Link) -> Outcome {
        let listed = link.leases().await?;
        let now = self.migrator.context.clock.now();
        let before = std::mem::take(&mut self.renew_at);
        self.renew_at =
            listed.into_iter().map(|id| (id, *before.get(&id).unwrap_or(&now))).collect();

        // Short leases come first, because they would run out first.
        let mut due: Vec<i64> =
            self.renew_at.iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id).collect();
        due.sort_by_cached_key(|id| self.migrator.state.read().lessor.ttl(*id));
        due.truncate(RENEWALS_MAX);

        for (id, ttl) in link.renew(&due).await? {
            self.renew_at.insert(id, now + Duration::from_secs(ttl.unsigned_abs()) / 4);
        }
        Ok(())
    }

    /// Records the voters of the source, and whether this cluster advertises their client URLs.
    async fn list_members(&mut self, link: &mut Link) -> Outcome {
        let listed = link.call(MemberListRequest { linearizable: false }).await?;
        link.revision_of(listed.header)?;
        self.list_members_at = self.migrator.context.clock.now() + MEMBERS_INTERVAL;

        let advertised: BTreeSet<String> = self.migrator.advertised_urls();
        // A restore makes a voter of every member that it is given. A learner, or a member that has
        // never started, would then only raise the quorum.
        let started = listed.members.into_iter().filter(|member| !member.name.is_empty());
        let voters = started.filter(|member| !member.is_learner);
        let members = voters.map(|member| SourceMember {
            is_behind_front: member.client_ur_ls.iter().all(|url| advertised.contains(url)),
            name: member.name,
            peer_urls: member.peer_ur_ls,
        });
        self.migrator.observed.update(|observed| observed.source_members = members.collect());
        Ok(())
    }

    /// Keeps the outcome of a poll for `migrate status`.
    fn publish(&self, migration: &MigrationState, polled: &Outcome<Option<i64>>) {
        let migrator = &self.migrator;
        let own_revision = migrator.state.revision();
        let error = match polled {
            Err(failure) if !migration.is_fenced => Some(failure.to_string()),
            _ => migrator.front.failure(migrator.context.clock.now()),
        };

        migrator.observed.update(|observed| {
            observed.source_error = error.unwrap_or_default();
            if let Ok(Some(revision)) = polled {
                observed.source_revision = *revision;
            }
            let lag = match migration.phase() {
                Following | Closing => observed.source_revision - own_revision,
                Serving | Returning => {
                    own_revision - observed.source_revision.max(migration.written)
                }
                Finished | Retired => 0,
            };
            observed.lag = lag.max(0);
        });
    }

    /// The values of `GAUGES`.
    fn gauge_values(&self, migration: &MigrationState) -> [i64; 7] {
        let observed = self.migrator.observed.get();
        let comparison = migration.comparison;
        let differs =
            comparison.is_some_and(|last| !last.is_equal) || !migration.divergence.is_empty();
        let is_held_up = !migration.problem.is_empty() || !observed.source_error.is_empty();

        [
            i64::from(migration.phase),
            observed.lag,
            comparison.map_or(0, |last| last.revision),
            differs.into(),
            is_held_up.into(),
            migration.is_importing.into(),
            self.migrator.front.forwarded().cast_signed(),
        ]
    }

    /// If the leader can't reach the source, tells it through the log that this member can. The
    /// leader then transfers leadership here.
    fn offer_to_lead(&self, migration: &MigrationState) {
        let view = self.migrator.status.view();
        let may_lead = view.leader != 0 && !view.is_leader && !view.is_learner;
        if migration.is_outage && migration.reached_by == 0 && may_lead {
            let migrator = self.migrator.clone();
            let epoch = migration.epoch;
            // This runs in the background. If it fails, the next poll offers again.
            let step = Step::ReachedBy(migrator.context.settings.member_id);
            tokio::spawn(async move { migrator.step(epoch, step).await.is_ok() });
        }
    }
}
