//! Users' own applications beside the cluster. `examples/election` tests one with `etcd-client`.

use detcd_proto::etcdserverpb::watch_client::WatchClient;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use futures::{StreamExt, stream};
use sim_check::history::calls::{self, Rpc};
use sim_scenario::*;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tonic::Status;
use tower::ServiceExt;

/// Adapts the channel to detcd's own generated clients.
pub(crate) fn connect(channel: Channel) -> detcd_proto::Channel {
    detcd_proto::Channel::Wire(Arc::new(move |request| {
        let response = channel.clone().oneshot(request);
        Box::pin(async move { response.await.map_err(Status::from_error) })
    }))
}

pub(crate) async fn call<R: Rpc>(channel: &Channel, request: R) -> Result<R::Response, Status> {
    let request = tonic::Request::new(request.into_request());
    calls::send(connect(channel.clone()), request).await.map(R::from_response)
}

pub(crate) fn put(key: &'static str) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: "v".into(), ..Default::default() }
}

/// Starts an application that keeps writing, and returns it with its count of successful puts.
fn start_writer(cluster: &Cluster, name: &str) -> (App, impl Fn() -> u64 + use<>) {
    let count = Arc::new(AtomicU64::new(0));
    let puts = count.clone();
    let app = cluster.start_app(name, move |channel| write_forever(channel, puts.clone()));
    (app, move || count.load(Relaxed))
}

async fn write_forever(channel: Channel, puts: Arc<AtomicU64>) -> Result<(), Status> {
    loop {
        if let Some(Ok(_)) = timeout(secs(1), call(&channel, put("k"))).await {
            puts.fetch_add(1, Relaxed);
        }
        sleep(millis(100)).await;
    }
}

async fn makes_progress(puts: &impl Fn() -> u64) -> bool {
    sleep(secs(4)).await;
    let before = puts();
    sleep(secs(4)).await;
    puts() > before
}

#[test]
fn application_makes_progress_while_a_member_is_down() {
    Scenario::new().run(async |cluster| {
        let (_app, puts) = start_writer(&cluster, "writer");
        for member in cluster.members() {
            cluster.crash(member);
            assert!(makes_progress(&puts).await, "m{member}");
            cluster.heal().await;
        }
    });
}

#[test]
fn each_fault_stops_only_its_application_until_it_ends() {
    Scenario::new().run(async |cluster| {
        let (app, puts) = start_writer(&cluster, "victim");
        let (_other, other_puts) = start_writer(&cluster, "other");

        for begin in [App::crash, App::pause, App::isolate] {
            let fault = begin(&app);
            assert_eq!(
                join(makes_progress(&puts), makes_progress(&other_puts)).await,
                (false, true)
            );
            fault.end();
            sleep(secs(10)).await;
            assert!(makes_progress(&puts).await);
        }

        app.crash();
        app.restart();
        assert!(makes_progress(&puts).await);
    });
}

#[test]
fn application_restarts_after_an_error_but_not_after_it_has_finished() {
    Scenario::new().run(async |cluster| {
        let starts = Arc::new(AtomicU64::new(0));
        let counted = starts.clone();
        cluster.start_app("job", move |_| {
            let is_third_start = counted.fetch_add(1, Relaxed) == 2;
            async move { if is_third_start { Ok(()) } else { Err("not yet") } }
        });

        sleep(secs(10)).await;
        assert_eq!(starts.load(Relaxed), 3);
    });
}

#[test]
#[should_panic(expected = "job: two leaders")]
fn panic_of_an_application_fails_the_scenario() {
    async fn fail(_: Channel) -> Result<(), Status> {
        panic!("two leaders")
    }

    Scenario::new().run(async |cluster| {
        cluster.start_app("job", fail);
        sleep(secs(1)).await;
    });
}

#[test]
fn requests_and_streams_of_an_application_are_traced() {
    async fn watch_own_put(channel: Channel) -> Result<(), Status> {
        let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = stream::iter([create]).chain(stream::pending());
        let mut watch = WatchClient::new(connect(channel.clone())).watch(requests).await?;
        watch.get_mut().message().await?;

        call(&channel, put("k")).await?;
        watch.get_mut().message().await?;
        call(&channel, pb::LeaseRevokeRequest { id: 7 }).await.unwrap_err();
        tracing::info!("done");
        Ok(())
    }

    Scenario::new().run(async |cluster| {
        let event_log = cluster.internals().event_log();
        event_log.lock().trace = sim_check::trace::Trace::new(/* keep_all */ true);
        cluster.start_app("job", watch_own_put);
        sleep(secs(1)).await;

        let trace: String = event_log.lock().trace.kept().collect();
        for text in [
            "c1/job -> m",
            "Put k = v -> revision 2",
            "Watch -> revision 2, put k",
            "LeaseRevoke 7 -> etcdserver: requested lease not found",
            "log job INFO done",
            "job has finished",
        ] {
            assert!(trace.contains(text), "{text} is missing from\n{trace}");
        }
    });
}

