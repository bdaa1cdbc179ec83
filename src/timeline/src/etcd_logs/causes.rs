//! The rules that infer faults from etcd's logs.
//!
//! A fault covers only the period that the logs prove, so the real one usually began earlier. As in
//! the diagnosis of recordings, each rule considers only what the earlier rules have not explained.

use super::line::{LogEvent, MemberId};
use super::member::{Member, Process};
use crate::diagnosis::{Cause, CauseKind};
use crate::periods::{Period, Periods, SECOND, before, length_us, overlap};
use crate::recording::WallMicros;
use crate::timeline::{format_duration, pluralize};
use std::collections::BTreeSet;

/// A shorter loss of contact is normal during an election or a reconnection.
const FAULT_MIN_US: u64 = SECOND;
/// etcd's default `--raft-read-timeout`, after which it reports a silent connection.
pub const DETECTION_US: u64 = 5 * SECOND;
/// The tolerated difference between the clocks of two members.
pub(super) const SKEW_MAX_US: u64 = SECOND / 2;

/// Returns the faults, sorted by their start. `window` spans all logs.
pub(super) fn causes(members: &[Member], window: &Period, election_us: u64) -> Vec<Cause> {
    let contacts_of = |observer| {
        members.iter().map(|peer| Contact::of(members, observer, peer, window.end)).collect()
    };
    let rules = Rules {
        members,
        contacts: members.iter().map(contacts_of).collect(),
        end: window.end,
        election_us,
    };

    let mut causes = Vec::new();
    for member in 0..members.len() {
        causes.extend(rules.down(member));
        causes.extend(rules.slow_disk(member));
        causes.extend(rules.paused(member, &causes));
        causes.extend(rules.paused_follower(member, &causes));
        causes.extend(rules.unreachable(member, &causes));
    }
    causes.extend(rules.failed_links(&causes));

    for cause in &mut causes {
        cause.from = cause.from.max(window.start).min(cause.to);
    }
    causes.sort_by_key(|cause| (cause.from, cause.members[0], cause.kind));
    causes
}

/// When one member, the observer, had no contact with a peer.
#[derive(Default)]
struct Contact {
    /// The observer's transport reported the peer as inactive.
    inactive: Periods,
    /// The times at which that began with a closed or refused connection, rather than a timeout.
    closed: Vec<WallMicros>,
    /// The observer campaigned, and neither log shows that its request arrived. This is the only
    /// sign of a partition in some 3.5 releases, whose connections do not time out.
    unanswered: Periods,
}

impl Contact {
    fn of(members: &[Member], observer: &Member, peer: &Member, end: WallMicros) -> Contact {
        let Some(id) = peer.id.filter(|_| peer.id != observer.id) else {
            return Contact::default();
        };
        let mut arrivals = times_of(peer, |event| match event {
            LogEvent::VoteMessage(sender) => Some(*sender) == observer.id,
            _ => false,
        });
        arrivals.extend(times_of(observer, |event| *event == LogEvent::VoteMessage(id)));
        arrivals.sort_unstable();
        let sightings = members.iter().flat_map(|one| times_of(one, |event| shows(event, id)));
        let sightings: BTreeSet<WallMicros> = sightings.collect();

        let mut contact = Contact::default();
        let mut inactive = Vec::new();
        let mut campaigns = Vec::new();
        for process in &observer.processes {
            let mut inactive_since = None;
            let mut requested_at = None;
            for (at, event) in &process.events {
                match event {
                    LogEvent::PeerInactive { peer, is_closed } if *peer == id => {
                        inactive_since.get_or_insert(*at);
                        contact.closed.extend(is_closed.then_some(*at));
                    }
                    LogEvent::VoteRequested(peer) if *peer == id => requested_at = Some(*at),
                    LogEvent::Role { .. } => campaigns.extend(requested_at.take().map(|t| t..*at)),
                    _ if shows(event, id) => inactive.extend(inactive_since.take().map(|t| t..*at)),
                    _ => {}
                }
            }

            // A log that simply ends may be that of a quiet member, or of a dead one whose last
            // report is out of date as soon as another member reaches the peer.
            let last = process.logged.end;
            let sighting = sightings.range(last..).next().copied().unwrap_or(end);
            let is_newest = Some(&last) == observer.times.last() && process.stop.is_none();
            inactive.extend(inactive_since.map(|t| t..if is_newest { sighting } else { last }));
            campaigns.extend(requested_at.map(|t| t..last + 1));
        }

        campaigns.retain(|campaign| {
            let next = arrivals.partition_point(|at| at + SKEW_MAX_US < campaign.start);
            arrivals.get(next).is_none_or(|at| *at >= campaign.end + SKEW_MAX_US)
        });
        contact.inactive = Periods::of(inactive);
        contact.unanswered = Periods::of(campaigns).merge_within(FAULT_MIN_US);
        contact
    }

