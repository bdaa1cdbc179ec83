//! Tests members that promote and add themselves: `--auto-promote` and `--auto-join`.

use crate::binary;
use crate::client::{bounded, channel, get_request, kv, put, wait_writable};
use crate::membership::add;
use detcd_proto::etcdserverpb as pb;
use harness::certificates::Certificates;
use harness::{Cluster, Run, Wait, detcdctl, detcdutl, eventually_async, http, scratch_dir};
use pb::cluster_client::ClusterClient;
use std::time::Duration;

/// Limit for a change of the members on a busy machine.
const SOON: Duration = Duration::from_secs(120);
const WAIT: Wait = Wait::up_to(SOON).pause_ms(100);

/// Waits until these members are voters that serve.
async fn ready(urls: &[String]) {
    for url in urls {
        let probe = http::Request::get(url, "/readyz");
        eventually_async(WAIT, &format!("readiness of {url}"), async || {
            probe.send_async().await.is_ok_and(|response| response.status == 200)
        })
        .await;
    }
}

async fn logged(cluster: &Cluster, member: usize, text: &str) {
    cluster.wait_for_log(member, text, WAIT).await;
}

/// A field of the page `/status`, which needs no login.
async fn shown(url: &str, field: &str) -> serde_json::Value {
    let page = http::get_async(url, "/status").await.body;
    serde_json::from_str::<serde_json::Value>(&page).expect("JSON")[field].clone()
}

fn ctl(url: &str, words: &str) -> String {
    detcdctl(url).arg("--command-timeout=60s").args(words.split(' ')).run_ok()
}

const JOIN: &str = "--auto-join";

/// The id of each member, and whether it is a learner.
async fn members(url: &str) -> Vec<(u64, bool)> {
    let request = pb::MemberListRequest::default();
    let listed = bounded(ClusterClient::new(channel(url)).member_list(request)).await;
    listed.unwrap().members.iter().map(|it| (it.id, it.is_learner)).collect()
}

/// Restarts a cluster of one with the flag, as the manual says.
async fn founded(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::start(&binary(), 1, flags).expect("it starts");
    cluster.kill(0).expect("it runs");
    cluster.spawn_with(0, &[JOIN]).expect("it starts");
    ready(&cluster.endpoints()).await;
    cluster
}

/// Starts a further server with `--auto-join`, whose list has all before it.
fn join(cluster: &mut Cluster, flags: &[&str]) -> usize {
    let new = cluster.add().expect("ports");
    cluster.spawn_with(new, &[&[JOIN], flags].concat()).expect("it starts");
    new
}

fn enable_auth(url: &str) {
    for words in ["user add root:secret", "user grant-role root root", "auth enable"] {
        ctl(url, words);
    }
}

#[tokio::test]
async fn a_learner_promotes_itself_if_the_leader_has_the_flag_too() {
    let mut cluster = Cluster::start(&binary(), 1, &[]).expect("it starts");
    let (new, urls) = (cluster.add().expect("ports"), cluster.endpoints());
    add(&urls[0], &cluster.members[new].peer_url, true).await;
    let flags = ["--auto-promote", "--initial-cluster-state=existing"];
    cluster.spawn_with(new, &flags).expect("it starts");
    logged(&cluster, new, "PermissionDenied").await;
    cluster.kill(0).expect("it runs");
    cluster.spawn_with(0, &flags).expect("it starts");
    ready(&urls).await;
    assert_eq!(shown(&urls[1], "voters").await, 2);
}

#[tokio::test]
async fn members_join_and_one_that_has_lost_its_data_never_founds_a_cluster() {
    let mut cluster = founded(&[]).await;
    let alone = format!("--initial-cluster=m0={}", cluster.members[0].peer_url);
    (0..2).for_each(|_| _ = join(&mut cluster, &[]));
    let urls = cluster.endpoints();
    ready(&urls).await;
    assert!(wait_writable(&urls[0], SOON).await);
    put(&urls[0], "kept", "yes").await.expect("it has a leader");
    let (cluster_id, id) =
        (shown(&urls[0], "cluster_id").await, shown(&urls[0], "member_id").await);

    // The first member comes back empty, with the list that it had before the cluster grew.
    (0..2).for_each(|member| cluster.kill(member).expect("it runs"));
    cluster.wipe(0).expect("it has a directory");
    cluster.spawn_with(0, &[JOIN, &alone]).expect("it starts");
    logged(&cluster, 0, "no member of --initial-cluster runs a cluster").await;

    // With the full list it finds no quorum, and says so.
    cluster.kill(0).expect("it runs");
    cluster.spawn_with(0, &[JOIN]).expect("it starts");
    logged(&cluster, 0, "has no data").await;
    let cure = "members.md#a-majority-is-lost-for-good";
    eventually_async(WAIT, cure, async || {
        shown(&urls[0], "reason").await.to_string().contains(cure)
    })
    .await;
    assert_eq!(shown(&urls[0], "state").await, "joining");
    let found = detcdctl(&urls.join(",")).arg("doctor").run().stdout;
    let found = found.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(found.contains("it has no data") && found.contains("waiting does not help"), "{found}");

    cluster.spawn_with(1, &[JOIN]).expect("it starts");
    ready(&urls).await;
    assert_eq!(shown(&urls[0], "cluster_id").await, cluster_id);
    assert_ne!(shown(&urls[0], "member_id").await, id);
    assert_eq!(bounded(kv(&urls[0]).range(get_request("kept", true))).await.unwrap().count, 1);
    let learners: Vec<bool> = members(&urls[0]).await.iter().map(|it| it.1).collect();
    assert_eq!(learners, [false; 3]);
}

