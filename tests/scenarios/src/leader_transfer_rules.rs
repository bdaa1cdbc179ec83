//! The individual rules that decide whether a leader transfers leadership, and to which member.
//!
//! The rules are in the server's `leader_transfer.rs` and `health.rs`.

use crate::support::{incompressible, put_keys};
use sim_scenario::*;
use std::time::Duration;

/// Makes m0 the leader, and waits until all links count as stable.
async fn lead_from_m0(cluster: &Cluster) {
    cluster.move_leader(0).await.unwrap();
    sleep(secs(7)).await;
}

/// Like `lead_from_m0`, but after an optional transfer, so that only required transfers remain.
async fn lead_from_m0_in_cooldown(cluster: &Cluster) {
    let stalled = cluster.leader().await;
    cluster.stall_fsync(stalled);
    cluster.client(cluster.others(stalled)[0]).put("k", "v").await.unwrap();
    cluster.new_leader(stalled).await;
    cluster.heal().await;
    lead_from_m0(cluster).await;
}

/// The number of automatic transfers that m0 has begun.
fn attempts(cluster: &Cluster) -> usize {
    cluster.log(0).matches("transferring leadership: ").count()
}

async fn assert_no_transfer_for(cluster: &Cluster, duration: Duration) {
    let before = attempts(cluster);
    sleep(duration).await;
    assert_eq!(attempts(cluster), before);
}

async fn assert_replaced_within(cluster: &Cluster, limit: Duration) -> Member {
    timeout(limit, cluster.new_leader(0)).await.expect("m0 should have been replaced")
}

/// The followers of m0 by ascending ID. Among equals, the leader chooses the last one.
fn followers_by_id(cluster: &Cluster) -> Vec<Member> {
    let mut followers = cluster.others(0);
    followers.sort_by_key(|member| cluster.id(*member));
    followers
}

/// Sends a put without waiting for it.
fn put_in_background(cluster: &Cluster, member: Member) {
    let client = cluster.client(member);
    cluster.spawn(async move { drop(client.put("k", "v").await) });
}

/// Sends a put at a fixed interval, until the task is canceled.
fn keep_writing(cluster: &Cluster, member: Member, interval: Duration) -> Task<()> {
    let writer = cluster.clone();
    cluster.spawn(async move {
        loop {
            put_in_background(&writer, member);
            sleep(interval).await;
        }
    })
}

/// Takes a link down for two seconds out of every five, until the task is canceled.
fn flap(cluster: &Cluster, member: Member, others: &'static [Member]) -> Task<()> {
    let flapping = cluster.clone();
    cluster.spawn(async move {
        loop {
            let link = flapping.partition(&[member], others);
            sleep(secs(2)).await;
            link.end();
            sleep(secs(3)).await;
        }
    })
}

/// A cluster whose members read every checkpointed value from disk.
fn with_cold_values() -> Scenario {
    let scenario = Scenario::new().flag("snapshot-count", 10).flag("resident-bytes", 0);
    scenario.configure(|plan| plan.options.cold_reads_per_mille = 1_000)
}

/// Blocks m0's applier on a disk read for eight seconds. Its WAL keeps working.
fn hang_reads_of_m0(cluster: &Cluster) {
    cluster.inject(Fault::ReadStall { target: Target::Member(0), for_ms: 8_000 });
    let client = cluster.client(1);
    let txn = Txn::new().if_value("key/000", "other").then_delete("key/000");
    cluster.spawn(async move { drop(client.txn(txn).await) });
}

#[test]
fn leader_with_hung_reads_is_replaced_after_two_timeouts() {
    with_cold_values().run(async |cluster| {
        put_keys(&cluster.client(0), 30).await;
        lead_from_m0(&cluster).await;

        hang_reads_of_m0(&cluster);
        assert_no_transfer_for(&cluster, millis(1900)).await;
        assert_replaced_within(&cluster, secs(2)).await;
    });
}

#[test]
fn leader_that_waits_for_a_checkpoint_is_replaced() {
    let scenario = Scenario::new().configure(|plan| {
        plan.options.separate_wal_dir = true;
        plan.options.limits.insert("memory_bytes".into(), 16 << 20);
        plan.options.checkpoints.log_bytes = 256 << 10;
    });
    scenario.run(async |cluster| {
        lead_from_m0(&cluster).await;

        // The WAL keeps working, but the puts build up a backlog that m0 cannot checkpoint.
        let target = Target::Member(0);
        cluster.inject(Fault::DataStall { target, written_bytes: 0, for_ms: 8_000 });
        for number in 0..12 {
            let value = incompressible(number, 100 << 10);
            cluster.client(1).put("k", value).await.unwrap();
        }
        assert_replaced_within(&cluster, secs(4)).await;
    });
}

