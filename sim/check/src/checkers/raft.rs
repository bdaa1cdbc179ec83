//! Checks the guarantees of Raft on the events that members report: election safety, monotonic
//! state, log matching at commit, state-machine safety, and that committed entries stay on the
//! disks.
//!
//! ElectionSafety and StateMachineSafety are named after the paper (figure 3). LogMatching means
//! here that only one entry is ever committed at an index.

use crate::checker::{Checked, Checker, Run};
use crate::guarantee::{Guarantee, Verdict, fail};
use crate::member_set::{MemberSet, each};
use crate::observation::{Configuration, DurableEntry, Fact, Observation};
use crate::view::{AppliedEntry, BOOTSTRAP_TERM, ReportedLog, View};
use std::collections::BTreeMap;

/// The facts that one member has reported.
///
/// Invariant: `applied` belongs to the current process. Everything else was reported as durable and
/// holds across restarts.
#[derive(Clone, Debug, Default)]
struct MemberFacts {
    term: u64,
    vote: u64,
    commit: u64,
    /// The last index that is durable, in its log or through an installed snapshot.
    persisted: u64,
    /// The last index that is durable in its log alone.
    logged: u64,
    /// The commit index at its last start. On an initial member, it includes the bootstrap entries,
    /// which are committed without replication.
    recovered_commit: u64,
    /// The last entry that it reported as committed.
    committed: u64,
    applied: u64,
    /// Its term and last index before the simulator damaged its disk. The votes and
    /// acknowledgements that it sent before may still count for a quorum.
    lost_term: u64,
    lost_index: u64,
    /// The simulator corrupted its checkpoints.
    checkpoints_corrupted: bool,
}

/// The state of all members, as they reported it.
#[derive(Clone, Debug, Default)]
pub(super) struct Raft {
    facts: BTreeMap<usize, MemberFacts>,
    /// The leader of each term.
    leaders: BTreeMap<u64, usize>,
    /// The durable votes, by term and voter.
    votes: BTreeMap<(u64, usize), u64>,
    /// The first report of each committed entry, by log index.
    committed: BTreeMap<u64, CommittedEntry>,
    /// The last membership change that each member has proposed.
    last_changes: BTreeMap<usize, ProposedChange>,
    /// The proposed membership changes, by the leader's commit index at that time.
    changes_by_commit: BTreeMap<u64, ProposedChange>,
}

#[derive(Clone, Copy, Debug)]
struct CommittedEntry {
    term: u64,
    checksum: u32,
    reporter: usize,
}

/// A membership change that a leader has appended to its log.
#[derive(Clone, Copy, Debug)]
struct ProposedChange {
    leader: usize,
    term: u64,
    index: u64,
}

impl MemberFacts {
    /// Forgets what the member has reported as durable, after the simulator damaged its disk.
    fn forget_durable_state(&mut self) {
        *self = MemberFacts {
            lost_term: self.term.max(self.lost_term),
            lost_index: self.persisted.max(self.lost_index),
            ..MemberFacts::default()
        };
    }

    /// Records where the durable log ends. The end moves back if the log was truncated.
    fn set_log_end(&mut self, last_index: u64) {
        self.persisted = last_index;
        self.logged = last_index;
    }

    /// Whether an entry is durable on the member, or was before its disk was damaged.
    fn has_persisted(&self, index: u64) -> bool {
        self.persisted.max(self.lost_index) >= index
    }
}

impl Checker for Raft {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        let log = &run.view.log;
        let verdict = match *observation {
            Observation::Fact { member, fact } => {
                if let Some(guarantee) = exercised_by(fact) {
                    run.coverage.mark_exercised(guarantee);
                }
                self.record(run.view, member, fact)
            }
            Observation::Disks(images) => self.check_durable(log, images),
            Observation::Restored { .. } => {
                *self = Raft::default();
                Ok(())
            }
            Observation::HistoryFull => {
                self.committed.extract_if(..log.first_kept(), |_, _| true).for_each(drop);
                Ok(())
            }
            _ => Ok(()),
        };
        verdict.or_else(|finding| run.fail(finding.guarantee, finding.reason))
    }
}

