//! Batches proposals that arrive during a replication round into the next round.
//!
//! A round costs each member an fsync and a few messages, whether it has one entry or fifty. A
//! proposal can't commit before the current round anyway, so waiting delays it by at most one
//! round. When rounds are slow, such as between distant members, proposals do not wait and rounds
//! overlap.

use detcd_env::MonotonicTime;
use detcd_env::Threshold;
use detcd_raft::Index;
use std::time::Duration;

/// Proposals wait only for rounds that are shorter than this.
const SHORT_ROUND: Duration = Duration::from_millis(4);
/// Once this many proposals are queued, they no longer wait for the running replication round.
const FULL_BATCH_PROPOSALS: Threshold = Threshold::new("rounds/full-proposals", 64, 1);

/// Times replication rounds.
///
/// No timer is needed, because the consensus task receives an event when a round completes. If a
/// round never completes, the next tick releases the waiting proposals.
#[derive(Default)]
pub(crate) struct Rounds {
    running: Option<Round>,
    /// How long the previous round took.
    previous_duration: Duration,
}

struct Round {
    /// The last entry that the round replicates.
    last_index: Index,
    started_at: MonotonicTime,
}

impl Rounds {
    /// Ends the running round if its entries are done, and starts one if further entries exist. The
    /// log ends at `last_index`, and its replication is finished up to `done_index`.
    pub(crate) fn update(&mut self, now: MonotonicTime, done_index: Index, last_index: Index) {
        // A new leader may have truncated the round's last entries, hence the `min`.
        if let Some(round) = &self.running
            && round.last_index.min(last_index) <= done_index
        {
            self.previous_duration = now - round.started_at;
            self.running = None;
        }

        if self.running.is_none() && done_index < last_index {
            self.running = Some(Round { last_index, started_at: now });
        }
    }

    /// Whether this many proposals should wait for the end of the running round.
    pub(crate) fn should_wait(&self, now: MonotonicTime, proposals: usize) -> bool {
        if proposals >= FULL_BATCH_PROPOSALS.get() {
            return false;
        }
        let Some(round) = &self.running else { return false };
        self.previous_duration.max(now - round.started_at) < SHORT_ROUND
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> MonotonicTime {
        MonotonicTime::new(Duration::from_millis(millis))
    }

    #[test]
    fn proposals_are_batched_during_a_fast_replication_round() {
        let mut rounds = Rounds::default();
        assert!(!rounds.should_wait(at(0), 1));

        // Entry 5 is being replicated.
        rounds.update(at(0), 4, 5);
        assert!(rounds.should_wait(at(1), 1));
        assert!(!rounds.should_wait(at(1), FULL_BATCH_PROPOSALS.get()), "the batch is full");
        assert!(!rounds.should_wait(at(0) + SHORT_ROUND, 1), "the round takes too long");

        // Its replication finishes.
        rounds.update(at(1), 5, 5);
        assert!(!rounds.should_wait(at(1), 1));
    }

    #[test]
    fn slow_round_disables_batching_until_the_next_fast_round() {
        let mut rounds = Rounds::default();
        rounds.update(at(0), 4, 5);

        // The round for entry 5 takes 30 ms.
        rounds.update(at(30), 5, 9);
        assert!(!rounds.should_wait(at(30), 1));

        // The round for entries 6 to 9 takes 1 ms.
        rounds.update(at(31), 9, 10);
        assert!(rounds.should_wait(at(31), 1));
    }

    #[test]
    fn a_round_ends_when_its_entries_are_replaced() {
        let mut rounds = Rounds::default();

        // Entries 5 to 900 are being replicated when a new leader truncates the log after 5.
        rounds.update(at(0), 4, 900);
        rounds.update(at(1), 5, 5);
        assert!(!rounds.should_wait(at(1), 1));
    }
}
