//! The timers of a member that knows no leader, including their pauses for slow fsyncs.

use std::collections::BTreeSet;

use detcd_raft::{Message, Payload, RaftCore};

use super::cluster::{Cluster, is_vote_request};
use super::expect::{Outcome, expect_after, expect_eq, expect_schedule, expect_within};
use crate::raft::checker::BOOTSTRAP_INDEX;

/// With three possible timeouts, this many samples miss one of them in fewer than 1 in 10^11 runs.
const TIMEOUT_SAMPLES: usize = 66;

/// Requests from a candidate whose log is as long as that of a new member.
const PRE_VOTE: Payload = Payload::PreVote { last_index: BOOTSTRAP_INDEX, last_term: 1 };
const VOTE: Payload = Payload::Vote { last_index: BOOTSTRAP_INDEX, last_term: 1, transfer: false };

/// Each campaign follows a new random timeout, which takes every value from one election timeout
/// up to, but excluding, two. `initial_tick_advance` shortens only the first one.
pub(super) fn timeout_range(cluster: &mut Cluster) -> Outcome {
    cluster.config.election_ticks = 3;
    cluster.config.heartbeat_ticks = 1;
    cluster.config.initial_tick_advance = cluster.rng.chance(500);
    // Only a campaign without pre-vote can be told from a retry, by its term.
    cluster.config.pre_vote = false;

    let id = cluster.voters[0];
    let measures_startup = cluster.rng.chance(500);
    let is_advanced = measures_startup && cluster.config.initial_tick_advance;
    let shortest = if is_advanced { 2 * cluster.heartbeat() } else { cluster.election() };
    let expected = shortest..=shortest + cluster.election() - 1;

    cluster.call(id, RaftCore::campaign);
    let mut timeouts = BTreeSet::new();
    for _ in 0..TIMEOUT_SAMPLES {
        if measures_startup {
            cluster.reset(id);
        }

        let term = cluster.core(id).term();
        timeouts.insert(expect_within("election timeout", expected.clone(), || {
            cluster.tick(id).messages.iter().any(|message| message.term > term)
        })?);
    }
    expect_eq("sampled election timeouts", timeouts, expected.collect())
}

/// A candidate repeats its request once per heartbeat interval, and only to the voters that have
/// not responded.
pub(super) fn request_retry(cluster: &mut Cluster) -> Outcome {
    let id = cluster.voters[0];
    let output = cluster.call(id, RaftCore::campaign);
    let mut voters = cluster.voters[1..].to_vec();
    voters.sort_unstable();
    expect_eq("first vote requests", output.receivers(is_vote_request), voters)?;

    // One rejection decides nothing, because there are at least three voters.
    let payload = if cluster.config.pre_vote {
        Payload::PreVoteResponse { granted: false }
    } else {
        Payload::VoteResponse { granted: false }
    };
    let term = cluster.core(id).term();
    cluster.deliver(Message { from: cluster.voters[1], to: id, term, payload, provenance: None });

    let silent = cluster.voters[2..].to_vec();
    let heartbeat = cluster.heartbeat();
    let is_due = |tick: u32| tick.is_multiple_of(heartbeat);
    expect_schedule("repeated vote requests", cluster.election() - 1, is_due, &silent, || {
        cluster.tick(id).receivers(is_vote_request)
    })
}

/// A candidate with a stale log cannot delay a better one by raising the term, and its pre-vote
/// request makes the better ones campaign in turn, a heartbeat interval apart.
pub(super) fn stale_candidate(cluster: &mut Cluster) -> Outcome {
    let id = cluster.voters[0];
    let stale = cluster.voters[1];

    if cluster.rng.chance(500) {
        let election = cluster.election();
        let vote = Payload::Vote { last_index: 0, last_term: 0, transfer: false };
        let campaign =
            expect_within("campaign amid rising terms", election..=2 * election - 1, || {
                cluster.request(stale, id, vote.clone());
                cluster.tick(id).has_campaign()
            });
        return campaign.map(drop);
    }

    let turn = cluster.voters[2..].iter().filter(|voter| **voter < id).count() as u32;
    cluster.request(stale, id, Payload::PreVote { last_index: 0, last_term: 0 });
    expect_after("campaign after a stale pre-vote", 1 + turn * cluster.heartbeat(), || {
        cluster.tick(id).has_campaign()
    })
}

