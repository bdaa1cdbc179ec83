//! Each test floods a member in a different way. Throughout, a well-behaved ("quiet") client must
//! be served, the leader must not change, and the member must stay below its memory limit.

use super::greedy::{
    self, REPEATED_HEADERS, connect, flood_size, indexed_headers, open_http2, send,
};
use super::target::{Target, WAIT, with_few_descriptors, with_token};
use crate::binary;
use crate::support::auth::{PASSWORD, enable_auth};
use crate::support::client::{
    channel, get_request, kv, leader, put, put_request, serializable_get, status, with_timeout,
};
use crate::support::timeouts::TIMEOUT;
use bytes::Bytes;
use detcd_proto::etcdserverpb as pb;
use detcd_proto::etcdserverpb::auth_client::AuthClient;
use detcd_proto::etcdserverpb::kv_client::KvClient;
use detcd_proto::etcdserverpb::watch_client::WatchClient;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use futures::future::join_all;
use futures::{StreamExt, stream};
use harness::certificates::Certificates;
use harness::http2::{
    CANCEL, DATA, END_HEADERS, END_STREAM, HEADERS, RST_STREAM, WINDOW_UPDATE, data_frames, frame,
    get_headers,
};
use harness::{Cluster, grpc, http, metrics, retry_async, usage};
use http_body_util::Full;
use hyper::client::conn::http2::handshake;
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::io::Write;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tonic::{Code, Request, Status};

/// Sends all but the last byte of a long JSON request.
async fn send_unfinished_json(url: &str) -> TcpStream {
    let mut stream = connect(url).await;
    let mut request = http::Request::post(url, "/v3/kv/put").body(" ".repeat(4_000_001)).encode();
    request.pop();

    // The write may time out, because the server does not read most of these requests.
    let _unread = timeout(Duration::from_secs(2), stream.write_all(&request)).await;
    stream
}

/// The flood sends many large JSON and gRPC puts, each without its last few bytes.
#[tokio::test]
async fn incomplete_requests_do_not_block_other_clients() {
    let target = Target::start(&[]).await;

    // Build the frames up front: this is slow, and the quiet client shares the thread.
    let body = grpc::message(&vec![0; 1 << 20]);
    let put = |id| {
        [
            frame(HEADERS, END_HEADERS, id, &indexed_headers("KV/Put")),
            data_frames(id, &body[..1 << 20]),
        ]
        .concat()
    };
    let frames = Vec::from_iter((0..flood_size(20, 600)).map(|n| put(2 * n + 3))).concat();

    let puts =
        async |completes_call| send(open_http2(&target.url, completes_call).await, &frames).await;
    let flood = async {
        let json =
            join_all((0..flood_size(17, 100)).map(|_| send_unfinished_json(&target.url))).await;
        let from_unauthenticated = puts(/* completes_call */ false).await;
        let from_established = puts(/* completes_call */ true).await;
        (json, from_unauthenticated, from_established)
    };
    let _open = target.serves_during(flood).await;
}

/// The flood opens 40,000 streams on each of two connections. The metrics and the log must name the
/// client that was limited.
#[tokio::test]
async fn bodyless_request_flood_is_limited_and_attributed_to_its_client() {
    let target = Target::start(&[]).await;

    let mut frames = frame(HEADERS, END_HEADERS, 3, &indexed_headers("KV/Put"));
    frames
        .extend((2..40_000).flat_map(|n| frame(HEADERS, END_HEADERS, 2 * n + 1, REPEATED_HEADERS)));

    let calls =
        async |completes_call| send(open_http2(&target.url, completes_call).await, &frames).await;
    let flood = async {
        let from_unauthenticated = calls(/* completes_call */ false).await;
        let from_established = calls(/* completes_call */ true).await;
        (from_unauthenticated, from_established)
    };
    let _open = target.serves_during(flood).await;

    target.wait_for_metric("detcd_client_bytes{client=\"address:127.0.0.2\"}").await;
    target
        .wait_for_metric(
            "detcd_client_limited{action=\"evicted\",client=\"unauthenticated:127.0.0.2\"}",
        )
        .await;
    target
        .wait_for_metric("detcd_client_limited{action=\"rejected\",client=\"address:127.0.0.2\"}")
        .await;

    let log = target.cluster.log(target.member).unwrap();
    assert!(log.contains("\"client\":\"unauthenticated:127.0.0.2\""), "{log}");
}

