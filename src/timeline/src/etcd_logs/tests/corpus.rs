//! Loads the recordings in `testdata/etcd/corpus`, and judges a report against their truth.

use crate::diagnosis::CauseKind;
use crate::etcd_logs::EtcdLogs;
use crate::etcd_logs::file::Splitter;
use crate::etcd_logs::finding::{Fault, Finding};
use crate::etcd_logs::line::{self, Entry, Line};
use crate::periods::{Period, Periods, SECOND, overlap};
use crate::recording::WallMicros;
use detcd_env::flight::line::id_of;
use serde::Deserialize;
use std::fs;
use std::path::{Path, PathBuf};

/// By how much a statement's period may contradict the truth.
const TOLERANCE_US: u64 = 5 * SECOND;

/// The fields are described in `testdata/etcd/README.md`.
#[derive(Deserialize)]
pub(super) struct Truth {
    start_us: WallMicros,
    ids: Vec<String>,
    pub(super) faults: Vec<TrueFault>,
    downtime_ms: Vec<(u64, u64)>,
    member_downtime_ms: Vec<Vec<(u64, u64)>>,
}

#[derive(Deserialize)]
pub(super) struct TrueFault {
    kind: TrueKind,
    members: Vec<usize>,
    links: Vec<(usize, usize)>,
    ms: (u64, u64),
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum TrueKind {
    Down,
    FullDisk,
    Paused,
    SlowDisk,
    Partition,
    Rejected,
    Alarm,
}

/// One outage of a real cluster.
pub(super) struct Case {
    pub(super) name: String,
    pub(super) truth: Truth,
    /// The text of each member's log.
    pub(super) texts: Vec<String>,
    /// The same as numbered lines, which are parsed only once because that is slow.
    pub(super) logs: Vec<Vec<(usize, Entry)>>,
}

pub(super) fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/etcd/corpus")
}

pub(super) fn all() -> Vec<Case> {
    let paths = fs::read_dir(directory()).unwrap().map(|entry| entry.unwrap().path());
    let mut paths = Vec::from_iter(paths.filter(|path| path.is_dir()));
    paths.sort();
    assert!(paths.len() >= 24, "the corpus is incomplete");
    paths.iter().map(|path| Case::load(path.file_name().unwrap().to_str().unwrap())).collect()
}

impl Case {
    pub(super) fn load(name: &str) -> Case {
        let read = |path: String| fs::read_to_string(directory().join(path)).unwrap();
        let truth: Truth = serde_json::from_str(&read(format!("{name}.json"))).unwrap();
        let numbers = 1..=truth.ids.len();
        let texts = Vec::from_iter(numbers.map(|number| read(format!("{name}/etcd-{number}.log"))));

        let logs = texts.iter().map(|text| {
            let entries =
                text.lines().zip(1..).filter_map(|(text, number)| match line::parse(text) {
                    Line::Etcd(entry) => Some((number, entry)),
                    _ => None,
                });
            entries.collect()
        });
        Case { name: name.to_string(), truth, logs: logs.collect(), texts }
    }

    /// Analyzes the lines that `is_kept` selects by their member's position and their time.
    pub(super) fn analyze(&self, is_kept: impl Fn(usize, WallMicros) -> bool) -> Vec<EtcdLogs> {
        let mut excerpts = Vec::new();
        for (member, log) in self.logs.iter().enumerate() {
            let mut splitter = Splitter::new(Path::new(&format!("etcd-{}.log", member + 1)));
            for (number, entry) in log.iter().filter(|(_, entry)| is_kept(member, entry.at)) {
                splitter.add(*number, None, entry.clone());
            }
            excerpts.extend(splitter.finish().unwrap());
        }
        EtcdLogs::of_clusters(excerpts, &[], &mut |_| {}).unwrap()
    }
}

impl Truth {
    pub(super) fn at(&self, ms: u64) -> WallMicros {
        self.start_us + ms * 1_000
    }

    fn periods(&self, ms: &[(u64, u64)]) -> Periods {
        Periods::of(ms.iter().map(|(from, to)| self.at(*from)..self.at(*to)))
    }

    /// When no member accepted a write.
    pub(super) fn downtime(&self) -> Periods {
        self.periods(&self.downtime_ms)
    }

    fn downtime_of(&self, number: usize) -> Periods {
        self.periods(&self.member_downtime_ms[number - 1])
    }

    /// The `N` of `etcd-N` for a position in a report's member list.
    fn number(&self, logs: &EtcdLogs, member: usize) -> usize {
        let list = &logs.diagnosis.member_list;
        match list.ids.iter().find(|(_, position)| **position == member) {
            Some((id, _)) => 1 + self.ids.iter().position(|hex| id_of(hex) == *id).unwrap(),
            None => list.names[member][5..6].parse().unwrap(),
        }
    }

    /// When a fault was in effect. After a link is repaired, its TCP connections stay silent until
    /// their next retransmission, which the writer's downtime shows.
    fn effect(&self, fault: &TrueFault) -> Period {
        let period = self.at(fault.ms.0)..self.at(fault.ms.1);
        let ends = fault.links.iter().flat_map(|(one, other)| [*one, *other]);
        let downtimes = ends.flat_map(|end| Vec::from_iter(self.downtime_of(end).iter()));
        let lasting = downtimes.filter(|downtime| downtime.contains(&period.end));
        period.start..lasting.map(|downtime| downtime.end).fold(period.end, u64::max)
    }

