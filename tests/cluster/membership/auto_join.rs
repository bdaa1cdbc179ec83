//! Tests members that promote and add themselves: `--auto-promote` and `--auto-join`.

use crate::binary;
use crate::support::client::{channel, kv, put, serializable_get, wait_writable, with_timeout};
use crate::support::members::{add_member, wait_voters_ready};
use crate::support::timeouts::LONG_TIMEOUT;
use crate::support::tools::ctl;
use detcd_proto::etcdserverpb as pb;
use harness::certificates::Certificates;
use harness::{Cluster, Run, Wait, detcdctl, eventually_async, http, scratch_dir};
use pb::cluster_client::ClusterClient;

/// Long enough for a membership change on a busy machine.
const WAIT: Wait = Wait::up_to(LONG_TIMEOUT).pause_ms(100);
const AUTO_JOIN: &str = "--auto-join";

/// Reads a field from the unauthenticated `/status` endpoint.
async fn status_field(url: &str, field: &str) -> serde_json::Value {
    let page = http::get_async(url, "/status").await.body;
    serde_json::from_str::<serde_json::Value>(&page).unwrap()[field].clone()
}

#[derive(Debug, PartialEq)]
struct ListedMember {
    id: u64,
    is_learner: bool,
}

/// Returns the member list as seen by the member at `url`.
async fn members(url: &str) -> Vec<ListedMember> {
    let request = pb::MemberListRequest::default();
    let listed = with_timeout(ClusterClient::new(channel(url)).member_list(request)).await.unwrap();
    listed.members.iter().map(|it| ListedMember { id: it.id, is_learner: it.is_learner }).collect()
}

/// Starts a single-member cluster and restarts it with `--auto-join`, as the manual describes.
async fn start_first_member(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::start(&binary(), 1, flags).unwrap();
    cluster.kill(0).unwrap();
    cluster.spawn_with(0, &[AUTO_JOIN]).unwrap();
    wait_voters_ready(&cluster.endpoints()).await;
    cluster
}

/// Starts one more server with `--auto-join`. Its `--initial-cluster` names all earlier ones.
fn join(cluster: &mut Cluster, flags: &[&str]) -> usize {
    let new = cluster.add().unwrap();
    cluster.spawn_with(new, &[&[AUTO_JOIN], flags].concat()).unwrap();
    new
}

fn enable_auth(url: &str) {
    for words in ["user add root:secret", "user grant-role root root", "auth enable"] {
        ctl(url, words);
    }
}

/// The member that created the cluster loses its data while another is down. With `--auto-join`, it
/// waits for a quorum and then joins the same cluster under a new member ID.
#[tokio::test]
async fn wiped_member_rejoins_instead_of_bootstrapping_a_cluster() {
    let mut cluster = start_first_member(&[]).await;
    let single_member_flag = format!("--initial-cluster=m0={}", cluster.members[0].peer_url);
    for _ in 0..2 {
        join(&mut cluster, &[]);
    }
    let urls = cluster.endpoints();
    wait_voters_ready(&urls).await;

    assert!(wait_writable(&urls[0], LONG_TIMEOUT).await);
    put(&urls[0], "kept", "yes").await.unwrap();
    let cluster_id = status_field(&urls[0], "cluster_id").await;
    let id = status_field(&urls[0], "member_id").await;

    // The first member restarts empty, with its original single-member `--initial-cluster`.
    for member in 0..2 {
        cluster.kill(member).unwrap();
    }
    cluster.wipe(0).unwrap();
    cluster.spawn_with(0, &[AUTO_JOIN, &single_member_flag]).unwrap();
    cluster.wait_for_log(0, "no member of --initial-cluster is running a cluster", WAIT).await;

    // Given the full member list, it reports that there is no quorum.
    cluster.kill(0).unwrap();
    cluster.spawn_with(0, &[AUTO_JOIN]).unwrap();
    cluster.wait_for_log(0, "has no data", WAIT).await;
    let runbook = "members.md#a-majority-is-lost-for-good";
    eventually_async(WAIT, runbook, async || {
        status_field(&urls[0], "reason").await.to_string().contains(runbook)
    })
    .await;

    assert_eq!(status_field(&urls[0], "state").await, "joining");
    let found = detcdctl(&urls.join(",")).arg("doctor").run().stdout;
    let found = found.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(found.contains("it has no data") && found.contains("waiting will not help"), "{found}");

    // The second member restores the quorum, and the first rejoins as a voter with a new ID.
    cluster.spawn_with(1, &[AUTO_JOIN]).unwrap();
    wait_voters_ready(&urls).await;
    assert_eq!(status_field(&urls[0], "cluster_id").await, cluster_id);
    assert_ne!(status_field(&urls[0], "member_id").await, id);
    assert_eq!(with_timeout(kv(&urls[0]).range(serializable_get("kept"))).await.unwrap().count, 1);
    let learners: Vec<bool> = members(&urls[0]).await.iter().map(|it| it.is_learner).collect();
    assert_eq!(learners, [false; 3]);
}

