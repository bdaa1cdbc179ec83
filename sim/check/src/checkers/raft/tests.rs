//! Tests the Raft checker with consistent and contradictory facts.

use super::*;
use crate::checkers::fixture::Fixture;
use Guarantee::*;
use sim_plan::Plan;

/// A fact, and the member that reports it.
type Report = (usize, Fact);

/// Asserts that the checker accepts all reports, in order.
#[track_caller]
fn assert_accepted(reports: &[Report]) -> Fixture {
    let mut cluster = Fixture::stopped(Plan::default());
    for &(member, fact) in reports {
        cluster.accepts(Observation::Fact { member, fact });
    }
    cluster
}

/// Asserts that the last report violates `guarantee`, and that all earlier ones are accepted.
#[track_caller]
fn assert_last_violates(guarantee: Guarantee, reports: &[Report]) {
    let (&(member, fact), earlier) = reports.split_last().unwrap();
    assert_accepted(earlier).rejects(guarantee, Observation::Fact { member, fact });
}

/// `member` has durably voted for the member ID `vote`, or has not voted if that is 0.
fn voted(member: usize, term: u64, vote: u64) -> Report {
    (member, Fact::HardState { term, vote, commit: 0 })
}

fn leads(member: usize, term: u64, id: u64) -> Report {
    (member, Fact::Leads { term, id })
}

fn persisted(member: usize, last_index: u64) -> Report {
    (member, Fact::Persisted { last_index })
}

fn committed(member: usize, index: u64, term: u64) -> Report {
    (member, Fact::Committed { index, term, checksum: 0 })
}

fn applied(member: usize, index: u64, state_hash: u64) -> Report {
    (member, Fact::Applied { index, term: 1, revision: index as i64, state_hash })
}

fn loaded(member: usize, index: u64, state_hash: u64) -> Report {
    (member, Fact::Loaded { index, revision: index as i64, state_hash })
}

/// Member 0 reports the configuration after entry `index`.
fn members(index: u64, voters: MemberSet, learners: MemberSet, removed: MemberSet) -> Report {
    (
        0,
        Fact::Members {
            index,
            configuration: Configuration { voters, learners, removed, reused: 0 },
        },
    )
}

/// The leader, member 0, proposes a membership change while its commit index is 5.
fn change_proposed(index: u64, term: u64, applied: u64) -> Report {
    (0, Fact::ChangeProposed { index, term, commit: 5, applied })
}

/// The durable state of member 1 before it restarts.
const HARD_STATE: Report = (1, Fact::HardState { term: 4, vote: 2, commit: 7 });

const RESTARTED: Report = (1, Fact::Started);

/// Member 1 restarts with the vote of [`HARD_STATE`].
fn recovered(term: u64, last_index: u64, commit: u64) -> Report {
    (1, Fact::Recovered { term, vote: 2, last_index, commit })
}

#[test]
fn two_leaders_of_a_term_are_detected() {
    // The elected leader may report its role repeatedly.
    let reports = [voted(0, 3, 7), voted(1, 3, 7), leads(0, 3, 7), leads(0, 3, 7), leads(1, 3, 8)];

    assert_last_violates(ElectionSafety, &reports);
}

/// Members 0 to 2 are voters, and member 3 is a learner. Member 0, whose ID is 7, votes for itself
/// in term 3, and claims leadership after `other_votes`.
fn election(other_votes: &[Report]) -> Vec<Report> {
    let campaign = [members(1, 0b111, 0b1000, 0), applied(0, 1, 1), voted(0, 3, 7)];
    [&campaign[..], other_votes, &[leads(0, 3, 7)]].concat()
}

#[test]
fn a_leader_without_a_quorum_of_durable_votes_is_detected() {
    let in_earlier_term = voted(1, 2, 7);
    let for_another_candidate = voted(1, 3, 8);
    let no_vote = voted(1, 3, 0);
    let by_learner = voted(3, 3, 7);

    for vote in [in_earlier_term, for_another_candidate, no_vote, by_learner] {
        assert_last_violates(ElectionSafety, &election(&[vote]));
    }
}

