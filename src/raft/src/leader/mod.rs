//! The leader role: its inputs, its timers, and the appending and committing of entries.
//!
//! The submodules hold the rest: `replication` sends entries and tracks acknowledgments,
//! `read_index` serves reads, `membership` changes the voters, and `transfer` hands off leadership.

mod invariants;
mod membership;
mod read_index;
mod replication;
mod transfer;

use std::collections::BTreeMap;

use bytes::Bytes;

use self::read_index::ReadQueue;
use self::transfer::Transfer;
use crate::errors::ProposeRejected;
use crate::message::{Entry, EntryKind, Index, Message, NodeId, Payload};
use crate::progress::Progress;
use crate::quorum::{majority, majority_value};
use crate::random::SplitMix;
use crate::stamp::stamps_differ;
use crate::state::State;
use crate::transition::Transition;

/// The member that has won the current term's election.
///
/// Invariant: its term and its vote for itself are durable.
pub(crate) struct Leader {
    /// Every member of the configuration except the leader itself.
    progress: BTreeMap<NodeId, Progress>,
    /// The first entry of the term, which gives it its stamp.
    first_of_term: Index,
    /// No membership change may be proposed until this index is applied.
    last_conf_change: Index,
    /// The size of the data proposed in this term that is not committed yet.
    uncommitted_bytes: usize,
    /// The ticks since the last periodic heartbeat.
    heartbeat_elapsed: u32,
    /// The ticks since the last quorum check, or since a leadership transfer began.
    election_elapsed: u32,
    reads: ReadQueue,
    transfer: Transfer,
    /// Whether there may be messages to send. They are built lazily when the driver takes the next
    /// `Ready`, which batches all proposals and reads since the previous one.
    needs_flush: bool,
    /// Scratch space for `quorum_value`, reused to avoid an allocation per response.
    scratch: Vec<u64>,
}

impl Leader {
    /// Initializes the followers' progress and appends the term's first entry.
    pub(crate) fn start(state: &mut State) -> Leader {
        let last = state.log.last_index();
        let peers = state.conf.members().filter(|member| *member != state.id());

        let mut leader = Leader {
            progress: peers.map(|peer| (peer, new_progress(state))).collect(),
            first_of_term: last + 1,
            // Any entry in the log's tail could be a membership change.
            last_conf_change: last,
            uncommitted_bytes: 0,
            heartbeat_elapsed: 0,
            election_elapsed: 0,
            reads: ReadQueue::default(),
            transfer: Transfer::default(),
            needs_flush: true,
            scratch: Vec::new(),
        };
        leader.assert_invariants(state);

        // Committing this no-op also commits entries from earlier terms (section 5.4.2).
        let random = SplitMix::new(state.config.seed ^ state.term().rotate_left(32)).next();
        let data = (state.config.stamp_entry)(random);
        leader.append_entry(state, EntryKind::Normal, data);
        leader
    }

    pub(crate) fn step(&mut self, state: &mut State, message: Message) -> Transition {
        let from = message.from;
        match message.payload {
            // An earlier disk of this member may have led a term with the same number.
            Payload::AppendResponse { index, reject: None }
                if index <= state.log.last_index()
                    && stamps_differ(state.log.lineage.stamp_at(index), message.stamp()) => {}
            Payload::AppendResponse { index, reject } => {
                self.handle_append_response(state, from, index, reject);
            }
            Payload::HeartbeatResponse { read_seq } => {
                self.handle_heartbeat_response(state, from, read_seq);
            }
            // Accept a forwarded proposal only in the term in which it was sent. The sender retries
            // it once a later term has committed an entry, so it could otherwise be applied twice.
            Payload::Propose { entries } if message.term == state.term() => {
                // There is no response, so a rejected proposal times out at the sender.
                let _rejected = self.propose(state, entries);
            }
            Payload::ReadIndex { ctx } => self.queue_read(state, from, ctx),
            _ => {}
        }
        Transition::Stay
    }

    /// Advances the timers: expires reads, sends heartbeats, and checks once per election timeout
    /// that a quorum still responds.
    pub(crate) fn tick(&mut self, state: &mut State) -> Transition {
        self.reject_expired_reads(state);

        self.election_elapsed += 1;
        if self.election_elapsed >= state.config.election_ticks {
            self.election_elapsed = 0;

            // A removed leader has had an election timeout to transfer leadership, and now steps
            // down regardless.
            let has_lost_quorum = state.config.check_quorum && !self.has_active_quorum(state);
            if has_lost_quorum || !state.is_voter() {
                return Transition::ToFollower;
            }

            // Abort an unfinished leadership transfer, so that proposals are accepted again.
            self.transfer = Transfer::default();
            self.resend_snapshot_offers();
        }
        self.check_transfer_timeout(state);

        self.heartbeat_elapsed += 1;
        if self.heartbeat_elapsed >= state.config.heartbeat_ticks {
            self.heartbeat_elapsed = 0;
            for progress in self.progress.values_mut() {
                progress.has_scheduled_empty_append = false;
            }
            self.broadcast_heartbeat(state);
        }
        Transition::Stay
    }

