//! Suggested fixes for each diagnosed cause.

use crate::detcdctl::doctor::finding::{Finding, Severity};
use detcd_timeline::diagnosis::{Cause, Diagnosis, Kind};
use detcd_timeline::record::Obstacle;

/// Returns a finding for each ongoing fault.
pub(crate) fn open_faults(diagnosis: &Diagnosis) -> Vec<Finding> {
    diagnosis.open().map(|cause| finding(diagnosis, cause)).collect()
}

pub(crate) fn finding(diagnosis: &Diagnosis, cause: &Cause) -> Finding {
    let severity =
        if diagnosis.headline().is_some() { Severity::Broken } else { Severity::Warning };
    let mut what = format!("{}: {}.", diagnosis.describe(cause), cause.evidence);
    // Don't capitalize the message about an absent member, which starts with its name.
    if !cause.kind.is_absence() {
        what[..1].make_ascii_uppercase();
    }
    Finding { severity, what, remedy: remedy(cause.kind), page: page(cause.kind) }
}

/// The suggested fix for the outage described by `Diagnosis::headline`.
pub(crate) fn for_outage(diagnosis: &Diagnosis) -> &'static str {
    match diagnosis.quorum_obstacle() {
        Some(Obstacle::NoMajorityInSight(_)) => {
            "Run `detcdctl doctor` on another member's machine before you change anything."
        }
        Some(Obstacle::NoQuorum(_) | Obstacle::SlowQuorum(_) | Obstacle::Alarm(_)) => {
            "Writes hang or fail until enough of the faults below are repaired."
        }
        None if diagnosis.open().next().is_some() => {
            "Repair the faults below, or reduce the load. `detcdctl top` shows who causes it."
        }
        None => "No fault is open. If one has just ended, run this command again in ten seconds.",
    }
}

fn remedy(kind: Kind) -> &'static str {
    match kind {
        Kind::Down => {
            "Start it on its own data directory. If it can't start, delete nothing, and read its \
             log. If it does run, a firewall on its machine rejects all connections."
        }
        Kind::Paused => "Check the CPU limit, the load and the swap of its machine.",
        Kind::Unreachable { .. } => {
            "See whether its machine and its process run, and then check its network. If it has \
             another client address, name that with --endpoints."
        }
        Kind::DiskStalled => {
            "Check that volume and the kernel's log. The member goes on when its disk does; a \
             restart does not help. Calls to it fail meanwhile: if the others are a quorum, stop \
             it, and its clients move to them."
        }
        Kind::DiskSlow { .. } => "Find out what else uses that disk, or whether it is throttled.",
        Kind::DiskFull => "Free space on its file system. Delete none of the member's own files.",
        Kind::Partition => {
            "Check the routes and firewalls between their peer URLs. Their logs have the errors."
        }
        Kind::Rejected => {
            "Their logs have advice for this error. With TLS, each --peer-cert-file must be \
             signed by a CA in the --peer-trusted-ca-file of all members."
        }
        Kind::UnreliableLinks => {
            "Measure the packet loss between them with ping, and check the load on their links."
        }
        Kind::LongSync | Kind::Silence => "Look again in a few seconds.",
        Kind::SlowLinks { .. } => "Check the network between them, and their CPU load.",
        Kind::NoProgress => {
            "Read the members' logs. If they say that the connection for entries is silent, the \
             network drops large packets: check its MTU. Otherwise see the load with \
             `detcdctl top`."
        }
        Kind::ClockJump { .. } => "Check the time service of its machine.",
    }
}

fn page(kind: Kind) -> &'static str {
    if kind == Kind::DiskFull {
        "docs/runbooks/space-exceeded.md"
    } else if kind == Kind::Rejected {
        "docs/reference/tls.md"
    } else {
        "docs/runbooks/no-leader.md"
    }
}
