//! Checks that leases never expire while renewed in time, and expire soon after renewals stop.
//!
//! The lower bound uses the monotonic clock of the leader that expired the lease, so wall-clock
//! jumps must have no effect.

use crate::causes::conditions::Conditions;
use crate::coverage::Coverage;
use crate::guarantee::{Guarantee, Violation};
use crate::history::calls::{Request, Response};
use crate::history::requests;
use crate::history::summary::LeaseId;
use crate::history::{Call, Context, History};
use crate::model::Model;
use detcd_proto::raftpb;
use detcd_proto::raftpb::request::Op;
use sim_machine::time::{MILLISECOND, Nanos, SECOND};

/// No member's clock runs more than this many times faster than real time, even under a fault.
const CLOCK_RATE_MAX: u64 = 2;
/// Time allowed for a leader to detect and commit a lease expiry.
const EXPIRY_LAG_MAX: Nanos = 750 * MILLISECOND;

/// One lease, from its grant to its end. Its ID may be granted again afterwards.
struct Lease {
    id: i64,
    ttl: Nanos,
    /// The index of the log entry that granted it.
    granted: u64,
    /// The index of the log entry that revoked or expired it, if there is one.
    ended: Option<u64>,
}

impl std::fmt::Display for Lease {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Lease { id, ttl, granted, ended } = self;
        write!(f, "lease {} (TTL {} s, granted in entry {granted}", LeaseId(*id), ttl / SECOND)?;
        match ended {
            Some(index) => write!(f, ", removed in entry {index})"),
            None => f.write_str(")"),
        }
    }
}

impl Lease {
    /// Whether leaders checkpoint this lease's remaining TTL in the log. As in etcd, they do so
    /// only if the TTL exceeds the lease checkpoint interval.
    fn is_long(&self, history: &History) -> bool {
        self.ttl > history.limits.lease_checkpoint_interval
    }
}

/// Checks that no lease of the run ended too early or too late.
pub(super) fn check(
    history: &History,
    model: &Model,
    conditions: &Conditions,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let leases = leases(model);
    for (number, lease) in leases.iter().enumerate() {
        let next_grant = leases[number + 1..].iter().find(|other| other.id == lease.id);
        let next_grant = next_grant.map_or(u64::MAX, |next| next.granted);
        check_not_early(history, lease, next_grant, coverage)?;
        check_saved_ttls(history, lease)?;
        check_not_late(history, conditions, lease, coverage)?;
        check_remaining_ttl(history, conditions, lease)?;

        if has_expiry_after(history, lease, next_grant) {
            coverage.reach("lease ID reused during an expiry");
        }
    }
    Ok(())
}

/// Whether the log has an expiry of this lease at or after `index`.
fn has_expiry_after(history: &History, lease: &Lease, index: u64) -> bool {
    history.entries.range(index..).any(|(_, entry)| {
        matches!(
            &entry.request,
            Some(raftpb::Request { op: Some(Op::LeaseExpire(expiry)), .. })
                if expiry.granted_at.contains(&lease.granted)
        )
    })
}

/// All leases that the log has granted, in order.
fn leases(model: &Model) -> Vec<Lease> {
    let mut leases = Vec::new();
    for (granted, write) in &model.writes {
        if let Ok(Response::LeaseGrant(grant)) = &write.expected {
            let mut later = *granted..model.states.len() as u64;
            let ended =
                later.find(|index| !model.states[*index as usize].leases.contains_key(&grant.id));
            let ttl = grant.ttl.unsigned_abs().saturating_mul(SECOND);
            leases.push(Lease { id: grant.id, ttl, granted: *granted, ended });
        }
    }
    leases
}

