//! Copies the source in the phase *following*: its revisions from a watch, and the rest by polling.

use super::session::Session;
use crate::transport::source::{Failure, Link, Outcome};
use detcd_client::Watch;
use detcd_env::{Mono, Threshold};
use detcd_proto::etcdserverpb as api;
use detcd_proto::mvccpb::KeyValue;
use detcd_proto::mvccpb::event::EventType;
use detcd_proto::raftpb::migration_step::Step;
use detcd_proto::raftpb::{CopiedLease, CopiedLeases, CopiedRecord, CopiedRecords};
use detcd_proto::raftpb::{MigrationCommand, MigrationPhase};
use futures::FutureExt;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The target size of a log entry with copied records. A single revision may exceed it.
pub(super) const ENTRY_BYTES: Threshold = Threshold::new("copy/entry-bytes", 512 << 10, 1);
/// The largest revision that is copied. It becomes one entry, which must not delay heartbeats.
const REVISION_BYTES_MAX: usize = 64 << 20;
/// How often the source is polled for leases and compactions.
const POLL: Duration = Duration::from_secs(1);
/// How often the source is polled for changes of users. That call is expensive, because it goes
/// through the Raft log of the source.
const USERS_POLL: Duration = Duration::from_secs(5);
/// How long the leader waits for watch events before it checks for other work, such as a new
/// command of the operator.
const WAIT: Duration = Duration::from_millis(50);
/// A watch that delivers nothing for this time, although the source is ahead, is opened again. The
/// limit grows with each retry, because a large revision may be on its way.
const SILENCE: Duration = Duration::from_secs(10);
/// The most leases whose TTL one poll asks for.
const TTLS_PER_POLL: usize = 256;
/// The assumed speed of etcd's compaction. etcd caches a hash when a compaction ends; asked
/// earlier, it would block its writes to compute one. So the comparison waits for the estimated
/// duration, plus two seconds.
const COMPACTED_BYTES_PER_SECOND: u64 = 16 << 20;

/// The connection from which the leader copies.
pub(super) struct Copier {
    pub(super) link: Link,
    watch: Watch,
    /// The store has the revisions up to this one.
    pub(super) revision: i64,
    /// The granted TTL in seconds of each lease of the source, by lease id.
    ttls: BTreeMap<i64, i64>,
    /// The last compaction, and when its hashes are compared.
    comparison: Option<(i64, Mono)>,
}

impl Session {
    /// The leader's work while the source serves the clients: runs the operator's command, if there
    /// is one, or else copies the source until the next command or change of phase.
    pub(super) async fn follow(&mut self, command: MigrationCommand) -> Outcome {
        let migration = self.migration();
        match command {
            MigrationCommand::NoCommand | MigrationCommand::Retire => {}
            MigrationCommand::Back => self.succeed("The source serves already.").await?,
            MigrationCommand::Finish => {
                return Err("the source serves: `migrate switch` comes first".to_string().into());
            }
            _ if !migration.divergence.is_empty() => return Err(migration.divergence.into()),
            _ if migration.is_importing => {
                return Err("the copy is not complete yet (migrate status)".to_string().into());
            }
            MigrationCommand::Switch => return self.switch().await,
            MigrationCommand::Compare => {
                let revision = self.compare_copy(&mut self.open().await?).await?;
                return self
                    .succeed(&format!("The hashes at revision {revision} are equal."))
                    .await;
            }
        }

        // After a divergence nothing is copied, but the source must not keep an alarm of ours.
        if !migration.divergence.is_empty() {
            self.disarm(&mut self.connect().await?).await?;
            self.migrator.until(|| self.is_over()).await;
            return Ok(());
        }
        self.copy_until_over().await
    }

