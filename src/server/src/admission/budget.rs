//! Decides which clients get memory, wait for it, or are evicted. It does not read the clock.
//!
//! All clients share one budget, which grants fewer kinds of reservations as it fills up:
//!
//! | up to | available to | purpose |
//! |---|---|---|
//! | 70 % | everything | no client is limited while memory is plentiful |
//! | 80 % | one waiting RPC at a time (the overcommit) | an RPC that has started can finish |
//! | 90 % | small RPCs | a client's large ranges do not block its puts |
//! | 100 % | clients that hold far less than the largest | a flood does not starve other clients |
//!
//! An RPC waits for `Charge::Data`. If it needs `Charge::Fixed` it is rejected instead, because
//! that memory may never be freed.

use super::client::{ClientId, Flow, Port};
use super::ledger::{Charge, Ledger, SharedFlags, Slot, SlotId, SlotKind};
use detcd_env::Threshold;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::oneshot;

/// An RPC with at most this many bytes of data may fill the budget up to `Level::Short`.
const SHORT_BYTES: Threshold = Threshold::new("budget/short-bytes", 64 << 10, 1 << 10);
/// A client holds "far less" than another if the other holds this many times as much.
const IMBALANCE_FACTOR: usize = 4;
/// How long a client may stall, or an RPC may wait for memory, before eviction starts.
const EVICTION_DELAY_SECS: u32 = 3;
/// The maximum number of entries in `Budget::limited`.
const LIMITED_MAX: usize = 16;

/// How full the budget may get, in percent.
#[derive(Clone, Copy)]
pub(super) enum Level {
    Normal = 70,
    Overcommit = 80,
    Short = 90,
    Full = 100,
}

/// An action taken against a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Action {
    Delayed,
    Rejected,
    Evicted,
}

/// The outcome of a wait for memory.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Wakeup {
    /// The RPC was granted the memory or moved to another account, and must check again.
    TryAgain,
    /// Waiting is futile, because watchers, connections and other waiting RPCs hold the memory.
    Rejected,
}

/// The sort key for waiting RPCs: smallest reservation first, then oldest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct WaitOrder {
    is_unauthenticated: bool,
    bytes: usize,
    number: u64,
}

impl WaitOrder {
    /// Returns `None` if the slot is not waiting.
    fn of(slot: &Slot) -> Option<WaitOrder> {
        let is_unauthenticated = slot.flow.client.is_unauthenticated();
        Some(WaitOrder { is_unauthenticated, bytes: slot.awaited_bytes?, number: slot.number })
    }
}

struct Waiter {
    slot: SlotId,
    waited_secs: u32,
    wakeup: oneshot::Sender<Wakeup>,
}

/// The memory budget shared by all clients.
///
/// Invariant: `waiting` has exactly the slots with `awaited_bytes`.
#[derive(Default)]
pub(super) struct Budget {
    /// Other modules must not change it, except to reset `Account::calls`.
    pub(super) ledger: Ledger,
    /// The size of the budget, which depends on the size of the store.
    pub(super) bytes: usize,
    /// The minimum allowance for unauthenticated clients, sized so that the largest request fits.
    unauthenticated_bytes_min: usize,
    waiting: BTreeMap<WaitOrder, Waiter>,
    /// The RPC that may fill the budget up to `Level::Overcommit`, until its data shrinks.
    overcommit: Option<SlotId>,
    /// Whether a reservation has exceeded its level since the last tick.
    was_under_pressure: bool,
    /// The number of times each `Action` has been taken since startup.
    pub(super) actions: [u64; 3],
    /// The number of times each action has been taken against each client since the last tick.
    pub(super) limited: BTreeMap<(ClientId, Action), u64>,
}

// --- infallible updates ---

impl Budget {
    pub(super) fn new(bytes: usize, unauthenticated_bytes_min: usize) -> Budget {
        Budget { bytes, unauthenticated_bytes_min, ..Budget::default() }
    }

    pub(super) fn bytes_at(&self, level: Level) -> usize {
        self.bytes / 100 * level as usize
    }

