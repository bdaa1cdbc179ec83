//! The timers of a voter or learner that knows its leader.

use detcd_raft::{NodeId, Payload, RaftCore, ReadState};

use super::cluster::{Cluster, is_vote_request};
use super::expect::{Outcome, expect_after, expect_eq, expect_schedule};

/// Voters campaign in turn, starting an election timeout after the leader's last message, or as
/// soon as it is reported to be down. A learner only forgets the leader, and never campaigns.
pub(super) fn failover(cluster: &mut Cluster) -> Outcome {
    let leader = cluster.elect();
    let follower = cluster.pick_follower();
    let election = cluster.election();
    let heartbeat = cluster.heartbeat();
    let turn = report_timeouts(cluster, follower);

    // The next heartbeat must restart the timer.
    for _ in 0..cluster.ticks_up_to(election - 1) {
        cluster.tick(follower);
    }
    cluster.run_leader(heartbeat);

    let ticks = if cluster.rng.chance(500) {
        election + 1 + turn * (heartbeat * 3 / 2)
    } else {
        for _ in 0..cluster.ticks_up_to(election - 1) {
            cluster.tick(follower);
        }
        cluster.call(follower, |core| core.report_peer_down(leader));
        1 + turn * heartbeat
    };

    if cluster.voters.contains(&follower) {
        return expect_after("failover campaign", ticks, || cluster.tick(follower).has_campaign());
    }

    expect_after("learner forgetting its leader", ticks, || {
        cluster.tick(follower);
        cluster.core(follower).leader().is_none()
    })?;
    let is_due = |_: u32| false;
    expect_schedule("learner's campaign", 2 * election, is_due, &[], || {
        let mut receivers = cluster.tick(follower).receivers(is_vote_request);
        receivers.extend(cluster.call(follower, RaftCore::campaign).receivers(is_vote_request));
        receivers
    })
}

/// Reports random election timeouts to `follower`, and returns how many turns it must wait.
///
/// Each voter with a shorter timeout, or an equal one and a lower ID, adds the ratio of the two
/// timeouts, up to 10. Neither the leader nor the learners add anything.
fn report_timeouts(cluster: &mut Cluster, follower: NodeId) -> u32 {
    const TIMEOUTS_MS: [u64; 5] = [100, 100, 100, 300, 2_000];
    let own_ms = *cluster.rng.pick(&TIMEOUTS_MS);
    cluster.core(follower).report_election_timeout(follower, own_ms);

    let mut turns = 0;
    let followers = cluster.voters[1..].to_vec();
    for voter in followers {
        if voter == follower {
            continue;
        }

        let timeout_ms = *cluster.rng.pick(&TIMEOUTS_MS);
        cluster.core(follower).report_election_timeout(voter, timeout_ms);
        if (timeout_ms, voter) < (own_ms, follower) {
            turns += (own_ms / timeout_ms).min(10) as u32;
        }
    }
    turns
}

/// With check-quorum, a follower ignores candidates for an election timeout after it has heard from
/// the leader, and then answers the last pre-vote request. A leader always ignores them.
pub(super) fn leader_lease(cluster: &mut Cluster) -> Outcome {
    cluster.config.check_quorum = true;
    let leader = cluster.elect();
    let follower = cluster.pick_follower();
    let rival = cluster.voters[2];
    let election = cluster.election();

    let last_index = cluster.core(leader).last_index();
    let last_term = cluster.core(leader).last_term();
    let pre_vote = Payload::PreVote { last_index, last_term };
    let vote = Payload::Vote { last_index, last_term, transfer: false };
    let request = cluster.rng.pick(&[pre_vote.clone(), vote]).clone();

    let ticks = cluster.ticks_up_to(election);
    cluster.run_leader(ticks);
    let is_answered = cluster.request(rival, leader, request.clone()).has_vote_response();
    expect_eq("leader's response to a candidate", is_answered, false)?;

    if cluster.rng.chance(300) {
        cluster.request(rival, follower, pre_vote);
        expect_after("deferred pre-vote", election, || cluster.tick(follower).has_vote_response())
    } else {
        expect_after("end of the leader lease", election, || {
            cluster.tick(follower);
            cluster.request(rival, follower, request.clone()).has_vote_response()
        })
    }
}

/// A forwarded read that is lost is rejected after an election timeout, so that it can be retried.
pub(super) fn forwarded_read_timeout(cluster: &mut Cluster) -> Outcome {
    cluster.elect();
    let follower = cluster.pick_follower();
    for _ in 0..cluster.ticks_up_to(cluster.election()) {
        cluster.run_leader(1);
        cluster.tick(follower);
    }

    let mut reads = cluster.call(follower, |core| _ = core.read_index(1)).reads;
    expect_after("timeout of a forwarded read", cluster.election(), || {
        cluster.run_leader(1);
        reads.extend(cluster.tick(follower).reads);
        !reads.is_empty()
    })?;
    expect_eq("lost read", reads, vec![ReadState { ctx: 1, index: None }])
}