/// The guarantee that a fact exercises, for the coverage summary of a sweep.
fn exercised_by(fact: Fact) -> Option<Guarantee> {
    match fact {
        Fact::Leads { .. } => Some(Guarantee::ElectionSafety),
        Fact::HardState { .. } => Some(Guarantee::MonotonicState),
        Fact::Committed { .. } => Some(Guarantee::LogMatching),
        Fact::Applied { .. } => Some(Guarantee::StateMachineSafety),
        // Term 1 has only the bootstrap entries, so recovering it tests nothing.
        Fact::Recovered { term: 2.., .. } => Some(Guarantee::CommittedIsDurable),
        Fact::ChangeProposed { .. } => Some(Guarantee::MembershipSafety),
        _ => None,
    }
}

impl Raft {
    /// Passes a fact to the method that checks and stores facts of its kind.
    fn record(&mut self, view: &View, member: usize, fact: Fact) -> Verdict {
        let log = &view.log;
        match fact {
            Fact::Started => self.facts(member).applied = 0,
            Fact::Damaged => self.facts(member).forget_durable_state(),
            Fact::CheckpointsCorrupted => self.facts(member).checkpoints_corrupted = true,
            Fact::Corrupted | Fact::Intact => {}
            Fact::Persisted { last_index } => self.facts(member).set_log_end(last_index),

            Fact::Members { index, configuration } => {
                self.check_configuration(log, member, index, configuration)?;
            }
            Fact::ChangeProposed { index, term, commit, applied } => {
                let change = ProposedChange { leader: member, term, index };
                self.check_proposed_change(change, commit, applied)?;
            }
            Fact::Leads { term, id } => self.check_leader(log, member, term, id)?,
            Fact::HardState { term, vote, commit } => {
                self.check_hard_state(member, term, vote, commit)?;
            }
            Fact::Recovered { term, vote, last_index, commit } => {
                self.check_recovered_state(member, term, vote, last_index, commit)?;
            }
            Fact::Loaded { index, revision, state_hash } => {
                self.facts(member).applied = index;
                check_loaded_state(view, member, index, revision, state_hash)?;
            }
            Fact::Checkpointed { index, revision, state_hash } => {
                check_checkpoint(view, member, index, revision, state_hash)?;
            }
            Fact::Installed { index, term } => {
                self.check_installed_snapshot(member, index, term)?
            }
            Fact::Committed { index, term, checksum } => {
                self.check_commit(log, index, CommittedEntry { term, checksum, reporter: member })?;
            }
            Fact::Applied { index, term, revision, state_hash } => {
                let entry = AppliedEntry { term, revision, state_hash, reporter: member };
                self.check_apply(view, index, entry)?;
            }
        }
        Ok(())
    }

    /// Checks that the disks of a quorum hold the last committed entry, and so all entries before
    /// it. `images[m]` is what the disk of member `m` has at that index.
    fn check_durable(&self, log: &ReportedLog, images: &[DurableEntry]) -> Verdict {
        let index = log.commit_index;
        // No entry is known at this index if the cluster is new or was just restored.
        let Some(&CommittedEntry { term, reporter, .. }) = self.committed.get(&index) else {
            return Ok(());
        };

        // The first entries of a cluster are not replicated. Each initial member writes them from
        // its own flags, and the other initial members may not have started yet.
        let is_durable = if term == BOOTSTRAP_TERM {
            counts_as_durable(images.get(reporter), index, term)
        } else {
            on_quorum(log, index, images.len(), |member| {
                counts_as_durable(images.get(member), index, term)
            })
        };
        if is_durable {
            return Ok(());
        }

        let text = format!(
            "entry {index} of term {term} is committed, but the durable images have: {images:?}"
        );
        fail(Guarantee::CommittedIsDurable, text)
    }