#[tokio::test]
async fn idle_connections_do_not_block_probes_or_clients() {
    let target = Target::start(&[]).await;
    let silent = async |url| join_all((0..flood_size(400, 3000)).map(|_| connect(url))).await;
    let flood = async { (silent(&target.metrics_url).await, silent(&target.url).await) };
    let _open = target.serves_during(flood).await;
}

#[tokio::test]
async fn idle_connections_to_the_peer_port_do_not_block_peers() {
    let certificates = Certificates::new().unwrap();
    let flags = certificates.peer_flags();
    let more = ["--peer-client-cert-auth", "--heartbeat-interval=300", "--election-timeout=3000"];
    let flags: Vec<&str> = flags.iter().map(String::as_str).chain(more).collect();

    let mut cluster = Cluster::prepare(&binary(), 3, &flags).unwrap();
    for member in &mut cluster.members {
        member.peer_url = member.peer_url.replace("http:", "https:");
        member.launcher = with_few_descriptors();
    }

    let urls = cluster.endpoints();
    cluster.spawn(0).unwrap();
    cluster.spawn(1).unwrap();
    leader(&urls[..2], TIMEOUT).await.unwrap();

    // Reconnect whenever the member closes a connection.
    let keep_silent = async |url: String| {
        loop {
            greedy::read_until_frame(&mut connect(&url).await, DATA).await;
            sleep(Duration::from_millis(200)).await;
        }
    };
    let peers = cluster.members[..2].iter().map(|member| member.peer_url.clone());
    let silent =
        tokio::spawn(join_all(peers.cycle().take(2 * flood_size(150, 600)).map(keep_silent)));
    sleep(Duration::from_millis(500)).await;

    cluster.spawn(2).unwrap();
    retry_async(WAIT, async || put(&urls[2], "joined", "").await)
        .await
        .expect("third member should join");
    status(&urls[2]).await.unwrap();
    assert!(!silent.is_finished(), "the idle connection task panicked");
}

#[tokio::test]
async fn reset_stream_flood_does_not_block_other_clients() {
    let target = Target::start(&[]).await;

    // A window update of 0 bytes makes the server reset the stream. The last flood resets each
    // stream only when the stream id has grown by 20.
    let floods = [(RST_STREAM, CANCEL, 0), (WINDOW_UPDATE, 0, 0), (RST_STREAM, CANCEL, 20)];
    for (kind, payload, lag) in floods {
        let mut frames = frame(HEADERS, END_HEADERS, 1, &indexed_headers("KV/Put"));
        for id in (3..5000).step_by(2) {
            frames.extend(frame(HEADERS, END_HEADERS, id, REPEATED_HEADERS));
            if id > lag {
                frames.extend(frame(kind, 0, id - lag, &payload.to_be_bytes()));
            }
        }

        let resets = async |_| {
            send(open_http2(&target.url, /* completes_call */ false).await, &frames).await
        };
        target.serves_during(join_all((0..flood_size(10, 800)).map(resets))).await;
    }
}

/// The flood claims 100 different API versions, each a potential metric label, and requests
/// `/metrics` without reading the responses.
#[tokio::test]
async fn unread_metrics_and_bogus_api_versions_use_bounded_memory() {
    let target = Target::start(&[]).await;
    let headers = get_headers("/metrics");
    let get = |n| frame(HEADERS, END_HEADERS | END_STREAM, 2 * n + 1, &headers);
    let frames: Vec<u8> = (0..flood_size(1200, 12_000)).flat_map(get).collect();

    let flood = async {
        let mut kv = KvClient::new(greedy::channel(&target.url));
        for minor in 0..100 {
            let mut request = Request::new(serializable_get("k"));
            let version = format!("3.{minor}").parse().unwrap();
            request.metadata_mut().insert("client-api-version", version);
            with_timeout(kv.range(request)).await.expect("any API version should be accepted");
        }

        let pages =
            async |url| send(open_http2(url, /* completes_call */ false).await, &frames).await;
        (pages(&target.metrics_url).await, pages(&target.url).await)
    };
    let _open = target.serves_during(flood).await;

    let page = metrics::scrape_async(&target.metrics_url).await.unwrap();
    let labels = page.samples.iter().flat_map(|sample| sample.labels());
    let versions = Vec::from_iter(labels.filter(|(name, _)| *name == "client_api_version"));
    assert!((1..=22).contains(&versions.len()), "{versions:?}");
}

