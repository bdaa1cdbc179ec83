//! The rules that infer faults from the facts of all members.
//!
//! A finding covers only the period that the logs prove, and is over only if a line shows the
//! recovery. Each rule considers only what the earlier rules have not explained.

use super::alarms;
use super::contact::{self, Contact, DETECTION_US, FAULT_MIN_US, SKEW_MAX_US};
use super::fact::{Fact, LogEvent};
use super::finding::{Fault, Finding, periods_of};
use super::member::{Member, Process};
use crate::diagnosis::CauseKind;
use crate::periods::{Period, Periods, before, length_us, overlap};
use crate::recording::WallMicros;
use crate::timeline::{END_MARGIN, format_duration, pluralize};
use detcd_env::recorder::RoleName;
use std::collections::BTreeSet;

/// A healthy cluster elects a leader within this many election timeouts.
pub(super) const ELECTION_TIMEOUTS_MAX: u64 = 4;

type Link = (usize, usize);

/// Returns the findings, sorted by their start. `window` spans all logs.
pub(super) fn findings(
    members: &[Member],
    voters: &[usize],
    window: &Period,
    election_us: u64,
) -> Vec<Finding> {
    let contacts_of = |observer| members.iter().map(|peer| Contact::of(observer, peer)).collect();
    let rules = Rules { members, contacts: members.iter().map(contacts_of).collect(), election_us };

    let mut findings = alarms::findings(members);
    for member in 0..members.len() {
        findings.extend(rules.down(member));
        findings.extend(rules.slow_disk(member));
        findings.extend(rules.paused_leader(member, &findings));
        findings.extend(rules.paused_follower(member, &findings));
        findings.extend(rules.unreachable(member, &findings));
    }
    findings.extend(rules.failed_links(&findings));
    for member in 0..members.len() {
        findings.extend(rules.no_leader(member, voters, &findings));
    }

    for Finding { fault, period, is_over, .. } in &mut findings {
        period.start = period.start.max(window.start).min(period.end);

        // Members that fail together write their last lines at slightly different times.
        let is_down = matches!(fault, Fault::Member(CauseKind::Down, _));
        if is_down && !*is_over && period.end + END_MARGIN >= window.end {
            period.end = window.end;
        }
    }
    findings.sort_by_cached_key(|finding| (finding.period.start, finding.members()));
    findings
}

struct Rules<'a> {
    members: &'a [Member],
    /// Indexed by observer, and then by peer.
    contacts: Vec<Vec<Contact<'a>>>,
    election_us: u64,
}

impl<'a> Rules<'a> {
    /// A member is down from its shutdown or crash until Raft runs again, unless it was removed.
    fn down(&self, member: usize) -> Vec<Finding> {
        let processes = &self.members[member].processes;
        let closed = self.seen_by_peers(member, |_, one| one.closed.without(&one.rejected));
        let lost = self.seen_by_peers(member, |_, one| one.failed.union(&one.unanswered));

        let mut findings = Vec::new();
        let mut position = 0;
        while let Some(process) = processes.get(position) {
            // A crash loop in which Raft never starts is one fault.
            let later = &processes[position + 1..];
            let attempts = later.iter().take_while(|next| next.raft_start().is_none()).count();
            let ended = &processes[position..=position + attempts];
            let restart = later.get(attempts);
            position += attempts + 1;

            let (from, mut evidence) = match (&process.stop, later.first()) {
                (Some(stop), _) if stop.event == LogEvent::Removed => continue,
                (Some(stop), _) if process.fatal.is_some() => (stop.at, String::new()),
                (Some(stop), _) => (stop.at, "it logged a shutdown".to_string()),
                (None, Some(next)) => {
                    let gap = Periods::one(&(process.logged.end..next.logged.start));
                    let noticed = lost.intersection(&gap).iter().last();
                    let text = "it restarted without logging a shutdown (a crash, a kill and a \
                                power failure look the same)";
                    (noticed.map_or(next.logged.start, |period| period.start), text.to_string())
                }
                (None, None) => continue,
            };
            let fatal = ended.iter().find_map(|process| process.fatal.as_ref());
            if let Some(Fact { event: LogEvent::Fatal { error }, .. }) = fatal {
                let subject = if evidence.is_empty() { "it" } else { ", and a later start" };
                evidence += &format!("{subject} failed with \"{error}\"");
            }

            // Without a later log of its own, only its peers can show that it stayed down.
            let last = ended[attempts].logged.end.max(from + 1);
            let noticed = closed.iter().find(|one| overlap(one, &(last..last + DETECTION_US)));
            let back_at = restart.and_then(Process::raft_start);
            let period = from..back_at.or(noticed.map(|period| period.end)).unwrap_or(last);

            let fault = Fault::Member(CauseKind::Down, member);
            let mut finding = self.finding(fault, period, evidence, self.links_to(member));
            let launches = later.iter().take(attempts + 1).filter_map(|next| next.facts.first());
            finding.facts.extend(process.stop.iter().chain(fatal).chain(launches).cloned());
            finding.is_over |= restart.is_some();
            findings.push(finding);
        }
        findings
    }

