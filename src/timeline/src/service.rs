//! The lanes of a user's service in a simulated run. A page that has them hides the Raft details
//! until the reader asks for them.

use serde::Serialize;

/// One instance of the service. Its requests and watches are those of the client with its name. All
/// times are microseconds since the timeline began.
#[derive(Clone, Debug, Serialize)]
pub struct InstanceLanes {
    /// The name of the instance.
    pub name: String,
    /// The states of its process, in order.
    pub process: Vec<Bar>,
    /// Its leases, in the order of their grants.
    pub leases: Vec<Bar>,
    /// Its log lines, with their times.
    pub log: Vec<(u64, String)>,
}

/// A period in one of these lanes.
#[derive(Clone, Debug, Serialize)]
pub struct Bar {
    /// Start time.
    pub from: u64,
    /// End time.
    pub to: u64,
    /// What it stands for.
    pub kind: BarKind,
    /// Its label.
    pub description: String,
}

/// The state of a process, or the fate of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[allow(missing_docs)]
pub enum BarKind {
    Running,
    Paused,
    Down,
    Lease,
    ExpiredLease,
    RevokedLease,
}
