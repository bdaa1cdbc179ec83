//! Detects periods when the leader's commit index did not advance although writes were waiting.
//!
//! This finds outages whatever their cause. Only the leader's recording is evidence, because the
//! commit index of a follower also stalls when it merely falls behind.

use super::evidence::{Evidence, LINE_GAP_US};
use crate::periods::{Period, Periods};
use crate::recording::{Incarnation, WallMicros};
use detcd_env::flight::line::LineKind;

/// What one summary says about the commit index.
struct Sample {
    at: WallMicros,
    /// The member's term, if it is the leader.
    leads_term: Option<u64>,
    commit: u64,
    proposals: u64,
}

/// Returns the stalls, each from one summary to a later one.
pub(super) fn stalls(evidence: &Evidence) -> Vec<Period> {
    let mut processes = Vec::new();
    for member in 0..evidence.members.len() {
        for incarnation in evidence.members[member].incarnations() {
            processes.push((member, samples(evidence, member, incarnation)));
        }
    }

    let mut stalls = Vec::new();
    for (member, samples) in &processes {
        for unchanged in samples.chunk_by(is_unchanged) {
            let Some(stall) = stall(unchanged) else { continue };

            // A deposed leader may not know yet that its successor is committing.
            let overtaken = processes.iter().filter_map(|(_, others)| {
                let later = &others[others.partition_point(|other| other.at <= stall.start)..];
                let mut concurrent = later.iter().take_while(|other| other.at < stall.end);
                concurrent.find(|other| other.commit > unchanged[0].commit)
            });
            let end = overtaken.map(|sample| sample.at).fold(stall.end, WallMicros::min);
            stalls.push(evidence.extend_if_ongoing(*member, stall.start..end, 0));
        }
    }
    Periods::of(stalls).iter().collect()
}

/// Whether a member was running as leader between two summaries, and committed nothing.
fn is_unchanged(one: &Sample, next: &Sample) -> bool {
    one.leads_term.is_some()
        && (one.leads_term, one.commit) == (next.leads_term, next.commit)
        && next.at <= one.at + LINE_GAP_US
}

/// Returns the period in which a write was waiting, given summaries with the same commit index.
fn stall(unchanged: &[Sample]) -> Option<Period> {
    // The proposals of the first summary may have committed, and those of the last one may have
    // arrived just before it.
    let [first, between @ .., last] = unchanged else { return None };
    let waiting = between.iter().position(|sample| sample.proposals > 0)?;

    let start = if waiting == 0 { first.at } else { between[waiting].at };
    Some(start..last.at)
}

fn samples(evidence: &Evidence, member: usize, incarnation: &Incarnation) -> Vec<Sample> {
    let mut samples = Vec::new();
    for line in &incarnation.lines {
        if let LineKind::Summary(summary) = &line.kind
            && let Some(vitals) = &summary.vitals
        {
            samples.push(Sample {
                at: line.at,
                leads_term: evidence.leads(member, vitals).then_some(vitals.term),
                commit: summary.commit,
                proposals: summary.proposals,
            });
        }
    }
    samples
}