#[test]
fn vote_counts_after_the_voter_advances_to_a_later_term() {
    let later_term = voted(1, 4, 0);
    let recovered_vote = (1, Fact::Recovered { term: 3, vote: 7, last_index: 0, commit: 0 });

    assert_accepted(&election(&[voted(1, 3, 7), later_term]));
    assert_accepted(&election(&[recovered_vote, later_term]));
    // The later term may have overwritten the vote before the vote was reported.
    assert_accepted(&election(&[voted(1, 3, 0), later_term]));
}

#[test]
fn term_vote_and_commit_regressions_are_detected() {
    let state = |term, vote, commit| (0, Fact::HardState { term, vote, commit });

    // The arguments are term, vote and commit index.
    let before = state(5, 1, 9);
    let lower_term = state(4, 0, 9);
    let changed_vote = state(5, 2, 9);
    let withdrawn_vote = state(5, 0, 9);
    let lower_commit = state(6, 2, 8);

    for after in [lower_term, changed_vote, withdrawn_vote, lower_commit] {
        assert_last_violates(MonotonicState, &[before, after]);
    }
}

#[test]
fn two_entries_at_a_committed_index_are_detected() {
    let other_term = committed(1, 7, 3);
    let other_checksum = (1, Fact::Committed { index: 7, term: 2, checksum: 6 });

    assert_last_violates(LogMatching, &[committed(0, 7, 2), other_term]);
    assert_last_violates(LogMatching, &[committed(0, 7, 2), other_checksum]);
}

#[test]
fn state_divergence_is_detected_even_across_restarts() {
    let between_members =
        [applied(0, 1, 10), applied(0, 2, 20), applied(1, 1, 10), applied(1, 2, 21)];
    assert_last_violates(StateMachineSafety, &between_members);

    let after_restart = [applied(0, 1, 10), (0, Fact::Started), applied(0, 1, 11)];
    assert_last_violates(StateMachineSafety, &after_restart);
}

#[test]
fn skipped_entry_is_detected() {
    assert_last_violates(StateMachineSafety, &[applied(0, 1, 10), applied(0, 3, 30)]);
}

#[test]
fn a_state_that_was_corrupted_on_purpose_is_ignored_until_it_is_replaced() {
    let healthy = [applied(0, 1, 10), applied(0, 2, 20), applied(0, 3, 30)];
    let corrupt = [(1, Fact::Corrupted), applied(1, 1, 11), loaded(1, 1, 11), applied(1, 2, 21)];
    let replaced_then_divergent = [loaded(1, 2, 20), applied(1, 3, 31)];

    let reports = [&healthy[..], &corrupt, &replaced_then_divergent].concat();
    assert_last_violates(StateMachineSafety, &reports);
}

#[test]
fn divergent_checkpoint_is_detected() {
    let wrong_hash = loaded(1, 2, 21);
    let never_applied = loaded(1, 3, 30);
    let wrong_index = loaded(1, 1, 20);

    for load in [wrong_hash, never_applied, wrong_index] {
        assert_last_violates(StateMachineSafety, &[applied(0, 1, 10), applied(0, 2, 20), load]);
    }
}

#[test]
fn apply_must_resume_at_the_entry_after_a_loaded_checkpoint() {
    let resume_with = |next| [applied(0, 1, 10), applied(0, 2, 20), loaded(1, 2, 20), next];

    assert_accepted(&resume_with(applied(1, 3, 30)));
    assert_last_violates(StateMachineSafety, &resume_with(applied(1, 2, 20)));
    assert_last_violates(StateMachineSafety, &resume_with(applied(1, 4, 40)));
}

#[test]
fn checkpoint_of_a_partially_applied_entry_is_detected() {
    let checkpoint =
        |revision, state_hash| (0, Fact::Checkpointed { index: 1, revision, state_hash });
    let entry = applied(0, 1, 10);

    assert_last_violates(StateMachineSafety, &[entry, checkpoint(2, 10)]);
    assert_last_violates(StateMachineSafety, &[entry, checkpoint(1, 11)]);

    // Only injected corruption explains another hash.
    assert_accepted(&[entry, checkpoint(1, 10), (0, Fact::Corrupted), checkpoint(1, 11)]);
}

