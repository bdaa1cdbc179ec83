//! Tracks resource usage per connection, RPC and client. It contains no policy.

mod invariants;

use super::client::{ClientId, Flow, Port};
use futures::task::AtomicWaker;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// A slot's index in the ledger, which is reused after the slot is closed.
pub(super) type SlotId = usize;

/// A tracked resource. The first four are in bytes and share one budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Charge {
    /// The connection or RPC itself, including its watchers. It may be held indefinitely.
    Fixed,
    /// A request or response. An RPC reserves this in advance, and may have to wait.
    Data,
    /// Bytes that are charged only once they are in memory, such as unread input.
    Buffered,
    /// Output queued in the socket of a slow client.
    Unsent,
    /// The number of connections to the client port.
    Connections,
    /// The number of watchers.
    Watchers,
}

/// An amount of each `Charge`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Charges([usize; 6]);

impl Charges {
    pub(super) fn of(&self, charge: Charge) -> usize {
        self.0[charge as usize]
    }

    pub(super) fn bytes(&self) -> usize {
        self.of(Charge::Fixed) + self.of(Charge::Data) + self.buffer_bytes()
    }

    /// The total size of buffers, which are charged after allocation rather than reserved in
    /// advance.
    pub(super) fn buffer_bytes(&self) -> usize {
        self.of(Charge::Buffered) + self.of(Charge::Unsent)
    }

    /// Updates this sum after one of its terms has changed from `before` to `after`.
    fn replace(&mut self, before: Charges, after: Charges) {
        for (charge, sum) in self.0.iter_mut().enumerate() {
            *sum = *sum - before.0[charge] + after.0[charge];
        }
    }
}

/// Flags that a connection's or RPC's task can access without the admission lock.
#[derive(Default)]
pub(super) struct SharedFlags {
    pub(super) is_evicted: AtomicBool,
    pub(super) task: AtomicWaker,
    /// The server is waiting for the client to finish sending a request or to read a response.
    pub(super) awaits_client: AtomicBool,
    /// The client has sent or read something since the last tick.
    pub(super) has_progressed: AtomicBool,
    /// A copy of the RPC's `Charge::Data`.
    pub(super) data_bytes: AtomicUsize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SlotKind {
    Connection(Port),
    Call,
}

/// The ledger entry for one connection or RPC.
pub(super) struct Slot {
    pub(super) kind: SlotKind,
    pub(super) flow: Flow,
    pub(super) held: Charges,
    pub(super) shared: Arc<SharedFlags>,
    /// Older slots have lower numbers.
    pub(super) number: u64,
    /// The number of seconds the server has waited for the client without progress.
    pub(super) stalled_secs: u32,
    /// The amount of `Charge::Data` that the slot is waiting for, if any.
    pub(super) awaited_bytes: Option<usize>,
}

/// The total usage of one `Flow`. An account exists as long as the flow has connections or RPCs.
#[derive(Default)]
pub(super) struct Account {
    pub(super) held: Charges,
    /// The number of RPCs started since the last tick.
    pub(super) calls: u64,
    slots: usize,
}

/// Total usage by client class. Peers are neither limited nor included.
#[derive(Default)]
pub(super) struct Totals {
    pub(super) identified: Charges,
    pub(super) unauthenticated: Charges,
    pub(super) evicted: Charges,
}

/// All slots and their totals.
#[derive(Default)]
pub(super) struct Ledger {
    slots: Vec<Option<Slot>>,
    free: Vec<SlotId>,
    last_number: u64,
    pub(super) accounts: BTreeMap<Flow, Account>,
    pub(super) totals: Totals,
    /// The number of connections on each port, excluding evicted ones.
    pub(super) connections: [usize; 3],
    /// The peak bytes held by any one client since the last tick.
    pub(super) largest_bytes: usize,
}

impl Ledger {
    pub(super) fn slot(&self, id: SlotId) -> &Slot {
        self.slots[id].as_ref().expect("slot should exist while its permit is alive")
    }

    pub(super) fn slot_mut(&mut self, id: SlotId) -> &mut Slot {
        self.slots[id].as_mut().expect("slot should exist while its permit is alive")
    }

    pub(super) fn slots(&self) -> impl Iterator<Item = (SlotId, &Slot)> {
        self.slots.iter().enumerate().filter_map(|(id, slot)| Some((id, slot.as_ref()?)))
    }

    pub(super) fn held(&self, flow: &Flow) -> Charges {
        self.accounts.get(flow).map_or(Charges::default(), |account| account.held)
    }

    /// The bytes held by all clients, excluding those about to be freed.
    pub(super) fn live_bytes(&self) -> usize {
        self.totals.identified.bytes() + self.totals.unauthenticated.bytes()
    }

    /// The bytes held by all clients, including evicted ones.
    pub(super) fn used_bytes(&self) -> usize {
        self.live_bytes() + self.totals.evicted.bytes()
    }

