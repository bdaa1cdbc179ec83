//! Detects failed, slow and unreliable links. A link is blamed only while both ends were running.
//!
//! Links have no direction here: TCP stops in both directions if packets are lost in one.

use super::cause::{Cause, CauseKind};
use super::evidence::{Evidence, LINE_GAP_US};
use super::rejection;
use crate::periods::{Period, Periods, SECOND, before, length_us, overlap};
use crate::timeline::{format_duration, pluralize};
use detcd_env::flight::line::LineKind;
use std::collections::BTreeSet;

/// Threshold for a slow round trip, matching etcd's alert.
const SLOW_ROUND_TRIP_US: u64 = 150_000;
/// Slow round trips separated by less than this interval are treated as a single fault. Followers
/// measure the round-trip time only every few seconds.
const SLOW_GAP_US: u64 = 4 * SECOND;
/// Links that fail and heal within this time of each other belong to one fault.
const SAME_FAULT_US: u64 = 3 * SECOND;
/// A short burst of packet loss can stall a link for nearly this long.
const PARTITION_MIN_US: u64 = 4 * SECOND;
/// Heavy packet loss can stall a link this long because of TCP's exponential backoff. This is also
/// the longest quiet interval within one such fault.
const LOSS_GAP_US: u64 = 15 * SECOND;

/// The faults of the network.
#[derive(Default)]
pub(super) struct NetworkFaults {
    pub(super) causes: Vec<Cause>,
    /// The link failures and delays that were merged into a cause of the kind `UnreliableLinks`.
    pub(super) unreliable_parts: Vec<Cause>,
}

/// Returns the network faults. `others` holds the member faults that were already diagnosed.
pub(super) fn faults(evidence: &Evidence, others: &[Cause]) -> NetworkFaults {
    let count = evidence.members.len();
    let alive: Vec<Periods> = (0..count).map(|member| alive(evidence, member, others)).collect();

    let mut links = Vec::new();
    for one in 0..count {
        for other in one + 1..count {
            links.push(Link::new(evidence, (one, other), alive[one].intersection(&alive[other])));
        }
    }

    let mut delays = delays(&links, evidence);
    let mut link_failures: Vec<Cause> = links.iter().flat_map(Link::link_failures).collect();
    let all_failures = link_failures.clone();
    for failure in &mut link_failures {
        rejection::explain_link_failure(evidence, failure);

        let is_doubtful = may_be_lossy(failure, &all_failures, &delays, &links, evidence);
        let certain_us = if is_doubtful { LOSS_GAP_US } else { PARTITION_MIN_US };
        if failure.kind == CauseKind::Partition && failure.to - failure.from < certain_us {
            failure.kind = CauseKind::Silence;
        }
    }

    let mut faults = take_unreliable_links(&mut link_failures, &mut delays, evidence);
    for failure in link_failures {
        add_to_same_fault(&mut faults.causes, failure, evidence);
    }
    faults.causes.extend(delays);
    faults
}

/// Whether packet loss can explain a link's `failure`, although it is more than a short silence.
fn may_be_lossy(
    failure: &Cause,
    all_failures: &[Cause],
    delays: &[Cause],
    links: &[Link],
    evidence: &Evidence,
) -> bool {
    let period = failure.from..failure.to;
    let is_concurrent = |other: &&Cause| overlap(&(other.from..other.to), &period);
    let meanwhile = all_failures.iter().filter(is_concurrent);
    let is_amid_delays = delays.iter().any(|delay| is_concurrent(&delay));
    if is_amid_delays || are_staggered(meanwhile.clone()) {
        return true;
    }

    // Only a link that works can show the slow round trips that reveal packet loss.
    let is_only_link = links.iter().filter(|link| link.alive.overlaps(&period)).count() == 1;
    let has_working_link = links
        .iter()
        .any(|link| link.working().intersection(&Periods::one(&period)).total_us() >= SECOND);

    // The links of one partition recover together.
    let last_end = meanwhile.map(|other| other.to).max().unwrap_or(failure.to);
    let recovers_early = last_end > failure.to + SAME_FAULT_US
        || (last_end >= evidence.end && failure.to < evidence.end);
    is_only_link || (recovers_early && !has_working_link)
}

