//! Finds out when a member's calls failed although no other rule has found a fault.
//!
//! For example, a network that drops only large packets passes all heartbeats, but no entries.
//! Without this rule, the tools would call such a cluster healthy.

use super::cause::{Cause, Kind};
use super::evidence::Evidence;
use super::periods::{Period, SECOND, overlap};
use crate::recording::{Incarnation, WallMicros};
use crate::timeline::counted;
use detcd_env::flight::line::What;

/// By default, a call times out within this time after its start.
const CALL_US: u64 = 10 * SECOND;

/// What one summary says about the progress of its member.
struct Sample {
    at: WallMicros,
    applied: u64,
    /// The calls that the process has given up since its start.
    given_up: u64,
}

/// `others` are the faults that the other rules have found.
pub(super) fn causes(evidence: &Evidence, member: usize, others: &[Cause]) -> Vec<Cause> {
    let mut causes = Vec::new();
    for incarnation in evidence.members[member].incarnations() {
        let samples = samples(incarnation);
        for standstill in samples.chunk_by(|one, next| one.applied == next.applied) {
            let Some(mut period) = failing_period(standstill) else { continue };

            // An idle member applies nothing either. So the fault is open only while calls fail.
            let last = &standstill[standstill.len() - 1];
            if samples.last().is_some_and(|newest| newest.at == last.at) {
                period = evidence.held_open(member, period, CALL_US);
            }

            let begun = period.start.saturating_sub(CALL_US).max(standstill[0].at)..period.end;
            if others.iter().any(|other| overlap(&(other.from..other.to), &begun)) {
                continue;
            }

            let given_up = last.given_up.saturating_sub(standstill[0].given_up);
            let calls = counted(given_up, "call");
            let why = format!("it has given up {calls}, and applied no entry meanwhile");
            causes.push(Cause::of_member(Kind::NoProgress, member, period, why));
        }
    }
    causes
}

fn samples(incarnation: &Incarnation) -> Vec<Sample> {
    let mut samples = Vec::new();
    for line in &incarnation.lines {
        if let What::Summary(summary) = &line.what
            && let Some(vitals) = &summary.vitals
        {
            let given_up = vitals.given_up;
            samples.push(Sample { at: line.at, applied: summary.applied, given_up });
        }
    }
    samples
}

/// From the first second in which a call was given up to the last. One such second is no evidence,
/// because a client may have left just before its response.
fn failing_period(standstill: &[Sample]) -> Option<Period> {
    let mut seconds = standstill.windows(2).filter(|pair| pair[1].given_up > pair[0].given_up);
    let first = seconds.next()?;
    let last = seconds.next_back()?;
    Some(first[0].at..last[1].at)
}
