//! The network between the cores: it loses, repeats, delays and reorders messages.

use std::collections::BTreeSet;

use detcd_raft::{Message, NodeId};

use sim_machine::random::SimRng;

/// Messages on their way, and the directed links that are cut.
#[derive(Default)]
pub(crate) struct Network {
    messages: Vec<Message>,
    cut: BTreeSet<(NodeId, NodeId)>,
    pub(crate) drop_per_mille: u64,
    pub(crate) duplicate_per_mille: u64,
    /// How many of a thousand messages on a cut link are lost when they are drawn. The others wait
    /// until the link works again, as they would in a TCP connection.
    pub(crate) cut_loses_per_mille: u64,
    /// Whether a message may overtake others on its link.
    pub(crate) reorder: bool,
}

/// The result of drawing a message.
pub(crate) enum Drawn {
    Nothing,
    Lost(Message),
    Arrives(Message),
}

impl Network {
    /// If there are more messages, the oldest are lost, as in a full queue.
    const MESSAGES_MAX: usize = 2000;

    /// Queues a message. If the queue overflows, drops the oldest message and returns it.
    pub(crate) fn put(&mut self, message: Message) -> Option<Message> {
        self.messages.push(message);
        if self.messages.len() > Self::MESSAGES_MAX {
            return Some(self.messages.remove(0));
        }
        None
    }

    /// Picks a random message, and decides whether it waits, is lost, or arrives.
    pub(crate) fn draw(&mut self, rng: &mut SimRng) -> Drawn {
        if self.messages.is_empty() {
            return Drawn::Nothing;
        }

        let mut chosen = rng.index(self.messages.len());
        let link = (self.messages[chosen].from, self.messages[chosen].to);
        if !self.reorder {
            let oldest =
                self.messages.iter().position(|message| (message.from, message.to) == link);
            chosen = oldest.expect("the chosen message is on its own link");
        }

        let is_cut = self.cut.contains(&link);
        if is_cut && !rng.chance(self.cut_loses_per_mille) {
            return Drawn::Nothing;
        }
        if is_cut || rng.chance(self.drop_per_mille) {
            return Drawn::Lost(self.messages.remove(chosen));
        }
        if rng.chance(self.duplicate_per_mille) {
            return Drawn::Arrives(self.messages[chosen].clone());
        }
        Drawn::Arrives(self.messages.remove(chosen))
    }

    /// Takes out all messages in order, for a network that works.
    pub(crate) fn drain(&mut self) -> Vec<Message> {
        std::mem::take(&mut self.messages)
    }

    /// Takes out all messages of some kind, in order.
    pub(crate) fn take(&mut self, of_kind: impl Fn(&Message) -> bool) -> Vec<Message> {
        self.messages.extract_if(.., |message| of_kind(message)).collect()
    }

    /// Takes out all messages from one member to another, in order.
    pub(crate) fn take_on_link(&mut self, from: NodeId, to: NodeId) -> Vec<Message> {
        self.take(|message| message.from == from && message.to == to)
    }

    /// Puts messages back that were taken out, before all others.
    pub(crate) fn put_back(&mut self, messages: Vec<Message>) {
        self.messages.splice(..0, messages);
    }

    pub(crate) fn cut(&mut self, from: NodeId, to: NodeId) {
        self.cut.insert((from, to));
    }

    pub(crate) fn heal(&mut self) {
        self.cut.clear();
    }
}