    /// Adds a connection or RPC that holds `bytes` of `Charge::Fixed`. Bounds are enforced first,
    /// so this call never evicts the new slot.
    pub(super) fn open(
        &mut self,
        flow: Flow,
        kind: SlotKind,
        bytes: usize,
        shared: Arc<SharedFlags>,
    ) -> SlotId {
        self.enforce_bounds();
        self.ledger.open(flow, kind, bytes, shared)
    }

    /// Removes a connection or RPC, and offers its memory to the waiting RPCs.
    pub(super) fn close(&mut self, id: SlotId) {
        self.withdraw(id);
        self.ledger.close(id);
        self.serve_waiters();
    }

    /// Reassigns a slot to another client.
    pub(super) fn transfer(&mut self, id: SlotId, flow: Flow) {
        self.withdraw(id);
        self.ledger.transfer(id, flow);
        self.serve_waiters();
    }

    /// Records resources that a slot is already using, and evicts clients if this exceeds the
    /// budget.
    pub(super) fn set(&mut self, id: SlotId, charge: Charge, amount: usize) {
        let before = self.ledger.slot(id).held.of(charge);
        self.ledger.set(id, charge, amount);

        if amount > before {
            self.enforce_bounds();
        } else if amount < before {
            if charge == Charge::Data && self.overcommit == Some(id) {
                self.overcommit = None;
            }
            self.serve_waiters();
        }
    }

    /// Counts an action, for the metrics and the log.
    pub(super) fn record(&mut self, client: &ClientId, action: Action) {
        if !client.is_limited() {
            return;
        }

        self.actions[action as usize] += 1;
        let key = (client.clone(), action);
        if self.limited.len() < LIMITED_MAX || self.limited.contains_key(&key) {
            *self.limited.entry(key).or_default() += 1;
        }
    }
}

// --- reservations ---

impl Budget {
    /// Returns whether `flow` may take `more` bytes of `Charge::Fixed`, filling the budget up to
    /// `level`. May evict unauthenticated clients to make room.
    pub(super) fn admits(&mut self, flow: &Flow, more: usize, level: Level) -> bool {
        match flow.client {
            ClientId::Member => true,
            ClientId::Evicted => false,
            // The caller may turn out to be a probe, a member or an administrator, so evict older
            // unauthenticated clients in its favor. Reject it only if the evicted clients do not
            // free their memory fast enough.
            ClientId::Unauthenticated(_) => {
                self.ledger.totals.evicted.bytes() <= self.bytes / 4 || self.is_small(flow, more)
            }
            ClientId::Address(_) | ClientId::Certificate(_) | ClientId::User(_) => {
                if self.fits(more, level) {
                    return true;
                }
                self.begin_pressure();
                self.ledger.live_bytes() + more <= self.bytes_at(level) || self.is_small(flow, more)
            }
        }
    }

    /// Whether memory pressure is transient: `more` bytes would fit below `Level::Normal` once
    /// in-flight RPCs have freed their requests and responses.
    pub(super) fn is_pressure_transient(&self, more: usize) -> bool {
        self.excess_bytes(more, Level::Normal) <= self.ledger.totals.identified.of(Charge::Data)
    }

