//! Which candidates a member may vote for, judging by their logs (Raft paper, section 5.4.1).

use crate::message::{EntryId, Loss};

/// The part of a member's state that decides which candidates it may vote for.
#[derive(Clone, Copy)]
pub(crate) struct Voter {
    pub(crate) loss: Loss,
    /// The last entry of the member's log.
    pub(crate) last: EntryId,
}

impl Voter {
    /// Whether a candidate's log is at least as up to date as anything this member may have
    /// acknowledged.
    pub(crate) fn may_vote_for(self, candidate: EntryId) -> bool {
        match self.loss {
            Loss::None => candidate >= self.last,
            Loss::Entries { term, index } => candidate >= self.last.max(EntryId { term, index }),
            Loss::Unknown => false,
        }
    }
}
