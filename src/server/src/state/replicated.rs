//! The state machine's lock and write capabilities.
//!
//! Any task may read the state through a [`State`]. Modifying it requires a [`Writer`], whose type
//! parameter determines which part may be modified. Only the applier holds the writer with full
//! access.

use super::hash_history::HashHistory;
use super::member_name::describe;
use crate::lock_order::{Lock, Ordered};
use crate::settings::Settings;
use detcd_env::locks::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use detcd_env::{Clock, Signal};
use detcd_raft::NodeId;
use detcd_state::apply::{Authorizer, StateMachine};
use detcd_state::auth::Identity;
use detcd_state::lease::{Grant, LeaderOptions, RenewError, Renewed};
use detcd_state::mvcc::{CreationOrder, Location, Revision, Swept, fault_injection};
use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

/// Read access to the state machine of a member.
pub struct State {
    machine: RwLock<StateMachine>,
    hashes: Mutex<HashHistory>,
    install_count: Signal<u64>,
    /// Notified by the applier after it finishes applying entries or installs a snapshot.
    pub(crate) entry_ended: tokio::sync::Notify,
    clock: Arc<dyn Clock>,
    settings: Arc<Settings>,
}

impl State {
    /// Locks the state machine for reading. Never hold the guard across an await.
    #[inline]
    pub fn read(&self) -> ReadGuard<'_> {
        Guard {
            machine: Ordered::take(Lock::State, || self.machine.read()),
            state: self,
            part: PhantomData,
        }
    }

    fn write<P>(&self) -> WriteGuard<'_, P> {
        Guard {
            machine: Ordered::take(Lock::State, || self.machine.write()),
            state: self,
            part: PhantomData,
        }
    }

    /// Locks the state at an entry boundary, for a checkpoint or hash comparison. An entry that
    /// touches many keys is applied in several steps, between which the state is partially updated.
    pub(crate) async fn read_between_entries(&self) -> ReadGuard<'_> {
        loop {
            let ended = self.entry_ended.notified();
            {
                let state = self.read();
                if !state.is_within_entry() {
                    return state;
                }
            }
            ended.await;
        }
    }

    /// Whether this member has applied its own removal.
    pub fn is_removed(&self) -> bool {
        self.read().members.is_removed(self.settings.member_id)
    }

    /// Locks the state for reading. Returns `None` if the state is lost or its membership does not
    /// include this member.
    pub fn read_if_joined(&self) -> Option<JoinedState<'_>> {
        let state = self.read();
        let is_known = !state.is_lost() && state.members.get(self.settings.member_id).is_some();
        if is_known { Some(JoinedState(state)) } else { None }
    }

    /// The current revision of the store.
    #[inline]
    pub fn revision(&self) -> i64 {
        self.read().store.revision()
    }

    /// Describes a member, for example as `m2 http://10.0.0.2:2380 (8e9e05c52164694d)`. Acquires
    /// the state's read lock.
    pub fn describe_member(&self, id: NodeId) -> String {
        describe(id, self.read().members.get(id), &self.settings.configured)
    }

    /// The state hashes after the latest entries.
    pub fn hashes(&self) -> Ordered<MutexGuard<'_, HashHistory>> {
        Ordered::take(Lock::Hashes, || self.hashes.lock())
    }

    /// The number of times a snapshot has replaced the state.
    pub(crate) fn install_count(&self) -> u64 {
        self.install_count.get()
    }

    /// Caches the creation order of a range's keys, as observed by a read. Locks and elections
    /// often ask for the oldest or newest key in a range.
    pub(crate) fn cache_queues(&self, found: Vec<CreationOrder>) {
        if !found.is_empty() {
            let mut state = self.write::<FullAccess>();
            for queue in found {
                state.store.cache_queue(queue);
            }
        }
    }
}

/// The data of a member that has joined its cluster, locked for reading.
///
/// A member whose data is lost or has not arrived yet holds a placeholder state with no users or
/// voters. That must not be interpreted as "authentication is disabled" or "no voter agrees".
pub struct JoinedState<'a>(ReadGuard<'a>);

impl JoinedState<'_> {
    /// Decides what a caller may do now.
    pub(crate) fn authorizer<'a>(&'a self, identity: &'a Identity) -> Authorizer<'a> {
        self.0.authorizer(identity)
    }

    /// The voters; there is at least one.
    pub fn voters(&self) -> Vec<NodeId> {
        self.0.members.voters()
    }
}

/// A lock guard for the state machine. On drop, it reports the number of records touched to the
/// clock, so that the simulator can account for the work.
pub struct Guard<'a, G: Deref<Target = StateMachine>, P> {
    machine: Ordered<G>,
    state: &'a State,
    part: PhantomData<P>,
}

/// The state, locked for reading.
pub(crate) type ReadGuard<'a> = Guard<'a, RwLockReadGuard<'a, StateMachine>, ()>;
/// The state, locked for writing to part `P`.
pub(crate) type WriteGuard<'a, P> = Guard<'a, RwLockWriteGuard<'a, StateMachine>, P>;

impl<G: Deref<Target = StateMachine>, P> Deref for Guard<'_, G, P> {
    type Target = StateMachine;

    fn deref(&self) -> &StateMachine {
        &self.machine
    }
}

impl<G: Deref<Target = StateMachine>, P> Drop for Guard<'_, G, P> {
    fn drop(&mut self) {
        let records = self.machine.take_work();
        if records > 0 {
            self.state.clock.record_work(records);
        }
    }
}

/// The capability to modify part `P` of the state.
#[derive(Clone)]
pub struct Writer<P>(Arc<State>, PhantomData<P>);

impl<P> Writer<P> {
    pub fn write(&self) -> WriteGuard<'_, P> {
        self.0.write()
    }
}

