//! Leases, with their attached keys, TTLs and (on the leader) deadlines.
//!
//! A lease's grant, checkpoints and keys come from the log and are identical on every replica. Its
//! deadline exists only on the leader and uses the monotonic clock, so wall-clock jumps neither
//! expire nor extend a lease. Passing the deadline has no effect by itself: the leader proposes an
//! expiry, and the lease is revoked when that entry is applied.
//!
//! Renewals are not logged, so a new leader resets each lease to its full TTL, as in etcd. A dead
//! client's lease therefore survives for as long as leader changes are less than one TTL apart.
//! Only for long leases (over five minutes) does the leader log the remaining TTL, as a lease
//! checkpoint. The next renewal resets that checkpoint through the log.

mod encoding;
mod invariants;
mod orphans;
mod schedule;

pub use encoding::BadEncoding;

use crate::mix::mix;
use crate::work::WorkCounter;
use bytes::Bytes;
use detcd_env::Threshold;
use detcd_proto::{Error, Result};
use orphans::Orphans;
use schedule::Schedule;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};
use std::time::Duration;

/// The longest TTL that a client can request, in seconds, as in etcd's `lessor.go`.
pub(crate) const TTL_SECS_MAX: i64 = 9_000_000_000;

/// The estimated memory of a lease without its keys.
const LEASE_BYTES: usize = 640;
/// The estimated memory for attaching one key, excluding the key's own bytes.
const ATTACHMENT_BYTES: usize = 80;
/// An expiring lease deletes all its keys atomically, and that can't be rejected for lack of
/// memory. Each key beyond this count is therefore charged `DELETION_BYTES` in advance.
const SMALL_LEASE_KEYS: usize = 1000;
const DELETION_BYTES: usize = 384;

/// The maximum number of leases whose timers a new leader starts in one step.
const PROMOTION_STEP_LEASES: Threshold = Threshold::new("lease/promotion-step-leases", 2048, 1);

/// The default interval at which the leader logs the remaining TTL of a long lease.
pub const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);

/// Lease options that take effect when a member becomes leader.
#[derive(Clone, Copy, Debug)]
pub struct LeaderOptions {
    /// Added to every lease's TTL on promotion. Set to the election timeout, to make up for the
    /// time in which clients had no leader to send keep-alives to.
    pub extend: Duration,
    /// How often the remaining TTL of a long lease is logged. A new leader extends a lease by at
    /// most this interval.
    pub checkpoint_interval: Duration,
}

impl Default for LeaderOptions {
    fn default() -> LeaderOptions {
        LeaderOptions { extend: Duration::ZERO, checkpoint_interval: CHECKPOINT_INTERVAL }
    }
}

/// Identifies one grant of a lease. Lease IDs can be reused after revocation, so a deferred action
/// such as an expiry must specify which grant it applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The lease's ID.
    pub id: i64,
    /// The index of the log entry that granted it.
    pub index: u64,
}

/// Why a lease was not renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewError {
    /// This member does not track deadlines. The caller must contact the leader.
    NotPrimary,
    /// There is no such lease. The client gets a TTL of 0.
    NotFound,
    /// The deadline has passed and the expiry is being proposed. The caller waits for the outcome.
    Expiring,
}

/// The result of a keep-alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renewed {
    /// The renewed TTL, in seconds.
    pub ttl: i64,
    /// The grant that was renewed.
    pub grant: Grant,
    /// Whether a shorter remaining TTL is logged or about to be logged for this lease. If so, the
    /// caller must reset it through the log before responding, or a new leader would expire the
    /// lease early.
    pub must_reset_ttl: bool,
}

/// The response to a TimeToLive request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeToLive {
    /// The granted TTL, in seconds.
    pub granted: i64,
    /// The remaining TTL in whole seconds. Negative between the deadline and the revocation, and
    /// `None` on a follower.
    pub remaining: Option<i64>,
}

#[derive(Clone, Debug)]
struct Lease {
    /// The index of the log entry that granted it.
    granted_at: u64,
    ttl: i64,
    /// The remaining time at the last checkpoint in seconds, or 0 for the full TTL.
    remaining_ttl: i64,
    keys: BTreeSet<Bytes>,
    /// The sums of `attachment_hash` and `attachment_bytes` over `keys`, so that a revocation does
    /// not have to visit them.
    keys_hash: u64,
    keys_bytes: usize,
}

