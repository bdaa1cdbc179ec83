//! Leader logic: log replication, commit, read confirmation and leadership transfer.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;

use crate::log::Log;
use crate::message::{
    ConfState, Entry, EntryId, EntryKind, Index, Loss, Message, NodeId, Payload, RejectHint,
};
use crate::progress::{Progress, ProgressState};
use crate::quorum::{majority, majority_value};
use crate::read_index::{ReadQueue, Waiting};
use crate::state::{Config, Leader, Role, State};
use crate::violation::Violation;

/// The number of heartbeat intervals a successor has to take over before the leader tries the next
/// one. Taking over costs a round trip and two fsyncs.
const TAKEOVER_HEARTBEATS: u32 = 3;

/// The reason a proposal or read was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProposeRejected {
    /// No leader is known.
    NoLeader,
    /// The limit on uncommitted data would be exceeded.
    Overloaded,
    /// A leadership transfer is in progress.
    Transferring,
    /// An earlier membership change is still unapplied, or the leader has not yet committed an
    /// entry in its term.
    ConfChangePending,
}

impl fmt::Display for ProposeRejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoLeader => "no leader is known",
            Self::Overloaded => "too much uncommitted data",
            Self::Transferring => "a leadership transfer is in progress",
            Self::ConfChangePending => "an earlier membership change may still be pending",
        })
    }
}

impl std::error::Error for ProposeRejected {}

/// The reason a leadership transfer was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransferRejected {
    /// No leader is known, or this member is not the leader.
    NoLeader,
    /// The target is not a voter.
    NotAVoter,
    /// The leader has not heard from any other voter recently.
    NoTransferee,
}

impl fmt::Display for TransferRejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoLeader => "this member is not the leader",
            Self::NotAVoter => "the transfer target is not a voter",
            Self::NoTransferee => "no other voter has been active recently",
        })
    }
}

impl std::error::Error for TransferRejected {}

impl State {
    /// Becomes leader after winning an election: initializes follower progress and appends the
    /// term's first entry.
    pub(super) fn become_leader(&mut self) {
        assert!(matches!(self.role, Role::Candidate { .. }), "{:?} wins", self.soft_state());
        assert!(self.durable_vote == (self.term, self.id()), "leader's vote must be durable");

        let last = self.log.last_index();
        let mut progress = BTreeMap::new();
        for &peer in self.conf.voters.iter().chain(&self.conf.learners) {
            if peer != self.id() {
                progress.insert(peer, new_progress(last + 1, &self.config));
            }
        }

        self.role = Role::Leader(Box::new(Leader {
            progress,
            heartbeat_elapsed: 0,
            first_of_term: last + 1,
            // Any entry in the log's tail could be a membership change.
            last_conf_change: last,
            uncommitted_bytes: 0,
            transfer_to: 0,
            tried_transferees: Vec::new(),
            transfer_started_at: 0,
            reads: ReadQueue::default(),
            needs_flush: true,
            scratch: Vec::new(),
        }));
        self.election_elapsed = 0;

        // Committing this empty entry also commits entries from earlier terms (section 5.4.2).
        self.append_entry(EntryKind::Normal, Bytes::new());
    }

    /// Appends an entry to the leader's log in the current term.
    fn append_entry(&mut self, kind: EntryKind, data: Bytes) {
        let index = self.log.last_index() + 1;
        let Role::Leader(leader) = &mut self.role else {
            panic!("{:?} appends its own entry {index}", self.soft_state());
        };
        leader.needs_flush = true;
        self.log.push(Entry { term: self.term, index, kind, data });
    }

    /// Charges `bytes` of new proposals against the uncommitted size limit, or rejects them.
    fn admit(&mut self, bytes: usize) -> Result<(), ProposeRejected> {
        let limit = self.config.max_uncommitted_bytes;
        let Role::Leader(leader) = &mut self.role else { return Err(ProposeRejected::NoLeader) };
        if leader.transfer_to != 0 {
            return Err(ProposeRejected::Transferring);
        }
        let total = leader.uncommitted_bytes.saturating_add(bytes);
        if total > limit {
            return Err(ProposeRejected::Overloaded);
        }
        leader.uncommitted_bytes = total;
        Ok(())
    }

    /// Appends a batch of entries atomically.
    pub(super) fn propose_as_leader(&mut self, entries: Vec<Bytes>) -> Result<(), ProposeRejected> {
        self.admit(entries.iter().map(Bytes::len).sum())?;
        for data in entries {
            self.append_entry(EntryKind::Normal, data);
        }
        Ok(())
    }

