//! Determines which outages the findings and the members' own logs prove.
//!
//! A period in which no log shows a leader is not an outage, because a healthy member logs almost
//! nothing, and its log may be missing.

use super::fact::LogEvent;
use super::finding::{Fault, Finding, periods_of};
use super::member::Member;
use super::rules::ELECTION_TIMEOUTS_MAX;
use crate::diagnosis::{CauseKind, Diagnosis};
use crate::periods::{Period, Periods, before, length_us};
use crate::record::{CommitStall, StallReason};
use crate::timeline::Leadership;
use detcd_env::recorder::RoleName;

/// The evidence for outages. All periods are in wall-clock time.
pub(super) struct Downtime<'a> {
    pub(super) members: &'a [Member],
    pub(super) findings: &'a [Finding],
    pub(super) diagnosis: &'a Diagnosis,
    /// What the members' lanes show, including the periods when none is known to lead.
    pub(super) leaderships: &'a [Leadership],
    pub(super) knows_voters: bool,
    pub(super) election_us: u64,
}

impl Downtime<'_> {
    /// When the cluster had no leader: too many members had none or did not run, or they elected
    /// one just then.
    pub(super) fn leaderless(&self) -> Periods {
        let voters = &self.diagnosis.member_list.voters;
        let mut changes = Vec::new();
        let known_voters = if self.knows_voters { &voters[..] } else { &[] };
        for &voter in known_voters {
            let stopped = self.findings.iter().filter(|finding| {
                let kinds = [CauseKind::Down, CauseKind::Paused];
                kinds.iter().any(|kind| finding.fault == Fault::Member(*kind, voter))
            });
            let stopped = Periods::of(stopped.map(|finding| finding.period.clone()));
            for period in self.members[voter].leaderless().union(&stopped).iter() {
                changes.extend([(period.start, 1), (period.end, -1)]);
            }
        }
        changes.sort_unstable();

        let mut proven = Vec::new();
        let mut left = voters.len() as i64;
        for pair in changes.windows(2) {
            left -= pair[0].1;
            if left <= voters.len() as i64 / 2 {
                proven.push(pair[0].0..pair[1].0);
            }
        }
        let facts = self.members.iter().flat_map(Member::facts);
        let elections = facts
            .filter(|fact| matches!(fact.event, LogEvent::Role { role: RoleName::Leader, .. }));
        proven.extend(elections.map(|fact| before(fact.at, 1)));
        let proven = Periods::of(proven);

        let mut periods = Vec::new();
        for (position, (leader, gap)) in self.periods().enumerate() {
            let within = proven.intersection(&Periods::one(&gap));
            let (None, Some(first)) = (leader, within.iter().next()) else { continue };

            // Followers notice the loss of their leader up to two election timeouts late.
            if position > 0 && first.start <= gap.start + 2 * self.election_us {
                periods.push(gap.start..first.start);
            }
            // The first election of a new cluster is no outage.
            if position > 0 || length_us(&first) >= ELECTION_TIMEOUTS_MAX * self.election_us {
                periods.extend(within.iter());
            }
        }
        Periods::of(periods)
    }

    /// The periods when writes could not commit, besides those without a leader.
    pub(super) fn stalls(&self, leaderless: &Periods) -> Vec<CommitStall> {
        let mut stalls = self.diagnosis.lost_quorums.clone();
        let lost = Periods::of(stalls.iter().map(|one| one.period.clone()));
        for finding in self.findings {
            if let Fault::Alarm(name) = &finding.fault {
                let reason = StallReason::Alarm(name.clone());
                stalls.push(CommitStall { period: finding.period.clone(), reason });
            }
            stalls.extend(self.blocked_leader(finding).filter(|one| !lost.overlaps(&one.period)));
        }

        // The election that ends another outage needs no explanation.
        let explained = Periods::of(stalls.iter().map(|one| one.period.clone()));
        for period in self.election_timeouts().iter() {
            if !explained.overlaps(&before(period.end, 2 * self.election_us))
                && !leaderless.covers(&before(period.end, self.election_us / 2))
            {
                let reasons = vec!["a majority lost contact with the leader".to_string()];
                stalls.push(CommitStall { period, reason: StallReason::NoQuorum(reasons) });
            }
        }

        // A member without a leader shows only its own clients' outage, unless another had one.
        let mut known = Periods::of(stalls.iter().map(|one| one.period.clone())).union(leaderless);
        for (position, member) in self.members.iter().enumerate() {
            let faults = periods_of(self.findings, position);
            known = known.union(&member.running().without(&member.leaderless()).without(&faults));
        }
        for finding in self.findings {
            let Fault::NoLeader(member) = finding.fault else { continue };
            for period in Periods::one(&finding.period).without(&known).iter() {
                if length_us(&period) >= ELECTION_TIMEOUTS_MAX * self.election_us {
                    let reason = StallReason::NoVisibleMajority(vec![member]);
                    stalls.push(CommitStall { period, reason });
                }
            }
        }
        stalls
    }

    /// Members ignore pre-votes until they have been without heartbeats for an election timeout, so
    /// nothing committed for that long before a pre-vote replaced a leader.
    fn election_timeouts(&self) -> Periods {
        let mut periods = Vec::new();
        for process in self.members.iter().flat_map(|member| &member.processes) {
            let mut has_lost_leader = false;
            let mut has_pre_vote = false;
            for fact in &process.facts {
                match fact.event {
                    LogEvent::Leader { new, .. } => has_lost_leader = new.is_none(),
                    LogEvent::Role { role: RoleName::PreCandidate, .. } => has_pre_vote = true,
                    LogEvent::Role { role: RoleName::Follower, .. } => has_pre_vote = false,
                    LogEvent::Role { role: RoleName::Leader, .. }
                        if has_lost_leader && has_pre_vote =>
                    {
                        periods.push(before(fact.at, self.election_us));
                    }
                    _ => {}
                }
            }
        }
        Periods::of(periods)
    }

    /// A leader that is paused or waits for its disk commits nothing until it is replaced.
    fn blocked_leader(&self, finding: &Finding) -> Option<CommitStall> {
        let Fault::Member(kind, member) = finding.fault else { return None };
        let state = match kind {
            CauseKind::Paused => "is paused",
            CauseKind::LongSync | CauseKind::DiskSlow { .. } => "waits for its disk",
            _ => return None,
        };
        let from = finding.period.start;
        let (_, leadership) = self
            .periods()
            .find(|(leader, period)| *leader == Some(member) && period.contains(&from))?;

        // If the election is not logged, the followers waited at least one timeout for it.
        let is_replaced = leadership.end <= from + ELECTION_TIMEOUTS_MAX * self.election_us
            && leadership.end < self.diagnosis.end;
        if !is_replaced && kind != CauseKind::Paused {
            return None;
        }
        let to = if is_replaced { leadership.end } else { from + self.election_us };
        let reason = format!("the leader {} {state}", self.members[member].name);
        Some(CommitStall {
            period: from..to.min(finding.period.end),
            reason: StallReason::NoQuorum(vec![reason]),
        })
    }

    /// Each leadership, or gap between two, with its leader.
    fn periods(&self) -> impl Iterator<Item = (Option<usize>, Period)> {
        let start = self.diagnosis.start;
        self.leaderships.iter().map(move |one| (one.member, start + one.from..start + one.to))
    }
}
