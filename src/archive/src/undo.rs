//! Reverts keys in a running cluster to an earlier state, using ordinary transactions.

use crate::archive::Archive;
use crate::cluster::{self, is_too_large};
use crate::error::{Error, Result};
use crate::key_set::KeySet;
use crate::keys::{Change, Keys, diff, read_snapshot};
use crate::locate::RecoveryPoint;
use bytes::Bytes;
use detcd_client::Client;
use detcd_proto::Error as ApiError;
use detcd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseTimeToLiveRequest, MemberListRequest, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use detcd_proto::mvccpb::KeyValue;
use detcd_storage::BackupFile;
use std::collections::BTreeMap;

/// Transaction limits that fit a server's defaults. A rejected transaction is split.
const TXN_KEYS_MAX: usize = 128;
const TXN_BYTES_MAX: usize = 1 << 20;

/// Where an undo reads the earlier state.
pub enum Source {
    /// The cluster's own history.
    Cluster,
    /// An archive or, if that lacks the revision, the cluster's own history.
    Archive(Archive),
    /// A backup file, which holds the revisions since the last compaction before it was taken.
    Backup(BackupFile),
}

/// What to undo.
#[derive(Clone, Debug)]
pub struct UndoOptions {
    /// The keys to revert, in selector order.
    pub keys: KeySet,
    /// The point in time to revert to. A timestamp requires an archive, and `Latest` requires an
    /// archive or a backup.
    pub point: RecoveryPoint,
    /// Reads that state from this archive generation, even if it conflicts with the cluster's
    /// history.
    pub generation: Option<i64>,
    /// Reads an archive even if it belongs to a different cluster.
    pub allow_other_cluster: bool,
    /// Restores keys whose lease still exists and attaches them to it, instead of skipping them.
    pub with_leases: bool,
    /// Restores keys whose lease is gone as unleased keys, instead of skipping them.
    pub detach_leases: bool,
    /// Restores only keys that don't currently exist.
    pub only_deleted: bool,
}

/// A planned undo. It holds the old and the current values in memory.
#[derive(Clone, Debug)]
pub struct Undo {
    /// The revision that the keys are reverted to.
    pub revision: i64,
    /// The archive generation from which the old values were read, or `None` if they came from a
    /// backup or from the cluster's own history.
    pub generation: Option<i64>,
    /// Whether the cluster's history conflicts with the source. If so, the cluster was restored or
    /// emptied, or the source belongs to a different cluster. A generation that was chosen from
    /// this cluster's own archive never counts as a conflict.
    pub is_from_other_history: bool,
    /// The revision of the cluster that the plan is based on.
    pub planned_at: i64,
    /// The changes in write order, which is by selector and then by key.
    pub changes: Vec<Change>,
    /// The differing keys that had a lease at the target revision or have one now. They appear in
    /// `changes` only if [`UndoOptions::allows`] their state.
    pub leased: Vec<(Bytes, LeaseState)>,
}

/// The current state of a key's lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseState {
    /// The earlier lease still exists. The key may be a released lock that would block other
    /// clients if restored.
    Alive,
    /// The key's earlier lease has expired or been revoked. If restored without a lease, the key
    /// would never expire and would wrongly signal that its owner is alive.
    Ended,
    /// The key has a lease that it did not have before. It may be a lock that is currently held.
    New,
}

impl UndoOptions {
    /// Whether keys with such a lease are written.
    pub fn allows(&self, state: LeaseState) -> bool {
        match state {
            LeaseState::Alive => self.with_leases,
            LeaseState::Ended => self.detach_leases,
            LeaseState::New => false,
        }
    }
}

/// The result of an undo.
#[derive(Clone, Debug, Default)]
pub struct UndoOutcome {
    /// The number of changes that were written.
    pub applied: usize,
    /// The keys that were left unchanged.
    pub skipped: Vec<(Bytes, SkipReason)>,
}

/// Why a planned change was not written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkipReason {
    /// The key has changed since the plan was made.
    Changed,
    /// The key's lease expired or was revoked after planning.
    LeaseEnded,
    /// The change exceeds the request size limit.
    TooLarge,
}

