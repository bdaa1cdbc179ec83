//! Checks a follower's progress against its in-flight appends and the leader's log.

use super::{Inflights, Progress, ProgressState};
use crate::log::Log;

impl Progress {
    /// If debug assertions are enabled, checks the invariants of [`Progress`] and `Inflights`.
    pub(crate) fn debug_assert_invariants(&self, log: &Log) {
        if !cfg!(debug_assertions) {
            return;
        }

        assert!(self.matched < self.next, "{self:?}");
        assert!(self.next <= log.last_index() + 1, "{self:?} after {}", log.last_index());
        assert!(self.sent_commit <= log.commit(), "{self:?} with commit {}", log.commit());
        if let Some((acknowledged, own)) = self.matched_term.zip(log.term(self.matched)) {
            assert_eq!(acknowledged, own, "{self:?}");
        }

        let Inflights { messages, bytes } = &self.inflights;
        assert_eq!(*bytes, messages.iter().map(|message| message.bytes).sum::<usize>());
        if self.state != ProgressState::Replicate {
            assert!(messages.is_empty(), "{self:?}");
            return;
        }

        // The appends in flight cover exactly the entries that are sent but not acknowledged.
        assert!(messages.len() <= self.inflight_messages_max, "{self:?}");
        assert!(messages.front().is_none_or(|oldest| oldest.last > self.matched), "{self:?}");
        let sent = messages.back().map_or(self.matched, |newest| newest.last);
        assert_eq!(sent + 1, self.next, "{self:?}");
    }
}
