//! Determines when one member, the observer, had no contact with a peer.

use super::fact::{Fact, LogEvent, MemberId};
use super::member::{CAMPAIGN_US, Member, Process};
use crate::periods::{Period, Periods, SECOND};
use crate::recording::WallMicros;

/// etcd's default `--raft-read-timeout`, after which it reports a silent connection.
pub const DETECTION_US: u64 = 5 * SECOND;
/// A shorter loss of contact is normal during an election or a reconnection.
pub(super) const FAULT_MIN_US: u64 = SECOND;
/// The tolerated difference between the clocks of two members.
pub(super) const SKEW_MAX_US: u64 = SECOND / 2;
/// A peer is seen this soon after the last unanswered campaign has ended.
const RECOVERY_US: u64 = 3 * SECOND;
/// The prober confirms a lasting failure within this time, because it reports every 30 s.
const CONFIRMATION_US: u64 = 40 * SECOND;
/// The prober then repeats its report every 5 s, and may report an old result for this long.
const PROBE_US: u64 = 10 * SECOND;

/// The observer's view of one peer.
#[derive(Default)]
pub(super) struct Contact<'a> {
    /// The observer's transport or prober could not reach the peer.
    pub(super) failed: Periods,
    /// The parts of `failed` with a closed or refused connection, rather than only timeouts.
    pub(super) closed: Periods,
    /// The parts of `failed` in which the peer responded, but one side rejected the other.
    pub(super) rejected: Periods,
    /// The observer campaigned, and neither log shows that its request arrived. This is the only
    /// sign of a partition in some 3.5 releases, whose connections do not time out.
    pub(super) unanswered: Periods,
    /// The lines behind these periods, oldest first.
    symptoms: Vec<&'a Fact>,
    /// The lines that show a message from the peer, oldest first.
    arrivals: Vec<&'a Fact>,
}

/// Consecutive reports that the peer is unreachable.
struct Failure<'a> {
    reports: Vec<&'a Fact>,
    /// Until when the last report holds, unless the peer is seen first.
    valid_until: WallMicros,
    /// Whether the transport has given up on the peer, and will therefore log its return.
    is_inactive: bool,
}

impl<'a> Contact<'a> {
    pub(super) fn of(observer: &'a Member, peer: &Member) -> Contact<'a> {
        let mut contact = Contact::default();
        let Some(id) = peer.id.filter(|id| Some(*id) != observer.id) else { return contact };

        contact.arrivals.extend(observer.facts().filter(|fact| is_from(&fact.event, id)));
        let mut failures = Vec::new();
        for process in &observer.processes {
            failures.extend(transport_failures(process, id, observer.has_info));
        }
        let having = |is_wanted: fn(&str) -> bool| {
            let chosen = failures.iter().filter(|(_, reports)| {
                reports.iter().any(|report| error(report).is_some_and(is_wanted))
            });
            Periods::of(chosen.map(|(period, _)| period.clone()))
        };
        contact.failed = having(|_| true);
        contact.closed = having(is_closure);
        contact.rejected = having(is_rejection);
        contact.symptoms.extend(failures.into_iter().flat_map(|(_, reports)| reports));

        let campaigns = unanswered_campaigns(observer, peer, id);
        contact.unanswered = Periods::of(campaigns.iter().map(|(fact, end)| fact.at..*end))
            .merge_within(FAULT_MIN_US);
        contact.symptoms.extend(campaigns.into_iter().map(|(fact, _)| fact));
        contact.symptoms.sort_by_key(|fact| fact.at);
        contact
    }

    /// The lines that show the loss of contact in `period`. The first may precede it.
    pub(super) fn symptoms(&self, period: &Period) -> &[&'a Fact] {
        if !self.failed.overlaps(period) && !self.unanswered.overlaps(period) {
            return &[];
        }
        let first = self.symptoms.partition_point(|fact| fact.at <= period.start);
        let end = self.symptoms.partition_point(|fact| fact.at <= period.end);
        let is_ongoing = |periods: &Periods| periods.overlaps(&(period.start..period.start + 1));
        let earlier = usize::from(is_ongoing(&self.failed) || is_ongoing(&self.unanswered));
        &self.symptoms[first.saturating_sub(earlier)..end]
    }

    /// The line that shows the peer's return at the end of `period`, if there is one.
    pub(super) fn recovery(&self, period: &Period) -> Option<&'a Fact> {
        let earliest = period.end.saturating_sub(FAULT_MIN_US).max(period.start + SKEW_MAX_US);
        let next = self.arrivals.get(self.arrivals.partition_point(|fact| fact.at < earliest))?;

        // The period may end with a log or with another link, while this loss of contact lasts.
        let between = period.end + FAULT_MIN_US..next.at;
        let has_lasted = !between.is_empty()
            && (self.failed.overlaps(&between) || self.unanswered.overlaps(&between));
        (next.at <= period.end + RECOVERY_US && !has_lasted).then_some(*next)
    }
}

