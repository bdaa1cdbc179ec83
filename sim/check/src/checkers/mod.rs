//! The checkers, one in each file, and the table of where their guarantees apply.

mod assertions;
mod availability;
mod backpressure;
mod bounds;
mod containment;
mod exits;
mod failures;
#[cfg(test)]
mod fixture;
mod forks;
mod images;
mod joining;
mod kept_data;
mod liveness;
mod logs;
#[cfg(test)]
mod manual;
mod metrics;
mod model;
mod pages;
mod pods;
mod raft;
mod repair_deadline;
mod repeated_snapshots;
mod responses;
mod responsive;
mod snapshot_offers;
mod transfers;
mod unexplained;
mod upgrade;
mod values;

pub use kept_data::KEPT_PREFIX;
pub use repair_deadline::DETECTION_TIME_MAX;
pub use upgrade::TOO_OLD_VERSION;

use crate::checker::{Row, row};
use crate::guarantee::Guarantee::*;
use crate::scope::RunKind::*;
use crate::scope::Scope;

const PLANS: Scope = Scope::of(&[Plan]);
/// Clusters whose requests all come from the simulator's own clients and scripts.
const KNOWN_CLIENTS: Scope = Scope::of(&[Plan, Scenario]);
/// Clusters whose faults stay within what Raft tolerates, whoever their clients are.
const ANY_CLIENTS: Scope = Scope::of(&[Plan, Scenario, Application, Served, StatefulSet]);
/// Those, and the store fuzzer.
const ONE_LOG: Scope = Scope::of(&[Plan, Scenario, Application, Served, StatefulSet, Store]);
/// Runs whose history has every request.
const MODELED: Scope = Scope::of(&[Plan, Scenario, Store]);
const FORKED: Scope = Scope::of(&[MajorityDataLoss]);
const EVERYWHERE: Scope =
    Scope::of(&[Plan, Scenario, Application, Served, Store, StatefulSet, MajorityDataLoss]);

/// Every exemption from a guarantee is a gap in this table. If several checkers find a violation
/// at the same moment, the earlier row has the verdict.
#[rustfmt::skip]
pub(crate) const TABLE: &[Row] = &[
    // A script may also assert any other guarantee.
    row::<assertions::Assertions>(EVERYWHERE, &[Assertion, NoPanic]),

    row::<unexplained::Unexplained>(ONE_LOG.while_recording(), &[NoSpuriousRepair]),
    row::<unexplained::Unexplained>(KNOWN_CLIENTS.while_recording(), &[
        StableLeadership, NoSpuriousAlarm,
    ]),
    row::<raft::Raft>(ONE_LOG, &[
        ElectionSafety, MonotonicState, LogMatching, StateMachineSafety, CommittedIsDurable,
    ]),
    row::<raft::Raft>(Scope::of(&[Plan, Scenario, StatefulSet]), &[MembershipSafety]),
    row::<exits::Exits>(ANY_CLIENTS, &[CleanExit, NoSpuriousExit]),
    row::<values::Values>(ANY_CLIENTS, &[ValuesReachable]),

    row::<backpressure::Backpressure>(KNOWN_CLIENTS, &[BoundedQueues]),
    row::<bounds::Bounds>(KNOWN_CLIENTS, &[BoundedQueues]),
    row::<containment::Containment>(KNOWN_CLIENTS, &[CorruptionContained]),
    row::<images::Images>(MODELED, &[CheckpointIsExact]),
    row::<joining::Joining>(KNOWN_CLIENTS, &[Authorized, MembershipSafety]),
    row::<liveness::Liveness>(Scope::of(&[Plan, Scenario, StatefulSet, MajorityDataLoss]), &[
        Liveness,
    ]),
    row::<logs::Logs>(KNOWN_CLIENTS, &[Observable]),
    row::<metrics::Metrics>(KNOWN_CLIENTS, &[Observable]),
    row::<pages::Pages>(KNOWN_CLIENTS, &[Observable]),
    // A script's other faults are not known in advance, and may delay the repair.
    row::<repair_deadline::RepairDeadline>(PLANS, &[CorruptionContained]),
    row::<repeated_snapshots::RepeatedSnapshots>(KNOWN_CLIENTS.while_recording(), &[
        NoSpuriousSnapshot,
    ]),
    row::<responsive::Responsive>(KNOWN_CLIENTS, &[Responsive]),
    row::<snapshot_offers::SnapshotOffers>(KNOWN_CLIENTS, &[NoSpuriousSnapshot]),
    row::<transfers::Transfers>(KNOWN_CLIENTS, &[StableLeadership]),
    row::<upgrade::Upgrade>(KNOWN_CLIENTS, &[SafeUpgrade]),

    row::<pods::Pods>(Scope::of(&[StatefulSet]), &[OneCluster, MembershipSafety]),
    row::<exits::Exits>(FORKED, &[CleanExit]),
    row::<kept_data::KeptData>(FORKED, &[RepairKeepsData]),
    row::<forks::Forks>(FORKED, &[
        ForksStayApart, FreshRevisions, LogMatching, StateMachineSafety, MembershipSafety, ApiModel,
        ReplicasAgree, Unique, Reliable, Bookmarkable, PrevKv, BackupIsExact, CheckpointIsExact,
    ]),

    row::<model::Model>(MODELED, &[
        Linearizability, ApiModel, Authorized, NoSpuriousDenial, RejectedIsNotApplied,
        ReplicasAgree, MembershipSafety, NoSpuriousAlarm, Unique, Resumable, Reliable, Bookmarkable,
        PrevKv, NoEarlyExpiry, TimelyExpiry, LockFencing, MutualExclusion, BackupIsExact,
        CheckpointIsExact, ArchiveIsExact,
    ]),
    // The store fuzzer records no causes, so nothing there is known to be due.
    row::<model::Model>(KNOWN_CLIENTS, &[TimelyEvents]),
    row::<responses::Responses>(Scope::of(&[Served, StatefulSet]), &[
        Linearizability, ApiModel, Authorized, NoSpuriousDenial, ReplicasAgree, Unique, Reliable,
        Bookmarkable, PrevKv,
    ]),
    row::<availability::Availability>(PLANS, &[DegradedAvailability]),
    row::<failures::Failures>(KNOWN_CLIENTS, &[TimelyFailover, RequestsTerminate]),
    // The watch streams of a script must not fail either.
    row::<failures::Failures>(KNOWN_CLIENTS.without_scripts(), &[
        SteadyStateAvailability, LoadBalancing, TimelyWrites,
    ]),
];