    /// Appends a membership change, provided that no other is pending and an entry from this term
    /// is committed. Otherwise, two leaders could each change the same configuration.
    pub(super) fn propose_conf_change_as_leader(
        &mut self,
        data: Bytes,
    ) -> Result<(), ProposeRejected> {
        if !matches!(self.role, Role::Leader(_)) {
            return Err(ProposeRejected::NoLeader);
        }
        if !self.may_change_conf() {
            return Err(ProposeRejected::ConfChangePending);
        }

        self.admit(data.len())?;
        self.append_entry(EntryKind::ConfChange, data);
        let last = self.log.last_index();
        if let Role::Leader(leader) = &mut self.role {
            leader.last_conf_change = last;
        }
        Ok(())
    }

    /// Whether this member is the leader, has applied every earlier membership change, and has
    /// committed an entry in its term. The `confchange` module explains why all three are needed.
    pub(super) fn may_change_conf(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let pending = leader.last_conf_change > self.log.applied();
        !pending && self.log.commit() >= leader.first_of_term
    }

    /// Advances the commit index to the highest entry that is durable on a quorum, if that entry is
    /// from the current term. An older entry could still be overwritten (paper, figure 8).
    pub(super) fn advance_commit(&mut self) {
        let id = self.id();
        let State { role: Role::Leader(leader), log, conf, term, .. } = self else { return };

        // Find the highest index that is durable on a quorum of voters.
        let Leader { progress, scratch, .. } = &mut **leader;
        scratch.clear();
        scratch.extend(conf.voters.iter().map(|voter| match progress.get(voter) {
            Some(progress) => progress.matched,
            None if *voter == id => log.persisted(),
            None => 0,
        }));
        let index = majority_value(scratch);

        let before = log.commit();
        if index <= before || log.term(index) != Some(*term) {
            return;
        }
        log.commit_to(index);

        // Subtract the newly committed entries from the uncommitted size. Skip entries from earlier
        // terms, which `admit` never counted.
        for committed in (before + 1).max(leader.first_of_term)..=index {
            let bytes = log.entry(committed).map_or(0, |entry| entry.data.len());
            leader.uncommitted_bytes = leader.uncommitted_bytes.saturating_sub(bytes);
        }
        leader.needs_flush = true;
    }

    /// Updates a follower's progress and advances the commit index. `index` is the last accepted
    /// entry or, if `reject` is set, the entry that did not match.
    pub(super) fn handle_append_response(
        &mut self,
        from: NodeId,
        index: Index,
        reject: Option<RejectHint>,
    ) {
        let State { role: Role::Leader(leader), log, ticks, .. } = self else { return };
        let Some(progress) = leader.progress.get_mut(&from) else { return };
        progress.recent_active = true;
        progress.responded_at = Some(*ticks);
        leader.needs_flush = true;

        // On rejection, back up to the last entry at which the logs may still match.
        if let Some(hint) = reject {
            let agreement =
                if hint.index > 0 { log.find_conflict_by_term(hint.index, hint.term).0 } else { 0 };
            progress.rejected(index, agreement);
            return;
        }
        if index > log.last_index() {
            // The only index a follower reports beyond what we sent is its commit index. Since a
            // leader has all committed entries (paper, section 5.4), the logs have diverged.
            self.send(from, Payload::BeyondLog { index });
            return self.report_violation(Violation::FollowerAhead { follower: from, index });
        }

        let advanced = index > progress.matched;
        progress.accepted(index, log.term(index).unwrap_or(0));

        // An acknowledgment may end probing or the wait for a snapshot. A delayed one, below
        // `matched`, does not end probing.
        match progress.state {
            ProgressState::Probe { .. } if index == progress.matched => progress.become_replicate(),
            // The log has the follower's next entry, so the snapshot is no longer needed.
            ProgressState::Snapshot { .. } if progress.matched >= log.snapshot_index() => {
                progress.become_replicate();
            }
            // The follower has the snapshot, but the log has since been compacted past it.
            ProgressState::Snapshot { pending } if progress.matched >= pending => {
                progress.become_probe();
            }
            ProgressState::Probe { .. }
            | ProgressState::Replicate
            | ProgressState::Snapshot { .. } => {}
        }

        if advanced {
            self.advance_commit();
        }
        self.send_timeout_now_if_caught_up(from);
    }

