//! Checks Raft's invariants by observing each member's `RaftCore` and disk.

use std::collections::BTreeMap;

use detcd_raft::{Entry, EntryKind, Index, Message, NodeId, Payload, RaftCore, RoleKind, Term};

use crate::raft::disk::Image;
use crate::raft::violation::Violation;

/// The last observed state of a running member.
#[derive(Clone, Copy, Default)]
struct ObservedState {
    term: Term,
    vote: Option<NodeId>,
    commit: Index,
    /// The last committed entry that was seen in its log, even if only other members know that it
    /// is committed.
    held_index: Index,
    /// Whether the member was a candidate or pre-candidate.
    campaigns: bool,
}

/// Records each leader, entry and vote when it first appears, and compares all later ones with it.
#[derive(Default)]
pub(crate) struct Checker {
    leaders: BTreeMap<Term, NodeId>,
    /// For (index, term): the entry, and the term of the entry before it.
    entries: BTreeMap<(Index, Term), (Entry, Term)>,
    /// Committed entries starting at index 2 (index 1 is the bootstrap snapshot), each with the
    /// term of the first member to commit it.
    committed: Vec<(Entry, Term)>,
    applied: BTreeMap<Index, Entry>,
    /// The highest index that was committed in each term.
    commit_by_term: BTreeMap<Term, Index>,
    /// The candidate of each vote that was sent, keyed by term and voter.
    votes: BTreeMap<(Term, NodeId), NodeId>,
    seen: BTreeMap<NodeId, ObservedState>,
}

/// The index of the snapshot that the initial members start with.
pub(crate) const BOOTSTRAP_INDEX: Index = 1;

impl Checker {
    /// The highest index that any member knows to be committed.
    pub(crate) fn committed_to(&self) -> Index {
        BOOTSTRAP_INDEX + self.committed.len() as u64
    }

    pub(crate) fn knows_leader(&self, term: Term) -> bool {
        self.leaders.contains_key(&term)
    }

    pub(crate) fn committed_at(&self, index: Index) -> Option<&Entry> {
        let offset = index.checked_sub(BOOTSTRAP_INDEX + 1)?;
        self.committed.get(offset as usize).map(|(entry, _)| entry)
    }

    /// Checks that a starting member still has the state that it was required to persist.
    pub(crate) fn started(&mut self, core: &RaftCore) -> Result<(), Violation> {
        let id = core.id();
        let hard_state = core.hard_state();
        for ((term, voter), candidate) in self.votes.range((hard_state.term, id)..) {
            if *voter == id && (*term > hard_state.term || hard_state.vote != Some(*candidate)) {
                return Err(Violation::MonotonicVote(format!(
                    "{id} voted for {candidate} in {term}, but restarted with {hard_state:?}"
                )));
            }
        }

        let seen = ObservedState {
            term: hard_state.term,
            vote: hard_state.vote,
            commit: core.commit_index(),
            ..ObservedState::default()
        };
        self.seen.insert(id, seen);

        // The one exception to `check_commit_term`: a crash can leave a checkpoint on disk without
        // the term that committed it. See "A remaining false halt" in `docs/internals/raft.md`.
        self.record_commit(core.term(), core.applied_index());
        self.check_commit_term(core)
    }

