//! Checks Lock and Election requests, and the locks of the production client.
//!
//! All of them queue their callers by creating a key `NAME/LEASE` for each one. The caller with
//! the oldest key holds the lock or leads the election.

use crate::causes::conditions::Conditions;
use crate::coverage::Coverage;
use crate::explanation::describe_entry;
use crate::guarantee::{DETAILS, Guarantee, Violation};
use crate::history::calls::{Request, Response};
use crate::history::rejections::rejection;
use crate::history::{Call, History, HoldEnd, LockHold};
use crate::model::{Model, State, queue_key};
use bytes::Bytes;
use detcd_proto::Error;
use detcd_proto::mvccpb::KeyValue;
use detcd_proto::v3electionpb::LeaderKey;
use kv_model::summary;
use sim_machine::time::{Nanos, SECOND};
use std::ops::Range;

/// Errors indicating that a key is not in its queue.
const REJECTIONS: [&str; 3] =
    ["mutex: session is expired", "election: not leader", "election: no leader"];

pub(super) fn is_rejection(text: &str) -> bool {
    REJECTIONS.contains(&text)
}

struct Checker<'a> {
    history: &'a History,
    model: &'a Model,
    conditions: &'a Conditions,
}

/// Checks each lock and election call, and each observer of an election, against the model.
pub(super) fn check(
    history: &History,
    model: &Model,
    conditions: &Conditions,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let checker = Checker { history, model, conditions };
    for call in history.calls.iter().filter(|call| call.request.is_lock_or_election()) {
        if let Some(reason) = checker.contradiction(call) {
            return Err(call.violation(Guarantee::LockFencing, &reason));
        }
        if call.response().is_some() {
            coverage.mark_exercised(Guarantee::LockFencing);
        }
        if checker.has_lost_key_to_another_call(call) {
            coverage.reach("lock key reused during a wait");
        }
    }

    for announcements in &history.observed {
        checker.check_observer(announcements)?;
    }

    for hold in &history.lock_holds {
        if let Some(reason) = checker.hold_contradiction(hold) {
            let text = format!("the production client c{} {reason}{DETAILS}{hold:?}", hold.client);
            return Err(Violation::new(Guarantee::MutualExclusion, Some(hold.time.end), text));
        }
        coverage.mark_exercised(Guarantee::MutualExclusion);
        if checker.has_outlived_session(hold) {
            coverage.reach("real client reported a lost lock before its lease expired");
        }
    }
    Ok(())
}

/// The key that an Unlock or Resign request deletes.
fn released_key(request: &Request) -> Option<&Bytes> {
    match request {
        Request::Unlock(unlock) => Some(&unlock.key),
        Request::Resign(resign) => Some(&resign.leader.as_ref()?.key),
        _ => None,
    }
}