/// Decoded, each of these transactions would take far more memory than `serves_during` allows.
#[tokio::test]
async fn transactions_of_empty_operations_are_not_decoded() {
    let target = Target::start(&[]).await;

    // In protobuf, these two bytes are an empty operation in the field `success`.
    let txn = b"\x12\0".repeat(1_000_000);
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
    gzip.write_all(&txn).unwrap();
    let bodies = [grpc::message(&txn), grpc::compressed_message(&gzip.finish().unwrap())];

    // This client obeys flow control, because later connections begin with small windows.
    let call = async |body: &Vec<u8>| {
        let stream = TokioIo::new(connect(&target.url).await);
        let (mut client, connection) = handshake(TokioExecutor::new(), stream).await.unwrap();
        tokio::spawn(connection);

        let request = hyper::Request::post(format!("{}/etcdserverpb.KV/Txn", target.url))
            .header("content-type", "application/grpc")
            .header("grpc-encoding", "gzip")
            .body(Full::<Bytes>::from(body.clone()));
        let response = client.send_request(request.unwrap()).await;
        let response = response.unwrap();
        let status =
            Status::from_header_map(response.headers()).expect("a request should be rejected");
        assert!(status.message().contains("too many operations"), "{status:?}");
    };
    // These nested transactions have few commas, so counting commas does not find them.
    let nested =
        format!("{}{{}}{},", r#"{"request_txn":{"success":["#.repeat(30), "]}}".repeat(30));
    let json = async |operations: String| {
        let body = format!("{{\"success\":[{operations}{{}}]}}");
        let request = http::Request::post(&target.url, "/v3/kv/txn").body(body);
        let stream = connect(&target.url).await;
        let response = request.send_async_on(stream).await.unwrap();
        assert!(response.body.contains("too many operations"), "{response:?}");
    };

    let flood = async {
        join_all(bodies.iter().cycle().take(flood_size(4, 12)).map(call)).await;
        join_all(["{},".repeat(1_000_000), nested.repeat(4400)].map(json)).await;
    };
    target.serves_during(flood).await;
}

/// Hashing a password is expensive. Canceled logins must not leave threads behind, and queued
/// invalid ones must not delay a valid login from another address.
#[tokio::test]
async fn invalid_or_canceled_logins_do_not_starve_a_valid_one() {
    let mut target = Target::start(&[]).await;
    target.token = Some(enable_auth(&target.url).await);

    let greedy = AuthClient::new(greedy::channel(&target.url));
    let login = |name: String, limit| {
        let mut auth = greedy.clone();
        let password = "wrong".to_string();
        async move {
            timeout(limit, auth.authenticate(pb::AuthenticateRequest { name, password })).await
        }
    };

    let flood = async {
        for _ in 0..flood_size(100, 1000) {
            login("root".into(), Duration::from_millis(5))
                .await
                .expect_err("login should time out");
        }

        let threads = usage::threads(&target.cluster.pids()[target.member..=target.member]).len();
        let cores = std::thread::available_parallelism().map_or(0, usize::from);
        assert!(threads < 20 + cores, "{threads}");

        join_all((0..3).map(|_| login("n".repeat(1_500_000), TIMEOUT))).await;
        let mut wrong: stream::FuturesUnordered<_> =
            (0..400).map(|_| login("root".into(), 10 * TIMEOUT)).collect();
        wrong.next().await;

        // The valid login must overtake most of the queued invalid ones.
        let name = "root".to_string();
        let password = PASSWORD.to_string();
        let mut auth = AuthClient::new(channel(&target.url));
        let real = with_timeout(auth.authenticate(pb::AuthenticateRequest { name, password }));
        let mut before = std::pin::pin!(wrong.take_until(real));
        let count = before.as_mut().count().await;
        assert!(count < 100, "{count} invalid logins completed first");
        assert!(before.is_stopped());
    };
    target.serves_during(flood).await;

    let log = target.cluster.log(target.member).unwrap();
    assert!(log.len() < 100_000, "{} bytes", log.len());
}

#[tokio::test]
async fn concurrent_large_reads_are_queued_and_all_succeed() {
    let target = Target::start(&[]).await;
    let mut greedy =
        KvClient::new(greedy::channel(&target.url)).max_decoding_message_size(usize::MAX);
    for key in 0..20 {
        let put = put_request(&format!("long/{key}"), &"v".repeat(1 << 20));
        with_timeout(greedy.put(put)).await.unwrap();
    }

    let all = pb::RangeRequest { range_end: "long0".into(), ..get_request("long/") };
    let read =
        async |_| greedy.clone().range(all.clone()).await.map(|all| all.into_inner().kvs.len());
    let counts = target.serves_during(join_all((0..flood_size(20, 60)).map(read))).await;
    assert!(counts.iter().all(|count| matches!(count, Ok(20))), "{counts:?}");

    // Now the greedy client reads no responses. The quiet client is still served, even for a read
    // that exceeds its share.
    let body = grpc::message(&prost::Message::encode_to_vec(&all));
    let call = |id| {
        [
            frame(HEADERS, END_HEADERS, id, &indexed_headers("KV/Range")),
            frame(DATA, END_STREAM, id, &body),
        ]
        .concat()
    };
    let frames: Vec<u8> = (0..60).flat_map(|n| call(2 * n + 3)).collect();

    let flood = async {
        let open = send(open_http2(&target.url, /* completes_call */ true).await, &frames).await;
        assert_eq!(with_timeout(kv(&target.url).range(all.clone())).await.unwrap().count, 20);
        open
    };
    target.serves_during(flood).await;
}

/// The requests arrive on new connections, and their total size exceeds the memory budget.
#[tokio::test]
async fn concurrent_large_writes_are_queued_instead_of_rejected() {
    let target = Target::start(&[]).await;
    let connections: Vec<_> =
        (0..40).map(|_| KvClient::new(greedy::channel(&target.url))).collect();
    for connection in &connections {
        with_timeout(connection.clone().range(serializable_get("k"))).await.unwrap();
    }

    // These puts are replicated and then fail on the missing lease. Storing them would take half a
    // minute in a debug build.
    let request = pb::PutRequest { lease: 7, ..put_request("long", &"v".repeat(1_000_000)) };
    let write = async |writer: usize| connections[writer % 40].clone().put(request.clone()).await;

    // In a debug build the writers are slower than the member, so give them a head start.
    target.cluster.freeze(target.member).unwrap();
    let thaw = async {
        sleep(Duration::from_secs(1)).await;
        target.cluster.signal(target.member, "-CONT").unwrap();
    };
    let (results, ()) = tokio::join!(join_all((0..200).map(write)), thaw);

    let errors = results.into_iter().filter_map(Result::err);
    let limited = Vec::from_iter(errors.filter(|error| error.code() != Code::NotFound));
    assert!(limited.is_empty(), "{} writes failed, the first with {:?}", limited.len(), limited[0]);

    let page = metrics::scrape_async(&target.metrics_url).await.unwrap();
    assert_eq!(page.value(r#"detcd_limited_total{action="rejected"}"#), Ok(0.0));
}

/// The flood creates and cancels 50,000 watchers, and then sends a 1 MiB event to 300 more. All of
/// their streams must stay within the memory budget.
#[tokio::test]
async fn watch_streams_release_large_events_and_canceled_watchers() {
    let target = Target::start(&[]).await;
    let channel = greedy::channel(&target.url);

    let watch = async |requests: Vec<RequestUnion>| {
        let count = requests.len();
        let requests = requests.into_iter().map(|it| pb::WatchRequest { request_union: Some(it) });
        let requests = stream::iter(requests).chain(stream::pending());
        let mut responses =
            with_timeout(WatchClient::new(channel.clone()).watch(requests)).await.unwrap();
        assert_eq!(responses.by_ref().take(count).count().await, count);
        responses
    };

    let create = |key: &str, watch_id| {
        let key = key.to_string().into();
        RequestUnion::CreateRequest(pb::WatchCreateRequest { key, watch_id, ..Default::default() })
    };
    let cancel = |watch_id| RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id });

    let flood = async {
        let mut open = Vec::new();
        let mut greedy = KvClient::new(channel.clone());

        // If retained, these canceled watchers would use much of the budget.
        for _ in 0..10 {
            let creates = (1..5000).map(|id| create("k", id));
            open.push(watch(creates.chain((1..5000).map(cancel)).collect()).await);
        }

        let mut long = join_all((0..300).map(|_| watch(vec![create("long", 1)]))).await;
        with_timeout(greedy.put(put_request("long", &"v".repeat(1 << 20)))).await.unwrap();
        let mut events: stream::FuturesUnordered<_> =
            long.iter_mut().map(tonic::Streaming::message).collect();
        while let Some(event) = events.next().await {
            assert_eq!(event.expect("stream should stay open").map(|it| it.events.len()), Some(1));
        }
    };
    target.serves_during(flood).await;
}

/// `ann` may have two watchers and send five requests per second. Her third watcher and her burst
/// of reads are rejected, while root is still served.
#[tokio::test]
async fn rate_limited_user_gets_a_retry_hint_and_others_are_unaffected() {
    let mut target = Target::start(&["--user-limits=*:requests=5,ann:watches=2"]).await;
    let mut auth = AuthClient::new(channel(&target.url));

    let name = "ann".to_string();
    let password = PASSWORD.to_string();
    let add = pb::AuthUserAddRequest {
        name: name.clone(),
        password: password.clone(),
        ..Default::default()
    };
    auth.user_add(add).await.unwrap();
    let grant = pb::AuthUserGrantRoleRequest { user: name.clone(), role: "root".into() };
    auth.user_grant_role(grant).await.unwrap();

    target.token = Some(enable_auth(&target.url).await);
    let token = with_timeout(auth.authenticate(pb::AuthenticateRequest { name, password })).await;
    let token = Some(token.unwrap().token);

    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let creates =
        with_token(token.as_deref(), stream::iter(vec![create; 3]).chain(stream::pending()));
    let watch = with_timeout(WatchClient::new(channel(&target.url)).watch(creates)).await;
    let reasons = watch.unwrap().take(3).map(|reply| reply.unwrap().cancel_reason);
    let reasons: Vec<String> = reasons.collect().await;
    assert!(reasons[..2] == ["", ""] && reasons[2].ends_with("too many requests"), "{reasons:?}");

    let greedy = kv(&target.url);
    let read =
        async |_| greedy.clone().range(with_token(token.as_deref(), serializable_get("k"))).await;
    let reads = target.serves_during(join_all((0..200).map(read))).await;
    let rejection =
        reads.iter().find_map(|read| read.as_ref().err()).expect("a request should be rejected");
    assert_eq!(
        (rejection.code(), rejection.message()),
        (Code::ResourceExhausted, "etcdserver: too many requests")
    );

    let hint = rejection.metadata().get("grpc-retry-pushback-ms").and_then(|ms| ms.to_str().ok());
    sleep(Duration::from_millis(hint.and_then(|ms| ms.parse().ok()).unwrap())).await;
    sleep(Duration::from_millis(200)).await;
    read(0).await.expect("retry after the backoff should succeed");
    let named = harness::http::Request::get(&target.url, "/metrics/clients");
    let named = named.header("authorization", target.token.as_ref().unwrap());
    harness::eventually(Duration::from_secs(30), "ann is reported", || {
        let series = r#"detcd_client_limited{action="rejected",client="user:ann"} 1"#;
        named.send().unwrap().body.contains(series)
    });
}