    /// Records that a follower is alive, and has confirmed the ReadIndex round `read_seq`.
    pub(super) fn handle_heartbeat_response(&mut self, from: NodeId, read_seq: u64) {
        let State { role: Role::Leader(leader), log, ticks, .. } = self else { return };
        let Some(progress) = leader.progress.get_mut(&from) else { return };
        progress.acked_heartbeat(log.last_index());
        progress.is_halted = false;
        progress.responded_at = Some(*ticks);
        leader.needs_flush = true;

        if read_seq > progress.read_seq && read_seq <= leader.reads.seq() {
            progress.read_seq = read_seq;
            self.confirm_reads();
        }

        // A transfer target that still responds in this term has not campaigned. Either the request
        // was lost, or the target had yet to apply a membership change such as our own removal.
        self.send_timeout_now_if_caught_up(from);
    }

    /// Handles a `Recover` request from a follower that lost entries. For each new recovery
    /// attempt, the leader resets the follower's progress, so that it sends those entries again.
    pub(super) fn handle_follower_recovery(&mut self, from: NodeId, nonce: u64, loss: Loss) {
        let State { role: Role::Leader(leader), log, config, .. } = self else { return };
        let Some(progress) = leader.progress.get_mut(&from) else { return };

        // If the follower has acknowledged more than it knows of, the request is late or comes from
        // an old copy of its disk. The progress is the only proof of that, and the next heartbeat
        // halts such a copy.
        let acknowledged = EntryId { term: progress.matched_term, index: progress.matched };
        if progress.recovery_nonce == Some(nonce) || !loss.explains(acknowledged) {
            return;
        }

        *progress = new_progress(log.last_index() + 1, config);
        progress.recovery_nonce = Some(nonce);
        progress.recent_active = true;
        leader.needs_flush = true;
    }

    /// Records that a follower can no longer take part in Raft, although its process still runs.
    pub(super) fn follower_halted(&mut self, from: NodeId) {
        let Role::Leader(leader) = &mut self.role else { return };
        if let Some(progress) = leader.progress.get_mut(&from) {
            progress.is_halted = true;
        }
    }

    /// Queues a local or forwarded read.
    pub(super) fn queue_read(&mut self, from: NodeId, ctx: u64) {
        let since = self.ticks;
        let Role::Leader(leader) = &mut self.role else { return };
        leader.reads.push(Waiting { from, ctx, since });
        leader.needs_flush = true;
    }

    /// Starts a ReadIndex round for the pending reads, once an entry from this term is committed.
    /// Until then, the commit index may trail an index at which an earlier leader served reads.
    fn start_reads(&mut self) {
        let State { role: Role::Leader(leader), log, .. } = self else { return };
        if !leader.reads.has_waiting() || log.commit() < leader.first_of_term {
            return;
        }
        leader.reads.start_round(log.commit());
        self.broadcast_heartbeat();
        // A single voter is its own quorum.
        self.confirm_reads();
    }

    /// Serves the reads of all rounds that a quorum of voters has confirmed.
    fn confirm_reads(&mut self) {
        let id = self.id();
        let State { role: Role::Leader(leader), conf, .. } = self else { return };
        let Leader { progress, scratch, reads, .. } = &mut **leader;
        scratch.clear();
        scratch.extend(conf.voters.iter().map(|voter| match progress.get(voter) {
            Some(progress) => progress.read_seq,
            None if *voter == id => reads.seq(),
            None => 0,
        }));

        for (read, index) in reads.confirm(majority_value(scratch)) {
            self.respond_to_read(read.from, read.ctx, index);
        }
    }

    /// Sends every follower a heartbeat, which also asks it to confirm the newest ReadIndex round.
    fn broadcast_heartbeat(&mut self) {
        let from = self.id();
        let term = self.term;
        let State { role: Role::Leader(leader), log, outbox, .. } = self else { return };
        let read_seq = leader.reads.seq();

        for (&to, progress) in &leader.progress {
            // The follower may commit only what it has acknowledged. Its later entries may differ.
            let commit = log.commit().min(progress.matched);
            let matched = (progress.matched, progress.matched_term);
            let payload = Payload::Heartbeat { commit, read_seq, matched };
            outbox.push(Message { from, to, term, payload });
        }
    }

