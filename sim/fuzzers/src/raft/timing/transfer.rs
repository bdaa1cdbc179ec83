//! The timers of a leadership transfer. The target's `TimeoutNow` is always lost.

use bytes::Bytes;
use detcd_raft::{ConfChange, Message, NodeId, Payload};

use super::cluster::{Cluster, Output};
use super::expect::{Outcome, expect_after, expect_eq, expect_schedule};
use crate::raft::member::encode;

/// The leader repeats `TimeoutNow` after each heartbeat, and accepts proposals again after an
/// election timeout. Requesting the same transfer again does not extend it.
pub(super) fn abort(cluster: &mut Cluster) -> Outcome {
    let leader = cluster.elect();
    let target = cluster.voters[1];
    let election = cluster.election();
    let heartbeat = cluster.heartbeat();
    let started_at = cluster.ticks_up_to(election);
    cluster.run_leader(started_at);

    let output = cluster.call(leader, |core| _ = core.transfer_leader(target));
    expect_eq("first TimeoutNow", targets(&output), vec![target])?;
    let is_due = |tick: u32| (started_at + tick).is_multiple_of(heartbeat);
    expect_schedule("repeated TimeoutNow", election - 1, is_due, &[target], || {
        cluster.call(leader, |core| _ = core.transfer_leader(target));
        targets(&cluster.tick_leader(arrives))
    })?;

    let is_accepted = cluster.core(leader).propose(vec![Bytes::new()]).is_ok();
    expect_eq("proposal just before the transfer timeout", is_accepted, false)?;
    cluster.tick_leader(arrives);
    let is_accepted = cluster.core(leader).propose(vec![Bytes::new()]).is_ok();
    expect_eq("proposal at the transfer timeout", is_accepted, true)
}

/// If the leader has chosen the target, it tries another voter after three heartbeat intervals.
pub(super) fn next_successor(cluster: &mut Cluster) -> Outcome {
    let leader = cluster.elect();
    let ticks = cluster.ticks_up_to(cluster.election());
    cluster.run_leader(ticks);

    let mut tried = targets(&cluster.call(leader, |core| _ = core.transfer_to_best_voter()));
    expect_eq("number of successors", tried.len(), 1)?;
    expect_after("second successor", 3 * cluster.heartbeat(), || {
        tried.extend(targets(&cluster.tick_leader(arrives)));
        tried.iter().any(|target| *target != tried[0])
    })?;
    expect_eq("learner as successor", tried.iter().any(|id| cluster.learners.contains(id)), false)
}

/// A successor must be a voter that has responded within an election timeout.
pub(super) fn successor_activity(cluster: &mut Cluster) -> Outcome {
    cluster.config.check_quorum = false;
    let leader = cluster.elect();

    let learners = cluster.learners.clone();
    let silent_ticks = cluster.election() + cluster.ticks_up_to(1);
    for _ in 0..silent_ticks {
        cluster.tick_leader(|message| message.to == leader || learners.contains(&message.to));
    }

    let is_found = cluster.core(leader).transfer_to_best_voter().is_ok();
    expect_eq("successor among silent voters", is_found, silent_ticks <= cluster.election())
}

/// The voter with the shortest election timeout is the successor, unless it has been silent for
/// more than two heartbeat intervals.
pub(super) fn successor_responsiveness(cluster: &mut Cluster) -> Outcome {
    let leader = cluster.elect();
    let favorite = cluster.voters[1];
    cluster.core(leader).report_election_timeout(leader, 1_000);
    cluster.core(leader).report_election_timeout(favorite, 500);

    let silent_ticks_max = 2 * cluster.heartbeat();
    let silent_ticks = silent_ticks_max + cluster.ticks_up_to(1);
    for _ in 0..silent_ticks {
        cluster.tick_leader(|message| message.to != favorite);
    }

    let output = cluster.call(leader, |core| _ = core.transfer_to_best_voter());
    let is_chosen = targets(&output) == [favorite];
    expect_eq("choice of a silent successor", is_chosen, silent_ticks <= silent_ticks_max)
}

/// A removed leader that finds no successor steps down after an election timeout.
pub(super) fn removed_leader(cluster: &mut Cluster) -> Outcome {
    let leader = cluster.elect();
    let ticks = cluster.ticks_up_to(cluster.election());
    cluster.run_leader(ticks);

    let change = ConfChange::Remove(leader);
    let output = cluster.call(leader, |core| _ = core.propose_conf_change(encode(&change), change));
    cluster.exchange(output, arrives);
    expect_eq("removed leader during its transfer", cluster.core(leader).is_leader(), true)?;

    expect_after("step-down of a removed leader", cluster.election(), || {
        cluster.tick_leader(arrives);
        !cluster.core(leader).is_leader()
    })
}

fn arrives(message: &Message) -> bool {
    message.payload != Payload::TimeoutNow
}

/// The members that were told to campaign.
fn targets(output: &Output) -> Vec<NodeId> {
    output.receivers(|payload| *payload == Payload::TimeoutNow)
}
