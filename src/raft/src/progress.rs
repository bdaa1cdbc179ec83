//! The leader's view of each follower's replication progress and in-flight appends.

mod invariants;

use std::collections::VecDeque;

use crate::message::{Index, Term};

/// A follower's replication mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProgressState {
    /// The leader does not yet know where the logs match, and sends one message at a time until the
    /// follower accepts one.
    Probe {
        /// Whether a probe is outstanding. The next one waits for an append or heartbeat response.
        sent: bool,
    },
    /// The logs match, and the leader pipelines appends without waiting for responses.
    Replicate,
    /// The follower needs a snapshot up to `pending`. Replication is paused until the driver
    /// reports that the transfer has finished, or a response shows that the follower has caught up.
    Snapshot {
        /// The index of the offered snapshot.
        pending: Index,
    },
}

/// Messages that were sent and are not yet acknowledged.
///
/// Invariant: `bytes` is the sum over `messages`, whose last indexes never decrease.
#[derive(Clone, Debug, Default)]
struct Inflights {
    messages: VecDeque<Inflight>,
    bytes: usize,
}

/// One append that is not yet acknowledged.
#[derive(Clone, Debug)]
struct Inflight {
    /// The index of its last entry.
    last: Index,
    bytes: usize,
}

impl Inflights {
    fn add(&mut self, last: Index, bytes: usize) {
        let before = self.messages.back().map_or(0, |message| message.last);
        assert!(before <= last, "an append up to {last} after one up to {before}");
        self.messages.push_back(Inflight { last, bytes });
        self.bytes += bytes;
    }

    /// Frees the messages that end at or before the acknowledged `index`.
    fn free_to(&mut self, index: Index) {
        while let Some(message) = self.messages.pop_front_if(|message| message.last <= index) {
            self.bytes -= message.bytes;
        }
    }

    fn clear(&mut self) {
        self.messages.clear();
        self.bytes = 0;
    }
}

/// The leader's view of one follower.
///
/// Invariants:
/// - `matched < next`;
/// - everything up to `matched` is durable on the follower and matches the leader's log, and
///   `matched` decreases within a term only if the follower reports a loss;
/// - appends in flight are counted only in `Replicate`.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    /// The last entry that the follower has acknowledged (`matchIndex` in the paper).
    pub(crate) matched: Index,
    /// The term of that entry, which heartbeats still need after the log is compacted. `None` if
    /// nothing is acknowledged, or the entry was already compacted when it was.
    pub(crate) matched_term: Option<Term>,
    /// Whether the follower has reported that it can no longer take part in Raft.
    pub(crate) is_halted: bool,
    /// The nonce of the last `Recover` for which this progress was reset.
    pub(crate) recovery_nonce: Option<u64>,
    /// The next entry to send (`nextIndex` in the paper). In `Replicate`, it advances on sending,
    /// without waiting for the acknowledgment.
    pub(crate) next: Index,
    pub(crate) state: ProgressState,
    /// Whether the follower has responded since the last quorum check.
    pub(crate) recent_active: bool,
    /// The tick of the follower's last response, or `None` if it has never responded or is down.
    pub(crate) responded_at: Option<u64>,
    /// The newest ReadIndex round that the follower has confirmed.
    pub(crate) read_seq: u64,
    /// The highest commit index that the leader has sent with an append or a `Committed` message.
    pub(crate) sent_commit: Index,
    /// Send an append even if it is empty: the response shows whether a message was lost. In
    /// `Snapshot`, it repeats the offer instead.
    pub(crate) needs_empty_append: bool,
    /// A heartbeat response has already set `needs_empty_append` in this heartbeat interval. This
    /// refers to message loss, not to a `Loss`.
    pub(crate) has_scheduled_empty_append: bool,
    inflights: Inflights,
    inflight_messages_max: usize,
    inflight_bytes_max: usize,
}

impl Progress {
    pub(crate) fn new(next: Index, messages_max: usize, bytes_max: usize) -> Progress {
        Progress {
            matched: 0,
            matched_term: None,
            is_halted: false,
            recovery_nonce: None,
            next,
            state: ProgressState::Probe { sent: false },
            recent_active: false,
            responded_at: None,
            read_seq: 0,
            sent_commit: 0,
            needs_empty_append: false,
            has_scheduled_empty_append: false,
            inflights: Inflights::default(),
            inflight_messages_max: messages_max.max(1),
            inflight_bytes_max: bytes_max.max(1),
        }
    }

