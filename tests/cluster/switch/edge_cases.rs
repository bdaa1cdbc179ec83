//! Unusual requests, leases and topologies during a switch.

use super::calls::{delete, grant, put, puts, ttl, txn};
use super::pair::{Pair, switched};
use crate::support::client::{get_request, put_request};
use crate::support::members::move_leader;
use crate::support::timeouts::LONG_TIMEOUT;
use detcd_client::{Client, Config};
use detcd_proto::etcdserverpb as pb;
use detcd_proto::etcdserverpb::request_op::Request;
use harness::eventually_async;
use std::time::Duration;

fn deletes(key: &'static str, range_end: &'static str) -> Request {
    let key = key.into();
    let range_end = range_end.into();
    Request::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: false })
}

#[tokio::test]
async fn a_deletion_of_more_bytes_than_one_request_has_is_written_back() {
    let (pair, mut client) = switched().await;
    for prefix in ["g", "gg"] {
        client.call(puts(&format!("{prefix}{}", "v".repeat(17_000)), 50)).await.expect("puts");
    }

    delete(&mut client, "g", "h").await;
    pair.must("back").await;
}

#[tokio::test]
async fn a_put_within_a_delete_to_the_last_key_is_served_and_goes_back_the_slow_way() {
    let (mut pair, mut client) = switched().await;
    let put_y = Request::RequestPut(put_request("y", "v"));

    client.call(txn([put_y.clone(), deletes("y", "\0")])).await.expect("etcd accepts it too");
    assert_eq!(client.call(get_request("y", false)).await.expect("a read").count, 0);

    for key in ["a", "b", "x", "y", "z"] {
        put(&mut client, key, 0).await;
    }
    let replace = txn([deletes("x", "\0"), deletes("a", ""), put_y]);
    client.call(replace).await.expect("etcd accepts it too");
    pair.refuses("back", "--snapshot").await;
    pair.refuses("back --snapshot=absent/", "names a directory").await;
    pair.go_back_slowly().await;

    let all = pb::RangeRequest { range_end: "\0".into(), ..get_request("a", false) };
    let mut source = pair.client(pair.source.endpoints()).await;
    let found = source.call(all).await.expect("a read").kvs;
    let versions: Vec<_> = found.into_iter().map(|kv| (kv.key, kv.version)).collect();
    assert_eq!(versions, [("b".into(), 1), ("y".into(), 1)]);
}

#[tokio::test]
async fn leases_with_negative_ids_are_taken_over_and_written_back() {
    harness::binary("detcdctl");
    let mut pair = Pair::new(1);
    let mut source = pair.client(pair.source.endpoints()).await;
    grant(&mut source, -1, 600).await;
    put(&mut source, "a", -1).await;
    pair.follow().await;
    pair.must("switch").await;

    let mut client = pair.client(pair.public.clone()).await;
    assert_eq!(ttl(&mut client, -1).await, 600);
    client.call(pb::LeaseRevokeRequest { id: -1 }).await.expect("a revocation");
    assert_eq!(client.call(get_request("a", false)).await.expect("a read").count, 0);

    grant(&mut client, i64::MIN, 700).await;
    put(&mut client, "b", i64::MIN).await;
    pair.must("back").await;
    assert_eq!(ttl(&mut source, i64::MIN).await, 700);
}

#[tokio::test]
async fn a_lease_that_is_granted_again_has_its_new_ttl_on_the_source() {
    let (mut pair, mut client) = switched().await;
    for (id, first) in [(7, 3600), (8, 400)] {
        grant(&mut client, id, first).await;
        let revision = put(&mut client, &format!("k{id}"), id).await;
        pair.until("the write-back", |state, _| state.written == revision).await;
    }

    pair.source.kill(0).expect("a kill");
    for (id, second) in [(7, 400), (8, 3600)] {
        client.call(pb::LeaseRevokeRequest { id }).await.expect("a revocation");
        grant(&mut client, id, second).await;
        put(&mut client, &format!("k{id}"), id).await;
    }

    pair.start_source(0);
    if pair.migrate("back").await.is_err() {
        pair.go_back_slowly().await;
    }

    let mut client = pair.client(pair.source.endpoints()).await;
    assert_eq!([ttl(&mut client, 7).await, ttl(&mut client, 8).await], [400, 3600]);
}

#[tokio::test]
async fn a_source_that_was_stopped_for_good_gets_no_client_from_a_new_copy() {
    let (mut pair, mut client) = switched().await;
    put(&mut client, "a", 0).await;
    assert!(pair.must("finish").await.contains("over"));
    pair.until("the alarm", |state, _| state.is_fenced).await;

    pair.copy.kill(0).expect("a kill");
    pair.copy.wipe(0).expect("no data");
    pair.start_copy(0);
    pair.until("a reason", |state, _| state.problem.contains("CORRUPT")).await;

    let front =
        Config { command_timeout: Duration::from_secs(3), ..pair.config(pair.public.clone()) };
    assert!(Client::connect(front).await.is_err());
}

#[tokio::test]
async fn a_cluster_with_data_of_its_own_refuses_to_follow() {
    let mut pair = Pair::new(1);
    pair.copy.spawn(0).expect("a process");
    put(&mut pair.client(pair.copy.endpoints()).await, "a", 0).await;

    pair.copy.kill(0).expect("a kill");
    pair.start_copy(0);

    let log = || pair.copy.log(0).expect("it has a log");
    eventually_async(LONG_TIMEOUT, "a refusal", async || log().contains("data of its own")).await;
}

#[tokio::test]
async fn a_member_that_reaches_the_source_takes_the_lead_from_one_that_does_not() {
    harness::binary("detcdctl");
    let mut pair = Pair::new(3);
    for member in 0..3 {
        pair.flags = vec![format!("--follow={}", pair.source.endpoints()[member])];
        pair.start_copy(member);
    }

    pair.until("a copy", |state, _| !state.is_importing).await;
    for member in 0..3 {
        pair.copy.wait_ready(member, LONG_TIMEOUT).expect("ready");
    }

    move_leader(&pair.source.endpoints(), 1).await;
    move_leader(&pair.copy.endpoints(), 0).await;
    pair.source.kill(0).expect("a kill");

    let mut source = pair.client(pair.source.endpoints()[1..].to_vec()).await;
    let revision = put(&mut source, "a", 0).await;
    pair.until("the put", |_, status| status.revision == revision).await;
    let read = pair.client(pair.copy.endpoints()).await.call(get_request("a", false)).await;
    assert_eq!(read.expect("a read").count, 1);
}
