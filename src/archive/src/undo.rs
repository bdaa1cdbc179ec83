//! Puts keys of a running cluster back to an earlier state, with ordinary transactions.

use crate::archive::Archive;
use crate::cluster;
use crate::error::{Error, Result};
use crate::keys::{Change, KeyRange, Keys, diff};
use crate::locate::Point;
use bytes::Bytes;
use detcd_client::{Client, WireError};
use detcd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest,
};
use detcd_proto::{Error as ApiError, prefix_end};
use std::collections::BTreeSet;

/// These fit the default limits of a server. A transaction that it refuses is split.
const TXN_KEYS_MAX: usize = 128;
const TXN_BYTES_MAX: usize = 1 << 20;
/// How many keys are read at once.
const PAGE_KEYS: i64 = 1024;

/// What to undo.
#[derive(Clone, Debug)]
pub struct UndoOptions {
    /// The keys to put back.
    pub range: KeyRange,
    /// The state to return to. Anything but a revision needs an archive.
    pub point: Point,
    /// Takes that state from this timeline of the archive, even if it is of another cluster.
    pub timeline: Option<i64>,
    /// Writes the keys whose lease is gone without a lease, instead of leaving them out.
    pub detach_leases: bool,
    /// Only brings back keys that do not exist now.
    pub only_deleted: bool,
}

/// A planned undo. It holds the old and the current values in memory.
#[derive(Clone, Debug)]
pub struct Undo {
    /// The revision to which the keys return.
    pub revision: i64,
    /// The timeline from which they were read; `None` for the cluster's own history.
    pub timeline: Option<i64>,
    /// The revision of the cluster that the plan is based on.
    pub planned_at: i64,
    /// What will be written, by key.
    pub changes: Vec<Change>,
    /// The keys whose lease is gone. They are in `changes` only with `detach_leases`.
    pub without_lease: Vec<Bytes>,
    /// The keys that have a lease now which they did not have then. They are never in `changes`.
    pub newly_leased: Vec<Bytes>,
}

/// What an undo has done.
#[derive(Clone, Debug, Default)]
pub struct UndoOutcome {
    /// The number of changes that were written.
    pub applied: usize,
    /// The keys that were left as they are.
    pub skipped: Vec<(Bytes, SkipReason)>,
}

/// Why a planned change was not written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkipReason {
    /// The key has changed since the plan was made.
    Changed,
    /// Its lease has ended since the plan was made.
    LeaseEnded,
    /// It exceeds the size limit of a request.
    TooLarge,
}

impl Undo {
    /// Compares the cluster with its earlier state. It writes nothing.
    ///
    /// # Errors
    /// Without an archive, [`Error::Compacted`] or [`Error::Empty`] if one is needed.
    /// [`Error::OtherCluster`] if it is not this cluster's. Any error of reading either.
    pub async fn plan(
        client: &mut Client,
        archive: Option<&Archive>,
        options: &UndoOptions,
    ) -> Result<Undo> {
        let Past { revision, timeline, keys: mut wanted } =
            read_past(client, archive, options).await?;
        let (planned_at, mut current) = read_cluster(client, &options.range, 0).await?;

        if options.only_deleted {
            wanted.retain(|key, _| !current.contains_key(key));
            current.clear();
        }

        // Such a key may be a lock that is held right now. Deleting it would admit a second holder.
        let mut newly_leased = Vec::new();
        for (key, kv) in &current {
            if kv.lease != 0 && wanted.get(key).is_none_or(|past| past.lease != kv.lease) {
                newly_leased.push(key.clone());
            }
        }
        for key in &newly_leased {
            current.remove(key);
            wanted.remove(key);
        }

        // A key with a lease often says that its owner is alive, as a lock does. Without the lease
        // it would say so forever.
        let ended = ended_leases(client, &wanted, &current).await?;
        let orphans: Keys = wanted.extract_if(.., |_, kv| ended.contains(&kv.lease)).collect();
        let without_lease = orphans.keys().cloned().collect();
        for (key, mut kv) in orphans {
            if options.detach_leases {
                kv.lease = 0;
                wanted.insert(key, kv);
            } else {
                current.remove(&key);
            }
        }

        let changes = diff(current, wanted);
        Ok(Undo { revision, timeline, planned_at, changes, without_lease, newly_leased })
    }

