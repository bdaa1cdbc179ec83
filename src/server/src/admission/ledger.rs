//! Counts what each connection and call holds, and decides who may hold more. It has no clock.

use super::client::{ClientId, Flow, Port};
use futures::task::AtomicWaker;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::oneshot;

/// The seconds that a stranger has to complete a request.
const STRANGER_SECS: u32 = 20;
/// After so many seconds, a call that waits for memory evicts one of a larger client.
const WAIT_SECS_MAX: u32 = 2;
/// A connection that has moved no byte for so long can't keep other connections waiting.
const STALLED_SECS: u32 = 30;
/// Each client may have one part in so many of what the largest holder has.
const LARGEST_PART: usize = 4;
/// The most clients that are remembered as limited within a second.
const LIMITED_MAX: usize = 16;

/// What is counted. Only the first three are bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pool {
    /// Open connections, calls and watchers. They may stay for ever, so nobody waits for them.
    Calls,
    /// Requests and responses.
    Data,
    /// Bytes that have arrived for calls that do not read yet.
    Unread,
    Connections,
    Watchers,
}
use Pool::{Calls, Connections, Data, Unread};

/// An amount of each pool.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Held([usize; 5]);

impl Held {
    pub(super) fn of(&self, pool: Pool) -> usize {
        self.0[pool as usize]
    }

    pub(super) fn bytes(&self) -> usize {
        self.of(Calls) + self.of(Data) + self.of(Unread)
    }
}

/// What was done to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Action {
    Delayed,
    Refused,
    Evicted,
}

/// The part of a slot that its task uses without the lock.
#[derive(Default)]
pub(super) struct Flags {
    pub(super) is_evicted: AtomicBool,
    pub(super) task: AtomicWaker,
    pub(super) has_moved: AtomicBool,
}

/// A connection or a call.
pub(super) struct Slot {
    pub(super) flow: Flow,
    pub(super) held: Held,
    pub(super) flags: Arc<Flags>,
    /// The slot of its connection. That of a connection is its own.
    pub(super) connection: usize,
    /// Only a connection has one.
    pub(super) port: Option<Port>,
    /// The request of a call has not arrived.
    pub(super) is_unfinished: bool,
    /// It gets less of what is idle, and after the other calls of its client. So events and writes
    /// do not wait for a list that is read slowly.
    pub(super) is_long_read: bool,
    /// Its client may leave its responses unread for long, so it begins none with the overdraft.
    pub(super) is_stream: bool,
    /// Older slots have lower numbers.
    number: u64,
    /// The value of `Ledger::secs` when it was opened, and when it last moved bytes.
    opened: u32,
    moved: u32,
}

#[derive(Default)]
pub(super) struct Account {
    pub(super) held: Held,
    /// Calls that began since this was last taken.
    pub(super) calls: u64,
    slots: usize,
}

/// A call that waits until it may hold `bytes` of `Data`.
struct Waiter {
    slot: usize,
    bytes: usize,
    since: u32,
    wake: oneshot::Sender<()>,
}

/// The sums of all accounts of one class.
#[derive(Clone, Copy, Default)]
pub(super) struct Totals {
    pub(super) held: Held,
    /// The accounts that hold anything of each pool.
    holders: Held,
}

/// All slots, and their sums.
///
/// Invariants:
/// - An account is the sum of the slots of its flow, and exists while it has any.
/// - If a proven client waits for memory, some call has the overdraft, or only streams wait.
#[derive(Default)]
pub(super) struct Ledger {
    /// The size of `Calls` and of `Data`, and the bytes for all strangers.
    pool_bytes: usize,
    stranger_bytes: usize,
    slots: Vec<Option<Slot>>,
    free: Vec<usize>,
    number: u64,
    /// The ticks so far.
    pub(super) secs: u32,
    pub(super) accounts: BTreeMap<Flow, Account>,
    pub(super) proven: Totals,
    pub(super) strangers: Totals,
    evicted: Totals,
    members: Totals,
    /// The connections of each port that are not evicted.
    pub(super) connections: [usize; 3],
    /// By flow, and by `is_long_read` and the number of the slot.
    waiting: BTreeMap<Flow, BTreeMap<(bool, u64), Waiter>>,
    /// The one call that may take any amount of `Data`. So calls that each hold a part of what they
    /// need can't wait for each other, and a response may be longer than the pool.
    overdraft: Option<usize>,
    /// How often each action was taken, in all and lately by client.
    pub(super) actions: [u64; 3],
    pub(super) limited: BTreeMap<(ClientId, Action), u64>,
}

