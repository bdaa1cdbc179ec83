//! A leader transfers leadership only if its peers have healthier disks.

use crate::support::put_keys;
use sim_scenario::*;

async fn write_through_every_member(cluster: &Cluster) {
    let write = async |member| put_keys(&cluster.client(member), 3).await;
    join_all(cluster.members().into_iter().map(write)).await;
}

#[test]
fn equally_slow_disks_keep_their_leader_and_elect_the_next_in_one_term() {
    Scenario::new().run(async |cluster| {
        let old = cluster.leader().await;
        let term = cluster.term();

        for member in cluster.members() {
            cluster.slow_fsync(member, millis(1500));
        }
        write_through_every_member(&cluster).await;
        assert_eq!(cluster.term(), term);

        cluster.crash(old);
        let new = cluster.new_leader(old).await;
        cluster.client(new).put("k", "v").await.unwrap();
        assert_eq!(cluster.term(), term + 1);
    });
}

#[test]
fn leader_is_unchanged_when_all_disks_hang() {
    Scenario::new().run(async |cluster| {
        let client = cluster.client(cluster.leader().await);
        let term = cluster.term();

        for member in cluster.members() {
            cluster.stall_fsync(member);
        }
        assert_eq!(client.put("k", "v").await.unwrap_err(), "etcdserver: request timed out");

        cluster.end_faults().await;
        write_through_every_member(&cluster).await;
        assert_eq!(cluster.term(), term);
    });
}

/// A leader whose WAL is stalled appends empty entries, to learn whether its peers are faster.
#[test]
fn idle_leader_with_a_slow_disk_stops_writing() {
    Scenario::new().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        cluster.slow_fsync(0, millis(2800));
        cluster.slow_fsync(1, millis(700));
        cluster.slow_fsync(2, millis(700));
        let client = cluster.client(1);
        client.put("k", "v").await.unwrap();

        let is_idle = async || {
            let before = client.status().await.unwrap().raft_index;
            sleep(secs(4)).await;
            client.status().await.unwrap().raft_index == before
        };
        eventually(secs(21), is_idle).await;
    });
}

#[test]
fn member_records_a_stalled_fsync_while_it_is_still_outstanding() {
    Scenario::new().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        cluster.stall_fsync(2);
        cluster.client(0).put("k", "v").await.unwrap();

        let reporter = timeout(secs(3), cluster.wait_for(TriggerEvent::SyncStalled)).await;
        assert_eq!(reporter, Some(2));
    });
}
