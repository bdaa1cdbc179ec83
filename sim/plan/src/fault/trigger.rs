//! Event-triggered faults. Many bugs appear only if a second fault immediately follows a rare
//! event.

use serde::{Deserialize, Serialize};

/// Delays an action until the `nth` event of a kind, on any member. The count begins at 1, at the
/// action's time. If the event does not come before the phase ends, the fault does not happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Trigger {
    pub event: TriggerEvent,
    pub nth: u64,
}

/// The kinds of events that can trigger a fault. `cluster/event_log/triggers.rs` maps member events
/// to these kinds. The variant names are also RNG labels, so renaming one changes generated plans.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TriggerEvent {
    /// A starting member has loaded its data.
    Started,
    /// A member has become a candidate.
    Candidacy,
    /// A member has become the leader.
    Elected,
    /// A leader has begun an automatic leadership transfer, or an operator is requesting one. The
    /// event occurs on the successor.
    LeadershipTransfer,
    /// A follower no longer knows a leader.
    LeaderLost,
    /// Entries or a vote have been fsynced.
    Synced,
    /// Uncommitted entries have been overwritten.
    Truncated,
    /// A member has learned that an entry is committed.
    Committed,
    /// An entry has been applied.
    Applied,
    /// A membership change has been applied.
    MembersChanged,
    /// The leader has proposed a membership change.
    ChangeProposed,
    /// A member is applying an auth change that can take access away.
    UsersChanged,
    /// A compaction is being proposed automatically, or applied.
    Compacted,
    /// A lease grant has been applied.
    LeaseGranted,
    /// A client has received a keep-alive response.
    LeaseRenewed,
    /// A lease has expired or was revoked.
    LeaseEnded,
    /// A checkpoint has been written.
    Checkpointed,
    /// Data files have been rewritten or merged.
    Rewritten,
    /// A snapshot has been offered or accepted.
    TransferOffered,
    /// A snapshot download has started or resumed.
    TransferBegun,
    /// A snapshot download has ended.
    TransferEnded,
    /// A downloaded snapshot has been installed.
    Installed,
    /// A member has detected corruption or data loss.
    DamageFound,
    /// The WAL, a value or a data file has been repaired.
    Repaired,
    /// Recovery from data loss has finished, or a state has left quarantine.
    Recovered,
    /// A member has reported a stalled fsync.
    SyncStalled,
    /// A peer has become unreachable.
    PeerLost,
    /// A peer has become reachable again.
    PeerBack,
    /// An alarm has been raised or cleared.
    AlarmChanged,
    /// A disk has filled up, or has free space again.
    DiskFull,
    /// A member is shutting down.
    Stopped,
    /// A production client has connected to a member, and not for the first time.
    ClientReconnected,
    /// A production client has received the confirmation of a new or resumed watch.
    WatchCreated,
    /// A production client has held a lock for a while, and intends to keep it for another second.
    LockHeld,
}

/// Per-mille probability that a plan has a fault triggered by each event kind. Rare events get high
/// probabilities because most runs never produce them. `real_clients.rs` generates the faults
/// that follow the events of production clients.
pub(crate) const SHARES: &[(TriggerEvent, u64)] = &[
    (TriggerEvent::Started, 80),
    (TriggerEvent::Candidacy, 20),
    (TriggerEvent::Elected, 200),
    (TriggerEvent::LeadershipTransfer, 250),
    (TriggerEvent::LeaderLost, 80),
    (TriggerEvent::Synced, 20),
    (TriggerEvent::Truncated, 400),
    (TriggerEvent::Committed, 20),
    (TriggerEvent::Applied, 20),
    (TriggerEvent::MembersChanged, 100),
    (TriggerEvent::ChangeProposed, 250),
    (TriggerEvent::UsersChanged, 150),
    (TriggerEvent::Compacted, 80),
    (TriggerEvent::LeaseGranted, 20),
    (TriggerEvent::LeaseRenewed, 80),
    (TriggerEvent::LeaseEnded, 80),
    (TriggerEvent::Checkpointed, 120),
    (TriggerEvent::Rewritten, 150),
    (TriggerEvent::TransferOffered, 100),
    (TriggerEvent::TransferBegun, 300),
    (TriggerEvent::TransferEnded, 200),
    (TriggerEvent::Installed, 300),
    (TriggerEvent::DamageFound, 200),
    (TriggerEvent::Repaired, 300),
    (TriggerEvent::Recovered, 200),
    (TriggerEvent::SyncStalled, 20),
    (TriggerEvent::PeerLost, 20),
    (TriggerEvent::PeerBack, 20),
    (TriggerEvent::AlarmChanged, 100),
    (TriggerEvent::DiskFull, 200),
    (TriggerEvent::Stopped, 20),
];