    /// The findings after the cluster's initial startup, about which the truth says nothing.
    fn recorded<'a>(&self, logs: &'a EtcdLogs) -> impl Iterator<Item = &'a Finding> {
        logs.findings.iter().filter(|finding| finding.period.end > self.start_us)
    }

    /// Returns the statements of a report that contradict the truth.
    pub(super) fn false_statements(&self, logs: &EtcdLogs) -> Vec<String> {
        let mut statements = Vec::new();
        for finding in self.recorded(logs) {
            if finding.facts.is_empty() || !self.is_true(logs, finding) {
                statements.push(finding.describe(&logs.diagnosis.member_list));
            }
        }

        let start = logs.diagnosis.start;
        for outage in logs.timeline.outages.iter().filter(|one| start + one.to > self.start_us) {
            let period = start + outage.from..start + outage.to;
            let names = logs.diagnosis.member_list.names.iter().enumerate();
            let mut named = names.filter(|(_, name)| outage.symptom.contains(*name));
            let is_true = if outage.is_partial {
                named.all(|(member, _)| fits(&period, &self.downtime_of(self.number(logs, member))))
            } else {
                fits(&period, &self.downtime())
            };
            if !is_true || outage.explanation.ends_with("[]") {
                statements.push(format!("{outage:?}"));
            }
        }
        statements
    }

    /// Whether one of the causes that a finding lists was in effect on its member or on each link.
    fn is_true(&self, logs: &EtcdLogs, finding: &Finding) -> bool {
        let text = finding.describe(&logs.diagnosis.member_list) + &finding.evidence;
        let listed = self.faults.iter().filter(|fault| fault.kind.is_in(&text));
        let periods_where = |applies: &dyn Fn(&TrueFault) -> bool| {
            Vec::from_iter(listed.clone().filter(|one| applies(one)).map(|one| self.effect(one)))
        };

        let truths = match &finding.fault {
            Fault::Member(_, member) => {
                let number = self.number(logs, *member);
                vec![periods_where(&|fault| fault.involves(number))]
            }
            Fault::Links(_, links) => Vec::from_iter(links.iter().map(|(one, other)| {
                let ends = [*one, *other].map(|end| self.number(logs, end));
                periods_where(&|fault| fault.separates(ends))
            })),
            Fault::NoLeader(member) => {
                vec![self.downtime_of(self.number(logs, *member)).iter().collect()]
            }
            Fault::Alarm(_) => vec![periods_where(&|fault| fault.kind == TrueKind::Alarm)],
        };

        let period = &finding.period;
        let around = period.start.saturating_sub(TOLERANCE_US)..period.end + TOLERANCE_US;
        // Writes may also fail while a member has a leader.
        let must_have_ended = finding.is_over && !matches!(finding.fault, Fault::NoLeader(_));
        truths.into_iter().all(|periods| {
            let mut concurrent = periods.iter().filter(|truth| overlap(truth, &around));
            concurrent.any(|truth| !must_have_ended || truth.end <= around.end)
                && fits(period, &Periods::of(periods))
        })
    }

    /// Whether the first cause that the first finding lists is the one that began the incident.
    pub(super) fn is_first_cause_right(&self, logs: &EtcdLogs) -> bool {
        let Some(finding) = self.recorded(logs).next() else { return self.faults.is_empty() };
        let kinds: &[TrueKind] = match finding.fault {
            Fault::Member(CauseKind::Down, _) if finding.evidence.contains("no space left") => {
                &[TrueKind::FullDisk]
            }
            Fault::Member(CauseKind::Down | CauseKind::Unreachable { .. }, _) => &[TrueKind::Down],
            Fault::Member(CauseKind::Paused, _) => &[TrueKind::Paused],
            Fault::Member(..) => &[TrueKind::SlowDisk],
            Fault::Links(CauseKind::Rejected, _) => &[TrueKind::Rejected],
            Fault::Links(..) => &[TrueKind::Partition],
            Fault::Alarm(_) => &[TrueKind::Alarm],
            Fault::NoLeader(_) => &[],
        };
        self.faults.first().is_some_and(|first| {
            kinds.contains(&first.kind) && overlap(&self.effect(first), &finding.period)
        })
    }
}

impl TrueFault {
    fn involves(&self, number: usize) -> bool {
        self.members.contains(&number)
            || self.links.iter().any(|(one, other)| *one == number || *other == number)
    }

    fn separates(&self, [one, other]: [usize; 2]) -> bool {
        self.members.iter().any(|member| *member == one || *member == other)
            || self.links.iter().any(|link| *link == (one, other) || *link == (other, one))
    }
}

impl TrueKind {
    /// Whether a finding with this text names such a fault as a possible cause.
    fn is_in(self, text: &str) -> bool {
        let words: &[&str] = match self {
            TrueKind::Down | TrueKind::FullDisk => &["is down", "(down"],
            TrueKind::Paused => &["pause"],
            TrueKind::SlowDisk => &["disk"],
            TrueKind::Partition => &["partition"],
            TrueKind::Rejected => &["certificate"],
            TrueKind::Alarm => &["alarm"],
        };
        words.iter().any(|word| text.contains(word))
    }
}

/// Whether no part of `period` that lies outside `truth` exceeds the tolerance.
fn fits(period: &Period, truth: &Periods) -> bool {
    Periods::one(period).without(truth).iter().all(|part| part.end - part.start <= TOLERANCE_US)
}