#[test]
fn stalled_wal_causes_an_early_transfer_even_after_a_single_write() {
    Scenario::new().run(async |cluster| {
        lead_from_m0(&cluster).await;

        cluster.stall_fsync(0);
        cluster.client(1).put("k", "v").await.unwrap();
        assert_replaced_within(&cluster, millis(1500)).await;
    });
}

/// The followers' reports still show their own stall, but a fast commit is better evidence.
#[test]
fn stalled_leader_is_replaced_early_by_recovered_followers() {
    Scenario::new().run(async |cluster| {
        lead_from_m0(&cluster).await;
        let stalls = [cluster.stall_fsync(1), cluster.stall_fsync(2)];
        put_in_background(&cluster, 0);
        sleep(millis(900)).await;
        for stall in stalls {
            stall.end();
        }
        sleep(millis(500)).await;

        cluster.stall_fsync(0);
        cluster.client(1).put("k", "v").await.unwrap();
        assert_replaced_within(&cluster, millis(1500)).await;
    });
}

/// A write that starts a new WAL segment needs several fsyncs.
#[test]
fn write_that_needs_several_slow_fsyncs_requires_a_transfer() {
    let scenario = Scenario::new().configure(|plan| plan.options.wal_segment_bytes = 64 << 10);
    scenario.run(async |cluster| {
        lead_from_m0_in_cooldown(&cluster).await;

        cluster.slow_fsync(0, millis(1500));
        cluster.client(1).put("k", incompressible(1, 100 << 10)).await.unwrap();
        assert_replaced_within(&cluster, secs(4)).await;
    });
}

/// A successor would need a second vote. It cannot reach the other follower, and m0 cannot fsync a
/// vote.
#[test]
fn stalled_leader_stays_if_no_successor_could_be_elected() {
    Scenario::new().run(async |cluster| {
        lead_from_m0(&cluster).await;
        cluster.partition(&[1], &[2]);
        // Wait until the followers have reported the failed link to the leader.
        sleep(secs(2)).await;

        cluster.stall_fsync(0);
        cluster.client(1).put("k", "v").await.unwrap();
        assert_no_transfer_for(&cluster, secs(5)).await;
    });
}

#[test]
fn hung_leader_stays_until_a_whole_quorum_is_five_times_as_fast() {
    with_cold_values().run(async |cluster| {
        put_keys(&cluster.client(0), 30).await;
        lead_from_m0(&cluster).await;

        cluster.slow_fsync(2, millis(900));
        hang_reads_of_m0(&cluster);
        assert_no_transfer_for(&cluster, secs(4)).await;
        assert_replaced_within(&cluster, secs(4)).await;
    });
}

#[test]
fn hung_leader_skips_a_successor_with_a_slow_disk() {
    with_cold_values().members(5).run(async |cluster| {
        put_keys(&cluster.client(0), 30).await;
        lead_from_m0(&cluster).await;

        let slow = followers_by_id(&cluster)[3];
        cluster.slow_fsync(slow, millis(900));
        hang_reads_of_m0(&cluster);
        assert_ne!(cluster.wait_for(TriggerEvent::LeadershipTransfer).await, slow);
    });
}

#[test]
fn stalled_leader_skips_a_successor_that_lags() {
    Scenario::new().members(5).run(async |cluster| {
        lead_from_m0(&cluster).await;
        let followers = followers_by_id(&cluster);
        cluster.delay(followers[3], millis(200));

        cluster.stall_fsync(0);
        put_in_background(&cluster, followers[0]);
        assert_ne!(cluster.wait_for(TriggerEvent::LeadershipTransfer).await, followers[3]);
    });
}

#[test]
fn stalled_leader_prefers_the_successor_with_the_most_links() {
    Scenario::new().members(5).run(async |cluster| {
        lead_from_m0(&cluster).await;
        let followers = followers_by_id(&cluster);
        cluster.partition(&[followers[1]], &followers[2..]);
        sleep(secs(2)).await;

        cluster.stall_fsync(0);
        put_in_background(&cluster, followers[0]);
        assert_eq!(cluster.new_leader(0).await, followers[0]);
    });
}

#[test]
fn required_transfer_prefers_the_shortest_election_timeout() {
    for (remote, local) in [(1, 2), (2, 1)] {
        let scenario = with_cold_values().member_flag(remote, "election-timeout", 3000);
        scenario.run(async |cluster| {
            put_keys(&cluster.client(0), 30).await;
            lead_from_m0(&cluster).await;

            hang_reads_of_m0(&cluster);
            assert_eq!(cluster.new_leader(0).await, local);
        });
    }
}

