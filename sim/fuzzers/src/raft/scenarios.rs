//! The kinds of scenarios of a run, and the present scenario. `scenario_steps` carries them
//! out.

use detcd_raft::{Message, NodeId, Term};

use crate::raft::fault_profile::FaultProfile;
use sim_machine::random::SimRng;

/// A kind of scenario.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A deposed leader gets the responses to its last heartbeats when another member leads
    /// already. They must not confirm a read that began later.
    LateResponses,
    /// A leader and a minority have entries that the others lack. The leader is deposed, all
    /// members take the entries of the next leader, and then the first one leads again.
    /// Acknowledgements from its first term must not count.
    LateAcks,
    /// An entry of an earlier term reaches a majority, but the leader's own first entry does not.
    /// Then it is not committed yet, because a member without it can still be elected (figure 8 of
    /// the Raft paper).
    EarlierTerm,
    /// A leader that receives no messages must step down.
    InboundCut,
    /// A member that is alone must not raise its term, because it would depose a leader with it
    /// later. It must also stop following a leader that it does not hear.
    Alone,
    /// A member stops applying until another member's state replaces its own. Its log continues
    /// meanwhile.
    Rebuild,
    /// A leader that was alone adds a member. It must go on leading while the new member has not
    /// had the time to answer.
    NewMember,
}

/// The state of a `LateResponses` scenario, the only kind that spans several random steps.
pub(crate) struct HeldResponses {
    pub(crate) leader: NodeId,
    pub(crate) term: Term,
    /// The messages that are held back.
    pub(crate) held: Vec<Message>,
    pub(crate) steps: u32,
}

/// The scenarios of one run.
pub(crate) struct Scenarios {
    pub(crate) rng: SimRng,
    pub(crate) kinds: Vec<Kind>,
    pub(crate) pending: Option<HeldResponses>,
}

impl Scenarios {
    /// Draws the kinds of scenarios. Each kind is on or off for the whole run.
    pub(crate) fn draw(mut rng: SimRng, profile: &mut FaultProfile) -> Scenarios {
        let all = [
            Kind::LateResponses,
            Kind::LateAcks,
            Kind::EarlierTerm,
            Kind::InboundCut,
            Kind::Alone,
            Kind::Rebuild,
            Kind::NewMember,
        ];
        let mut kinds = Vec::new();
        for kind in all {
            if rng.chance(250) {
                kinds.push(kind);
            }
        }

        if kinds.contains(&Kind::LateAcks) || kinds.contains(&Kind::EarlierTerm) {
            // In these, a leader and one follower must be a minority, which takes five voters.
            profile.founders = 5;
        }
        Scenarios { rng, kinds, pending: None }
    }
}
