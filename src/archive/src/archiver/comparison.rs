//! Compares a cluster with the archive, to prove that both have the same history.
//!
//! Two histories can end in the same write: after `--force-new-cluster` on a lagging member,
//! clients repeat writes that the archive already has. The comparison therefore covers every key as
//! of the last archived revision, and the events that led up to it. It avoids HashKV, which blocks
//! writes on an etcd member.

use super::context::Context;
use super::watch::RevisionWatch;
use crate::cluster;
use crate::error::{Error, Result};
use crate::format::Changes;
use crate::locate::{RecoveryPoint, RestoreTarget};
use crate::name::GenerationId;
use crate::replay::{Replay, Visitor, to_record, value_of};
use detcd_client::Client;
use detcd_proto::etcdserverpb::RangeRequest;
use detcd_proto::mvccpb::Event;
use detcd_state::mvcc::Record;
use prost::Message;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// The number of revisions whose events are compared. etcd rescans its history for each batch of
/// this many revisions. An older difference is still detected if any key shows it.
const REVISIONS_MAX: i64 = 1000;

/// Checks that the member of `client` has the history of `generation` up to `revision`.
///
/// # Errors
///
/// Returns [`Error::Diverged`] if they differ, and [`Error::Unverifiable`] if a retry is unlikely
/// to complete the comparison.
pub(super) async fn compare(
    context: &Context,
    client: &mut Client,
    generation: GenerationId,
    revision: i64,
) -> Result<()> {
    try_compare(context, client, generation, revision).await.map_err(classify)
}

/// Like [`compare`] for a `revision` that the member has compacted, so that only the keys that have
/// not changed since can be compared. Success does not prove that the histories are the same.
pub(super) async fn compare_unchanged_keys(
    context: &Context,
    client: &mut Client,
    generation: GenerationId,
    revision: i64,
) -> Result<()> {
    let comparison = async {
        let target = locate(context, generation, revision).await?;
        let replay = Replay::open(&context.archive, &target).await?;
        let mut archived = ArchivedHistory::default();
        replay.run("revisions compared", &mut archived).await?;

        let mut has_diverged = false;
        scan_keys(client, 0, |record| {
            has_diverged |= record.revision.main <= revision && !archived.has_live(record);
        })
        .await?;
        if has_diverged { Err(Error::Diverged(revision)) } else { Ok(()) }
    };
    comparison.await.map_err(classify)
}

/// Wraps the errors that a retry is unlikely to fix in [`Error::Unverifiable`].
fn classify(error: Error) -> Error {
    match error {
        Error::NoGeneration(_)
        | Error::NoBase(_)
        | Error::Snapshot(_)
        | Error::Scratch { .. }
        | Error::Compacted(_)
        | Error::TooLarge
        | Error::Cluster(detcd_client::Error::Timeout) => Error::Unverifiable(Box::new(error)),
        _ if error.is_corruption() => Error::Unverifiable(Box::new(error)),
        _ => error,
    }
}

/// Finds `revision` in the archive, and checks that the scratch directory has room for a base.
async fn locate(context: &Context, id: GenerationId, revision: i64) -> Result<RestoreTarget> {
    let catalog = context.archive.catalog().await?;
    let generation = catalog.generation(id).ok_or(Error::NoGeneration(id.number))?.clone();
    let newest = generation.bases.last().ok_or(Error::NoBase(id.number))?;
    context.archive.check_scratch_space(newest.size_bytes as u64).await?;
    Ok(RestoreTarget { generation, revision, point: RecoveryPoint::Latest })
}

