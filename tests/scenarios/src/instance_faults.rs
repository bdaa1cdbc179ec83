//! The faults that aim at a user's service. Each must hit what it names, and nothing else.

use crate::applications::{call, connect, put};
use detcd_proto::etcdserverpb::lease_client::LeaseClient;
use detcd_proto::etcdserverpb::watch_client::WatchClient;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use futures::channel::mpsc;
use futures::{FutureExt, StreamExt, stream};
use sim_cluster::network::addresses::client_address;
use sim_cluster::network::http;
use sim_scenario::*;
use std::time::Duration;

/// A request fails if it is sent while hyper is still closing a broken connection.
const CLOSING_TIME: Duration = millis(10);

/// Runs `main` as an application under `faults`, until it has finished.
async fn run_under<F: Future<Output = ()> + 'static>(
    cluster: &Cluster,
    faults: &[Fault],
    main: impl Fn(Channel) -> F + Send + Sync + 'static,
) {
    let (finished, mut finishes) = mpsc::unbounded();
    cluster.start_app("app", move |channel| {
        let finished = finished.clone();
        main(channel).map(move |()| finished.unbounded_send(()))
    });

    faults.iter().for_each(|fault| cluster.inject(fault.clone()));
    timeout(secs(30), finishes.next()).await.expect("the application should finish");
}

fn at(rpc: Rpc, for_ms: u64) -> InstanceFault {
    InstanceFault { rpc: Some(rpc), for_ms, ..InstanceFault::default() }
}

async fn version(channel: &Channel, key: &'static str) -> i64 {
    let range = call(channel, pb::RangeRequest { key: key.into(), ..Default::default() }).await;
    range.unwrap().kvs.first().map_or(0, |kv| kv.version)
}

async fn duration(work: impl Future) -> Duration {
    let start = Instant::now();
    work.await;
    start.elapsed()
}

async fn watch(channel: &Channel, start_revision: i64) -> tonic::Streaming<pb::WatchResponse> {
    let create = pb::WatchCreateRequest { key: "k".into(), start_revision, ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = stream::iter([create]).chain(stream::pending());
    WatchClient::new(connect(channel.clone())).watch(requests).await.unwrap().into_inner()
}

#[test]
fn lost_response_is_that_of_a_committed_write() {
    Scenario::new().run(async |cluster| {
        let fault = Fault::LoseResponse(InstanceFault::default());
        run_under(&cluster, &[fault], async |channel| {
            assert_eq!(version(&channel, "k").await, 0);
            let rejected = call(&channel, pb::PutRequest { lease: 7, ..put("k") }).await;
            assert_eq!(rejected.unwrap_err().code(), Code::NotFound);

            call(&channel, put("k")).await.unwrap_err();
            sleep(CLOSING_TIME).await;
            assert_eq!(version(&channel, "k").await, 1);
            call(&channel, put("k")).await.unwrap();
        })
        .await;
    });
}

#[test]
fn delayed_request_takes_effect_after_its_client_has_timed_out() {
    Scenario::new().run(async |cluster| {
        run_under(&cluster, &[Fault::DelayRequest(at(Rpc::Write, 3_000))], async |channel| {
            assert!(timeout(secs(1), call(&channel, put("k"))).await.is_none());
        })
        .await;
        assert!(!cluster.client(0).get("k").await.unwrap().exists());
        eventually(secs(3), async || cluster.client(0).get("k").await.unwrap().exists()).await;
    });
}

#[test]
fn delay_pause_and_partition_begin_at_the_response() {
    for fault in [Fault::DelayResponse, Fault::PauseInstance, Fault::PartitionInstance] {
        Scenario::new().run(async |cluster| {
            let faults = [fault(at(Rpc::Write, 3_000))];
            let app = run_under(&cluster, &faults, async |channel| {
                assert!(duration(version(&channel, "k")).await < secs(1));
                assert!(duration(call(&channel, put("k"))).await >= secs(3));
            });
            let observer = cluster.client(0);
            join(app, eventually(secs(1), async || observer.get("k").await.unwrap().exists()))
                .await;
        });
    }
}

#[test]
fn lease_expires_while_its_renewals_are_withheld_and_writes_work() {
    Scenario::new().members(1).run(async |cluster| {
        let fault = InstanceFault { until_expiry: true, ..at(Rpc::Write, 1_000) };
        run_under(&cluster, &[Fault::WithholdRenewals(fault)], async |channel| {
            call(&channel, pb::LeaseGrantRequest { id: 7, ttl: 9 }).await.unwrap();
            call(&channel, put("k")).await.unwrap();

            let requests = stream::iter([pb::LeaseKeepAliveRequest { id: 7 }]);
            let mut leases = LeaseClient::new(connect(channel.clone()));
            let mut renewals = leases.lease_keep_alive(requests).await.unwrap().into_inner();
            assert!(duration(call(&channel, put("k"))).await < secs(1));
            assert_eq!(renewals.message().await.unwrap().unwrap().ttl, 0);
        })
        .await;
    });
}

#[test]
fn broken_watch_resumes_after_a_compaction() {
    Scenario::new().members(1).run(async |cluster| {
        let app = run_under(&cluster, &[], async |channel| {
            let mut first = watch(&channel, 2).await;
            while first.message().await.is_ok() {}
            sleep(CLOSING_TIME).await;

            let mut second = watch(&channel, 2).await;
            while second.message().await.unwrap().unwrap().compact_revision == 0 {}
        });
        let faults = async {
            sleep(secs(1)).await;
            cluster
                .inject(Fault::BreakWatch(InstanceFault { for_ms: 2_000, ..Default::default() }));
            for _ in 0..2 {
                cluster.client(0).put("k", "v").await.unwrap();
            }
            cluster.inject(Fault::Compact {});
        };
        join(app, faults).await;
    });
}

#[test]
fn lagging_member_serves_stale_serializable_reads() {
    Scenario::new().run(async |cluster| {
        let leader = cluster.leader().await;
        let follower = cluster.others(leader)[0];
        let target = Target::Member(follower);
        cluster.inject(Fault::LagMember { target, lag_ms: 500, for_ms: 3_000 });

        cluster.client(leader).put("k", "v").await.unwrap();
        sleep(millis(300)).await;
        assert!(!cluster.client(follower).get_serializable("k").await.unwrap().exists());
        assert_eq!(cluster.client(follower).get("k").await.unwrap(), "v");
    });
}

#[test]
#[should_panic(expected = "there is no instance \"bob\"; the instances are app")]
fn fault_on_an_unknown_instance_is_rejected() {
    Scenario::new().run(async |cluster| {
        let fault = InstanceFault { instance: Some("bob".into()), ..InstanceFault::default() };
        run_under(&cluster, &[Fault::PauseInstance(fault)], async |_| {}).await;
    });
}

#[test]
fn faults_also_hit_json_over_http1() {
    async fn post(path: &str) -> bool {
        let body = tonic::body::Body::new(r#"{"key": "aw=="}"#.to_string());
        let request = hyper::Request::post(path).body(body).unwrap();
        http::http1(client_address(0))(request).await.is_ok_and(|it| it.status() == 200)
    }

    Scenario::new().run(async |cluster| {
        run_under(&cluster, &[Fault::LoseResponse(InstanceFault::default())], async |_| {
            assert!(post("/v3/kv/range").await);
            assert!(!post("/v3/kv/put").await);
        })
        .await;
        assert!(cluster.client(0).get("k").await.unwrap().exists());
    });
}