/// Checks that a lease ended only because a client revoked it, or at least a TTL after its last
/// acknowledged renewal. `next_grant` is the log index at which its ID is reused.
fn check_not_early(
    history: &History,
    lease: &Lease,
    next_grant: u64,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let Some(end) = lease.ended.map(|index| &history.entries[&index]) else { return Ok(()) };
    let mut calls = history.calls.iter().filter(|call| call.context.called_at <= end.at);
    if let Some(raftpb::Request { op: Some(Op::LeaseRevoke(_)), .. }) = &end.request {
        if calls.any(|call| call.request == requests::revoke(lease.id)) {
            return Ok(());
        }
        let text = format!("{lease} was revoked without a client request");
        return Err(Violation::new(Guarantee::NoEarlyExpiry, Some(end.at), text));
    }

    for call in calls {
        // Consider only grants and renewals of this lease, not of another one with its ID.
        let Context { clocks, window, .. } = &call.context;
        if !restarts_ttl(call, lease) || !(lease.granted..next_grant).contains(&window.last) {
            continue;
        }

        // Measure from the start of the call to the expiry, on the expiring leader's clock.
        let leader = history.leaders[&end.term];
        let mut lifetime = end.clocks[leader] - clocks[leader];

        // A lease checkpoint passes the remaining TTL on to the next leader. Part of the TTL has
        // then passed on an earlier leader's clock, so take the fastest clock.
        let term = history.entries.get(&window.first).map_or(0, |entry| entry.term);
        if lease.is_long(history) && term < end.term {
            let times =
                end.clocks.iter().zip(clocks).map(|(end, start)| end.saturating_sub(*start));
            lifetime = times.fold(lifetime, Nanos::max);
        }

        if lifetime < lease.ttl {
            let reason = format!("{lease} expired only {} ms later", lifetime / MILLISECOND);
            return Err(call.violation(Guarantee::NoEarlyExpiry, &reason));
        }
        coverage.mark_exercised(Guarantee::NoEarlyExpiry);
    }
    Ok(())
}

/// A remaining TTL that a leader has saved in the log for the next one.
struct SavedTtl {
    index: u64,
    at: Nanos,
    remaining: Nanos,
}

/// The remaining TTLs that the log has for a lease, in order.
fn saved_ttls(history: &History, lease: &Lease) -> Vec<SavedTtl> {
    let mut saved = Vec::new();
    for (&index, entry) in history.entries.range(lease.granted..lease.ended.unwrap_or(u64::MAX)) {
        if let Some(raftpb::Request { op: Some(Op::LeaseCheckpoint(logged)), .. }) = &entry.request
            && logged.term == entry.term
            && let Some(own) = logged.leases.iter().find(|it| it.granted_at == lease.granted)
        {
            // 0 clears an earlier checkpoint, so the full TTL applies again.
            let remaining = match own.remaining_ttl.unsigned_abs() {
                0 => lease.ttl,
                secs => secs.saturating_mul(SECOND),
            };
            saved.push(SavedTtl { index, at: entry.at, remaining });
        }
    }
    saved
}

/// Checks that a checkpointed TTL is never shorter than a renewal promised. A shorter TTL would
/// cause an early expiry only on an ill-timed leader change, which few runs would hit.
fn check_saved_ttls(history: &History, lease: &Lease) -> Result<(), Violation> {
    let saved = saved_ttls(history, lease);

    // Once a TTL is checkpointed, the next renewal must be committed to the log, which would take
    // too long for a short lease.
    if !lease.is_long(history)
        && let Some(SavedTtl { index, at, .. }) = saved.first()
    {
        let text = format!("entry {index} saves the remaining TTL of the short {lease}");
        return Err(Violation::new(Guarantee::NoEarlyExpiry, Some(*at), text));
    }

    let life = lease.granted..lease.ended.unwrap_or(u64::MAX);

    for call in history.calls.iter().filter(|call| restarts_ttl(call, lease)) {
        let last = call.context.window.last;
        if !life.contains(&last) {
            continue;
        }

        // Begin with the TTL that was in effect when the renewal returned.
        let time = call.context.time();
        let in_effect = saved.partition_point(|ttl| ttl.index <= last).saturating_sub(1);
        for SavedTtl { index, at, remaining } in &saved[in_effect..] {
            // The most of the TTL that any clock can have used up since the renewal was sent.
            let used_max = (time.end.max(*at) - time.start).saturating_mul(CLOCK_RATE_MAX);
            if remaining.saturating_add(used_max) < lease.ttl {
                let reason = format!("entry {index} leaves {lease} only {} s", remaining / SECOND);
                return Err(call.violation(Guarantee::NoEarlyExpiry, &reason));
            }
        }
    }
    Ok(())
}