    /// Advances the leader's timers: expires reads, sends heartbeats, and checks once per election
    /// timeout that a quorum still responds.
    pub(super) fn tick_leader(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.heartbeat_elapsed += 1;
        let heartbeat_due = leader.heartbeat_elapsed >= self.config.heartbeat_ticks;
        if heartbeat_due {
            leader.heartbeat_elapsed = 0;
            for progress in leader.progress.values_mut() {
                progress.has_scheduled_empty_append = false;
            }
        }

        // Fail reads that a quorum has not confirmed within an election timeout.
        let timeout = u64::from(self.config.election_ticks);
        if let Some(cutoff) = self.ticks.checked_sub(timeout)
            && !leader.reads.is_empty()
        {
            for read in leader.reads.expire(cutoff) {
                self.respond_to_read(read.from, read.ctx, 0);
            }
        }

        self.election_elapsed += 1;
        if self.election_elapsed >= self.config.election_ticks {
            self.election_elapsed = 0;

            // A removed leader has had an election timeout to transfer leadership, and now steps
            // down regardless.
            let has_lost_quorum = self.config.check_quorum && !self.has_active_quorum();
            let is_removed = !self.is_promotable();
            if has_lost_quorum || is_removed {
                self.become_follower(self.term, 0);
                return;
            }

            if let Role::Leader(leader) = &mut self.role {
                // Abort an unfinished leadership transfer, so that proposals are accepted again.
                leader.transfer_to = 0;
                leader.tried_transferees.clear();

                for progress in leader.progress.values_mut() {
                    progress.resend_snapshot_offer();
                }
                leader.needs_flush = true;
            }
        }

        self.check_transfer_timeout();
        if heartbeat_due {
            self.broadcast_heartbeat();
        }
    }

    /// Whether a quorum has been active since the previous call.
    fn has_active_quorum(&mut self) -> bool {
        let id = self.id();
        let State { role: Role::Leader(leader), conf, .. } = self else { return false };
        let active = conf
            .voters
            .iter()
            .filter(|&voter| {
                *voter == id || leader.progress.get(voter).is_some_and(|peer| peer.recent_active)
            })
            .count();

        for progress in leader.progress.values_mut() {
            progress.recent_active = false;
        }
        active >= majority(conf.voters.len())
    }

    /// Starts a leadership transfer. The target first catches up on the log, then campaigns.
    pub(super) fn transfer_as_leader(&mut self, target: NodeId) -> Result<(), TransferRejected> {
        let id = self.id();
        let State { role: Role::Leader(leader), conf, .. } = self else {
            return Err(TransferRejected::NoLeader);
        };
        if !conf.voters.contains(&target) {
            return Err(TransferRejected::NotAVoter);
        }

        // An explicit target cancels any successor search started by `transfer_to_best_voter`.
        leader.tried_transferees.clear();
        if target == id || target == leader.transfer_to {
            return Ok(());
        }

        leader.transfer_to = target;
        leader.needs_flush = true;
        // Give the target a full election timeout.
        self.election_elapsed = 0;
        self.send_timeout_now_if_caught_up(target);
        Ok(())
    }

    /// Starts a leadership transfer to the most suitable voter.
    pub(super) fn transfer_to_best_voter(&mut self) -> Result<(), TransferRejected> {
        let Role::Leader(leader) = &self.role else { return Err(TransferRejected::NoLeader) };
        if !leader.tried_transferees.is_empty() {
            return Ok(());
        }
        let transferee = self.best_transferee().ok_or(TransferRejected::NoTransferee)?;
        self.election_elapsed = 0;
        self.start_transfer(transferee);
        Ok(())
    }

    /// Starts a leadership transfer to `transferee`, and records when it was asked.
    fn start_transfer(&mut self, transferee: NodeId) {
        assert!(self.conf.voters.contains(&transferee), "{transferee} can't lead {:?}", self.conf);
        let State { role: Role::Leader(leader), ticks, .. } = self else { return };
        leader.tried_transferees.push(transferee);
        leader.transfer_started_at = *ticks;
        leader.transfer_to = transferee;
        leader.needs_flush = true;
        self.send_timeout_now_if_caught_up(transferee);
    }

    /// Tries the next successor if the current one is down or has timed out. Once all voters have
    /// been tried, starts over with the best one.
    fn check_transfer_timeout(&mut self) {
        let timeout = u64::from(TAKEOVER_HEARTBEATS * self.config.heartbeat_ticks);
        let Role::Leader(leader) = &self.role else { return };
        let transferee = leader.progress.get(&leader.transfer_to);
        let is_down = transferee.is_none_or(|progress| progress.responded_at.is_none());
        if !leader.tried_transferees.is_empty()
            && (is_down || self.ticks - leader.transfer_started_at >= timeout)
        {
            self.try_next_transferee();
        }
    }

