//! Automatic leadership transfer under long and repeated faults.

use sim_scenario::*;
use std::time::Duration;

/// Makes m0 the leader, and waits until the members have been connected long enough for a
/// membership change.
async fn lead_from_m0(cluster: &Cluster) {
    cluster.move_leader(0).await.unwrap();
    sleep(secs(7)).await;
}

/// Stalls the leader's fsyncs with a write pending, and then lets the cluster recover.
async fn stall_leader(cluster: &Cluster, duration: Duration) {
    let leader = cluster.leader().await;
    cluster.stall_fsync(leader);
    cluster.client(cluster.others(leader)[0]).put("k", "v").await.unwrap();
    sleep(duration).await;
    cluster.heal().await;
}

#[test]
fn hung_leader_is_replaced_after_a_removal_that_it_cannot_apply() {
    Scenario::new().members(4).run(async |cluster| {
        lead_from_m0(&cluster).await;
        cluster.freeze_disk(0);

        let client = cluster.client(1).with_timeout(secs(3));
        let _checked_by_another_test = client.remove_member(3).await;
        cluster.wait_for_exit(3).await;

        client.put("k", "v").await.unwrap();
        assert_ne!(cluster.leader().await, 0);
    });
}

#[test]
fn membership_change_under_a_hung_leader_reports_success() {
    Scenario::new().spare_members(1).run(async |cluster| {
        lead_from_m0(&cluster).await;
        cluster.freeze_disk(0);

        cluster.client(1).with_timeout(secs(1)).add_member(3).await.unwrap();

        cluster.new_leader(0).await;
        cluster.client(1).put("k", "v").await.unwrap();
    });
}

#[test]
fn member_with_a_long_election_timeout_does_not_inherit_leadership() {
    Scenario::new().member_flag(2, "election-timeout", 5000).run(async |cluster| {
        lead_from_m0(&cluster).await;

        for stall_ms in [2000, 2000, 1500, 3000] {
            cluster.delay(2, millis(80));
            stall_leader(&cluster, millis(stall_ms)).await;
            assert_ne!(cluster.leader().await, 2);
        }
    });
}

#[test]
fn fsyncs_below_the_election_timeout_cause_no_transfer() {
    Scenario::new().members(5).background_load(10).run(async |cluster| {
        let term = cluster.term();

        cluster.slow_fsync(cluster.leader().await, millis(700));
        sleep(secs(8)).await;

        assert_eq!(cluster.term(), term);
    });
}

/// The lease checkpoint interval is scaled down from five minutes to twenty seconds.
#[test]
fn leases_expire_while_each_leader_stalls_in_turn() {
    let scenario = Scenario::new().configure(|plan| plan.options.lease_checkpoint_ms = 20_000);
    scenario.members(5).run(async |cluster| {
        let term = cluster.term();
        let lease = cluster.client(0).grant(15).await.unwrap();

        for _ in 0..4 {
            stall_leader(&cluster, millis(1500)).await;
            sleep(secs(2)).await;
        }
        assert_eq!(cluster.client(0).time_to_live(lease).await.unwrap(), -1);
        assert_eq!(cluster.term(), term + 1);

        sleep(secs(30)).await;
        stall_leader(&cluster, millis(1500)).await;
        assert_eq!(cluster.term(), term + 2, "the cooldown should have ended");
    });
}

#[test]
fn cooldown_survives_a_restart_of_the_former_leader() {
    Scenario::new().run(async |cluster| {
        let former = cluster.leader().await;
        stall_leader(&cluster, millis(1500)).await;
        let successor = cluster.new_leader(former).await;

        cluster.restart(former);
        cluster.heal().await;
        stall_leader(&cluster, millis(1500)).await;

        assert_eq!(cluster.leader().await, successor);
    });
}

#[test]
fn very_slow_leader_is_replaced_despite_earlier_transfers() {
    Scenario::new().run(async |cluster| {
        stall_leader(&cluster, millis(1500)).await;
        stall_leader(&cluster, millis(1500)).await;

        let slow = cluster.leader().await;
        let client = cluster.client(cluster.others(slow)[0]);
        cluster.slow_fsync(slow, millis(2800));
        client.put("k", "v").await.unwrap();
        sleep(secs(3)).await;

        let lease = client.grant(5).await.unwrap();
        assert_eq!(client.with_timeout(millis(300)).renew(lease).await.unwrap(), 5);
    });
}

/// To the leader, a follower with heavy packet loss looks like a link that fails now and then.
#[test]
fn unreliable_follower_causes_at_most_one_transfer() {
    Scenario::new().run(async |cluster| {
        lead_from_m0(&cluster).await;
        let term = cluster.term();

        for _ in 0..3 {
            let link = cluster.partition(&[cluster.leader().await], &[2]);
            sleep(secs(5)).await;
            link.end();
            sleep(secs(10)).await;
        }
        cluster.packet_loss(2, 35);
        sleep(secs(20)).await;

        assert_eq!(cluster.term(), term + 1);
    });
}

/// A member with a full disk transfers leadership promptly, so it may lead for less than a tick.
#[test]
fn move_leader_succeeds_if_the_target_leads_only_briefly() {
    Scenario::new().run(async |cluster| {
        // Shift m0's timers against the other members' ticks.
        cluster.crash(0);
        sleep(millis(1_040)).await;
        cluster.restart(0);
        sleep(secs(5)).await;
        cluster.fill_disk(0);

        // Vary the phase of the request, because leadership ends at the target's next check.
        for offset_ms in (0..1_000).step_by(25) {
            sleep(secs(5) + millis(offset_ms)).await;
            assert_ne!(cluster.leader().await, 0);

            cluster.move_leader(0).await.unwrap();
        }
    });
}
