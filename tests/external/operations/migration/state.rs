//! Creates, summarizes and backs up the state to migrate.

use anyhow::Result;
use detcd_proto::etcdserverpb as pb;
use futures::{StreamExt, TryStreamExt};
use pb::auth_client::AuthClient;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;
use std::path::Path;
use std::time::Instant;
use tonic::transport::Channel;

/// The number of concurrent puts while the state is created.
const WRITERS: usize = 200;
pub(super) const NO_LEASE: i64 = 0;
const FIRST_LEASE: i64 = 71;
const SECOND_LEASE: i64 = 72;
/// A lease with no keys and an ID near the top of the range.
const EMPTY_LEASE: i64 = 1 << 62;

/// The properties that a migration must preserve.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Summary {
    hash: u32,
    revision: i64,
    compact_revision: i64,
    key_count: i64,
    leases: Vec<Lease>,
    /// The error for a read at a compacted revision.
    compacted_error: Option<String>,
}

impl Summary {
    /// Whether this is the state `before`, at a later revision only if it `has_jumped`.
    pub(super) fn continues(&self, before: &Summary, has_jumped: bool) -> bool {
        let is_revision_right = if has_jumped {
            self.revision > before.revision
        } else {
            self.revision == before.revision
        };
        is_revision_right && *self == Summary { revision: self.revision, ..before.clone() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Lease {
    granted_ttl: i64,
    key_count: usize,
}

/// Creates keys with history, deletes, large values, leases and users, and compacts in between.
pub(super) async fn create(channel: &Channel, key_count: u64) -> Result<()> {
    let mut leases = LeaseClient::new(channel.clone());
    for id in [FIRST_LEASE, SECOND_LEASE, EMPTY_LEASE] {
        leases.lease_grant(pb::LeaseGrantRequest { id, ttl: 5000 }).await?;
    }

    // Every key is put twice.
    futures::stream::iter(0..2 * key_count)
        .map(|number| write(channel, number, key_count))
        .buffer_unordered(WRITERS)
        .try_collect::<()>()
        .await?;
    let revision = put(channel, "large", &"x".repeat(1_000_000), NO_LEASE).await?;

    let compaction = pb::CompactionRequest { revision: revision / 2, physical: true };
    KvClient::new(channel.clone()).compact(compaction).await?;
    put(channel, "key 1", "behind the compaction", SECOND_LEASE).await?;

    let user = pb::AuthUserAddRequest {
        name: "somebody".to_string(),
        password: "secret".to_string(),
        ..Default::default()
    };
    AuthClient::new(channel.clone()).user_add(user).await?;
    Ok(())
}

/// Puts one key. Some keys get a lease, and some puts are followed by the delete of an older key.
async fn write(channel: &Channel, number: u64, key_count: u64) -> Result<()> {
    let lease = match number % 20 {
        0 => FIRST_LEASE,
        10 => SECOND_LEASE,
        _ => NO_LEASE,
    };
    let value = "v".repeat((number % 400) as usize);
    put(channel, &format!("key {}", number % key_count), &value, lease).await?;

    if number.is_multiple_of(50) {
        let key = format!("key {}", number / 3).into();
        let delete = pb::DeleteRangeRequest { key, ..Default::default() };
        KvClient::new(channel.clone()).delete_range(delete).await?;
    }
    Ok(())
}

/// Returns the new revision.
pub(super) async fn put(channel: &Channel, key: &str, value: &str, lease: i64) -> Result<i64> {
    let request = pb::PutRequest {
        key: key.to_string().into(),
        value: value.to_string().into(),
        lease,
        ..Default::default()
    };
    let response = KvClient::new(channel.clone()).put(request).await?.into_inner();
    Ok(response.header.map_or(0, |header| header.revision))
}

pub(super) async fn read_summary(channel: &Channel) -> Result<Summary> {
    let mut maintenance = MaintenanceClient::new(channel.clone());
    let hashed = maintenance.hash_kv(pb::HashKvRequest { revision: 0 }).await?.into_inner();

    let mut kv = KvClient::new(channel.clone());
    let count_all = pb::RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        count_only: true,
        ..Default::default()
    };
    let counted = kv.range(count_all.clone()).await?.into_inner();

    let too_old = pb::RangeRequest { revision: hashed.compact_revision - 1, ..count_all };
    let compacted_error = kv.range(too_old).await.err().map(|status| status.to_string());

    Ok(Summary {
        hash: hashed.hash,
        revision: counted.header.map_or(0, |header| header.revision),
        compact_revision: hashed.compact_revision,
        key_count: counted.count,
        leases: read_leases(channel).await?,
        compacted_error,
    })
}

async fn read_leases(channel: &Channel) -> Result<Vec<Lease>> {
    let mut client = LeaseClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    let listed = client.lease_leases(pb::LeaseLeasesRequest {}).await?.into_inner();

    let mut leases = Vec::new();
    for lease in listed.leases {
        let request = pb::LeaseTimeToLiveRequest { id: lease.id, keys: true };
        let response = client.lease_time_to_live(request).await?.into_inner();
        leases.push(Lease { granted_ttl: response.granted_ttl, key_count: response.keys.len() });
    }

    leases.sort_unstable();
    Ok(leases)
}

/// Writes a backup into a file.
pub(super) async fn save(channel: &Channel, file: &Path) -> Result<()> {
    let begin = Instant::now();
    let mut maintenance = MaintenanceClient::new(channel.clone());
    let mut stream = maintenance.snapshot(pb::SnapshotRequest {}).await?.into_inner();

    let mut bytes = Vec::new();
    while let Some(chunk) = stream.message().await? {
        bytes.extend_from_slice(&chunk.blob);
    }

    let size_mib = bytes.len() as f64 / f64::from(1 << 20);
    println!("  backup of {size_mib:.1} MiB in {:.1?}", begin.elapsed());
    Ok(std::fs::write(file, bytes)?)
}