#[test]
fn nothing_that_an_application_does_raises_an_alarm() {
    async fn administer(channel: Channel) -> Result<(), Status> {
        let members = call(&channel, pb::MemberListRequest { linearizable: true }).await?.members;
        for member in members.iter().cycle().take(9) {
            let _only_at_the_leader =
                call(&channel, pb::MoveLeaderRequest { target_id: member.id }).await;
        }
        sleep(secs(6)).await;

        let peer_ur_ls = vec!["http://10.0.0.200:2380".to_string()];
        call(&channel, pb::MemberAddRequest { peer_ur_ls, is_learner: true }).await.unwrap();
        let large = pb::PutRequest { value: vec![0; 60_000].into(), ..put("large") };
        while call(&channel, large.clone()).await.is_ok() {}

        let (name, password) = ("root".to_string(), "secret".to_string());
        call(&channel, pb::AuthUserAddRequest { name, password, ..Default::default() }).await?;
        let (user, role) = ("root".to_string(), "root".to_string());
        call(&channel, pb::AuthUserGrantRoleRequest { user, role }).await?;
        call(&channel, pb::AuthEnableRequest {}).await.map(drop)
    }

    Scenario::new().flag("quota-backend-bytes", 200_000).run(async |cluster| {
        cluster.start_app("admin", administer);
        sleep(secs(20)).await;

        let denied = cluster.client(0).anonymous().get("large").await.unwrap_err();
        assert_eq!(denied, "etcdserver: user name is empty");
    });
}

#[test]
fn application_restarts_after_a_restore() {
    Scenario::new().run(async |cluster| {
        let snapshot = cluster.client(0).save_snapshot().await.unwrap();
        let (_app, puts) = start_writer(&cluster, "writer");
        sleep(secs(1)).await;

        cluster.restore(&snapshot).await;
        assert!(makes_progress(&puts).await);
    });
}

#[test]
fn application_recovers_from_random_faults() {
    Scenario::new().run(async |cluster| {
        let (_app, puts) = start_writer(&cluster, "writer");
        cluster.random_faults(secs(60)).await;
        cluster.heal().await;
        eventually(secs(60), async || makes_progress(&puts).await).await;
    });
}

#[test]
fn random_faults_pass_all_checkers_without_an_application() {
    Scenario::new().background_load(10).run(async |cluster| {
        cluster.random_faults(secs(60)).await;
        assert!(cluster.internals().event_log().lock().totals.faults >= 4);
    });
}

#[test]
#[should_panic(expected = "job's last error (of 3), at ")]
fn verdict_quotes_the_last_error_of_an_application() {
    Scenario::new().run(async |cluster| {
        cluster.start_app("job", async |_| Err::<(), _>("no such setting"));
        eventually(millis(2_500), async || false).await;
    });
}

#[test]
fn scenario_starts_from_a_backup() {
    let saved = std::sync::Mutex::new(Vec::new());
    Scenario::new().members(1).run(async |cluster| {
        cluster.client(0).put("k", "saved").await.unwrap();
        *saved.lock().unwrap() = cluster.client(0).save_snapshot().await.unwrap().bytes().to_vec();
    });
    let path = std::env::temp_dir().join(format!("detcd-backup-{}.db", std::process::id()));
    std::fs::write(&path, &*saved.lock().unwrap()).unwrap();
    let scenario = Scenario::new().backup(&path);
    std::fs::remove_file(&path).unwrap();

    scenario.run(async |cluster| {
        cluster.random_faults(secs(10)).await;
        cluster.heal().await;
        for member in cluster.members() {
            assert_eq!(cluster.client(member).get("k").await.unwrap(), "saved");
        }
    });
}

#[test]
#[should_panic(expected = "invalid backup")]
fn invalid_backup_is_rejected() {
    Scenario::new().backup("Cargo.toml").run(async |_| {});
}
