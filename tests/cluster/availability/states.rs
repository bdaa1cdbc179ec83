//! Member behavior while starting, isolated, bootstrapped again, or shutting down
//! (`docs/reference/member-states.md`).

use crate::binary;
use crate::support::client::{channel, get_request, host, keys_with_prefix, with_timeout};
use crate::support::client::{kv, leader, put, put_request, status};
use crate::support::members::{add_member, start_three_members, wait_for_state};
use crate::support::timeouts::TIMEOUT;
use detcd_proto::etcdserverpb as pb;
use futures::StreamExt;
use harness::{Cluster, faults, grpc, http, http2, metrics, scratch_dir};
use pb::watch_client::WatchClient;
use prost::Message;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tonic::Code;

/// kubeadm starts every member with this flag.
const INITIAL_CORRUPT_CHECK: &str = "--feature-gates=InitialCorruptCheck=true";
const NO_WAIT: &str = "--wait-cluster-ready-timeout=1ms";

async fn assert_probe_passes(url: &str, path: &str) {
    let response = http::get_async(url, path).await;
    assert_eq!((response.status, response.body.as_str()), (200, "ok\n"), "{path}");
}

/// One of three members restarts alone. It passes only the liveness probe, and its state and
/// readiness errors say what it is waiting for.
#[tokio::test]
async fn member_started_without_quorum_rejects_clients_and_reports_why() {
    let (mut cluster, urls) = start_three_members(&[NO_WAIT]).await;
    for member in 0..3 {
        cluster.kill(member).unwrap();
    }

    let cases = [
        (&[][..], "catching-up", "is waiting to catch up with a leader"),
        (&[INITIAL_CORRUPT_CHECK][..], "verifying", "is waiting for its peers to verify its data"),
    ];
    for (flags, name, reason) in cases {
        cluster.kill(0).unwrap();
        cluster.spawn_with(0, flags).unwrap();
        let url = &urls[0];
        wait_for_state(url, name).await;

        // The server sends no response, so a client with several endpoints fails over.
        let rejected = status(url).await.expect_err("gRPC connection should be rejected");
        assert!(!rejected.message().contains("etcdserver"), "{rejected:?}");
        http::Request::post(url, "/v3/kv/range").send_async().await.expect_err("no response");

        assert_probe_passes(url, "/livez").await;
        for path in ["/readyz", "/health", "/health?serializable=true"] {
            let http::Response { status: code, body: text, .. } = http::get_async(url, path).await;
            assert!(code == 503 && text.contains(reason), "{path}: {code} {text}");
            assert!(!text.contains("data_corruption failed"), "{text}");
        }

        let page = metrics::scrape_async(url).await.unwrap();
        assert_eq!(page.value(&format!("detcd_member_state{{state=\"{name}\"}}")), Ok(1.0));
        assert_eq!(page.value("detcd_quarantined"), Ok(0.0));
    }

    cluster.spawn(1).unwrap();
    wait_for_state(&urls[0], "serving").await;
    put(&urls[0], "key", "value").await.expect("ready member should accept writes");
}

#[tokio::test]
async fn probes_respond_during_slow_startup() {
    let mut cluster = Cluster::prepare(&binary(), 1, &[]).unwrap();
    let dir = scratch_dir("starting").unwrap();
    let library = faults::library(&dir).unwrap();
    cluster.members[0].launcher = faults::launcher(&library, "SYNC_MS=60000");
    cluster.spawn(0).unwrap();

    let url = &cluster.members[0].client_url;
    wait_for_state(url, "starting").await;
    assert_probe_passes(url, "/livez").await;
    let http::Response { status: code, body: text, .. } = http::get_async(url, "/readyz").await;
    assert!(code == 503 && text.contains("is loading its data"), "{code} {text}");
    http::Request::post(url, "/v3/kv/range").send_async().await.expect_err("no response");

    cluster.terminate(0).unwrap();
    let status = cluster.wait_exit(0, TIMEOUT / 2).unwrap();
    assert!(status.is_some_and(|status| status.success()), "{:?}", cluster.log(0));
    std::fs::remove_dir_all(dir).unwrap();
}

/// Puts keys over one connection until a put fails, and returns the acknowledged keys.
async fn write_until_rejected(url: &str, client: usize) -> Vec<String> {
    let mut kv = kv(url);
    let mut written = Vec::new();
    loop {
        let key = format!("load/{client}/{}", written.len());
        match with_timeout(kv.put(put_request(&key, "value"))).await {
            Ok(_) => written.push(key),
            Err(status) => {
                assert!(!status.message().contains("etcdserver"), "{status:?}");
                return written;
            }
        }
    }
}