impl Lease {
    /// The remaining TTL according to the log: the last checkpoint's value, or else the full TTL.
    fn logged_ttl(&self) -> Duration {
        let secs = if self.remaining_ttl > 0 { self.remaining_ttl } else { self.ttl };
        Duration::from_secs(u64::try_from(secs).expect("a TTL is positive"))
    }
}

/// The set of leases on one replica.
///
/// Invariants:
/// - every TTL is within 1..=TTL_SECS_MAX, no ID is 0;
/// - the remaining time of the last checkpoint is within 0..=ttl;
/// - a lease without a timer in the leader's `schedule` has not changed since the promotion;
/// - `hash` is the sum of the hashes of all leases and attachments.
#[derive(Debug)]
pub struct Lessor {
    min_ttl: i64,
    leases: BTreeMap<i64, Lease>,
    /// `None` unless this member is the leader.
    schedule: Option<Schedule>,
    hash: u64,
    /// The sum of `attachment_bytes` over all attached keys.
    attachment_bytes: usize,
    orphans: Orphans,
    /// The leases and attached keys visited.
    pub(crate) work: WorkCounter,
}

/// The memory for attaching a key to a lease that already has `other_keys` keys. At most 256 bytes
/// of the key count, because a longer key shares its memory with the store.
fn attachment_bytes(key: &Bytes, other_keys: usize) -> usize {
    let deletion_bytes = if other_keys < SMALL_LEASE_KEYS { 0 } else { DELETION_BYTES };
    ATTACHMENT_BYTES + key.len().min(256) + deletion_bytes
}

impl Lessor {
    /// A lessor without leases. Shorter TTLs are raised to `min_ttl_secs`.
    pub fn new(min_ttl_secs: i64) -> Lessor {
        Lessor {
            min_ttl: min_ttl_secs.max(1),
            leases: BTreeMap::new(),
            schedule: None,
            hash: 0,
            attachment_bytes: 0,
            orphans: Orphans::default(),
            work: WorkCounter::default(),
        }
    }