#[test]
fn leader_without_a_quorum_of_disks_is_replaced_once_the_links_are_stable() {
    Scenario::new().members(5).run(async |cluster| {
        lead_from_m0_in_cooldown(&cluster).await;

        // Only m1 can take over. The leader keeps its quorum of heartbeats, but cannot commit.
        let flapping = flap(&cluster, 1, &[3, 4]);
        cluster.partition(&[0], &[3, 4]);
        cluster.stall_fsync(2);
        put_in_background(&cluster, 1);
        assert_no_transfer_for(&cluster, secs(14)).await;

        flapping.cancel();
        assert_eq!(assert_replaced_within(&cluster, secs(8)).await, 1);
        cluster.client(3).put("k", "v").await.unwrap();
    });
}

#[test]
fn idle_leader_with_a_failed_link_is_replaced_after_three_timeouts() {
    Scenario::new().run(async |cluster| {
        lead_from_m0(&cluster).await;

        cluster.partition(&[0], &[2]);
        assert_no_transfer_for(&cluster, millis(2800)).await;
        assert_eq!(assert_replaced_within(&cluster, secs(2)).await, 1);
    });
}

/// Cuts the link between leader m0 and m2, gives the only possible successor m1 a `problem`, and
/// requires m0 to stay.
fn assert_failed_link_is_kept(scenario: Scenario, problem: impl AsyncFn(&Cluster) + Sync) {
    scenario.run(async |cluster| {
        lead_from_m0(&cluster).await;

        problem(&cluster).await;
        cluster.partition(&[0], &[2]);
        assert_no_transfer_for(&cluster, secs(8)).await;
    });
}

#[test]
fn failed_link_is_better_than_a_successor_with_a_slow_disk() {
    assert_failed_link_is_kept(Scenario::new(), async |cluster| {
        cluster.slow_fsync(1, millis(900));
    });
}

#[test]
fn failed_link_is_better_than_an_idle_successor_with_a_hung_disk() {
    assert_failed_link_is_kept(Scenario::new(), async |cluster| {
        cluster.stall_fsync(1);
    });
}

#[test]
fn failed_link_is_better_than_a_successor_with_a_full_disk() {
    assert_failed_link_is_kept(Scenario::new(), async |cluster| {
        cluster.fill_disk(1);
        sleep(secs(2)).await;
    });
}

#[test]
fn failed_link_is_better_than_a_successor_with_a_long_election_timeout() {
    let scenario = Scenario::new().member_flag(1, "election-timeout", 3000);
    assert_failed_link_is_kept(scenario, async |_| {});
}

#[test]
fn failed_link_is_better_than_a_successor_with_a_flapping_link() {
    Scenario::new().run(async |cluster| {
        lead_from_m0(&cluster).await;

        let flapping = flap(&cluster, 1, &[2]);
        cluster.partition(&[0], &[2]);
        assert_no_transfer_for(&cluster, secs(14)).await;
        flapping.cancel();
    });
}

#[test]
fn idle_successor_is_probed_again_once_its_slow_fsync_is_forgotten() {
    Scenario::new().run(async |cluster| {
        lead_from_m0(&cluster).await;
        let slow = cluster.slow_fsync(1, millis(900));
        cluster.partition(&[0], &[2]);
        sleep(secs(6)).await;

        slow.end();
        cluster.stall_fsync(1);
        assert_no_transfer_for(&cluster, secs(12)).await;
    });
}

/// The leader learns that the disk of m2 hangs before m1 does.
#[test]
fn hung_voter_does_not_count_toward_the_quorum_of_a_successor() {
    Scenario::new().members(5).run(async |cluster| {
        lead_from_m0(&cluster).await;
        cluster.crash(3);
        cluster.crash(4);
        let links = vec![(2, 1)];
        cluster.inject(Fault::Delay { links, from_ms: 800, to_ms: 801, for_ms: 16_000 });
        sleep(secs(9)).await;

        cluster.stall_fsync(2);
        put_in_background(&cluster, 1);
        assert_no_transfer_for(&cluster, secs(7)).await;
    });
}

#[test]
fn dead_voter_causes_no_transfer() {
    Scenario::new().run(async |cluster| {
        lead_from_m0(&cluster).await;

        cluster.crash(2);
        assert_no_transfer_for(&cluster, secs(6)).await;
    });
}

#[test]
fn transfer_does_not_trade_one_voter_for_another() {
    Scenario::new().members(5).run(async |cluster| {
        lead_from_m0(&cluster).await;

        cluster.partition(&[0], &[4]);
        cluster.partition(&[3], &[1, 2, 4]);
        assert_no_transfer_for(&cluster, secs(6)).await;
    });
}