// --- counting ---

impl Ledger {
    pub(super) fn new(pool_bytes: usize, stranger_bytes: usize) -> Ledger {
        Ledger { pool_bytes, stranger_bytes, ..Ledger::default() }
    }

    pub(super) fn slot(&self, at: usize) -> &Slot {
        self.slots[at].as_ref().expect("its permit lives")
    }

    pub(super) fn slot_mut(&mut self, at: usize) -> &mut Slot {
        self.slots[at].as_mut().expect("its permit lives")
    }

    pub(super) fn held(&self, flow: &Flow) -> Held {
        self.accounts.get(flow).map_or(Held::default(), |account| account.held)
    }

    /// Opens a connection to a port (`Ok`), or a call on a connection (`Err`).
    pub(super) fn open(
        &mut self,
        flow: Flow,
        on: Result<Port, usize>,
        bytes: usize,
        flags: Arc<Flags>,
    ) -> usize {
        let at = self.free.pop().unwrap_or(self.slots.len());
        self.slots.resize_with(self.slots.len().max(at + 1), || None);
        self.number += 1;
        self.slots[at] = Some(Slot {
            flow,
            held: Held([bytes, 0, 0, usize::from(on == Ok(Port::Clients)), 0]),
            flags,
            connection: on.err().unwrap_or(at),
            port: on.ok(),
            is_unfinished: on.is_err(),
            is_long_read: false,
            is_stream: false,
            number: self.number,
            opened: self.secs,
            moved: self.secs,
        });
        self.book(at, true);
        at
    }

    pub(super) fn close(&mut self, at: usize) {
        let had_data = self.release(at);
        self.slots[at] = None;
        self.free.push(at);
        if had_data {
            self.wake();
        }
    }

    /// Gives a slot to another client. If it waits for memory, it must ask again.
    pub(super) fn transfer(&mut self, at: usize, flow: Flow) {
        let had_data = self.release(at);
        self.slot_mut(at).flow = flow;
        self.book(at, true);
        if had_data {
            self.wake();
        }
    }

    /// Takes a slot off its account. Returns whether that may let others go on.
    fn release(&mut self, at: usize) -> bool {
        self.book(at, false);
        let slot = self.slots[at].as_ref().expect("its permit lives");
        let waited = self
            .waiting
            .get_mut(&slot.flow)
            .and_then(|all| all.remove(&(false, slot.number)).or(all.remove(&(true, slot.number))));
        self.overdraft.take_if(|holder| *holder == at).is_some()
            || waited.is_some()
            || slot.held.of(Data) > 0
    }

    /// Adds a slot to all sums, or subtracts it.
    fn book(&mut self, at: usize, adds: bool) {
        let slot = self.slots[at].as_ref().expect("its permit lives");
        let change = |sum: &mut usize, by| *sum = if adds { *sum + by } else { *sum - by };
        let totals = match slot.flow.client {
            ClientId::Stranger(_) => &mut self.strangers,
            ClientId::Evicted => &mut self.evicted,
            ClientId::Member => &mut self.members,
            ClientId::Address(_) | ClientId::Certificate(_) | ClientId::User(_) => &mut self.proven,
        };
        let account = self.accounts.entry(slot.flow.clone()).or_default();
        for (pool, amount) in slot.held.0.into_iter().enumerate().filter(|(_, held)| *held > 0) {
            let is_only = account.held.0[pool] == if adds { 0 } else { amount };
            change(&mut totals.holders.0[pool], usize::from(is_only));
            change(&mut totals.held.0[pool], amount);
            change(&mut account.held.0[pool], amount);
        }
        if let Some(port) = slot.port.filter(|_| slot.flow.client != ClientId::Evicted) {
            change(&mut self.connections[port as usize], 1);
        }
        change(&mut account.slots, 1);
        account.calls += u64::from(adds && slot.is_unfinished);
        if account.slots == 0 {
            self.accounts.remove(&slot.flow);
        }
    }