impl Undo {
    /// Compares the cluster with its earlier state, without writing anything.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Compacted`] or [`Error::Empty`] if the point requires an archive and the
    /// source is not one, or [`Error::OtherCluster`] if the archive belongs to a different cluster.
    /// Also fails if the source or the cluster can't be read.
    pub async fn plan(client: &mut Client, source: &Source, options: &UndoOptions) -> Result<Undo> {
        let PastState { revision, generation, origin, keys: mut target_keys } =
            read_past_state(client, source, options).await?;
        let (planned_at, mut current) = read_cluster(client, &options.keys, 0).await?;
        let is_from_other_history = match origin {
            Origin::Trusted => false,
            Origin::Other => true,
            Origin::Unknown => contradicts(&current, &target_keys, revision),
        };

        if options.only_deleted {
            target_keys.retain(|key, _| !current.contains_key(key));
            // With no current keys, the diff contains no updates or deletes.
            current.clear();
        }

        let mut undo = Undo {
            revision,
            generation,
            is_from_other_history,
            planned_at,
            changes: Vec::new(),
            leased: Vec::new(),
        };
        let mut known_leases = BTreeMap::new();
        for change in diff(current, target_keys) {
            match lease_state(client, &change, &mut known_leases).await? {
                Some(state) => undo.add_leased(change, state, options),
                None => undo.changes.push(change),
            }
        }

        undo.changes.sort_by_cached_key(|change| options.keys.position(&change.key));
        Ok(undo)
    }

    /// Records a change that involves a lease, and plans it if `options` allow. A key whose lease
    /// has ended is restored without one.
    fn add_leased(&mut self, mut change: Change, state: LeaseState, options: &UndoOptions) {
        if state == LeaseState::Ended
            && let Some(target) = &mut change.after
        {
            // An earlier undo may already have restored this key without its lease.
            if change.before.as_ref().is_some_and(|kv| kv.lease == 0 && kv.value == target.value) {
                return;
            }
            target.lease = 0;
        }

        self.leased.push((change.key.clone(), state));
        if options.allows(state) {
            self.changes.push(change);
        }
    }

    /// Writes each change, unless its key has changed since the plan. That may take many
    /// transactions. `progress` is called with the number of changes that are done.
    ///
    /// # Errors
    ///
    /// Fails if a request fails. Some changes may already have been written, and a new plan will
    /// contain only the rest.
    pub async fn apply(
        &self,
        client: &mut Client,
        mut progress: impl FnMut(usize),
    ) -> Result<UndoOutcome> {
        let mut outcome = UndoOutcome::default();
        let mut stack = batches(&self.changes);
        stack.reverse();

        // A rejected transaction writes nothing, so bisect it to isolate the offending keys.
        while let Some(batch) = stack.pop() {
            match (write(client, batch).await?, batch) {
                (None, _) => outcome.applied += batch.len(),
                (Some(reason), [change]) => outcome.skipped.push((change.key.clone(), reason)),
                (Some(_), _) => {
                    let (first, second) = batch.split_at(batch.len() / 2);
                    stack.extend([second, first]);
                }
            }
            progress(outcome.applied + outcome.skipped.len());
        }
        Ok(outcome)
    }
}

/// The state to return to, and where it was found.
struct PastState {
    revision: i64,
    generation: Option<i64>,
    origin: Origin,
    keys: Keys,
}

/// Whether a past state is part of the cluster's history.
enum Origin {
    /// The cluster had the same keys, or the operator chose a generation of its own archive.
    Trusted,
    /// The cluster has a different identity, or had different keys.
    Other,
    /// The identity matches, but the cluster has compacted the revision.
    Unknown,
}

/// Whether a key that the cluster has had since `revision` or earlier disagrees with `past`.
fn contradicts(current: &Keys, past: &Keys, revision: i64) -> bool {
    let mut older = current.values().filter(|kv| kv.create_revision <= revision);
    older.any(|kv| match past.get(&kv.key) {
        None => true,
        Some(then) if kv.mod_revision <= revision => then != kv,
        Some(then) => then.create_revision != kv.create_revision,
    })
}

async fn read_past_state(
    client: &mut Client,
    source: &Source,
    options: &UndoOptions,
) -> Result<PastState> {
    let set = &options.keys;
    match (source, options.point) {
        (Source::Archive(archive), _) => read_archive(client, archive, options).await,
        (Source::Cluster, RecoveryPoint::Revision(revision)) => {
            read_history(client, set, revision).await
        }
        (Source::Backup(backup), RecoveryPoint::Latest) => {
            read_backup(client, backup, set, None).await
        }
        (Source::Backup(backup), RecoveryPoint::Revision(revision)) => {
            read_backup(client, backup, set, Some(revision)).await
        }
        (Source::Cluster, RecoveryPoint::Latest)
        | (Source::Cluster | Source::Backup(_), RecoveryPoint::Time(_)) => Err(Error::Empty),
    }
}