    /// Consecutive slow fsyncs are one fault.
    fn slow_disk(&self, member: usize) -> Vec<Finding> {
        let own = &self.members[member];
        let syncs = own.facts().filter_map(|fact| match fact.event {
            LogEvent::SlowFsync { took_us } => Some((before(fact.at, took_us), fact)),
            _ => None,
        });
        let syncs = Vec::from_iter(syncs);
        let periods = Periods::of(syncs.iter().map(|(sync, _)| sync.clone()));
        let running = own.running();

        let mut findings = Vec::new();
        for period in periods.merge_within(2 * FAULT_MIN_US).iter() {
            let first = syncs.partition_point(|(sync, _)| sync.end <= period.start);
            let within = syncs[first..].iter().take_while(|(sync, _)| sync.end <= period.end);
            let lengths = Vec::from_iter(within.clone().map(|(sync, _)| length_us(sync)));
            let count = lengths.len() as u64;
            let longest_us = lengths.iter().copied().max().unwrap_or(0);
            let kind = if count > 2 {
                CauseKind::DiskSlow { sync_us: lengths.iter().map(|length| length / count).sum() }
            } else {
                CauseKind::LongSync
            };
            let evidence = format!(
                "it logged {} (longest: {})",
                pluralize(count, "slow fsync"),
                format_duration(longest_us)
            );

            // An fsync is logged when it ends, so the log may end during the next slow one.
            let quiet = period.end..period.end + longest_us + DETECTION_US;
            findings.push(Finding {
                fault: Fault::Member(kind, member),
                is_over: running.covers(&quiet) && !periods.overlaps(&quiet),
                facts: within.map(|(_, fact)| (*fact).clone()).collect(),
                period,
                evidence,
            });
        }
        findings
    }

    /// A running leader sends heartbeats, and steps down within two election timeouts of being
    /// replaced. One that did either much later, without a slow fsync, did not run.
    fn paused_leader(&self, member: usize, known: &[Finding]) -> Vec<Finding> {
        let own = &self.members[member];
        let mut pauses: Vec<(Period, &Fact)> = Vec::new();
        for fact in own.facts() {
            match fact.event {
                LogEvent::LateHeartbeat { by_us } if by_us >= self.election_us => {
                    pauses.push((before(fact.at, by_us), fact));
                }
                LogEvent::Leader { old, term, .. } if old.is_some() && old == own.id => {
                    let Some(successor) = self.successor(member, fact.at, term) else { continue };
                    let silence = longest_silence(own, successor.at - self.election_us..fact.at);
                    if length_us(&silence) > ELECTION_TIMEOUTS_MAX * self.election_us {
                        pauses.extend([(silence.clone(), fact), (silence, successor)]);
                    }
                }
                _ => {}
            }
        }

        let explained = periods_of(known, member);
        let periods = Periods::of(pauses.iter().map(|(period, _)| period.clone()));
        // A log that begins during a series of slow fsyncs may lack the one that caused the delay.
        let unexplained =
            periods.iter().filter(|one| !explained.overlaps(&(one.start..one.end + DETECTION_US)));
        let findings = unexplained.map(|period| {
            let within = pauses.iter().filter(|(pause, _)| overlap(pause, &period));
            Finding {
                fault: Fault::Member(CauseKind::Paused, member),
                is_over: true,
                evidence: "it was the leader, but sent no heartbeats and logged no slow fsync \
                           (CPU starvation and other disk waits look the same)"
                    .to_string(),
                facts: within.map(|(_, fact)| (*fact).clone()).collect(),
                period,
            }
        });
        findings.collect()
    }

    /// The first line in which a peer replaces `leader`, which gave up leadership only at `until`.
    fn successor(&self, leader: usize, until: WallMicros, term: u64) -> Option<&'a Fact> {
        let id = self.members[leader].id;
        let elected = self.members[leader].facts().rfind(|fact| {
            fact.at < until && matches!(fact.event, LogEvent::Role { role: RoleName::Leader, .. })
        });
        let since = elected.map_or(0, |fact| fact.at).max(self.election_us);