/// The capability to modify the entire state. It is not `Clone`, so each member has only one such
/// writer.
pub struct FullAccess;

impl Writer<FullAccess> {
    /// Takes a state machine that was just recovered from the newest checkpoint.
    pub fn new(machine: StateMachine, clock: Arc<dyn Clock>, settings: Arc<Settings>) -> Self {
        // Loading the state blocked no other task, so this work is not reported to the clock.
        machine.take_work();

        let applied = machine.applied().index;
        let mut hashes = HashHistory::default();
        if !machine.is_lost() && applied > 0 {
            hashes.record(applied, machine.state_hash());
        }

        let machine = RwLock::new(machine);
        let hashes = Mutex::new(hashes);
        let install_count = Signal::new(0);
        Writer(
            Arc::new(State {
                entry_ended: Default::default(),
                machine,
                hashes,
                install_count,
                clock,
                settings,
            }),
            PhantomData,
        )
    }

    pub(crate) fn reader(&self) -> Arc<State> {
        self.0.clone()
    }

    /// A writer for one of the parts that are not replicated. `Clone` rules out `FullAccess`.
    pub(crate) fn part<P: Clone>(&self) -> Writer<P> {
        Writer(self.0.clone(), PhantomData)
    }
}

impl DerefMut for WriteGuard<'_, FullAccess> {
    fn deref_mut(&mut self) -> &mut StateMachine {
        &mut self.machine
    }
}

impl WriteGuard<'_, FullAccess> {
    /// Replaces the state machine with a snapshot, and returns the old one.
    pub fn replace(&mut self, new: StateMachine) -> StateMachine {
        self.state.install_count.update(|install_count| *install_count += 1);
        std::mem::replace(&mut self.machine, new)
    }
}

/// Lease deadlines, which only the leader tracks. The methods delegate to `Lessor`.
#[derive(Clone)]
pub struct LeaseDeadlines;

impl WriteGuard<'_, LeaseDeadlines> {
    /// Starts tracking lease deadlines when this member becomes the leader.
    pub fn promote(&mut self, now: Duration, options: LeaderOptions) {
        self.machine.lessor.promote(now, options);
    }

    /// Schedules more of the leases that existed at promotion. Returns whether any remain.
    pub(crate) fn resume_promotion(&mut self) -> bool {
        self.machine.lessor.resume_promotion()
    }

    /// Stops tracking lease deadlines when this member loses leadership.
    pub(crate) fn demote(&mut self) {
        self.machine.lessor.demote();
    }

    /// Renews a lease.
    ///
    /// # Errors
    /// Fails if the lease does not exist or is expiring, or this member is not tracking deadlines.
    pub fn renew(&mut self, id: i64, now: Duration) -> Result<Renewed, RenewError> {
        self.machine.lessor.renew(id, now)
    }

    /// Up to `max` leases whose deadline has passed.
    pub fn expired(&mut self, now: Duration, max: usize) -> Vec<Grant> {
        self.machine.lessor.expired(now, max)
    }

    /// Makes these leases due again, because their expiry proposal was lost.
    pub(crate) fn retry_expirations(&mut self, grants: &[Grant]) {
        self.machine.lessor.retry_expirations(grants);
    }

    /// Up to `max` leases whose remaining TTL should be saved in the log, with that TTL in seconds.
    pub(crate) fn due_checkpoints(&mut self, now: Duration, max: usize) -> Vec<(Grant, i64)> {
        self.machine.lessor.due_checkpoints(now, max)
    }

    /// Lets the remaining TTLs of these leases be proposed again, because the proposal was lost.
    pub(crate) fn retry_checkpoints(&mut self, grants: impl Iterator<Item = Grant>) {
        self.machine.lessor.retry_checkpoints(grants);
    }
}

/// The capability to relocate values and remove compacted records, neither of which is visible to
/// clients. The methods delegate to `Store`.
#[derive(Clone)]
pub struct Records;

impl WriteGuard<'_, Records> {
    /// Removes up to `max_records` compacted records. Returns whether more are left, and the
    /// removed ones.
    pub(crate) fn compact_step(&mut self, max_records: usize) -> (bool, Vec<Swept>) {
        (self.machine.store.compact_step(max_records), self.machine.store.take_swept())
    }

    /// Records that a value is on disk at `location`, and removes it from memory.
    pub(crate) fn relocate(&mut self, revision: Revision, location: Location) {
        self.machine.store.relocate(revision, location);
    }

    /// Records a new location for a value that is only on disk.
    pub(crate) fn update_cold_location(&mut self, revision: Revision, location: Location) {
        self.machine.store.update_cold_location(revision, location);
    }
}

/// The capability to mark and repair local corruption. The methods delegate to `Store` and
/// `StateMachine`.
#[derive(Clone)]
pub struct Repairs;

impl WriteGuard<'_, Repairs> {
    /// Replaces a corrupt value with a peer's copy. Returns false if the copy does not match.
    pub fn repair_value(&mut self, revision: Revision, value: &[u8]) -> bool {
        self.machine.store.repair_value(revision, value)
    }

    /// Includes the result of a recheck in the state hash, so that other members see it.
    pub fn set_corruption(&mut self, corruption: u64) {
        self.machine.store.set_corruption(corruption);
    }

    /// Marks the state as lost: it lacks a value that no other member has either.
    pub(crate) fn mark_lost(&mut self) {
        self.machine.mark_lost();
    }

    /// Flips a bit in an in-memory value. The simulator uses this to inject corruption.
    pub fn flip_bit(&mut self, from: i64, nth: usize) -> Option<Revision> {
        fault_injection::flip_bit(&mut self.machine.store, from, nth)
    }
}
