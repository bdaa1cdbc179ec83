//! Sending the log to followers and tracking what they have (Raft paper, section 5.3).

use std::collections::BTreeMap;

use super::{Leader, new_progress};
use crate::log::Log;
use crate::message::{ConfState, Entry, Index, Loss, NodeId, Payload, RejectHint};
use crate::progress::{Progress, ProgressState, ProgressView};
use crate::state::State;
use crate::violation::Violation;

impl Leader {
    /// Sends each follower as much as flow control allows.
    pub(super) fn replicate(&mut self, state: &mut State) {
        for (&to, progress) in &mut self.progress {
            while let Some(payload) = next_message(progress, state) {
                state.send(to, payload);
            }
        }
    }

    /// Updates a follower's progress and advances the commit index. `index` is the last accepted
    /// entry or, if `reject` is set, the entry that did not match.
    pub(super) fn handle_append_response(
        &mut self,
        state: &mut State,
        from: NodeId,
        index: Index,
        reject: Option<RejectHint>,
    ) {
        // The sender may have been removed.
        let Some(progress) = self.progress.get_mut(&from) else { return };
        progress.recent_active = true;
        progress.responded_at = Some(state.ticks);
        self.needs_flush = true;

        // On rejection, back up to the last entry at which the logs may still match.
        let log = &state.log;
        if let Some(hint) = reject {
            let (agreement, _) = log.find_conflict_by_term(hint.index, hint.term);
            progress.rejected(index, agreement);
            return;
        }
        if index > log.last_index() {
            // The only index a follower reports beyond what we sent is its commit index. Since a
            // leader has all committed entries (paper, section 5.4), the logs have diverged.
            state.send(from, Payload::BeyondLog { index });
            return state.report(Violation::FollowerAhead { follower: from, index });
        }

        let advanced = index > progress.matched;
        progress.accepted(index, log.term(index));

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
            self.advance_commit(state);
        }
        self.send_timeout_now_if_caught_up(state, from);
    }

    /// Sends every follower a heartbeat, which also asks it to confirm the newest ReadIndex round.
    pub(super) fn broadcast_heartbeat(&self, state: &mut State) {
        let read_seq = self.reads.seq();
        for (&to, progress) in &self.progress {
            // The follower may commit only what it has acknowledged. Its later entries may differ.
            let commit = state.log.commit().min(progress.matched);
            let matched = (progress.matched, progress.matched_term);
            state.send(to, Payload::Heartbeat { commit, read_seq, matched });
        }
    }

    /// Records that a follower is alive, and has confirmed the ReadIndex round `read_seq`.
    pub(super) fn handle_heartbeat_response(
        &mut self,
        state: &mut State,
        from: NodeId,
        read_seq: u64,
    ) {
        let Some(progress) = self.progress.get_mut(&from) else { return };
        progress.acked_heartbeat(state.log.last_index());
        progress.is_halted = false;
        progress.responded_at = Some(state.ticks);
        self.needs_flush = true;

        if read_seq > progress.read_seq && read_seq <= self.reads.seq() {
            progress.read_seq = read_seq;
            self.confirm_reads(state);
        }

        // A transfer target that still responds in this term has not campaigned. Either the request
        // was lost, or the target had yet to apply a membership change such as our own removal.
        self.send_timeout_now_if_caught_up(state, from);
    }

    /// Handles a `Recover` request from a follower that lost entries. For each new recovery
    /// attempt, the leader resets the follower's progress, so that it sends those entries again.
    pub(crate) fn handle_recover(&mut self, state: &State, from: NodeId, nonce: u64, loss: Loss) {
        let Some(progress) = self.progress.get_mut(&from) else { return };

        // If the follower has acknowledged more than it knows of, the request is late or comes from
        // an old copy of its disk. The progress is the only proof of that, and the next heartbeat
        // halts such a copy.
        let is_explained = loss.explains(progress.matched, progress.matched_term);
        if progress.recovery_nonce == Some(nonce) || !is_explained {
            return;
        }

        *progress = new_progress(state);
        progress.recovery_nonce = Some(nonce);
        progress.recent_active = true;
        self.needs_flush = true;
    }

    /// Records that a follower can no longer take part in Raft, although its process still runs.
    pub(crate) fn follower_halted(&mut self, follower: NodeId) {
        if let Some(progress) = self.progress.get_mut(&follower) {
            progress.is_halted = true;
            // It can't campaign, so it must not be chosen as a successor.
            progress.responded_at = None;
        }
    }

    /// Stops pipelining appends to `peer`, because the messages in flight were probably lost, and
    /// probes from its last acknowledged entry instead.
    pub(crate) fn peer_unreachable(&mut self, peer: NodeId) {
        if let Some(progress) = self.progress.get_mut(&peer)
            && progress.state == ProgressState::Replicate
        {
            progress.become_probe();
            self.needs_flush = true;
        }
    }

    pub(super) fn resend_snapshot_offers(&mut self) {
        for progress in self.progress.values_mut() {
            progress.resend_snapshot_offer();
        }
        self.needs_flush = true;
    }

    pub(crate) fn snapshot_ended(&mut self, peer: NodeId, ok: bool) {
        if let Some(progress) = self.progress.get_mut(&peer) {
            progress.snapshot_ended(ok);
            self.needs_flush = true;
        }
    }

    pub(crate) fn progress_views(&self, state: &State) -> BTreeMap<NodeId, ProgressView> {
        let learners = &state.conf.learners;
        let followers = self.progress.iter();
        followers.map(|(peer, progress)| (*peer, progress.view(learners.contains(peer)))).collect()
    }
}

/// Returns the next message for a follower and records it in `progress` as sent. Returns `None` if
/// there is nothing to send or flow control does not allow it.
fn next_message(progress: &mut Progress, state: &State) -> Option<Payload> {
    let State { log, conf, config, .. } = state;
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
