//! Starts, changes and observes the members of a cluster.

use super::client::{channel, leader, status, wait_writable, with_timeout};
use super::timeouts::{LONG_TIMEOUT, TIMEOUT};
use crate::binary;
use anyhow::ensure;
use detcd_proto::etcdserverpb as pb;
use harness::{Cluster, Wait, eventually_async, free_ports, http, retry, retry_async};
use pb::cluster_client::ClusterClient;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;

const READINESS_WAIT: Wait = Wait::up_to(LONG_TIMEOUT).pause_ms(100);
const ADD_MEMBER_WAIT: Wait = Wait::up_to(TIMEOUT).pause_ms(200);

/// Waits until these members are voters and ready to serve.
pub(crate) async fn wait_voters_ready(urls: &[String]) {
    for url in urls {
        let probe = http::Request::get(url, "/readyz");
        eventually_async(READINESS_WAIT, &format!("{url} is ready"), async || {
            probe.send_async().await.is_ok_and(|response| response.status == 200)
        })
        .await;
    }
}

/// Adds a member, retrying until the existing members have been connected for long enough.
pub(crate) async fn add_member(url: &str, peer_url: &str, is_learner: bool) -> u64 {
    let added = retry_async(ADD_MEMBER_WAIT, async || {
        let request = pb::MemberAddRequest { peer_ur_ls: vec![peer_url.to_string()], is_learner };
        let outcome = with_timeout(ClusterClient::new(channel(url)).member_add(request)).await;
        if let Err(status) = &outcome {
            assert_eq!(status.message(), "etcdserver: unhealthy cluster");
        }
        outcome
    })
    .await
    .unwrap();
    added.member.unwrap().id
}

/// Returns a URL on which nothing is listening.
pub(crate) fn unused_url() -> String {
    format!("http://127.0.0.1:{}", free_ports(1).unwrap()[0])
}

/// Kills a member, starts it with these additional flags, and waits until it serves.
pub(crate) fn restart_with(cluster: &mut Cluster, index: usize, flags: &[&str]) {
    cluster.kill(index).unwrap();
    cluster.spawn_with(index, flags).unwrap();
    cluster.wait_ready(index, LONG_TIMEOUT).unwrap();
}

/// Restarts a member so that it can dial the others, but they can't dial it.
pub(crate) fn make_undialable(cluster: &mut Cluster, index: usize) {
    restart_with(cluster, index, &[&format!("--listen-peer-urls={}", unused_url())]);
}

/// Waits until each member accepts writes and can forward a request to the leader.
pub(crate) async fn wait_until_all_serve(cluster: &Cluster) {
    for url in cluster.endpoints() {
        assert!(wait_writable(&url, TIMEOUT).await, "{url} does not accept writes");
        let mut client = LeaseClient::new(channel(&url));
        let request = pb::LeaseTimeToLiveRequest { id: 1, keys: false };
        let outcome =
            retry_async(TIMEOUT, async || with_timeout(client.lease_time_to_live(request)).await)
                .await;
        assert!(outcome.is_ok(), "{url} cannot reach its leader: {outcome:?}");
    }
}

/// Kills these members, and removes their data directories.
pub(crate) fn wipe(cluster: &mut Cluster, members: &[usize]) {
    for index in members {
        cluster.kill(*index).unwrap();
        cluster.wipe(*index).unwrap();
    }
}

/// Shuts a member down gracefully, which takes a checkpoint.
pub(crate) fn stop(cluster: &mut Cluster, member: usize) {
    cluster.terminate(member).unwrap();
    cluster.wait_exit(member, LONG_TIMEOUT).unwrap().expect("member should exit");
}

/// Waits until the member's log contains all of `words`, and returns the log.
pub(crate) fn wait_for_log_lines(cluster: &Cluster, index: usize, words: &[&str]) -> String {
    retry(Wait::up_to(TIMEOUT).pause_ms(20), || {
        let log = cluster.log(index).unwrap();
        let has_all = words.iter().all(|words| log.contains(words));
        ensure!(has_all, "no {words:?} in the log of m{index}:\n{log}");
        Ok(log)
    })
    .unwrap()
}

/// Starts a member and asserts that it fails with `words` in its log.
pub(crate) fn assert_start_fails(cluster: &mut Cluster, index: usize, flags: &[&str], words: &str) {
    // Use a long election timeout, because a peer that responds slowly on a busy machine would be
    // treated as down.
    let flags = [flags, &["--election-timeout=20000"]].concat();
    cluster.spawn_with(index, &flags).unwrap();

    let exit = cluster.wait_exit(index, TIMEOUT).unwrap();
    let log = cluster.log(index).unwrap();
    assert!(exit.is_some_and(|status| !status.success()) && log.contains(words), "{log}");
}

/// Makes the member at `urls[target]` the leader.
pub(crate) async fn move_leader(urls: &[String], target: usize) {
    let target_id = status(&urls[target]).await.unwrap().header.unwrap().member_id;
    eventually_async(LONG_TIMEOUT, "leadership is transferred", async || {
        let Some(now) = leader(urls, LONG_TIMEOUT).await else { return false };
        if now == target {
            return true;
        }

        let mut client = MaintenanceClient::new(channel(&urls[now]));
        drop(with_timeout(client.move_leader(pb::MoveLeaderRequest { target_id })).await);
        false
    })
    .await;
}

/// The state in `/status`; empty if the member does not respond.
async fn member_state(url: &str) -> String {
    let Ok(response) = http::Request::get(url, "/status").send_async().await else {
        return String::new();
    };
    let status: serde_json::Value = serde_json::from_str(&response.body).unwrap_or_default();
    status["state"].as_str().unwrap_or_default().to_string()
}

/// Waits until `/status` at `url` names this state.
pub(crate) async fn wait_for_state(url: &str, wanted: &str) {
    retry_async(Wait::up_to(TIMEOUT).pause_ms(20), async || {
        let found = member_state(url).await;
        ensure!(found == wanted, "{url} is {found:?}, not {wanted}");
        Ok(())
    })
    .await
    .unwrap();
}

/// Starts three members, waits until they accept writes, and returns the cluster and client URLs.
pub(crate) async fn start_three_members(flags: &[&str]) -> (Cluster, Vec<String>) {
    let cluster = Cluster::start(&binary(), 3, flags).unwrap();
    let urls = cluster.endpoints();
    assert!(wait_writable(&urls[0], TIMEOUT).await, "cluster should accept writes");
    (cluster, urls)
}