    /// Notes what a slot holds, whether or not there is space for it.
    pub(super) fn set(&mut self, at: usize, pool: Pool, amount: usize) {
        let before = self.slot(at).held.of(pool);
        let is_unfinished = std::mem::take(&mut self.slot_mut(at).is_unfinished);
        self.book(at, false);
        self.slot_mut(at).held.0[pool as usize] = amount;
        self.book(at, true);
        self.slot_mut(at).is_unfinished = is_unfinished;
        if pool == Data && (amount < before || amount == 0) {
            self.overdraft.take_if(|holder| *holder == at && amount == 0);
            self.wake();
        } else if amount > before && self.slot(at).flow.client.is_stranger() {
            self.trim_strangers();
        }
    }

    pub(super) fn note(&mut self, client: &ClientId, action: Action) {
        if *client == ClientId::Evicted {
            return;
        }
        self.actions[action as usize] += 1;
        let key = (client.clone(), action);
        if self.limited.len() < LIMITED_MAX || self.limited.contains_key(&key) {
            *self.limited.entry(key).or_default() += 1;
        }
    }
}

// --- deciding ---

impl Ledger {
    /// What proven clients hold of a pool, without the overdraft.
    fn used(&self, pool: Pool) -> usize {
        let overdraft = self.overdraft.filter(|_| pool == Data);
        self.proven.held.of(pool) - overdraft.map_or(0, |at| self.slot(at).held.of(Data))
    }

    /// What a flow can always get of a pool of this size.
    fn share(&self, flow: &Flow, pool: Pool, size: usize) -> usize {
        let holders = self.proven.holders.of(pool) + usize::from(self.held(flow).of(pool) == 0);
        size / 2 / holders.max(1)
    }

    /// Whether half of the memory for data is in use.
    pub(super) fn is_scarce(&self) -> bool {
        self.proven.held.of(Data) > self.pool_bytes / 2
    }

    /// Whether a flow may hold more bytes of a pool. Bytes that it holds for long leave some for
    /// its short calls.
    pub(super) fn admits(&mut self, flow: &Flow, pool: Pool, more: usize, is_long: bool) -> bool {
        let size = self.pool_bytes;
        match flow.client {
            ClientId::Member => true,
            ClientId::Evicted => false,
            // Older strangers make space, unless those that were evicted have not ended yet.
            ClientId::Stranger(_) => {
                let share = self.stranger_bytes / 2 / self.strangers.holders.of(Calls).max(1);
                self.strangers.held.bytes() + self.evicted.held.bytes() <= self.stranger_bytes
                    || self.held(flow).bytes() <= share
            }
            ClientId::Address(_) | ClientId::Certificate(_) | ClientId::User(_) => {
                let eighths = if is_long { 5 } else { 6 };
                self.used(pool) + self.evicted.held.of(pool) + more <= size / 8 * eighths
                    || self.claims_share(flow, pool, more, size)
            }
        }
    }

    /// Whether a flow stays within its share. Then it gets the space from the largest holders.
    pub(super) fn claims_share(
        &mut self,
        flow: &Flow,
        pool: Pool,
        more: usize,
        size: usize,
    ) -> bool {
        let (wanted, mut share) = (self.held(flow).of(pool) + more, self.share(flow, pool, size));
        // Many idle clients make the shares small, so the largest holder must not keep all the
        // rest.
        if wanted > share && wanted <= self.used(pool) / LARGEST_PART {
            let proven = self.accounts.iter().filter(|(flow, _)| flow.client.is_proven());
            let largest = proven.map(|(_, account)| account.held.of(pool)).max();
            share = share.max(largest.unwrap_or(0).min(size) / LARGEST_PART);
        }
        if wanted > share.max(usize::from(pool == Connections)) {
            return false;
        }
        if let Some(excess @ 1..) = (self.used(pool) + more).checked_sub(size) {
            let is_other =
                |slot: &Slot| slot.flow.client.is_proven() && slot.flow.client != flow.client;
            let amount = |slot: &Slot| if is_other(slot) { slot.held.of(pool) } else { 0 };
            self.evict_largest(amount, share, excess + size / 16);
        }
        true
    }

