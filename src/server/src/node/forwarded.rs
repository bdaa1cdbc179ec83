//! The leader's queue of proposals that its peers have forwarded.

use crate::settings::MemoryLimit;
use bytes::Bytes;
use detcd_env::Threshold;
use detcd_raft::{Message, Payload};
use std::collections::VecDeque;

/// The maximum number of queued messages.
const FORWARDED_MAX: Threshold = Threshold::new("raft-node/forwarded-max", 1 << 16, 2);

/// Proposals that wait for the next replication round, an overdue checkpoint or a stalled disk.
/// While the queue is full, further proposals are dropped and time out.
#[derive(Default)]
pub(super) struct ForwardedProposals {
    messages: VecDeque<Message>,
    /// The size of the proposals in `messages`.
    bytes: usize,
}

impl ForwardedProposals {
    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// The byte limit leaves room for all in-flight writes of four followers.
    pub(super) fn is_full(&self, memory: MemoryLimit) -> bool {
        self.len() >= FORWARDED_MAX.get() || self.bytes > 4 * memory.queue_bytes()
    }

    pub(super) fn push(&mut self, message: Message) {
        self.bytes += proposed_bytes(&message);
        self.messages.push_back(message);
    }

    /// Removes the oldest message.
    pub(super) fn pop(&mut self) -> Option<Message> {
        let message = self.messages.pop_front()?;
        self.bytes -= proposed_bytes(&message);
        debug_assert!(self.bytes == 0 || !self.is_empty(), "{} bytes remain", self.bytes);
        Some(message)
    }
}

fn proposed_bytes(message: &Message) -> usize {
    let Payload::Propose { entries } = &message.payload else {
        unreachable!("{message} is not a proposal");
    };
    entries.iter().map(Bytes::len).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_large_proposals_fill_the_queue() {
        let memory = MemoryLimit(64 << 20);
        let payload = Payload::Propose { entries: vec![vec![0; 1 << 20].into()] };
        let message = Message { from: 1, to: 2, term: 1, payload, provenance: None };

        let mut queue = ForwardedProposals::default();
        while !queue.is_full(memory) {
            queue.push(message.clone());
        }
        // The byte limit is a quarter of the memory, 16 MiB, and the 17th proposal exceeds it.
        assert_eq!(queue.len(), 17);

        queue.pop();
        assert!(!queue.is_full(memory));
    }
}