    /// Checks that all members report the same configuration after an entry, and that it is a
    /// legal successor of the previous one.
    fn check_configuration(
        &self,
        log: &ReportedLog,
        member: usize,
        index: u64,
        new: Configuration,
    ) -> Verdict {
        if new.removed & !new.reused & (new.voters | new.learners) != 0 {
            let text = format!("entry {index} re-adds a removed member: {new:x?}");
            return fail(Guarantee::MembershipSafety, text);
        }

        if log.repeats(index, new) {
            return Ok(());
        }

        let recorded = log.configurations.get(&index).copied().unwrap_or(new);
        if recorded != new {
            let text = format!("after {index} member {member} has {new:x?}, others {recorded:x?}");
            return fail(Guarantee::MembershipSafety, text);
        }
        self.check_transition(log, index, new)
    }

    /// Checks the step to the configuration at `index`: at most one voter changes, promoted
    /// learners have caught up, and removed members stay removed.
    fn check_transition(&self, log: &ReportedLog, index: u64, new: Configuration) -> Verdict {
        let Some((before, old)) = log.configurations.range(..index).next_back() else {
            return Ok(());
        };
        // By the time of a later report, the slot may hold another member.
        if !log.configurations.contains_key(&index) {
            for promoted in each(old.learners & new.voters) {
                self.check_promotion(promoted, index)?;
            }
        }

        // A member that installed a snapshot reports several changes as one, so the single-voter
        // rule applies only if all entries in between were reported.
        let reported_between = log.applied.range(before + 1..index).count() as u64;
        let is_single_change = reported_between == index - before - 1;
        let changed_voters = (old.voters ^ new.voters).count_ones();
        let forgets_removal = old.removed & !new.removed != 0;
        if forgets_removal || (is_single_change && changed_voters > 1) {
            let text = format!("from {old:x?} at {before} to {new:x?} at {index} in one change");
            return fail(Guarantee::MembershipSafety, text);
        }
        Ok(())
    }

    /// Checks that a learner promoted by entry `index` had 90% of the log, because a quorum must
    /// not have to wait for a new member.
    fn check_promotion(&self, member: usize, index: u64) -> Verdict {
        let persisted = self.facts.get(&member).map_or(0, |facts| facts.persisted);
        let leader_last_index = index - 1;
        if persisted * 10 >= leader_last_index * 9 {
            return Ok(());
        }

        let text =
            format!("member {member} was promoted at {index} with a log that ends at {persisted}");
        fail(Guarantee::MembershipSafety, text)
    }

    /// Checks a proposed membership change: the leader must have applied its previous one, and
    /// have committed an entry of its own term. `commit` and `applied` are the leader's indexes.
    fn check_proposed_change(
        &mut self,
        change: ProposedChange,
        commit: u64,
        applied: u64,
    ) -> Verdict {
        let previous = self.last_changes.insert(change.leader, change);
        if let Some(previous) = previous
            && previous.term == change.term
            && previous.index > applied
        {
            let text = format!(
                "member {} proposed a change at {} while the one at {} was pending",
                change.leader, change.index, previous.index
            );
            return fail(Guarantee::MembershipSafety, text);
        }

        self.changes_by_commit.insert(commit, change);
        self.check_committed_in_own_term(commit)
    }

    /// If a leader proposed a membership change at this commit index, checks that the entry there
    /// is of the leader's term. The change and the entry may be reported in either order.
    fn check_committed_in_own_term(&self, commit: u64) -> Verdict {
        if let Some(change) = self.changes_by_commit.get(&commit)
            && let Some(entry) = self.committed.get(&commit)
            && entry.term < change.term
        {
            let text = format!(
                "member {} proposed a change in term {} when only {commit} of term {} \
                 was committed",
                change.leader, change.term, entry.term
            );
            return fail(Guarantee::MembershipSafety, text);
        }
        Ok(())
    }