/// etcd's description of a failed connection.
pub(super) fn error(fact: &Fact) -> Option<&str> {
    match &fact.event {
        LogEvent::PeerInactive { error, .. }
        | LogEvent::ProbeFailed { error, .. }
        | LogEvent::HandshakeFailed { error } => Some(error),
        _ => None,
    }
}

fn is_closure(error: &str) -> bool {
    let signs = ["EOF", "connection refused", "connection reset", "failed to find local"];
    signs.iter().any(|sign| error.contains(sign))
}

pub(super) fn is_rejection(error: &str) -> bool {
    ["x509: ", "tls: ", "cluster ID mismatch"].iter().any(|sign| error.contains(sign))
}

/// Whether the event shows that a message from `peer` arrived.
fn is_from(event: &LogEvent, peer: MemberId) -> bool {
    match event {
        LogEvent::PeerActive(id)
        | LogEvent::VoteMessage(id)
        | LogEvent::Leader { new: Some(id), .. } => *id == peer,
        _ => false,
    }
}

/// The periods when a process could not reach a peer, each with its reports.
fn transport_failures(
    process: &Process,
    id: MemberId,
    logs_recovery: bool,
) -> Vec<(Period, Vec<&Fact>)> {
    let mut failures = Vec::new();
    let mut open: Option<Failure<'_>> = None;
    let mut stale_until = 0;
    for fact in &process.facts {
        if let Some(failure) = open.take_if(|failure| fact.at > failure.valid_until) {
            failures.push(failure.end(None));
        }

        let (is_inactive, valid_us) = match fact.event {
            // The observer itself closed the connection, at shutdown or after the peer's removal.
            LogEvent::PeerInactive { ref error, .. } if error.contains("context canceled") => {
                continue;
            }
            LogEvent::PeerInactive { peer, .. } if peer == id => (logs_recovery, CONFIRMATION_US),
            LogEvent::ProbeFailed { peer, .. } if peer == id => (false, PROBE_US),
            ref event if is_from(event, id) => {
                failures.extend(open.take().map(|failure| failure.end(Some(fact.at))));
                stale_until = fact.at + PROBE_US;
                continue;
            }
            _ => continue,
        };
        if open.is_some() || is_inactive || fact.at >= stale_until {
            let failure =
                open.get_or_insert(Failure { reports: Vec::new(), valid_until: 0, is_inactive });
            failure.reports.push(fact);
            failure.valid_until = fact.at + valid_us;
            failure.is_inactive |= is_inactive;
        }
    }

    if let Some(failure) = open {
        let end = process.logged.end;
        let is_current = failure.is_inactive && end <= failure.valid_until;
        failures.push(failure.end(is_current.then_some(end)));
    }
    failures
}

impl<'a> Failure<'a> {
    /// Ends the failure at a time, or else with its last report.
    fn end(self, at: Option<WallMicros>) -> (Period, Vec<&'a Fact>) {
        let last = self.reports[self.reports.len() - 1].at;
        (self.reports[0].at..at.unwrap_or(last).max(last + 1), self.reports)
    }
}

/// The vote requests that neither log shows arriving, each with the end of its campaign.
fn unanswered_campaigns<'a>(
    observer: &'a Member,
    peer: &Member,
    id: MemberId,
) -> Vec<(&'a Fact, WallMicros)> {
    let mut campaigns = Vec::new();
    for process in &observer.processes {
        let mut request = None;
        for fact in &process.facts {
            match fact.event {
                LogEvent::VoteRequested(peer) if peer == id => request = Some(fact),
                LogEvent::Role { .. } => campaigns.extend(request.take().map(|one| (one, fact.at))),
                _ => {}
            }
        }
        campaigns.extend(request.map(|one| (one, process.logged.end + 1)));
    }
    campaigns.retain(|(request, end)| *end <= request.at + CAMPAIGN_US);

    let from_observer = observer.id.map(LogEvent::VoteMessage);
    let received = peer.facts().filter(|fact| Some(&fact.event) == from_observer.as_ref());
    let answers = observer.facts().filter(|fact| fact.event == LogEvent::VoteMessage(id));
    let mut arrivals = Vec::from_iter(received.chain(answers).map(|fact| fact.at));
    arrivals.sort_unstable();

    campaigns.retain(|(request, end)| {
        let next = arrivals.partition_point(|at| at + SKEW_MAX_US < request.at);
        arrivals.get(next).is_none_or(|at| *at >= end + SKEW_MAX_US)
    });
    campaigns
}