    /// Keeps strangers within their memory.
    pub(super) fn trim_strangers(&mut self) {
        let (held, size) = (self.strangers.held.bytes(), self.stranger_bytes);
        if held > size / 4 * 3 {
            let amount =
                |slot: &Slot| slot.held.bytes() * usize::from(slot.flow.client.is_stranger());
            self.evict_largest(amount, 0, held - size / 8 * 5);
        }
    }

    /// Whether a port has space for a connection, if need be in the place of strangers.
    pub(super) fn makes_room(&mut self, port: Port, most: usize) -> bool {
        if let Some(excess) = self.connections[port as usize].checked_sub(most) {
            let amount = |slot: &Slot| slot.port == Some(port) && slot.flow.client.is_stranger();
            self.evict_largest(|slot| amount(slot).into(), 0, excess + 1 + most / 32);
        }
        self.connections[port as usize] < most
    }

    /// Evicts slots until `wanted` is freed, always of the flow that holds most, and leaves each
    /// flow `spared`. Of a stranger the oldest slot goes first, and otherwise the largest.
    fn evict_largest(&mut self, amount: impl Fn(&Slot) -> usize, spared: usize, wanted: usize) {
        let slots = self.slots.iter().enumerate();
        let slots =
            slots.filter_map(|(at, slot)| Some((at, slot.as_ref()?, amount(slot.as_ref()?))));
        let mut slots: Vec<_> = slots.filter(|(.., amount)| *amount > 0).collect();
        slots.sort_by_key(|(_, slot, amount)| {
            (if slot.flow.client.is_stranger() { 0 } else { *amount }, Reverse(slot.number))
        });
        let (mut sums, mut ranked) = (BTreeMap::<&Flow, usize>::new(), Vec::new());
        for (at, slot, amount) in slots {
            let sum = sums.entry(&slot.flow).or_default();
            *sum += amount;
            ranked.extend((*sum > spared).then_some((Reverse(*sum), slot.number, at, amount)));
        }
        ranked.sort_unstable();
        let mut freed = 0;
        for (.., at, amount) in ranked {
            if freed >= wanted {
                break;
            }
            freed += amount;
            self.evict(at);
        }
    }

    /// Tells the task of a slot to end. It counts until then, and wakes the waiting calls then.
    pub(super) fn evict(&mut self, at: usize) {
        let (client, flags) = (self.slot(at).flow.client.clone(), self.slot(at).flags.clone());
        if client != ClientId::Evicted {
            self.note(&client, Action::Evicted);
            flags.is_evicted.store(true, Ordering::Release);
            self.release(at);
            self.slot_mut(at).flow = Flow::of(ClientId::Evicted);
            self.book(at, true);
            flags.task.wake();
        }
    }

    /// Lets a call hold at least `bytes` of `Data`, if it need not wait for that.
    pub(super) fn reserve(&mut self, at: usize, bytes: usize) -> bool {
        let (flow, held) = (self.slot(at).flow.clone(), self.slot(at).held.of(Data));
        let Some(more @ 1..) = bytes.checked_sub(held) else { return true };
        let fits = if flow.client.is_stranger() {
            let others = self.held(&flow).of(Data);
            held > 0 || others == 0 || others + more <= self.stranger_bytes / 4
        } else {
            let Slot { is_long_read, is_stream, .. } = *self.slot(at);
            let begins_message = is_stream && held == 0 && flow.client.is_proven();
            self.overdraft == Some(at)
                || (begins_message && self.used(Data) <= self.pool_bytes / 4 * 3)
                || self.admits(&flow, Data, more, is_long_read)
        };
        if fits {
            self.set(at, Data, bytes);
        }
        fits
    }

    /// Queues a call for which `reserve` has failed. It must try again when the receiver completes.
    pub(super) fn wait(&mut self, at: usize, bytes: usize) -> oneshot::Receiver<()> {
        let (wake, woken) = oneshot::channel();
        let slot = self.slot(at);
        let (flow, number) = (slot.flow.clone(), (slot.is_long_read, slot.number));
        self.note(&flow.client, Action::Delayed);
        let waiter = Waiter { slot: at, bytes, since: self.secs, wake };
        self.waiting.entry(flow).or_default().insert(number, waiter);
        self.wake();
        woken
    }

