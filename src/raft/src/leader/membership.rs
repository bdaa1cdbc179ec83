//! Proposing and applying membership changes. The `confchange` module has the safety argument.

use bytes::Bytes;

use super::{Leader, new_progress};
use crate::errors::ProposeRejected;
use crate::message::EntryKind;
use crate::state::State;
use crate::transition::Transition;

impl Leader {
    /// Whether this leader has applied every earlier membership change and committed an entry in
    /// its term. Otherwise, two leaders could each change the same configuration.
    pub(crate) fn may_change_conf(&self, state: &State) -> bool {
        let is_pending = self.last_conf_change > state.log.applied();
        !is_pending && self.has_committed_in_term(state)
    }

    pub(crate) fn propose_conf_change(
        &mut self,
        state: &mut State,
        data: Bytes,
    ) -> Result<(), ProposeRejected> {
        if !self.may_change_conf(state) {
            return Err(ProposeRejected::ConfChangePending);
        }

        self.admit(state, data.len())?;
        self.append_entry(state, EntryKind::ConfChange, data);
        self.last_conf_change = state.log.last_index();
        Ok(())
    }

    /// Adapts to the configuration that has just been applied.
    pub(crate) fn conf_changed(&mut self, state: &mut State) -> Transition {
        self.progress.retain(|peer, _| state.conf.contains(*peer));
        for peer in state.conf.members().filter(|member| *member != state.id()) {
            self.progress.entry(peer).or_insert_with(|| {
                let mut progress = new_progress(state);
                // Give a new member time to respond before treating it as inactive.
                progress.recent_active = true;
                progress
            });
        }
        self.transfer.target.take_if(|target| !state.conf.voters.contains(target));
        self.needs_flush = true;

        // If the quorum has shrunk, the existing acknowledgments may now be sufficient.
        self.advance_commit(state);
        self.confirm_reads(state);

        if state.is_voter() { Transition::Stay } else { self.step_down_after_removal(state) }
    }

    /// Gives up leadership after this member was removed. It no longer counts itself toward quorums
    /// or accepts proposals, but it attempts a transfer before stepping down: the others may not
    /// know of the removal yet and could still need its vote, or entries that only it has.
    fn step_down_after_removal(&mut self, state: &mut State) -> Transition {
        match self.transfer_to_best_voter(state) {
            Ok(()) => Transition::Stay,
            Err(_) => Transition::ToFollower,
        }
    }
}