async fn try_compare(
    context: &Context,
    client: &mut Client,
    id: GenerationId,
    revision: i64,
) -> Result<()> {
    let target = locate(context, id, revision).await?;
    let replay = Replay::open(&context.archive, &target).await?;

    // Both sides have all events of the revisions after their own last compaction.
    let lowest = (revision - REVISIONS_MAX).max(replay.base.compact_revision).clamp(1, revision);
    let events_after = cluster::oldest_readable(client, lowest, revision).await?;
    let mut archived = ArchivedHistory { events_after, ..ArchivedHistory::default() };
    replay.run("revisions compared", &mut archived).await?;

    let mut keys = 0_u128;
    scan_keys(client, revision, |record| keys = keys.wrapping_add(digest_record(record))).await?;
    if keys != archived.keys_digest()
        || digest_events(context, client, id, events_after, revision).await? != archived.events
    {
        return Err(Error::Diverged(revision));
    }
    Ok(())
}

/// The digests of a replay. Neither keys nor values are held in memory.
#[derive(Default)]
struct ArchivedHistory {
    events_after: i64,
    /// The sum of the digests of the records after revision `events_after`.
    events: u128,
    /// The digest of each live record, by the digest of its key.
    keys: BTreeMap<u128, u128>,
}

impl ArchivedHistory {
    fn has_live(&self, record: &Record) -> bool {
        self.keys.get(&digest_parts(&[&record.key])) == Some(&digest_record(record))
    }

    fn keys_digest(&self) -> u128 {
        self.keys.values().fold(0, |sum, digest| sum.wrapping_add(*digest))
    }
}

impl Visitor for ArchivedHistory {
    fn record(&mut self, record: Record) -> Result<()> {
        // The empty key is the placeholder that a restore with `--bump-revision` leaves.
        if record.key.is_empty() {
            return Ok(());
        }

        let digest = digest_record(&record);
        if record.revision.main > self.events_after {
            self.events = self.events.wrapping_add(digest);
        }
        let key = digest_parts(&[&record.key]);
        if record.tombstone {
            self.keys.remove(&key);
        } else {
            self.keys.insert(key, digest);
        }
        Ok(())
    }
}

/// Visits all of the member's keys as of `revision`, where 0 means the current revision.
async fn scan_keys(
    client: &mut Client,
    revision: i64,
    mut visit: impl FnMut(&Record) + Send,
) -> Result<()> {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    let mut visit_put = |kv| visit(&to_record(Event { kv: Some(kv), ..Event::default() }, 0));
    cluster::scan(client, RangeRequest { revision, ..all }, &mut visit_put).await.map(drop)
}

/// Sums the digests of the member's events after revision `after`, up to and including `until`.
async fn digest_events(
    context: &Context,
    client: &Client,
    generation: GenerationId,
    after: i64,
    until: i64,
) -> Result<u128> {
    let mut sum = 0_u128;
    if after == until {
        return Ok(sum);
    }

    let mut watch =
        RevisionWatch::connect(context, client, generation.cluster_id, after + 1).await?;
    for expected in after + 1..=until {
        let received = context.clock.within(context.watch_timeout(), watch.next()).await;
        let received = received.ok_or_else(|| context.watch_stalled())??;
        if received.revision != expected {
            return Err(Error::OutOfOrder { expected, found: received.revision });
        }

        let changes = Changes::decode(&received.encoded[..]).expect("the watch encoded the events");
        for event in changes.events {
            sum = sum.wrapping_add(digest_record(&to_record(event, 0)));
        }
    }
    Ok(sum)
}

/// Digests the fields that a snapshot, a watch event and a range response all report.
fn digest_record(record: &Record) -> u128 {
    let revision = record.revision.main.to_be_bytes();
    if record.tombstone {
        return digest_parts(&[&record.key, &revision]);
    }

    let numbers = [record.create_revision, record.version, record.lease].map(i64::to_be_bytes);
    digest_parts(&[&record.key, &revision, numbers.as_flattened(), value_of(record)])
}

fn digest_parts(parts: &[&[u8]]) -> u128 {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    u128::from_be_bytes(*hash.finalize().first_chunk().expect("SHA-256 has 32 bytes"))
}
