//! Small plans whose true causes are known, to score the diagnosis (`cargo sim diagnosis`).
//!
//! A cluster with the default timeouts gets one or two long faults. It is examined while they last,
//! and again when they are over.

use crate::clients::{Weights, Workload};
use crate::fault::{Action, Fault, Shape, Target};
use crate::options::Options;
use crate::plan::Plan;
use sim_machine::random::SimRng;
use std::ops::Range;

/// The kinds of faults that are injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TrueCause {
    Killed,
    PowerCut,
    Paused,
    /// The member is partitioned from its peers and from the diagnostic tool.
    Isolated,
    Partition,
    OneLinkCut,
    OneWayCut,
    SlowNetwork,
    /// All links lose 30 % of their packets.
    PacketLoss,
    /// All links are too slow for the load.
    Overload,
    SyncsStall,
    DiskFrozen,
    DiskSlow,
    DiskFull,
}

impl TrueCause {
    /// Whether it makes messages late on all links.
    pub fn delays_all_links(self) -> bool {
        matches!(self, TrueCause::SlowNetwork | TrueCause::PacketLoss | TrueCause::Overload)
    }
}

const CAUSES: [TrueCause; 14] = {
    use TrueCause::*;
    [
        Killed,
        PowerCut,
        Paused,
        Isolated,
        Partition,
        OneLinkCut,
        OneWayCut,
        SlowNetwork,
        PacketLoss,
        Overload,
        SyncsStall,
        DiskFrozen,
        DiskSlow,
        DiskFull,
    ]
};

/// The ground truth for one injected fault.
#[derive(Clone, Debug)]
pub struct Injected {
    pub cause: TrueCause,
    /// Its target. It has no meaning for a fault that only affects links.
    pub member: usize,
    /// The affected links, each from one member to another.
    pub links: Vec<(usize, usize)>,
    pub time_ms: Range<u64>,
}

/// A plan and its ground truth.
#[derive(Clone, Debug)]
pub struct Outage {
    pub plan: Plan,
    pub faults: Vec<Injected>,
    /// When the cluster is examined: during all faults, and after them.
    pub examined_at_ms: [u64; 2],
}

impl Outage {
    /// Generates one or two overlapping faults with different targets, and a plan that injects
    /// them.
    pub fn generate(seed: u64) -> Outage {
        let mut rng = SimRng::new(seed, "outage");
        let size = *rng.pick(&[3, 3, 3, 5]);
        let mut members: Vec<usize> = (0..size).collect();
        rng.shuffle(&mut members);

        // Diagnosis starts five election timeouts after the last fault begins.
        let starts_ms: Vec<u64> =
            (0..rng.between(1, 2)).map(|_| rng.between(3_000, 5_000)).collect();
        let during_ms = starts_ms.iter().max().expect("outage should have a fault") + 5_000;
        let mut faults: Vec<Injected> = Vec::new();
        for start_ms in starts_ms {
            let cause = *rng.pick(&CAUSES);
            // The network has a single latency setting, so only one fault can change it at a time.
            let is_delayed = faults.iter().any(|other| other.cause.delays_all_links());
            if cause.delays_all_links() && is_delayed {
                continue;
            }

            let time_ms = start_ms..during_ms + rng.between(2_100, 4_000);
            faults.push(Injected {
                cause,
                member: members[0],
                links: links(cause, &members),
                time_ms,
            });
            // The next fault gets another target.
            members.rotate_left(1);
        }
        let after_ms = faults.iter().map(|fault| fault.time_ms.end).fold(0, u64::max) + 6_000;

        let mut options = Options::production(size);
        options.flags.insert("flight-recorder-bytes".into(), "1048576".into());
        let mut plan = Plan { seed, duration_ms: after_ms, ..plain_plan(options) };
        plan.workload.operations = after_ms / 100;
        plan.actions = faults.iter().flat_map(Injected::actions).collect();
        Outage { plan, faults, examined_at_ms: [during_ms, after_ms] }
    }
}

/// A plan with a few ordinary clients. It has no duration, no operations and no faults yet.
fn plain_plan(options: Options) -> Plan {
    Plan {
        seed: 0,
        duration_ms: 0,
        options,
        workload: Workload {
            clients: 4,
            operations: 0,
            keys: 20,
            timeout_ms: 1_000,
            weights: Weights {
                put: 6,
                get: 4,
                range: 1,
                delete: 1,
                transaction: 2,
                compact: 0,
                any: 0,
            },
            ..Workload::default()
        },
        ..Plan::default()
    }
}

/// The links of a fault whose target is the first of `members`.
fn links(cause: TrueCause, members: &[usize]) -> Vec<(usize, usize)> {
    let (one_side, other_side) = match cause {
        TrueCause::Isolated => members.split_at(1),
        TrueCause::Partition => members.split_at(members.len() / 2),
        TrueCause::OneLinkCut => members[..2].split_at(1),
        TrueCause::SlowNetwork | TrueCause::PacketLoss | TrueCause::Overload => (members, members),
        TrueCause::OneWayCut => return vec![(members[0], members[1])],
        _ => return Vec::new(),
    };

    let mut links = Vec::new();
    for &one in one_side {
        for &other in other_side.iter().filter(|other| **other != one) {
            links.extend([(one, other), (other, one)]);
        }
    }
    links
}

impl Injected {
    fn actions(&self) -> Vec<Action> {
        let target = Target::Member(self.member);
        let for_ms = self.time_ms.end - self.time_ms.start;
        let cut = Fault::CutLinks { shape: Shape::Directed, links: self.links.clone(), for_ms };
        let faults = match self.cause {
            TrueCause::Killed => vec![Fault::Kill { target, down_ms: for_ms }],
            TrueCause::PowerCut => vec![Fault::PowerCut { target, down_ms: for_ms }],
            TrueCause::Paused => vec![Fault::Pause { target, for_ms }],
            TrueCause::Isolated => vec![cut, Fault::CutClients { target, for_ms }],
            TrueCause::Partition | TrueCause::OneLinkCut | TrueCause::OneWayCut => vec![cut],
            TrueCause::SlowNetwork => {
                vec![Fault::Delay { links: Vec::new(), from_ms: 100, to_ms: 200, for_ms }]
            }
            TrueCause::PacketLoss => {
                vec![Fault::Loss { links: self.links.clone(), per_mille: 300, for_ms }]
            }
            TrueCause::Overload => {
                vec![Fault::SlowLinks { bytes_per_second: 4_000, value_bytes: 100_000, for_ms }]
            }
            TrueCause::SyncsStall => vec![Fault::FsyncStall { target, for_ms }],
            TrueCause::DiskFrozen => vec![Fault::DiskFreeze { target, for_ms }],
            TrueCause::DiskSlow => {
                vec![Fault::FsyncSlow { target, from_ms: 150, to_ms: 600, for_ms }]
            }
            TrueCause::DiskFull => vec![Fault::NoSpace { target, slack_bytes: 0, for_ms }],
        };
        faults.into_iter().map(|fault| Action::at(self.time_ms.start, fault)).collect()
    }
}
