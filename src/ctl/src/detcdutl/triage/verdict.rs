//! `Verdict`: selects the disaster recovery procedure that preserves the most writes.

use super::report::{Condition, Report};
use std::cmp::Reverse;
use std::collections::BTreeSet;

#[derive(Debug, PartialEq)]
pub(super) enum Verdict<'a> {
    /// No directory contains any log entries.
    NothingLeft,
    /// Each directory may have writes that the others lack. Only the operator can choose.
    /// Holds the directories of each history.
    SeveralHistories(Vec<Vec<&'a Report>>),
    /// According to the logs, a quorum of voters has lost nothing, so a normal restart is enough.
    /// Holds the report of the member with the newest log.
    Restart(&'a Report),
    /// The latest entries are in directories with corrupt data files. Those lack an unknown number
    /// of keys, so they can't be ranked.
    CorruptData,
    /// Force a new cluster from this member, with the intact part of its log.
    ForceNewCluster(&'a Report),
    /// This directory has the most entries, but they can only be recovered by salvaging it into a
    /// backup.
    Salvage(&'a Report),
}

impl Verdict<'_> {
    /// Chooses the recovery. It prefers a normal restart, and otherwise keeps the most entries.
    pub(super) fn of(reports: &[Report]) -> Verdict<'_> {
        let histories = group_by_history(reports);
        if histories.len() > 1 {
            return Verdict::SeveralHistories(histories);
        }

        let newest = newest_intact(reports);
        if let Some(newest) = newest
            && has_complete_quorum(reports, newest)
        {
            return Verdict::Restart(newest);
        }

        // These directories have entries that forcing a new cluster would discard.
        let kept = newest.map(|report| report.intact).unwrap_or_default();
        let ahead: Vec<&Report> = reports.iter().filter(|report| report.readable > kept).collect();
        if ahead.iter().any(|report| report.has_corrupt_data_files) {
            return Verdict::CorruptData;
        }

        match ahead.into_iter().max_by_key(|report| report.readable_count) {
            Some(fullest) if fullest.readable_count > kept.index => Verdict::Salvage(fullest),
            Some(_) | None => newest.map_or(Verdict::NothingLeft, Verdict::ForceNewCluster),
        }
    }
}

/// The member with the newest intact log, among those that can start.
pub(super) fn newest_intact(reports: &[Report]) -> Option<&Report> {
    let startable = reports.iter().filter(|report| report.can_start());
    startable.max_by_key(|report| (report.intact, report.condition))
}

/// Sorts the directories into histories, each beginning with its longest log. A directory that ends
/// before a fork goes with the first history that continues it.
fn group_by_history(reports: &[Report]) -> Vec<Vec<&Report>> {
    let mut longest_first: Vec<&Report> = reports.iter().collect();
    longest_first.sort_by_key(|report| Reverse(report.history.index));

    let mut histories: Vec<Vec<&Report>> = Vec::new();
    for report in longest_first {
        let fits = |history: &&mut Vec<&Report>| !history.iter().any(|other| differ(report, other));
        match histories.iter_mut().find(fits) {
            Some(history) => history.push(report),
            None => histories.push(vec![report]),
        }
    }
    histories
}

/// Whether there is evidence that two directories hold different histories.
fn differ(one: &Report, other: &Report) -> bool {
    // Data from before stamps may not show a fork that a leader has proven. A member that halted
    // for it differs from one that kept running, but two halted members may agree.
    one.cluster_id != other.cluster_id
        || one.history.contradicts(&other.history)
        || (one.has_halted != other.has_halted && !one.history.is_same_as(&other.history))
}

/// Whether a majority of the voters that `newest` lists can restart without having lost entries.
fn has_complete_quorum(reports: &[Report], newest: &Report) -> bool {
    // Two copies of the same directory count as one voter.
    let complete: BTreeSet<u64> = reports
        .iter()
        .filter(|report| report.condition == Condition::Complete && !report.has_halted)
        .filter(|report| !report.is_set_aside())
        .map(|report| report.member_id)
        .collect();
    complete.intersection(&newest.voters).count() > newest.voters.len() / 2
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::detcdutl::triage::history::History;

    /// An intact member of a three-member cluster, with its whole log committed.
    fn member(member_id: u64, term: u64, index: u64) -> Report {
        Report {
            member_id,
            voters: [1, 2, 3].into(),
            intact: (term, index).into(),
            readable: (term, index).into(),
            readable_count: index,
            history: History { index, term, ..History::default() },
            ..Report::default()
        }
    }

    /// Member 2, which has lost entry 11 of 200.
    fn with_hole() -> Report {
        Report {
            readable: (2, 200).into(),
            readable_count: 199,
            condition: Condition::Damaged,
            ..member(2, 2, 10)
        }
    }

    #[test]
    fn quorum_can_restart_but_copies_of_one_member_count_once() {
        let quorum = [member(1, 2, 9), member(2, 2, 200)];
        assert_eq!(Verdict::of(&quorum), Verdict::Restart(&quorum[1]));

        let copies = [member(1, 2, 9), member(1, 2, 200)];
        assert_eq!(Verdict::of(&copies), Verdict::ForceNewCluster(&copies[1]));
    }

    #[test]
    fn higher_term_is_preferred_over_longer_uncommitted_log() {
        let deposed = Report {
            history: member(1, 2, 50).history,
            condition: Condition::Recovering,
            ..member(1, 2, 200)
        };
        let reports = [member(2, 3, 60), deposed];
        assert_eq!(Verdict::of(&reports), Verdict::ForceNewCluster(&reports[0]));
    }

    #[test]
    fn a_log_with_a_hole_is_salvaged_only_if_it_has_more_entries() {
        let lagging = [member(1, 2, 50), with_hole()];
        assert_eq!(Verdict::of(&lagging), Verdict::Salvage(&lagging[1]));

        let current = [member(1, 2, 199), with_hole()];
        assert_eq!(Verdict::of(&current), Verdict::ForceNewCluster(&current[0]));
    }

    #[test]
    fn removed_member_requires_salvage() {
        let reports = [member(1, 2, 50), member(4, 2, 200)];
        assert_eq!(Verdict::of(&reports), Verdict::Salvage(&reports[1]));
    }

    #[test]
    fn set_aside_copy_requires_salvage() {
        let reports = [Report { data_dir: "/m1/set-aside/member-1".into(), ..member(1, 2, 50) }];
        assert_eq!(Verdict::of(&reports), Verdict::Salvage(&reports[0]));
    }

    #[test]
    fn halted_members_with_the_same_history_are_ranked() {
        let halted = |id, index| Report { has_halted: true, ..member(id, 2, index) };
        let reports = [halted(1, 50), halted(2, 51)];
        assert_eq!(Verdict::of(&reports), Verdict::ForceNewCluster(&reports[1]));
    }

    #[test]
    fn newer_entries_with_corrupt_data_files_are_not_ranked_or_discarded() {
        let corrupt = |member_id| Report { member_id, has_corrupt_data_files: true, ..with_hole() };
        assert_eq!(Verdict::of(&[corrupt(1), corrupt(2)]), Verdict::CorruptData);
        assert_eq!(Verdict::of(&[corrupt(1), member(3, 2, 180)]), Verdict::CorruptData);

        let current = [corrupt(1), member(3, 2, 200)];
        assert_eq!(Verdict::of(&current), Verdict::ForceNewCluster(&current[1]));
    }

    #[test]
    fn different_histories_are_not_ranked() {
        let forced_while_lagging = member(2, 3, 12);
        let restored = Report { cluster_id: 7, ..member(2, 2, 300) };
        let halted = Report { has_halted: true, ..member(2, 2, 100) };
        for other in [forced_while_lagging, restored, halted] {
            let reports = [member(1, 2, 200), other];
            assert!(matches!(Verdict::of(&reports), Verdict::SeveralHistories(_)), "{reports:?}");
        }
    }

    #[test]
    fn stamps_separate_histories_with_the_same_terms() {
        let stamped = |id, index, stamp| {
            let mut report = member(id, 2, index);
            report.history.terms = vec![(1, 1, 0), (4, 2, stamp)];
            report
        };
        let reports = [stamped(1, 25, 7), stamped(2, 24, 7), stamped(3, 200, 8)];
        let [first, second, old] = &reports;

        let histories = vec![vec![old], vec![first, second]];
        assert_eq!(Verdict::of(&reports), Verdict::SeveralHistories(histories));
        assert_eq!(old.history.last_shared(&first.history), Some(3));

        // A member that has not met the other history's leader yet has not halted.
        let same = [Report { has_halted: true, ..stamped(1, 25, 7) }, stamped(2, 24, 7)];
        assert_eq!(Verdict::of(&same), Verdict::ForceNewCluster(&same[0]));
    }
}