    /// Tries to grow an RPC's `Charge::Data` reservation to at least `bytes` without waiting.
    pub(super) fn try_reserve(&mut self, id: SlotId, bytes: usize) -> bool {
        let slot = self.ledger.slot(id);
        let held = slot.held.of(Charge::Data);
        if bytes <= held {
            return true;
        }

        let more = bytes - held;
        let fits = match slot.flow.client {
            ClientId::Member => true,
            ClientId::Evicted => return false,
            // Unauthenticated RPCs must wait once they hold an eighth of the budget. This keeps
            // them well below half of the budget, where they would start to evict each other.
            ClientId::Unauthenticated(_) => {
                let data_bytes = self.ledger.totals.unauthenticated.of(Charge::Data);
                let may_begin = data_bytes == 0 || data_bytes + more <= self.bytes / 8;
                (held > 0 || may_begin) && self.fits(more, Level::Overcommit)
            }
            _ if bytes <= SHORT_BYTES.get() => self.fits(more, Level::Short),
            _ if self.overcommit == Some(id) => self.fits(more, Level::Overcommit),
            _ => self.fits(more, Level::Normal),
        };

        // The first RPCs on a new connection are unauthenticated and move to its address's account
        // one by one. Include that account here, or many large RPCs could each qualify as a small
        // client.
        let address_bytes = match slot.flow.client {
            ClientId::Unauthenticated(from) if bytes > SHORT_BYTES.get() => {
                self.ledger.held(&Flow::of(ClientId::Address(from))).bytes()
            }
            _ => 0,
        };

        let is_granted = fits
            || (self.is_small(&slot.flow, address_bytes + more) && self.fits(more, Level::Full));
        if is_granted {
            self.ledger.set(id, Charge::Data, bytes);
        }
        is_granted
    }

    /// Queues an RPC after `try_reserve` has failed.
    pub(super) fn wait(&mut self, id: SlotId, bytes: usize) -> oneshot::Receiver<Wakeup> {
        self.end_wait(id, Wakeup::TryAgain);
        let client = self.ledger.slot(id).flow.client.clone();
        self.record(&client, Action::Delayed);
        if client.is_identified() {
            self.begin_pressure();
        }

        let slot = self.ledger.slot_mut(id);
        slot.awaited_bytes = Some(bytes);
        slot.stalled_secs = 0;
        let place = WaitOrder::of(slot).expect("slot was just marked as waiting");
        let (wakeup, woken) = oneshot::channel();
        self.waiting.insert(place, Waiter { slot: id, waited_secs: 0, wakeup });
        self.serve_waiters();
        woken
    }

    /// Whether a connection should stop reading its socket because RPCs are waiting for memory.
    pub(super) fn should_throttle(&self, id: SlotId) -> bool {
        let Slot { flow, held, .. } = self.ledger.slot(id);

        // Input that is already in flight arrives despite throttling, so a fast sender is throttled
        // early.
        let has_piled_up = held.of(Charge::Buffered) > self.bytes / 8;

        let is_scarce = match flow.client {
            ClientId::Member => return false,
            ClientId::Unauthenticated(_) => {
                self.ledger.totals.unauthenticated.bytes() > self.bytes / 8
            }
            _ => has_piled_up || !self.fits(0, Level::Normal),
        };
        is_scarce && !self.is_small(flow, 0)
    }

    /// Returns whether a port can take another connection. At the limit, it evicts unauthenticated
    /// connections to make room.
    pub(super) fn make_room_on_port(&mut self, port: Port, limit: usize) -> bool {
        if let Some(excess) = self.ledger.connections[port as usize].checked_sub(limit) {
            // Eviction has to sort all slots, so amortize its cost by freeing an extra 1/32 of the
            // limit.
            let target_bytes = excess + 1 + limit / 32;
            let spared_per_client = 0;
            self.evict_largest(target_bytes, spared_per_client, |slot| {
                let is_on_port = slot.kind == SlotKind::Connection(port);
                // Measure slots in connections rather than bytes. Returning 0 exempts a slot from
                // eviction.
                if is_on_port && slot.flow.client.is_unauthenticated() { 1 } else { 0 }
            });
        }
        self.ledger.connections[port as usize] < limit
    }

    /// Returns whether a client may open another connection, given a total of `limit` for all
    /// identified clients. At the limit, evicts a connection from a client that has far more.
    pub(super) fn make_room_for_client(&mut self, flow: &Flow, limit: usize) -> bool {
        if self.ledger.totals.identified.of(Charge::Connections) < limit {
            return true;
        }

        let exempt_max = IMBALANCE_FACTOR * (self.ledger.held(flow).of(Charge::Connections) + 1);
        let evicted = self.evict_largest(1, exempt_max, |slot| {
            if slot.flow.client.is_identified() { slot.held.of(Charge::Connections) } else { 0 }
        });
        evicted > 0
    }

