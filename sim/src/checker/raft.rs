//! Checks the guarantees of Raft on the events that members report: election safety, monotonic
//! state, log matching at commit, state-machine safety, and that committed entries stay on the
//! disks.
//!
//! ElectionSafety and StateMachineSafety are named after the paper (figure 3). LogMatching means
//! here that only one entry is ever committed at an index.

use super::{Guarantee, Violation};
use crate::time::Nanos;
use std::collections::BTreeMap;

/// The term of the entries that add the founders of a cluster. No leader has this term.
const BOOTSTRAP_TERM: u64 = 1;

/// Something that a member reported, or that the simulator did to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fact {
    /// The process started; its former memory is gone.
    Started,
    Leads {
        term: u64,
        /// The id of the member, which the others use in their votes.
        id: u64,
    },
    /// Term, vote and commit, once they are durable.
    HardState {
        term: u64,
        vote: u64,
        commit: u64,
    },
    /// The entries up to `last_index` are durable on this member.
    Persisted {
        last_index: u64,
    },
    Committed {
        index: u64,
        term: u64,
        checksum: u32,
    },
    Applied {
        index: u64,
        term: u64,
        revision: i64,
        state_hash: u64,
    },
    /// The log of a member that has started again.
    Recovered {
        term: u64,
        vote: u64,
        last_index: u64,
        commit: u64,
    },
    /// The member continues from the state of a checkpoint, its own or another member's.
    Loaded {
        index: u64,
        revision: i64,
        state_hash: u64,
    },
    /// The member has written a checkpoint with this state.
    Checkpointed {
        index: u64,
        revision: i64,
        state_hash: u64,
    },
    /// Another member's state has durably replaced that of this member.
    Installed {
        index: u64,
        term: u64,
    },
    /// The members after this entry, as sets of bits.
    Members {
        index: u64,
        voters: MemberSet,
        learners: MemberSet,
        removed: MemberSet,
    },
    /// A leader has put a change of membership into its log.
    ChangeProposed {
        index: u64,
        term: u64,
        commit: u64,
        applied: u64,
    },
    /// The member was started with `--force-new-cluster`, with everything that it had applied up to
    /// this entry. The other members are left out for good, and later entries of theirs are lost.
    Forced {
        index: u64,
    },
    /// The simulator corrupted durable data of the member, so its old promises do not count any
    /// more.
    Damaged,
    /// The simulator corrupted checkpoints of the member. Entries that were durable only through an
    /// installed state may be lost. Entries in its log still count.
    CheckpointsCorrupted,
    /// The simulator corrupted the state in the member's memory. It may differ from the others'
    /// state until the member starts or installs with the correct one.
    Corrupted,
    /// The simulator has checked that the corrupt value is gone.
    Sound,
}

impl Fact {
    /// The guarantee by which it is judged, for the summary of a sweep.
    pub(crate) fn guarantee(&self) -> Option<Guarantee> {
        match self {
            Fact::Leads { .. } => Some(Guarantee::ElectionSafety),
            Fact::HardState { .. } => Some(Guarantee::MonotonicState),
            Fact::Committed { .. } => Some(Guarantee::LogMatching),
            Fact::Applied { .. } => Some(Guarantee::StateMachineSafety),
            Fact::Recovered { term: 2.., .. } => Some(Guarantee::CommittedIsDurable),
            Fact::ChangeProposed { .. } => Some(Guarantee::MembershipSafety),
            _ => None,
        }
    }
}

/// A set of members: bit n stands for member n.
pub(crate) type MemberSet = u64;

pub(crate) fn has(set: MemberSet, member: usize) -> bool {
    set >> member & 1 == 1
}

/// The members of a set, in order.
pub(crate) fn each(set: MemberSet) -> impl Iterator<Item = usize> {
    let end = MemberSet::BITS - set.leading_zeros();
    (0..end as usize).filter(move |member| has(set, *member))
}

/// The members after some entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Configuration {
    pub(crate) voters: MemberSet,
    pub(crate) learners: MemberSet,
    pub(crate) removed: MemberSet,
}

/// The state of one log index on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DurableEntry {
    Holds {
        term: u64,
    },
    /// A checkpoint that verifies includes the entry.
    Covered,
    /// There is no such entry. The log ends at this index.
    EndsAt(u64),
    /// The simulator corrupted the disk, so nothing is demanded of it.
    Destroyed,
}