/// A vote restarts the election timer, which pauses during the fsync. The voter then ignores other
/// pre-candidates for half an election timeout plus the duration of the fsync, up to four timeouts.
/// The timer stays paused while more than one timeout of that wait remains.
pub(super) fn voter_fsync(cluster: &mut Cluster) -> Outcome {
    // Without pre-vote, the voter's own campaign would replace the vote that is being checked.
    cluster.config.pre_vote = true;
    let id = cluster.pick_follower();
    let candidate = cluster.voters[0];
    let rival = cluster.voters[2];
    let election = cluster.election();
    for _ in 1..election {
        cluster.tick(id);
    }

    cluster.stall_disk(id);
    cluster.request(candidate, id, VOTE);
    let stall_ticks_max = *cluster.rng.pick(&[0, election, 5 * election]);
    let stall_ticks = cluster.ticks_up_to(stall_ticks_max);
    for _ in 0..stall_ticks {
        expect_eq("campaign during a vote's fsync", cluster.tick(id).has_campaign(), false)?;
        let is_answered = cluster.request(candidate, id, PRE_VOTE).has_vote_response();
        expect_eq("pre-vote during a vote's fsync", is_answered, false)?;
    }
    expect_eq("vote after its fsync", cluster.resume_disk(id).has_vote_response(), true)?;

    let wait_ticks = (election / 2 + stall_ticks).min(4 * election);
    if cluster.learners.contains(&id) {
        return expect_after("end of the wait for the winner", wait_ticks, || {
            cluster.tick(id);
            cluster.request(rival, id, PRE_VOTE).has_vote_response()
        });
    }

    let shortest = wait_ticks.saturating_sub(election + 1) + election;
    let expected = shortest..=shortest + election - 1;
    expect_within("campaign after a vote", expected, || cluster.tick(id).has_campaign()).map(drop)
}

/// A candidate's timer pauses during the fsync of its own vote. It then ignores pre-candidates for
/// as long as the fsync took, up to an election timeout, even if it has lost.
pub(super) fn candidate_fsync(cluster: &mut Cluster) -> Outcome {
    cluster.config.pre_vote = false;
    let id = cluster.voters[0];
    let rival = cluster.voters[1];
    let election = cluster.election();

    cluster.stall_disk(id);
    cluster.call(id, RaftCore::campaign);
    let term = cluster.core(id).term();
    let stall_ticks = 1 + cluster.ticks_up_to(2 * election);
    for _ in 0..stall_ticks {
        cluster.tick(id);
    }
    cluster.resume_disk(id);
    expect_eq("term after a candidate's fsync", cluster.core(id).term(), term)?;

    if cluster.rng.chance(500) {
        for position in 1..cluster.voters.len() {
            let from = cluster.voters[position];
            let payload = Payload::VoteResponse { granted: false };
            cluster.deliver(Message { from, to: id, term, payload, provenance: None });
        }
    }

    if cluster.rng.chance(500) {
        return expect_after("end of a candidate's wait", stall_ticks.min(election), || {
            cluster.tick(id);
            cluster.request(rival, id, PRE_VOTE).has_vote_response()
        });
    }

    let campaign = expect_within("campaign after a slow one", election..=2 * election - 1, || {
        cluster.tick(id).messages.iter().any(|message| message.term > term)
    });
    campaign.map(drop)
}

/// A candidate that has timed out and returned to the pre-vote phase still wins with late votes.
pub(super) fn late_votes(cluster: &mut Cluster) -> Outcome {
    cluster.config.pre_vote = true;
    let id = cluster.voters[0];
    let election = cluster.election();

    let is_vote = |message: &Message| matches!(message.payload, Payload::VoteResponse { .. });
    let output = cluster.call(id, RaftCore::campaign);
    let mut votes = cluster.exchange(output, |message| !is_vote(message));
    votes.messages.retain(is_vote);

    expect_within("pre-vote after a campaign", election..=2 * election - 1, || {
        let output = cluster.tick(id);
        output.messages.iter().any(|message| matches!(message.payload, Payload::PreVote { .. }))
    })?;
    for _ in 0..cluster.ticks_up_to(2 * election) {
        cluster.tick(id);
    }

    cluster.exchange(votes, |_| true);
    expect_eq("election by late votes", cluster.core(id).is_leader(), true)
}

/// A sole voter becomes the leader at its first tick, whatever its learners do.
pub(super) fn sole_voter(cluster: &mut Cluster) -> Outcome {
    cluster.voters.truncate(1);
    let id = cluster.voters[0];
    expect_after("election of a sole voter", 1, || {
        cluster.tick(id);
        cluster.core(id).is_leader()
    })?;

    let term = cluster.core(id).term();
    for _ in 0..=2 * cluster.election() {
        cluster.tick(id);
    }
    let core = cluster.core(id);
    expect_eq("sole voter with silent learners", (core.is_leader(), core.term()), (true, term))
}
