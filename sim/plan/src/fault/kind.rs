//! Broad fault categories for the sweep summary.

use super::Fault;
use serde::{Deserialize, Serialize};

/// A group of fault classes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultKind {
    Partition,
    Network,
    Crash,
    Pause,
    SlowSteps,
    SlowDisk,
    DiskError,
    Corruption,
    Clock,
    Membership,
    Operation,
    Overload,
    DataLoss,
    Kubernetes,
}

impl FaultKind {
    /// The label of this kind in the summary of a sweep.
    pub fn plural(self) -> &'static str {
        match self {
            FaultKind::Partition => "partitions",
            FaultKind::Network => "delays, losses and broken connections",
            FaultKind::Crash => "crashes and power cuts",
            FaultKind::Pause => "process pauses",
            FaultKind::SlowSteps => "periods of slow steps (dense plans)",
            FaultKind::SlowDisk => "slow or stalled disks",
            FaultKind::DiskError => "failing or full disks",
            FaultKind::Corruption => "file or memory corruptions",
            FaultKind::Clock => "skewed or jumping clocks",
            FaultKind::Membership => "membership changes",
            FaultKind::Operation => "stops, upgrades and leadership transfers",
            FaultKind::Overload => "bursts and greedy clients",
            FaultKind::DataLoss => "lost disks, restores and forced starts",
            FaultKind::Kubernetes => "scalings, lost volumes and API server outages",
        }
    }
}

/// A pattern that matches the faults of the given kinds. `Instance` stands for the faults on a
/// user's service, which are left out of the other kinds here. [`Fault`] must be in scope.
///
/// A `match` that implements the faults of some kinds lists the other kinds with this macro instead
/// of `_`, so that it fails to compile when it lacks one of its own.
#[macro_export]
macro_rules! faults_of {
    (Partition) => { $crate::faults_of!(@
        Isolate CutLinks ResetLinks Flap CutClients Lag StaleLeader LateResponses
        IsolateAfterTransfer
    ) };
    (Network) => { $crate::faults_of!(@
        Delay Loss ResetConnections AbortSnapshotTransfer StallSnapshotTransfer SlowLinks
        FlipInTransit FailPeerCalls AcceptError AddressReuse LagMember WrongToken
    ) };
    (Crash) => { $crate::faults_of!(@
        Kill PowerCut PowerCutAll RollingRestart CrashAtDiskOperation
    ) };
    (Pause) => { $crate::faults_of!(@ Pause Freeze) };
    (SlowSteps) => { $crate::faults_of!(@ SlowSteps) };
    (SlowDisk) => { $crate::faults_of!(@ FsyncStall FsyncSlow ReadStall DataStall DiskFreeze) };
    (DiskError) => { $crate::faults_of!(@
        WriteError FsyncError FsyncDataLoss DiskError NoSpace LogOutage
    ) };
    (Corruption) => { $crate::faults_of!(@
        Rollback BitRot ReadError FailingReads CorruptWal MisdirectedWrite CorruptMemory
        CorruptDataFile CorruptStoredValue CorruptIncomingSnapshot CorruptOutgoingSnapshot
        CorruptCheckpoints CorruptAfterWalRelease
    ) };
    (Clock) => { $crate::faults_of!(@ ClockRate ClockJump) };
    (Membership) => { $crate::faults_of!(@ AddMember UpdateMember RemoveMember ReplaceMember) };
    (Operation) => { $crate::faults_of!(@ Terminate Upgrade TransferLeader Compact) };
    (Overload) => { $crate::faults_of!(@ Burst Greedy) };
    (DataLoss) => { $crate::faults_of!(@ LoseDisk ForceNewCluster) };
    (Kubernetes) => { $crate::faults_of!(@ ReplaceVolume Scale ApiServerOutage) };
    (Instance) => { $crate::faults_of!(@
        PartitionInstance DelayRequest DelayResponse LoseResponse BreakWatch WithholdRenewals
        KillInstance PauseInstance
    ) };
    (@ $($fault:ident)+) => { $(Fault::$fault { .. })|+ };
    ($first:ident $($kind:ident)+) => {
        $crate::faults_of!($first) $(| $crate::faults_of!($kind))+
    };
}

impl Fault {
    pub fn kind(&self) -> FaultKind {
        match self {
            faults_of!(Partition) | Fault::PartitionInstance(_) => FaultKind::Partition,
            faults_of!(Network)
            | Fault::DelayRequest(_)
            | Fault::DelayResponse(_)
            | Fault::LoseResponse(_)
            | Fault::BreakWatch(_)
            | Fault::WithholdRenewals(_) => FaultKind::Network,
            faults_of!(Crash) | Fault::KillInstance(_) => FaultKind::Crash,
            faults_of!(Pause) | Fault::PauseInstance(_) => FaultKind::Pause,
            faults_of!(SlowSteps) => FaultKind::SlowSteps,
            faults_of!(SlowDisk) => FaultKind::SlowDisk,
            faults_of!(DiskError) => FaultKind::DiskError,
            faults_of!(Corruption) => FaultKind::Corruption,
            faults_of!(Clock) => FaultKind::Clock,
            faults_of!(Membership) => FaultKind::Membership,
            faults_of!(Operation) => FaultKind::Operation,
            faults_of!(Overload) => FaultKind::Overload,
            faults_of!(DataLoss) => FaultKind::DataLoss,
            faults_of!(Kubernetes) => FaultKind::Kubernetes,
        }
    }
}
