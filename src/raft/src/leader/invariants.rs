//! Checks the leader's state against the log and the configuration.

use super::Leader;
use crate::state::State;

/// The size of the uncommitted entries is recomputed only if there are at most this many.
const UNCOMMITTED_MAX: u64 = 16;

impl Leader {
    /// If debug assertions are enabled, checks what the fields of [`Leader`] document.
    pub(crate) fn debug_assert_invariants(&self, state: &State) {
        if !cfg!(debug_assertions) {
            return;
        }

        let State { log, conf, config, .. } = state;
        assert_eq!(log.last_term(), state.term(), "the leader has no entry of its term");
        assert!(log.term(self.first_of_term).is_none_or(|term| term == state.term()));
        assert!(self.heartbeat_elapsed < config.heartbeat_ticks, "a heartbeat is overdue");
        assert!(self.election_elapsed < config.election_ticks, "a quorum check is overdue");

        for member in conf.members() {
            assert_eq!(self.progress.contains_key(&member), member != state.id(), "{member}");
        }
        for (peer, progress) in &self.progress {
            assert!(conf.contains(*peer), "{peer} has a progress, but is not in {conf:?}");
            assert!(progress.read_seq <= self.reads.seq(), "{peer} confirmed a future round");
            progress.debug_assert_invariants(log);
        }
        if let Some(target) = self.transfer.target {
            assert!(target != state.id() && conf.voters.contains(&target), "transfer to {target}");
        }

        // `admit` does not count the term's first entry.
        let uncounted = log.commit().max(self.first_of_term);
        if log.last_index() - uncounted <= UNCOMMITTED_MAX {
            let entries = (uncounted + 1..=log.last_index()).filter_map(|index| log.entry(index));
            assert_eq!(
                self.uncommitted_bytes,
                entries.map(|entry| entry.data.len()).sum::<usize>()
            );
        }
    }
}