    /// Copies events, users, leases and compactions until the next command or change of phase, or
    /// until the clusters diverge.
    async fn copy_until_over(&self) -> Outcome {
        let mut copier = self.open().await?;
        let clock = &self.migrator.context.clock;
        let mut poll_at = clock.now();
        let mut users_at = clock.now();
        let mut progress_at = clock.now();

        while !self.is_over() && self.migration().divergence.is_empty() {
            self.check_space(&mut copier.link).await?;
            if self.receive(&mut copier).await? {
                progress_at = clock.now();
            }

            if clock.now() >= users_at {
                self.copy_users(&mut copier.link).await?;
                users_at = clock.now() + USERS_POLL;
            }

            if clock.now() >= poll_at {
                let source_revision = self.poll(&mut copier).await?;
                // Detect a stuck watch. Each retry waits longer, in case a revision is large.
                if source_revision <= copier.revision {
                    progress_at = clock.now();
                } else if clock.now() - progress_at > SILENCE + 10 * self.backoff {
                    return Err("the source is ahead, and sends no events".to_string().into());
                }
                self.clear_problem().await?;
                poll_at = clock.now() + POLL;
            }
        }
        Ok(())
    }

    /// Fails while the disk is full: the source may be on the same disk, and needs it more.
    /// Compactions are still copied, because they free space.
    async fn check_space(&self, link: &mut Link) -> Outcome {
        if !self.migrator.space.is_disk_full() {
            return Ok(());
        }
        let revision = self.migrator.state.revision();
        if link.is_readable(revision).await? {
            self.copy_compaction(link, revision).await?;
        } else {
            self.drop_history().await?;
        }
        Err("the disk of the leader is full: free space, or compact the source".to_string().into())
    }

    /// Compacts all history. The source must have compacted past the copy.
    async fn drop_history(&self) -> Outcome {
        let revision = self.migrator.state.revision();
        if self.migrator.state.read().store.compact_revision() < revision {
            self.step(Step::Compaction(revision)).await?;
        }
        Ok(())
    }

    /// Connects to the source, checks that its history still matches the copy, and opens the watch.
    /// An unfinished import is completed first.
    pub(super) async fn open(&self) -> Outcome<Copier> {
        let mut link = self.connect().await?;
        let migration = self.migration();
        let revision = self.migrator.state.revision();
        let (source_revision, alarms) = self.disarm(&mut link).await?;

        // At the first contact, check the source and record its id.
        if migration.source_cluster_id == 0 {
            // The alarm may be from a switch to another cluster. Then the source has stale data.
            if alarms.iter().any(|alarm| alarm.alarm() == api::AlarmType::Corrupt) {
                return Err("the source has the alarm CORRUPT, so it is not copied"
                    .to_string()
                    .into());
            }
            self.check_protection(&mut link).await?;
            self.step(Step::SourceClusterId(link.cluster_id)).await?;
        }

        if source_revision < revision {
            return Err(Failure::Diverged(format!(
                "the source is at revision {source_revision}, and the copy at {revision}: it was \
                 restored or replaced"
            )));
        }
        if migration.is_importing {
            self.import(&mut link).await?;
        } else {
            self.compare_last_change(&mut link, revision).await?;
        }

        let (watch, revision) = self.watch(&link).await?;
        Ok(Copier { link, watch, revision, ttls: BTreeMap::new(), comparison: None })
    }

    /// Refuses to copy anything if this cluster is less protected than the source.
    async fn check_protection(&self, link: &mut Link) -> Outcome {
        // Each member confirms once it has reached the source itself; see `gate`.
        self.await_members().await?;

        // A peer port also gives access to all data. So if the source's have TLS, ours need it.
        let theirs = link.call(api::MemberListRequest { linearizable: false }).await?.members;
        if theirs.iter().flat_map(|member| &member.peer_ur_ls).any(|url| is_plain(url)) {
            return Ok(());
        }
        let state = self.migrator.state.read();
        match state.members.iter().flat_map(|member| &member.peer_urls).find(|url| is_plain(url)) {
            None => Ok(()),
            Some(url) => Err(Failure::Other(format!(
                "the members of the source talk with TLS, and {url} has none. Nothing was copied: \
                 create this cluster again, with https peer URLs and the source's --peer-* flags"
            ))),
        }
    }