#[tokio::test]
async fn process_with_duplicate_config_does_not_replace_a_member() {
    let mut cluster = Cluster::start(&binary(), 3, &[]).unwrap();
    for member in 0..3 {
        cluster.kill(member).unwrap();
        cluster.spawn_with(member, &[AUTO_JOIN]).unwrap();
    }
    let urls = cluster.endpoints();
    wait_voters_ready(&urls).await;
    let before = members(&urls[0]).await;

    // A fourth process gets the name and the peer URL of the third member.
    let first = &cluster.members[0].peer_url;
    let own = &cluster.members[2].peer_url;
    let advertised = format!("--initial-advertise-peer-urls={own}");
    let listed = format!("--initial-cluster=m0={first},m2={own}");
    let copy = join(&mut cluster, &["--name=m2", &advertised, &listed]);
    cluster.wait_for_log(copy, "another member is running at its peer URL", WAIT).await;

    // The duplicate can no longer reach the real member, whose data is still intact.
    cluster.kill(2).unwrap();
    cluster.wait_for_log(copy, "the leader cannot reach this process", WAIT).await;
    assert_eq!(members(&urls[0]).await, before);
}

/// Waits until a joining member's `/status` reports `reason`.
async fn wait_for_join_rejection(cluster: &Cluster, index: usize, reason: &str) {
    let request = http::Request::get(&cluster.members[index].client_url, "/status");
    eventually_async(WAIT, reason, async || {
        request.send_async().await.is_ok_and(|response| response.body.contains(reason))
    })
    .await;
}

/// A join is rejected, with its reason in `/status`, if the leader lacks `--auto-join`, if the
/// cluster tokens differ, or if authentication is enabled and the joiner has no peer certificate.
#[tokio::test]
async fn a_server_without_the_token_or_a_certificate_does_not_join() {
    let dir = scratch_dir("joins").unwrap();
    let path = dir.join("audit.log");
    let audit = [AUTO_JOIN, &format!("--audit-log={}", path.display()), "--audit-rules=cluster"];
    let mut cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let url = cluster.endpoints().remove(0);
    let joiner = join(&mut cluster, &["--initial-cluster-token=staging"]);
    wait_for_join_rejection(&cluster, joiner, "the leader is running without --auto-join").await;

    cluster.kill(0).unwrap();
    cluster.spawn_with(0, &audit).unwrap();
    wait_for_join_rejection(&cluster, joiner, "a different --initial-cluster-token").await;

    enable_auth(&url);
    cluster.kill(joiner).unwrap();
    cluster.spawn_with(joiner, &[AUTO_JOIN]).unwrap();
    wait_for_join_rejection(&cluster, joiner, "the member needs a certificate").await;

    assert_eq!(ctl(&url, "--user=root:secret member list").lines().count(), 1);
    let is_recorded =
        |line: &str| line.contains("ADD_LEARNER") && line.contains("PermissionDenied");
    let lines = || std::fs::read_to_string(&path).unwrap_or_default();
    eventually_async(WAIT, "the rejection is audited", async || lines().lines().any(is_recorded))
        .await;
    std::fs::remove_dir_all(dir).unwrap();
}

#[tokio::test]
async fn member_with_a_peer_certificate_joins_when_auth_is_enabled() {
    let certificates = Certificates::new().unwrap();
    let files = certificates.peer_flags();
    let flags = [&files[0], &files[1], &files[2], "--peer-client-cert-auth"];
    let mut cluster = Cluster::prepare(&binary(), 1, &flags).unwrap();
    let secure = |url: &mut String| *url = url.replace("http:", "https:");
    secure(&mut cluster.members[0].peer_url);
    cluster.spawn(0).unwrap();
    wait_voters_ready(&cluster.endpoints()).await;

    enable_auth(&cluster.members[0].client_url);
    cluster.kill(0).unwrap();
    cluster.spawn_with(0, &[AUTO_JOIN]).unwrap();

    let new = cluster.add().unwrap();
    secure(&mut cluster.members[new].peer_url);
    cluster.spawn_with(new, &[AUTO_JOIN]).unwrap();
    wait_voters_ready(&cluster.endpoints()).await;
    assert_eq!(status_field(&cluster.members[new].client_url, "voters").await, 2);
}

#[tokio::test]
async fn dead_learner_blocks_joins_only_with_explicit_max_learners() {
    let mut cluster = start_first_member(&[]).await;
    let url = cluster.endpoints().remove(0);
    add_member(&url, "http://127.0.0.1:1", /* is_learner */ true).await;
    let dead = members(&url).await.into_iter().find(|it| it.is_learner).unwrap().id;

    cluster.kill(0).unwrap();
    cluster.spawn_with(0, &[AUTO_JOIN, "--max-learners=1"]).unwrap();
    wait_voters_ready(&cluster.endpoints()).await;

    // The dead learner holds the only learner slot, so the new server is told to remove it.
    let new = join(&mut cluster, &[]);
    cluster.wait_for_log(new, &format!("{dead:x}, or use `detcdctl member remove`"), WAIT).await;

    cluster.kill(0).unwrap();
    cluster.spawn_with(0, &[AUTO_JOIN]).unwrap();
    wait_voters_ready(&cluster.endpoints()).await;
    // With the default limit, the server has joined next to the dead learner.
    assert_eq!(members(&url).await.len(), 3);
}

#[tokio::test]
async fn a_member_that_has_lost_only_its_log_is_not_replaced_automatically() {
    let mut cluster = Cluster::start(&binary(), 3, &[]).unwrap();
    let urls = cluster.endpoints();
    let before = members(&urls[0]).await;

    cluster.kill(2).unwrap();
    std::fs::remove_dir_all(cluster.members[2].dir.join("member/wal")).unwrap();
    cluster.spawn_with(2, &[AUTO_JOIN]).unwrap();

    cluster.wait_for_log(2, "detcdctl member rejoin", WAIT).await;
    assert_eq!(members(&urls[0]).await, before);
}