#[test]
fn installed_snapshot_must_end_with_the_committed_entry() {
    let other_term = (1, Fact::Installed { index: 9, term: 3 });

    let reports = [persisted(0, 9), persisted(2, 9), committed(0, 9, 4), other_term];
    assert_last_violates(LogMatching, &reports);
}

#[test]
fn installed_snapshot_counts_as_durable() {
    let commit = [persisted(0, 9), persisted(2, 9), committed(0, 9, 4)];
    // After the restart, the log ends at entry 8, before the installed snapshot.
    let lose_snapshot = [(1, Fact::Installed { index: 9, term: 4 }), RESTARTED, recovered(4, 8, 0)];

    assert_last_violates(CommittedIsDurable, &[commit, lose_snapshot].concat());
}

#[test]
fn loss_of_durable_state_is_detected() {
    // Term 4, entry 9 and commit index 7 were durable. Each restart lacks one of them.
    let lost_term = recovered(3, 9, 7);
    let lost_entry = recovered(4, 8, 7);
    let lost_commit = recovered(4, 9, 6);

    for restart in [lost_term, lost_entry, lost_commit] {
        let reports = [HARD_STATE, persisted(1, 9), committed(1, 9, 4), RESTARTED, restart];
        assert_last_violates(CommittedIsDurable, &reports);
    }
}

#[test]
fn vote_must_not_change_across_a_restart() {
    let recovered_other_vote = (1, Fact::Recovered { term: 4, vote: 3, last_index: 9, commit: 7 });
    assert_last_violates(CommittedIsDurable, &[HARD_STATE, RESTARTED, recovered_other_vote]);

    let second_vote = (1, Fact::HardState { term: 4, vote: 3, commit: 7 });
    let reports = [HARD_STATE, persisted(1, 9), RESTARTED, recovered(4, 9, 7), second_vote];
    assert_last_violates(MonotonicState, &reports);
}

#[test]
fn injected_corruption_explains_the_loss_of_durable_state() {
    let corrupted = (1, Fact::Damaged);

    assert_accepted(&[HARD_STATE, persisted(1, 9), corrupted, RESTARTED, recovered(0, 0, 0)]);
}

#[test]
fn an_installed_state_is_durable_unless_it_was_corrupted() {
    let installed = (1, Fact::Installed { index: 20, term: 4 });
    let corrupted = (1, Fact::CheckpointsCorrupted);

    let snapshot_lost = [HARD_STATE, persisted(1, 7), installed, RESTARTED, recovered(4, 7, 7)];
    assert_last_violates(CommittedIsDurable, &snapshot_lost);

    assert_accepted(&[HARD_STATE, persisted(1, 7), corrupted, installed, recovered(4, 7, 7)]);

    // Corrupt checkpoints do not explain the loss of entries from the WAL.
    let entry_lost = [HARD_STATE, corrupted, installed, persisted(1, 20), recovered(4, 19, 7)];
    assert_last_violates(CommittedIsDurable, &entry_lost);
}

#[test]
fn commit_before_quorum_persistence_is_detected() {
    let on_one_disk = [persisted(0, 5), persisted(1, 4), persisted(2, 4), committed(0, 5, 1)];
    let on_two_disks = [persisted(0, 5), persisted(1, 5), persisted(2, 4), committed(0, 5, 1)];

    assert_last_violates(CommittedIsDurable, &on_one_disk);
    assert_accepted(&on_two_disks);
}

#[test]
fn a_commit_without_a_quorum_of_durable_images_is_detected() {
    let mut cluster = assert_accepted(&[committed(1, 5, 2)]);
    let present = DurableEntry::Holds { term: 2 };
    let other_term = DurableEntry::Holds { term: 3 };
    let missing = DurableEntry::EndsAt(4);

    cluster.accepts(Observation::Disks(&[present, missing, present]));
    cluster.rejects(CommittedIsDurable, Observation::Disks(&[present, other_term, missing]));
    // A disk that the simulator destroyed may have held the entry.
    cluster.accepts(Observation::Disks(&[present, DurableEntry::Destroyed, missing]));
}

