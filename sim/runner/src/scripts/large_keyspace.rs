//! Checks that no task of a member runs for long without yielding (the guarantee Responsive), even
//! with a large keyspace. 20,000 keys are written, watched from their first revision, read during
//! compactions, deleted in bulk, and compacted again. Each read must find all keys.
//!
//! The requests are made inside the leader's process, because encoding them would take most of the
//! check's CPU time.

use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::response_op::Response;
use detcd_proto::{Error, etcdserverpb as api};
use detcd_server::{Caller, Handle};
use detcd_state::auth::Identity;
use sim_check::guarantee::Guarantee;
use sim_plan::post_heal_check::PostHealCheck;
use sim_scenario::Cluster;
use sim_scenario::internals::Assertions;
use std::time::Duration;

/// The number of keys to write. It exceeds the number of records that a task may visit without
/// yielding, in the plans that suit this check.
const KEYS: usize = 20_000;
const KEYS_PER_TRANSACTION: usize = 128;
/// The number of read transactions that run concurrently with writes and compactions.
const TRANSACTIONS: usize = 3;
/// The number of range reads in a transaction. They take so long that a key can be overwritten, and
/// its old version compacted away, while the transaction runs.
const READS_PER_TRANSACTION: usize = 10;
/// The time for a watcher to read all history.
const CATCH_UP_TIME: Duration = Duration::from_secs(2);
/// The time for a compaction to remove everything.
const COMPACTION_TIME: Duration = Duration::from_secs(10);

/// Runs the workload on the leader, if the plan suits this check.
pub(super) async fn check(cluster: &Cluster) {
    let sim = cluster.internals();
    if !sim.plan().is_eligible_for(PostHealCheck::LargeKeyspace) {
        return;
    }
    let Some(leader) = cluster.current_leader() else { return };
    let Some(work) = sim.spawn_in_process(leader, run_workload) else { return };
    let Some(outcome) = work.await else { return };
    match outcome {
        // `KEYS` is a constant pattern: every read has found all keys.
        Ok(KEYS) => sim.event_log().reach("large keyspace"),
        Ok(found) => {
            let text = format!(
                "expected {KEYS} keys, but a read concurrent with compaction found {found}"
            );
            sim.event_log().fail(Guarantee::Linearizability, text);
        }
        Err(error) => cluster.note(format_args!("the large keyspace was rejected: {error}")),
    }
}

/// Writes, watches, reads and deletes the keys. Returns the minimum key count over all reads.
async fn run_workload(server: Handle) -> Result<usize, Error> {
    let caller = Caller::anonymous();
    let start_revision = server.status.header().revision + 1;
    let numbers: Vec<usize> = (0..KEYS).collect();
    for batch in numbers.chunks(KEYS_PER_TRANSACTION) {
        let success = batch
            .iter()
            .map(|number| api::RequestOp { request: Some(Request::RequestPut(put(*number, "v"))) })
            .collect();
        server.kv.txn(&caller, api::TxnRequest { success, ..Default::default() }).await?;
    }

    // This watch matches none of the keys, so it scans their history without ever having to wait
    // for its client.
    let mut watch = server.watch.open()?;
    let request =
        api::WatchCreateRequest { key: "filler".into(), start_revision, ..Default::default() };
    watch.create(&Identity::Anonymous, &request);
    watch.next().await;
    tokio::time::sleep(CATCH_UP_TIME).await;
    drop(watch);

    // Keep compacting away the version of the last key that the running read still needs.
    let reader = tokio::spawn(read_repeatedly(server.clone()));
    while !reader.is_finished() {
        server.kv.put(&caller, put(KEYS - 1, "w")).await?;
        let revision = server.status.header().revision;
        server.kv.compact(&caller, api::CompactionRequest { revision, physical: false }).await?;
    }
    let found = reader.await.expect("reader panicked")?;

    // `0` follows `/` in ASCII, so this range is the prefix `filler/`.
    let delete = api::DeleteRangeRequest {
        key: "filler/".into(),
        range_end: "filler0".into(),
        prev_kv: false,
    };
    server.kv.delete_range(&caller, delete).await?;
    let revision = server.status.header().revision;
    server.kv.compact(&caller, api::CompactionRequest { revision, physical: false }).await?;

    // A backup has to scan all the records that the compaction has not removed yet.
    let mut pieces = server.maintenance.backup(&caller).await?;
    while pieces.recv().await.is_some() {}
    tokio::time::sleep(COMPACTION_TIME).await;
    Ok(found)
}

/// A put of the key with this number.
fn put(number: usize, value: &'static str) -> api::PutRequest {
    let key = format!("filler/{number:05}").into();
    api::PutRequest { key, value: value.into(), ..Default::default() }
}

/// Reads all keys in several long transactions. Returns the minimum key count over all reads.
async fn read_repeatedly(server: Handle) -> Result<usize, Error> {
    let key = "filler/".into();
    let range_end = "filler0".into();
    let read = api::RangeRequest { key, range_end, serializable: true, ..Default::default() };
    let read = api::RequestOp { request: Some(Request::RequestRange(read)) };
    let success = vec![read; READS_PER_TRANSACTION];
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