    /// Checks that a term has one leader, and that this leader has the durable votes of a quorum. A
    /// vote that is lost in a crash could be given twice. `member` is the leader's number in the
    /// simulator, and `id` is its member ID, which the votes name.
    fn check_leader(&mut self, log: &ReportedLog, member: usize, term: u64, id: u64) -> Verdict {
        if let Some(other) = self.leaders.insert(term, member)
            && other != member
        {
            let text = format!("members {other} and {member} both lead term {term}");
            return fail(Guarantee::ElectionSafety, text);
        }

        // The electorate is a configuration that the leader has applied. `on_quorum` considers only
        // those before its index, so `applied + 1` includes a change at `applied` itself.
        let applied = self.facts.get(&member).map_or(0, |facts| facts.applied);
        if on_quorum(log, applied + 1, self.facts.len(), |voter| self.has_voted(voter, term, id)) {
            return Ok(());
        }

        let voters: Vec<usize> =
            each(MemberSet::MAX).filter(|voter| self.has_voted(*voter, term, id)).collect();
        let text =
            format!("member {member} leads term {term} with durable votes only from {voters:?}");
        fail(Guarantee::ElectionSafety, text)
    }

    /// Whether a member counts as having durably voted for a candidate in a term.
    fn has_voted(&self, voter: usize, term: u64, candidate_id: u64) -> bool {
        if let Some(vote) = self.votes.get(&(term, voter)) {
            return *vote == candidate_id;
        }

        // A later term may replace a vote before it is written. That is as safe: once the later
        // term is durable, the member can't vote in this one again.
        self.facts.get(&voter).is_some_and(|facts| facts.term.max(facts.lost_term) > term)
    }

    fn facts(&mut self, member: usize) -> &mut MemberFacts {
        self.facts.entry(member).or_default()
    }

    /// Records a durable term and vote. A vote of 0 means no vote.
    fn record_vote(&mut self, member: usize, term: u64, vote: u64) {
        let facts = self.facts(member);
        facts.term = term;
        facts.vote = vote;
        if vote != 0 {
            self.votes.insert((term, member), vote);
        }
    }

    /// Checks that a member's term and commit index never decrease, and that it votes once per
    /// term.
    fn check_hard_state(&mut self, member: usize, term: u64, vote: u64, commit: u64) -> Verdict {
        let facts = self.facts(member);
        if term < facts.term {
            let text = format!("member {member} went from term {} back to {term}", facts.term);
            return fail(Guarantee::MonotonicState, text);
        }
        if term == facts.term && facts.vote != 0 && vote != facts.vote {
            let text = format!(
                "member {member} voted for {:x} and for {vote:x} in term {term}",
                facts.vote
            );
            return fail(Guarantee::MonotonicState, text);
        }
        if commit < facts.commit {
            let text = format!(
                "the commit index of member {member} went from {} back to {commit}",
                facts.commit
            );
            return fail(Guarantee::MonotonicState, text);
        }

        facts.commit = commit;
        self.record_vote(member, term, vote);
        Ok(())
    }

