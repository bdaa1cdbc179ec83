//! Lease renewals do not depend on disk I/O, and lease IDs may be negative.

use crate::binary;
use crate::support::client::{CALL_MAX, bounded, channel, put};
use crate::support::disks::start_on_faulty_disks;
use crate::support::members::move_leader;
use crate::support::tools::restore;
use detcd_proto::etcdserverpb as pb;
use detcd_proto::etcdserverpb::lease_client::LeaseClient;
use detcd_proto::v3lockpb::LockRequest;
use detcd_proto::v3lockpb::lock_client::LockClient;
use harness::{Cluster, Run};
use std::time::Duration;

/// Renews a lease, and returns its TTL.
async fn renew(url: &str, id: i64) -> i64 {
    let request = futures::stream::iter([pb::LeaseKeepAliveRequest { id }]);
    let responses = bounded(LeaseClient::new(channel(url)).lease_keep_alive(request)).await;
    responses.unwrap().message().await.unwrap().unwrap().ttl
}

async fn write_for_ever(url: &str) {
    loop {
        let _timed_out = put(url, "key", "value").await;
    }
}

/// As in etcd, the first renewal after a leader change must not wait for a commit.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: LD_PRELOAD")]
async fn new_leader_renews_leases_while_commits_are_stalled() {
    const TTL: i64 = 9;
    let (cluster, disks) = start_on_faulty_disks();
    let urls = cluster.endpoints();
    move_leader(&urls, 1).await;

    let grant = pb::LeaseGrantRequest { id: 1, ttl: TTL };
    bounded(LeaseClient::new(channel(&urls[0])).lease_grant(grant)).await.unwrap();
    move_leader(&urls, 0).await;
    put(&urls[0], "committed", "in this term").await.unwrap();

    // A client renews after a third of the TTL.
    let renewal_interval = Duration::from_secs(3);
    tokio::time::sleep(renewal_interval).await;
    disks[1].hang();
    disks[2].hang();
    for _ in 0..4 {
        assert_eq!(renew(&urls[0], 1).await, TTL);
        tokio::time::sleep(renewal_interval).await;
    }

    disks[1].heal();
    disks[2].heal();
    put(&urls[0], "committed", "again").await.unwrap();
    assert_eq!(renew(&urls[0], 1).await, TTL);
}

/// The leader's disk is slower than its peers', but not enough to trigger a leadership transfer.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: LD_PRELOAD")]
async fn leader_with_apply_lag_renews_live_leases_but_not_revoked_ones() {
    const TTL: i64 = 5;
    let (cluster, disks) = start_on_faulty_disks();
    let urls = cluster.endpoints();
    move_leader(&urls, 0).await;
    disks[0].slow_down(2800);
    disks[1].slow_down(700);
    disks[2].slow_down(700);

    let mut leases = LeaseClient::new(channel(&urls[1]));
    bounded(leases.lease_grant(pb::LeaseGrantRequest { id: 1, ttl: TTL })).await.unwrap();

    let renewer = async {
        for _ in 0..12 {
            assert_eq!(renew(&urls[1], 1).await, TTL);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        biased;
        () = renewer => {}
        () = write_for_ever(&urls[2]) => {}
    }

    bounded(leases.lease_revoke(pb::LeaseRevokeRequest { id: 1 })).await.unwrap();
    assert_eq!(renew(&urls[1], 1).await, 0);

    let request = pb::LeaseTimeToLiveRequest { id: 1, keys: false };
    tokio::select! {
        biased;
        response = bounded(leases.lease_time_to_live(request)) => {
            assert_eq!(response.unwrap().ttl, -1);
        }
        () = write_for_ever(&urls[2]) => {}
    }
}

#[tokio::test]
async fn a_lease_with_a_negative_id_holds_a_lock_and_survives_a_restore() {
    let mut cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let url = cluster.endpoints().remove(0);
    let grant = pb::LeaseGrantRequest { id: -26, ttl: 3600 };
    bounded(LeaseClient::new(channel(&url)).lease_grant(grant)).await.unwrap();

    let lock = LockRequest { name: "lock".into(), lease: -26 };
    let held =
        bounded(LockClient::new(channel(&url)).lock(lock)).await.expect("lock should be free");
    assert_eq!(held.key, "lock/-1a");

    let file = cluster.members[0].dir.with_file_name("backup.db");
    detcdctl(&url, &["snapshot", "save", &file.to_string_lossy()]);
    cluster.kill(0).unwrap();
    cluster.wipe(0).unwrap();
    restore(&cluster, 0, &file, &[]);
    cluster.spawn(0).unwrap();
    cluster.wait_ready(0, CALL_MAX).unwrap();

    assert_eq!(renew(&url, -26).await, 3600);
    assert_eq!(detcdctl(&url, &["lease", "list"]), "found 1 leases\n-00000000000001a\n");
    assert_eq!(detcdctl(&url, &["get", "lock/-1a"]), "lock/-1a\n\n");

    detcdctl(&url, &["lease", "revoke", "--", "-00000000000001a"]);
    assert_eq!(detcdctl(&url, &["get", "lock/-1a"]), "");
}

/// Runs a command that must succeed, and returns its output.
fn detcdctl(url: &str, words: &[&str]) -> String {
    harness::detcdctl(url).args(words).run_ok()
}