    /// Redirects a leadership transfer to the best voter that has not been asked yet.
    fn try_next_transferee(&mut self) {
        if let Some(next) = self.best_transferee() {
            return self.start_transfer(next);
        }

        // Every available voter has been asked, so start over with the best one.
        let Role::Leader(leader) = &mut self.role else { return };
        let tried_transferees = std::mem::take(&mut leader.tried_transferees);
        if let Some(next) = self.best_transferee() {
            return self.start_transfer(next);
        }

        // No voter is available, as happens just after an election. Restore the list so that the
        // transfer stays pending and is retried on the next tick.
        if let Role::Leader(leader) = &mut self.role {
            leader.tried_transferees = tried_transferees;
        }
    }

    /// Records that a follower is down and cannot take over leadership.
    pub(super) fn follower_down(&mut self, peer: NodeId) {
        let Role::Leader(leader) = &mut self.role else { return };
        if let Some(progress) = leader.progress.get_mut(&peer) {
            progress.responded_at = None;
        }
        if !leader.tried_transferees.is_empty() && leader.transfer_to == peer {
            self.try_next_transferee();
        }
    }

    /// Tells the target to campaign, once the target has the whole log on disk.
    fn send_timeout_now_if_caught_up(&mut self, peer: NodeId) {
        let State { role: Role::Leader(leader), log, .. } = self else { return };
        let matched = leader.progress.get(&peer).map_or(0, |progress| progress.matched);
        if leader.transfer_to == peer && matched == log.last_index() {
            self.send(peer, Payload::TimeoutNow);
        }
    }

    /// Picks a successor from the untried voters that were active within the last election timeout.
    /// Prefers, in order: a response within two heartbeat intervals, the shortest election timeout,
    /// the longest log, and the most recent response.
    fn best_transferee(&self) -> Option<NodeId> {
        let Role::Leader(leader) = &self.role else { return None };
        let Config { election_ticks, heartbeat_ticks, .. } = self.config;
        leader
            .progress
            .iter()
            .filter(|(peer, progress)| {
                self.conf.voters.contains(peer)
                    && !leader.tried_transferees.contains(peer)
                    && progress.responded_within(election_ticks, self.ticks)
            })
            .max_by_key(|(peer, progress)| {
                let is_responsive = progress.responded_within(2 * heartbeat_ticks, self.ticks);
                let timeout = std::cmp::Reverse(self.timeout_ms_of(**peer));
                (is_responsive, timeout, progress.matched, progress.responded_at)
            })
            .map(|(peer, _)| *peer)
    }

    /// Updates the role's state after a configuration change.
    pub(super) fn conf_changed(&mut self) {
        match self.role {
            Role::Follower { .. } => return,
            // Votes count only in the configuration in which they were requested, and this member
            // may no longer be a voter.
            Role::PreCandidate { .. } | Role::Candidate { .. } => {
                return self.become_follower(self.term, 0);
            }
            Role::Leader(_) => {}
        }

        let id = self.id();
        let removed = !self.is_promotable();
        let State { role: Role::Leader(leader), conf, config, log, .. } = self else { return };

        leader.progress.retain(|peer, _| conf.contains(*peer));
        for &peer in conf.voters.iter().chain(&conf.learners).filter(|peer| **peer != id) {
            leader.progress.entry(peer).or_insert_with(|| {
                let mut progress = new_progress(log.last_index() + 1, config);
                // Give a new member time to respond before treating it as inactive.
                progress.recent_active = true;
                progress
            });
        }
        if !conf.voters.contains(&leader.transfer_to) {
            leader.transfer_to = 0;
        }
        leader.needs_flush = true;

        // If the quorum has shrunk, the existing acknowledgments may now be sufficient.
        self.advance_commit();
        self.confirm_reads();
        if removed {
            self.step_down_after_removal();
        }
    }

    /// Gives up leadership after this member was removed. It no longer counts itself toward quorums
    /// or accepts proposals, but it attempts a transfer before stepping down: the others may not
    /// know of the removal yet and could still need its vote, or entries that only it has.
    fn step_down_after_removal(&mut self) {
        if self.transfer_to_best_voter().is_err() {
            self.become_follower(self.term, 0);
        }
    }

