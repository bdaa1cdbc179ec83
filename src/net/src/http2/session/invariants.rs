//! Compares a session's send queue and unread byte count with its streams.

use super::Session;

/// Sessions with more open and queued streams than this are too expensive to check in every turn.
const CHECKED_MAX: usize = 16;

impl Session {
    /// If debug assertions are enabled, checks the invariants of [`Session`]. The reader must have
    /// taken all complete frames, because only then does it queue streams whose window has grown.
    pub(in crate::http2) fn debug_assert_invariants(&self) {
        if !cfg!(debug_assertions) || self.streams.len() + self.queue.len() > CHECKED_MAX {
            return;
        }

        let mut unread = 0;
        for (id, stream) in &self.streams {
            unread += stream.received.len();

            let turns = self.queue.iter().filter(|queued| *queued == id).count();
            assert_eq!(turns, usize::from(stream.is_queued), "stream {id}");
            let is_blocked = self.stream_send_window + stream.send_credit <= 0;
            assert!(stream.is_queued || stream.unsent.is_empty() || is_blocked, "{id} is stuck");
        }
        assert_eq!(unread, self.unread);
    }
}