    /// Whether `more` bytes fit below `level`, counting memory that evicted clients still hold.
    fn fits(&self, more: usize, level: Level) -> bool {
        self.ledger.used_bytes() + more <= self.bytes_at(level)
    }

    /// Whether `flow`, even with `more` bytes, holds at most `1 / IMBALANCE_FACTOR` of what the
    /// largest client holds.
    fn is_small(&self, flow: &Flow, more: usize) -> bool {
        self.ledger.held(flow).bytes() + more <= self.ledger.largest_bytes / IMBALANCE_FACTOR
    }
}

// --- waiting ---

impl Budget {
    /// Grants memory to the waiting RPCs that fit.
    fn serve_waiters(&mut self) {
        if self.waiting.is_empty() {
            return;
        }

        // One RPC at a time may exceed the normal level, so that it can finish and free memory.
        if self.overcommit.is_none() {
            self.overcommit = self.smallest_client_waiter(0);
        }
        if let Some(id) = self.overcommit {
            self.serve(id);
        }

        // Serve identified clients first, then unauthenticated ones. In each group, stop at the
        // first RPC that does not fit.
        for is_unauthenticated in [false, true] {
            let first = WaitOrder { is_unauthenticated, bytes: 0, number: 0 };
            while let Some((_, waiter)) = self.waiting.range(first..).next() {
                if !self.serve(waiter.slot) {
                    break;
                }
            }
        }
    }

    /// Wakes a waiting RPC if its reservation fits, and returns whether it did.
    fn serve(&mut self, id: SlotId) -> bool {
        let Some(bytes) = self.ledger.slot(id).awaited_bytes else { return false };
        let is_granted = self.try_reserve(id, bytes);
        if is_granted {
            self.end_wait(id, Wakeup::TryAgain);
        }
        is_granted
    }

    /// The oldest waiting RPC of the identified client that holds the least memory. Considers only
    /// RPCs that have waited at least `waited_secs`.
    fn smallest_client_waiter(&self, waited_secs: u32) -> Option<SlotId> {
        let candidates = self.waiting.iter().filter(|(place, waiter)| {
            !place.is_unauthenticated && waiter.waited_secs >= waited_secs
        });
        let (_, smallest) = candidates.min_by_key(|(place, waiter)| {
            (self.ledger.held(&self.ledger.slot(waiter.slot).flow).bytes(), place.number)
        })?;
        Some(smallest.slot)
    }

    /// The number of additional bytes that an RPC is waiting for.
    fn missing_bytes(&self, id: SlotId) -> usize {
        let slot = self.ledger.slot(id);
        slot.awaited_bytes.unwrap_or(0).saturating_sub(slot.held.of(Charge::Data))
    }

    /// Removes an RPC from the wait queue and wakes it. Does nothing if it is not waiting.
    fn end_wait(&mut self, id: SlotId, wakeup: Wakeup) {
        let slot = self.ledger.slot_mut(id);
        let Some(place) = WaitOrder::of(slot) else { return };
        slot.awaited_bytes = None;

        let waiter = self.waiting.remove(&place).expect("waiting slot should be queued");
        let _cancelled = waiter.wakeup.send(wakeup);
    }

    /// Cancels a slot's wait for memory and revokes its right to use `Level::Overcommit`.
    fn withdraw(&mut self, id: SlotId) {
        self.end_wait(id, Wakeup::TryAgain);
        self.overcommit.take_if(|holder| *holder == id);
    }
}

// --- eviction ---