    /// The memory used by all leases and their key lists, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.leases.len() * LEASE_BYTES + self.attachment_bytes + self.orphans.memory_bytes()
    }

    /// The TTL to grant for a request of `requested_ttl` seconds. The minimum TTL is a local
    /// setting, so call this before proposing and never during apply.
    pub fn granted_ttl(&self, requested_ttl: i64) -> i64 {
        requested_ttl.max(self.min_ttl)
    }

    // --- changes from the log ---

    /// Grants a lease for `ttl` seconds and returns the effective TTL. On the leader, the countdown
    /// starts at `now`.
    ///
    /// # Errors
    ///
    /// Returns `LeaseNotFound` (for ID 0), `LeaseTtlTooLarge` or `LeaseExists`, as etcd does.
    pub fn grant(&mut self, grant: Grant, ttl: i64, now: Duration) -> Result<i64> {
        let Grant { id, index: granted_at } = grant;
        if id == 0 {
            return Err(Error::LeaseNotFound);
        }
        if ttl > TTL_SECS_MAX {
            return Err(Error::LeaseTtlTooLarge);
        }
        if self.leases.contains_key(&id) {
            return Err(Error::LeaseExists);
        }

        let ttl = ttl.max(1);
        let lease = Lease {
            granted_at,
            ttl,
            remaining_ttl: 0,
            keys: BTreeSet::new(),
            keys_hash: 0,
            keys_bytes: 0,
        };
        let time_left = lease.logged_ttl();
        self.hash = self.hash.wrapping_add(lease_hash(id, &lease));
        self.leases.insert(id, lease);
        self.work.add(1);

        if let Some(schedule) = &mut self.schedule {
            schedule.start(id, ttl, now, now + time_left);
        }
        Ok(ttl)
    }

    /// Revokes a lease and returns its keys for the caller to delete.
    ///
    /// # Errors
    ///
    /// Returns `LeaseNotFound` if the lease does not exist.
    pub fn revoke(&mut self, id: i64) -> Result<BTreeSet<Bytes>> {
        let Some(lease) = self.leases.remove(&id) else {
            return Err(Error::LeaseNotFound);
        };

        if let Some(schedule) = &mut self.schedule {
            schedule.remove(id);
        }
        self.work.add(1);

        self.hash = self.hash.wrapping_sub(lease_hash(id, &lease));
        self.hash = self.hash.wrapping_sub(lease.keys_hash);
        self.attachment_bytes -= lease.keys_bytes;
        Ok(lease.keys)
    }

    /// Whether the lease has been granted and not yet revoked.
    pub fn exists(&self, id: i64) -> bool {
        self.leases.contains_key(&id)
    }

    /// Whether this grant is still valid.
    pub fn is_current_grant(&self, grant: Grant) -> bool {
        self.leases.get(&grant.id).is_some_and(|lease| lease.granted_at == grant.index)
    }

    /// Attaches a key to a lease, which must exist (apply has checked it). ID 0 means no lease.
    pub fn attach(&mut self, key: &Bytes, id: i64) {
        if id == 0 {
            return;
        }
        let lease = self.leases.get_mut(&id);
        let lease =
            lease.unwrap_or_else(|| panic!("{key:?} attached to lease {id}, which is gone"));
        self.work.add(1);
        // The key was attached already, so the totals do not change.
        if lease.keys.replace(key.clone()).is_some() {
            return;
        }

        let hash = attachment_hash(id, key);
        lease.keys_hash = lease.keys_hash.wrapping_add(hash);
        self.hash = self.hash.wrapping_add(hash);

        let bytes = attachment_bytes(key, lease.keys.len() - 1);
        lease.keys_bytes += bytes;
        self.attachment_bytes += bytes;
    }

    /// Attaches the orphans that have this lease ID, if the lease exists.
    pub(crate) fn attach_orphans(&mut self, id: i64) {
        if self.exists(id) {
            for key in self.orphans.take(id) {
                self.attach(&key, id);
            }
        }
    }

    /// Attaches every orphan whose lease exists.
    pub(crate) fn attach_all_orphans(&mut self) {
        for id in self.orphans.lease_ids() {
            self.work.add(1);
            self.attach_orphans(id);
        }
    }

    /// Records that a key no longer has this lease ID. The lease need not exist.
    pub fn detach(&mut self, key: &Bytes, id: i64) {
        self.orphans.remove(key, id);

        let Some(lease) = self.leases.get_mut(&id) else { return };
        self.work.add(1);
        if !lease.keys.remove(key) {
            return;
        }

        let hash = attachment_hash(id, key);
        lease.keys_hash = lease.keys_hash.wrapping_sub(hash);
        self.hash = self.hash.wrapping_sub(hash);

        let bytes = attachment_bytes(key, lease.keys.len());
        lease.keys_bytes -= bytes;
        self.attachment_bytes -= bytes;
    }

    /// Records a lease's remaining TTL, where 0 means the full TTL. Does nothing if the lease has
    /// been revoked, even if its ID was reused. The deadline is unchanged, because the remaining
    /// TTL was derived from it.
    pub fn checkpoint(&mut self, grant: Grant, remaining_ttl: i64) {
        if !self.is_current_grant(grant) {
            return;
        }
        self.ensure_timer(grant.id);

        let lease = self.leases.get_mut(&grant.id).expect("the grant is still valid");
        self.hash = self.hash.wrapping_sub(lease_hash(grant.id, lease));
        lease.remaining_ttl = remaining_ttl.clamp(0, lease.ttl);
        self.hash = self.hash.wrapping_add(lease_hash(grant.id, lease));

        // A reset to 0 comes from a renewal, so it is not the checkpoint that is in flight.
        if remaining_ttl != 0
            && let Some(schedule) = &mut self.schedule
        {
            schedule.finish_checkpoint(grant.id);
        }
    }

    // --- deadlines on the leader ---

    /// Starts tracking deadlines, giving each lease its logged remaining TTL. The caller must have
    /// applied all entries from earlier terms, because the last one may be a renewal that was
    /// acknowledged to a client.
    ///
    /// Only the first leases are scheduled. The caller must then call `resume_promotion` until it
    /// returns false, or the others will not expire.
    pub fn promote(&mut self, now: Duration, options: LeaderOptions) {
        self.schedule = Some(Schedule::new(now, options));
        self.resume_promotion();
    }

    /// Schedules a bounded number of the leases that existed at promotion, and returns whether more
    /// remain. The deadlines do not depend on when this is called.
    pub fn resume_promotion(&mut self) -> bool {
        let Some(schedule) = &mut self.schedule else { return false };
        let Some(from) = schedule.unscheduled_from else { return false };

        let mut remaining = self.leases.range(from..).map(|(id, _)| *id);
        let ids: Vec<i64> = remaining.by_ref().take(PROMOTION_STEP_LEASES.get()).collect();
        schedule.unscheduled_from = remaining.next();

        for id in ids {
            self.ensure_timer(id);
        }
        self.is_promoting()
    }

    /// Whether `resume_promotion` has more leases to schedule.
    pub fn is_promoting(&self) -> bool {
        self.schedule.as_ref().is_some_and(|schedule| schedule.unscheduled_from.is_some())
    }

    /// On the leader, starts the timer of a lease that has had none since the promotion.
    fn ensure_timer(&mut self, id: i64) {
        self.work.add(1);
        if let Some(schedule) = &mut self.schedule
            && !schedule.timers.contains_key(&id)
            && let Some(lease) = self.leases.get(&id)
        {
            let deadline = schedule.initial_deadline(lease.logged_ttl());
            schedule.start(id, lease.ttl, schedule.promoted_at, deadline);
        }
    }

    /// Stops tracking deadlines after losing leadership.
    pub fn demote(&mut self) {
        if let Some(schedule) = self.schedule.take() {
            self.work.add_sequential(schedule.timers.len());
        }
    }

    /// Whether this member tracks deadlines, which only the leader does.
    pub fn is_primary(&self) -> bool {
        self.schedule.is_some()
    }

    /// Renews a lease for its full TTL. The caller must have verified that this member is still the
    /// leader.
    ///
    /// # Errors
    ///
    /// Fails if this lessor is not the primary, the lease does not exist, or its deadline has
    /// passed.
    pub fn renew(&mut self, id: i64, now: Duration) -> std::result::Result<Renewed, RenewError> {
        self.ensure_timer(id);
        let schedule = self.schedule.as_mut().ok_or(RenewError::NotPrimary)?;
        let lease = self.leases.get(&id).ok_or(RenewError::NotFound)?;
        let timer = &schedule.timers[&id];
        if timer.is_expiring || timer.deadline <= now {
            return Err(RenewError::Expiring);
        }

        let grant = Grant { id, index: lease.granted_at };
        let must_reset_ttl = lease.remaining_ttl > 0 || timer.checkpoint_in_flight;

        let full = Duration::from_secs(u64::try_from(lease.ttl).expect("a TTL is positive"));
        schedule.start(id, lease.ttl, now, now + full);
        Ok(Renewed { ttl: lease.ttl, grant, must_reset_ttl })
    }

    /// Returns up to `max` leases whose deadline has passed, most overdue first. Their expiry is
    /// considered in flight until they are revoked or passed to `retry_expirations`.
    pub fn expired(&mut self, now: Duration, max: usize) -> Vec<Grant> {
        let mut due = Vec::new();
        while due.len() < max
            && let Some(schedule) = &mut self.schedule
            && let Some(id) = schedule.pop_expired(now)
        {
            due.push(Grant { id, index: self.leases[&id].granted_at });
        }
        self.work.add(due.len());
        due
    }

    /// Makes these leases due again after their expiry proposal was lost.
    pub fn retry_expirations(&mut self, grants: &[Grant]) {
        self.work.add(grants.len());
        for &grant in grants {
            if self.is_current_grant(grant)
                && let Some(schedule) = &mut self.schedule
            {
                schedule.retry_expiry(grant.id);
            }
        }
    }

    /// Examines up to `max` leases that are due for a checkpoint, and returns those that need one,
    /// with their remaining TTLs in seconds. Each checkpoint is considered in flight until it is
    /// applied or passed to `retry_checkpoints`.
    pub fn due_checkpoints(&mut self, now: Duration, max: usize) -> Vec<(Grant, i64)> {
        let mut due = Vec::new();
        for _ in 0..max {
            let Some(schedule) = &mut self.schedule else { break };
            let Some((id, timer)) = schedule.pop_checkpoint(now) else { break };
            self.work.add(1);
            if timer.is_expiring {
                continue;
            }

            let lease = &self.leases[&id];
            let left = timer.deadline.saturating_sub(now);
            // Rounded up, so that a new leader does not shorten the lease.
            let secs = i64::try_from(left.as_nanos().div_ceil(1_000_000_000));
            let secs = secs.expect("a TTL fits in i64").min(lease.ttl);

            // Skip a remaining TTL of 0, which would mean the full TTL, and one that is no shorter
            // than the full TTL.
            if secs > 0 && secs < lease.ttl && !timer.checkpoint_in_flight {
                timer.checkpoint_in_flight = true;
                due.push((Grant { id, index: lease.granted_at }, secs));
            }
            schedule.plan_checkpoint(id, lease.ttl, now);
        }
        due
    }

    /// Allows these leases to be checkpointed again after their last checkpoint proposal was lost.
    pub fn retry_checkpoints(&mut self, grants: impl Iterator<Item = Grant>) {
        for grant in grants {
            self.work.add(1);
            if self.is_current_grant(grant)
                && let Some(schedule) = &mut self.schedule
            {
                schedule.finish_checkpoint(grant.id);
            }
        }
    }

    /// When the next scheduled lease expires or needs a checkpoint; `None` if there is neither.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.schedule.as_ref()?.next_due()
    }

    // --- queries ---

    /// The number of leases.
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// Whether there are no leases.
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    /// Returns all lease IDs, earliest expiry first, as etcd does. A follower has no deadlines and
    /// sorts by ID, as does a new leader until it has scheduled all leases.
    pub fn leases_by_expiry(&self) -> Vec<i64> {
        self.work.add_sequential(self.leases.len());
        match &self.schedule {
            Some(schedule) if !self.is_promoting() => {
                let expiring = schedule.timers.iter().filter(|(_, timer)| timer.is_expiring);
                expiring.map(|(id, _)| *id).chain(schedule.by_deadline()).collect()
            }
            Some(_) | None => self.leases.keys().copied().collect(),
        }
    }

    /// Iterates over all leases in order, yielding the ID and the granted TTL in seconds.
    pub fn grants(&self) -> impl Iterator<Item = (i64, i64)> + '_ {
        self.leases.iter().map(|(id, lease)| (*id, lease.ttl))
    }

    /// The granted TTL of a lease, in seconds.
    pub fn ttl(&self, id: i64) -> Option<i64> {
        self.leases.get(&id).map(|lease| lease.ttl)
    }

    /// The keys that are attached to a lease, in order.
    pub fn keys(&self, id: i64) -> impl Iterator<Item = &Bytes> {
        self.leases.get(&id).into_iter().flat_map(|lease| &lease.keys)
    }

    /// Copies the keys that are attached to a lease, in order. Returns `None` if there is no such
    /// lease.
    pub fn list_keys(&self, id: i64) -> Option<Vec<Bytes>> {
        let keys = &self.leases.get(&id)?.keys;
        self.work.add_sequential(keys.len());
        Some(keys.iter().cloned().collect())
    }

    /// The first key attached to a lease at or after `from`.
    pub(crate) fn first_key_from(&self, id: i64, from: &[u8]) -> Option<&Bytes> {
        self.work.add(1);
        self.leases.get(&id)?.keys.range::<[u8], _>((Included(from), Unbounded)).next()
    }

    /// The first orphan with this lease ID at or after `from`.
    pub(crate) fn first_orphan_from(&self, id: i64, from: &[u8]) -> Option<&Bytes> {
        self.orphans.first_from(id, from)
    }

    /// The TTLs of a lease; `None` if there is no such lease. `now` is monotonic time.
    pub fn time_to_live(&self, id: i64, now: Duration) -> Option<TimeToLive> {
        let lease = self.leases.get(&id)?;
        let remaining = self.schedule.as_ref().map(|schedule| {
            let deadline = match schedule.timers.get(&id) {
                Some(timer) => timer.deadline,
                None => schedule.initial_deadline(lease.logged_ttl()),
            };
            seconds_until(deadline, now)
        });
        Some(TimeToLive { granted: lease.ttl, remaining })
    }

    /// A hash of all leases and attached keys. It does not depend on their order or on deadlines.
    pub fn state_hash(&self) -> u64 {
        self.hash
    }
}