/// Stops a follower and then the leader under write load. Each must exit successfully, and the
/// stored keys must be exactly those that were acknowledged.
#[tokio::test]
async fn graceful_shutdown_completes_all_accepted_writes() {
    let (mut cluster, urls) = start_three_members(&[]).await;
    let first_leader = leader(&urls, TIMEOUT).await.unwrap();

    let mut acknowledged = BTreeSet::new();
    for (round, member) in [(first_leader + 1) % 3, first_leader].into_iter().enumerate() {
        let requests = futures::stream::pending::<pb::WatchRequest>();
        let watch = with_timeout(WatchClient::new(channel(&urls[member])).watch(requests)).await;

        let writers =
            (0..32).map(|client| write_until_rejected(&urls[member], 32 * round + client));
        // Send SIGTERM once this round has written 200 keys, while the writers continue.
        let stop = async {
            while keys_with_prefix(&urls[member], "load/").await.len() < acknowledged.len() + 200 {}
            cluster.terminate(member).unwrap();
        };
        let (written, ()) = futures::join!(futures::future::join_all(writers), stop);
        acknowledged.extend(written.into_iter().flatten());

        let ended = watch.unwrap().next().await.unwrap();
        assert_eq!(ended.expect_err("watch should fail").code(), Code::Unavailable);

        // Keep yielding: this test's connections close only while its runtime is running.
        let mut status = None;
        while status.is_none() {
            status = cluster.wait_exit(member, Duration::from_millis(10)).unwrap();
            tokio::task::yield_now().await;
        }
        assert!(status.is_some_and(|status| status.success()), "{status:?}");

        cluster.spawn(member).unwrap();
        cluster.wait_ready(member, TIMEOUT).unwrap();
        assert_eq!(keys_with_prefix(&urls[member], "load/").await, acknowledged);
    }
}

/// The whole response fits in the socket buffers, so the member has sent it long before the client
/// has read it. Like a gRPC library, the client sends window updates as it reads.
#[tokio::test]
async fn graceful_shutdown_waits_for_a_client_that_reads_slowly() {
    use http2::{DATA, END_HEADERS, END_STREAM, HEADERS, WINDOW_UPDATE, frame};
    const VALUE_BYTES: usize = 1_000_000;
    const BYTES_PER_MILLISECOND: usize = 300;
    const STREAM_WINDOW_16_MIB: &[u8] = &[0, 4, 1, 0, 0, 0];

    let mut cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let url = cluster.members[0].client_url.clone();
    put(&url, "key", &"v".repeat(VALUE_BYTES)).await.unwrap();

    let window_update = |bytes: usize| frame(WINDOW_UPDATE, 0, 0, &(bytes as u32).to_be_bytes());
    let request = [
        http2::preface_with(STREAM_WINDOW_16_MIB),
        window_update(16 << 20),
        frame(HEADERS, END_HEADERS, 1, &http2::grpc_headers("/etcdserverpb.KV/Range")),
        frame(DATA, END_STREAM, 1, &grpc::message(&get_request("key").encode_to_vec())),
    ];
    let mut socket = TcpStream::connect(host(&url)).await.unwrap();
    socket.write_all(&request.concat()).await.unwrap();
    let mut received = http2::read_frame_of(&mut socket, DATA).await.unwrap().len();
    cluster.terminate(0).unwrap();

    loop {
        let next = http2::read_frame(&mut socket).await;
        let next = next.unwrap_or_else(|error| panic!("{error} after {received} bytes"));
        if next.kind == HEADERS && next.flags & END_STREAM != 0 {
            break;
        }
        if next.kind == DATA && !next.payload.is_empty() {
            let bytes = next.payload.len();
            received += bytes;
            tokio::time::sleep(Duration::from_millis((bytes / BYTES_PER_MILLISECOND) as u64)).await;
            let sent = socket.write_all(&window_update(bytes)).await;
            sent.unwrap_or_else(|error| panic!("{error} after {received} bytes"));
        }
    }
    assert!(received > VALUE_BYTES, "{received}");

    drop(socket);
    assert!(cluster.wait_exit(0, TIMEOUT).unwrap().expect("member should exit").success());
}

#[tokio::test]
async fn rebootstrapped_member_halts_on_contact_with_the_original_cluster() {
    let mut cluster = Cluster::start(&binary(), 1, &[INITIAL_CORRUPT_CHECK]).unwrap();
    let first = cluster.members[0].client_url.clone();
    for others in [&[0][..], &[0, 1]] {
        let joiner = cluster.add().unwrap();
        add_member(&first, &cluster.members[joiner].peer_url, /* is_learner */ false).await;
        cluster.join(joiner, others).unwrap();
    }

    put(&first, "key/old", "value").await.unwrap();
    let second = cluster.members[1].client_url.clone();
    assert_eq!(keys_with_prefix(&second, "key/").await.len(), 1);

    // The first member loses its data while its peers are down, and bootstraps the cluster again.
    for member in 0..3 {
        cluster.kill(member).unwrap();
    }
    cluster.wipe(0).unwrap();
    cluster.spawn(0).unwrap();
    cluster.wait_ready(0, TIMEOUT).expect("member should bootstrap while its peers are down");
    put(&first, "key/new", "value").await.unwrap();
    for member in [1, 2] {
        cluster.spawn(member).unwrap();
    }

    let status = cluster.wait_exit(0, TIMEOUT).unwrap();
    let log = cluster.log(0).unwrap();
    assert_eq!(status.and_then(|status| status.code()), Some(6), "{log}");
    assert!(log.contains("its log lists it as the only voter"), "{log}");

    cluster.wait_ready(1, TIMEOUT).expect("remaining members should serve");
    assert_eq!(keys_with_prefix(&second, "key/").await, BTreeSet::from(["key/old".to_string()]));
}