    /// Checks that everything that was reported as durable is there after a crash.
    fn check_recovered_state(
        &mut self,
        member: usize,
        term: u64,
        vote: u64,
        last_index: u64,
        commit: u64,
    ) -> Verdict {
        let facts = self.facts(member);
        if term < facts.term {
            let text = format!(
                "member {member} restarted in term {term}, but had made term {} durable",
                facts.term
            );
            return fail(Guarantee::CommittedIsDurable, text);
        }
        if term == facts.term && facts.vote != 0 && vote != facts.vote {
            let text = format!(
                "member {member} restarted in term {term} with a vote for {vote:x}, but had made \
                 one for {:x} durable",
                facts.vote
            );
            return fail(Guarantee::CommittedIsDurable, text);
        }

        // A write in flight at the crash may have truncated uncommitted entries, so only entries
        // that were both durable and known to be committed must be there.
        let durable = if facts.checkpoints_corrupted { facts.logged } else { facts.persisted };
        let promised = durable.min(facts.committed);
        if last_index < promised {
            let text = format!(
                "member {member} restarted with a log that ends at {last_index}, but had made \
                 committed entries up to {promised} durable"
            );
            return fail(Guarantee::CommittedIsDurable, text);
        }
        if commit < facts.commit {
            let text = format!(
                "member {member} restarted with commit index {commit}, but had made {} durable",
                facts.commit
            );
            return fail(Guarantee::CommittedIsDurable, text);
        }

        // A starting member syncs everything that it has recovered, so all of it is durable now.
        facts.set_log_end(last_index);
        facts.recovered_commit = commit;
        self.record_vote(member, term, vote);
        Ok(())
    }

    /// Checks that an installed snapshot ends with the committed entry at its index. From now on,
    /// the entries up to there count as durable and committed on the member.
    fn check_installed_snapshot(&mut self, member: usize, index: u64, term: u64) -> Verdict {
        if let Some(recorded) = self.committed.get(&index)
            && recorded.term != term
        {
            let text = format!(
                "member {member} installed {index} of term {term}; member {} committed it in \
                 term {}",
                recorded.reporter, recorded.term
            );
            return fail(Guarantee::LogMatching, text);
        }

        let facts = self.facts(member);
        facts.persisted = facts.persisted.max(index);
        facts.committed = facts.committed.max(index);
        Ok(())
    }

    /// Checks the first report that an entry is committed: by then a quorum must have reported it
    /// as durable. That is the meaning of "committed", even if no crash puts it to the test.
    fn check_durable_on_quorum(&self, log: &ReportedLog, member: usize, index: u64) -> Verdict {
        // Entries that were already committed at startup are exempt. They include the bootstrap
        // entries, which need no quorum.
        if self.facts.get(&member).is_none_or(|facts| index <= facts.recovered_commit) {
            return Ok(());
        }

        let is_durable = on_quorum(log, index, self.facts.len(), |voter| {
            self.facts.get(&voter).is_some_and(|facts| facts.has_persisted(index))
        });
        if is_durable {
            return Ok(());
        }

        let holders = self.facts.values().filter(|facts| facts.has_persisted(index)).count();
        let text = format!(
            "member {member} committed entry {index}, which is durable on {holders} of {} members",
            self.facts.len()
        );
        fail(Guarantee::CommittedIsDurable, text)
    }

    /// Checks that a committed entry is durable on a quorum, and the same on all members.
    fn check_commit(&mut self, log: &ReportedLog, index: u64, entry: CommittedEntry) -> Verdict {
        let member = entry.reporter;
        if !self.committed.contains_key(&index) {
            self.check_durable_on_quorum(log, member, index)?;
        }

        let recorded = *self.committed.entry(index).or_insert(entry);
        if recorded.term != entry.term || recorded.checksum != entry.checksum {
            let text = format!(
                "at index {index} member {member} committed (term, checksum) {:x?}, member \
                 {} {:x?}",
                (entry.term, entry.checksum),
                recorded.reporter,
                (recorded.term, recorded.checksum)
            );
            return fail(Guarantee::LogMatching, text);
        }
        self.check_committed_in_own_term(index)?;

        let facts = self.facts(member);
        facts.committed = facts.committed.max(index);
        Ok(())
    }

