//! The network between the cores: it loses, repeats, delays and reorders messages.

use std::collections::BTreeSet;

use detcd_raft::{Message, NodeId};

use crate::random::SimRng;

/// Messages on their way, and the directed links that are cut.
#[derive(Default)]
pub(crate) struct Network {
    messages: Vec<Message>,
    cut: BTreeSet<(NodeId, NodeId)>,
    pub(crate) drop_per_mille: u64,
    pub(crate) duplicate_per_mille: u64,
    /// How many of a thousand messages on a cut link are lost when they are drawn. The others wait
    /// for the link, as in a connection that is not given up.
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

    pub(crate) fn put(&mut self, message: Message) -> Option<Message> {
        self.messages.push(message);
        (self.messages.len() > Self::MESSAGES_MAX).then(|| self.messages.remove(0))
    }

    pub(crate) fn draw(&mut self, rng: &mut SimRng) -> Drawn {
        if self.messages.is_empty() {
            return Drawn::Nothing;
        }
        let mut chosen = rng.index(self.messages.len());
        if !self.reorder {
            let link = (self.messages[chosen].from, self.messages[chosen].to);
            let first = self.messages.iter().position(|m| (m.from, m.to) == link);
            chosen = first.expect("the chosen message is on its own link");
        }
        let link = (self.messages[chosen].from, self.messages[chosen].to);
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