impl Checker<'_> {
    /// Checks that an observer of an election saw real leader values, in order and without gaps.
    fn check_observer(&self, announcements: &[KeyValue]) -> Result<(), Violation> {
        let are_real =
            announcements.iter().all(|kv| self.get(&kv.key, kv.mod_revision).as_ref() == Some(kv));
        let are_ordered =
            announcements.is_sorted_by_key(|kv| (kv.create_revision, kv.mod_revision));
        if !are_real || !are_ordered {
            let text = format!("an observer saw wrong or out-of-order leaders: {announcements:?}");
            return Err(Violation::new(Guarantee::LockFencing, None, text));
        }

        // Only a compaction lets an observer skip an announcement of the leader that it follows.
        let compacted = self.model.states.last().map_or(0, |state| state.revisions.compacted);
        for [earlier, later] in announcements.array_windows() {
            let is_same_leader = earlier.create_revision == later.create_revision;
            let has_gap = later.version > earlier.version + 1;
            if is_same_leader && has_gap && earlier.mod_revision >= compacted {
                let text = format!("an observer saw nothing between {earlier:?} and {later:?}");
                return Err(Violation::new(Guarantee::LockFencing, None, text));
            }
        }
        Ok(())
    }

    /// Whether a Lock call was rejected, although a key with its name existed when it returned.
    fn has_lost_key_to_another_call(&self, call: &Call) -> bool {
        let Request::Lock(lock) = &call.request else { return false };
        let newest = self.states(call).last().map_or(0, |state| state.revisions.newest);
        call.error().is_some_and(is_rejection)
            && self.get(&queue_key(&lock.name, lock.lease), newest).is_some()
    }

    /// The key of a leader at a revision, unless it was deleted or recreated.
    fn leader_kv(&self, leader: &LeaderKey, revision: i64) -> Option<KeyValue> {
        self.get(&leader.key, revision).filter(|kv| kv.create_revision == leader.rev)
    }

    /// The model's version of a key at a revision, or `None` if the key did not exist then.
    fn get(&self, key: &Bytes, revision: i64) -> Option<KeyValue> {
        self.model.keys.live(key, &[], revision).pop()
    }

    /// The oldest key with the prefix `NAME/` at a revision. (`0` is the byte after `/`.)
    fn first_in_queue(&self, name: &[u8], revision: i64) -> Option<KeyValue> {
        let start = [name, b"/"].concat().into();
        let queue = self.model.keys.live(&start, &[name, b"0"].concat(), revision);
        queue.into_iter().min_by_key(|kv| kv.create_revision)
    }

    /// The model's states from the start of a call to its return.
    fn states(&self, call: &Call) -> &[State] {
        self.model.states_since(call.context.window.first, &call.context)
    }

    /// Returns the reason that a request's outcome is impossible, if any.
    fn contradiction(&self, call: &Call) -> Option<String> {
        let mut revisions = self.states(call).iter().map(|state| state.revisions.newest);
        let is_rejected = call.error().is_some_and(is_rejection);

        // The outcome is possible if it is correct at any revision during the call.
        let is_possible = match (&call.request, call.response()) {
            (Request::Lock(lock), _) => {
                return self.waiter_contradiction(call, &lock.name, lock.lease);
            }
            (Request::Campaign(campaign), _) => {
                return self.waiter_contradiction(call, &campaign.name, campaign.lease);
            }
            // A timeout or the like says nothing about the queue.
            (_, None) if !is_rejected => true,
            (
                Request::Leader(asked) | Request::Observe(asked),
                Some(Response::Leader(ttl_response)),
            ) => revisions
                .any(|revision| self.first_in_queue(&asked.name, revision) == ttl_response.kv),
            // "No leader" requires an empty queue.
            (Request::Leader(asked), _) => {
                revisions.any(|revision| self.first_in_queue(&asked.name, revision).is_none())
            }
            // A success leaves the new value in the leader's key. A rejection means it was gone.
            (Request::Proclaim(proclaim), _) => {
                let leader = proclaim.leader.as_ref()?;
                revisions.any(|revision| match self.leader_kv(leader, revision) {
                    Some(kv) => {
                        !is_rejected && kv.value == proclaim.value && kv.lease == leader.lease
                    }
                    None => is_rejected,
                })
            }
            // After Resign and Unlock, the key must be gone.
            (Request::Resign(resign), _) => {
                let leader = resign.leader.as_ref()?;
                revisions.any(|revision| self.leader_kv(leader, revision).is_none())
            }
            (request, _) => {
                let key = released_key(request)?;
                revisions.any(|revision| self.get(key, revision).is_none())
            }
        };
        if is_possible { None } else { Some("no queue state matches the response".into()) }
    }

    /// Returns the reason that a Lock or Campaign outcome is impossible, if any.
    fn waiter_contradiction(&self, call: &Call, name: &[u8], lease: i64) -> Option<String> {
        let key = queue_key(name, lease);
        let states = self.states(call);

        // On success, the caller's key must be first in the queue at the response's revision.
        if let Some(response) = call.response() {
            let Some(first) = self.first_in_queue(name, response.revision()) else {
                return Some("the queue is empty".into());
            };
            if first.key != key || first.lease != lease {
                let holder = summary::key(&first.key);
                let since = first.create_revision;
                return Some(format!(
                    "{holder}, created at revision {since}, is first in the queue"
                ));
            }
            if let Some(index) = self.unrequested_deletion(&key, response.revision()) {
                let entry = describe_entry(self.history, self.model, index);
                return Some(format!(
                    "the service deleted the holder's key in entry {index} ({entry})"
                ));
            }
            return None;
        }

        // "Session expired" and the like are right only if the lease or the key was gone.
        let error = call.error()?;
        if is_rejection(error) || rejection(error) == Some(Error::LeaseNotFound) {
            let lacks_lease = states.iter().any(|state| !state.leases.contains_key(&lease));
            let deleted = self.deletion_after(&key, states[0].revisions.newest);
            let newest = states.last()?.revisions.newest;
            if !lacks_lease && deleted.is_none_or(|revision| revision > newest) {
                return Some("the lease and key existed throughout the request".into());
            }
        }

        // Without a fault, a caller that is first in the queue must get its response promptly.
        let Range { start: called_at, end: returned_at } = call.context.time();
        let due = returned_at.saturating_sub(self.conditions.timing.response);
        if called_at < due
            && self.conditions.is_fault_free(call.context.member, called_at..returned_at)
        {
            let revision = self.model.states[self.history.committed_at(due)].revisions.newest;
            if self.first_in_queue(name, revision).is_some_and(|kv| kv.key == key) {
                return Some("the request blocked despite being first in the queue".into());
            }
        }
        None
    }

    /// Returns the reason that a client was wrong about holding a lock, if any.
    ///
    /// A lock has one holder at a time if each holder's key is the oldest in the queue, and stays
    /// until its hold ends. That is checked even if no other client happened to take the lock.
    fn hold_contradiction(&self, hold: &LockHold) -> Option<&'static str> {
        if self.first_in_queue(&hold.name, hold.revision).as_ref() != Some(&hold.kv) {
            return Some("acquired a lock that another client held");
        }

        let deletion = self.deleting_entry(&hold.kv.key, hold.revision);
        let during_hold = deletion.filter(|index| self.history.entries[index].at <= hold.time.end);
        let Some(index) = during_hold else {
            return (hold.end == HoldEnd::KeyDeleted)
                .then_some("gave up a lock that it still held");
        };

        // No client can protect its lock against a deletion or a revocation by another client.
        if self.model.writes.contains_key(&index) || self.is_expiry_due_to_fast_clock(hold, index) {
            return None;
        }
        Some("still held its lock after its lease expired, so the lock could have two holders")
    }

    /// Whether a member's clock ran fast enough to explain that entry `index` expired a lease
    /// during its hold. A session allows for only 1% of drift.
    ///
    /// A hold must end less than one TTL after a renewal was sent. Between that renewal and the
    /// expiry, some clock must therefore have counted a full TTL in less time.
    fn is_expiry_due_to_fast_clock(&self, hold: &LockHold, index: u64) -> bool {
        let leases = &self.model.states[index as usize - 1].leases;
        let ttl: Nanos = leases[&hold.kv.lease].ttl_secs.unsigned_abs() * SECOND;

        // Every call records the clocks, and this one began no later than the renewal.
        let mut calls = self.history.calls.iter().map(|call| &call.context);
        let Some(first) = calls.find(|call| call.called_at + ttl > hold.time.end) else {
            return false;
        };
        let mut clocks = first.clocks.iter().zip(&self.history.entries[&index].clocks);
        clocks.any(|(start, end)| end.saturating_sub(*start) >= ttl)
    }

    /// Whether a holder's lease expired after its client had reported the loss of its session.
    fn has_outlived_session(&self, hold: &LockHold) -> bool {
        let Some(index) = self.deleting_entry(&hold.kv.key, hold.revision) else { return false };
        hold.end == HoldEnd::SessionLost
            && !self.model.writes.contains_key(&index)
            && self.history.entries[&index].at > hold.time.end
    }

    /// The index of the log entry that first deletes a key after `revision`.
    fn deleting_entry(&self, key: &Bytes, revision: i64) -> Option<u64> {
        let deleted = self.deletion_after(key, revision)?;
        Some(self.model.states.partition_point(|state| state.revisions.newest < deleted) as u64)
    }

    /// The first revision after `revision` in which a key is deleted.
    fn deletion_after(&self, key: &Bytes, revision: i64) -> Option<i64> {
        let mut versions = self.model.keys.versions.get(key)?.iter();
        versions.find(|kv| kv.version == 0 && kv.mod_revision > revision).map(|kv| kv.mod_revision)
    }

    /// The log entry in which the server deleted the key of a lock holder after revision
    /// `acquired`, although no client asked for that and the lease did not expire. Such a bug
    /// occurs if the server cleans up after an earlier, abandoned call of the same client.
    fn unrequested_deletion(&self, key: &Bytes, acquired: i64) -> Option<u64> {
        let index = self.deleting_entry(key, acquired)?;
        // A lease expiry is not in `writes`, and is a valid reason for the deletion.
        let deletion = self.model.writes.get(&index)?;

        // The deletion is also valid if a client had sent that very request (such as LeaseRevoke),
        // or an Unlock or Resign for the key.
        let mut earlier =
            self.history.calls.iter().filter(|call| call.context.window.first < index);
        let is_requested = earlier.any(|call| {
            call.request == deletion.request || released_key(&call.request) == Some(key)
        });
        if is_requested { None } else { Some(index) }
    }
}