#[tokio::test]
async fn a_copy_of_the_settings_of_a_member_does_not_replace_it() {
    let mut cluster = Cluster::start(&binary(), 3, &[]).expect("they start");
    for member in 0..3 {
        cluster.kill(member).expect("it runs");
        cluster.spawn_with(member, &[JOIN]).expect("it starts");
    }
    let urls = cluster.endpoints();
    ready(&urls).await;
    let before = members(&urls[0]).await;
    let (first, own) = (&cluster.members[0].peer_url, &cluster.members[2].peer_url);
    let advertised = format!("--initial-advertise-peer-urls={own}");
    let listed = format!("--initial-cluster=m0={first},m2={own}");
    let copy = join(&mut cluster, &["--name=m2", &advertised, &listed]);
    logged(&cluster, copy, "another member runs at its peer URL").await;
    // The copy does not reach the member, which has all its data.
    cluster.kill(2).expect("it runs");
    logged(&cluster, copy, "the leader does not reach this process").await;
    assert_eq!(members(&urls[0]).await, before);
}

#[tokio::test]
async fn a_stranger_does_not_join() {
    let dir = scratch_dir("joins").expect("a place for temporary files");
    let path = dir.join("audit.log");
    let audit = [JOIN, &format!("--audit-log={}", path.display()), "--audit-rules=cluster"];
    let mut cluster = Cluster::start(&binary(), 1, &[]).expect("it starts");
    let url = cluster.endpoints().remove(0);
    let stranger = join(&mut cluster, &["--initial-cluster-token=staging"]);
    let refused = async |cluster: &Cluster, why: &str| {
        let url = &cluster.members[stranger].client_url;
        let request = http::Request::get(url, "/status");
        eventually_async(WAIT, why, async || {
            request.send_async().await.is_ok_and(|response| response.body.contains(why))
        })
        .await;
    };
    refused(&cluster, "the leader runs without --auto-join").await;
    cluster.kill(0).expect("it runs");
    cluster.spawn_with(0, &audit).expect("it starts");
    refused(&cluster, "another --initial-cluster-token").await;
    enable_auth(&url);
    cluster.kill(stranger).expect("it runs");
    cluster.spawn_with(stranger, &[JOIN]).expect("it starts");
    refused(&cluster, "it needs a certificate").await;
    assert_eq!(ctl(&url, "--user=root:secret member list").lines().count(), 1);
    let is_recorded =
        |line: &str| line.contains("ADD_LEARNER") && line.contains("PermissionDenied");
    let lines = || std::fs::read_to_string(&path).unwrap_or_default();
    eventually_async(WAIT, "a line in the audit log", async || lines().lines().any(is_recorded))
        .await;
    std::fs::remove_dir_all(dir).expect("it was made here");
}

#[tokio::test]
async fn a_member_with_a_certificate_joins_although_clients_need_a_login() {
    let certificates = Certificates::new().expect("they are made");
    let files = certificates.peer_flags();
    let flags = [&files[0], &files[1], &files[2], "--peer-client-cert-auth"];
    let mut cluster = Cluster::prepare(&binary(), 1, &flags).expect("a directory");
    let secure = |url: &mut String| *url = url.replace("http:", "https:");
    secure(&mut cluster.members[0].peer_url);
    cluster.spawn(0).expect("it starts");
    ready(&cluster.endpoints()).await;
    enable_auth(&cluster.members[0].client_url);
    cluster.kill(0).expect("it runs");
    cluster.spawn_with(0, &[JOIN]).expect("it starts");
    let new = cluster.add().expect("ports");
    secure(&mut cluster.members[new].peer_url);
    cluster.spawn_with(new, &[JOIN]).expect("it starts");
    ready(&cluster.endpoints()).await;
    assert_eq!(shown(&cluster.members[new].client_url, "voters").await, 2);
}

#[tokio::test]
async fn a_dead_learner_keeps_nobody_out_unless_a_limit_is_given() {
    let mut cluster = founded(&[]).await;
    let url = cluster.endpoints().remove(0);
    add(&url, "http://127.0.0.1:1", true).await;
    let dead = members(&url).await.into_iter().find(|it| it.1).expect("a learner").0;
    cluster.kill(0).expect("it runs");
    cluster.spawn_with(0, &[JOIN, "--max-learners=1"]).expect("it starts");
    ready(&cluster.endpoints()).await;
    let new = join(&mut cluster, &[]);
    logged(&cluster, new, &format!("{dead:x}, or use `detcdctl member remove`")).await;
    cluster.kill(0).expect("it runs");
    cluster.spawn_with(0, &[JOIN]).expect("it starts");
    ready(&cluster.endpoints()).await;
    assert_eq!(members(&url).await.len(), 3);
}

