//! The timers of a member whose disk has lost entries.

use detcd_raft::{Loss, Payload, Violation};

use super::cluster::Cluster;
use super::expect::{Outcome, expect_eq, expect_schedule};
use crate::raft::checker::BOOTSTRAP_INDEX;

const LOSS: Loss = Loss::Entries { term: 1, index: BOOTSTRAP_INDEX + 1 };

/// The member sends `Recover` to the other voters once per heartbeat interval, and nothing else.
pub(super) fn request_interval(cluster: &mut Cluster) -> Outcome {
    cluster.loss = LOSS;
    let id = cluster.pick_follower();
    let mut voters = cluster.voters.clone();
    voters.retain(|voter| *voter != id);

    let heartbeat = cluster.heartbeat();
    let is_due = |tick: u32| tick.is_multiple_of(heartbeat);
    expect_schedule("recovery requests", 2 * cluster.election(), is_due, &voters, || {
        cluster.tick(id).receivers(|_| true)
    })
}

/// If every voter has lost entries, the member reports that once, after three election timeouts.
/// It draws no conclusion from responses that are more than one election timeout old.
pub(super) fn majority_corrupt(cluster: &mut Cluster) -> Outcome {
    cluster.loss = LOSS;
    let id = cluster.pick_follower();
    let election = cluster.election();

    let mut responses = Vec::new();
    for _ in 0..cluster.heartbeat() {
        let output = cluster.tick(id);
        responses.extend(cluster.exchange(output, |_| true).messages);
    }
    responses.retain(|message| matches!(message.payload, Payload::RecoverResponse { .. }));

    // Redeliver the responses until just recently enough for the report, or one tick less.
    let due_at = 3 * election;
    let is_recent = cluster.rng.chance(500);
    let responds_until = due_at - election - u32::from(!is_recent);

    let mut reported_at = Vec::new();
    for tick in 1..=due_at + 1 {
        if cluster.tick(id).violations.contains(&Violation::MajorityCorrupt) {
            reported_at.push(tick);
        }
        if tick <= responds_until || (is_recent && tick == due_at) {
            for response in &responses {
                cluster.deliver(response.clone());
            }
        }
    }

    let expected = if is_recent { vec![due_at] } else { Vec::new() };
    expect_eq("ticks of MajorityCorrupt reports", reported_at, expected)
}