/// Whether one link fails after another has recovered, as with packet loss. In a partition, all
/// affected links fail at the same time.
fn are_staggered<'a>(failures: impl Iterator<Item = &'a Cause> + Clone) -> bool {
    let first_end = failures.clone().map(|failure| failure.to).min();
    first_end < failures.map(|failure| failure.from).max()
}

/// Merges slow round trips and the brief link failures among them into one cause. With a third of
/// packets lost, different links stall for a few seconds at different times.
fn take_unreliable_links(
    link_failures: &mut Vec<Cause>,
    delays: &mut Vec<Cause>,
    evidence: &Evidence,
) -> NetworkFaults {
    let is_short = |failure: &Cause| {
        failure.kind != CauseKind::Rejected && failure.to - failure.from < LOSS_GAP_US
    };
    let symptoms = link_failures.iter().filter(|failure| is_short(failure)).chain(delays.iter());
    let episodes =
        Periods::of(symptoms.map(|cause| cause.from..cause.to)).merge_within(LOSS_GAP_US);

    let mut faults = NetworkFaults::default();
    for mut period in episodes.iter() {
        let episode = period.clone();
        let is_within = |cause: &Cause| overlap(&(cause.from..cause.to), &episode);
        let is_part = |failure: &Cause| is_short(failure) && is_within(failure);

        let failures = link_failures.iter().filter(|failure| is_part(failure));
        if !are_staggered(failures) || !delays.iter().any(is_within) {
            continue;
        }

        let mut parts: Vec<Cause> =
            link_failures.extract_if(.., |failure| is_part(failure)).collect();
        let silences = pluralize(parts.len() as u64, "time");
        parts.extend(delays.extract_if(.., |delay| is_within(delay)));
        let links: BTreeSet<_> = parts.iter().flat_map(|part| part.links.clone()).collect();
        faults.unreliable_parts.extend(parts);

        if period.end + SLOW_GAP_US >= evidence.end {
            period.end = evidence.end;
        }
        let symptom = format!("round trips are slow, and a link has fallen silent {silences}");
        faults.causes.push(Cause::of_links(
            CauseKind::UnreliableLinks,
            Vec::from_iter(links),
            period,
            symptom,
        ));
    }
    faults
}

/// Returns the periods of repeated slow round trips, with the affected links.
fn delays(links: &[Link], evidence: &Evidence) -> Vec<Cause> {
    let trips: Vec<Vec<Period>> = links.iter().map(Link::slow_round_trips).collect();
    let mut causes = Vec::new();
    for mut period in Periods::of(trips.concat()).merge_within(SLOW_GAP_US).iter() {
        let mut ends = Vec::new();
        let mut lengths = Vec::new();
        let mut is_repeated = false;
        for (link, trips) in links.iter().zip(&trips) {
            let own: Vec<u64> =
                trips.iter().filter(|trip| overlap(trip, &period)).map(length_us).collect();
            if !own.is_empty() {
                ends.push(link.ends);
            }
            // A single latency spike can produce two slow samples, one at each end of the link, so
            // require more than two.
            is_repeated |= own.len() > 2;
            lengths.extend(own);
        }
        if !is_repeated {
            continue;
        }

        if period.end + SLOW_GAP_US >= evidence.end {
            period.end = evidence.end;
        }
        let round_trip_us = lengths.iter().sum::<u64>() / lengths.len() as u64;
        let symptom = format!("round trips take about {}", format_duration(round_trip_us));
        causes.push(Cause::of_links(CauseKind::SlowLinks { round_trip_us }, ends, period, symptom));
    }
    causes
}

/// Returns when a member is known to have been running, from its own recording or a peer's.
fn alive(evidence: &Evidence, position: usize, causes: &[Cause]) -> Periods {
    let member = &evidence.members[position];
    let absences =
        causes.iter().filter(|cause| cause.kind.is_absence() && cause.members == [position]);
    let absent = Periods::of(absences.map(|cause| cause.from..cause.to));
    member.running.union(&member.contact_periods).without(&absent).without(&member.paused)
}

fn add_to_same_fault(causes: &mut Vec<Cause>, cause: Cause, evidence: &Evidence) {
    let same = causes.iter_mut().find(|known| {
        known.kind == cause.kind
            && overlap(&(known.from..known.to), &(cause.from..cause.to))
            && known.from.abs_diff(cause.from) <= SAME_FAULT_US
            && known.to.abs_diff(cause.to) <= SAME_FAULT_US
            && (known.to >= evidence.end) == (cause.to >= evidence.end)
            && !known.links.contains(&cause.links[0])
    });
    match same {
        Some(known) => known.absorb(cause),
        None => causes.push(cause),
    }
}

