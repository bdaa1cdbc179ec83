//! Writes an ordinary snapshot of any archived revision.
//!
//! The history is read twice. The first pass finds the records to keep and their sizes, which are
//! needed to write the file's first pages. The second pass copies the records. Keys are held in
//! memory, but values are not.

use crate::archive::Archive;
use crate::auth;
use crate::error::{Error, Result};
use crate::format::Segment;
use crate::locate::RestoreTarget;
use crate::name::BaseName;
use crate::replay::{Replay, Visitor, value_of};
use bytes::Bytes;
use detcd_proto::leasepb::Lease;
use detcd_state::apply::buckets::{
    KEY, SmallBucket, put_record_head, put_record_tail, record_key, record_value_len,
};
use detcd_state::mvcc::{Record, RecordRef, Revision};
use detcd_storage::BackupFile;
use detcd_storage::bbolt::{Payload, Plan, Writer};
use futures::future::BoxFuture;
use prost::Message;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// The TTL given to a restored lease that expired or was revoked before the archiver could look up
/// its TTL.
pub const FALLBACK_TTL_SECS: i64 = 60;
/// The output is written in multiples of this size.
const CHUNK_BYTES: usize = 1 << 20;

/// Receives the bytes of a snapshot, in order.
type Output<'a> = &'a mut (dyn FnMut(&[u8]) -> io::Result<()> + Send);

/// A summary of a restored snapshot.
#[derive(Clone, Debug)]
pub struct Restored {
    /// The base that the restore started from, which supplies the users and roles.
    pub base: BaseName,
    /// Users or roles are known to have changed between the base and the restored moment.
    pub has_stale_users: bool,
    /// Authentication is disabled in the snapshot, but was enabled at the restored moment or when
    /// the cluster was last archived.
    pub disables_auth: bool,
    /// The number of keys.
    pub key_count: usize,
    /// The number of leases attached to these keys.
    pub lease_count: usize,
    /// The leases that were assigned [`FALLBACK_TTL_SECS`].
    pub leases_without_ttl: Vec<i64>,
}

impl Archive {
    /// Streams a snapshot of `target` to `output`. Both detcd and etcd can restore it.
    ///
    /// The snapshot contains the exact keys, their leases at full TTL, the base's users, and no
    /// alarms. It is compacted at its own revision, because a day of history may exceed any quota.
    /// Check [`Restored::disables_auth`] before using it.
    ///
    /// # Errors
    ///
    /// Fails if a required file is missing or damaged, or on an I/O error. The output must then be
    /// discarded.
    pub fn restore<'a>(
        &'a self,
        target: &'a RestoreTarget,
        output: Output<'a>,
    ) -> BoxFuture<'a, Result<Restored>> {
        Box::pin(async move {
            let replay = Replay::open(self, target).await?;
            write_snapshot(&replay, target.revision, output).await
        })
    }
}

/// Writes a snapshot that is compacted at `compact_revision` (0: not at all).
pub(crate) async fn write_snapshot(
    replay: &Replay<'_>,
    compact_revision: i64,
    output: Output<'_>,
) -> Result<Restored> {
    let decoded = replay.snapshot.decode().await?;
    let mut index = Index {
        compact_revision,
        base_revision: replay.base.revision,
        last_revision: replay.target.revision,
        ttls: decoded.leases.iter().map(|lease| (lease.id, lease.ttl)).collect(),
        ..Index::default()
    };
    replay.run("revisions read", &mut index).await?;
    index.find_pending_ttls(replay).await?;

    let leases: BTreeSet<i64> = index.lease_by_key.values().copied().collect();
    let mut buckets = small_buckets(&replay.snapshot, compact_revision).await?;
    buckets.push(lease_bucket(&leases, &index.ttls));
    let restored = Restored {
        base: replay.base,
        has_stale_users: auth::has_stale_users(replay).await?,
        disables_auth: !auth::is_enabled(&decoded.auth) && auth::was_enabled(replay).await?,
        // The empty key is the placeholder that a restore with `--bump-revision` leaves.
        key_count: index.live.keys().filter(|key| !key.is_empty()).count(),
        lease_count: leases.len(),
        leases_without_ttl: leases.into_iter().filter(|id| !index.ttls.contains_key(id)).collect(),
    };

    let mut kept = index.history;
    kept.extend(index.live.into_values());
    kept.sort_unstable_by_key(|slot| slot.revision);

    let mut writer = Writer::writing(plan(&kept, &buckets));
    writer.begin(KEY);
    let mut copier = Copier { remaining: &kept, writer, hash: Sha256::new(), output };
    replay.run("revisions written", &mut copier).await?;
    copier.finish(&buckets)?;
    Ok(restored)
}

