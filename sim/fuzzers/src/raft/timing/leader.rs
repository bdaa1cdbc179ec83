//! The leader's timers for heartbeats, check-quorum, retransmissions and reads.

use bytes::Bytes;
use detcd_raft::{Message, Payload, ReadState, majority};

use super::cluster::Cluster;
use super::expect::{Outcome, expect_after, expect_eq, expect_schedule};

/// Every voter and learner gets one heartbeat per interval, whether it responds or not.
pub(super) fn heartbeat_interval(cluster: &mut Cluster) -> Outcome {
    cluster.elect();
    let silent = cluster.pick_follower();
    let followers = cluster.learners_and_voters(cluster.voters.len());

    // Include a quorum check, which must not shift the schedule.
    let heartbeat = cluster.heartbeat();
    let ticks = cluster.election() + 2 * heartbeat;
    let is_due = |tick: u32| tick.is_multiple_of(heartbeat);
    expect_schedule("heartbeats", ticks, is_due, &followers, || {
        let output = cluster.tick_leader(|message| message.to != silent);
        output.receivers(|payload| matches!(payload, Payload::Heartbeat { .. }))
    })
}

/// A bare quorum keeps the leader in place. With check-quorum, the leader steps down after the
/// first whole election timeout without one, even though the learners still respond.
pub(super) fn check_quorum(cluster: &mut Cluster) -> Outcome {
    let leader = cluster.elect();
    let election = cluster.election();
    let quorum_count = majority(cluster.voters.len());

    let quorum = cluster.voters[..quorum_count].to_vec();
    let healthy_ticks = cluster.ticks_up_to(3 * election);
    for _ in 0..healthy_ticks {
        cluster.tick_leader(|message| quorum.contains(&message.to));
    }
    expect_eq("leader with a bare quorum", cluster.core(leader).is_leader(), true)?;

    // The quorum is checked at multiples of the election timeout.
    let responded_at = healthy_ticks - healthy_ticks % cluster.heartbeat();
    let ticks = (responded_at / election + 2) * election - healthy_ticks;

    let is_enabled = cluster.config.check_quorum;
    let minority = cluster.learners_and_voters(quorum_count - 1);
    let mut has_stepped_down = || {
        cluster.tick_leader(|message| message.to == leader || minority.contains(&message.to));
        !cluster.core(leader).is_leader()
    };
    if is_enabled {
        expect_after("step-down without a quorum", ticks, has_stepped_down)
    } else {
        expect_eq("step-down without check-quorum", (0..ticks).any(|_| has_stepped_down()), false)
    }
}

/// A lost append or probe is retried once per heartbeat interval, even if reads cause a heartbeat
/// response on every tick.
pub(super) fn append_retry(cluster: &mut Cluster) -> Outcome {
    let leader = cluster.elect();
    let follower = cluster.pick_follower();
    let is_append = |payload: &Payload| matches!(payload, Payload::Append { .. });
    let arrives = |message: &Message| message.to != follower || !is_append(&message.payload);

    let output = cluster.call(leader, |core| _ = core.propose(vec![Bytes::new()]));
    cluster.exchange(output, arrives);
    if cluster.rng.chance(500) {
        cluster.call(leader, |core| core.report_unreachable(follower));
    }

    // This read uses up the retry of the first interval.
    let mut ctx = 0;
    let output = cluster.call(leader, |core| _ = core.read_index(ctx));
    cluster.exchange(output, arrives);

    let heartbeat = cluster.heartbeat();
    let is_due = |tick: u32| tick.is_multiple_of(heartbeat);
    expect_schedule("append retries", 3 * heartbeat, is_due, &[follower], || {
        let mut receivers = cluster.tick_leader(arrives).receivers(is_append);
        ctx += 1;
        let output = cluster.call(leader, |core| _ = core.read_index(ctx));
        receivers.extend(cluster.exchange(output, arrives).receivers(is_append));
        receivers
    })
}

/// A lost snapshot offer is repeated once per election timeout.
pub(super) fn snapshot_retry(cluster: &mut Cluster) -> Outcome {
    let leader = cluster.elect();
    let follower = cluster.pick_follower();
    let is_offer = |payload: &Payload| matches!(payload, Payload::Snapshot { .. });

    let output = cluster.call(leader, |core| _ = core.propose(vec![Bytes::new()]));
    cluster.exchange(output, |message| message.to != follower);
    let output = cluster.call(leader, |core| {
        core.compact(core.applied_index());
        core.report_unreachable(follower);
    });
    expect_eq("first snapshot offer", output.receivers(is_offer), vec![follower])?;

    // After a quorum check, the follower counts as inactive until it answers the next heartbeat.
    let election = cluster.election();
    let step = if cluster.config.check_quorum { cluster.heartbeat() } else { 1 };
    let due = [election, 2 * election].map(|tick| tick.next_multiple_of(step));
    let is_due = |tick: u32| due.contains(&tick);
    expect_schedule("snapshot offers", due[1], is_due, &[follower], || {
        cluster.tick_leader(|message| !is_offer(&message.payload)).receivers(is_offer)
    })
}

/// A read that only learners and a minority confirm is rejected after an election timeout.
pub(super) fn read_timeout(cluster: &mut Cluster) -> Outcome {
    // A leader that steps down rejects its reads earlier.
    cluster.config.check_quorum = false;
    let leader = cluster.elect();
    let ticks = cluster.ticks_up_to(cluster.election());
    cluster.run_leader(ticks);

    let minority = cluster.learners_and_voters(majority(cluster.voters.len()) - 1);
    let arrives = |message: &Message| message.to == leader || minority.contains(&message.to);
    let output = cluster.call(leader, |core| _ = core.read_index(1));
    let mut reads = cluster.exchange(output, arrives).reads;

    expect_after("timeout of the leader's read", cluster.election(), || {
        reads.extend(cluster.tick_leader(arrives).reads);
        !reads.is_empty()
    })?;
    expect_eq("unconfirmed read", reads, vec![ReadState { ctx: 1, index: None }])
}

/// If the heartbeats for a read are lost, the next periodic heartbeat confirms it.
pub(super) fn read_retry(cluster: &mut Cluster) -> Outcome {
    let leader = cluster.elect();
    let heartbeat = cluster.heartbeat();
    let ticks = cluster.ticks_up_to(cluster.election());
    cluster.run_leader(ticks);

    cluster.call(leader, |core| _ = core.read_index(1));
    expect_after("read after a lost round", heartbeat - ticks % heartbeat, || {
        cluster.tick_leader(|_| true).reads.iter().any(|read| read.index.is_some())
    })
}