struct Link<'a> {
    evidence: &'a Evidence<'a>,
    ends: (usize, usize),
    /// Periods when both ends were running.
    alive: Periods,
    /// Periods when one end received nothing from the other, for any reason.
    silent: Periods,
}

impl<'a> Link<'a> {
    fn new(evidence: &'a Evidence, ends: (usize, usize), alive: Periods) -> Link<'a> {
        let mut silent = Vec::new();
        for (observer, peer) in [ends, (ends.1, ends.0)] {
            let silences = evidence.members[peer].silences.iter();
            let own = silences.filter(|silence| silence.observer == observer);
            silent.extend(own.map(|silence| silence.period.clone()));
        }
        Link { evidence, ends, alive, silent: Periods::of(silent) }
    }

    /// Returns the periods when both ends were running and received each other's messages.
    fn working(&self) -> Periods {
        self.alive.without(&self.silent)
    }

    fn link_failures(&self) -> Vec<Cause> {
        let election_us = self.evidence.election_us;
        // A silence of this length cannot be explained by a reconnect, or by a process pause that
        // was too short to detect.
        let certain_us = election_us + election_us.max(LINE_GAP_US);

        let mut causes: Vec<Cause> = Vec::new();
        for period in self.silent.intersection(&self.alive).iter() {
            if length_us(&period) < self.evidence.silence_min_us() {
                continue;
            }

            if let Some(last) = causes.last_mut()
                && last.kind == CauseKind::Partition
                && self.is_absence(&(last.to..period.start))
            {
                // Treat this as the same partition, even though one endpoint restarted or was
                // paused partway through.
                last.to = period.end;
            } else if length_us(&period) >= certain_us {
                let symptom = "these members are running but cannot reach each other".to_string();
                causes.push(Cause::of_links(
                    CauseKind::Partition,
                    vec![self.ends],
                    period,
                    symptom,
                ));
            } else if self.is_far_from_absences(&period) {
                let symptom = "no messages arrived in that time".to_string();
                causes.push(Cause::of_links(CauseKind::Silence, vec![self.ends], period, symptom));
            }
        }
        causes
    }

    /// Whether, for nearly all of `period`, at least one of the link's endpoints was not running.
    fn is_absence(&self, period: &Period) -> bool {
        let alive_us = Periods::one(period).intersection(&self.alive).total_us();
        alive_us < self.evidence.election_us && !self.alive.covers(period)
    }

    /// Whether both ends also ran just before and just after this period.
    fn is_far_from_absences(&self, period: &Period) -> bool {
        let end = (period.end + SECOND / 2).min(self.evidence.end);
        self.alive.covers(&(period.start.saturating_sub(SECOND / 2)..end))
    }

    /// Returns the slow round trips that no other fault explains. Each is assumed to end at the
    /// time of the one-second summary that reports it.
    fn slow_round_trips(&self) -> Vec<Period> {
        let working = self.working();
        let mut slow = Vec::new();
        for (observer, peer) in [self.ends, (self.ends.1, self.ends.0)] {
            let Some(recording) = self.evidence.members[observer].recording else { continue };
            let mut elected_at = 0;
            for line in recording.lines() {
                if matches!(&line.kind, LineKind::Role { role, .. } if role == "leader") {
                    elected_at = line.at;
                }

                let LineKind::Summary(summary) = &line.kind else { continue };
                // When a member becomes leader again, detcd 0.5 and earlier record the time since
                // its previous term as a round trip.
                let is_before_v0_6 =
                    summary.vitals.as_ref().is_none_or(|vitals| vitals.given_up.is_some());
                for (id, trips) in &summary.round_trips {
                    let spans_election = line.at.saturating_sub(trips.max_us) < elected_at;
                    if trips.max_us >= SLOW_ROUND_TRIP_US
                        && !(is_before_v0_6 && spans_election)
                        && self.evidence.member_list.position(id) == Some(peer)
                        && working.covers(&before(line.at, trips.max_us.saturating_add(SECOND)))
                    {
                        slow.push(before(line.at, trips.max_us));
                    }
                }
            }
        }
        slow
    }
}
