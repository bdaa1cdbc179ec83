//! The data of a timeline, ready to be shown as HTML (`page`) or as text (`render_text`).

use crate::service::InstanceLanes;
use serde::Serialize;

/// Microseconds since the timeline began.
pub type Micros = u64;

/// Shorter leaderless periods count as leadership transfers rather than outages.
pub(crate) const LEADER_TRANSFER_MAX: Micros = 10_000;

/// The logs of a cluster end at slightly different times, so this close to the end is the end.
pub(crate) const END_MARGIN: Micros = 2_000_000;

/// A failure's page initially shows at least this much time before the violation.
const FOCUS_MIN: Micros = 100_000;

/// A service's failure often shows long after its cause, such as a lease expiry or a missed event.
const SERVICE_FOCUS_MIN: Micros = 10_000_000;

/// A timeline, ready for display. Members, clients and watchers are identified by their positions
/// in these lists.
#[derive(Clone, Debug, Serialize)]
pub struct Timeline {
    pub(crate) title: String,
    pub(crate) facts: Vec<(String, String)>,
    pub(crate) end: Micros,
    /// The wall-clock start time, in microseconds since the Unix epoch. Set only for real clusters.
    pub wall_us: Option<u64>,
    /// Whether outages and leaderless periods may have been longer than they appear.
    pub(crate) is_lower_bound: bool,
    /// Why some of the input could not be read. If there is any, faults and outages may be missing.
    pub unread: Vec<String>,
    pub(crate) members: Vec<Lane>,
    /// Sorted periods, each with one leader or with none. They cover the whole timeline, except
    /// where etcd's logs show neither.
    pub leaderships: Vec<Leadership>,
    /// Sorted, disjoint periods when no member could serve writes.
    pub outages: Vec<Outage>,
    /// Sorted, disjoint periods when writes failed on some members, but the cluster could commit.
    pub(crate) degraded: Vec<Outage>,
    pub(crate) faults: Vec<FaultBand>,
    pub(crate) clients: Vec<String>,
    pub(crate) calls: Vec<CallBar>,
    pub(crate) watchers: Vec<String>,
    pub(crate) watches: Vec<WatchBar>,
    pub(crate) instances: Vec<InstanceLanes>,
    pub(crate) marks: Vec<Mark>,
    pub(crate) violation: Option<ViolationMarker>,
    /// The Raft messages to draw as arrows, sorted by send time. Only the simulator records them.
    pub messages: Vec<Arrow>,
    /// The period that the page shows initially. The default is the period that explains the
    /// violation, or else `None` for the whole run.
    pub focus: Option<(Micros, Micros)>,
}

/// A Raft message between two members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Arrow {
    /// The sender's position in the member list.
    pub from: usize,
    /// The receiver's position in the member list.
    pub to: usize,
    /// When the message was sent.
    pub sent: Micros,
    /// When it was received, or `None` if it never arrived.
    pub received: Option<Micros>,
    /// The message type, followed by its fields.
    pub text: String,
}

/// A member's state during one span of the timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum LaneState {
    Down,
    Starting,
    /// The lane belongs to a running process that is not a Raft member.
    Running,
    Follower,
    PreCandidate,
    Candidate,
    Leader,
    /// The member failed to start.
    StartFailed,
    /// Nothing is known about the member at this time.
    Unobserved,
}

/// A period in which a member's state, term and known leader did not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Span {
    pub(crate) from: Micros,
    pub(crate) to: Micros,
    pub(crate) state: LaneState,
    pub(crate) term: u64,
    pub(crate) leader: Option<usize>,
}

/// One member's row in the timeline.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Lane {
    pub(crate) name: String,
    pub(crate) spans: Vec<Span>,
    /// The commit and the applied index over time: time, commit, applied.
    pub(crate) index: Vec<(Micros, u64, u64)>,
    /// The member's reported durable index over time. Empty unless a log guarantee was violated.
    pub(crate) durable: Vec<(Micros, u64)>,
    /// The start and end time of each slow fsync.
    pub(crate) stalls: Vec<(Micros, Micros)>,
    pub(crate) pauses: Vec<(Micros, Micros)>,
}

/// A period with one leader, or with none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Leadership {
    /// Start time.
    pub from: Micros,
    /// End time.
    pub to: Micros,
    /// The leader, if there is one.
    pub member: Option<usize>,
    /// The leader's term.
    pub term: u64,
}