    fn reset_state(&mut self, state: ProgressState) {
        self.inflights.clear();
        self.state = state;
        self.needs_empty_append = false;
        // In-flight messages may have been lost, along with the commit indexes that they carried.
        self.sent_commit = self.sent_commit.min(self.matched);
    }

    /// Returns to probe mode, which sends one append at a time, starting after the last entry that
    /// the follower is expected to have.
    pub(crate) fn become_probe(&mut self) {
        // The follower may have the snapshot even if the driver did not report so.
        let after_snapshot = match self.state {
            ProgressState::Snapshot { pending } => pending + 1,
            ProgressState::Probe { .. } | ProgressState::Replicate => 0,
        };
        self.reset_state(ProgressState::Probe { sent: false });
        self.next = after_snapshot.max(self.matched + 1);
    }

    pub(crate) fn become_replicate(&mut self) {
        self.reset_state(ProgressState::Replicate);
        self.next = self.matched + 1;
    }

    pub(crate) fn become_snapshot(&mut self, pending: Index) {
        self.reset_state(ProgressState::Snapshot { pending });
    }

    /// Records the end of a snapshot transfer. Appends stay paused until the follower next
    /// responds.
    pub(crate) fn snapshot_ended(&mut self, ok: bool) {
        if let ProgressState::Snapshot { pending } = &mut self.state {
            if !ok {
                // The follower lacks the snapshot, so probing must not start after it.
                *pending = 0;
            }
            self.become_probe();
            self.state = ProgressState::Probe { sent: true };
        }
    }

    /// Whether flow control currently blocks non-empty appends.
    pub(crate) fn is_paused(&self) -> bool {
        match self.state {
            ProgressState::Probe { sent } => sent,
            ProgressState::Replicate => self.is_full(),
            ProgressState::Snapshot { .. } => true,
        }
    }

    /// Whether the leader has heard from the follower at most `ticks` before the tick `now`.
    pub(crate) fn responded_within(&self, ticks: u32, now: u64) -> bool {
        self.responded_at.is_some_and(|responded_at| now - responded_at <= u64::from(ticks))
    }

    fn is_full(&self) -> bool {
        self.inflights.messages.len() >= self.inflight_messages_max
            || self.inflights.bytes >= self.inflight_bytes_max
    }

    /// Records a sent append with `count` entries totaling `bytes`, and its commit index.
    pub(crate) fn record_sent(&mut self, count: usize, bytes: usize, commit: Index) {
        assert!(self.matched < self.next, "sending what is acknowledged: {self:?}");
        assert!(count == 0 || !self.is_paused(), "{count} entries while paused: {self:?}");

        self.needs_empty_append = false;
        self.sent_commit = self.sent_commit.max(commit);
        match &mut self.state {
            ProgressState::Probe { sent } => *sent = true,
            ProgressState::Replicate => {
                if count > 0 {
                    self.next += count as u64;
                    self.inflights.add(self.next - 1, bytes);
                }
            }
            ProgressState::Snapshot { .. } => {}
        }
    }

    /// Records that the follower has all entries up to `index`, whose entry has `term`.
    pub(crate) fn accepted(&mut self, index: Index, term: Option<Term>) {
        self.inflights.free_to(index);
        if index > self.matched {
            self.matched = index;
            self.matched_term = term;
        }
        self.next = self.next.max(index + 1);
    }

    /// Handles the rejection of an append whose `prev_index` was `rejected`. `hint` is the last
    /// index at which the logs may agree. Returns false if the response is outdated.
    pub(crate) fn rejected(&mut self, rejected: Index, hint: Index) -> bool {
        match self.state {
            ProgressState::Replicate => {
                if rejected <= self.matched {
                    return false;
                }
                self.become_probe();
                true
            }
            ProgressState::Probe { .. } => {
                // Ignore responses to earlier probes. The current one has `prev_index` `next - 1`.
                if rejected != self.next - 1 {
                    return false;
                }

                // Back up by at least one entry, or further to the hint, but not into entries that
                // are already acknowledged.
                self.next = rejected.min(hint + 1).max(self.matched + 1);
                self.state = ProgressState::Probe { sent: false };
                true
            }
            ProgressState::Snapshot { .. } => false,
        }
    }

    /// Handles a heartbeat response. The follower is reachable, so if it is behind, send another
    /// append in case an earlier one was lost. This is limited to once per heartbeat interval,
    /// because reads can trigger thousands of heartbeats per second while appends are queued on a
    /// slow link.
    pub(crate) fn acked_heartbeat(&mut self, last_index: Index) {
        self.recent_active = true;
        if self.has_scheduled_empty_append {
            return;
        }

        match &mut self.state {
            ProgressState::Probe { sent } => {
                *sent = false;
                self.needs_empty_append = true;
            }
            ProgressState::Replicate => self.needs_empty_append = self.matched < last_index,
            ProgressState::Snapshot { .. } => {}
        }
        self.has_scheduled_empty_append = self.needs_empty_append;
    }