/// A transfer to m1 would start the cooldown, and leave m4 without a leader for ten minutes.
#[test]
fn leader_waits_for_the_successor_that_reconnects_every_voter() {
    Scenario::new().members(5).run(async |cluster| {
        lead_from_m0(&cluster).await;

        let slow = cluster.slow_fsync(2, millis(900));
        cluster.client(2).put("k", "v").await.unwrap();
        cluster.partition(&[0], &[3, 4]);
        cluster.partition(&[1], &[4]);
        assert_no_transfer_for(&cluster, secs(6)).await;

        slow.end();
        assert_eq!(assert_replaced_within(&cluster, secs(13)).await, 2);
    });
}

#[test]
fn failed_transfer_is_retried_after_a_pause_and_loses_no_forwarded_write() {
    // The delay keeps a running successor from receiving the request to campaign.
    let sabotages: [fn(Member) -> Fault; 2] = [
        |successor| Fault::Kill { target: Target::Member(successor), down_ms: 7_000 },
        |successor| {
            let links = vec![(0, successor)];
            Fault::Delay { links, from_ms: 8_000, to_ms: 8_001, for_ms: 4_000 }
        },
    ];

    for sabotage in sabotages {
        Scenario::new().members(5).run(async |cluster| {
            lead_from_m0(&cluster).await;
            cluster.freeze_disk(0);
            put_in_background(&cluster, 1);

            let successor = cluster.wait_for(TriggerEvent::LeadershipTransfer).await;
            cluster.inject(sabotage(successor));
            cluster.wait_for_log(0, "transferring leadership: ").await;

            let survivor = if successor == 1 { 2 } else { 1 };
            let client = cluster.client(survivor).with_timeout(secs(3));
            let pause = assert_no_transfer_for(&cluster, secs(4));
            let (put, ()) = join(client.put("k", "v"), pause).await;
            put.unwrap();
            assert_replaced_within(&cluster, secs(2)).await;
        });
    }
}

/// Each attempt blocks writes for an election timeout.
#[test]
fn transfer_is_not_extended_once_the_successor_has_had_its_chance() {
    Scenario::new().members(5).run(async |cluster| {
        lead_from_m0(&cluster).await;
        cluster.freeze_disk(0);
        put_in_background(&cluster, 1);

        // The successor has caught up, but does not receive the request to campaign.
        let successor = cluster.wait_for(TriggerEvent::LeadershipTransfer).await;
        let links = vec![(0, successor)];
        cluster.inject(Fault::Delay { links, from_ms: 8_000, to_ms: 8_001, for_ms: 4_000 });
        sleep(millis(1500)).await;

        // The first put makes the successor lag again, which must not restart the transfer.
        let survivor = if successor == 1 { 2 } else { 1 };
        let client = cluster.client(survivor).with_timeout(millis(300));
        for _ in 0..3 {
            client.put("k", "v").await.unwrap();
            sleep(millis(100)).await;
        }
    });
}

#[test]
fn transfer_to_a_slow_successor_is_not_extended_after_it_crashes() {
    Scenario::new().members(5).run(async |cluster| {
        lead_from_m0(&cluster).await;
        for member in 1..4 {
            cluster.slow_fsync(member, millis(100));
        }
        cluster.partition(&[0], &[4]);

        // The successor has entries left to fsync when it crashes.
        let writes = keep_writing(&cluster, 0, millis(50));
        let successor = cluster.wait_for(TriggerEvent::LeadershipTransfer).await;
        cluster.crash(successor);
        writes.cancel();

        cluster.client(0).with_timeout(secs(3)).put("k", "v").await.unwrap();
    });
}

/// The successor needs more than an election timeout to fsync the entries that it lacks.
#[test]
fn transfer_to_a_slow_successor_is_extended_until_it_has_caught_up() {
    Scenario::new().run(async |cluster| {
        lead_from_m0(&cluster).await;

        cluster.slow_fsync(1, millis(1400));
        cluster.slow_fsync(2, millis(1400));
        cluster.freeze_disk(0);
        let writes = keep_writing(&cluster, 1, millis(250));

        cluster.wait_for(TriggerEvent::LeadershipTransfer).await;
        assert_replaced_within(&cluster, secs(7)).await;
        writes.cancel();
    });
}

/// The checkers must accept a second transfer that begins at about the time when they stop
/// tolerating the effects of the first one.
#[test]
fn successor_of_a_full_leader_transfers_leadership_because_of_its_failed_link() {
    for fsync_us in [100_000, 150_000, 200_000] {
        let scenario = Scenario::new().members(5);
        let scenario = scenario.configure(|plan| plan.options.fsync_us = (fsync_us, fsync_us + 1));
        scenario.run(async |cluster| {
            lead_from_m0(&cluster).await;
            cluster.partition(&[1], &[2]);
            sleep(secs(4)).await;

            cluster.fill_disk(0);
            eventually(secs(10), async || matches!(cluster.current_leader(), Some(3 | 4))).await;
        });
    }
}
