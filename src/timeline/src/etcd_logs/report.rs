//! Presents the findings as a timeline, with their citations and the limits of the logs.

use super::contact::SKEW_MAX_US;
use super::downtime::Downtime;
use super::fact::{Fact, LogEvent, Timeouts, cite};
use super::finding::Finding;
use super::lanes;
use super::member::Member;
use crate::diagnosis::Diagnosis;
use crate::merge::{SLOW_SYNC_NANOS, since, utc_seconds};
use crate::periods::{Period, length_us, overlap};
use crate::record::Record;
use crate::timeline::LEADER_TRANSFER_MAX;
use crate::{Timeline, build_timeline, format_duration};
use detcd_env::recorder::RoleName;
use std::collections::BTreeMap;
use std::path::Path;

/// What logs cannot show, whatever they contain.
const LIMITS: &str = "All durations are lower bounds. etcd logs a lost leader only after an \
                      election timeout, a dead link after 5 s if at all, and an fsync only if it \
                      takes more than 1 s. Client requests are not shown.";

/// The analysis of one cluster.
pub(super) struct Report<'a> {
    pub(super) members: &'a [Member],
    pub(super) findings: &'a [Finding],
    pub(super) diagnosis: &'a Diagnosis,
    /// Citations are relative to this directory.
    pub(super) root: &'a Path,
}

impl Report<'_> {
    /// Returns the timeline, without the `facts` of its heading.
    pub(super) fn timeline(&self, knows_voters: bool, election_us: u64) -> Timeline {
        let Report { members, findings, diagnosis, root } = *self;
        let Diagnosis { ref member_list, start, end, .. } = *diagnosis;
        let mut record = Record {
            title: format!("etcd logs of {}", names(members, Member::has_log)),
            names: member_list.names.clone(),
            ids: member_list.ids.clone(),
            events: lanes::events(members, findings, diagnosis, root),
            unresolved_faults: (0..findings.len()).filter(|one| !findings[*one].is_over).collect(),
            slow_sync: SLOW_SYNC_NANOS,
            end: (end - start).saturating_mul(1_000),
            wall_us: Some(start),
            is_lower_bound: true,
            ..Record::default()
        };

        // The lanes show who led, and the evidence then decides which gaps are outages.
        let leaderships = &build_timeline(&record).leaderships;
        let downtime =
            Downtime { members, findings, diagnosis, leaderships, knows_voters, election_us };
        let leaderless = downtime.leaderless();
        record.proven_leaderless = Some(leaderless.iter().map(|one| since(start, &one)).collect());
        record.commit_stalls = downtime.stalls(&leaderless);
        for stall in &mut record.commit_stalls {
            stall.period = since(start, &stall.period);
        }

        let mut timeline = build_timeline(&record);
        for outage in &mut timeline.outages {
            let facts = self.outage_facts(&(start + outage.from..start + outage.to));
            outage.explanation += &format!(" {}", cite(facts, root));
        }
        timeline
    }

    /// The lines about the leader during an outage, or else those of the concurrent faults.
    fn outage_facts(&self, period: &Period) -> Vec<&Fact> {
        // A member logs its new leader just after the election.
        let margin = period.start..period.end + SKEW_MAX_US;
        let mut facts =
            Vec::from_iter(self.members.iter().flat_map(|member| member.leader_facts(&margin)));
        if facts.is_empty() {
            let concurrent = self.findings.iter().filter(|one| overlap(&one.period, period));
            facts.extend(concurrent.flat_map(|finding| &finding.facts));
        }
        facts
    }

    /// The names and values in the heading.
    pub(super) fn facts(
        &self,
        timeouts: Option<Timeouts>,
        caveats: &[String],
    ) -> Vec<(String, String)> {
        let mut facts = Vec::new();
        let mut add = |name: &str, text: String| facts.push((name.to_string(), text));

        let Diagnosis { start, end, .. } = *self.diagnosis;
        add("recorded", format!("{} to {}", utc_seconds(start), utc_seconds(end)));
        add("members", self.members.len().to_string());
        let timing = match timeouts {
            Some(Timeouts { heartbeat_ms, election_ms }) => {
                format!("{heartbeat_ms} ms, {election_ms} ms")
            }
            None => "unknown (logged only at startup)".to_string(),
        };
        add("heartbeat, election", timing);

        let mut leaderless = Vec::new();
        for member in self.members {
            let periods = member.leaderless();
            if let Some(longest) = periods.iter().max_by_key(length_us)
                && periods.total_us() >= LEADER_TRANSFER_MAX
            {
                let duration = format_duration(periods.total_us());
                let citation = cite(member.leader_facts(&longest), self.root);
                leaderless.push(format!("{} for {duration} {citation}", member.name));
            }
        }
        if !leaderless.is_empty() {
            add("members that lost their leader", leaderless.join(", "));
        }
        add("note", caveats.iter().fold(LIMITS.to_string(), |all, caveat| all + " " + caveat));
        facts
    }
}

/// Sentences about what these particular logs leave open.
pub(super) fn caveats(members: &[Member], lists_voters: bool) -> Vec<String> {
    let mut caveats = Vec::new();
    let mut add = |applies: fn(&Member) -> bool, before: &str, after: &str| {
        let names = names(members, applies);
        if !names.is_empty() {
            caveats.push(format!("{before} {names}{after}."));
        }
    };
    add(|member| !member.has_log(), "There is no log for", "");
    add(
        |member| member.id.is_none(),
        "No member ID is logged in",
        ", so such a log may be from a member that is also shown under another name",
    );
    add(
        |member| member.has_log() && !member.has_info,
        "No info lines are logged by",
        "; if --log-level hides them, elections and recoveries are missing",
    );

    if !lists_voters {
        caveats.push("No member list is logged, so the cluster may have more members.".into());
    }
    let skew_us = clock_skew_us(members);
    if skew_us > SKEW_MAX_US {
        caveats.push(format!(
            "The members' clocks differ by at least {}, so the order of events, the faults and \
             the durations are unreliable.",
            format_duration(skew_us)
        ));
    }
    caveats
}

/// The longest time by which a member seems to know a leader before its election.
fn clock_skew_us(members: &[Member]) -> u64 {
    let mut elections = BTreeMap::new();
    let mut reports = Vec::new();
    for Fact { at, event, .. } in members.iter().flat_map(Member::facts) {
        match *event {
            LogEvent::Role { role: RoleName::Leader, term } => elections.extend([(term, *at)]),
            LogEvent::Leader { new: Some(_), term, .. } => reports.push((term, *at)),
            _ => {}
        }
    }
    let leads = reports.iter().filter_map(|(term, at)| elections.get(term)?.checked_sub(*at));
    leads.max().unwrap_or(0)
}

fn names(members: &[Member], is_included: fn(&Member) -> bool) -> String {
    let included = members.iter().filter(|member| is_included(member));
    included.map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ")
}
