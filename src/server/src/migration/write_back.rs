//! Keeps the source up to date after the switch, and gives the clients back to it.
//!
//! Each revision becomes one write, which must create exactly that revision on the source. If the
//! outcome of a write is unknown, the session ends, and the next one reads the source's revision.
//! If the source can't take a revision as one write, the write-back ends for good. Then only a
//! backup leads back.

use super::session::Session;
use crate::service::Caller;
use crate::transport::source::{Failure, Link, Outcome};
use bytes::Bytes;
use detcd_env::Mono;
use detcd_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{self as api, alarm_request::AlarmAction};
use detcd_proto::raftpb::MigrationCommand;
use detcd_proto::raftpb::MigrationPhase::{Following, Returning};
use detcd_proto::raftpb::migration_step::Step;
use detcd_proto::{Error, LeaseId, denies_access, from_message};
use detcd_state::apply::UNKNOWN_TTL_SECS;
use detcd_state::mvcc::Change;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tonic::Code;

/// How often the written revision, leases and compactions are brought up to date.
const POLL: Duration = Duration::from_millis(500);
/// How long a leader may write after a ReadIndex round has confirmed it. So a leader that was
/// paused and deposed does not repeat an old write.
const LEADERSHIP: Duration = Duration::from_secs(1);
/// The time limit for each wait of `migrate back` while clients are blocked: for the last writes to
/// the source, and for the renewal of its leases.
const RETURN_TIMEOUT: Duration = Duration::from_secs(10);
/// The most operations in one transaction that etcd accepts by default.
const SOURCE_TXN_OPS: usize = 128;
/// If the keys of a revision have more bytes than this, its deletions are merged into ranges.
const MERGE_BYTES: usize = 256 << 10;
/// The most revisions that the source may lack while this cluster is near its quota. Beyond that,
/// writing back to the source is given up.
const USUAL_LAG_REVISIONS: i64 = 100;
/// The most revisions that the source may ever lack before writing back to it is given up.
const LAG_REVISIONS: i64 = 1_000_000;
/// A batch size: the number of records read from history at once, and also the most leases that one
/// poll grants or revokes on the source.
const STEP: usize = 256;

/// The connection on which the leader repeats this cluster's writes on the source, and its
/// progress.
struct Writer {
    link: Link,
    /// The revision of the source.
    written: i64,
    /// The TTL that this session has last asked for, for each lease of the source.
    ttls: BTreeMap<i64, i64>,
    /// The source is compacted at least up to here.
    compacted: i64,
    /// When this member was last confirmed as the leader.
    confirmed_at: Option<Mono>,
}

impl Session {
    /// Runs the command of the operator, if there is one, and writes back until the next epoch.
    pub(super) async fn write_back(&mut self, command: MigrationCommand) -> Outcome {
        if command == MigrationCommand::Switch {
            self.succeed("This cluster serves already.").await?;
        }
        self.check_lag(self.migration().written)?;
        let mut writer = self.resume().await?;
        if command == MigrationCommand::Back {
            return self.go_back(&mut writer).await;
        }
        if command == MigrationCommand::Compare {
            self.poll_source(&mut writer).await?;
            let revision = self.compare_written(&mut writer.link, writer.written).await?;
            self.succeed(&format!("The hashes at revision {revision} are equal.")).await?;
        }

        let clock = &self.migrator.context.clock;
        let state = &self.migrator.state;
        let mut poll_at = clock.now();
        while !self.is_over() {
            if clock.now() >= poll_at {
                self.poll_source(&mut writer).await?;
                self.clear_problem().await?;
                poll_at = clock.now() + POLL;
            }
            self.write_some(&mut writer).await?;
            let written = writer.written;
            let has_work = self.migrator.until(|| state.revision() > written || self.is_over());
            clock.within(poll_at - clock.now(), has_work).await;
        }
        Ok(())
    }

    /// Gives up the write-back if the source lags too far. Revisions that it lacks can't be
    /// compacted, and must not fill up this cluster.
    fn check_lag(&self, written: i64) -> Outcome {
        let migrator = &self.migrator;
        let state = migrator.state.read();
        let key_quota_bytes = migrator.context.settings.limits.memory().key_quota_bytes();
        // "Nearly" is four fifths of either quota.
        let is_nearly_full = migrator.space.quota().is_exceeded(state.store.live_bytes() / 4 * 5)
            || state.key_memory_bytes() / 4 * 5 > key_quota_bytes;

        let lag = state.store.revision() - written;
        let lag_max = if is_nearly_full { USUAL_LAG_REVISIONS } else { LAG_REVISIONS };
        if lag > lag_max {
            let text = format!("the source lacks {lag} revisions, and this cluster must compact");
            return Err(Failure::Diverged(text));
        }
        Ok(())
    }

