//! Peer links that are slow or corrupt data, and the guarantees of `--election-timeout`.

use crate::support::restart_and_wait;
use sim_scenario::*;

/// Writes through the leader, and reads the value from every member.
async fn replicate(cluster: &Cluster, value: &str) {
    cluster.client(cluster.leader().await).put("k", value).await.unwrap();
    for member in cluster.members() {
        assert_eq!(cluster.client(member).get("k").await.unwrap(), value);
    }
}

fn any_member_logged(cluster: &Cluster, text: &str) -> bool {
    cluster.members().into_iter().any(|member| cluster.log(member).contains(text))
}

#[test]
fn replication_slower_than_the_election_timeout_causes_no_election() {
    Scenario::new().run(async |cluster| {
        let term = cluster.term();
        cluster.inject(Fault::SlowLinks {
            bytes_per_second: 400_000,
            value_bytes: 1,
            for_ms: 5000,
        });

        let start = Instant::now();
        replicate(&cluster, &"x".repeat(700_000)).await;
        assert!(start.elapsed() > millis(1500), "the links should be throttled");

        assert_eq!(cluster.term(), term);
        assert!(!any_member_logged(&cluster, "reconnecting to peer"));
    });
}

#[test]
fn bit_flipped_in_transit_does_not_reach_the_log() {
    Scenario::new().run(async |cluster| {
        cluster.inject(Fault::FlipInTransit { bit: 4000 });
        replicate(&cluster, &"x".repeat(1000)).await;
        assert!(any_member_logged(&cluster, "message was corrupted in transit"));
    });
}

#[test]
fn leader_may_pause_for_less_than_the_election_timeout() {
    Scenario::new().flag("election-timeout", 6000).run(async |cluster| {
        let term = cluster.term();

        let pause = cluster.pause(cluster.leader().await);
        sleep(millis(5500)).await;
        pause.end();

        replicate(&cluster, "v").await;
        assert_eq!(cluster.term(), term);
    });
}

#[test]
fn member_with_a_long_election_timeout_does_not_replace_a_killed_leader() {
    Scenario::new().flag("election-timeout", 3000).run(async |cluster| {
        // All else being equal, the member with the lowest ID would campaign first.
        let remote = (0..3).min_by_key(|member| cluster.id(*member)).unwrap();
        for member in cluster.others(remote) {
            cluster.set_flag(member, "election-timeout", 1000);
            restart_and_wait(&cluster, member).await;
        }

        let old = cluster.others(remote)[0];
        cluster.move_leader(old).await.unwrap();
        sleep(secs(1)).await;
        replicate(&cluster, "v").await;

        cluster.crash(old);
        assert_ne!(cluster.new_leader(old).await, remote);
    });
}

/// Followers exchange no messages, and replacing a link counts as a send failure.
#[test]
fn idle_link_to_a_member_with_a_long_election_timeout_stays_open() {
    Scenario::new().member_flag(2, "election-timeout", 10_000).run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        let client = cluster.client(1);
        let failures = async || match client.metric("etcd_network_peer_sent_failures_total").await {
            Err(error) if error.code == Code::NotFound => 0.0,
            scraped => scraped.unwrap(),
        };

        let before = failures().await;
        sleep(secs(8)).await;
        assert_eq!(failures().await, before);

        // The metric has no series until the first failure, so check that a failure would count.
        cluster.crash(2);
        sleep(secs(8)).await;
        assert!(failures().await > before);
    });
}
