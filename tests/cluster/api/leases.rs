//! A lease expires although leadership keeps moving, and a lease may have a negative id.

use crate::binary;
use crate::support::client::{CALL_MAX, bounded, channel, status, wait_writable};
use crate::support::members::move_leader;
use crate::support::tools::restore;
use detcd_proto::etcdserverpb as pb;
use detcd_proto::etcdserverpb::lease_client::LeaseClient;
use detcd_proto::v3lockpb::LockRequest;
use detcd_proto::v3lockpb::lock_client::LockClient;
use harness::{Cluster, Run};
use std::time::{Duration, Instant};

/// Renews a lease, and returns its TTL.
async fn renew(url: &str, id: i64) -> i64 {
    let request = futures::stream::iter([pb::LeaseKeepAliveRequest { id }]);
    let responses = bounded(LeaseClient::new(channel(url)).lease_keep_alive(request)).await;
    responses.expect("a stream").message().await.expect("a leader").expect("a response").ttl
}

/// Each new leader inherits the remaining TTL, so leader changes do not keep a lease alive.
#[tokio::test]
async fn a_lease_ends_although_no_leader_stays_for_its_ttl() {
    const TTL: i64 = 4;
    let cluster = Cluster::start(&binary(), 3, &[]).expect("three members start");
    let urls = cluster.endpoints();
    assert!(wait_writable(&urls[0], CALL_MAX).await, "a fresh cluster takes writes");

    let mut leases = LeaseClient::new(channel(&urls[0]));
    let granted = Instant::now();
    for (id, ttl) in [(1, TTL), (2, 100)] {
        bounded(leases.lease_grant(pb::LeaseGrantRequest { id, ttl })).await.expect("granted");
    }

    for moves in 0.. {
        assert!(moves < 20, "the lease is alive after {:?}", granted.elapsed());
        move_leader(&urls, moves % 3).await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        let alive = bounded(leases.lease_leases(pb::LeaseLeasesRequest {})).await;
        if alive.is_ok_and(|alive| alive.leases == [pb::LeaseStatus { id: 2 }]) {
            break;
        }
    }
    assert!(granted.elapsed() >= Duration::from_secs(TTL.unsigned_abs()), "it ended early");

    // Only the first renewal in a term goes through the log.
    assert_eq!(renew(&urls[0], 2).await, 100);
    let before = status(&urls[0]).await.expect("it is up");
    for _ in 0..50 {
        assert_eq!(renew(&urls[0], 2).await, 100);
    }
    let after = status(&urls[0]).await.expect("it is up");
    assert!(after.raft_index < before.raft_index + 10, "{before:?}, then {after:?}");
}

#[tokio::test]
async fn a_lease_with_a_negative_id_holds_a_lock_and_survives_a_restore() {
    let mut cluster = Cluster::start(&binary(), 1, &[]).expect("a member starts");
    let url = cluster.endpoints().remove(0);
    let grant = pb::LeaseGrantRequest { id: -26, ttl: 3600 };
    bounded(LeaseClient::new(channel(&url)).lease_grant(grant)).await.expect("granted");

    let lock = LockRequest { name: "lock".into(), lease: -26 };
    let held = bounded(LockClient::new(channel(&url)).lock(lock)).await.expect("it is free");
    assert_eq!(held.key, "lock/-1a");

    let file = cluster.members[0].dir.with_file_name("backup.db");
    detcdctl(&url, &["snapshot", "save", &file.to_string_lossy()]);
    cluster.kill(0).expect("it dies");
    cluster.wipe(0).expect("its directory is removed");
    restore(&cluster, 0, &file, &[]);
    cluster.spawn(0).expect("it starts again");
    cluster.wait_ready(0, CALL_MAX).expect("it serves");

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