#[tokio::test]
async fn a_member_that_has_lost_only_its_log_recovers_under_its_id() {
    let mut cluster = Cluster::start(&binary(), 3, &[]).expect("they start");
    let urls = cluster.endpoints();
    let before = members(&urls[0]).await;
    cluster.kill(2).expect("it runs");
    std::fs::remove_dir_all(cluster.members[2].dir.join("member/wal")).expect("it has a log");
    cluster.spawn_with(2, &[JOIN]).expect("it starts");
    logged(&cluster, 2, "the log is damaged").await;
    ready(&urls).await;
    assert_eq!(members(&urls[2]).await, before);
}

#[tokio::test]
async fn a_restore_can_begin_at_a_given_revision() {
    const TARGET: i64 = 3_000_000_000_000;
    let mut cluster = Cluster::start(&binary(), 1, &[]).expect("it starts");
    let url = cluster.endpoints().remove(0);
    let dir = scratch_dir("bumped").expect("a directory");
    let file = dir.join("backup.db");
    ctl(&url, "put a b");

    // From the second round on, the backup's revision is later than its last record.
    let rounds = [(TARGET, TARGET), (TARGET + 5, TARGET + 5), (TARGET, TARGET + 5 + 1000)];
    for (target, expected) in rounds {
        ctl(&url, &format!("snapshot save {}", file.display()));
        cluster.kill(0).expect("it runs");
        cluster.wipe(0).expect("it has a directory");

        let member = &cluster.members[0];
        detcdutl()
            .args(["snapshot", "restore", "--bump-revision=1000", "--mark-compacted"])
            .arg(format!("--bump-revision-to={target}"))
            .arg(format!("--name={}", member.name))
            .arg(format!("--initial-cluster={}={}", member.name, member.peer_url))
            .arg(format!("--initial-advertise-peer-urls={}", member.peer_url))
            .arg("--data-dir")
            .args([&member.dir, &file])
            .run_ok();

        cluster.spawn(0).expect("it starts");
        ready(std::slice::from_ref(&url)).await;
        let response = ctl(&url, "get a -w json");
        assert!(response.contains(&format!("\"revision\":{expected},")), "{response}");
    }
    std::fs::remove_dir_all(dir).expect("it was made here");
}

#[test]
fn a_restore_refuses_a_bump_that_is_incomplete_or_too_large() {
    let dir = scratch_dir("refused").expect("a directory");
    let data_dir = dir.join("data");
    let cases = [
        ("--bump-revision-to=9 --mark-compacted", "and also --bump-revision"),
        ("--bump-revision-to=9 --mark-compacted=false", "needs --mark-compacted"),
        ("--bump-revision-to=0 --bump-revision=5 --mark-compacted", "between 1 and"),
        ("--bump-revision-to=0x7fffffffffffffff --bump-revision=5 --mark-compacted", "between 1"),
        ("--bump-revision=0x7fffffffffffffff --mark-compacted", "must be at most"),
    ];

    for (flags, expected) in cases {
        let output = detcdutl()
            .args(["snapshot", "restore", "backup.db", "--data-dir"])
            .arg(&data_dir)
            .args(flags.split(' '))
            .run();
        assert!(!output.status.success() && output.stderr.contains(expected), "{output}");
        assert!(!data_dir.exists());
    }
    std::fs::remove_dir_all(dir).expect("it was made here");
}

#[tokio::test]
async fn the_newest_backup_is_restored_once_and_outlives_those_of_an_emptied_member() {
    let mut cluster = Cluster::start(&binary(), 1, &[]).expect("it starts");
    let (url, dir) = (cluster.endpoints().remove(0), scratch_dir("kept").expect("a directory"));
    let back_up = |name: &str| {
        let made = ctl(&url, &format!("backup {} --keep=1", dir.display()));
        std::fs::rename(made.split(':').next().expect("a path"), dir.join(name))
            .expect("it is there");
        dir.join(name)
    };
    ctl(&url, "put a b");
    let full = back_up("detcd-20010101-000000.db");
    cluster.kill(0).expect("it runs");
    cluster.wipe(0).expect("it has a directory");
    cluster.spawn(0).expect("it starts");
    ready(std::slice::from_ref(&url)).await;
    back_up("detcd-20000101-000000.db");
    assert!(full.exists(), "it has data that the member lacks");
    for expected in ["up to revision 2", "nothing is restored"] {
        let mut restore = detcdutl();
        restore.args(["snapshot", "restore", "--keep-existing", "--data-dir"]);
        let printed = restore.args([&dir.join("data"), &dir]).run_ok();
        assert!(printed.contains(expected), "{printed}");
    }
    std::fs::remove_dir_all(dir).expect("it was made here");
}