/// The facts that one member has reported.
///
/// Invariant: `applied` belongs to the present process. Everything else was reported as durable and
/// holds across restarts.
#[derive(Clone, Debug, Default)]
struct MemberFacts {
    term: u64,
    vote: u64,
    commit: u64,
    persisted: u64,
    /// The part of `persisted` that is in its log.
    logged: u64,
    /// The commit index at its last start. The first entries of a new cluster, which create it,
    /// are committed from the start on each of its first members.
    recovered_commit: u64,
    /// The last entry that it reported as committed.
    committed: u64,
    applied: u64,
    /// Index, revision and state hash after the last entry that it applied or loaded.
    state: Option<(u64, i64, u64)>,
    /// Its term and the end of its log before the simulator damaged them. Messages that it sent
    /// then may still count.
    lost_term: u64,
    lost_index: u64,
    /// The simulator corrupted its checkpoints.
    checkpoints_corrupted: bool,
    /// The simulator corrupted its state.
    corrupted: bool,
}

/// The state of all members, as they reported it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Raft {
    facts: BTreeMap<usize, MemberFacts>,
    leaders: BTreeMap<u64, usize>,
    /// The durable votes, by term and voter.
    votes: BTreeMap<(u64, usize), u64>,
    /// For each index: the term and checksum of the committed entry, and the member that reported
    /// it first.
    committed: BTreeMap<u64, ((u64, u32), usize)>,
    applied: BTreeMap<u64, AppliedAt>,
    /// The configurations, by the entry from which they count.
    configurations: BTreeMap<u64, Configuration>,
    /// The last change that each leader put into its log: term and index.
    proposed: BTreeMap<usize, (u64, u64)>,
    /// For each proposed change of members, by the leader's commit index at that time: the leader,
    /// and its term. The entry at that index must be of that term.
    resting_on: BTreeMap<u64, (usize, u64)>,
    highest_committed: u64,
    /// The member that was started with `--force-new-cluster`. The reports of others no longer
    /// count.
    alone: Option<usize>,
}

#[derive(Clone, Copy, Debug)]
struct AppliedAt {
    term: u64,
    revision: i64,
    state_hash: u64,
    first: usize,
}

impl Raft {
    /// Checks one fact. The first contradiction is a violation.
    pub(crate) fn observe(
        &mut self,
        at: Nanos,
        member: usize,
        fact: Fact,
    ) -> Result<(), Violation> {
        let fail = |guarantee, text: String| Err(Violation::new(guarantee, Some(at), text));
        if self.alone.is_some_and(|alone| alone != member) {
            return Ok(());
        }
        match fact {
            Fact::Forced { index } => {
                self.forced(member, index);
                Ok(())
            }
            Fact::Started => {
                self.facts(member).applied = 0;
                Ok(())
            }
            Fact::Members { index, voters, learners, removed } => self
                .members_changed(member, index, Configuration { voters, learners, removed })
                .or_else(|text| fail(Guarantee::MembershipSafety, text)),
            Fact::ChangeProposed { index, term, commit, applied } => self
                .change_proposed(member, (term, index), commit, applied)
                .or_else(|text| fail(Guarantee::MembershipSafety, text)),
            Fact::Damaged => {
                let facts = self.facts(member);
                let lost_term = facts.term.max(facts.lost_term);
                let lost_index = facts.persisted.max(facts.lost_index);
                *facts = MemberFacts {
                    lost_term,
                    lost_index,
                    corrupted: facts.corrupted,
                    ..MemberFacts::default()
                };
                Ok(())
            }
            Fact::CheckpointsCorrupted => {
                self.facts(member).checkpoints_corrupted = true;
                Ok(())
            }
            Fact::Corrupted => {
                self.facts(member).corrupted = true;
                Ok(())
            }
            Fact::Sound => {
                self.facts(member).corrupted = false;
                Ok(())
            }
            Fact::Leads { term, id } => {
                self.leads(member, term, id).or_else(|text| fail(Guarantee::ElectionSafety, text))
            }
            Fact::HardState { term, vote, commit } => self
                .hard_state(member, term, vote, commit)
                .or_else(|text| fail(Guarantee::MonotonicState, text)),
            Fact::Persisted { last_index } => {
                let facts = self.facts(member);
                (facts.persisted, facts.logged) = (last_index, last_index);
                Ok(())
            }
            Fact::Recovered { term, vote, last_index, commit } => self
                .recovered(member, (term, vote), last_index, commit)
                .or_else(|text| fail(Guarantee::CommittedIsDurable, text)),
            Fact::Loaded { index, revision, state_hash } => self
                .loaded(member, index, revision, state_hash)
                .or_else(|text| fail(Guarantee::StateMachineSafety, text)),
            Fact::Checkpointed { index, revision, state_hash } => self
                .checkpointed(member, index, (revision, state_hash))
                .or_else(|text| fail(Guarantee::StateMachineSafety, text)),
            Fact::Installed { index, term } => self
                .installed(member, index, term)
                .or_else(|text| fail(Guarantee::LogMatching, text)),
            Fact::Committed { index, term, checksum } => {
                self.commit(at, member, index, (term, checksum))
            }
            Fact::Applied { index, term, revision, state_hash } => {
                let entry = AppliedAt { term, revision, state_hash, first: member };
                self.apply(at, member, index, entry)
            }
        }
    }