/// Reads a backup at `revision`, which defaults to the backup's revision.
async fn read_backup(
    client: &mut Client,
    backup: &BackupFile,
    set: &KeySet,
    revision: Option<i64>,
) -> Result<PastState> {
    let (revision, keys) = read_snapshot(backup, revision, set).await?;

    let origin = match read_history(client, set, revision).await {
        Ok(own) if own.keys != keys => Origin::Other,
        Ok(_) if !keys.is_empty() => Origin::Trusted,
        Err(Error::Cluster(error)) if error.is(ApiError::FutureRevision) => Origin::Other,
        // Unrelated clusters also agree if neither had any of the keys.
        Ok(_) | Err(Error::Compacted(_)) => {
            if has_other_members(client, backup).await? {
                Origin::Other
            } else {
                Origin::Unknown
            }
        }
        Err(error) => return Err(error),
    };
    Ok(PastState { revision, generation: None, origin, keys })
}

/// Whether the backup lists members but shares none with this cluster. Backups have no cluster ID,
/// but this suggests that it came from a different cluster.
async fn has_other_members(client: &mut Client, backup: &BackupFile) -> Result<bool> {
    let voters = backup.voters().await?;
    let members = client.call(MemberListRequest::default()).await?.members;

    let has_common_member =
        voters.iter().any(|voter| members.iter().any(|member| member.id == voter.id));
    Ok(!voters.is_empty() && !has_common_member)
}

/// Reads the earlier state, preferring the archive over the cluster's own history. If the cluster
/// was wiped or restored, the same revision number refers to different data there.
async fn read_archive(
    client: &mut Client,
    archive: &Archive,
    options: &UndoOptions,
) -> Result<PastState> {
    let set = &options.keys;
    let target = match archive.locate(options.point, options.generation).await {
        Err(outside @ Error::RevisionOutside { revision, .. }) if options.generation.is_none() => {
            return match read_history(client, set, revision).await {
                Err(Error::Compacted(_)) => Err(outside),
                result => result,
            };
        }
        result => result?,
    };

    let id = target.generation.id;
    let request = RangeRequest { count_only: true, ..set.0[0].range() };
    let cluster_id = client.call(request).await?.header.unwrap_or_default().cluster_id;
    if options.generation.is_none() && !options.allow_other_cluster {
        cluster::check_id(id.cluster_id, cluster_id)?;
    }

    let revision = target.revision;
    let keys = archive.read_keys(&target, set).await?;
    let origin = if options.generation.is_some() {
        // A restore changes the cluster ID, so any generation identifies the archive's owner.
        let generations = archive.catalog().await?.generations;
        let is_own = generations.iter().any(|generation| generation.id.cluster_id == cluster_id);
        if is_own { Origin::Trusted } else { Origin::Other }
    } else if id.cluster_id != cluster_id {
        Origin::Other
    } else {
        match read_history(client, set, revision).await {
            Ok(own) if own.keys == keys => Origin::Trusted,
            // The revision number is ambiguous, because it could refer to the cluster's history or
            // to the archive's.
            Ok(_) if matches!(options.point, RecoveryPoint::Revision(_)) => {
                return Err(Error::AmbiguousRevision { revision, generation: id.number });
            }
            Ok(_) => Origin::Other,
            Err(Error::Cluster(error)) if error.is(ApiError::FutureRevision) => Origin::Other,
            Err(Error::Compacted(_)) => Origin::Unknown,
            Err(error) => return Err(error),
        }
    };
    Ok(PastState { revision, generation: Some(id.number), origin, keys })
}

async fn read_history(client: &mut Client, set: &KeySet, revision: i64) -> Result<PastState> {
    let (revision, keys) = read_cluster(client, set, revision).await?;
    Ok(PastState { revision, generation: None, origin: Origin::Trusted, keys })
}

