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
        }
    }
}

impl Fault {
    pub fn kind(&self) -> FaultKind {
        match self {
            Fault::Isolate { .. }
            | Fault::CutLinks { .. }
            | Fault::ResetLinks { .. }
            | Fault::Flap { .. }
            | Fault::CutClients { .. }
            | Fault::PartitionInstance(_)
            | Fault::Lag { .. }
            | Fault::StaleLeader { .. }
            | Fault::LateResponses { .. }
            | Fault::IsolateAfterTransfer { .. } => FaultKind::Partition,
            Fault::Delay { .. }
            | Fault::Loss { .. }
            | Fault::ResetConnections { .. }
            | Fault::AbortSnapshotTransfer { .. }
            | Fault::StallSnapshotTransfer { .. }
            | Fault::SlowLinks { .. }
            | Fault::FlipInTransit { .. }
            | Fault::AcceptError { .. }
            | Fault::AddressReuse { .. }
            | Fault::DelayRequest(_)
            | Fault::DelayResponse(_)
            | Fault::LoseResponse(_)
            | Fault::BreakWatch(_)
            | Fault::WithholdRenewals(_)
            | Fault::LagMember { .. }
            | Fault::WrongToken { .. } => FaultKind::Network,
            Fault::Kill { .. }
            | Fault::KillInstance(_)
            | Fault::PowerCut { .. }
            | Fault::PowerCutAll { .. }
            | Fault::RollingRestart { .. }
            | Fault::CrashAtDiskOperation { .. } => FaultKind::Crash,
            Fault::Pause { .. } | Fault::Freeze { .. } | Fault::PauseInstance(_) => {
                FaultKind::Pause
            }
            Fault::SlowSteps { .. } => FaultKind::SlowSteps,
            Fault::FsyncStall { .. }
            | Fault::FsyncSlow { .. }
            | Fault::ReadStall { .. }
            | Fault::DataStall { .. }
            | Fault::DiskFreeze { .. } => FaultKind::SlowDisk,
            Fault::WriteError { .. }
            | Fault::FsyncError { .. }
            | Fault::FsyncDataLoss { .. }
            | Fault::DiskError(_)
            | Fault::NoSpace { .. }
            | Fault::LogOutage { .. } => FaultKind::DiskError,
            Fault::Rollback { .. }
            | Fault::BitRot { .. }
            | Fault::ReadError { .. }
            | Fault::FailingReads { .. }
            | Fault::CorruptWal { .. }
            | Fault::MisdirectedWrite { .. }
            | Fault::CorruptMemory { .. }
            | Fault::CorruptDataFile { .. }
            | Fault::CorruptStoredValue { .. }
            | Fault::CorruptIncomingSnapshot { .. }
            | Fault::CorruptOutgoingSnapshot { .. }
            | Fault::CorruptCheckpoints { .. }
            | Fault::CorruptAfterWalRelease { .. } => FaultKind::Corruption,
            Fault::ClockRate { .. } | Fault::ClockJump { .. } => FaultKind::Clock,
            Fault::AddMember { .. }
            | Fault::UpdateMember { .. }
            | Fault::RemoveMember { .. }
            | Fault::ReplaceMember { .. } => FaultKind::Membership,
            Fault::Terminate { .. }
            | Fault::Upgrade { .. }
            | Fault::TransferLeader { .. }
            | Fault::Compact {} => FaultKind::Operation,
            Fault::Burst { .. } | Fault::Greedy { .. } => FaultKind::Overload,
        }
    }
}