impl Budget {
    /// Must be called once a second. Makes room if memory has been scarce.
    pub(super) fn tick(&mut self) {
        debug_assert_eq!(
            self.ledger.slots().filter_map(|(_, slot)| WaitOrder::of(slot)).count(),
            self.waiting.len(),
            "the queue must have exactly the waiting slots"
        );
        debug_assert!(
            self.waiting.iter().all(|(place, waiter)| {
                WaitOrder::of(self.ledger.slot(waiter.slot)) == Some(*place)
            }),
            "a waiting slot is queued at the wrong position"
        );

        self.ledger.tick();
        self.enforce_bounds();

        // `serve_waiters` stops at the first RPC that does not fit, but a later one might.
        let waiters: Vec<SlotId> = self.waiting.values().map(|waiter| waiter.slot).collect();
        for id in waiters {
            self.serve(id);
        }
        for waiter in self.waiting.values_mut() {
            waiter.waited_secs += 1;
        }

        self.evict_stalled_for_waiters();
        if let Some(id) = self.smallest_client_waiter(EVICTION_DELAY_SECS + 1) {
            self.evict_largest_for(id);
        }
        self.reject_oversized_waiters();
        self.serve_waiters();
    }

    /// Records that an identified client lacks memory, and evicts unauthenticated clients down to a
    /// quarter of the budget.
    fn begin_pressure(&mut self) {
        self.was_under_pressure = true;
        self.trim_unauthenticated(self.bytes / 4);
    }

    /// Keeps all clients within the budget, and the unauthenticated ones within half of it.
    fn enforce_bounds(&mut self) {
        self.trim_unauthenticated(self.bytes / 2);
        if self.ledger.live_bytes() <= self.bytes {
            return;
        }

        self.begin_pressure();
        // Evict stalled clients first, and others only if that frees too little.
        self.evict_largest(self.excess_bytes(0, Level::Short), 0, stalled_bytes);
        self.evict_largest(self.excess_bytes(0, Level::Short), 0, |slot| slot.held.bytes());
    }

    /// Evicts unauthenticated clients if together they hold more than `bound` bytes.
    fn trim_unauthenticated(&mut self, bound: usize) {
        let bound = bound.max(self.unauthenticated_bytes_min);
        let held = self.ledger.totals.unauthenticated.bytes();
        if held > bound {
            // Eviction has to sort all slots, so amortize its cost by freeing an extra eighth of
            // `bound`.
            self.evict_largest(held - bound + bound / 8, 0, |slot| {
                if slot.flow.client.is_unauthenticated() { slot.held.bytes() } else { 0 }
            });
        }
    }

    /// Evicts stalled clients to the extent that others need their memory.
    fn evict_stalled_for_waiters(&mut self) {
        if self.waiting.keys().any(|place| place.is_unauthenticated) {
            self.evict_largest(usize::MAX, 0, |slot| {
                let is_blocking =
                    slot.flow.client.is_unauthenticated() && slot.held.of(Charge::Data) > 0;
                if is_blocking { stalled_bytes(slot) } else { 0 }
            });

            // The first RPC on each connection counts as unauthenticated, so it must not evict
            // other clients' RPCs. However, a client that has stopped reading from its socket must
            // not be able to lock out all new clients.
            let target_bytes = self.excess_bytes(self.bytes / 10, Level::Normal);
            self.evict_largest(target_bytes, 0, |slot| {
                if slot.held.of(Charge::Unsent) > 0 { stalled_bytes(slot) } else { 0 }
            });
        }

        let identified = self.waiting.keys().filter(|place| !place.is_unauthenticated);
        let awaited: usize = identified.map(|place| place.bytes).sum();
        if std::mem::take(&mut self.was_under_pressure) || awaited > 0 {
            // Free an extra tenth of the budget for rejected RPCs, which will be retried.
            let target_bytes = self.excess_bytes(awaited + self.bytes / 10, Level::Normal);
            self.evict_largest(target_bytes, 0, stalled_bytes);
        }
    }

    /// Frees memory for an RPC that has waited too long, by evicting from clients that hold more
    /// than twice what the RPC's client would hold. Clients with similar memory usage never evict
    /// each other, and wait instead.
    fn evict_largest_for(&mut self, id: SlotId) {
        let flow = self.ledger.slot(id).flow.clone();
        let more = self.missing_bytes(id);
        let exempt_max = 2 * (self.ledger.held(&flow).bytes() + more);

        self.overcommit = Some(id);
        self.evict_largest(self.excess_bytes(more, Level::Overcommit), exempt_max, |slot| {
            if slot.flow.client == flow.client { 0 } else { slot.held.bytes() }
        });
    }