#[test]
fn a_recorded_loss_counts_only_for_the_entries_that_it_covers() {
    let mut cluster = assert_accepted(&[committed(1, 5, 2)]);
    let mut accepts = |last_term, last_index| {
        let loss = DurableEntry::RecordedLoss { last_term, last_index };
        let images = [DurableEntry::Holds { term: 2 }, loss, DurableEntry::EndsAt(4)];
        cluster.oracle.observe(Observation::Disks(&images)).is_empty()
    };

    assert!(accepts(2, 5));
    assert!(accepts(3, 9));
    assert!(!accepts(2, 4));
    assert!(!accepts(1, 9));
}

#[test]
fn bootstrap_entry_must_be_durable_on_the_member_that_reported_it() {
    let mut cluster = assert_accepted(&[committed(1, 3, BOOTSTRAP_TERM)]);
    let present = DurableEntry::Holds { term: BOOTSTRAP_TERM };
    let empty = DurableEntry::EndsAt(0);

    // The other members may not have started yet.
    cluster.accepts(Observation::Disks(&[empty, present, empty]));
    cluster.rejects(CommittedIsDurable, Observation::Disks(&[present, empty, present]));
}

#[test]
fn members_change_one_at_a_time_and_removals_are_permanent() {
    // Members 0 to 2 are voters, and member 6 has been removed.
    let before = members(3, 0b111, 0, 1 << 6);
    let removal_forgotten = members(4, 0b101, 0, 0);
    let two_voters_changed = members(4, 0b1011, 0, 0b10);
    let four_voters_changed = members(4, 0b11100, 0, 1 << 6);

    for after in [removal_forgotten, two_voters_changed, four_voters_changed] {
        let reports = [applied(0, 1, 1), applied(0, 2, 1), applied(0, 3, 1), before, after];
        assert_last_violates(MembershipSafety, &reports);
    }
}

#[test]
fn members_must_agree_on_each_configuration() {
    let disagreement = (1, members(3, 0b111, 0, 0).1);

    assert_last_violates(MembershipSafety, &[members(3, 0b11, 0, 0b100), disagreement]);
}

#[test]
fn a_promotion_of_a_learner_that_is_far_behind_is_detected() {
    let added = members(9, 0b111, 0b1000, 0);
    let promoted = members(19, 0b1111, 0, 0);

    // The learner, member 3, needs 90% of the 18 entries before its promotion.
    assert_last_violates(MembershipSafety, &[added, persisted(3, 16), promoted]);
    assert_accepted(&[added, persisted(3, 17), promoted]);
}

#[test]
fn membership_change_requires_a_commit_in_the_current_term() {
    let commit_in_term_3 = committed(0, 5, 3);
    let change_in_term_4 = change_proposed(9, 4, 5);

    // The two reports may arrive in either order.
    assert_last_violates(MembershipSafety, &[commit_in_term_3, change_in_term_4]);
    assert_last_violates(MembershipSafety, &[change_in_term_4, commit_in_term_3]);
}

#[test]
fn premature_membership_change_is_detected() {
    let commit = committed(0, 5, 3);
    let first = change_proposed(9, 3, 5);
    let before_first_is_applied = change_proposed(10, 3, 8);
    let after_first_is_applied = change_proposed(10, 3, 9);

    assert_last_violates(MembershipSafety, &[commit, first, before_first_is_applied]);
    assert_accepted(&[commit, first, after_first_is_applied]);
}

#[test]
fn commit_requires_a_quorum_of_voters() {
    // There are five voters from entry 4 on, and member 5 is a learner whose copy does not count.
    let configurations = [members(3, 0b1111, 1 << 5, 0), members(4, 0b11111, 1 << 5, 0)];
    let commit = [persisted(0, 9), persisted(1, 9), persisted(5, 9), committed(0, 9, 1)];

    assert_last_violates(CommittedIsDurable, &[&configurations[..], &commit].concat());
}