    /// Stops pipelining appends to `peer`, and probes from its last acknowledged entry instead.
    pub(super) fn peer_unreachable(&mut self, peer: NodeId) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&peer) else { return };
        if progress.state == ProgressState::Replicate {
            // The pipelined messages were probably lost.
            progress.become_probe();
            leader.needs_flush = true;
        }
    }

    pub(super) fn snapshot_ended(&mut self, peer: NodeId, ok: bool) {
        let Role::Leader(leader) = &mut self.role else { return };
        if let Some(progress) = leader.progress.get_mut(&peer) {
            progress.snapshot_ended(ok);
            leader.needs_flush = true;
        }
    }

    /// Whether `flush` may have something to send.
    pub(super) fn wants_flush(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.needs_flush)
    }

    /// Starts a ReadIndex round for the pending reads and sends each follower as much as flow
    /// control allows.
    pub(super) fn flush(&mut self) {
        if !self.wants_flush() {
            return;
        }
        self.start_reads();

        let from = self.id();
        let term = self.term;
        let State { role: Role::Leader(leader), log, conf, config, outbox, .. } = self else {
            return;
        };
        leader.needs_flush = false;
        for (&to, progress) in &mut leader.progress {
            while let Some(payload) = next_message(progress, log, conf, config) {
                outbox.push(Message { from, to, term, payload });
            }
        }
    }
}

fn new_progress(next: Index, config: &Config) -> Progress {
    Progress::new(next, config.max_inflight_messages, config.max_inflight_bytes)
}

/// Returns the next message for a follower and records it in `progress` as sent. Returns `None` if
/// there is nothing to send or flow control does not allow it.
fn next_message(
    progress: &mut Progress,
    log: &Log,
    conf: &ConfState,
    config: &Config,
) -> Option<Payload> {
    let prev_index = progress.next - 1;
    let last = log.last_index();
    let commit = log.commit();

    // Probes and commit index updates are sent even if there are no entries.
    let send_if_empty = match progress.state {
        ProgressState::Snapshot { .. } if progress.needs_empty_append => {
            return offer_snapshot(progress, log, conf);
        }
        ProgressState::Snapshot { .. } | ProgressState::Probe { sent: true } => return None,
        ProgressState::Probe { sent: false } => true,
        ProgressState::Replicate => {
            progress.needs_empty_append || progress.sent_commit < commit.min(prev_index)
        }
    };
    let paused = progress.is_paused();
    if !send_if_empty && (paused || progress.next > last) {
        return None;
    }

    let Some(prev_term) = log.term(prev_index) else {
        // The entries that the follower needs have been compacted.
        return offer_snapshot(progress, log, conf);
    };

    // The first probe may just be slow, so do not resend its entries.
    let is_repeated_probe =
        progress.needs_empty_append && progress.state != ProgressState::Replicate;
    let entries = if paused || is_repeated_probe {
        Vec::new()
    } else {
        log.slice(progress.next, last, config.max_append_bytes)
    };

    let only_commit_is_new = entries.is_empty() && !progress.needs_empty_append;
    if only_commit_is_new && progress.state == ProgressState::Replicate {
        return commit_notice(progress, log, commit.min(prev_index));
    }

    let bytes = entries.iter().map(Entry::size_bytes).sum();
    let sent_commit = commit.min(prev_index + entries.len() as u64);
    progress.record_sent(entries.len(), bytes, sent_commit);
    Some(Payload::Append { prev_index, prev_term, commit, entries })
}

/// Sends the commit index to a caught-up follower. There is no response: if the message is lost,
/// the next heartbeat carries the commit index again.
fn commit_notice(progress: &mut Progress, log: &Log, index: Index) -> Option<Payload> {
    progress.record_sent(0, 0, index);
    log.term(index).map(|term| Payload::Committed { index, term })
}

/// Offers a snapshot to a follower whose next entry has been compacted, unless it is inactive.
fn offer_snapshot(progress: &mut Progress, log: &Log, conf: &ConfState) -> Option<Payload> {
    if !progress.recent_active {
        return None;
    }

    // Offer the compaction point as the minimum snapshot index. Offers are resent, so one may
    // arrive just after a slow installation, and a later index would make the follower fetch the
    // whole state again.
    let index = log.snapshot_index();
    let term = log.term(index).expect("the log keeps the term of its compaction point");
    progress.become_snapshot(index);
    Some(Payload::Snapshot { index, term, conf_state: conf.clone() })
}
