//! The kinds of traps of a history, and the present trap. `trapping` carries them out.

use detcd_raft::message::{Message, NodeId, Term};

use crate::raft_ring::dice::Dice;
use crate::raft_ring::weather::Weather;

/// A kind of trap.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A deposed leader gets the answers to its last heartbeats when another member leads already.
    /// They must not confirm a read that began later.
    LateAnswers,
    /// A leader and a minority have entries that the others lack. The leader is deposed, all
    /// members take the entries of the next leader, and then the first one leads again.
    /// Acknowledgements from its first time must not count.
    LateAcks,
    /// An entry of an earlier term reaches a majority, but the leader's own first entry does not.
    /// Then it is not committed yet, because a member without it can still be elected (figure 8 of
    /// the Raft paper).
    EarlierTerm,
    /// A leader that receives no messages must step down.
    Deaf,
    /// A member that is alone must not raise its term, because it would depose a leader with it
    /// later. It must also stop following a leader that it does not hear.
    Alone,
    /// A member stops applying until another member's state replaces its own. Its log continues
    /// meanwhile.
    Rebuild,
    /// A leader that was alone adds a member. It must go on leading while the new member has not
    /// had the time to answer.
    Newcomer,
}

/// A trap for late answers, which takes many steps.
pub struct Laid {
    pub leader: NodeId,
    pub term: Term,
    /// The messages that are held back.
    pub held: Vec<Message>,
    pub steps: u32,
}

/// The traps of one history.
pub struct Traps {
    pub dice: Dice,
    pub kinds: Vec<Kind>,
    pub laid: Option<Laid>,
}

impl Traps {
    /// Draws the kinds of traps. Each kind is on or off for the whole history.
    pub fn draw(seed: u64, weather: &mut Weather) -> Traps {
        let mut dice = Dice::labelled(seed, "traps");
        let kinds = [
            Kind::LateAnswers,
            Kind::LateAcks,
            Kind::EarlierTerm,
            Kind::Deaf,
            Kind::Alone,
            Kind::Rebuild,
            Kind::Newcomer,
        ];
        let kinds: Vec<Kind> = kinds.into_iter().filter(|_| dice.chance(250)).collect();
        if kinds.contains(&Kind::LateAcks) || kinds.contains(&Kind::EarlierTerm) {
            // A minority of two needs five.
            weather.founders = 5;
        }
        Traps { dice, kinds, laid: None }
    }
}
