//! Behavior at the memory limit: a response is either complete or an error, and when keys outgrow
//! the limit, writes are rejected but the process survives. `tests/external/fleets` uses real
//! cgroups.

use super::keys::{prefix_request, put_keys, put_values, try_put_keys};
use crate::binary;
use crate::support::client::{get_request, kv, op, put, put_request, with_timeout};
use crate::support::members::{move_leader, wait_for_log_lines};
use crate::support::timeouts::{LONG_TIMEOUT, TIMEOUT};
use detcd_client::{Client, Config, Watch};
use detcd_proto::etcdserverpb as pb;
use detcd_proto::etcdserverpb::request_op::Request;
use futures::future::join_all;
use harness::usage::peak_rss_mib;
use harness::{Cluster, eventually_async};
use rand::distr::{Alphanumeric, SampleString};
use rand::{SeedableRng, rngs::StdRng};

/// Leaves about 27 MiB for a single request and 18 MiB for keys.
const LITTLE_MEMORY: &str = "--memory-limit-bytes=67108864";

fn deletion(prefix: &str, prev_kv: bool) -> pb::DeleteRangeRequest {
    let pb::RangeRequest { key, range_end, .. } = prefix_request(prefix);
    pb::DeleteRangeRequest { key, range_end, prev_kv }
}

async fn start() -> (Cluster, String, Client) {
    let cluster = Cluster::start(&binary(), 1, &[LITTLE_MEMORY]).unwrap();
    let url = cluster.endpoints().remove(0);
    let config = Config { command_timeout: TIMEOUT, ..Config::default() }.with_endpoint(&url);
    (cluster, url, Client::connect(config).await.unwrap())
}

async fn watch(client: &Client, range: pb::RangeRequest, prev_kv: bool) -> Watch {
    let pb::RangeRequest { key, range_end, .. } = range;
    let create = pb::WatchCreateRequest { key, range_end, prev_kv, ..Default::default() };
    let mut watch = client.watch(create).await.unwrap();
    assert!(next(&mut watch).await.created);
    watch
}

async fn next(watch: &mut Watch) -> pb::WatchResponse {
    let message = tokio::time::timeout(TIMEOUT, watch.message()).await.expect("timed out");
    message.unwrap().expect("stream should stay open")
}

#[tokio::test]
async fn stream_that_sorts_more_values_than_fit_in_memory_is_rejected() {
    let (_cluster, url, _client) = start().await;
    put_values(&url, "a/", 500, /* value_bytes */ 100_000).await;
    let mut request = pb::RangeRequest { keys_only: true, ..prefix_request("a/") };
    request.set_sort_target(pb::range_request::SortTarget::Value);

    let rejection = kv(&url).range_stream(request).await.expect_err("sort should not fit");

    assert!(rejection.message().contains("the response is too large"), "{rejection}");
}

#[tokio::test]
async fn request_with_an_oversized_response_fails_without_side_effects() {
    let (_cluster, url, mut client) = start().await;
    put_values(&url, "a/", 300, /* value_bytes */ 100_000).await;

    let page = client.call(pb::RangeRequest { limit: 120, ..prefix_request("a/") }).await;
    assert_eq!(page.unwrap().kvs.len(), 120);

    let operations = [
        Request::RequestPut(put_request("a/new", "")),
        Request::RequestRange(prefix_request("a/")),
    ];
    let success = operations.map(op).into();
    let rejections = [
        client.call(pb::RangeRequest { limit: 1000, ..prefix_request("a/") }).await.err(),
        client.call(deletion("a/", /* prev_kv */ true)).await.err(),
        client.call(pb::TxnRequest { success, ..Default::default() }).await.err(),
    ];
    for rejection in rejections {
        let text = rejection.expect("response should exceed the memory limit").to_string();
        assert!(text.contains("needs 58 MiB") && text.contains("limit of 64 MiB"), "{text}");
    }

    let sort_target = pb::range_request::SortTarget::Value.into();
    let by_value = pb::RangeRequest { sort_target, keys_only: true, ..prefix_request("a/") };
    let rejection = client.call(by_value).await.unwrap_err();
    assert!(rejection.to_string().contains("limit of 64 MiB"), "{rejection}");
    assert_eq!(client.call(deletion("a/", /* prev_kv */ false)).await.unwrap().deleted, 300);
}