/// A record that goes into the snapshot.
struct Slot {
    revision: Revision,
    tombstone: bool,
    encoded_bytes: usize,
}

/// The first pass, which determines the records to keep and their sizes.
#[derive(Default)]
struct Index {
    compact_revision: i64,
    base_revision: i64,
    last_revision: i64,
    /// The keys that exist at the compact revision.
    live: BTreeMap<Vec<u8>, Slot>,
    /// The other records that the compaction keeps.
    history: Vec<Slot>,
    lease_by_key: BTreeMap<Vec<u8>, i64>,
    /// TTLs in seconds, keyed by lease ID.
    ttls: BTreeMap<i64, i64>,
    /// Whether the last segment read still awaits the TTL of a lease used up to `last_revision`.
    has_pending_ttls: bool,
}

impl Index {
    /// Reads past the restored revision to find TTLs that the archiver recorded later.
    async fn find_pending_ttls(&mut self, replay: &Replay<'_>) -> Result<()> {
        let Some(last_read) = replay.segments.last() else { return Ok(()) };
        for name in &replay.target.generation.segments {
            if self.has_pending_ttls && name.to > last_read.to {
                match replay.archive.read_covering(*name).await {
                    Ok((_, segment)) => self.segment(&segment),
                    // Later damage must not prevent this restore, which reports the unknown TTLs.
                    Err(error) if error.is_corruption() => break,
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }
}

impl Visitor for Index {
    fn record(&mut self, record: Record) -> Result<()> {
        if record.lease == 0 {
            self.lease_by_key.remove(&record.key[..]);
        } else {
            self.lease_by_key.insert(record.key.to_vec(), record.lease);
        }

        let Record { revision, tombstone, .. } = record;
        let slot = Slot { revision, tombstone, encoded_bytes: record_value_len(&borrow(&record)) };
        if revision.main > self.compact_revision {
            self.history.push(slot);
        } else if tombstone {
            self.live.remove(&record.key[..]);
            // Keep tombstones at the compact revision, as etcd does, because its tools derive a
            // snapshot's revision from the last record.
            if revision.main == self.compact_revision {
                self.history.push(slot);
            }
        } else {
            self.live.insert(record.key.to_vec(), slot);
        }
        Ok(())
    }

    fn segment(&mut self, segment: &Segment) {
        for lease in segment.leases.iter().filter(|lease| lease.revision <= self.last_revision) {
            // A lease ID may be reused with another TTL, so a use after the base overrides the
            // base's TTL. An earlier use only fills in a lease that the base lacks.
            if lease.revision > self.base_revision || !self.ttls.contains_key(&lease.id) {
                self.ttls.insert(lease.id, lease.ttl_secs);
            }
        }
        self.has_pending_ttls =
            segment.pending_leases.iter().any(|lease| lease.revision <= self.last_revision);
    }
}

/// The second pass, which copies the selected records into the snapshot.
struct Copier<'a> {
    remaining: &'a [Slot],
    writer: Writer,
    hash: Sha256,
    output: Output<'a>,
}

impl Copier<'_> {
    /// Outputs the buffered bytes, rounded down to a multiple of `multiple_of_bytes`.
    fn flush(&mut self, multiple_of_bytes: usize) -> Result<()> {
        let chunk = self.writer.take(multiple_of_bytes);
        if chunk.is_empty() {
            return Ok(());
        }
        self.hash.update(&chunk);
        (self.output)(&chunk).map_err(Error::Output)
    }

    /// Writes the remaining buckets, followed by the SHA-256 checksum that ends an etcd snapshot.
    fn finish(mut self, buckets: &[SmallBucket]) -> Result<()> {
        assert_eq!(self.remaining.len(), 0, "both passes read the same records");
        finish_database(&mut self.writer, buckets);
        self.flush(1)?;
        (self.output)(&self.hash.finalize()).map_err(Error::Output)
    }
}

impl Visitor for Copier<'_> {
    fn record(&mut self, record: Record) -> Result<()> {
        // Both passes see the records in the same order, so skip all but the next selected one.
        if self.remaining.first().is_none_or(|next| next.revision != record.revision) {
            return Ok(());
        }
        self.remaining = &self.remaining[1..];

        let mut head = Vec::new();
        put_record_head(&borrow(&record), &mut head);
        let mut tail = Vec::new();
        put_record_tail(record.lease, &mut tail);

        let (key, length) = record_key(record.revision, record.tombstone);
        self.writer.push(&key[..length], Payload::Parts(&[&head, value_of(&record), &tail]));
        self.flush(CHUNK_BYTES)
    }
}