    /// Rejects the RPCs that would not fit even if all running RPCs finished.
    fn reject_oversized_waiters(&mut self) {
        let overdue =
            self.waiting.values().filter(|waiter| waiter.waited_secs > 2 * EVICTION_DELAY_SECS);
        let overdue: Vec<SlotId> = overdue.map(|waiter| waiter.slot).collect();
        if overdue.is_empty() {
            return;
        }

        let running = self
            .ledger
            .slots()
            .filter(|(_, slot)| slot.flow.client.is_limited() && slot.awaited_bytes.is_none());
        let running_bytes: usize = running.map(|(_, slot)| slot.held.of(Charge::Data)).sum();
        for id in overdue {
            if self.excess_bytes(self.missing_bytes(id), Level::Overcommit) > running_bytes {
                let client = self.ledger.slot(id).flow.client.clone();
                self.record(&client, Action::Rejected);
                self.end_wait(id, Wakeup::Rejected);
                self.withdraw(id);
            }
        }
    }

    /// The bytes that must be evicted so that `more` fit below a level.
    fn excess_bytes(&self, more: usize, level: Level) -> usize {
        (self.ledger.live_bytes() + more).saturating_sub(self.bytes_at(level))
    }

    /// Evicts slots until `target_bytes` is freed, and returns the amount freed. `amount` measures
    /// a slot in bytes or connections, and returns 0 to exempt it.
    ///
    /// Each victim comes from the currently largest flow. Flows that hold no more than `exempt_max`
    /// are exempt. Unauthenticated clients lose their oldest slot first, and other clients their
    /// largest.
    fn evict_largest(
        &mut self,
        target_bytes: usize,
        exempt_max: usize,
        amount: impl Fn(&Slot) -> usize,
    ) -> usize {
        if target_bytes == 0 {
            return 0;
        }

        // Sort the candidates in reverse eviction order.
        let mut slots: Vec<(SlotId, &Slot)> = self.ledger.slots().collect();
        slots.retain(|(_, slot)| slot.flow.client.is_limited() && amount(slot) > 0);
        slots.sort_by_key(|(_, slot)| {
            let size = if slot.flow.client.is_unauthenticated() { 0 } else { amount(slot) };
            (size, Reverse(slot.number))
        });

        // In this order, the running sum at each slot is the amount that its flow will still hold
        // just before the slot is evicted. Sorting by that sum therefore always evicts from the
        // largest remaining flow.
        let mut sums = BTreeMap::<&Flow, usize>::new();
        let mut victims = Vec::new();
        for (id, slot) in slots {
            let sum = sums.entry(&slot.flow).or_default();
            *sum += amount(slot);
            if *sum > exempt_max {
                victims.push((Reverse(*sum), slot.number, id));
            }
        }
        victims.sort_unstable();

        let mut freed = 0;
        for (_, _, id) in victims {
            if freed >= target_bytes {
                break;
            }
            freed += amount(self.ledger.slot(id));
            self.evict(id);
        }
        freed
    }

    /// Signals a slot's task to exit. The slot's memory stays charged until it does.
    pub(super) fn evict(&mut self, id: SlotId) {
        let client = self.ledger.slot(id).flow.client.clone();
        self.record(&client, Action::Evicted);
        self.withdraw(id);
        self.ledger.transfer(id, Flow::of(ClientId::Evicted));

        let shared = &self.ledger.slot(id).shared;
        shared.is_evicted.store(true, Ordering::Release);
        shared.task.wake();
    }
}

/// Returns the bytes held by the slot if its client is stalled, and 0 otherwise.
fn stalled_bytes(slot: &Slot) -> usize {
    // An HTTP/1 connection shares its progress flags with its RPC, so it looks stalled while that
    // RPC waits for memory. A connection therefore counts only if it buffers data.
    let is_responsible = slot.kind == SlotKind::Call || slot.held.buffer_bytes() > 0;
    if is_responsible && slot.stalled_secs >= EVICTION_DELAY_SECS { slot.held.bytes() } else { 0 }
}