#[tokio::test]
async fn only_the_watcher_with_oversized_events_is_canceled() {
    let (_cluster, url, mut client) = start().await;
    put_values(&url, "a/", 300, /* value_bytes */ 100_000).await;
    let mut of_all_values = watch(&client, prefix_request("a/"), /* prev_kv */ true).await;
    let mut of_all_keys = watch(&client, prefix_request("a/"), /* prev_kv */ false).await;
    let mut of_one_value = watch(&client, get_request("a/7"), /* prev_kv */ true).await;

    let deleted = client.call(deletion("a/", /* prev_kv */ false)).await.unwrap();
    let canceled = next(&mut of_all_values).await;
    assert_eq!(canceled.compact_revision, deleted.header.unwrap().revision + 1);
    assert!(
        canceled.canceled && canceled.cancel_reason.contains("too large for this member's memory")
    );
    assert_eq!(next(&mut of_all_keys).await.events.len(), 300);

    let previous = next(&mut of_one_value).await.events.remove(0).prev_kv;
    assert_eq!(previous.map(|kv| kv.value.len()), Some(100_000));
}

#[tokio::test]
async fn events_that_fit_for_one_watcher_reach_several() {
    // The response fits only if the memory of the queued events counts toward it.
    const KEYS: usize = 12_000;
    let (_cluster, url, mut client) = start().await;
    put_values(&url, "a/", KEYS, /* value_bytes */ 1000).await;
    let mut watches = Vec::new();
    for _ in 0..4 {
        watches.push(watch(&client, prefix_request("a/"), /* prev_kv */ true).await);
    }

    client.call(deletion("a/", /* prev_kv */ false)).await.unwrap();

    for response in join_all(watches.iter_mut().map(next)).await {
        assert_eq!(response.events.len(), KEYS, "{}", response.cancel_reason);
    }
}

#[tokio::test]
async fn keys_over_the_memory_limit_raise_nospace_until_compacted() {
    let (mut cluster, url, mut client) = start().await;
    let rejection = try_put_keys(&url, "a/", 3000, /* key_bytes */ 10_000)
        .await
        .expect_err("keys should not fit");
    assert_eq!(rejection.message(), "etcdserver: mvcc: database space exceeded");
    let cause = "outgrowing the memory limit";
    eventually_async(LONG_TIMEOUT, cause, async || cluster.log(0).unwrap().contains(cause)).await;

    cluster.kill(0).unwrap();
    cluster.spawn(0).unwrap();
    cluster.wait_ready(0, TIMEOUT).unwrap();
    client.reconnect().await;
    let after_restart = put(&url, "b", "").await.expect_err("alarm should survive a restart");
    assert_eq!(after_restart.message(), rejection.message());

    let deleted = client.call(deletion("a/", /* prev_kv */ false)).await.unwrap();
    let revision = deleted.header.unwrap().revision;
    client.call(pb::CompactionRequest { revision, physical: true }).await.unwrap();
    eventually_async(LONG_TIMEOUT, "writes resume", async || put(&url, "b", "").await.is_ok())
        .await;
}

#[tokio::test]
async fn follower_out_of_key_memory_exits_and_suggests_a_sufficient_limit() {
    let mut cluster = Cluster::prepare(&binary(), 3, &["--election-timeout=5000"]).unwrap();
    for member in 0..2 {
        cluster.spawn(member).unwrap();
    }
    cluster.spawn_with(2, &[LITTLE_MEMORY]).unwrap();
    for member in 0..3 {
        cluster.wait_ready(member, TIMEOUT).unwrap();
    }
    let urls = cluster.endpoints();
    move_leader(&urls, 0).await;

    put_keys(&urls[0], "a/", 3200, /* key_bytes */ 10_000).await;
    let exit = cluster.wait_exit(2, TIMEOUT).unwrap();
    assert!(exit.is_some_and(|status| status.code() == Some(1)), "{exit:?}");

    let log = cluster.log(2).unwrap();
    let advice = log.split("a limit of at least ").nth(1).expect("log should suggest a limit");
    let mib: usize = advice.split(' ').next().and_then(|mib| mib.parse().ok()).unwrap();
    cluster.spawn_with(2, &[&format!("--memory-limit-bytes={}", mib << 20)]).unwrap();
    eventually_async(LONG_TIMEOUT, "the member serves requests", async || {
        put(&urls[2], "b", "").await.is_ok()
    })
    .await;
}