    /// Connects to the source, checks that its revision and its data match this cluster's history,
    /// and disarms the alarm with which the switch had stopped it.
    async fn resume(&self) -> Outcome<Writer> {
        let mut link = self.connect().await?;
        let migration = self.migration();
        let (written, alarms) = link.alarm(AlarmAction::Get, 0).await?;
        let expected = migration.written..=self.migrator.state.revision();
        if !expected.contains(&written) {
            return Err(Failure::Diverged(format!(
                "the source is at revision {written}, and not within {expected:?}: it was \
                 restored, a lease has expired there, or another client has written to it"
            )));
        }
        self.compare_last_change(&mut link, written).await?;

        let is_stopped = alarms.iter().any(|alarm| self.is_stale(alarm));
        if is_stopped && written == migration.switched_at {
            // The comparison may have to compact the source, which refuses that under the alarm. It
            // is skipped then.
            match self.compare_written(&mut link, written).await {
                Err(failure) if !failure.is(Error::Corrupt) => return Err(failure),
                Ok(_) | Err(_) => {}
            }
        }
        if is_stopped {
            self.disarm(&mut link).await?;
        }
        Ok(Writer { link, written, ttls: BTreeMap::new(), compacted: -1, confirmed_at: None })
    }

    /// Stops serving, writes back the rest, and gives the clients back to the source.
    async fn go_back(&mut self, writer: &mut Writer) -> Outcome {
        let (_, alarms) = self.disarm(&mut writer.link).await?;
        if let Some(alarm) = alarms.first() {
            return Err(format!("the source has the alarm {}", alarm.alarm().as_str_name()).into());
        }

        // The first round may be long; the second shows whether the source keeps up.
        for limit in [6 * RETURN_TIMEOUT, RETURN_TIMEOUT / 4] {
            self.within(limit, "the source does not catch up", self.write_all(writer)).await?;
        }

        let started_at = self.migrator.context.clock.now();
        self.enter(Returning, None).await?;
        self.within(RETURN_TIMEOUT, "the source does not catch up", self.write_all(writer)).await?;
        let revision = self.compare_written(&mut writer.link, writer.written).await?;

        let leases: Vec<_> = self.migrator.state.read().lessor.grants().collect();
        let ids: Vec<i64> = leases.iter().map(|(id, ..)| *id).collect();
        let ttls = self.within(RETURN_TIMEOUT, "no renewal", writer.link.renew(&ids)).await?;
        // The source may have raised a TTL to its own minimum.
        if let Some((id, ..)) = leases.iter().find(|(id, ttl, _)| ttls.get(id) < Some(ttl)) {
            return Err(
                format!("the source lacks lease {:x}, or has a shorter TTL", LeaseId(*id)).into()
            );
        }

        self.expect_revision(writer).await?;
        let ms = (self.migrator.context.clock.now() - started_at).as_millis();
        let text = format!("The source serves from revision {revision} on, after {ms} ms.");
        self.enter(Following, Some(&text)).await
    }

    /// Writes all current revisions and leases of this cluster to the source.
    async fn write_all(&self, writer: &mut Writer) -> Outcome {
        let revision = self.migrator.state.revision();
        while writer.written < revision {
            self.write_some(writer).await?;
        }
        while !self.poll_source(writer).await? {
            self.write_some(writer).await?;
        }
        Ok(())
    }

    /// Fails unless the source is at the revision that was last written to it.
    async fn expect_revision(&self, writer: &mut Writer) -> Outcome {
        match writer.link.revision().await? {
            revision if revision == writer.written => Ok(()),
            other => {
                Err(format!("the source is at revision {other}, not {}", writer.written).into())
            }
        }
    }

    /// Records the written revision, and brings leases and compactions up to date. Returns false if
    /// more leases are left.
    async fn poll_source(&self, writer: &mut Writer) -> Outcome<bool> {
        self.expect_revision(writer).await?;
        self.check_lag(writer.written)?;
        if self.migration().written < writer.written {
            self.step(Step::Written(writer.written)).await?;
        }

        let compacted = self.migrator.state.read().store.compact_revision();
        if compacted > writer.compacted {
            self.compact_source(&mut writer.link, compacted).await?;
        }
        let copied = self.copy_compaction(&mut writer.link, writer.written).await?;
        writer.compacted = copied.unwrap_or(compacted);

        let listed: BTreeSet<i64> = writer.link.leases().await?.into_iter().collect();
        writer.ttls.retain(|id, _| listed.contains(id));
        let differing: Vec<i64> = {
            let lessor = &self.migrator.state.read().lessor;
            let new = lessor.grants().filter(|(id, ttl, _)| writer.ttls.get(id) != Some(ttl));
            let ended = listed.iter().copied().filter(|id| !lessor.exists(*id));
            new.map(|(id, ..)| id).chain(ended).collect()
        };
        for id in differing.iter().take(STEP) {
            self.write_lease(writer, *id, self.own_ttl(*id)).await?;
        }
        Ok(differing.len() <= STEP)
    }

