//! Compares diagnosed causes with the injected faults.

use detcd_timeline::diagnosis::{Cause, CauseKind, Diagnosis, diagnose};
use detcd_timeline::recording::{Observations, WallMicros};
use sim_plan::outage::{Injected, Outage, TrueCause};
use std::ops::Range;

/// The time between two samples of `Examination::syncs`.
pub const SAMPLE_MS: u64 = 100;
/// How early a diagnosed cause may begin, since peer contact is only intermittent.
const EARLY_MS: u64 = 1_500;
/// How late a diagnosed cause may end, since members need time to reconnect.
const LATE_MS: u64 = 4_000;

/// The result of running an `Outage`.
pub struct Examination {
    /// The observations collected from the members during the faults and after them.
    pub observations: [Observations; 2],
    /// For each sample and member: how many syncs its simulated disk has begun.
    pub syncs: Vec<Vec<u64>>,
    /// The wall clock at the start of the run.
    pub epoch: WallMicros,
}

/// The accuracy of one diagnosis.
#[derive(Debug, Default)]
pub struct Assessment {
    /// Each fault that had an effect, with its diagnosis, or `None` if it was missed.
    pub diagnosed: Vec<(TrueCause, Option<CauseKind>)>,
    /// The number of faults that had no effect, or were hidden by another.
    pub without_effect: usize,
    /// False positives: diagnosed causes that were not injected.
    pub false_positives: Vec<CauseKind>,
    /// Descriptions of all diagnosed causes.
    pub words: Vec<String>,
}

impl Assessment {
    pub fn is_correct(&self) -> bool {
        self.false_positives.is_empty()
            && self.diagnosed.iter().all(|(_, diagnosed)| diagnosed.is_some())
    }
}

/// Scores the diagnoses made during and after the faults.
pub fn assess(outage: &Outage, examination: &Examination) -> [Assessment; 2] {
    [0, 1].map(|index| {
        let diagnosis = diagnose(&examination.observations[index]);
        let at_ms = outage.examined_at_ms[index];
        Comparison { faults: &outage.faults, examination, diagnosis, at_ms }.verdict()
    })
}

/// Members are named `m0`, `m1` and so on, so the diagnosis gives them the plan's numbers.
struct Comparison<'a> {
    faults: &'a [Injected],
    examination: &'a Examination,
    diagnosis: Diagnosis,
    at_ms: u64,
}

impl Comparison<'_> {
    fn verdict(&self) -> Assessment {
        let mut verdict = Assessment::default();
        for fault in self.faults {
            if self.has_effect(fault) {
                verdict.diagnosed.push((fault.cause, self.diagnosis_of(fault)));
            } else {
                verdict.without_effect += 1;
            }
        }

        for cause in &self.diagnosis.causes {
            if !self.is_real(cause) {
                verdict.false_positives.push(cause.kind);
            }
            verdict.words.push(format!(
                "{:?} ms: {}",
                self.time_ms(cause),
                self.diagnosis.describe(cause)
            ));
        }
        verdict
    }

    /// Whether a fault had an observable effect. This is decided from the simulated disks and the
    /// plan, never from what the members report.
    fn has_effect(&self, fault: &Injected) -> bool {
        let start_ms = fault.time_ms.start;
        let end_ms = fault.time_ms.end.min(self.at_ms);
        match fault.cause {
            // A sync has waited for one and a half election timeouts.
            TrueCause::SyncsStall => self.syncs(fault.member, start_ms..end_ms - 1_500) > 0,
            // The disk was still in use towards the end.
            TrueCause::DiskSlow => self.syncs(fault.member, end_ms - 3_000..end_ms) >= 3,
            _ => fault.links.is_empty() || !self.visible_links(fault).is_empty(),
        }
    }

    /// How many syncs a member's disk began between the first and last sample within `time_ms`.
    fn syncs(&self, member: usize, time_ms: Range<u64>) -> u64 {
        let first = &self.examination.syncs[time_ms.start.div_ceil(SAMPLE_MS) as usize];
        let last = &self.examination.syncs[(time_ms.end / SAMPLE_MS) as usize];
        last[member] - first[member]
    }

    /// The links of a fault, without those that another fault has taken out of use.
    fn visible_links(&self, fault: &Injected) -> Vec<(usize, usize)> {
        let mut links = fault.links.clone();
        for other in self.faults.iter().filter(|other| other.member != fault.member) {
            if is_correct_diagnosis(CauseKind::Unreachable { is_refused: false }, other.cause) {
                links.retain(|&(from, to)| from != other.member && to != other.member);
            } else if fault.cause.delays_all_links() {
                links.retain(|link| !has_link(&other.links, *link));
            }
        }
        links
    }

    /// The kind of the diagnosed cause that matches a fault's member or links. The cause must be
    /// open if the fault is still active at `at_ms`, and closed otherwise.
    fn diagnosis_of(&self, fault: &Injected) -> Option<CauseKind> {
        let is_open = fault.time_ms.contains(&self.at_ms);
        let mut missing_links = self.visible_links(fault);
        for cause in &self.diagnosis.causes {
            if !is_correct_diagnosis(cause.kind, fault.cause)
                || self.diagnosis.is_open(cause) != is_open
            {
                continue;
            }

            missing_links.retain(|link| !has_link(&cause.links, *link));
            let has_its_links = match fault.cause {
                // These faults are not detected on every link, because idle links are rarely
                // measured.
                TrueCause::PacketLoss | TrueCause::Overload => true,
                _ => missing_links.is_empty(),
            };
            if cause.members == [fault.member] || (!cause.links.is_empty() && has_its_links) {
                return Some(cause.kind);
            }
        }
        None
    }

    /// Whether injected faults explain a diagnosed cause: its member or all of its links, and its
    /// time range.
    fn is_real(&self, cause: &Cause) -> bool {
        let mut faults: Vec<&Injected> = self
            .faults
            .iter()
            .filter(|fault| is_correct_diagnosis(cause.kind, fault.cause))
            .collect();
        if cause.links.is_empty() {
            faults.retain(|fault| cause.members == [fault.member]);
        }

        let time_ms = self.time_ms(cause);
        cause.links.iter().all(|link| faults.iter().any(|fault| has_link(&fault.links, *link)))
            && faults.iter().any(|fault| fault.time_ms.start <= time_ms.start + EARLY_MS)
            && faults.iter().any(|fault| time_ms.end <= fault.time_ms.end + LATE_MS)
    }

    /// The time range of a diagnosed cause, converted from wall-clock time to the run's time.
    fn time_ms(&self, cause: &Cause) -> Range<u64> {
        let epoch = self.examination.epoch;
        cause.from.saturating_sub(epoch) / 1_000..cause.to.saturating_sub(epoch) / 1_000
    }
}