/// A period when no member could serve writes, or one of degraded service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Outage {
    /// Start time.
    pub from: Micros,
    /// End time.
    pub to: Micros,
    /// What was seen, such as `writes failed` or `some writes to m3 timed out`.
    pub(crate) symptom: String,
    /// The explanation to append to `symptom`, such as `, because there was no leader`. May be
    /// empty.
    pub(crate) explanation: String,
    /// Whether only a minority of members observed the outage, in which case the others may still
    /// have been serving clients.
    pub is_partial: bool,
}

/// A fault and its duration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct FaultBand {
    pub(crate) from: Micros,
    pub(crate) to: Micros,
    pub(crate) class: String,
    pub(crate) description: String,
    pub(crate) evidence: Option<String>,
    /// Whether the fault may have continued after `to`.
    pub(crate) is_unresolved: bool,
    pub(crate) members: Vec<usize>,
}

impl FaultBand {
    /// Returns the description followed by the evidence.
    pub(crate) fn text(&self) -> String {
        match &self.evidence {
            Some(evidence) => format!("{}: {evidence}", self.description),
            None => self.description.clone(),
        }
    }
}

/// A client request.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct CallBar {
    pub(crate) client: usize,
    pub(crate) member: usize,
    pub(crate) from: Micros,
    pub(crate) to: Micros,
    pub(crate) outcome: &'static str,
    /// The page shows the error as part of `description`.
    #[serde(skip)]
    pub(crate) error: Option<String>,
    pub(crate) description: String,
}

/// A watch stream and its lifetime.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct WatchBar {
    pub(crate) watcher: usize,
    pub(crate) member: usize,
    pub(crate) from: Micros,
    pub(crate) to: Micros,
    /// The arrival time and event count of each message.
    pub(crate) deliveries: Vec<(Micros, usize)>,
    pub(crate) description: String,
}

/// The category of an annotation (`Mark`). The HTML page can filter by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum MarkKind {
    Election,
    Process,
    Crash,
    Disk,
    Fault,
    Snapshot,
    /// Connections between members.
    Links,
    /// A note from a scenario's script.
    Note,
    Other,
}

/// An annotation at a point in time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Mark {
    pub(crate) at: Micros,
    pub(crate) member: Option<usize>,
    pub(crate) kind: MarkKind,
    pub(crate) description: String,
}

/// The first guarantee that was broken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ViolationMarker {
    pub(crate) at: Micros,
    pub(crate) guarantee: String,
    pub(crate) description: String,
}

impl Timeline {
    /// Formats the duration of an outage or a leaderless period.
    pub(crate) fn downtime_text(&self, micros: Micros) -> String {
        let bound = if self.is_lower_bound { "at least " } else { "" };
        format!("{bound}{}", format_duration(micros))
    }

    /// The start and end of each period without a leader that came after the first election and
    /// lasted at least `duration_min`. etcd's logs may begin long after that election.
    pub(crate) fn leaderless(&self, duration_min: Micros) -> Vec<(Micros, Micros)> {
        self.leaderships
            .iter()
            .skip_while(|period| period.member.is_none() && !self.is_lower_bound)
            .filter(|period| period.member.is_none() && period.to - period.from >= duration_min)
            .map(|period| (period.from, period.to))
            .collect()
    }

    /// The start and end of the longest period without a leader, after the first election.
    pub fn longest_gap(&self) -> Option<(Micros, Micros)> {
        self.leaderless(LEADER_TRANSFER_MAX).into_iter().max_by_key(|(from, to)| to - from)
    }

    /// Whether the observations at time `at` cover only a minority of members, in which case the
    /// others may have had a leader.
    pub(crate) fn is_partial_at(&self, at: Micros) -> bool {
        self.outages.iter().any(|one| one.is_partial && (one.from..one.to).contains(&at))
    }

