//! Tests three servers in one process, using the real runtime and in-memory disks.

use crate::fixture::Machine;
use detcd_config::url::Url;
use detcd_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
use detcd_server::{Caller, CheckpointOptions, Server, ServerConfig, serve_peers_for_tests};
use std::net::{SocketAddr, TcpListener};
use std::time::{Duration, Instant};

fn free_address() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.local_addr().unwrap()
}

/// Three machines with different seeds, so that their election timeouts differ.
fn three_machines() -> [Machine; 3] {
    [0, 1, 2].map(|seed| {
        let mut machine = Machine::with_real_clock();
        machine.env.seed = seed;
        machine
    })
}

/// Starts a cluster with one member on each machine.
async fn start_all(machines: &[Machine]) -> Vec<Server> {
    let addresses: Vec<SocketAddr> = machines.iter().map(|_| free_address()).collect();
    let cluster: Vec<_> = addresses
        .iter()
        .enumerate()
        .map(|(i, address)| (format!("m{i}"), vec![format!("http://{address}")]))
        .collect();

    let mut servers = Vec::new();
    for (i, address) in addresses.iter().enumerate() {
        let server = start(&machines[i], &format!("m{i}"), &cluster).await;
        tokio::spawn(serve_peers_for_tests(server.peer_service(), *address));
        servers.push(server);
    }

    for server in &servers {
        server.ready().await;
    }
    servers
}

async fn start(machine: &Machine, name: &str, cluster: &[(String, Vec<String>)]) -> Server {
    // Move every value from memory to disk soon.
    let checkpoints = CheckpointOptions { entries: 20, resident_bytes: 0, ..Default::default() };
    let mut config = ServerConfig { segment_bytes: 1 << 20, checkpoints, ..Default::default() };
    config.name = name.to_string();
    config.data_dir = format!("/{name}").into();
    config.initial_cluster = cluster.to_vec();
    config.advertise_client_urls = vec![Url::parse(&format!("http://{name}:2379")).unwrap()];
    machine.try_start(config).await.unwrap()
}

#[tokio::test]
async fn acknowledged_writes_are_visible_on_every_member() {
    let servers = start_all(&three_machines()).await;
    let caller = Caller::anonymous();

    for (i, server) in servers.iter().enumerate() {
        let put = PutRequest {
            key: format!("key{i}").into(),
            value: "value".into(),
            ..PutRequest::default()
        };
        let put = server.handle().kv.put(&caller, put).await.unwrap();
        assert_eq!(put.header.unwrap().revision, 2 + i as i64);

        for reader in &servers {
            let range = RangeRequest {
                key: "key".into(),
                range_end: "kez".into(),
                ..RangeRequest::default()
            };
            let range = reader.handle().kv.range(&caller, range).await.unwrap();
            assert_eq!(range.count, 1 + i as i64);
        }
    }

    // The three puts have led to revision 4.
    let hashes: Vec<_> = servers.iter().map(|s| s.handle().state.read().store.hash_kv(4)).collect();
    assert!(hashes.iter().all(|hash| hash.is_ok() && *hash == hashes[0]), "{hashes:?}");

    for server in servers {
        server.stop();
    }
}

/// Runs a future, and also returns the longest interval during which no other task could run.
async fn longest_gap<T>(work: impl Future<Output = T>) -> (T, Duration) {
    let mut work = std::pin::pin!(work);
    let mut last = Instant::now();
    let mut gap = Duration::ZERO;
    loop {
        let done = tokio::select! {
            biased;
            done = &mut work => Some(done),
            () = tokio::time::sleep(Duration::from_millis(5)) => None,
        };

        gap = gap.max(last.elapsed());
        last = Instant::now();
        if let Some(done) = done {
            return (done, gap);
        }
    }
}

/// A transaction that puts to `key` if it has the expected value, and returns the previous value.
fn swap(key: &str, expected: &str) -> TxnRequest {
    let put = PutRequest {
        key: key.to_string().into(),
        value: "swapped".into(),
        prev_kv: true,
        ..PutRequest::default()
    };
    TxnRequest {
        compare: vec![Compare {
            key: key.to_string().into(),
            target: CompareTarget::Value.into(),
            target_union: Some(TargetUnion::Value(expected.to_string().into())),
            ..Compare::default()
        }],
        success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
        ..TxnRequest::default()
    }
}

#[tokio::test]
async fn slow_disk_read_does_not_block_other_tasks() {
    const READ_DELAY: Duration = Duration::from_secs(2);
    // Large enough that two values rarely share a block.
    let value = "v".repeat(3000);
    let machines = three_machines();
    let servers = start_all(&machines).await;
    let caller = Caller::anonymous();

    for i in 0..40 {
        let key = format!("key{i}").into();
        let put = PutRequest { key, value: value.clone().into(), ..PutRequest::default() };
        servers[0].handle().kv.put(&caller, put).await.unwrap();
    }

    // Wait until the leader has all values only on its disk.
    let leader = servers.iter().find(|server| server.handle().status.view().is_leader);
    let leader = leader.unwrap().handle();
    leader.internals.checkpoints.wait_for(leader.status.view().applied).await;
    while leader.state.read().store.resident_bytes() > 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }

    let term = leader.status.view().term;
    for machine in &machines {
        machine.disk.delay_reads(READ_DELAY);
    }

    let range =
        RangeRequest { key: "key1".into(), range_end: "key2".into(), ..RangeRequest::default() };
    let started_at = Instant::now();
    let (read, gap) = longest_gap(leader.kv.range(&caller, range)).await;
    let read = read.expect("slow disk should not cause errors");
    // The range holds `key1`, and `key10` to `key19`.
    assert!(read.kvs.len() == 11 && read.kvs.iter().all(|kv| kv.value == value));
    assert!(gap < READ_DELAY / 4, "nothing else ran for {gap:?}");

    // An entry that depends on a value on disk waits for it, and its response contains the value.
    let (swapped, gap) = longest_gap(leader.kv.txn(&caller, swap("key30", &value))).await;
    let swapped = format!("{:?}", swapped.expect("slow disk should not cause errors"));
    assert!(swapped.contains("succeeded: true") && swapped.contains("prev_kv: Some"), "{swapped}");
    assert!(gap < READ_DELAY / 4, "nothing else ran for {gap:?}");
    assert!(started_at.elapsed() >= 2 * READ_DELAY, "the disk was not slow");

    // The leader kept sending heartbeats meanwhile.
    let view = leader.status.view();
    assert!(view.is_leader && view.term == term, "{view:?}");

    for server in servers {
        server.stop();
    }
}