    /// Runs all checks on a member after it has handled an input. `image` returns the durable
    /// contents of a member's disk.
    pub(crate) fn stepped<'a>(
        &mut self,
        core: &RaftCore,
        image: impl Fn(NodeId) -> &'a Image,
    ) -> Result<(), Violation> {
        self.check_monotonic(core)?;
        self.check_campaign(core)?;
        self.check_leader(core)?;
        self.check_persisted(core, image(core.id()))?;
        self.check_commit(core, image)?;
        self.check_kept(core)
    }

    fn record_commit(&mut self, term: Term, index: Index) {
        let highest = self.commit_by_term.entry(term).or_default();
        *highest = index.max(*highest);
    }

    /// Checks that a member knows of no commit made in a term above its own. The leader of its own
    /// term may lack such an entry, and the member would take that for a forked history.
    fn check_commit_term(&self, core: &RaftCore) -> Result<(), Violation> {
        let commit = core.commit_index();
        let mut terms = self.commit_by_term.range(..=core.term()).rev();
        if commit <= BOOTSTRAP_INDEX || terms.any(|(_, highest)| *highest >= commit) {
            return Ok(());
        }

        Err(Violation::CommitRule(format!(
            "{} is in term {}, but knows that a later term has committed {commit}",
            core.id(),
            core.term()
        )))
    }

    /// Checks that a committed entry is never removed from a log, even if the member does not yet
    /// know it is committed. Only a later leader can truncate a log, and every such leader has the
    /// entry.
    fn check_kept(&mut self, core: &RaftCore) -> Result<(), Violation> {
        let id = core.id();
        let held_index = self.seen.get(&id).map_or(0, |seen| seen.held_index);
        if held_index >= core.first_index() && !self.holds_committed(core, held_index) {
            return Err(Violation::LeaderCompleteness(format!(
                "{id} drops {held_index}, which is committed"
            )));
        }

        let last = core.last_index().min(self.committed_to());
        if last > held_index && self.holds_committed(core, last) {
            self.seen.entry(id).or_default().held_index = last;
        }
        Ok(())
    }

    /// Whether `index` is committed, and the log of `core` has the committed entry there.
    fn holds_committed(&self, core: &RaftCore, index: Index) -> bool {
        self.committed_at(index).is_some_and(|entry| core.term_at(index) == Some(entry.term))
    }

    /// Checks that term and commit index never decrease and that a vote never changes within a
    /// term.
    fn check_monotonic(&mut self, core: &RaftCore) -> Result<(), Violation> {
        let id = core.id();
        let hard_state = core.hard_state();
        let seen = self.seen.entry(id).or_default();

        if hard_state.term < seen.term {
            return Err(Violation::MonotonicTerm(format!(
                "{id} from {} to {}",
                seen.term, hard_state.term
            )));
        }
        if hard_state.term == seen.term && seen.vote.is_some() && hard_state.vote != seen.vote {
            return Err(Violation::MonotonicVote(format!(
                "{id} from {:?} to {:?}",
                seen.vote, hard_state.vote
            )));
        }
        if hard_state.commit < seen.commit {
            return Err(Violation::MonotonicCommit(format!(
                "{id} from {} to {}",
                seen.commit, hard_state.commit
            )));
        }

        seen.term = hard_state.term;
        seen.vote = hard_state.vote;
        Ok(())
    }

    /// Checks that a term has one leader, which has all entries committed in earlier terms.
    fn check_leader(&mut self, core: &RaftCore) -> Result<(), Violation> {
        if !core.is_leader() {
            return Ok(());
        }

        let id = core.id();
        let term = core.term();
        if let Some(&other) = self.leaders.get(&term) {
            if other != id {
                return Err(Violation::ElectionSafety(format!(
                    "{other} and {id} lead term {term}"
                )));
            }
            return Ok(());
        }

        self.leaders.insert(term, id);
        for (entry, known_in) in &self.committed {
            let compacted = entry.index < core.first_index();
            if *known_in < term && !compacted && core.term_at(entry.index) != Some(entry.term) {
                return Err(Violation::LeaderCompleteness(format!(
                    "{id} leads term {term} without entry {} of term {}, \
                     committed in term {known_in}",
                    entry.index, entry.term
                )));
            }
        }
        Ok(())
    }

    /// Checks that only voters campaign, and never with a committed but unapplied membership
    /// change, which would make them use an outdated quorum.
    fn check_campaign(&mut self, core: &RaftCore) -> Result<(), Violation> {
        let campaigns = matches!(core.role(), RoleKind::PreCandidate | RoleKind::Candidate);
        let seen = self.seen.entry(core.id()).or_default();
        let begins_campaign = campaigns && !seen.campaigns;
        seen.campaigns = campaigns;

        if campaigns && !core.conf_state().voters.contains(&core.id()) {
            let id = core.id();
            return Err(Violation::StableLeadership(format!("{id} campaigns but is not a voter")));
        }
        if !begins_campaign {
            return Ok(());
        }

        let applied = core.applied_index();
        let commit = core.commit_index();
        let waiting = core.entries(applied + 1, commit);
        match waiting.iter().find(|entry| entry.kind == EntryKind::ConfChange) {
            Some(change) => Err(Violation::MembershipSafety(format!(
                "{} campaigns with the change at {} committed, and {applied} \
                 applied",
                core.id(),
                change.index
            ))),
            None => Ok(()),
        }
    }

    /// Checks that a member applies only persisted entries, and that its last persisted entry is
    /// actually on disk.
    fn check_persisted(&self, core: &RaftCore, image: &Image) -> Result<(), Violation> {
        let id = core.id();
        let persisted = core.persisted_index();
        let applied = core.applied_index();
        if applied > persisted {
            return Err(Violation::CommittedIsDurable(format!(
                "{id} has applied {applied} but persisted only {persisted}"
            )));
        }

        if let Some(term) = core.term_at(persisted)
            && persisted >= core.first_index()
            && !image.holds(persisted, term)
        {
            return Err(Violation::CommittedIsDurable(format!(
                "{id} reports {persisted} as persisted, but it is not on disk"
            )));
        }
        Ok(())
    }

    /// Checks that newly committed entries match those committed by other members, and that a
    /// leader commits only entries that are durable on a quorum.
    fn check_commit<'a>(
        &mut self,
        core: &RaftCore,
        image: impl Fn(NodeId) -> &'a Image,
    ) -> Result<(), Violation> {
        let id = core.id();
        let commit = core.commit_index();
        let seen = self.seen.entry(id).or_default();
        if commit == seen.commit {
            return Ok(());
        }
        let from = (seen.commit + 1).max(core.first_index());
        seen.commit = commit;

        // A removed leader may commit and step down while handling a single input.
        if self.leaders.get(&core.term()) == Some(&id) {
            self.record_commit(core.term(), commit);
        }
        self.check_commit_term(core)?;

        for index in from..=commit {
            let entries = core.entries(index, index);
            let Some(entry) = entries.first() else {
                return Err(Violation::MissingEntry(format!("no entry {index} at {id}")));
            };
            if let Some(recorded) = self.committed_at(index) {
                if recorded != entry {
                    return Err(Violation::StateMachineSafety(format!(
                        "{id} commits {entry:?}, others {recorded:?}"
                    )));
                }
                continue;
            }

            // This member is the first to commit the entry.
            if index != self.committed_to() + 1 {
                return Err(Violation::StateMachineSafety(format!(
                    "{id} commits {index} out of order"
                )));
            }
            self.committed.push((entry.clone(), core.term()));

            let voters = &core.conf_state().voters;
            let held =
                voters.iter().filter(|voter| image(**voter).was_ever_durable(index, entry.term));
            if core.is_leader() && held.clone().count() * 2 <= voters.len() {
                return Err(Violation::CommittedIsDurable(format!(
                    "{id} commits {index}, on disk only at {:?} of {voters:?}",
                    held.collect::<Vec<_>>()
                )));
            }
        }
        Ok(())
    }

    /// Checks the log matching property for appended entries: the same index and term imply the
    /// same entry and the same predecessor.
    pub(crate) fn written(&mut self, core: &RaftCore, entries: &[Entry]) -> Result<(), Violation> {
        for entry in entries {
            let Some(before) = core.term_at(entry.index - 1) else { continue };
            let key = (entry.index, entry.term);
            match self.entries.get(&key) {
                Some(recorded) if *recorded != (entry.clone(), before) => {
                    return Err(Violation::LogMatching(format!(
                        "{} has {entry:?} after term {before}, others {recorded:?}",
                        core.id()
                    )));
                }
                Some(_) => {}
                None => {
                    self.entries.insert(key, (entry.clone(), before));
                }
            }
        }
        Ok(())
    }

    /// Checks that an entry about to be applied is durable, directly follows index `after`, and is
    /// identical on all members.
    pub(crate) fn applies(
        &mut self,
        id: NodeId,
        after: Index,
        entry: &Entry,
        image: &Image,
    ) -> Result<(), Violation> {
        if !image.holds(entry.index, entry.term) {
            return Err(Violation::CommittedIsDurable(format!(
                "{id} applies {}, not on disk",
                entry.index
            )));
        }
        if entry.index != after + 1 {
            return Err(Violation::StateMachineSafety(format!(
                "{id} applies {} after {after}",
                entry.index
            )));
        }

        let recorded = self.applied.entry(entry.index).or_insert_with(|| entry.clone());
        if recorded != entry {
            return Err(Violation::StateMachineSafety(format!(
                "{id} applies {entry:?}, others {recorded:?}"
            )));
        }
        Ok(())
    }

    /// Checks that a member is a follower after it has installed a snapshot, in a term that is not
    /// below the snapshot's. Otherwise it could be elected in a term that already has a leader.
    pub(crate) fn installed(&self, core: &RaftCore, term: Term) -> Result<(), Violation> {
        if core.role() != RoleKind::Follower {
            let text = format!("{} installs a snapshot as {:?}", core.id(), core.role());
            return Err(Violation::ElectionSafety(text));
        }
        if term > core.term() {
            let id = core.id();
            let own = core.term();
            return Err(Violation::LogMatching(format!(
                "{id} is in term {own} but has a snapshot from term {term}"
            )));
        }
        Ok(())
    }

    /// Checks an outgoing message against the rule of one vote per term. A vote request counts as a
    /// vote for its sender.
    pub(crate) fn sent(&mut self, message: &Message) -> Result<(), Violation> {
        let Message { from, to, term, ref payload, .. } = *message;
        let candidate = match payload {
            Payload::VoteResponse { granted: true } => to,
            Payload::Vote { .. } => from,
            _ => return Ok(()),
        };

        let recorded = *self.votes.entry((term, from)).or_insert(candidate);
        if recorded != candidate {
            return Err(Violation::MonotonicVote(format!(
                "{from} votes {recorded} and {candidate} in {term}"
            )));
        }
        Ok(())
    }

    /// Checks that a read at `index` sees everything that was `committed` when the read began.
    pub(crate) fn read(&self, id: NodeId, committed: Index, index: Index) -> Result<(), Violation> {
        if index < committed {
            return Err(Violation::LinearizableRead(format!(
                "{id} reads at {index}, but {committed} was already committed"
            )));
        }
        Ok(())
    }
}
