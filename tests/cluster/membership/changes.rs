//! Adds and removes members under write load. The client history must be linearizable, and a
//! removed member must log its removal and exit.

use crate::binary;
use crate::support::client::{channel, kv, leader, put, with_timeout};
use crate::support::members::add_member;
use crate::support::timeouts::TIMEOUT;
use detcd_proto::etcdserverpb as pb;
use harness::{Cluster, Wait, retry_async};
use history::linearizability::{Verdict, check};
use history::{History, Operation, Outcome};
use kv_model::calls::{Request, send};
use kv_model::generator::{BasicGenerator, Weights};
use pb::cluster_client::ClusterClient;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tonic::Code;

/// Retry policy for rejected membership changes.
const RETRY: Wait = Wait::up_to(TIMEOUT).pause_ms(200);
/// How long a client waits for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const CLIENTS: u64 = 4;
const KEYS: u64 = 6;

/// State shared by the clients: the member addresses and the history.
struct Load {
    begin: Instant,
    urls: Mutex<Vec<String>>,
    history: Mutex<History>,
    is_stopped: AtomicBool,
}

impl Load {
    fn now(&self) -> u64 {
        u64::try_from(self.begin.elapsed().as_nanos()).unwrap()
    }

    /// Sends one request to one member, and adds the outcome to the history.
    async fn send(&self, client: u64, member: usize, request: Request) -> Outcome {
        let url = self.urls.lock().expect("no client panics")[member].clone();

        let called_at = self.now();
        let call = send(channel(&url), tonic::Request::new(request.clone()));
        let outcome = match tokio::time::timeout(RESPONSE_TIMEOUT, call).await {
            Ok(Ok(reply)) => Outcome::Done(reply),
            Ok(Err(status)) => Outcome::of_error(&status),
            Err(_) => Outcome::Unknown("the client gave up".to_string()),
        };
        let returned_at = self.now();

        let known = outcome.clone();
        let operation =
            Operation { client, member, request, called_at, returned_at, outcome: known };
        self.history.lock().expect("no client panics").push(operation);
        outcome
    }
}