/// Whether the diagnosis `diagnosed` correctly describes the injected fault `truth`.
fn is_correct_diagnosis(diagnosed: CauseKind, truth: TrueCause) -> bool {
    use TrueCause::*;
    let causes: &[TrueCause] = match diagnosed {
        CauseKind::Down => &[Killed, PowerCut],
        CauseKind::Paused => &[Paused],
        CauseKind::Unreachable { .. } => &[Killed, PowerCut, Paused, Isolated],
        CauseKind::DiskStalled => &[SyncsStall, DiskFrozen],
        CauseKind::DiskSlow { .. } => &[DiskSlow],
        CauseKind::LongSync => &[DiskSlow, SyncsStall, DiskFrozen],
        CauseKind::DiskFull => &[DiskFull],
        CauseKind::Partition => &[Isolated, Partition, OneLinkCut, OneWayCut],
        CauseKind::Silence => &[Isolated, Partition, OneLinkCut, OneWayCut, PacketLoss],
        CauseKind::SlowLinks { .. } => &[SlowNetwork, PacketLoss, Overload],
        CauseKind::UnreliableLinks => &[PacketLoss, Overload],
        CauseKind::Rejected | CauseKind::NoProgress | CauseKind::ClockJump { .. } => &[],
    };
    causes.contains(&truth)
}

/// Whether `links` contains this link, in either direction.
fn has_link(links: &[(usize, usize)], (one, other): (usize, usize)) -> bool {
    links.contains(&(one, other)) || links.contains(&(other, one))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scores one cause against a ground truth of m1 being down from 5 s to 10 s.
    fn is_correct(kind: CauseKind, member: usize, seconds: Range<u64>) -> bool {
        let faults = [Injected {
            cause: TrueCause::Killed,
            member: 1,
            links: vec![],
            time_ms: 5_000..10_000,
        }];
        let examination = Examination { observations: Default::default(), syncs: vec![], epoch: 0 };
        let cause = Cause {
            kind,
            members: vec![member],
            links: vec![],
            from: seconds.start * 1_000_000,
            to: seconds.end * 1_000_000,
            evidence: String::new(),
        };
        let mut diagnosis =
            Diagnosis { causes: vec![cause], end: 20_000_000, ..Default::default() };
        diagnosis.member_list.names = vec!["m0".into(), "m1".into()];
        Comparison { faults: &faults, examination: &examination, diagnosis, at_ms: 20_000 }
            .verdict()
            .is_correct()
    }

    #[test]
    fn diagnosis_with_wrong_kind_member_or_time_is_rejected() {
        assert!(is_correct(CauseKind::Down, 1, 5..10));
        assert!(!is_correct(CauseKind::Paused, 1, 5..10));
        assert!(!is_correct(CauseKind::Down, 0, 5..10));
        assert!(!is_correct(CauseKind::Down, 1, 1..10));
        assert!(!is_correct(CauseKind::Down, 1, 5..19));
    }
}