    fn own_ttl(&self, id: i64) -> Option<i64> {
        self.migrator.state.read().lessor.ttl(id)
    }

    /// Makes the lease `id` of the source have this TTL, or revokes it if `ttl` is `None`. A lease
    /// with keys stays as it is, because revoking it would create a revision.
    async fn write_lease(&self, writer: &mut Writer, id: i64, ttl: Option<i64>) -> Outcome {
        let found = writer.link.call(api::LeaseTimeToLiveRequest { id, keys: true }).await?;
        let mut exists = found.granted_ttl > 0;
        if exists && Some(found.granted_ttl) != ttl && found.keys.is_empty() {
            self.confirm_leadership(writer).await?;
            writer.link.call(api::LeaseRevokeRequest { id }).await?;
            exists = false;
        }
        if !exists && let Some(ttl) = ttl {
            writer.link.call(api::LeaseGrantRequest { id, ttl }).await?;
        }

        match ttl {
            Some(ttl) => writer.ttls.insert(id, ttl),
            None => writer.ttls.remove(&id),
        };
        Ok(())
    }

    /// Fails unless a quorum has confirmed this leader within the last `LEADERSHIP`.
    async fn confirm_leadership(&self, writer: &mut Writer) -> Outcome {
        let migrator = &self.migrator;
        let clock = &self.migrator.context.clock;
        while writer.confirmed_at.is_none_or(|at| clock.now() - at >= LEADERSHIP) {
            let asked_at = clock.now();
            migrator.consensus.linearizable_barrier().await?;
            let view = migrator.status.view();
            if !view.is_leader || view.term != self.term {
                return Err(Error::LeaderChanged.into());
            }
            writer.confirmed_at = Some(asked_at);
        }
        Ok(())
    }

    /// Writes the next revisions to the source, with about `STEP` records in total.
    async fn write_some(&self, writer: &mut Writer) -> Outcome {
        let history = self.migrator.history(writer.written + 1, STEP).await?;
        for (revision, changes) in history.revisions {
            if revision != writer.written + 1 {
                let text = format!("this cluster no longer has revision {}", writer.written + 1);
                return Err(Failure::Diverged(text));
            }

            let made = self.write(writer, revision, &changes).await.map_err(|failure| {
                let text = format!("revision {revision} can't be written back: {failure}");
                if is_permanent(&failure) { Failure::Diverged(text) } else { failure }
            })?;

            if made != revision {
                let text = format!(
                    "revision {revision} was written back, but got revision {made} on the source"
                );
                return Err(Failure::Diverged(format!(
                    "{text}: a lease has expired there, or another client has written to it"
                )));
            }
            writer.written = revision;
        }
        Ok(())
    }

    /// Writes one revision. Returns the revision of the source after it.
    async fn write(&self, writer: &mut Writer, revision: i64, changes: &[Change]) -> Outcome<i64> {
        // The leases of the keys must exist on the source, even if they have ended here since.
        let leases: BTreeSet<i64> = changes.iter().map(|change| change.kv.lease).collect();
        for id in leases.into_iter().filter(|id| *id != 0) {
            let ttl = self.own_ttl(id).or(writer.ttls.get(&id).copied());
            if ttl.is_none() || ttl != writer.ttls.get(&id).copied() {
                self.write_lease(writer, id, ttl.or(Some(UNKNOWN_TTL_SECS))).await?;
            }
        }

        // The end of a lease may delete too many keys for a transaction. Then it is revoked there.
        let success = self.operations(revision, changes).await?;
        if is_long(&success)
            && let Some(id) = ended_lease(changes)
        {
            let found = writer.link.call(api::LeaseTimeToLiveRequest { id, keys: true }).await?;
            if found.keys.len() == changes.len() {
                self.confirm_leadership(writer).await?;
                writer.ttls.remove(&id);
                let response = writer.link.call(api::LeaseRevokeRequest { id }).await?;
                return writer.link.revision_of(response.header);
            }
        }

        self.confirm_leadership(writer).await?;
        let request = api::TxnRequest { compare: vec![guard(changes)], success, failure: vec![] };
        let response = writer.link.call(request).await?;
        match writer.link.revision_of(response.header)? {
            // The write of an earlier session may have arrived late.
            made if !response.succeeded && made >= revision => {
                Err(format!("the source has revision {revision} already").into())
            }
            made => Ok(made),
        }
    }