    /// Resends the snapshot offer after an election timeout, in case it or its response was lost.
    pub(crate) fn resend_snapshot_offer(&mut self) {
        if let ProgressState::Snapshot { .. } = self.state {
            self.needs_empty_append = true;
        }
    }
}

/// A follower's progress, as exposed to the driver and to metrics.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProgressView {
    /// The last entry that is durable at the follower.
    pub matched: Index,
    /// The next entry to send.
    pub next: Index,
    /// The replication mode.
    pub state: ProgressState,
    /// Whether the follower has responded since the last quorum check.
    pub recent_active: bool,
    /// Whether the follower has reported that it can no longer take part in Raft.
    pub is_halted: bool,
    /// Whether the follower is a learner.
    pub is_learner: bool,
    /// The number of unacknowledged appends.
    pub inflight_messages: usize,
    /// The total size of the entries in those appends.
    pub inflight_bytes: usize,
}

impl Progress {
    pub(crate) fn view(&self, is_learner: bool) -> ProgressView {
        ProgressView {
            matched: self.matched,
            next: self.next,
            state: self.state,
            recent_active: self.recent_active,
            is_halted: self.is_halted,
            is_learner,
            inflight_messages: self.inflights.messages.len(),
            inflight_bytes: self.inflights.bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Op {
        Send { count: usize, bytes: usize },
        Accept(u64),
        Reject { rejected: u64, hint: u64 },
        Heartbeat,
        Unreachable,
        Snapshot(u64),
        SnapshotEnded(bool),
    }

    fn any_op() -> impl Strategy<Value = Op> {
        prop_oneof![
            4 => (0usize..4, 0usize..100).prop_map(|(count, bytes)| Op::Send { count, bytes }),
            4 => (0u64..30).prop_map(Op::Accept),
            1 => (0u64..30, 0u64..30).prop_map(|(rejected, hint)| Op::Reject { rejected, hint }),
            1 => Just(Op::Heartbeat),
            1 => Just(Op::Unreachable),
            1 => (0u64..30).prop_map(Op::Snapshot),
            1 => any::<bool>().prop_map(Op::SnapshotEnded),
        ]
    }

    proptest! {
        /// The model records every sent message and recomputes the in-flight totals.
        #[test]
        fn inflight_totals_match_unacknowledged_appends(
            ops in prop::collection::vec(any_op(), 1..60),
        ) {
            // At most 3 messages and 150 bytes may be in flight.
            let mut progress = Progress::new(1, 3, 150);
            let mut model: Vec<(u64, usize)> = Vec::new();
            for op in ops {
                let before = progress.matched;
                match op {
                    Op::Send { count, bytes } if !progress.is_paused() => {
                        progress.record_sent(count, bytes, 0);
                        if progress.state == ProgressState::Replicate && count > 0 {
                            model.push((progress.next - 1, bytes));
                        }
                    }
                    Op::Send { .. } => {}
                    Op::Accept(index) => {
                        let index = index.min(progress.next - 1);
                        progress.accepted(index, /* term */ Some(1));
                        model.retain(|(last, _)| *last > index);
                        if matches!(progress.state, ProgressState::Probe { .. }) {
                            progress.become_replicate();
                        }
                    }
                    Op::Reject { rejected, hint } => {
                        progress.rejected(rejected, hint);
                    }
                    Op::Heartbeat => progress.acked_heartbeat(30),
                    Op::Unreachable => progress.become_probe(),
                    Op::Snapshot(pending) => progress.become_snapshot(pending),
                    Op::SnapshotEnded(ok) => progress.snapshot_ended(ok),
                }
                if progress.state != ProgressState::Replicate {
                    model.clear();
                }
                let view = progress.view(false);
                prop_assert!(progress.matched < progress.next);
                prop_assert!(progress.matched >= before);
                prop_assert_eq!(view.inflight_messages, model.len());
                prop_assert_eq!(view.inflight_bytes, model.iter().map(|(_, b)| b).sum::<usize>());
                if progress.state == ProgressState::Replicate {
                    let full = model.len() >= 3 || view.inflight_bytes >= 150;
                    prop_assert_eq!(progress.is_paused(), full);
                }
            }
        }
    }
}
