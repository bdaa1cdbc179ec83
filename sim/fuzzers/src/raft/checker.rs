//! Checks Raft's invariants by observing each member's `RaftCore` and disk.

use std::collections::{BTreeMap, BTreeSet};

use detcd_raft::{
    Entry, EntryKind, Index, Loss, Message, NodeId, Payload, RaftCore, RoleKind, Term,
};

use crate::raft::disk::Image;
use crate::raft::violation::Violation;

/// The last observed state of a running member.
#[derive(Clone, Copy, Default)]
struct ObservedState {
    term: Term,
    vote: NodeId,
    commit: Index,
    /// The last committed entry that was seen in its log, even if only other members know that it
    /// is committed.
    held_index: Index,
    /// Whether the member was a candidate or pre-candidate.
    campaigns: bool,
    /// Whether it has `Loss::Unknown`, and so may have forgotten votes.
    is_recovering: bool,
}

/// A vote that a member has sent.
#[derive(Clone, Copy)]
struct Vote {
    candidate: NodeId,
    /// The term and index of the candidate's last entry when it requested the vote.
    last_entry: (Term, Index),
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
    /// Binding votes, keyed by term and voter.
    votes: BTreeMap<(Term, NodeId), Vote>,
    /// The last log term and index of each vote request, keyed by term and candidate.
    campaigns: BTreeMap<(Term, NodeId), (Term, Index)>,
    seen: BTreeMap<NodeId, ObservedState>,
    /// Members that have ever lost their persisted vote.
    lost_votes: BTreeSet<NodeId>,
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
        let knows_its_vote = core.loss() != Loss::Unknown;
        if !knows_its_vote {
            self.lost_votes.insert(id);
        }

        // After a member has recovered from losing its vote, it records the leader as its vote,
        // even if it had voted for another candidate.
        let may_differ = self.lost_votes.contains(&id) && hard_state.vote != 0;
        for ((term, voter), Vote { candidate, .. }) in self.votes.range((hard_state.term, id)..) {
            let is_kept = hard_state.vote == *candidate || may_differ;
            if *voter == id && knows_its_vote && (*term > hard_state.term || !is_kept) {
                return Err(Violation::MonotonicVote(format!(
                    "{id} voted for {candidate} in {term}, but restarted with {hard_state:?}"
                )));
            }
        }

        let seen = ObservedState {
            term: hard_state.term,
            vote: hard_state.vote,
            commit: core.commit_index(),
            is_recovering: !knows_its_vote,
            ..ObservedState::default()
        };
        self.seen.insert(id, seen);
        Ok(())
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
        self.check_forgotten_votes(core)?;
        self.check_kept(core)
    }

    /// Checks the votes that a member cast in terms above its current one once it has recovered
    /// from losing them, since it may now vote in those terms again.
    ///
    /// As `docs/internals/raft.md` explains, such a vote is harmless only if the candidate could
    /// not report the term (it lost the term too, or was removed) and its campaign can never
    /// succeed.
    fn check_forgotten_votes(&mut self, core: &RaftCore) -> Result<(), Violation> {
        let id = core.id();
        let seen = self.seen.entry(id).or_default();
        let was_recovering = seen.is_recovering;
        seen.is_recovering = core.loss() == Loss::Unknown;
        if !was_recovering || seen.is_recovering {
            return Ok(());
        }

        let is_forgotten = |term: Term, voter: NodeId| voter == id && term > core.term();
        for (&(term, voter), vote) in &self.votes {
            if !is_forgotten(term, voter) {
                continue;
            }

            let candidate = vote.candidate;
            let could_report = core.conf_state().voters.contains(&candidate)
                && !self.lost_votes.contains(&candidate);
            if could_report || self.could_win(term, vote.last_entry) {
                return Err(Violation::MonotonicVote(format!(
                    "{id} voted for {candidate} in term {term} but recovered in term {}",
                    core.term()
                )));
            }
        }

        self.votes.retain(|&(term, voter), _| !is_forgotten(term, voter));
        Ok(())
    }

    /// Whether a candidate of `term` with this last entry could get a quorum. It can't if a newer
    /// entry was committed in an earlier term.
    fn could_win(&self, term: Term, last_entry: (Term, Index)) -> bool {
        let mut earlier = self.committed.iter().filter(|(_, known_in)| *known_in < term);
        earlier.all(|(entry, _)| (entry.term, entry.index) <= last_entry)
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
        if hard_state.term == seen.term && seen.vote != 0 && hard_state.vote != seen.vote {
            return Err(Violation::MonotonicVote(format!(
                "{id} from {} to {}",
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
        if !begins_campaign {
            return Ok(());
        }

        if !core.conf_state().voters.contains(&core.id()) {
            let id = core.id();
            return Err(Violation::StableLeadership(format!("{id} campaigns but is not a voter")));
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
        let from = (seen.commit + 1).max(core.first_index());
        seen.commit = commit;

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

    /// Checks that an installed snapshot's term does not exceed the member's. Otherwise the member
    /// could be elected in the snapshot's term, producing two different logs for that term.
    pub(crate) fn installed(&self, core: &RaftCore, term: Term) -> Result<(), Violation> {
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
        let Message { from, to, term, ref payload } = *message;
        let candidate = match payload {
            Payload::VoteResponse { granted: true } => to,
            Payload::Vote { last_term, last_index, .. } => {
                self.campaigns.insert((term, from), (*last_term, *last_index));
                from
            }
            _ => return Ok(()),
        };

        let vote = Vote { candidate, last_entry: self.campaigns[&(term, candidate)] };
        let recorded = self.votes.entry((term, from)).or_insert(vote).candidate;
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