/// Returns the peak RSS reported by the kernel, which includes any untracked memory.
fn peak_mib(cluster: &Cluster) -> f64 {
    peak_rss_mib(&cluster.pids())
}

/// A short transaction can refer to 100 MB of stored values, by rewriting them with `ignore_value`
/// or by comparing them. The first kind is rejected, and the second must not load them all at once.
#[tokio::test]
async fn small_writes_do_not_load_all_values_into_memory() {
    let (cluster, url, mut client) = start().await;
    put_values(&url, "a/", 100, /* value_bytes */ 1_000_000).await;
    let before = peak_mib(&cluster);

    // A restart reads each WAL segment in full, so segments must stay small too.
    let segments = std::fs::read_dir(cluster.members[0].dir.join("member/wal")).unwrap();
    let segments =
        segments.flatten().filter(|file| file.path().extension() == Some("wal".as_ref()));
    let longest = segments.filter_map(|file| Some(file.metadata().ok()?.len())).max();
    assert!(longest.is_some_and(|bytes| bytes <= 16 << 20), "{longest:?}");

    let rewrites = (0..100).map(|number| {
        let put = pb::PutRequest { ignore_value: true, ..put_request(&format!("a/{number}"), "") };
        op(Request::RequestPut(put))
    });
    let mut txn = pb::TxnRequest { success: rewrites.collect(), ..Default::default() };
    let rejection =
        client.call(txn.clone()).await.expect_err("write should exceed the memory limit");
    assert!(rejection.to_string().contains("the write is too large"), "{rejection}");

    txn.success.truncate(1);
    txn.compare.push(pb::Compare {
        key: "a/".into(),
        range_end: "a0".into(),
        target: pb::compare::CompareTarget::Value.into(),
        result: pb::compare::CompareResult::NotEqual.into(),
        target_union: Some(pb::compare::TargetUnion::Value("x".into())),
    });

    // On a slow machine the request may time out but still be applied.
    let _may_time_out = client.call(txn).await;
    eventually_async(LONG_TIMEOUT, "the transaction is applied", async || {
        let read = with_timeout(kv(&url).range(get_request("a/0"))).await;
        read.is_ok_and(|read| read.kvs[0].version == 2)
    })
    .await;
    assert!(peak_mib(&cluster) < before + 40.0, "from {before} to {}", peak_mib(&cluster));
}

/// The leader reads a snapshot faster than the follower writes and loads it, so the follower's
/// flow-control window fills up.
#[tokio::test]
async fn snapshot_download_buffers_only_a_share_of_the_memory_limit() {
    let flags = [LITTLE_MEMORY, "--election-timeout=5000", "--snapshot-catchup-entries=1"];
    let mut cluster = Cluster::start(&binary(), 3, &flags).unwrap();
    let urls = cluster.endpoints();
    move_leader(&urls, 0).await;
    let idle_mib = peak_rss_mib(&cluster.pids()[2..]);
    cluster.kill(2).unwrap();

    // Snapshots are compressed, so the values must be random.
    let value = Alphanumeric.sample_string(&mut StdRng::seed_from_u64(1), 250_000);
    for number in 0..400 {
        put(&urls[0], &format!("a/{number}"), &value).await.unwrap();
    }

    cluster.spawn(2).unwrap();
    wait_for_log_lines(&cluster, 2, &["snapshot installed"]);
    let growth_mib = peak_rss_mib(&cluster.pids()[2..]) - idle_mib;
    assert!(growth_mib < 32.0, "{growth_mib} MiB");
}