    /// Writes each change, unless its key has changed since the plan. That may take many
    /// transactions. `progress` is called with the number of changes that are done.
    ///
    /// # Errors
    /// When a call fails. Some changes may be written by then; a new plan has only the others.
    pub async fn apply(
        &self,
        client: &mut Client,
        mut progress: impl FnMut(usize),
    ) -> Result<UndoOutcome> {
        let mut outcome = UndoOutcome::default();
        let mut stack = batches(&self.changes);
        stack.reverse();

        // A refused transaction has written nothing. Halving it isolates the keys at fault.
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
struct Past {
    revision: i64,
    timeline: Option<i64>,
    keys: Keys,
}

/// Prefers the archive: if the cluster was wiped or restored, its revisions mean something else.
async fn read_past(
    client: &mut Client,
    archive: Option<&Archive>,
    options: &UndoOptions,
) -> Result<Past> {
    let range = &options.range;
    let Some(archive) = archive else {
        let Point::Revision(revision) = options.point else { return Err(Error::Empty) };
        return read_history(client, range, revision).await;
    };

    let target = match archive.locate(options.point, options.timeline).await {
        Err(outside @ Error::RevisionOutside { revision, .. }) if options.timeline.is_none() => {
            return match read_history(client, range, revision).await {
                Err(Error::Compacted(_)) => Err(outside),
                result => result,
            };
        }
        result => result?,
    };

    let id = target.timeline.id;
    if options.timeline.is_none() {
        let request = RangeRequest { count_only: true, ..range_request(range) };
        let header = client.call(request).await?.header.unwrap_or_default();
        cluster::check_id(id.cluster_id, header.cluster_id)?;
    }

    let keys = archive.read_keys(&target, range).await?;

    // The operator may have taken the number from the cluster or from the archive.
    if let Point::Revision(revision) = options.point
        && options.timeline.is_none()
    {
        match read_history(client, range, revision).await {
            Ok(own) if own.keys != keys => {
                return Err(Error::AmbiguousRevision { revision, timeline: id.number });
            }
            Ok(_) | Err(Error::Compacted(_)) => {}
            Err(Error::Cluster(error)) if error.is(ApiError::FutureRevision) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Past { revision: target.revision, timeline: Some(id.number), keys })
}

async fn read_history(client: &mut Client, range: &KeyRange, revision: i64) -> Result<Past> {
    let (revision, keys) = read_cluster(client, range, revision).await?;
    Ok(Past { revision, timeline: None, keys })
}

/// Reads a range in pages, all at `revision` (0: the current one). Returns that revision too.
async fn read_cluster(client: &mut Client, range: &KeyRange, revision: i64) -> Result<(i64, Keys)> {
    let mut request = RangeRequest { revision, limit: PAGE_KEYS, ..range_request(range) };
    let mut keys = Keys::new();
    loop {
        let page = match client.call(request.clone()).await {
            Ok(page) => page,
            Err(error) if error.is(ApiError::Compacted) => {
                return Err(Error::Compacted(request.revision));
            }
            Err(error) if is_too_large(&error) && request.limit > 1 => {
                request.limit /= 2;
                continue;
            }
            Err(error) => return Err(error.into()),
        };

        if request.revision == 0 {
            request.revision = page.header.unwrap_or_default().revision;
        }
        if let Some(last) = page.kvs.last() {
            request.key = [&last.key[..], b"\0"].concat().into();
        }
        keys.extend(page.kvs.into_iter().map(|kv| (kv.key.clone(), kv)));
        if !page.more {
            return Ok((request.revision, keys));
        }
    }
}

fn range_request(range: &KeyRange) -> RangeRequest {
    let (key, range_end) = match range {
        KeyRange::Key(key) => (key.clone(), Bytes::new()),
        KeyRange::Prefix(prefix) if prefix.is_empty() => ("\0".into(), "\0".into()),
        KeyRange::Prefix(prefix) => (prefix.clone(), prefix_end(prefix)),
    };
    RangeRequest { key, range_end, ..RangeRequest::default() }
}

/// The leases of `wanted` that no longer exist. Those that a current key has need no lookup.
async fn ended_leases(client: &mut Client, wanted: &Keys, current: &Keys) -> Result<BTreeSet<i64>> {
    let mut checked: BTreeSet<i64> = current.values().map(|kv| kv.lease).collect();
    let mut ended = BTreeSet::new();
    for kv in wanted.values() {
        if kv.lease != 0 && checked.insert(kv.lease) {
            let lease = client.call(LeaseTimeToLiveRequest { id: kv.lease, keys: false }).await?;
            if lease.granted_ttl <= 0 {
                ended.insert(kv.lease);
            }
        }
    }
    Ok(ended)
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

/// Sends one transaction. Returns the reason if it was refused.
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

/// Holds if the key is still as the plan saw it. A key that does not exist has the revision 0,
/// so no comparison can notice that it was created and deleted again.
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

fn is_too_large(error: &detcd_client::Error) -> bool {
    matches!(
        error.wire_error(),
        Some(
            WireError::OverSendLimit
                | WireError::OverServerLimit
                | WireError::OverReceiveLimit
                | WireError::Api(
                    ApiError::TooManyOps
                        | ApiError::RequestTooLarge
                        | ApiError::WriteTooLarge(_)
                        | ApiError::ResponseTooLarge(_)
                )
        )
    )
}