    fn lost(&self) -> Periods {
        self.inactive.union(&self.unanswered)
    }
}

/// Whether the event shows that a message from `peer` arrived.
fn shows(event: &LogEvent, peer: MemberId) -> bool {
    match event {
        LogEvent::PeerActive(id) | LogEvent::Leader { new: Some(id), .. } => *id == peer,
        _ => false,
    }
}

fn times_of(member: &Member, is_wanted: impl Fn(&LogEvent) -> bool) -> Vec<WallMicros> {
    member.events().filter(|(_, event)| is_wanted(event)).map(|(at, _)| *at).collect()
}

struct Rules<'a> {
    members: &'a [Member],
    /// Indexed by observer, and then by peer.
    contacts: Vec<Vec<Contact>>,
    end: WallMicros,
    election_us: u64,
}

impl Rules<'_> {
    /// A member is down from its shutdown or crash until Raft runs again.
    fn down(&self, member: usize) -> Vec<Cause> {
        let processes = &self.members[member].processes;
        let lost = self.lost_by_any(member);
        let mut causes: Vec<Cause> = Vec::new();
        for (position, process) in processes.iter().enumerate() {
            let later = &processes[position + 1..];
            let (from, evidence) = match (&process.stop, later.first()) {
                (Some(stop), _) => stop.clone(),
                (None, Some(next)) => {
                    let gap = Periods::one(&(process.logged.end..next.logged.start));
                    let noticed = lost.intersection(&gap).iter().last();
                    let from = noticed.map_or(next.logged.start, |period| period.start);
                    let text = "it restarted without logging a shutdown (a crash, a kill and a \
                                power failure look the same)";
                    (from, text.to_string())
                }
                (None, None) => continue,
            };

            // A crash loop in which Raft never starts is one fault.
            if causes.last().is_none_or(|last| last.to <= from) {
                let to = later.iter().find_map(Process::raft_start).unwrap_or(self.end);
                causes.push(Cause::of_member(CauseKind::Down, member, from..to, evidence));
            }
        }
        causes
    }

    /// Consecutive slow fsyncs are one fault.
    fn slow_disk(&self, member: usize) -> Vec<Cause> {
        let syncs = self.members[member].events().filter_map(|(at, event)| match event {
            LogEvent::SlowFsync { took_us } => Some(before(*at, *took_us)),
            _ => None,
        });
        let syncs: Vec<Period> = syncs.collect();

        let mut causes = Vec::new();
        for period in Periods::of(syncs.clone()).merge_within(FAULT_MIN_US).iter() {
            let first = syncs.partition_point(|sync| sync.end <= period.start);
            let within = syncs[first..].iter().take_while(|sync| sync.end <= period.end);
            let lengths: Vec<u64> = within.map(length_us).collect();
            let count = lengths.len() as u64;
            let longest = format_duration(lengths.iter().copied().max().unwrap_or(0));
            let kind = if count > 2 {
                CauseKind::DiskSlow { sync_us: lengths.iter().map(|length| length / count).sum() }
            } else {
                CauseKind::LongSync
            };
            let evidence =
                format!("it logged {} (longest: {longest})", pluralize(count, "slow fsync"));
            causes.push(Cause::of_member(kind, member, period, evidence));
        }
        causes
    }

    /// A leader that sent no heartbeat for an election timeout, without a slow fsync, did not run.
    fn paused(&self, member: usize, known: &[Cause]) -> Vec<Cause> {
        let delays = self.members[member].events().filter_map(|(at, event)| match event {
            LogEvent::LateHeartbeat { by_us } if *by_us >= self.election_us => {
                Some(before(*at, *by_us))
            }
            _ => None,
        });
        let explained = periods_of(known, member);
        let evidence = "its heartbeats were late, and it logged no slow fsync (CPU starvation and \
                        other disk waits look the same)";
        let delays = Periods::of(delays);
        let unexplained = delays.iter().filter(|delay| !explained.overlaps(delay));
        unexplained
            .map(|delay| Cause::of_member(CauseKind::Paused, member, delay, evidence.to_string()))
            .collect()
    }

    /// A running follower campaigns, and logs that, at most two election timeouts after its last
    /// heartbeat. So one that stays silent for longer while its own leader campaigns did not run.
    fn paused_follower(&self, member: usize, known: &[Cause]) -> Vec<Cause> {
        let own = &self.members[member];
        let explained = periods_of(known, member);
        let silences = own.times.windows(2).map(|pair| pair[0]..pair[1]);
        let mut causes = Vec::new();
        for silence in silences.filter(|silence| length_us(silence) > 2 * self.election_us) {
            let Some(leader) = self.leader_of(own, silence.start) else { continue };
            let campaigns = &self.contacts[leader][member].unanswered;
            let overlap = campaigns.intersection(&Periods::one(&silence));
            let Some(campaign) = overlap.iter().next() else { continue };
            if length_us(&campaign) <= 2 * self.election_us {
                continue;
            }

            // A leader steps down after an election timeout without a response from a majority.
            let losses = times_of(&self.members[leader], |event| {
                matches!(event, LogEvent::Leader { new: None, .. })
            });
            let stepped_down = losses.into_iter().rfind(|at| *at <= campaign.start);
            let from = stepped_down.unwrap_or(campaign.start).saturating_sub(self.election_us);
            let period = from.max(silence.start)..silence.end;
            if !explained.overlaps(&period) && own.running().overlaps(&period) {
                let evidence = "its leader stepped down and got no response, but it logged no \
                                election of its own (CPU starvation and a hung disk look the same)";
                causes.push(Cause::of_member(CauseKind::Paused, member, period, evidence.into()));
            }
        }
        causes
    }

    /// The leader that a member knew at this time. `None` if its log does not say.
    fn leader_of(&self, member: &Member, time: WallMicros) -> Option<usize> {
        let known = member.events().rev().find_map(|(at, event)| match event {
            LogEvent::Leader { new, .. } if *at <= time => Some(*new),
            _ => None,
        });
        let id = known??;
        self.members.iter().position(|other| other.id == Some(id))
    }

    /// A member is unreachable while its log does not show it running, and no peer has contact with
    /// it.
    fn unreachable(&self, member: usize, known: &[Cause]) -> Vec<Cause> {
        let own = &self.members[member];
        let suspected = self.lost_by_any(member).without(&periods_of(known, member));
        let views = (0..self.members.len()).filter(|peer| *peer != member);
        let views: Vec<_> = views.map(|peer| (peer, self.contacts[peer][member].lost())).collect();

        let mut causes = Vec::new();
        for period in suspected.without(&own.running()).iter() {
            let has_contact = views.iter().any(|(peer, lost)| {
                !lost.overlaps(&period) && would_notice(&self.members[*peer], &period)
            });
            if has_contact || length_us(&period) < FAULT_MIN_US {
                continue;
            }

            let onset = period.start.saturating_sub(DETECTION_US)..period.end;
            let mut closed = self.contacts.iter().flat_map(|contacts| &contacts[member].closed);
            let is_refused = closed.any(|at| onset.contains(at));
            let observers = views.iter().filter(|(_, lost)| lost.overlaps(&period));
            let names: Vec<&str> = observers.map(|(peer, _)| &*self.members[*peer].name).collect();
            let evidence = format!(
                "{} {}, and {}",
                names.join(", "),
                if is_refused { "saw its connection close" } else { "got no response from it" },
                if own.has_log() {
                    "its log does not show it running"
                } else {
                    "its log is missing"
                },
            );
            let kind = CauseKind::Unreachable { is_refused };
            causes.push(Cause::of_member(kind, member, period, evidence));
        }
        causes
    }

    /// A link has failed if its ends lost contact although neither had a fault. Links that fail and
    /// recover together are one fault, which covers the time when all of them were down.
    fn failed_links(&self, known: &[Cause]) -> Vec<Cause> {
        let mut groups: Vec<(Period, Vec<(usize, usize)>)> = Vec::new();
        for other in 0..self.members.len() {
            for one in 0..other {
                let lost = self.lost_on_link(one, other).union(&self.lost_on_link(other, one));
                let explained = periods_of(known, one).union(&periods_of(known, other));
                for period in lost.merge_within(FAULT_MIN_US).without(&explained).iter() {
                    // The ends of a known fault are imprecise.
                    let borders = period.start.saturating_sub(1)..period.end + 1;
                    let length_min_us =
                        if explained.overlaps(&borders) { DETECTION_US } else { FAULT_MIN_US };
                    if length_us(&period) >= length_min_us {
                        join_group(&mut groups, period, (one, other));
                    }
                }
            }
        }
        groups.into_iter().map(|(period, links)| self.link_cause(period, links)).collect()
    }

    /// Unanswered vote requests count only if the peer's log covers them, because a peer that has a
    /// leader ignores them, and only that log shows it.
    fn lost_on_link(&self, observer: usize, peer: usize) -> Periods {
        let contact = &self.contacts[observer][peer];
        contact.inactive.union(&contact.unanswered.intersection(&self.members[peer].running()))
    }

    fn link_cause(&self, period: Period, links: Vec<(usize, usize)>) -> Cause {
        let were_all_running = links.iter().flat_map(|(one, other)| [one, other]).all(|end| {
            let times = &self.members[*end].times;
            let next = times.partition_point(|at| *at < period.start);
            times.get(next).is_some_and(|at| *at + SKEW_MAX_US < period.end)
        });
        let (kind, evidence) = if were_all_running {
            let evidence = "the members kept logging, but lost contact (heavy packet loss, a \
                            firewall and rejected certificates look the same)";
            (CauseKind::Partition, evidence)
        } else {
            (CauseKind::Silence, "one end lost contact, and the other logged nothing meanwhile")
        };
        Cause::of_links(kind, links, period, evidence.to_string())
    }

    fn lost_by_any(&self, member: usize) -> Periods {
        let lost = self.contacts.iter().map(|contacts| contacts[member].lost());
        lost.fold(Periods::default(), |all, one| all.union(&one)).merge_within(FAULT_MIN_US)
    }
}

fn join_group(
    groups: &mut Vec<(Period, Vec<(usize, usize)>)>,
    period: Period,
    link: (usize, usize),
) {
    let group = groups.iter_mut().find(|(shared, links)| {
        let distance = shared.start.abs_diff(period.start).max(shared.end.abs_diff(period.end));
        distance <= DETECTION_US && overlap(shared, &period) && !links.contains(&link)
    });
    match group {
        Some((shared, links)) => {
            *shared = shared.start.max(period.start)..shared.end.min(period.end);
            links.push(link);
        }
        None => groups.push((period, vec![link])),
    }
}

/// Whether the observer ran long enough to log the loss of a peer at the start of `period`.
fn would_notice(observer: &Member, period: &Period) -> bool {
    observer.processes.iter().any(|process| {
        let began_by = if process.has_start { period.start } else { period.end };
        process.logged.start <= began_by
            && process.logged.end >= period.end.min(period.start + DETECTION_US)
    })
}

/// The periods of a member's own faults.
fn periods_of(causes: &[Cause], member: usize) -> Periods {
    let own = causes.iter().filter(|cause| cause.members == [member]);
    Periods::of(own.map(|cause| cause.from..cause.to))
}