    /// Watches all keys of the source. Returns the watch and its start revision, which is the last
    /// one copied. Starting at the next one could lose events: it may be etcd's compact revision,
    /// of which etcd keeps only a part.
    async fn watch(&self, link: &Link) -> Outcome<(Watch, i64)> {
        let start_revision = self.migrator.state.revision();
        // No `fragment`: etcd's work for that grows with the square of a revision's events.
        let request = api::WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            start_revision,
            ..Default::default()
        };
        let opened = async { Ok(link.client.watch(request).await?) };
        let watch = self.within(SILENCE, "the source did not open a watch in time", opened).await?;
        Ok((watch, start_revision))
    }

    /// Waits a moment for events, and copies them. Returns whether anything has arrived.
    async fn receive(&self, copier: &mut Copier) -> Outcome<bool> {
        let mut next = self.migrator.context.clock.within(WAIT, copier.watch.message()).await;
        let has_arrived = next.is_some();

        // Responses that are there already share an entry. Each has whole revisions.
        let mut records = Vec::new();
        let mut bytes = 0;
        while let Some(message) = next.take() {
            let response = message?.ok_or("the source has ended the watch".to_string())?;
            copier.link.revision_of(response.header)?;
            if response.compact_revision > 0 {
                self.import_again(copier, response.compact_revision).await?;
                return Ok(true);
            }
            if response.canceled {
                return Err(format!("the source ends the watch: {}", response.cancel_reason).into());
            }

            bytes += response.encoded_len();
            for event in response.events {
                push_record(&mut records, event, copier.revision);
            }
            if bytes < ENTRY_BYTES.get() {
                next = copier.watch.message().now_or_never();
            }
        }

        self.propose_revisions(copier, records).await?;
        Ok(has_arrived)
    }

    /// Continues from a snapshot, because the source has compacted past the copy.
    async fn import_again(&self, copier: &mut Copier, compacted: i64) -> Outcome {
        tracing::warn!(
            compacted,
            copier.revision,
            "the source has compacted past the copy: importing a new snapshot of it"
        );
        // During the import, backups are taken at the compact revision. So it must be that of the
        // last complete copy.
        self.drop_history().await?;
        self.import(&mut copier.link).await?;
        (copier.watch, copier.revision) = self.watch(&copier.link).await?;
        Ok(())
    }

    /// Proposes records in entries of about `ENTRY_BYTES`, and never splits a revision.
    async fn propose_revisions(&self, copier: &mut Copier, records: Vec<CopiedRecord>) -> Outcome {
        let mut entry = Vec::new();
        let mut bytes = 0;
        let mut rest = records.into_iter().peekable();
        while let Some(record) = rest.next() {
            let revision = revision_of(&record);
            bytes += record.encoded_len();
            entry.push(record);

            if rest.peek().is_none_or(|next| next.sub == 0 && bytes >= ENTRY_BYTES.get()) {
                check_size(std::mem::take(&mut bytes))?;
                let records = std::mem::take(&mut entry);
                let copied = CopiedRecords { after: copier.revision, is_import: false, records };
                self.step(Step::Records(copied)).await?;
                copier.revision = revision;
            }
        }
        Ok(())
    }

    /// Copies up to a revision that the source has reached.
    pub(super) async fn catch_up(&self, copier: &mut Copier, revision: i64) -> Outcome {
        while copier.revision < revision {
            self.receive(copier).await?;
        }
        Ok(())
    }

    /// Copies leases and compactions. Returns the revision of the source.
    pub(super) async fn poll(&self, copier: &mut Copier) -> Outcome<i64> {
        let link = &mut copier.link;
        let now = self.migrator.context.clock.now();
        let status = link.call(api::StatusRequest {}).await?;
        if !status.errors.is_empty() {
            // The alarm of an abandoned switch may have reached the source late.
            self.disarm(link).await?;
        }

        // The list has only ids, so the TTL of each new lease takes a call.
        let listed: BTreeSet<i64> = link.leases().await?.into_iter().collect();
        copier.ttls.retain(|id, _| listed.contains(id));
        let unknown = listed.iter().filter(|id| !copier.ttls.contains_key(id)).take(TTLS_PER_POLL);
        for id in unknown.copied().collect::<Vec<_>>() {
            let ttl = link.call(api::LeaseTimeToLiveRequest { id, keys: false }).await?.granted_ttl;
            if ttl > 0 {
                copier.ttls.insert(id, ttl);
            }
        }
        self.copy_leases(&listed, &copier.ttls).await?;

        if let Some((revision, _)) = copier.comparison.take_if(|(_, at)| *at <= now) {
            self.compare_compaction(link, revision).await?;
        }
        if let Some(revision) = self.copy_compaction(link, copier.revision).await? {
            let secs = 2 + status.db_size.unsigned_abs() / COMPACTED_BYTES_PER_SECOND;
            copier.comparison = Some((revision, now + Duration::from_secs(secs)));
        }
        link.revision_of(status.header)
    }

    /// Repeats a new compaction of the source, if it is not after revision `to`. Returns its
    /// revision.
    pub(super) async fn copy_compaction(&self, link: &mut Link, to: i64) -> Outcome<Option<i64>> {
        let known = self.migrator.state.read().store.compact_revision();
        let found = link.compaction(known, to).await?;
        if let Some(revision) = found {
            self.step(Step::Compaction(revision)).await?;
        }
        Ok(found)
    }

    /// Grants and revokes leases to match those that the source has `listed`. A lease is only
    /// granted once `ttls` has its TTL.
    pub(super) async fn copy_leases(
        &self,
        listed: &BTreeSet<i64>,
        ttls: &BTreeMap<i64, i64>,
    ) -> Outcome {
        let leases = self.lease_changes(listed, ttls);
        if leases == CopiedLeases::default() {
            return Ok(());
        }
        self.step(Step::Leases(leases)).await
    }

    /// The leases to grant and to revoke here, so that they match those of the source.
    fn lease_changes(&self, listed: &BTreeSet<i64>, ttls: &BTreeMap<i64, i64>) -> CopiedLeases {
        let state = self.migrator.state.read();
        let own: BTreeMap<_, _> = state.lessor.grants().map(|(id, ttl, _)| (id, ttl)).collect();

        let mut changes = CopiedLeases::default();
        for (&id, &ttl) in ttls {
            if state.supports_lease_id(id) && own.get(&id) != Some(&ttl) {
                changes.granted.push(CopiedLease { id, ttl });
            }
        }

        // While the source takes writes, the list and the watch are not in step. So a lease ends
        // only after the watch has brought the deletions of its keys.
        let is_source_stopped = state.migration.phase() == MigrationPhase::Closing;
        for &id in own.keys().filter(|id| !listed.contains(id)) {
            if is_source_stopped || state.lessor.keys(id).next().is_none() {
                changes.ended.push(id);
            }
        }
        changes
    }
}