    /// From now on only the entries that `member` had applied count. It may not have heard of later
    /// terms, so these may have other leaders.
    fn forced(&mut self, member: usize, index: u64) {
        self.alone = Some(member);
        self.committed.retain(|at, _| *at <= index);
        self.applied.retain(|at, _| *at <= index);
        self.configurations.retain(|at, _| *at <= index);
        self.resting_on.clear();
        self.proposed.clear();
        let known = self.facts.get(&member).map_or(0, |facts| facts.term);
        self.leaders.retain(|term, _| *term <= known);
        self.votes.retain(|(term, _), _| *term <= known);
        self.highest_committed = self.committed.keys().next_back().copied().unwrap_or(0);
    }

    /// The highest index that any member reported as committed.
    pub(crate) fn highest_committed(&self) -> u64 {
        self.highest_committed
    }

    /// The last index that the present process of `member` has applied, with revision and state
    /// hash.
    pub(crate) fn last_applied(&self, member: usize) -> Option<(u64, i64, u64)> {
        self.facts.get(&member)?.state
    }

    /// Whether the simulator corrupted the state of `member`, and it is not known to be repaired.
    pub(crate) fn is_corrupted(&self, member: usize) -> bool {
        self.facts.get(&member).is_some_and(|facts| facts.corrupted)
    }

    /// Whether `member` has the state that the others had at its index.
    pub(crate) fn agrees(&self, member: usize) -> bool {
        let state = self.last_applied(member);
        let known = |(index, revision, state_hash)| {
            let applied = self.applied.get(&index);
            applied.is_some_and(|a| (a.revision, a.state_hash) == (revision, state_hash))
        };
        state.is_some_and(known)
    }

    /// How many terms had a leader.
    pub(crate) fn elections(&self) -> usize {
        self.leaders.len()
    }

    /// Checks that the disks of a quorum hold the last entry that any member reported as committed,
    /// and so all entries before it. `images` are those of all voters.
    pub(crate) fn check_durable(
        &self,
        at: Nanos,
        images: &[DurableEntry],
    ) -> Result<(), Violation> {
        let index = self.highest_committed;
        let Some(((term, _), reporter)) = self.committed.get(&index) else { return Ok(()) };
        let holds = |durable: &&DurableEntry| match durable {
            DurableEntry::Holds { term: held } => held == term,
            DurableEntry::EndsAt(_) => false,
            DurableEntry::Covered | DurableEntry::Destroyed => true,
        };
        let held = |slot: usize| images.get(slot).is_some_and(|durable| holds(&durable));
        // The first entries of a cluster are not replicated. Each founder writes them from its own
        // flags, and the other founders may not have started yet.
        let is_durable = if *term == BOOTSTRAP_TERM {
            held(*reporter)
        } else {
            self.on_quorum(index, images.len(), held)
        };
        if is_durable {
            return Ok(());
        }
        let text = format!(
            "entry {index} of term {term} is committed, and in the durable images: {images:?}"
        );
        Err(Violation::new(Guarantee::CommittedIsDurable, Some(at), text))
    }