/// Computes the file's page layout from the record sizes alone.
fn plan(kept: &[Slot], buckets: &[SmallBucket]) -> Plan {
    let mut planner = Writer::planning();
    planner.begin(KEY);
    for slot in kept {
        let (key, length) = record_key(slot.revision, slot.tombstone);
        planner.push(&key[..length], Payload::Length(slot.encoded_bytes));
    }
    finish_database(&mut planner, buckets)
}

/// Ends the `key` bucket and writes the remaining buckets.
fn finish_database(writer: &mut Writer, buckets: &[SmallBucket]) -> Plan {
    writer.end();
    for bucket in buckets {
        writer.begin(bucket.name);
        for (key, value) in &bucket.items {
            writer.push(key, Payload::Parts(&[value]));
        }
        writer.end();
    }
    writer.finish()
}

/// Builds all buckets except `key` and `lease`. Like detcd's own snapshots, they use the etcd 3.5
/// layout, which later releases accept.
async fn small_buckets(base: &BackupFile, compact_revision: i64) -> Result<Vec<SmallBucket>> {
    let mut meta = base.items("meta").await?;
    meta.retain(|(key, _)| key == "confState" || key == "consistent_index" || key == "term");
    if compact_revision > 0 {
        let (revision, length) = record_key(Revision::new(compact_revision, 0), false);
        for key in ["finishedCompactRev", "scheduledCompactRev"] {
            meta.push((key.into(), Bytes::copy_from_slice(&revision[..length])));
        }
    }
    meta.sort();

    let mut buckets = vec![
        SmallBucket { name: "meta", items: meta },
        SmallBucket { name: "alarm", items: Vec::new() },
        SmallBucket { name: "cluster", items: vec![("clusterVersion".into(), "3.5.0".into())] },
    ];
    for name in ["auth", "authRoles", "authUsers", "members", "members_removed"] {
        buckets.push(SmallBucket { name, items: base.items(name).await? });
    }
    Ok(buckets)
}

fn lease_bucket(ids: &BTreeSet<i64>, ttls: &BTreeMap<i64, i64>) -> SmallBucket {
    let mut items = Vec::new();
    for &id in ids {
        let ttl = ttls.get(&id).copied().unwrap_or(FALLBACK_TTL_SECS);
        let lease = Lease { id, ttl, remaining_ttl: 0 };
        items.push((Bytes::copy_from_slice(&id.to_be_bytes()), lease.encode_to_vec().into()));
    }

    // Negative IDs sort last in byte order.
    items.sort();
    SmallBucket { name: "lease", items }
}

fn borrow(record: &Record) -> RecordRef<'_> {
    RecordRef {
        revision: record.revision,
        tombstone: record.tombstone,
        key: &record.key,
        create_revision: record.create_revision,
        version: record.version,
        lease: record.lease,
        value: &record.value,
    }
}
