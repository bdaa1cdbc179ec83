//! The follower role: appends the leader's entries, and acknowledges them only once durable.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::errors::ProposeRejected;
use crate::log::Appended;
use crate::message::{Entry, EntryId, Index, Message, NodeId, Payload, RejectHint, Term};
use crate::ready::SnapshotOffer;
use crate::stamp::Stamp;
use crate::state::State;
use crate::transition::Transition;
use crate::violation::Violation;

/// A member that replicates the leader's log, or waits for a leader. Learners are followers too.
pub(crate) struct Follower {
    /// The leader of the current term, if known.
    leader: Option<NodeId>,
    /// The reads that were forwarded to `leader`, oldest first.
    reads: VecDeque<ForwardedRead>,
}

/// A read forwarded to the leader, with the tick at which it times out.
struct ForwardedRead {
    ctx: u64,
    deadline: u64,
}

impl Follower {
    pub(crate) fn new(leader: Option<NodeId>) -> Follower {
        Follower { leader, reads: VecDeque::new() }
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// Handles a message. An append, heartbeat or snapshot offer is from this follower's leader,
    /// which `RaftCore::accept_leader` has checked, and contradicts no committed entry.
    pub(crate) fn step(&mut self, state: &mut State, message: Message) -> Transition {
        let from = message.from;
        let stamp = message.stamp();
        let is_from_leader = self.leader == Some(from) && message.term == state.term();

        let result = match message.payload {
            Payload::Append { prev_index, prev_term, commit, entries } => {
                let prev = EntryId { term: prev_term, index: prev_index };
                handle_append(state, from, prev, stamp, commit, entries);
                Ok(())
            }
            Payload::Heartbeat { commit, read_seq, matched } => {
                handle_heartbeat(state, from, commit, read_seq, matched, stamp)
            }
            Payload::Snapshot { index, term, .. } => {
                let has_lineage = message.provenance.is_some();
                handle_snapshot(state, SnapshotOffer { from, index, term, has_lineage }, stamp);
                Ok(())
            }
            Payload::ReadIndexResponse { ctx, index } => {
                self.finish_read(state, ctx, index);
                Ok(())
            }
            // Skip the pre-vote, which would fail while the others still hear from the leader.
            Payload::TimeoutNow if is_from_leader && state.may_campaign() => {
                return Transition::ToCandidate { transfer: true };
            }
            // The leader lacks an entry that this member has committed.
            Payload::BeyondLog { index } if is_from_leader && index <= state.log.commit() => {
                Err(Violation::Diverged { other: Some(from), commit: state.log.commit() })
            }
            _ => Ok(()),
        };

        match result {
            Ok(()) => Transition::Stay,
            Err(violation) => Transition::Halt(violation),
        }
    }

    /// Advances the timers, and campaigns if the election timeout has expired.
    pub(crate) fn tick(&mut self, state: &mut State) -> Transition {
        self.reject_expired_reads(state);
        state.tick_recovery(self.leader);

        let awaits_own_disk = self.leader.is_none() && !state.is_vote_durable();
        if !state.election_timer.tick(awaits_own_disk) {
            return Transition::Stay;
        }

        if let Some(leader) = self.leader
            && state.election_timer.elapsed() == state.config.election_ticks
        {
            // If the last heartbeat reached only some members, their timers differ by one heartbeat
            // interval. Staggering by exactly that interval would make two campaigns collide.
            prepare_to_replace(state, leader, state.config.heartbeat_ticks * 3 / 2);
        }

        // A sole voter has no leader to wait for.
        if !state.election_timer.is_expired() && !state.is_alone() {
            return Transition::Stay;
        }

        state.election_timer.reset(&mut state.rng);
        if state.may_campaign() {
            state.first_campaign_phase()
        } else if self.leader.is_some() {
            // Even a learner must forget a dead leader, because a candidate may need its vote.
            Transition::ToFollower
        } else {
            Transition::Stay
        }
    }

    /// Handles a report that `peer` is down. If it is the leader, this member stops ignoring
    /// candidates and campaigns soon. After a false report, the pre-vote fails and the next
    /// heartbeat makes this member a follower again, unless a majority suspects the leader too.
    pub(crate) fn peer_down(&self, state: &mut State, peer: NodeId) {
        // If the leader's lease has already expired, a campaign is already scheduled.
        if self.leader == Some(peer) && state.election_timer.is_in_lease() {
            state.election_timer.end_lease();
            prepare_to_replace(state, peer, state.config.heartbeat_ticks);
        }
    }

    /// Tells the leader that the log reaches the snapshot that was just installed.
    pub(crate) fn snapshot_installed(&self, state: &mut State) {
        if let Some(leader) = self.leader {
            acknowledge(state, leader, state.log.commit());
        }
    }

    pub(crate) fn forward_proposal(
        &self,
        state: &mut State,
        entries: Vec<Bytes>,
    ) -> Result<(), ProposeRejected> {
        let leader = self.leader.ok_or(ProposeRejected::NoLeader)?;
        state.send(leader, Payload::Propose { entries });
        Ok(())
    }

    pub(crate) fn forward_read(
        &mut self,
        state: &mut State,
        ctx: u64,
    ) -> Result<(), ProposeRejected> {
        let leader = self.leader.ok_or(ProposeRejected::NoLeader)?;
        let deadline = state.ticks + u64::from(state.config.election_ticks);
        self.reads.push_back(ForwardedRead { ctx, deadline });
        state.send(leader, Payload::ReadIndex { ctx });
        Ok(())
    }

    /// Passes on the leader's response to a read, unless the read has already finished.
    fn finish_read(&mut self, state: &mut State, ctx: u64, index: Option<Index>) {
        if let Some(position) = self.reads.iter().position(|read| read.ctx == ctx) {
            self.reads.remove(position);
            state.respond_to_read(state.id(), ctx, index);
        }
    }

    fn reject_expired_reads(&mut self, state: &mut State) {
        while let Some(read) = self.reads.pop_front_if(|read| read.deadline <= state.ticks) {
            state.respond_to_read(state.id(), read.ctx, None);
        }
    }

    pub(crate) fn reject_all_reads(self, state: &mut State) {
        for read in self.reads {
            state.respond_to_read(state.id(), read.ctx, None);
        }
    }
}

/// Handles AppendEntries: appends `entries` if the log contains `prev`, and otherwise rejects them
/// with a hint at where the two logs may match.
fn handle_append(
    state: &mut State,
    leader: NodeId,
    prev: EntryId,
    prev_stamp: Option<Stamp>,
    commit: Index,
    entries: Vec<Entry>,
) {
    match state.log.try_append(prev.index, prev.term, prev_stamp, entries) {
        Appended::Matched(last) => {
            // Entries after `last` may be left over from another leader, so do not commit them.
            state.log.commit_to(commit.min(last));
            acknowledge(state, leader, last);
        }
        Appended::Rejected => {
            // If only the stamp differs, no entry of that term matches.
            let is_other_stamp = state.log.term(prev.index) == Some(prev.term);
            let term_max = prev.term.saturating_sub(is_other_stamp.into());
            let (index, term) = state.log.find_conflict_by_term(prev.index, term_max);
            assert!(index <= prev.index, "hint {index} after the rejected {}", prev.index);
            let term = term.expect("only an append after the commit index is rejected");

            let reject = Some(RejectHint { index, term });
            state.send(leader, Payload::AppendResponse { index: prev.index, reject });
        }
    }
}

/// Acknowledges the log up to `index`. This promises durability, so it waits for the disk.
fn acknowledge(state: &mut State, leader: NodeId, index: Index) {
    let last = state.log.last_index();
    assert!(index <= last, "acknowledging {index} with a log that ends at {last}");
    state.send_after_write(leader, Payload::AppendResponse { index, reject: None });
}

/// Handles a heartbeat. `matched` is the last entry that this member has acknowledged to the
/// leader, with its term and `stamp` if the leader knows them.
fn handle_heartbeat(
    state: &mut State,
    leader: NodeId,
    commit: Index,
    read_seq: u64,
    matched: (Index, Option<Term>),
    stamp: Option<Stamp>,
) -> Result<(), Violation> {
    let (matched_index, matched_term) = matched;

    // If the log is missing an entry we acknowledged, the disk has lost data, perhaps by being
    // restored from an older copy. `commit` is evidence too, because the leader caps it at the
    // acknowledged index.
    let acknowledged = matched_index.max(commit);
    let is_replaced = state.log.term(matched_index).is_some()
        && matched_term.is_some_and(|term| !state.log.has(matched_index, term, stamp));
    if acknowledged > state.log.last_index() || is_replaced {
        state.handle_lost_entry(leader, acknowledged, matched_term)?;
    } else if matched_term.is_some() {
        // The disk may have lost data unnoticed, so the local entries are known to match the
        // leader's only if the terms match.
        state.log.commit_to(commit);
    }

    state.send(leader, Payload::HeartbeatResponse { read_seq });
    Ok(())
}

/// Passes the leader's snapshot offer to the driver, unless the log already covers it.
fn handle_snapshot(state: &mut State, offer: SnapshotOffer, stamp: Option<Stamp>) {
    if offer.index <= state.log.commit() || state.log.has(offer.index, offer.term, stamp) {
        // The log already has this entry. A snapshot is committed, so the matching entry is too.
        state.log.commit_to(offer.index);
        acknowledge(state, offer.from, state.log.commit());
    } else {
        state.output.snapshot_offer = Some(offer);
    }
}

/// Schedules this member's turn to replace a leader that appears to be down.
fn prepare_to_replace(state: &mut State, leader: NodeId, stagger_ticks: u32) {
    let delay = state.campaign_delay(leader, stagger_ticks);
    state.election_timer.expire_in(delay);

    // Another member may have detected the leader's failure first. We ignored its pre-vote request
    // at the time, so respond to it now.
    if let Some(request) = state.ignored_pre_vote.take()
        && request.term == state.term() + 1
    {
        state.handle_pre_vote(request, Some(leader));
    }
}