    /// Checks that a member applies entries without gaps, and reaches the same state as the others.
    fn check_apply(&mut self, view: &View, index: u64, entry: AppliedEntry) -> Verdict {
        let member = entry.reporter;
        let facts = self.facts(member);
        // 0 means that this process has applied nothing yet, so it may begin at any index.
        if facts.applied != 0 && index != facts.applied + 1 {
            let text = format!("member {member} applied {index} after {}", facts.applied);
            return fail(Guarantee::StateMachineSafety, text);
        }

        facts.applied = index;
        let Some(recorded) = reference(view, member, index) else { return Ok(()) };
        if recorded.term == entry.term && recorded.has_state(entry.revision, entry.state_hash) {
            return Ok(());
        }

        let text = format!(
            "index {index}: member {member} has term {}, revision {}, state {:016x}; member {} had \
             term {}, revision {}, state {:016x}",
            entry.term,
            entry.revision,
            entry.state_hash,
            recorded.reporter,
            recorded.term,
            recorded.revision,
            recorded.state_hash
        );
        fail(Guarantee::StateMachineSafety, text)
    }
}

/// Whether `holds` is true for a majority of the voters that may have committed `index`.
/// Before any configuration is known, there are `member_count` voters.
fn on_quorum(
    log: &ReportedLog,
    index: u64,
    member_count: usize,
    holds: impl Fn(usize) -> bool,
) -> bool {
    // A leader uses the last configuration that it has applied, which may be one behind.
    let mut last_two = log.configurations.range(..index).rev().take(2).peekable();
    if last_two.peek().is_none() {
        return each(MemberSet::MAX).filter(|member| holds(*member)).count() > member_count / 2;
    }

    last_two.any(|(_, configuration)| {
        let holders = each(configuration.voters).filter(|voter| holds(*voter)).count();
        holders > configuration.voters.count_ones() as usize / 2
    })
}

/// The first report of the state at `index`, with which that of `member` must agree. A state that
/// the simulator has corrupted may differ.
fn reference(view: &View, member: usize, index: u64) -> Option<&AppliedEntry> {
    if view.corruption[member].since.is_some() { None } else { view.log.applied.get(&index) }
}

/// Checks that a loaded state is the one that results from applying the log.
fn check_loaded_state(
    view: &View,
    member: usize,
    index: u64,
    revision: i64,
    state_hash: u64,
) -> Verdict {
    if index == 0 || view.corruption[member].since.is_some() {
        return Ok(());
    }
    if !view.log.applied.contains_key(&index) && view.log.restored_at != Some(index) {
        let text =
            format!("member {member} has a checkpoint at {index}, which no member has applied");
        return fail(Guarantee::StateMachineSafety, text);
    }
    check_checkpoint(view, member, index, revision, state_hash)
}

/// Checks that a checkpoint holds the state after its last entry, and nothing of the next one. New
/// checkpoints are checked too, because few are ever loaded.
fn check_checkpoint(
    view: &View,
    member: usize,
    index: u64,
    revision: i64,
    state_hash: u64,
) -> Verdict {
    let Some(recorded) = reference(view, member, index) else { return Ok(()) };
    if recorded.has_state(revision, state_hash) {
        return Ok(());
    }

    let text = format!(
        "member {member} has a checkpoint at {index} with revision {revision}, state \
         {state_hash:016x}; after that entry member {} had revision {}, state {:016x}",
        recorded.reporter, recorded.revision, recorded.state_hash
    );
    fail(Guarantee::StateMachineSafety, text)
}

/// Whether a disk holds the entry of `term`. A disk that the simulator has corrupted counts too,
/// since losing the entry is then no bug of the member.
fn counts_as_durable(on_disk: Option<&DurableEntry>, index: u64, term: u64) -> bool {
    match on_disk {
        Some(DurableEntry::Holds { term: held }) => *held == term,
        Some(DurableEntry::RecordedLoss { last_term, last_index }) => {
            *last_term >= term && *last_index >= index
        }
        Some(DurableEntry::Covered | DurableEntry::Destroyed) => true,
        Some(DurableEntry::EndsAt(_)) | None => false,
    }
}

#[cfg(test)]
mod tests;
