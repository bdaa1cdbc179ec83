//! Members with temporarily incorrect peer URLs or slow connection setup.

use crate::binary;
use crate::support::client::{channel, put, status, with_timeout};
use crate::support::members::{make_undialable, move_leader, restart_with};
use crate::support::members::{unused_url, wait_for_log_lines, wait_until_all_serve};
use crate::support::timeouts::LONG_TIMEOUT;
use crate::support::tools::doctor;
use detcd_proto::etcdserverpb as pb;
use harness::certificates::Certificates;
use harness::{Cluster, eventually_async};
use pb::cluster_client::ClusterClient;
use pb::lease_client::LeaseClient;
use std::time::Duration;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

/// Longer than the election timeout, which is the initial value of all peer timeouts.
const STALL: Duration = Duration::from_millis(1500);

/// Changes the peer URL of a member through that member itself.
async fn update_peer_url(cluster: &Cluster, index: usize, peer_url: &str) {
    let url = &cluster.members[index].client_url;
    let id = status(url).await.unwrap().header.unwrap().member_id;
    let request = pb::MemberUpdateRequest { id, peer_ur_ls: vec![peer_url.to_string()] };
    with_timeout(ClusterClient::new(channel(url)).member_update(request)).await.unwrap();
}

#[tokio::test]
async fn unreachable_peer_urls_cause_no_outage_and_can_be_reverted() {
    let mut cluster = Cluster::start(&binary(), 3, &[]).unwrap();
    for index in 0..2 {
        update_peer_url(&cluster, index, &unused_url()).await;
    }
    wait_for_log_lines(&cluster, 2, &["cannot reach peer"]);
    wait_until_all_serve(&cluster).await;

    // After the restart, this member cannot dial any peer and relies on inbound connections.
    restart_with(&mut cluster, 2, &[]);
    for index in 0..2 {
        update_peer_url(&cluster, index, &cluster.members[index].peer_url).await;
    }
    wait_until_all_serve(&cluster).await;
}

#[tokio::test]
async fn peer_tls_can_be_enabled_by_updating_all_urls_before_restarting() {
    let certificates = Certificates::new().unwrap();
    let flags = certificates.peer_flags();
    let mut cluster = Cluster::start(&binary(), 3, &[]).unwrap();
    for index in 0..3 {
        cluster.members[index].peer_url = cluster.members[index].peer_url.replace("http", "https");
        update_peer_url(&cluster, index, &cluster.members[index].peer_url).await;
    }
    wait_until_all_serve(&cluster).await;

    for index in 0..3 {
        cluster.kill(index).unwrap();
        cluster.spawn_with(index, &flags.each_ref().map(String::as_str)).unwrap();
    }
    wait_until_all_serve(&cluster).await;
}

#[tokio::test]
async fn a_member_at_a_new_address_serves_and_leads_before_its_url_is_updated() {
    let mut cluster = Cluster::start(&binary(), 3, &[]).unwrap();
    let urls = cluster.endpoints();
    for index in 0..3 {
        cluster.members[index].peer_url = unused_url();
        restart_with(&mut cluster, index, &["--feature-gates=InitialCorruptCheck=true"]);
        move_leader(&urls, index).await;

        let follower = &urls[(index + 1) % 3];
        eventually_async(LONG_TIMEOUT, "a renewal is forwarded", async || {
            renew(follower).await.is_ok()
        })
        .await;
        eventually_async(LONG_TIMEOUT, "doctor warns", async || {
            doctor(follower).contains("peer URL it cannot reach")
        })
        .await;

        update_peer_url(&cluster, index, &cluster.members[index].peer_url).await;
        wait_until_all_serve(&cluster).await;
        eventually_async(LONG_TIMEOUT, "the doctor warning clears", async || {
            !doctor(follower).contains("peer URL it cannot reach")
        })
        .await;
    }
}

#[tokio::test]
async fn corrected_peer_url_survives_a_crash() {
    let mut cluster = Cluster::start(&binary(), 2, &[]).unwrap();
    update_peer_url(&cluster, 0, &unused_url()).await;
    update_peer_url(&cluster, 0, &cluster.members[0].peer_url).await;

    // There is no later entry whose write would also persist the commit index.
    tokio::time::sleep(Duration::from_secs(5)).await;
    make_undialable(&mut cluster, 1);
    wait_until_all_serve(&cluster).await;
}

/// Sends one keep-alive, which a follower must forward to the leader. The lease need not exist.
async fn renew(url: &str) -> Result<(), tonic::Status> {
    let renewals = futures::stream::iter([pb::LeaseKeepAliveRequest { id: 1 }]);
    let mut responses =
        with_timeout(LeaseClient::new(channel(url)).lease_keep_alive(renewals)).await?;
    responses.message().await.map(drop)
}

#[tokio::test]
async fn undialable_leader_still_replicates() {
    let mut cluster = Cluster::start(&binary(), 3, &[]).unwrap();
    let urls = cluster.endpoints();
    make_undialable(&mut cluster, 0);
    move_leader(&urls, 0).await;
    put(&urls[1], "long", &"v".repeat(1 << 20)).await.expect("leader should pull the proposal");

    // The follower cannot forward a renewal, and fails it instead of waiting for another leader.
    let error = renew(&urls[1]).await.expect_err("leader should be unreachable");
    assert!(error.message().ends_with("possibly due to connection lost"), "{error}");
}