    /// The operations that make these changes. If they would be too many, neighbouring deletions
    /// become ranges.
    async fn operations(&self, revision: i64, changes: &[Change]) -> Outcome<Vec<api::RequestOp>> {
        let key_bytes: usize = changes.iter().map(|change| change.kv.key.len()).sum();
        let merges = changes.len() > SOURCE_TXN_OPS || key_bytes > MERGE_BYTES;

        let mut operations = Vec::new();
        let mut rest = changes;
        while let Some(first) = rest.first() {
            // Once they are too many anyway, counting keys is wasted.
            let may_merge = merges && operations.len() <= SOURCE_TXN_OPS;
            let count = if may_merge { self.neighbours(revision, rest).await? } else { 1 };

            let key = first.kv.key.clone();
            let request = if first.deleted {
                let range_end = if count > 1 { key_after(&rest[count - 1]) } else { Bytes::new() };
                Request::RequestDeleteRange(api::DeleteRangeRequest {
                    key,
                    range_end,
                    prev_kv: false,
                })
            } else {
                let value = first.kv.value.clone();
                let lease = first.kv.lease;
                Request::RequestPut(api::PutRequest { key, value, lease, ..Default::default() })
            };
            operations.push(api::RequestOp { request: Some(request) });
            rest = &rest[count..];
        }
        Ok(operations)
    }

    /// How many of the first changes one DeleteRange can replace; at least 1. They must delete keys
    /// in ascending order, with no other key between them before `revision`.
    async fn neighbours(&self, revision: i64, changes: &[Change]) -> Outcome<usize> {
        let ascending = changes
            .windows(2)
            .take_while(|pair| {
                pair[0].deleted && pair[1].deleted && pair[0].kv.key < pair[1].kv.key
            })
            .count();

        // A binary search for the longest range that holds only the deleted keys.
        let mut low = 1;
        let mut high = 1 + ascending;
        while low < high {
            let count = (low + high).div_ceil(2);
            let request = api::RangeRequest {
                key: changes[0].kv.key.clone(),
                range_end: key_after(&changes[count - 1]),
                revision: revision - 1,
                serializable: true,
                count_only: true,
                ..Default::default()
            };
            let found = self.migrator.kv.range(&Caller::server(), request).await?.count;
            if found == count as i64 {
                low = count;
            } else {
                high = count - 1;
            }
        }
        Ok(low)
    }
}

/// Whether the source will refuse this write every time, for example because it is too large.
fn is_permanent(failure: &Failure) -> bool {
    failure.status().is_some_and(|status| {
        matches!(status.code(), Code::InvalidArgument | Code::ResourceExhausted)
            && !denies_access(status)
            && from_message(status.message()) != Some(Error::TooManyRequests)
    })
}

/// Whether the source may refuse these operations as one transaction.
fn is_long(operations: &[api::RequestOp]) -> bool {
    operations.len() > SOURCE_TXN_OPS
        || operations.iter().map(prost::Message::encoded_len).sum::<usize>() > MERGE_BYTES
}

/// The first key after that of a change.
fn key_after(change: &Change) -> Bytes {
    [&change.kv.key[..], &[0]].concat().into()
}

/// The lease whose revocation would make these changes: they delete only its keys, in their order.
fn ended_lease(changes: &[Change]) -> Option<i64> {
    let id = lease_of_deleted(changes.first()?).filter(|id| *id != 0)?;
    let is_one_lease = changes.iter().all(|change| lease_of_deleted(change) == Some(id));
    if is_one_lease && changes.is_sorted_by_key(|change| &change.kv.key) { Some(id) } else { None }
}

/// The lease that a deleted key had; `None` for a put.
fn lease_of_deleted(change: &Change) -> Option<i64> {
    if !change.deleted {
        return None;
    }
    change.prev.as_ref().map(|prev| prev.lease)
}

/// A compare that holds before these changes and not after them, so that they are never written
/// twice. It prefers a key that existed before: "the key is absent" may become true again.
fn guard(changes: &[Change]) -> api::Compare {
    let existing = changes.iter().find_map(|change| {
        change.prev.as_ref().filter(|prev| prev.mod_revision < change.kv.mod_revision)
    });
    let (key, revision) = match existing {
        Some(prev) => (prev.key.clone(), prev.mod_revision),
        None => (changes[0].kv.key.clone(), 0),
    };

    let target = CompareTarget::Mod.into();
    let target_union = Some(TargetUnion::ModRevision(revision));
    api::Compare { key, target, target_union, ..Default::default() }
}