    /// The members after the newest change that any member has applied.
    pub(crate) fn configuration(&self) -> Option<Configuration> {
        self.configurations.values().next_back().copied()
    }

    /// Whether `holds` is true for a majority of the voters that may have committed `index`. A
    /// leader counts by the last change that it has applied, which may be the one before the last.
    /// Before any change is known, all of `members` are voters.
    fn on_quorum(&self, index: u64, members: usize, holds: impl Fn(usize) -> bool) -> bool {
        let mut known = self.configurations.range(..index).rev().take(2).peekable();
        if known.peek().is_none() {
            return (0..64).filter(|slot| holds(*slot)).count() > members / 2;
        }
        known.any(|(_, configuration)| {
            let voters = (0..64).filter(|slot| configuration.voters >> slot & 1 == 1);
            let holders = voters.filter(|slot| holds(*slot)).count();
            holders > configuration.voters.count_ones() as usize / 2
        })
    }

    fn members_changed(
        &mut self,
        member: usize,
        index: u64,
        new: Configuration,
    ) -> Result<(), String> {
        if new.removed & (new.voters | new.learners) != 0 {
            return Err(format!("entry {index} brings a removed member back: {new:x?}"));
        }
        let before = self.configurations.range(..index).next_back();
        if before.is_some_and(|(_, old)| *old == new) {
            // An install reports a configuration that is known already.
            return Ok(());
        }
        let known = *self.configurations.entry(index).or_insert(new);
        if known != new {
            return Err(format!("after {index} member {member} has {new:x?}, others {known:x?}"));
        }
        let Some((before, old)) = self.configurations.range(..index).next_back() else {
            return Ok(());
        };
        let promoted = old.learners & new.voters;
        for slot in (0..64).filter(|slot| promoted >> slot & 1 == 1) {
            self.check_promotion(slot, index)?;
        }
        // A member that installed a snapshot reports several changes as one.
        let one = (old.voters ^ new.voters).count_ones() <= 1;
        let skipped = self.applied.range(before + 1..index).count() as u64 != index - before - 1;
        if old.removed & !new.removed != 0 || !(one || skipped) {
            return Err(format!("from {old:x?} at {before} to {new:x?} at {index} in one change"));
        }
        Ok(())
    }

    /// Checks that a promoted learner had nine tenths of the log, because a quorum must not have to
    /// wait for a new member.
    fn check_promotion(&self, slot: usize, index: u64) -> Result<(), String> {
        let has = self.facts.get(&slot).map_or(0, |facts| facts.persisted);
        // The end of the leader's log when it proposed the change.
        let last = index - 1;
        if has * 10 >= last * 9 {
            return Ok(());
        }
        Err(format!("member {slot} was promoted at {index} with a log that ends at {has}"))
    }

    /// Checks a proposed change: the previous one must be applied on the leader, and an entry of
    /// the leader's own term must be committed.
    fn change_proposed(
        &mut self,
        member: usize,
        (term, index): (u64, u64),
        commit: u64,
        applied: u64,
    ) -> Result<(), String> {
        let before = self.proposed.insert(member, (term, index));
        if let Some((_, pending)) = before.filter(|(of, at)| *of == term && *at > applied) {
            return Err(format!(
                "member {member} proposed a change at {index}, with that at {pending} under way"
            ));
        }
        self.resting_on.insert(commit, (member, term));
        self.check_resting(commit)
    }

