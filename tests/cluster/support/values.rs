//! Writes and checks large values, and frees their space again.

use super::client::{channel, get_request, kv, wait_writable, with_timeout};
use super::timeouts::LONG_TIMEOUT;
use detcd_proto::etcdserverpb as pb;
use harness::{Cluster, eventually_async};
use pb::maintenance_client::MaintenanceClient;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use std::ops::Range;
use tonic::Status;

/// The size of each value that [`put_values`] writes.
pub(crate) const VALUE_BYTES: u64 = 256 << 10;

/// The value of key `number`. It can't be compressed.
fn value(number: u64) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES as usize];
    SmallRng::seed_from_u64(number).fill_bytes(&mut value);
    value
}

/// The key of value `number`.
fn value_key(number: u64) -> String {
    format!("value/{number:05}")
}

/// Writes these values, up to the first put that fails.
pub(crate) async fn put_values(url: &str, numbers: Range<u64>) -> Result<(), Status> {
    let mut client = kv(url);
    for number in numbers {
        let key = value_key(number).into();
        let value = value(number).into();
        with_timeout(client.put(pb::PutRequest { key, value, ..Default::default() })).await?;
    }
    Ok(())
}

/// Verifies these values on one member. Failed reads are retried, but a wrong value fails the test.
pub(crate) async fn check_values(url: &str, numbers: impl Iterator<Item = u64>) {
    for number in numbers {
        let is_right = || async {
            let Ok(read) = with_timeout(kv(url).range(get_request(&value_key(number)))).await
            else {
                return false;
            };
            assert!(read.kvs.len() == 1 && read.kvs[0].value == value(number), "value {number}");
            true
        };
        eventually_async(LONG_TIMEOUT, "the read succeeds", is_right).await;
    }
}

/// Compacts the history, without waiting for the space to be free.
pub(crate) async fn compact(url: &str, revision: i64) {
    let compaction = pb::CompactionRequest { revision, physical: false };
    with_timeout(kv(url).compact(compaction)).await.expect("compaction should succeed");
}

/// Returns when the member has taken a checkpoint and has freed the space of compacted data.
pub(crate) async fn defragment(url: &str) {
    let mut client = MaintenanceClient::new(channel(url));
    let done =
        tokio::time::timeout(LONG_TIMEOUT, client.defragment(pb::DefragmentRequest {})).await;
    done.expect("timed out").unwrap();
}

/// How many values [`fill_data_files`] writes.
pub(crate) const DATA_FILE_VALUES: u64 = 12;

/// Writes [`DATA_FILE_VALUES`] values, and leaves them only in the data files of `member`. Returns
/// the URL of that member.
pub(crate) async fn fill_data_files(cluster: &Cluster, member: usize) -> String {
    let url = cluster.endpoints().remove(member);
    assert!(wait_writable(&url, LONG_TIMEOUT).await, "cluster should accept writes");
    put_values(&url, 0..DATA_FILE_VALUES).await.unwrap();
    defragment(&url).await;
    url
}

/// Deletes every key, and returns the revision of the deletion.
pub(crate) async fn delete_all(url: &str) -> i64 {
    let request = pb::DeleteRangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        ..Default::default()
    };
    let deleted = with_timeout(kv(url).delete_range(request)).await.expect("delete should succeed");
    deleted.header.unwrap().revision
}