    /// The period that explains the violation, if there is one. It covers the failed request, the
    /// requests that were still pending, and the start of the last fault. For a user's service it
    /// covers all faults, because shrinking has dropped those that do not matter.
    pub(crate) fn failure_period(&self) -> Option<(Micros, Micros)> {
        let at = self.violation.as_ref()?.at;

        // A wrong response is dated by the start of its request, and a failed assertion follows
        // the request that it is about.
        let wrong = self.calls.iter().find(|call| call.from == at);
        let latest = self.calls.iter().filter(|call| call.to <= at).max_by_key(|call| call.to);
        let to = wrong.map_or(at, |call| call.to);

        let pending = self.calls.iter().filter(|call| call.outcome == "pending");
        let starts = pending.chain(wrong.or(latest)).map(|call| call.from);
        let last_fault =
            self.faults.iter().map(|fault| fault.from).filter(|from| *from <= to).max();
        let mut from = starts.chain(last_fault).fold(at.saturating_sub(FOCUS_MIN), Micros::min);
        if !self.instances.is_empty() {
            let faults = self.faults.iter().map(|fault| fault.from);
            from = faults.fold(from.min(at.saturating_sub(SERVICE_FOCUS_MIN)), Micros::min);
        }

        let margin = (to - from) / 20;
        Some((from.saturating_sub(margin), to + margin))
    }

    /// The longest of the `outages`.
    pub fn longest_outage(&self) -> Option<&Outage> {
        self.outages.iter().max_by_key(|outage| outage.to - outage.from)
    }

    /// Returns the total duration of all `outages`.
    pub fn outage_time(&self) -> Micros {
        self.outages.iter().map(|outage| outage.to - outage.from).sum()
    }
}

/// A number with its noun, such as `1 call` or `2 calls`.
pub(crate) fn pluralize(count: u64, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{count} {noun}{plural}")
}

/// Formats a duration in a suitable unit, such as `250 ms` or `2 min 5 s`.
pub fn format_duration(micros: Micros) -> String {
    match micros {
        0..1_000 => format!("{micros} us"),
        1_000..1_000_000 => format!("{} ms", micros / 1_000),
        1_000_000..120_000_000 => {
            format!("{}.{:02} s", micros / 1_000_000, micros / 10_000 % 100)
        }
        120_000_000..7_200_000_000 => {
            format!("{} min {} s", micros / 60_000_000, micros / 1_000_000 % 60)
        }
        _ => format!("{} h {} min", micros / 3_600_000_000, micros / 60_000_000 % 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builder::build_timeline;
    use crate::record::{
        Call, CallOutcome, EventKind, GuaranteeViolation, Nanos, Record, TimedEvent,
    };

    const SECOND: Nanos = 1_000_000_000;

    /// The initial view of a run with one fault and one request, which fails at 30 s.
    fn focus(fault_secs: u64, request_secs: u64) -> Option<(Micros, Micros)> {
        build_timeline(&failure(fault_secs, request_secs)).focus
    }

    fn failure(fault_secs: u64, request_secs: u64) -> Record {
        let description = String::new();
        let kind =
            EventKind::Fault { number: 0, class: "", description, evidence: None, members: vec![] };
        let call = Call {
            client: "script".into(),
            member: 0,
            called_at: request_secs * SECOND,
            returned_at: 30 * SECOND,
            outcome: CallOutcome::Succeeded,
            error: None,
            is_write: false,
            description: String::new(),
        };
        let violation = GuaranteeViolation {
            guarantee: "Assertion".into(),
            at: Some(30 * SECOND),
            text: String::new(),
            is_about_logs: false,
        };
        Record {
            events: vec![TimedEvent { at: fault_secs * SECOND, member: None, kind }],
            calls: vec![call],
            violation: Some(violation),
            end: 30 * SECOND,
            ..Record::default()
        }
    }

    #[test]
    fn failure_period_of_a_service_begins_at_the_first_fault() {
        let mut record = failure(10, 29);
        record.events.extend(failure(28, 29).events);
        record
            .events
            .insert(1, TimedEvent { at: SECOND * 11, member: None, kind: EventKind::Healed });
        let name = "alice".into();
        record.instances.push(InstanceLanes { name, process: vec![], leases: vec![], log: vec![] });

        assert_eq!(build_timeline(&record).focus, Some((9_000_000, 31_000_000)));
    }

    #[test]
    fn failure_period_covers_the_failed_request_and_the_last_fault() {
        // The earlier of the two starts at 10 s, and the view has a 5% margin on both sides.
        let expected = Some((9_000_000, 31_000_000));
        assert_eq!(focus(10, 25), expected);
        assert_eq!(focus(25, 10), expected);
    }

    #[test]
    fn durations_use_a_suitable_unit() {
        let lengths = [999, 250_000, 6_700_000, 119_990_000, 125_000_000, 40_000_000_000];
        let texts = lengths.map(format_duration);
        assert_eq!(texts, ["999 us", "250 ms", "6.70 s", "119.99 s", "2 min 5 s", "11 h 6 min"]);
    }
}