        let peers = self.members.iter().filter(|peer| peer.id != id);
        let changes = peers.flat_map(Member::facts).filter(|fact| match fact.event {
            LogEvent::Leader { new: Some(new), term: later, .. } => {
                Some(new) != id && later >= term && (since..until).contains(&fact.at)
            }
            _ => false,
        });
        changes.min_by_key(|fact| fact.at)
    }

    /// A running follower campaigns, and logs that, at most two election timeouts after its last
    /// heartbeat. So one that stays silent for longer while its own leader campaigns did not run.
    fn paused_follower(&self, member: usize, known: &[Finding]) -> Vec<Finding> {
        let own = &self.members[member];
        let explained = periods_of(known, member);
        let running = own.running();
        let silences = own.times.windows(2).map(|pair| pair[0]..pair[1]);

        let mut findings = Vec::new();
        for silence in silences.filter(|one| own.has_info && length_us(one) > 2 * self.election_us)
        {
            let Some(leader) = self.leader_of(own, silence.start) else { continue };
            let campaigns = &self.contacts[leader][member].unanswered;
            let overlap = campaigns.intersection(&Periods::one(&silence));
            let Some(campaign) = overlap.iter().next() else { continue };
            if length_us(&campaign) <= 2 * self.election_us {
                continue;
            }

            // A leader steps down after an election timeout without a response from a majority.
            let leaderless = self.members[leader].leaderless();
            let stepped_down = leaderless.iter().find(|period| period.contains(&campaign.start));
            let from = stepped_down.map_or(campaign.start, |period| period.start);
            let period = from.saturating_sub(self.election_us).max(silence.start)..silence.end;
            if !explained.overlaps(&period) && running.covers(&period) {
                let evidence = "its leader stepped down and got no response, but it logged no \
                                election of its own (CPU starvation and a hung disk look the same)";
                let fault = Fault::Member(CauseKind::Paused, member);
                let finding = self.finding(fault, period, evidence.into(), [(leader, member)]);
                findings.push(Finding { is_over: true, ..finding });
            }
        }
        findings
    }

    /// The leader that a member knew at this time. `None` if its log does not say.
    fn leader_of(&self, member: &Member, time: WallMicros) -> Option<usize> {
        let process = member.processes.iter().rfind(|process| process.logged.start <= time)?;
        let mut known = None;
        for fact in &process.facts {
            match fact.event {
                LogEvent::Leader { new, .. } if fact.at <= time => known = new,
                LogEvent::Leader { old, .. } => {
                    known = old;
                    break;
                }
                _ => {}
            }
        }
        self.members.iter().position(|other| known.is_some() && other.id == known)
    }

    /// A member is unreachable while a peer cannot reach it, and its log does not show it running.
    /// Timeouts count only at a peer that has a leader, since an isolated one reaches no peer.
    fn unreachable(&self, member: usize, known: &[Finding]) -> Vec<Finding> {
        let own = &self.members[member];
        let suspected = self.seen_by_peers(member, |observer, contact| {
            let isolated = self.long_leaderless(observer);
            contact.failed.without(&isolated).union(&contact.closed).without(&contact.rejected)
        });
        let closed = self.seen_by_peers(member, |_, contact| contact.closed.clone());
        let explained = periods_of(known, member);

        let mut findings = Vec::new();
        for period in suspected.without(&explained).without(&own.running()).iter() {
            let observers = (0..self.members.len())
                .filter(|observer| self.contacts[*observer][member].failed.overlaps(&period));
            let observers = Vec::from_iter(observers);

            // A member that loses its connections keeps its leader for a little longer.
            let is_refused = closed.overlaps(&period);
            let mut borders = explained.clone();
            if !is_refused {
                for observer in observers.iter() {
                    borders = borders.union(&self.long_leaderless(*observer));
                }
            }
            if !is_significant(&period, &borders) {
                continue;
            }

            let names = Vec::from_iter(observers.iter().map(|one| &*self.members[*one].name));
            let evidence = format!(
                "{} {}, and its log {}",
                names.join(", "),
                if is_refused { "saw its connection close" } else { "got no response from it" },
                if own.has_log() { "does not show it running" } else { "is missing" },
            );
            let fault = Fault::Member(CauseKind::Unreachable { is_refused }, member);
            let mut started = own.processes.iter().filter(|process| process.has_start);
            let has_started = started.any(|process| process.raft_start() == Some(period.end));
            let views = observers.iter().map(|observer| (*observer, member));
            let mut finding = self.finding(fault, period, evidence, views);
            finding.is_over |= has_started;
            self.quote_errors(&mut finding, &observers);
            findings.push(finding);
        }
        findings
    }

    /// A link has failed if its ends lost contact although neither had a fault. Links that fail and
    /// recover together are one fault, which covers the time when all of them were down.
    fn failed_links(&self, known: &[Finding]) -> Vec<Finding> {
        let mut groups: Vec<(Period, Vec<Link>)> = Vec::new();
        for other in 0..self.members.len() {
            for one in 0..other {
                let lost = self.lost_on_link(one, other).union(&self.lost_on_link(other, one));
                let explained = periods_of(known, one).union(&periods_of(known, other));
                for period in lost.merge_within(FAULT_MIN_US).without(&explained).iter() {
                    if is_significant(&period, &explained) {
                        join_group(&mut groups, period, (one, other));
                    }
                }
            }
        }
        groups.into_iter().map(|(period, links)| self.link_finding(period, links)).collect()
    }

    /// The link is to blame only if the peer was running, as its log or its rejections show. A peer
    /// that has a leader ignores vote requests, and logs that at the info level.
    fn lost_on_link(&self, observer: usize, peer: usize) -> Periods {
        let contact = &self.contacts[observer][peer];
        let mut lost = contact.failed.clone();
        if self.members[peer].has_info {
            lost = lost.union(&contact.unanswered);
        }
        lost.intersection(&self.members[peer].running()).union(&contact.rejected)
    }

    fn link_finding(&self, period: Period, links: Vec<Link>) -> Finding {
        let views =
            Vec::from_iter(links.iter().flat_map(|&(one, other)| [(one, other), (other, one)]));
        let ends = Vec::from_iter(BTreeSet::from_iter(views.iter().map(|(end, _)| *end)));
        let is_rejected =
            views.iter().any(|(one, other)| self.contacts[*one][*other].rejected.overlaps(&period));

        // A member that resumes after a pause logs a little before its peers see it.
        let middle = period.start + SKEW_MAX_US..period.end.saturating_sub(2 * FAULT_MIN_US);
        let were_all_logging = ends.iter().all(|end| {
            let times = &self.members[*end].times;
            times
                .get(times.partition_point(|at| *at < middle.start))
                .is_some_and(|at| *at < middle.end)
        });

        let (kind, evidence) = if is_rejected {
            (CauseKind::Rejected, "the members reached each other, but could not connect")
        } else if were_all_logging {
            let evidence = "the members kept logging, but lost contact (heavy packet loss, a \
                            firewall and rejected certificates look the same)";
            (CauseKind::Partition, evidence)
        } else {
            let evidence = "one end lost contact, and the other logged nothing meanwhile (rejected \
                            certificates look the same)";
            (CauseKind::Silence, evidence)
        };
        let mut finding = self.finding(Fault::Links(kind, links), period, evidence.into(), views);
        self.quote_errors(&mut finding, &ends);
        finding
    }

    /// Reports a member without a leader if the other findings leave it a majority, and the logs
    /// that could tell more are missing.
    fn no_leader(&self, member: usize, voters: &[usize], known: &[Finding]) -> Vec<Finding> {
        let own = &self.members[member];
        let mut findings = Vec::new();
        for period in self.long_leaderless(member).without(&periods_of(known, member)).iter() {
            let is_mostly = |periods: &Periods| {
                2 * periods.intersection(&Periods::one(&period)).total_us() > length_us(&period)
            };
            let mut available = voters.to_vec();
            available.retain(|peer| *peer == member || !is_mostly(&blocked(known, member, *peer)));
            let unknown = available.iter().map(|peer| &self.members[*peer]);
            let unknown = unknown.filter(|peer| !is_mostly(&peer.running()));
            let names = Vec::from_iter(unknown.map(|peer| peer.name.as_str()));

            let is_explained = available.len() <= voters.len() / 2;
            let is_short = length_us(&period) < ELECTION_TIMEOUTS_MAX * self.election_us;
            if is_explained || is_short || (names.is_empty() && voters.len() > 1) {
                continue;
            }

            let facts = Vec::from_iter(own.leader_facts(&period).cloned());
            let has_stepped_down = facts.iter().any(|fact| fact.event == LogEvent::SteppedDown);
            let evidence = format!(
                "{}no log of {} covers that time (it may be partitioned from them, or they may be \
                 down, paused, waiting for their disks or rejecting its certificate)",
                if has_stepped_down { "it stepped down for lack of a quorum, and " } else { "" },
                if names.is_empty() { "its peers".to_string() } else { names.join(", ") },
            );
            let is_over = facts
                .last()
                .is_some_and(|fact| matches!(fact.event, LogEvent::Leader { new: Some(_), .. }));
            let mut finding =
                Finding { fault: Fault::NoLeader(member), period, is_over, evidence, facts };
            self.quote_errors(&mut finding, &[member]);
            if !finding.facts.is_empty() {
                findings.push(finding);
            }
        }
        findings
    }

    /// Builds a finding from the symptoms and the recovery in `views`, which are pairs of an
    /// observer and a peer.
    fn finding(
        &self,
        fault: Fault,
        period: Period,
        evidence: String,
        views: impl IntoIterator<Item = Link>,
    ) -> Finding {
        let mut facts = Vec::new();
        let mut is_over = false;
        for (observer, peer) in views {
            let contact = &self.contacts[observer][peer];
            let recovery = contact.recovery(&period);
            is_over |= recovery.is_some();
            facts.extend(contact.symptoms(&period).iter().copied().chain(recovery).cloned());
        }
        Finding { fault, period, is_over, evidence, facts }
    }

    /// Adds the most telling error among a finding's lines, and any certificate that `observers`
    /// rejected meanwhile.
    fn quote_errors(&self, finding: &mut Finding, observers: &[usize]) {
        let errors = Vec::from_iter(finding.facts.iter().filter_map(contact::error));
        let rejection = errors.iter().find(|error| contact::is_rejection(error));
        let is_explained = rejection.is_some();
        if let Some(error) = rejection.or(errors.last()) {
            finding.evidence += &format!("; the error was \"{error}\"");
        }

        let mut facts = observers.iter().flat_map(|observer| self.members[*observer].facts());
        let handshake = facts.find(|fact| {
            matches!(fact.event, LogEvent::HandshakeFailed { .. })
                && finding.period.contains(&fact.at)
        });
        if !is_explained
            && let Some(fact) = handshake
            && let Some(error) = contact::error(fact)
        {
            finding.evidence += &format!("; meanwhile, a TLS handshake failed with \"{error}\"");
            finding.facts.push(fact.clone());
        }
    }

    /// The periods without a leader that are too long for an election.
    fn long_leaderless(&self, member: usize) -> Periods {
        let length_min_us = ELECTION_TIMEOUTS_MAX * self.election_us;
        let periods = self.members[member].leaderless();
        Periods::of(periods.iter().filter(|period| length_us(period) >= length_min_us))
    }

    /// The union of what `view` selects from each observer's contact with `member`.
    fn seen_by_peers(&self, member: usize, view: impl Fn(usize, &Contact) -> Periods) -> Periods {
        let views = self.links_to(member).map(|(one, _)| view(one, &self.contacts[one][member]));
        views.fold(Periods::default(), |all, one| all.union(&one)).merge_within(FAULT_MIN_US)
    }

    fn links_to(&self, member: usize) -> impl Iterator<Item = Link> {
        (0..self.members.len()).filter(move |one| *one != member).map(move |one| (one, member))
    }
}

/// The longest part of `period` in which the member logged nothing.
fn longest_silence(member: &Member, period: Period) -> Period {
    let mut times = vec![period.start];
    times.extend(member.times.iter().filter(|at| period.contains(at)));
    times.push(period.end);
    times.windows(2).map(|pair| pair[0]..pair[1]).max_by_key(length_us).unwrap_or(period)
}

/// Whether a loss of contact is a fault of its own. The ends of what is `explained` are imprecise.
fn is_significant(period: &Period, explained: &Periods) -> bool {
    let borders = period.start.saturating_sub(1)..period.end + 1;
    length_us(period) >= if explained.overlaps(&borders) { DETECTION_US } else { FAULT_MIN_US }
}

/// When a fault of `peer`, or of its link to `member`, kept the two apart.
fn blocked(findings: &[Finding], member: usize, peer: usize) -> Periods {
    let link = (member.min(peer), member.max(peer));
    let on_link = findings.iter().filter(
        |finding| matches!(&finding.fault, Fault::Links(_, links) if links.contains(&link)),
    );
    Periods::of(on_link.map(|finding| finding.period.clone())).union(&periods_of(findings, peer))
}

fn join_group(groups: &mut Vec<(Period, Vec<Link>)>, period: Period, link: Link) {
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