/// Reads the keys in `set` at `revision`, where 0 means the current revision. Also returns the
/// revision that was read.
async fn read_cluster(client: &mut Client, set: &KeySet, mut revision: i64) -> Result<(i64, Keys)> {
    let mut keys = Keys::new();
    for range in set.ranges() {
        let mut keep_selected = |mut kv: KeyValue| {
            if set.contains(&kv.key) {
                // Copy the bytes, because slices would keep the whole range response in memory.
                kv.key = Bytes::copy_from_slice(&kv.key);
                kv.value = Bytes::copy_from_slice(&kv.value);
                keys.insert(kv.key.clone(), kv);
            }
        };
        let request = RangeRequest { revision, ..range };
        revision = cluster::scan(client, request, &mut keep_selected).await?;
    }
    Ok((revision, keys))
}

/// Returns `None` if neither version of the key has a lease. `known` caches lookups by lease ID.
async fn lease_state(
    client: &mut Client,
    change: &Change,
    known: &mut BTreeMap<i64, LeaseState>,
) -> Result<Option<LeaseState>> {
    let current_lease = change.before.as_ref().map_or(0, |kv| kv.lease);
    let earlier_lease = change.after.as_ref().map_or(0, |kv| kv.lease);
    if current_lease != 0 && current_lease != earlier_lease {
        return Ok(Some(LeaseState::New));
    }
    if earlier_lease == 0 {
        return Ok(None);
    }
    if let Some(state) = known.get(&earlier_lease) {
        return Ok(Some(*state));
    }

    let lease = client.call(LeaseTimeToLiveRequest { id: earlier_lease, keys: false }).await?;
    let state = if lease.granted_ttl > 0 { LeaseState::Alive } else { LeaseState::Ended };
    known.insert(earlier_lease, state);
    Ok(Some(state))
}

/// Divides the changes into transactions.
pub(crate) fn batches(changes: &[Change]) -> Vec<&[Change]> {
    // Kubernetes expects each change to have a revision of its own. Its clients resume a watch
    // after the revision of their last event, and would miss the rest of that revision.
    let keys_max = if changes.iter().any(is_kubernetes) { 1 } else { TXN_KEYS_MAX };

    let mut batches = Vec::new();
    let mut start = 0;
    let mut batch_bytes = 0;
    for (index, change) in changes.iter().enumerate() {
        // Each key is sent twice: in the compare and in the operation.
        let bytes = 2 * change.key.len() + change.after.as_ref().map_or(0, |kv| kv.value.len());
        if index - start == keys_max || (index > start && batch_bytes + bytes > TXN_BYTES_MAX) {
            batches.push(&changes[start..index]);
            start = index;
            batch_bytes = 0;
        }
        batch_bytes += bytes;
    }
    if start < changes.len() {
        batches.push(&changes[start..]);
    }
    batches
}

/// Recognizes the default prefix of Kubernetes, and its protobuf, encrypted and JSON values.
fn is_kubernetes(change: &Change) -> bool {
    let mut values = change.before.iter().chain(&change.after).map(|kv| &kv.value);
    change.key.starts_with(b"/registry/")
        || values.any(|value| value.starts_with(b"k8s") || value.starts_with(b"{\"apiVersion\""))
}

/// Sends one transaction, and returns the reason if it was rejected.
async fn write(client: &mut Client, batch: &[Change]) -> Result<Option<SkipReason>> {
    let request = TxnRequest {
        compare: batch.iter().map(guard).collect(),
        success: batch.iter().map(operation).collect(),
        failure: Vec::new(),
    };

    match client.call(request).await {
        Ok(response) if response.succeeded => Ok(None),
        Ok(_) => Ok(Some(SkipReason::Changed)),
        Err(error) if error.is(ApiError::LeaseNotFound) => Ok(Some(SkipReason::LeaseEnded)),
        Err(error) if is_too_large(&error) => Ok(Some(SkipReason::TooLarge)),
        Err(error) => Err(error.into()),
    }
}

/// Builds a compare that succeeds if the key is unchanged since planning. A missing key has
/// revision 0, so no compare can detect that it was created and deleted again.
fn guard(change: &Change) -> Compare {
    let revision = change.before.as_ref().map_or(0, |kv| kv.mod_revision);
    Compare {
        key: change.key.clone(),
        target: CompareTarget::Mod.into(),
        result: CompareResult::Equal.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    }
}

fn operation(change: &Change) -> RequestOp {
    let key = change.key.clone();
    let request = match &change.after {
        Some(kv) => Request::RequestPut(PutRequest {
            key,
            value: kv.value.clone(),
            lease: kv.lease,
            ..PutRequest::default()
        }),
        None => Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() }),
    };
    RequestOp { request: Some(request) }
}