/// Sends sequential requests to the current members.
async fn client(load: Arc<Load>, client: u64) {
    let weights = Weights { put: 3, get: 9, delete: 2, transaction: 6, ..Weights::default() };
    let mut generator = BasicGenerator::new(7, client, KEYS, weights);

    let mut number = 0;
    while !load.is_stopped.load(Ordering::SeqCst) {
        let members = load.urls.lock().expect("no client panics").len();
        let request = generator.request();
        number += 1;
        if let Outcome::Done(reply) = load.send(client, number % members, request.clone()).await {
            generator.learn(&request, &reply);
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn cluster_client(url: &str) -> ClusterClient<tonic::transport::Channel> {
    ClusterClient::new(channel(url))
}

async fn promote(url: &str, id: u64) {
    let request = pb::MemberPromoteRequest { id };
    retry_async(RETRY, async || with_timeout(cluster_client(url).member_promote(request)).await)
        .await
        .unwrap();
}

/// Removes a member, retrying until all members have been connected for long enough.
async fn remove(url: &str, id: u64) {
    retry_async(RETRY, async || {
        let request = pb::MemberRemoveRequest { id };
        match with_timeout(cluster_client(url).member_remove(request)).await {
            Ok(_) => Ok(()),
            // The response to an earlier request was lost.
            Err(status) if status.code() == Code::NotFound => Ok(()),
            Err(status) => Err(status),
        }
    })
    .await
    .unwrap();
}

async fn id_of(url: &str, name: &str) -> u64 {
    let request = pb::MemberListRequest { linearizable: true };
    let list = with_timeout(cluster_client(url).member_list(request)).await.unwrap();
    let member = list.members.into_iter().find(|member| member.name == name);
    member.unwrap_or_else(|| panic!("{name} is not a member")).id
}

/// Adds a member to the cluster, either directly as a voter or by promoting a learner.
async fn grow(cluster: &mut Cluster, load: &Load, running: &mut Vec<usize>, by_learner: bool) {
    let url = cluster.members[running[0]].client_url.clone();

    let index = cluster.add().unwrap();
    let id = add_member(&url, &cluster.members[index].peer_url, by_learner).await;
    cluster.join(index, running).unwrap();
    if by_learner {
        promote(&url, id).await;
    }

    running.push(index);
    load.urls.lock().expect("no client panics").push(cluster.members[index].client_url.clone());
}

/// Removes a running member and waits for it to exit.
async fn shrink(cluster: &mut Cluster, load: &Load, running: &mut Vec<usize>, victim: usize) {
    let gone = cluster.members[victim].client_url.clone();
    running.retain(|index| *index != victim);
    load.urls.lock().expect("no client panics").retain(|url| *url != gone);

    let url = cluster.members[running[0]].client_url.clone();
    let id = id_of(&url, &cluster.members[victim].name).await;
    remove(&url, id).await;

    let exit = cluster.wait_exit(victim, TIMEOUT).unwrap();
    let log = cluster.log(victim).unwrap();
    assert!(exit.is_some(), "removed member {victim} is still running:\n{log}");
    assert!(log.contains("removed from the cluster"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_is_linearizable_during_membership_changes() {
    let mut cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let load = Arc::new(Load {
        begin: Instant::now(),
        urls: Mutex::new(cluster.endpoints()),
        history: Mutex::default(),
        is_stopped: AtomicBool::new(false),
    });
    let clients: Vec<_> =
        (0..CLIENTS).map(|number| tokio::spawn(client(load.clone(), number))).collect();

    let mut running = vec![0];
    for by_learner in [false, true, false, true] {
        grow(&mut cluster, &load, &mut running, by_learner).await;
    }

    // Remove the leader first, then a follower.
    let urls: Vec<String> = load.urls.lock().expect("no client panics").clone();
    let leader_index = leader(&urls, TIMEOUT).await.unwrap();
    let victim = running[leader_index];
    shrink(&mut cluster, &load, &mut running, victim).await;
    let last = *running.last().unwrap();
    shrink(&mut cluster, &load, &mut running, last).await;
    assert_eq!(running.len(), 3);

    load.is_stopped.store(true, Ordering::SeqCst);
    for client in clients {
        client.await.unwrap();
    }

    // Unexplained revisions may come from writes with an unknown outcome. Read at those revisions
    // to determine their effects.
    let gaps = load.history.lock().expect("no client panics").unexplained_revisions();
    for revision in gaps {
        let range = pb::RangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            revision,
            ..Default::default()
        };
        load.send(CLIENTS, 0, Request::Range(range)).await;
    }

    let history = load.history.lock().expect("no client panics").clone();
    println!("{} operations, {} acknowledged", history.operations.len(), history.acknowledged());
    assert!(history.acknowledged() > 500, "too little load");
    match check(&history) {
        Ok(verdict) => assert_eq!(verdict, Verdict::Consistent),
        Err(violation) => panic!("{violation:?}"),
    }
}

/// Waits for a member to exit on its own and returns its log.
fn log_after_exit(cluster: &mut Cluster, index: usize) -> String {
    let status = cluster.wait_exit(index, TIMEOUT).unwrap();
    let log = cluster.log(index).unwrap();
    assert!(status.is_some(), "member is still running:\n{log}");
    log
}

#[tokio::test]
async fn wiped_member_is_rejected_and_can_be_replaced() {
    let mut cluster = Cluster::start(&binary(), 3, &[]).unwrap();
    let url = cluster.members[0].client_url.clone();
    put(&url, "key", "value").await.unwrap();

    cluster.kill(2).unwrap();
    cluster.wipe(2).unwrap();
    cluster.spawn(2).unwrap();
    let log = log_after_exit(&mut cluster, 2);
    assert!(log.contains("has already been bootstrapped"), "{log}");

    let id = id_of(&url, "m2").await;
    remove(&url, id).await;

    // An initial member's ID is derived from its address, so it is rejected permanently.
    cluster.spawn(2).unwrap();
    let log = log_after_exit(&mut cluster, 2);
    assert!(log.contains("permanently removed from the cluster"), "{log}");

    cluster.wipe(2).unwrap();
    // An added member gets a new ID, even at the same address.
    let new = add_member(&url, &cluster.members[2].peer_url, /* is_learner */ false).await;
    assert_ne!(new, id);
    cluster.join(2, &[0, 1]).expect("member should join with a new ID");

    let mut newcomer = kv(&cluster.members[2].client_url);
    let request = pb::RangeRequest { key: "key".into(), ..Default::default() };
    let read = with_timeout(newcomer.range(request)).await.unwrap();
    assert_eq!(read.kvs.len(), 1);
}

#[tokio::test]
async fn data_directory_of_another_member_is_rejected() {
    let mut cluster = Cluster::start(&binary(), 3, &[]).unwrap();

    cluster.kill(1).unwrap();
    cluster.kill(2).unwrap();
    cluster.members[2].dir = cluster.members[1].dir.clone();

    cluster.spawn(2).unwrap();
    let log = log_after_exit(&mut cluster, 2);
    assert!(log.contains("belongs to member m1"), "{log}");
}

#[tokio::test]
async fn force_new_cluster_permanently_removes_the_other_members() {
    let mut cluster = Cluster::start(&binary(), 3, &[]).unwrap();
    let url = cluster.members[0].client_url.clone();
    let learner = add_member(&url, "http://127.0.0.1:1", /* is_learner */ true).await;
    put(&url, "key", "value").await.unwrap();

    for index in 0..3 {
        cluster.kill(index).unwrap();
    }
    cluster.spawn_with(0, &["--force-new-cluster"]).unwrap();
    cluster.wait_ready(0, TIMEOUT).unwrap();

    let request = pb::MemberListRequest { linearizable: true };
    let list = with_timeout(cluster_client(&url).member_list(request)).await.unwrap();
    let names: Vec<&str> = list.members.iter().map(|member| member.name.as_str()).collect();
    assert_eq!(names, ["m0"], "learner {learner:x} should also be removed");

    let request = pb::RangeRequest { key: "key".into(), ..Default::default() };
    assert_eq!(with_timeout(kv(&url).range(request)).await.unwrap().kvs.len(), 1);
    put(&url, "key", "another value").await.unwrap();

    for index in 1..3 {
        cluster.spawn(index).unwrap();
        let log = log_after_exit(&mut cluster, index);
        assert!(log.contains("permanently removed from the cluster"), "{log}");
    }
}
