//! The coverage points that events, exits and calls reach. Each function gets the view before them.

use detcd_env::recorder::{Event, Integrity, RoleName, Transfer};
use detcd_proto::{Error, from_message};
use sim_check::history::Call;
use sim_check::history::calls::{Request, Response};
use sim_check::member_set::{each, has};
use sim_check::observation::Configuration;
use sim_check::view::View;

/// The points whose condition is true.
fn reached<const N: usize>(points: [(&'static str, bool); N]) -> Vec<&'static str> {
    points.into_iter().filter(|(_, is_reached)| *is_reached).map(|(point, _)| point).collect()
}

pub(super) fn of_event(view: &View, member: usize, event: &Event) -> Vec<&'static str> {
    let own = &view.members[member];
    match *event {
        Event::Recovered { last_index, commit, applied, is_lost, .. } => reached([
            // Every log begins with one entry for each initial member.
            ("recovered with entries", last_index > view.plan.options.members as u64),
            ("recovered uncommitted entries", last_index > commit),
            ("started without a usable checkpoint", is_lost),
            ("recovered from a checkpoint", !is_lost && applied > 0),
        ]),
        Event::RoleChanged { role: RoleName::Leader, term, .. } if !own.is_leader => reached([
            (
                "two concurrent leaders",
                view.members.iter().any(|it| it.is_leader && it.term < term),
            ),
            ("leader changed", view.last_elected().is_some_and(|previous| previous != member)),
        ]),
        Event::MembersChanged { ref members, ref removed, .. } => {
            of_configuration(view, member, view.configuration_of(members, removed))
        }
        Event::Integrity { integrity: Integrity::Quarantined, .. } => reached([
            ("corruption detected", true),
            ("leader detected its own corruption", own.is_leader),
        ]),
        _ => Vec::from_iter(single_point(view, member, event)),
    }
}

fn single_point(view: &View, member: usize, event: &Event) -> Option<&'static str> {
    let own = &view.members[member];
    Some(match *event {
        // With kubeadm's settings, a healthy member also becomes trusted at every start.
        Event::Integrity { integrity: Integrity::Trusted, .. } if own.was_quarantined => {
            "quarantine lifted"
        }
        Event::SyncStalled { .. } => "slow fsync reported",
        Event::OwnAlarm { raised: true } => "alarm raised",
        Event::OwnAlarm { raised: false } => "alarm cleared automatically",
        Event::PeerDown { .. } => "peer exit detected",
        Event::AutoCompaction { .. } => "automatic compaction",
        Event::DiskFull { full: true } => "disk full",
        Event::DiskFull { full: false } => "full disk regained space",
        Event::Checkpointed { .. } => "checkpoint taken",
        Event::Rewritten { files: 2.., .. } => "data files merged",
        Event::Rewritten { .. } => "data file rewritten",
        Event::Installed { .. } => "snapshot installed",
        Event::Transfer(Transfer::Offered) if own.is_receiving_snapshot => {
            "snapshot offered during a transfer"
        }
        Event::Transfer(Transfer::Resumed) => "snapshot transfer resumed",
        Event::CheckpointFallback => "fell back to an older checkpoint",
        Event::LogRepaired => "WAL rewritten",
        Event::Recovering { is_over: false } => "hole in the log",
        Event::Recovering { is_over: true } => "recovered from data loss",
        Event::Corrupt { .. } => "data file corrupt",
        Event::ScrubFoundCorruption => "scrub found corruption",
        Event::ValuesRepaired { .. } => "value repaired",
        Event::FileRepaired { .. } => "data file repaired",
        Event::LeaseGranted { index, id, .. } if view.leases.get(&id)?.index < index => {
            "lease ID reused"
        }
        Event::LeaseEnded { index, id, expired, .. } if view.is_new_lease_change(id, index) => {
            match view.leases.get(&id) {
                _ if !expired => "lease revoked",
                Some(grant) if grant.at < own.elected_at => "lease carried over to another leader",
                _ => "lease expired",
            }
        }
        _ => return None,
    })
}

/// Who has joined, was promoted or was removed in the configuration that `member` has applied.
fn of_configuration(view: &View, member: usize, new: Configuration) -> Vec<&'static str> {
    let old = view.log.configuration().unwrap_or_default();
    let is_added = member >= view.plan.options.members;
    let removed_voters = new.removed & !old.removed & old.voters;
    reached([
        ("member joined", is_added && has(new.voters | new.learners, member)),
        ("learner promoted", old.learners & new.voters != 0),
        ("member removed", removed_voters != 0),
        ("leader removed", each(removed_voters).any(|slot| view.members[slot].is_leader)),
    ])
}

pub(super) fn of_exit(view: &View, member: usize) -> Vec<&'static str> {
    let voters = view.voters();
    let up = voters.iter().filter(|voter| **voter != member && view.members[**voter].up).count();
    reached([
        ("crash during a snapshot transfer", view.members[member].is_receiving_snapshot),
        ("all down", up == 0),
        ("quorum lost", voters.len() > 1 && up <= voters.len() / 2),
    ])
}

/// The coverage point that a completed call reaches, if any. `newest` is the highest revision that
/// any client has seen.
pub(super) fn of_call(call: &Call, newest: i64) -> Option<&'static str> {
    if let Some(text) = call.error() {
        return match from_message(text)? {
            Error::NoSpace => Some("rejected: no space"),
            Error::NotServing => Some("rejected: member not serving"),
            Error::NoLeader => Some("rejected: no leader"),
            Error::Timeout => Some("timed out on the server"),
            Error::TooManyRequests => Some("rejected: too many requests"),
            Error::Compacted => Some("rejected: revision compacted"),
            Error::PermissionDenied => Some("permission denied"),
            _ => None,
        };
    }

    match (&call.request, call.response()?) {
        (Request::Range(range), read) if range.serializable && read.revision() < newest => {
            Some("stale serializable read")
        }
        (Request::Range(range), read) if (1..read.revision()).contains(&range.revision) => {
            Some("read of an old revision")
        }
        (_, Response::Txn(txn)) if !txn.succeeded => Some("compare-and-swap failed"),
        (_, Response::Compact(_)) => Some("compacted"),
        _ => None,
    }
}
