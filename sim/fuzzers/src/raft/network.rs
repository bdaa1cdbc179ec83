//! A simulated network that drops, duplicates, delays and reorders messages.

use std::borrow::Borrow;
use std::collections::BTreeSet;

use detcd_raft::{Message, NodeId};

use crate::raft::fault_profile::FaultProfile;
use sim_machine::random::SimRng;

/// In-flight messages and partitioned links. Links are directional. `M` is a message, possibly with
/// notes for a checker.
pub(crate) struct Network<M = Message> {
    messages: Vec<M>,
    cut: BTreeSet<(NodeId, NodeId)>,
    pub(crate) drop_per_mille: u64,
    pub(crate) duplicate_per_mille: u64,
    /// The probability that a message picked from a partitioned link is dropped. Otherwise it waits
    /// for the link to heal, as it would on a TCP connection.
    pub(crate) cut_loses_per_mille: u64,
    /// Whether a message may overtake others on its link.
    pub(crate) reorder: bool,
}

/// A snapshot transfer result not yet reported to the leader.
pub(crate) struct SnapshotReport {
    pub(crate) leader: NodeId,
    pub(crate) follower: NodeId,
    pub(crate) succeeded: bool,
}

/// The result of picking a random message.
pub(crate) enum Picked<M> {
    Nothing,
    Lost(M),
    Arrives(M),
}

impl<M: Borrow<Message> + Clone> Network<M> {
    /// The queue capacity. On overflow, the oldest messages are dropped.
    const MESSAGES_MAX: usize = 2000;

    pub(crate) fn new(profile: &FaultProfile) -> Self {
        Network {
            messages: Vec::new(),
            cut: BTreeSet::new(),
            drop_per_mille: profile.drop_per_mille,
            duplicate_per_mille: profile.duplicate_per_mille,
            cut_loses_per_mille: profile.cut_loses_per_mille,
            reorder: profile.reorder,
        }
    }

    /// Queues a message. If the queue overflows, drops the oldest message and returns it.
    pub(crate) fn put(&mut self, message: M) -> Option<M> {
        self.messages.push(message);
        if self.messages.len() > Self::MESSAGES_MAX {
            return Some(self.messages.remove(0));
        }
        None
    }

    /// Picks a random message, and decides whether it waits, is lost, or arrives.
    pub(crate) fn pick(&mut self, rng: &mut SimRng) -> Picked<M> {
        if self.messages.is_empty() {
            return Picked::Nothing;
        }

        let mut chosen = rng.index(self.messages.len());
        let link = link_of(self.messages[chosen].borrow());
        if !self.reorder {
            let oldest = self.messages.iter().position(|message| link_of(message.borrow()) == link);
            chosen = oldest.expect("the chosen message is on its own link");
        }

        let is_cut = self.cut.contains(&link);
        if is_cut && !rng.chance(self.cut_loses_per_mille) {
            return Picked::Nothing;
        }
        if is_cut || rng.chance(self.drop_per_mille) {
            return Picked::Lost(self.messages.remove(chosen));
        }
        if rng.chance(self.duplicate_per_mille) {
            return Picked::Arrives(self.messages[chosen].clone());
        }
        Picked::Arrives(self.messages.remove(chosen))
    }

    /// Removes and returns all messages in order, for fault-free delivery.
    pub(crate) fn drain(&mut self) -> Vec<M> {
        std::mem::take(&mut self.messages)
    }

    /// Removes and returns all matching messages, in order.
    pub(crate) fn take(&mut self, of_kind: impl Fn(&Message) -> bool) -> Vec<M> {
        self.messages.extract_if(.., |message| of_kind((*message).borrow())).collect()
    }

    /// Removes and returns all messages on one link, in order.
    pub(crate) fn take_on_link(&mut self, from: NodeId, to: NodeId) -> Vec<M> {
        self.take(|message| message.from == from && message.to == to)
    }

    /// Returns messages to the front of the queue.
    pub(crate) fn put_back(&mut self, messages: Vec<M>) {
        self.messages.splice(..0, messages);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(crate) fn cut(&mut self, from: NodeId, to: NodeId) {
        self.cut.insert((from, to));
    }

    pub(crate) fn heal(&mut self) {
        self.cut.clear();
    }
}

fn link_of(message: &Message) -> (NodeId, NodeId) {
    (message.from, message.to)
}