#[tokio::test]
async fn member_fetches_a_snapshot_after_missing_a_leader_url_change() {
    check_missed_leader_url_change(/* changes_initial_flags */ true).await;
}

#[tokio::test]
async fn a_moved_leader_is_found_although_its_initial_flags_name_the_old_address() {
    check_missed_leader_url_change(/* changes_initial_flags */ false).await;
}

/// The leader moves to a new peer URL while the third member is down.
async fn check_missed_leader_url_change(changes_initial_flags: bool) {
    let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=1"];
    let mut cluster = Cluster::start(&binary(), 3, &flags).unwrap();
    let urls = cluster.endpoints();
    move_leader(&urls, 0).await;
    cluster.kill(2).unwrap();

    let new_url = unused_url();
    update_peer_url(&cluster, 0, &new_url).await;
    if changes_initial_flags {
        cluster.members[0].peer_url.clone_from(&new_url);
    }
    restart_with(&mut cluster, 0, &[&format!("--listen-peer-urls={new_url}")]);
    move_leader(&urls[..2], 0).await;
    for number in 0..200 {
        put(&urls[0], "key", &number.to_string()).await.unwrap();
    }

    cluster.spawn(2).unwrap();
    cluster.wait_ready(2, LONG_TIMEOUT).unwrap();
    wait_for_log_lines(&cluster, 2, &["snapshot installed"]);
}

/// The member cannot dial the leader, so the leader opens the transfer.
#[tokio::test]
async fn member_receives_a_snapshot_from_a_leader_at_an_unknown_url() {
    let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=1"];
    let mut cluster = Cluster::start(&binary(), 3, &flags).unwrap();
    let urls = cluster.endpoints();
    cluster.kill(2).unwrap();

    let new_url = unused_url();
    restart_with(&mut cluster, 0, &[&format!("--listen-peer-urls={new_url}")]);
    move_leader(&urls[..2], 0).await;
    for number in 0..200 {
        put(&urls[0], "key", &number.to_string()).await.unwrap();
    }

    cluster.spawn(2).unwrap();
    wait_for_log_lines(&cluster, 2, &["snapshot installed"]);
}

/// Puts a proxy that stalls each new connection in front of a member's peer port. Returns the flag
/// that makes the member listen behind the proxy.
async fn stall_handshakes(cluster: &mut Cluster, index: usize) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let member = &mut cluster.members[index];
    let target = member.peer_url.replace("http://", "");
    let flag = format!("--listen-peer-urls=https://{target}");
    member.peer_url = format!("https://{}", listener.local_addr().unwrap());

    tokio::spawn(async move {
        while let Ok((mut caller, _)) = listener.accept().await {
            let target = target.clone();
            tokio::spawn(async move {
                tokio::time::sleep(STALL).await;
                copy_bidirectional(&mut caller, &mut TcpStream::connect(target).await?).await
            });
        }
    });
    flag
}

/// Three kinds of peer connection have their own timeouts: the corruption check at startup,
/// replication, and the snapshot transfer to a new member. A slow handshake must fail none of them.
#[tokio::test(flavor = "multi_thread")]
async fn members_start_replicate_and_join_despite_slow_peer_handshakes() {
    let certificates = Certificates::new().unwrap();
    let peer_flags = certificates.peer_flags();
    let mut flags: Vec<&str> = peer_flags.iter().map(String::as_str).collect();
    flags.push("--feature-gates=InitialCorruptCheck=true");
    flags.extend(["--snapshot-count=10", "--snapshot-catchup-entries=1"]);

    let mut cluster = Cluster::prepare(&binary(), 2, &flags).unwrap();
    let listens =
        [stall_handshakes(&mut cluster, 0).await, stall_handshakes(&mut cluster, 1).await];
    for (index, listen) in listens.iter().enumerate() {
        cluster.spawn_with(index, &[listen]).unwrap();
    }
    wait_until_all_serve(&cluster).await;

    let url = cluster.members[0].client_url.clone();
    for number in 0..50 {
        put(&url, "key", &number.to_string()).await.unwrap();
    }

    let joiner = cluster.add().unwrap();
    let listen = stall_handshakes(&mut cluster, joiner).await;
    let peer_ur_ls = vec![cluster.members[joiner].peer_url.clone()];
    let add = pb::MemberAddRequest { peer_ur_ls, is_learner: true };
    eventually_async(LONG_TIMEOUT, "the learner is added", async || {
        with_timeout(ClusterClient::new(channel(&url)).member_add(add.clone())).await.is_ok()
    })
    .await;
    cluster.spawn_with(joiner, &[&listen, "--initial-cluster-state=existing"]).unwrap();
    cluster.wait_ready(joiner, LONG_TIMEOUT).unwrap();
    wait_for_log_lines(&cluster, joiner, &["snapshot installed"]);
}