/// Whole seconds from `now` to `at`, rounded down, negative if `at` has passed.
fn seconds_until(at: Duration, now: Duration) -> i64 {
    let distance = at.abs_diff(now);
    let secs = i64::try_from(distance.as_secs()).unwrap_or(i64::MAX);
    if at >= now {
        secs
    } else if distance.subsec_nanos() == 0 {
        -secs
    } else {
        -secs - 1
    }
}

/// A lease's contribution to the state hash. The seed distinguishes it from `attachment_hash`.
fn lease_hash(id: i64, lease: &Lease) -> u64 {
    let mut hash = mix(0x6c65_6173_6500_0001);
    for number in [id, lease.ttl, lease.remaining_ttl] {
        hash = mix(hash ^ number.cast_unsigned());
    }
    mix(hash ^ lease.granted_at)
}

/// The state hash contribution of one key attached to lease `id`.
fn attachment_hash(id: i64, key: &[u8]) -> u64 {
    let mut hash = mix(mix(0x6b65_7900_0000_0001) ^ id.cast_unsigned());
    for chunk in key.chunks(8) {
        let mut word = [0u8; 8];
        word[..chunk.len()].copy_from_slice(chunk);
        hash = mix(hash ^ u64::from_le_bytes(word));
    }
    mix(hash ^ key.len() as u64)
}

#[cfg(test)]
mod tests;