    /// Checks that an entry of the leader's own term was committed when it proposed a change.
    fn check_resting(&self, commit: u64) -> Result<(), String> {
        let Some((member, term)) = self.resting_on.get(&commit) else { return Ok(()) };
        match self.committed.get(&commit) {
            Some(((of, _), _)) if of < term => Err(format!(
                "member {member} proposed a change in term {term} when only {commit} of term {of} \
                 was committed"
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Checks that a term has one leader, and that this leader has the durable votes of a quorum. A
    /// vote that is lost in a crash could be given twice.
    fn leads(&mut self, member: usize, term: u64, id: u64) -> Result<(), String> {
        if let Some(other) = self.leaders.insert(term, member).filter(|other| *other != member) {
            return Err(format!("members {other} and {member} both lead term {term}"));
        }
        // A later term may replace a vote before it is written. Once that term is durable, the
        // member can't vote in this one again either.
        let passed = |slot| {
            self.facts.get(&slot).is_some_and(|facts| facts.term.max(facts.lost_term) > term)
        };
        let voted = |slot| self.votes.get(&(term, slot)).map_or(passed(slot), |vote| *vote == id);
        let applied = self.facts.get(&member).map_or(0, |facts| facts.applied);
        if self.on_quorum(applied + 1, self.facts.len(), voted) {
            return Ok(());
        }
        let voters: Vec<usize> = (0..64).filter(|slot| voted(*slot)).collect();
        Err(format!("member {member} leads term {term} by the durable votes of {voters:?} alone"))
    }

    fn facts(&mut self, member: usize) -> &mut MemberFacts {
        self.facts.entry(member).or_default()
    }

    fn hard_state(
        &mut self,
        member: usize,
        term: u64,
        vote: u64,
        commit: u64,
    ) -> Result<(), String> {
        let facts = self.facts(member);
        if term < facts.term {
            return Err(format!("member {member} went from term {} back to {term}", facts.term));
        }
        if term == facts.term && facts.vote != 0 && vote != facts.vote {
            return Err(format!(
                "member {member} voted for {:x} and for {vote:x} in term {term}",
                facts.vote
            ));
        }
        if commit < facts.commit {
            return Err(format!(
                "the commit index of member {member} went from {} back to {commit}",
                facts.commit
            ));
        }
        (facts.term, facts.vote, facts.commit) = (term, vote, commit);
        if vote != 0 {
            self.votes.insert((term, member), vote);
        }
        Ok(())
    }

    /// Checks that everything that was reported as durable is there after a crash.
    fn recovered(
        &mut self,
        member: usize,
        (term, vote): (u64, u64),
        last_index: u64,
        commit: u64,
    ) -> Result<(), String> {
        let facts = self.facts(member);
        if term < facts.term {
            return Err(format!(
                "member {member} came up in term {term}, but had made term {} durable",
                facts.term
            ));
        }
        if term == facts.term && facts.vote != 0 && vote != facts.vote {
            return Err(format!(
                "member {member} came up in term {term} with a vote for {vote:x}, but had made one \
                 for {:x} durable",
                facts.vote
            ));
        }
        // A write that was on its way may have replaced entries that the member did not know to be
        // committed. All others must be there.
        let held = if facts.checkpoints_corrupted { facts.logged } else { facts.persisted };
        let promised = held.min(facts.committed);
        if last_index < promised {
            return Err(format!(
                "member {member} came up with a log that ends at {last_index}, but had made \
                 committed entries up to {promised} durable"
            ));
        }
        if commit < facts.commit {
            return Err(format!(
                "member {member} came up with commit index {commit}, but had made {} durable",
                facts.commit
            ));
        }
        (facts.persisted, facts.logged) = (last_index, last_index);
        facts.recovered_commit = commit;
        // A member syncs what it has read before it goes on, even if its last sync before failed.
        (facts.term, facts.vote) = (term, vote);
        if vote != 0 {
            self.votes.insert((term, member), vote);
        }
        Ok(())
    }

    /// Checks that the state of a checkpoint is the one that results from applying the log.
    fn loaded(
        &mut self,
        member: usize,
        index: u64,
        revision: i64,
        state_hash: u64,
    ) -> Result<(), String> {
        let facts = self.facts(member);
        facts.applied = index;
        facts.state = Some((index, revision, state_hash));
        let was_corrupted = facts.corrupted;
        if index == 0 {
            facts.corrupted = false;
            return Ok(());
        }
        let known = self.applied.get(&index);
        if known.is_some_and(|a| (a.revision, a.state_hash) == (revision, state_hash)) {
            self.facts(member).corrupted = false;
            return Ok(());
        }
        if was_corrupted {
            return Ok(());
        }
        let known = known.ok_or_else(|| {
            format!("member {member} has a checkpoint at {index}, which nobody has applied")
        })?;
        Err(format!(
            "the checkpoint of member {member} at {index}: revision {revision}, state \
             {state_hash:016x}; member {} had revision {}, state {:016x}",
            known.first, known.revision, known.state_hash
        ))
    }

    /// Checks that a new checkpoint holds the state after its last entry, and nothing of the next
    /// one. A restart would show the difference, but few checkpoints are ever loaded.
    fn checkpointed(
        &mut self,
        member: usize,
        index: u64,
        (revision, state_hash): (i64, u64),
    ) -> Result<(), String> {
        let Some(known) = self.applied.get(&index) else { return Ok(()) };
        let same = (known.revision, known.state_hash) == (revision, state_hash);
        if same || self.is_corrupted(member) {
            return Ok(());
        }
        Err(format!(
            "member {member} wrote a checkpoint at {index} with revision {revision}, state \
             {state_hash:016x}; after that entry member {} had revision {}, state {:016x}",
            known.first, known.revision, known.state_hash
        ))
    }

    /// Handles an install: the member no longer needs its log up to that state.
    fn installed(&mut self, member: usize, index: u64, term: u64) -> Result<(), String> {
        if let Some(((known, _), first)) = self.committed.get(&index)
            && *known != term
        {
            return Err(format!(
                "member {member} installed {index} of term {term}; member {first} committed it in \
                 term {known}"
            ));
        }
        let facts = self.facts(member);
        facts.persisted = facts.persisted.max(index);
        facts.committed = facts.committed.max(index);
        Ok(())
    }

    /// Checks the first report that an entry is committed: by then a quorum must have reported it
    /// as durable. That is the meaning of "committed", even if no crash puts it to the test.
    fn durable_on_quorum(&self, at: Nanos, member: usize, index: u64) -> Result<(), Violation> {
        if self.facts.get(&member).is_none_or(|facts| index <= facts.recovered_commit) {
            return Ok(());
        }
        let holds = |facts: &&MemberFacts| facts.persisted.max(facts.lost_index) >= index;
        let holders = self.facts.values().filter(holds).count();
        let held = |slot: usize| self.facts.get(&slot).is_some_and(|facts| holds(&facts));
        if self.on_quorum(index, self.facts.len(), held) {
            return Ok(());
        }
        let text = format!(
            "member {member} calls entry {index} committed, durable on {holders} of {} members",
            self.facts.len()
        );
        Err(Violation::new(Guarantee::CommittedIsDurable, Some(at), text))
    }

    fn commit(
        &mut self,
        at: Nanos,
        member: usize,
        index: u64,
        entry: (u64, u32),
    ) -> Result<(), Violation> {
        if !self.committed.contains_key(&index) {
            self.durable_on_quorum(at, member, index)?;
        }
        let (known, first) = *self.committed.entry(index).or_insert((entry, member));
        if known != entry {
            let text = format!(
                "at index {index} member {member} committed (term, checksum) {entry:x?}, member \
                 {first} {known:x?}"
            );
            return Err(Violation::new(Guarantee::LogMatching, Some(at), text));
        }
        if let Err(text) = self.check_resting(index) {
            return Err(Violation::new(Guarantee::MembershipSafety, Some(at), text));
        }
        self.highest_committed = self.highest_committed.max(index);
        let facts = self.facts(member);
        facts.committed = facts.committed.max(index);
        Ok(())
    }

    fn apply(
        &mut self,
        at: Nanos,
        member: usize,
        index: u64,
        entry: AppliedAt,
    ) -> Result<(), Violation> {
        let fail = |text| Err(Violation::new(Guarantee::StateMachineSafety, Some(at), text));
        let last = self.facts(member).applied;
        if last != 0 && index != last + 1 {
            return fail(format!("member {member} applied {index} after {last}"));
        }
        let facts = self.facts(member);
        facts.applied = index;
        facts.state = Some((index, entry.revision, entry.state_hash));
        if facts.corrupted {
            return Ok(());
        }
        let known = *self.applied.entry(index).or_insert(entry);
        let same = (known.term, known.revision, known.state_hash)
            == (entry.term, entry.revision, entry.state_hash);
        if same {
            return Ok(());
        }
        fail(format!(
            "index {index}: member {member} has term {}, revision {}, state {:016x}; member {} had \
             term {}, revision {}, state {:016x}",
            entry.term,
            entry.revision,
            entry.state_hash,
            known.first,
            known.term,
            known.revision,
            known.state_hash
        ))
    }
}

#[cfg(test)]
mod tests;