/// Appends the record of an event, unless the copy has it because it is not after `copied`.
fn push_record(records: &mut Vec<CopiedRecord>, event: detcd_proto::mvccpb::Event, copied: i64) {
    let is_delete = event.r#type() == EventType::Delete;
    let Some(kv) = event.kv.filter(|kv| kv.mod_revision > copied) else { return };

    let last = records.last().filter(|last| revision_of(last) == kv.mod_revision);
    let sub = last.map_or(0, |last| last.sub + 1);
    let kv = if is_delete { tombstone(kv.key, kv.mod_revision) } else { kv };
    records.push(CopiedRecord { kv: Some(kv), sub });
}

fn is_plain(url: &str) -> bool {
    url.starts_with("http://")
}

/// Refuses records that are too long for one entry.
pub(super) fn check_size(bytes: usize) -> Outcome {
    if bytes <= REVISION_BYTES_MAX {
        return Ok(());
    }
    let text = "the source has changed more than 64 MiB at once, which can't be copied";
    Err(Failure::Diverged(format!("{text}: compact it, and begin again")))
}

pub(super) fn tombstone(key: bytes::Bytes, mod_revision: i64) -> KeyValue {
    KeyValue { key, mod_revision, ..KeyValue::default() }
}

pub(super) fn revision_of(record: &CopiedRecord) -> i64 {
    record.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}