    /// Gives memory to waiting calls: to the smallest holder first, and there to the oldest call.
    fn wake(&mut self) {
        self.waiting.retain(|_, waiters| !waiters.is_empty());
        let mut flows: Vec<Flow> = self.waiting.keys().cloned().collect();
        flows.sort_by_key(|flow| self.held(flow).of(Data));
        for flow in flows {
            let mut streams = Vec::new();
            while let Some((number, waiter)) =
                self.waiting.get_mut(&flow).and_then(BTreeMap::pop_first)
            {
                if waiter.wake.is_closed() || self.reserve(waiter.slot, waiter.bytes) {
                    let _gone = waiter.wake.send(());
                } else {
                    let slot = self.slot(waiter.slot);
                    if slot.is_stream && slot.held.of(Data) == 0 {
                        streams.push((number, waiter));
                        continue;
                    }
                    let overdraws = self.overdraft.is_none() && flow.client.is_proven();
                    self.overdraft = self.overdraft.or(overdraws.then_some(waiter.slot));
                    self.waiting.entry(flow.clone()).or_default().insert(number, waiter);
                    if !overdraws {
                        break;
                    }
                }
            }
            self.waiting.entry(flow).or_default().extend(streams);
        }
    }

    /// How far the client of a slot is beyond what it should buffer: 0 if not at all, 1 if it
    /// should send less, 2 if the slot must end.
    pub(super) fn excess(&self, at: usize, pool: Pool) -> usize {
        let flow = &self.slot(at).flow;
        let (held, size) = (self.held(flow).of(pool), self.pool_bytes);
        match (&flow.client, pool) {
            (ClientId::Member, _) => 0,
            (ClientId::Stranger(_), _) => usize::from(held > self.stranger_bytes / 16),
            _ if held <= self.share(flow, pool, size / 8) => 0,
            (_, Unread) if self.used(pool) > size.max(self.stranger_bytes) => 2,
            (_, Unread) => 1,
            _ => 2 * usize::from(self.used(pool) > 2 * size.max(self.stranger_bytes)),
        }
    }

    /// Must be called once a second. Ends what has had its time.
    pub(super) fn tick(&mut self) {
        self.secs += 1;
        for at in 0..self.slots.len() {
            let Some(slot) = &mut self.slots[at] else { continue };
            if slot.port.is_none() && slot.flags.has_moved.swap(false, Ordering::Relaxed) {
                slot.moved = self.secs;
            }
            let (is_late, connection) = (self.secs - slot.opened > STRANGER_SECS, slot.connection);
            if is_late && slot.is_unfinished && self.slot(connection).flow.client.is_stranger() {
                self.evict(at);
            }
        }
        // Streams that are not read may fill the pool without the overdraft.
        let is_stalled = |at: &usize| {
            self.slots[*at].as_ref().is_some_and(|slot| {
                slot.is_stream
                    && slot.flow.client.is_proven()
                    && slot.held.of(Data) > 0
                    && self.secs - slot.moved > STALLED_SECS
            })
        };
        let stalled = (0..self.slots.len()).filter(|_| !self.waiting.is_empty()).find(is_stalled);
        for at in [stalled, self.overdraft].into_iter().flatten() {
            self.evict_if_in_the_way(at);
        }
    }

    /// Evicts a call that holds memory for which a smaller client waits, or its connection if that
    /// has stalled while another one waits.
    fn evict_if_in_the_way(&mut self, at: usize) {
        let holder = self.slot(at);
        let held = self.held(&holder.flow).of(Data);
        let waiters = self.waiting.iter().filter(|(flow, _)| flow.client.is_proven());
        let mut waiters = waiters.flat_map(|(flow, all)| all.values().map(move |one| (flow, one)));
        let is_wronged = |(flow, waiter): (&Flow, &Waiter)| {
            flow.client != holder.flow.client
                && self.secs - waiter.since >= WAIT_SECS_MAX
                && self.held(flow).of(Data) < held / 2
        };
        if waiters.clone().any(is_wronged) {
            self.evict(at);
        } else if self.secs - holder.moved > STALLED_SECS
            && waiters.any(|(_, waiter)| self.slot(waiter.slot).connection != holder.connection)
        {
            self.evict(holder.connection);
        }
        self.wake();
    }
}
