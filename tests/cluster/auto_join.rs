//! Tests members that promote and add themselves: `--auto-promote` and `--auto-join`.

use crate::binary;
use crate::client::{bounded, channel, get_request, kv, page, put, wait_writable};
use crate::membership::add;
use detcd_proto::etcdserverpb as pb;
use pb::cluster_client::ClusterClient;
use process::Cluster;
use std::process::Command;
use std::time::{Duration, Instant};

/// Limit for a change of the members on a busy machine.
const SOON: Duration = Duration::from_secs(120);

async fn until(what: &str, is_done: impl AsyncFn() -> bool) {
    let begin = Instant::now();
    while !is_done().await {
        assert!(begin.elapsed() < SOON, "{what} does not happen");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Waits until these members are voters that serve.
async fn ready(urls: &[String]) {
    for url in urls {
        let is_ready = async || page(url, "GET", "/readyz").await.is_some_and(|it| it.0 == 200);
        until(&format!("readiness of {url}"), is_ready).await;
    }
}

async fn logged(cluster: &Cluster, member: usize, text: &str) {
    until(text, async || cluster.log(member).expect("a log").contains(text)).await;
}

/// A field of the page `/status`, which needs no login.
async fn shown(url: &str, field: &str) -> serde_json::Value {
    let (_, page) = page(url, "GET", "/status").await.expect("it is up");
    serde_json::from_str::<serde_json::Value>(&page).expect("JSON")[field].clone()
}

fn ctl(url: &str, words: &str) -> String {
    let mut command = Command::new(process::binary("detcdctl"));
    command.args(["--endpoints", url, "--command-timeout=60s"]).args(words.split(' '));
    let output = command.output().expect("it starts");
    assert!(output.status.success(), "{words}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[tokio::test]
async fn a_learner_promotes_itself_although_clients_need_a_login() {
    let mut cluster = Cluster::start(&binary(), 1, &["--auto-promote"]).expect("it starts");
    let (new, urls) = (cluster.add().expect("ports"), cluster.endpoints());
    add(&urls[0], &cluster.members[new].peer_url, true).await;
    for words in ["user add root:secret", "user grant-role root root", "auth enable"] {
        ctl(&urls[0], words);
    }
    cluster.begin_join(new, &[0]).expect("it starts");
    ready(&urls).await;
    assert_eq!(shown(&urls[1], "voters").await, 2);
}

#[tokio::test]
async fn members_form_one_cluster_and_replace_one_that_has_lost_its_data() {
    let mut cluster = Cluster::prepare(&binary(), 3, &["--auto-join"]).expect("a directory");
    let urls = cluster.endpoints();
    // The third member may have data.
    (0..2).for_each(|member| cluster.spawn(member).expect("it starts"));
    logged(&cluster, 0, "start m2, with --auto-join").await;
    logged(&cluster, 1, "only m0 may bootstrap it").await;
    cluster.spawn(2).expect("it starts");
    ready(&urls).await;
    assert!(wait_writable(&urls[0], SOON).await);
    put(&urls[0], "kept", "yes").await.expect("it has a leader");
    let (cluster_id, id) =
        (shown(&urls[0], "cluster_id").await, shown(&urls[0], "member_id").await);

    // The member that may bootstrap comes back empty, while all that have data are down.
    (0..3).for_each(|member| cluster.kill(member).expect("it runs"));
    cluster.wipe(0).expect("it has a directory");
    cluster.spawn(0).expect("it starts");
    logged(&cluster, 0, "start m1, m2, with --auto-join").await;
    (1..3).for_each(|member| cluster.spawn(member).expect("it starts"));
    ready(&urls).await;
    assert_eq!(shown(&urls[0], "cluster_id").await, cluster_id);
    assert_ne!(shown(&urls[0], "member_id").await, id);
    assert_eq!(bounded(kv(&urls[0]).range(get_request("kept", true))).await.unwrap().count, 1);
    let request = pb::MemberListRequest::default();
    let listed = bounded(ClusterClient::new(channel(&urls[0])).member_list(request)).await;
    let learners: Vec<bool> = listed.unwrap().members.iter().map(|it| it.is_learner).collect();
    assert_eq!(learners, [false; 3]);
}

#[tokio::test]
async fn a_copy_of_the_settings_of_a_running_member_does_not_replace_it() {
    let mut cluster = Cluster::start(&binary(), 1, &["--auto-join"]).expect("it starts");
    let copy = cluster.add().expect("ports");
    let url = cluster.members[0].peer_url.clone();
    let advertised = format!("--initial-advertise-peer-urls={url}");
    let flags = ["--name=m0", &advertised, &format!("--initial-cluster=m0={url}")];
    cluster.spawn_with(copy, &flags).expect("it starts");
    logged(&cluster, copy, "another member runs at its peer URL").await;
}
