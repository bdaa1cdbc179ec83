//! The replicated log, as the members have reported it.

use super::member::Corruption;
use crate::member_set::MemberSet;
use crate::observation::{Configuration, Fact};
use sim_machine::time::Nanos;
use std::collections::BTreeMap;

/// The term of the entries that add the initial members of a cluster. No leader has this term.
pub(crate) const BOOTSTRAP_TERM: u64 = 1;
/// The number of entries that a run with a full history remembers.
const ENTRIES_KEPT: u64 = 5_000;

/// The first report about each entry. The Raft checker compares all later ones with it.
#[derive(Clone, Debug, Default)]
pub struct ReportedLog {
    /// The highest index that any member reported as committed.
    pub commit_index: u64,
    /// The state after each entry, by log index.
    pub(crate) applied: BTreeMap<u64, AppliedEntry>,
    /// The configurations, by the index of the entry that made them.
    pub(crate) configurations: BTreeMap<u64, Configuration>,
    /// Index, revision and state hash after the last entry that each member applied or loaded.
    states: BTreeMap<usize, (u64, i64, u64)>,
    /// The index at which the log of a cluster that was restored from a snapshot begins.
    pub(crate) restored_at: Option<u64>,
}

/// The state of the member `reporter` after it applied an entry of `term`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AppliedEntry {
    pub(crate) term: u64,
    pub(crate) revision: i64,
    pub(crate) state_hash: u64,
    pub(crate) reporter: usize,
}

impl AppliedEntry {
    pub(crate) fn has_state(&self, revision: i64, state_hash: u64) -> bool {
        self.revision == revision && self.state_hash == state_hash
    }
}

impl ReportedLog {
    /// The log of a cluster of `voters` that was restored from a snapshot at `index`.
    pub(super) fn restored(index: u64, voters: MemberSet) -> ReportedLog {
        let configuration = Configuration { voters, ..Configuration::default() };
        ReportedLog {
            configurations: [(index, configuration)].into(),
            commit_index: index,
            restored_at: Some(index),
            ..ReportedLog::default()
        }
    }

    /// The members after the newest change that any member has applied.
    pub fn configuration(&self) -> Option<Configuration> {
        self.configurations.values().next_back().copied()
    }

    /// Whether `member` has the state that the others had at its index.
    pub fn has_agreed_state(&self, member: usize) -> bool {
        let Some(&(index, revision, state_hash)) = self.states.get(&member) else { return false };
        self.applied.get(&index).is_some_and(|recorded| recorded.has_state(revision, state_hash))
    }

    /// Whether `new` is the configuration before `index`. After installing a snapshot, a member
    /// reports a known configuration at a later index.
    pub(crate) fn repeats(&self, index: u64, new: Configuration) -> bool {
        self.configurations.range(..index).next_back().is_some_and(|(_, old)| *old == new)
    }

    /// The first entry that a run with a full history remembers.
    pub(crate) fn first_kept(&self) -> u64 {
        self.commit_index.saturating_sub(ENTRIES_KEPT)
    }

    pub(super) fn forget_old_states(&mut self) {
        self.applied.extract_if(..self.first_kept(), |_, _| true).for_each(drop);
    }

    /// Records a fact about `member`, which may begin or end the `corruption` of its state.
    pub(super) fn record(
        &mut self,
        at: Nanos,
        member: usize,
        fact: Fact,
        corruption: &mut Corruption,
    ) {
        match fact {
            Fact::Committed { index, .. } => self.commit_index = self.commit_index.max(index),
            Fact::Applied { index, term, revision, state_hash } => {
                self.states.insert(member, (index, revision, state_hash));
                // A corrupted state must not become the reference for other members.
                if corruption.since.is_none() {
                    let entry = AppliedEntry { term, revision, state_hash, reporter: member };
                    self.applied.entry(index).or_insert(entry);
                }
            }
            Fact::Loaded { index, revision, state_hash } => {
                self.states.insert(member, (index, revision, state_hash));
                // No entry produced a restored state, so the members only have to agree on it.
                if self.restored_at == Some(index) {
                    let term = BOOTSTRAP_TERM;
                    let entry = AppliedEntry { term, revision, state_hash, reporter: member };
                    self.applied.entry(index).or_insert(entry);
                }
                // Loading an empty or a correct state repairs a corrupted member.
                if index == 0 || self.has_agreed_state(member) {
                    corruption.end(at);
                }
            }
            Fact::Members { index, configuration } if !self.repeats(index, configuration) => {
                self.configurations.entry(index).or_insert(configuration);
            }
            Fact::Damaged => {
                self.states.remove(&member);
            }
            Fact::Corrupted => corruption.since = corruption.since.or(Some(at)),
            Fact::Intact => corruption.end(at),
            _ => {}
        }
    }
}
