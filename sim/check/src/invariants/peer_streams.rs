//! Streams between members: messages arrive in order, and none is missing in the middle.
//!
//! The consensus core recovers from such errors, but each one costs refused appends and another
//! round. No other checker notices that.

use crate::guarantee::{Guarantee, Verdict, Violation, fail};
use sim_machine::time::Nanos;

/// The smallest send queue for a peer (`streams/queue-messages`). A full queue drops messages, so a
/// gap is allowed once the leader is this many entries ahead of its commit index.
const QUEUE_MESSAGES_MIN: u64 = 32;

/// A message of a leader in its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderMessage {
    /// Entries after `prev`, up to `last`.
    Append {
        prev: u64,
        last: u64,
        commit: u64,
    },
    Heartbeat {
        commit: u64,
        read_seq: u64,
    },
    /// An offer of a snapshot that ends at this entry.
    Offer {
        index: u64,
    },
    /// The response to a follower that has lost part of its log: the leader has discarded that
    /// follower's acknowledgements, and appended this entry.
    Forgets {
        index: u64,
    },
}

/// The progress of one stream in its newest term.
#[derive(Clone, Copy, Debug, Default)]
pub struct PeerStream {
    term: u64,
    /// The index of the last entry that was sent; nothing before the first append.
    sent: Option<u64>,
    append_commit: u64,
    heartbeat_commit: u64,
    read_seq: u64,
}

impl PeerStream {
    /// Checks the next message on the stream. `held` is the highest index that the receiver may
    /// ever have had. The leader may know it from an earlier stream, and continue there.
    pub fn check(
        &mut self,
        at: Nanos,
        (term, message): (u64, LeaderMessage),
        held: u64,
    ) -> Result<(), Violation> {
        self.receive(term, message, held)
            .map_err(|finding| Violation::new(finding.guarantee, Some(at), finding.reason))
    }

    /// Checks that a message neither goes back in term, commit index or read sequence number, nor
    /// skips entries. Then records it. `held` is as in `check`.
    fn receive(&mut self, term: u64, message: LeaderMessage, held: u64) -> Verdict {
        if term < self.term {
            let text = format!("{message:?} of term {term} came after term {}", self.term);
            return fail(Guarantee::PeerStreams, text);
        }
        if term > self.term {
            *self = PeerStream { term, ..PeerStream::default() };
        }

        match message {
            LeaderMessage::Append { prev, last, commit } => {
                // Messages that were queued for the previous stream may be lost with it. So the
                // first append may follow an entry that was never received.
                let may_overflow = prev >= commit + QUEUE_MESSAGES_MIN;
                if let Some(sent) = self.sent
                    && prev > held.max(sent)
                    && !may_overflow
                {
                    let text = format!("{message:?} follows entries up to {sent}, {held} held");
                    return fail(Guarantee::PeerStreams, text);
                }
                if commit < self.append_commit {
                    let text = format!("{message:?} came after commit {}", self.append_commit);
                    return fail(Guarantee::PeerStreams, text);
                }

                self.append_commit = commit;
                self.sent = self.sent.max(Some(last));
            }
            LeaderMessage::Heartbeat { commit, read_seq } => {
                if commit < self.heartbeat_commit || read_seq < self.read_seq {
                    let text = format!(
                        "{message:?} came after {} and {}",
                        self.heartbeat_commit, self.read_seq
                    );
                    return fail(Guarantee::PeerStreams, text);
                }

                self.heartbeat_commit = commit;
                self.read_seq = read_seq;
            }
            // Appends may continue after the offered snapshot, even if it was not installed.
            LeaderMessage::Offer { index } => self.sent = self.sent.max(Some(index)),
            LeaderMessage::Forgets { index } => {
                // A heartbeat's commit index is capped at what the follower has acknowledged, so it
                // may go back now.
                self.heartbeat_commit = 0;
                self.sent = self.sent.max(Some(index));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(prev: u64, last: u64, commit: u64) -> (u64, LeaderMessage) {
        (3, LeaderMessage::Append { prev, last, commit })
    }

    fn heard(all: &[(u64, LeaderMessage)], held: u64) -> Result<(), Violation> {
        let mut stream = PeerStream::default();
        all.iter().try_for_each(|message| stream.check(0, *message, held))
    }

    #[test]
    fn appends_follow_one_another_or_go_back() {
        assert_eq!(heard(&[append(9, 11, 4), append(11, 12, 4), append(7, 7, 5)], 0), Ok(()));
        assert_eq!(heard(&[append(3, 3, 1), append(8, 9, 1)], 8), Ok(()), "it had them before");
        let offered = [append(3, 3, 1), (3, LeaderMessage::Offer { index: 20 }), append(20, 21, 1)];
        assert_eq!(heard(&offered, 3), Ok(()));
        assert_eq!(heard(&[append(9, 11, 4), append(36, 37, 4)], 11), Ok(()), "a full queue");
        let lost = [append(9, 11, 4), append(12, 13, 4)];
        assert_eq!(heard(&lost, 11).map_err(|v| v.guarantee), Err(Guarantee::PeerStreams));
    }

    #[test]
    fn nothing_overtakes() {
        let beat = |commit, read_seq| (3, LeaderMessage::Heartbeat { commit, read_seq });
        assert_eq!(heard(&[beat(4, 1), append(4, 5, 9), beat(4, 2)], 0), Ok(()));
        let next_term = (4, LeaderMessage::Heartbeat { commit: 0, read_seq: 0 });
        assert_eq!(heard(&[beat(4, 7), next_term], 0), Ok(()));
        for overtaken in [
            vec![beat(4, 2), beat(4, 1)],
            vec![beat(4, 2), beat(3, 2)],
            vec![append(4, 5, 5), append(4, 5, 4)],
            vec![next_term, beat(4, 8)],
        ] {
            heard(&overtaken, 9).expect_err("it came out of order");
        }
    }
}