/// Checks that a lease expired soon after its TTL had passed without a renewal. Only unbroken time
/// under one healthy leader counts, because a new leader extends leases.
fn check_not_late(
    history: &History,
    conditions: &Conditions,
    lease: &Lease,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let ended = lease.ended.map_or(Nanos::MAX, |index| history.entries[&index].at);
    let mut renewed = history.entries[&lease.granted].at;
    for call in history.calls.iter().filter(|call| call.context.called_at < ended) {
        if matches!(call.request, Request::LeaseKeepAlive(renewal) if renewal.id == lease.id) {
            // A keep-alive without a response may still take effect when the fault is over.
            let mut latest = call.context.time().end;
            if !call.has_definite_outcome() {
                latest = conditions.next_fault_free(call.context.member, latest);
            }
            renewed = renewed.max(latest);
        }
    }

    // A clock may run 10% slow, and a new leader adds an election timeout.
    let limit = (lease.ttl / 9 + conditions.timing.election / 9).saturating_mul(10);
    let lifetime = conditions.longest_steady(renewed..ended);
    if lifetime > limit.saturating_add(EXPIRY_LAG_MAX) {
        let text = format!("{lease} survived for {} ms without a renewal", lifetime / MILLISECOND);
        return Err(Violation::new(Guarantee::TimelyExpiry, Some(renewed), text));
    }
    // Only a lease that went unrenewed for a while has put this check to the test.
    if lifetime > lease.ttl / 2 {
        coverage.mark_exercised(Guarantee::TimelyExpiry);
    }
    Ok(())
}

/// Whether a call has granted or renewed a lease with this ID.
fn restarts_ttl(call: &Call, lease: &Lease) -> bool {
    match call.response() {
        Some(Response::LeaseGrant(grant)) => grant.id == lease.id,
        Some(Response::LeaseKeepAlive(renewal)) => renewal.id == lease.id && renewal.ttl > 0,
        _ => false,
    }
}

/// Checks each reported remaining TTL against the preceding renewals.
fn check_remaining_ttl(
    history: &History,
    conditions: &Conditions,
    lease: &Lease,
) -> Result<(), Violation> {
    let life = lease.granted..lease.ended.unwrap_or(u64::MAX);
    let calls = history.calls.iter().filter(|call| life.contains(&call.context.window.last));

    for call in calls.clone().filter(|call| life.contains(&call.context.window.first)) {
        let Some(Response::LeaseTimeToLive(ttl_response)) = call.response() else { continue };
        if ttl_response.id != lease.id {
            continue;
        }

        // A new leader extends all leases by an election timeout.
        let extension_secs = (conditions.timing.election / SECOND) as i64;
        if ttl_response.ttl > ttl_response.granted_ttl + extension_secs {
            return Err(call.violation(Guarantee::TimelyExpiry, "the reported TTL is too long"));
        }

        // The TTL cannot have run down faster than the fastest clock since the last renewal.
        let call_time = call.context.time();
        let mut earlier = calls.clone().filter(|other| other.context.time().end < call_time.start);
        let Some(renewal) = earlier.rfind(|other| restarts_ttl(other, lease)) else { continue };
        let used_max = (call_time.end - renewal.context.called_at) * CLOCK_RATE_MAX;
        let left_secs_min = ttl_response.granted_ttl - used_max.div_ceil(SECOND) as i64;
        if ttl_response.ttl < left_secs_min {
            return Err(call.violation(Guarantee::NoEarlyExpiry, "the reported TTL is too short"));
        }
    }
    Ok(())
}