    /// Adds a connection or RPC that holds `bytes` of `Charge::Fixed` to the account of `flow`.
    pub(super) fn open(
        &mut self,
        flow: Flow,
        kind: SlotKind,
        bytes: usize,
        shared: Arc<SharedFlags>,
    ) -> SlotId {
        let mut held = Charges::default();
        held.0[Charge::Fixed as usize] = bytes;
        if kind == SlotKind::Connection(Port::Clients) {
            held.0[Charge::Connections as usize] = 1;
        }

        let id = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.last_number += 1;
        let number = self.last_number;
        self.slots[id] =
            Some(Slot { kind, flow, held, shared, number, stalled_secs: 0, awaited_bytes: None });
        self.add_to_account(id);
        id
    }

    /// Removes a connection or RPC and releases its charges.
    pub(super) fn close(&mut self, id: SlotId) {
        self.remove_from_account(id);
        // In HTTP/1, the next RPC on the connection reuses these flags.
        self.slot(id).shared.data_bytes.store(0, Ordering::Relaxed);
        self.slot(id).shared.awaits_client.store(false, Ordering::Relaxed);
        self.slots[id] = None;
        self.free.push(id);
    }

    /// Moves a connection or RPC and its charges to the account of `flow`.
    pub(super) fn transfer(&mut self, id: SlotId, flow: Flow) {
        self.remove_from_account(id);
        self.slot_mut(id).flow = flow;
        self.add_to_account(id);
    }

    /// Sets a slot's usage of one resource.
    pub(super) fn set(&mut self, id: SlotId, charge: Charge, amount: usize) {
        let slot = self.slot_mut(id);
        if charge == Charge::Data {
            slot.shared.data_bytes.store(amount, Ordering::Relaxed);
        }

        let before = slot.held;
        slot.held.0[charge as usize] = amount;
        let after = slot.held;
        self.update_sums(id, before, after);
    }

    /// Detects stalled clients and finds the largest one. Must be called once per second.
    pub(super) fn tick(&mut self) {
        self.debug_assert_invariants();

        for slot in self.slots.iter_mut().flatten() {
            let is_stalled = slot.shared.awaits_client.load(Ordering::Relaxed)
                && !slot.shared.has_progressed.load(Ordering::Relaxed)
                && slot.awaited_bytes.is_none();
            slot.stalled_secs = if is_stalled { slot.stalled_secs + 1 } else { 0 };
        }

        // Reset in a second pass, because an HTTP/1 connection and its RPC share this flag.
        for slot in self.slots.iter().flatten() {
            slot.shared.has_progressed.store(false, Ordering::Relaxed);
        }

        let limited = self.accounts.iter().filter(|(flow, _)| flow.client.is_limited());
        self.largest_bytes = limited.map(|(_, account)| account.held.bytes()).max().unwrap_or(0);
    }

    fn add_to_account(&mut self, id: SlotId) {
        let Slot { kind, held, .. } = *self.slot(id);
        let account = self.update_sums(id, Charges::default(), held);
        account.slots += 1;
        account.calls += u64::from(kind == SlotKind::Call);

        if let Some(port) = self.occupied_port(id) {
            self.connections[port as usize] += 1;
        }
    }

    fn remove_from_account(&mut self, id: SlotId) {
        let account = self.update_sums(id, self.slot(id).held, Charges::default());
        account.slots -= 1;
        if account.slots == 0 {
            let flow = self.slot(id).flow.clone();
            self.accounts.remove(&flow);
        }

        if let Some(port) = self.occupied_port(id) {
            self.connections[port as usize] -= 1;
        }
    }

    /// The port whose connection limit this slot counts against, or `None` for an RPC or an evicted
    /// connection.
    fn occupied_port(&self, id: SlotId) -> Option<Port> {
        let slot = self.slot(id);
        match slot.kind {
            SlotKind::Connection(port) if slot.flow.client != ClientId::Evicted => Some(port),
            SlotKind::Connection(_) | SlotKind::Call => None,
        }
    }

    /// Updates the totals and the slot's account after the slot's holdings have changed from
    /// `before` to `after`. Returns the account.
    fn update_sums(&mut self, id: SlotId, before: Charges, after: Charges) -> &mut Account {
        let flow = self.slot(id).flow.clone();
        match flow.client {
            ClientId::Member => {}
            ClientId::Evicted => self.totals.evicted.replace(before, after),
            ClientId::Unauthenticated(_) => self.totals.unauthenticated.replace(before, after),
            ClientId::Address(_) | ClientId::Certificate(_) | ClientId::User(_) => {
                self.totals.identified.replace(before, after);
            }
        }

        let is_limited = flow.client.is_limited();
        let account = self.accounts.entry(flow).or_default();
        account.held.replace(before, after);
        if is_limited {
            self.largest_bytes = self.largest_bytes.max(account.held.bytes());
        }
        account
    }
}