    /// Appends a batch of entries atomically.
    pub(crate) fn propose(
        &mut self,
        state: &mut State,
        entries: Vec<Bytes>,
    ) -> Result<(), ProposeRejected> {
        self.admit(state, entries.iter().map(Bytes::len).sum())?;
        for data in entries {
            self.append_entry(state, EntryKind::Normal, data);
        }
        Ok(())
    }

    /// Charges `bytes` of new proposals against the uncommitted size limit, or rejects them.
    fn admit(&mut self, state: &State, bytes: usize) -> Result<(), ProposeRejected> {
        if self.is_transferring() {
            return Err(ProposeRejected::Transferring);
        }

        let total = self.uncommitted_bytes.saturating_add(bytes);
        if total > state.config.max_uncommitted_bytes {
            return Err(ProposeRejected::Overloaded);
        }
        self.uncommitted_bytes = total;
        Ok(())
    }

    fn append_entry(&mut self, state: &mut State, kind: EntryKind, data: Bytes) {
        let index = state.log.last_index() + 1;
        state.log.push(Entry { term: state.term(), index, kind, data });
        self.needs_flush = true;
    }

    /// Whether `flush` may have something to send.
    pub(crate) fn needs_flush(&self) -> bool {
        self.needs_flush
    }

    /// Sends the messages for all proposals and reads since the previous call.
    pub(crate) fn flush(&mut self, state: &mut State) {
        if std::mem::take(&mut self.needs_flush) {
            self.start_reads(state);
            self.replicate(state);
        }
    }

    /// Advances the commit index to the highest entry that is durable on a quorum, if that entry is
    /// from the current term. An older entry could still be overwritten (paper, figure 8).
    pub(crate) fn advance_commit(&mut self, state: &mut State) {
        let index = self.quorum_value(state, state.log.persisted(), |progress| progress.matched);
        let before = state.log.commit();
        if index <= before || state.log.term(index) != Some(state.term()) {
            return;
        }
        state.log.commit_to(index);
        self.needs_flush = true;

        // Subtract the newly committed entries from the uncommitted size. Skip those up to the
        // term's first, which `admit` never counted.
        for committed in before.max(self.first_of_term) + 1..=index {
            let bytes = state.log.entry(committed).map_or(0, |entry| entry.data.len());
            self.uncommitted_bytes = self.uncommitted_bytes.saturating_sub(bytes);
        }
    }

    /// Whether an entry of this term is committed. Until then, the commit index may trail that of
    /// an earlier leader.
    pub(crate) fn has_committed_in_term(&self, state: &State) -> bool {
        state.log.commit() >= self.first_of_term
    }

    pub(crate) fn has_applied_in_term(&self, state: &State) -> bool {
        state.log.applied() >= self.first_of_term
    }

    /// The highest value that a quorum of voters has reached, given the leader's `own` value and
    /// a way to read each follower's.
    fn quorum_value(&mut self, state: &State, own: u64, value: impl Fn(&Progress) -> u64) -> u64 {
        self.scratch.clear();
        for voter in &state.conf.voters {
            let reached = if *voter == state.id() { own } else { value(&self.progress[voter]) };
            self.scratch.push(reached);
        }
        majority_value(&mut self.scratch)
    }

    /// Whether a quorum has been active since the previous call (thesis, section 6.2).
    fn has_active_quorum(&mut self, state: &State) -> bool {
        let voters = &state.conf.voters;
        let is_active = |voter: &NodeId| *voter == state.id() || self.progress[voter].recent_active;
        let active = voters.iter().copied().filter(is_active).count();

        for progress in self.progress.values_mut() {
            progress.recent_active = false;
        }
        active >= majority(voters.len())
    }

    pub(crate) fn assert_invariants(&self, state: &State) {
        let expected = (state.term(), Some(state.id()));
        assert_eq!(state.durable_vote, expected, "a leader's vote must be durable");
    }
}

/// The progress of a follower about which nothing is known. Probing starts at the end of the log.
fn new_progress(state: &State) -> Progress {
    let next = state.log.last_index() + 1;
    Progress::new(next, state.config.max_inflight_messages, state.config.max_inflight_bytes)
}
