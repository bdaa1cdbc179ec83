//! At the end of a few runs, one member gets so much to do that work without a limit would hold it
//! up: 20,000 keys are written, watched from their beginning, read while they are compacted,
//! deleted at once, and compacted again. The checker of Responsive looks at each step, and each
//! read must find all keys.
//!
//! These requests are not in the history of the clients, which is checked without them.

use crate::checker::{Guarantee, Violation};
use crate::post_heal_check::PostHealCheck;
use crate::world::harness::cluster::Cluster;
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::response_op::Response;
use detcd_proto::{Error, etcdserverpb as api};
use detcd_server::{Caller, Handle};
use detcd_state::auth::Identity;
use futures::future::OptionFuture;
use std::time::Duration;

/// More than a member may look at without yielding, if the plan's steps are short.
const KEYS: usize = 20_000;
const KEYS_A_TRANSACTION: usize = 128;
/// How often the keys are read while others write and compact: by a few long transactions. The time
/// of each must be enough for a write, its compaction, and the removal of what that write ended.
const TRANSACTIONS: usize = 3;
const READS_A_TRANSACTION: usize = 10;
/// The time for a watcher to read all history.
const CAUGHT_UP: Duration = Duration::from_secs(2);
/// The time for a compaction to remove everything.
const SWEPT: Duration = Duration::from_secs(10);

/// Loads the leader, if the steps of the run are short.
pub(crate) async fn run(cluster: &Cluster) {
    if !cluster.plan().suits(PostHealCheck::LargeKeyspace) || cluster.event_log().is_broken() {
        return;
    }
    let leader = {
        let event_log = cluster.event_log().lock();
        (0..cluster.members())
            .find(|member| event_log.members[*member].up && event_log.members[*member].leads)
    };

    // Only what runs in the member's process takes its time.
    let work = leader.and_then(|leader| cluster.within(leader, load_keys));
    let Some(outcome) = OptionFuture::from(work).await.flatten() else { return };
    match outcome {
        Ok(KEYS) => cluster.event_log().reach("large keyspace"),
        Ok(found) => {
            let text =
                format!("{KEYS} keys are there, and a read beside compactions found {found}");
            let at = Some(cluster.event_log().now());
            cluster.event_log().violated(Violation::new(Guarantee::Linearizability, at, text));
        }
        Err(error) => {
            cluster.event_log().line(format_args!("the large keyspace was refused: {error}"))
        }
    }
}

/// Returns the lowest number of keys that a read has found.
async fn load_keys(server: Handle) -> Result<usize, Error> {
    let caller = Caller::anonymous();
    let begun = server.status.header().revision + 1;
    let all = (0..KEYS).collect::<Vec<_>>();
    for keys in all.chunks(KEYS_A_TRANSACTION) {
        let put = |number: &usize| {
            let key = format!("filler/{number:05}").into();
            let put = api::PutRequest { key, value: "v".into(), ..Default::default() };
            api::RequestOp { request: Some(Request::RequestPut(put)) }
        };
        let success = keys.iter().map(put).collect();
        server.kv.txn(&caller, api::TxnRequest { success, ..Default::default() }).await?;
    }
    // It wants none of the keys, so it reads all of them without a pause for its client.
    let mut watch = server.watch.open()?;
    let request = api::WatchCreateRequest {
        key: "filler".into(),
        start_revision: begun,
        ..Default::default()
    };
    watch.create(&Identity::Anonymous, &request);
    watch.next().await;
    tokio::time::sleep(CAUGHT_UP).await;
    drop(watch);
    let reader = tokio::spawn(read_again(server.clone()));
    while !reader.is_finished() {
        let last = format!("filler/{:05}", KEYS - 1).into();
        let put = api::PutRequest { key: last, value: "w".into(), ..Default::default() };
        server.kv.put(&caller, put).await?;
        let revision = server.status.header().revision;
        server.kv.compact(&caller, api::CompactionRequest { revision, physical: false }).await?;
    }
    let found = reader.await.expect("the reader does not panic")?;
    let (key, range_end) = ("filler/".into(), "filler0".into());
    let delete = api::DeleteRangeRequest { key, range_end, prev_kv: false };
    server.kv.delete_range(&caller, delete).await?;
    let revision = server.status.header().revision;
    server.kv.compact(&caller, api::CompactionRequest { revision, physical: false }).await?;
    // A backup passes everything that the compaction has not removed yet.
    let mut pieces = server.maintenance.backup(&caller).await?;
    while pieces.recv().await.is_some() {}
    tokio::time::sleep(SWEPT).await;
    Ok(found)
}

/// Returns the lowest number of keys that a read has found.
async fn read_again(server: Handle) -> Result<usize, Error> {
    let (key, range_end) = ("filler/".into(), "filler0".into());
    let read = api::RangeRequest { key, range_end, serializable: true, ..Default::default() };
    let read = api::RequestOp { request: Some(Request::RequestRange(read)) };
    let success = vec![read; READS_A_TRANSACTION];
    let request = api::TxnRequest { success, ..Default::default() };
    let mut found = KEYS;
    for _ in 0..TRANSACTIONS {
        let reply = server.kv.txn(&Caller::anonymous(), request.clone()).await?;
        for response in reply.responses {
            let Some(Response::ResponseRange(range)) = response.response else { return Ok(0) };
            found = found.min(range.kvs.len());
        }
    }
    Ok(found)
}
