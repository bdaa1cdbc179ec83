//! Schedules expensive work fairly among clients, using start-time fair queuing (Goyal, Vin and
//! Cheng, 1996).
//!
//! Each kind of work has a fixed capacity, large enough to keep the member busy. Work waits only
//! while the capacity for its kind is exhausted.
//!
//! A client's work starts in FIFO order, with one exception. Suppose that a member can check 25
//! passwords per second, 60 arrive, and each caller times out after two seconds. The oldest login
//! is then always about to time out, so none would succeed. While a client is canceling queued
//! logins, its newest ones therefore go first ("adaptive LIFO": Maurer, "Fail at Scale", 2015).

mod invariants;

use super::client::Flow;
use crate::settings::Limits;
use detcd_env::Threshold;
use std::collections::BTreeMap;
use tokio::sync::oneshot;

/// The minimum cost of a write in the fair queue. A larger write costs its size in bytes.
pub(crate) const WRITE_COST_MIN: usize = 1 << 10;
/// The maximum total size of in-flight writes. A higher limit would only make light writers wait
/// longer behind heavy writers.
const WRITE_BYTES_MAX: Threshold = Threshold::new("turns/write-bytes-max", 8 << 20, 2 << 10);
/// The total size of the large requests that may be decoded before other tasks run again.
const DECODE_BYTES_MAX: Threshold = Threshold::new("turns/decode-bytes-max", 1 << 20, 64);
/// The maximum number of concurrent lease renewals.
const RENEWALS_MAX: Threshold = Threshold::new("turns/renewals-max", 1 << 16, 1);
/// The number of turns for which adaptive LIFO stays active after a login is canceled. The last
/// turn goes to the client's oldest login to prevent starvation, and the others go to its newest
/// logins.
const LIFO_STARTS: u32 = 16;

/// A kind of work with its own queue. An item costs 1 unless noted otherwise.
#[derive(Clone, Copy, Debug)]
pub enum WorkKind {
    /// A write, from its proposal until it is applied. Its cost is in bytes.
    Write,
    /// A read that spans more than one chunk of keys, or the encoding of a large response.
    Read,
    /// Checking a password.
    Login,
    /// Renewing a lease.
    Renewal,
    /// Reading more input from a busy connection, or starting an expensive request that any client
    /// may send: an HTTP page, or a request with a signed token.
    Input,
    /// Sending the next few responses of a watch stream.
    Events,
    /// Decompressing a request message. A long message costs 4.
    Decompress,
    /// Decoding and dispatching a large request message. Its cost is in bytes.
    Decode,
}

/// A queue position. It belongs to a client, whose work items may swap positions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    /// The virtual time at which the work starts.
    start: u64,
    /// Breaks ties in creation order.
    sequence: u64,
}

/// A queued or running work item.
pub(super) struct Ticket {
    flow: Flow,
    cost: usize,
    /// The arrival sequence number.
    number: u64,
    /// The work runs beyond the capacity, so its cost is counted in `FairQueue::extra`.
    is_extra: bool,
}

/// The waiting and running work of one `Flow`.
#[derive(Default)]
struct Usage {
    tickets: usize,
    /// The virtual finish time of this flow's last work item.
    finish: u64,
    /// The position of each queued ticket, by ticket number.
    positions: BTreeMap<u64, Position>,
    /// The remaining turns of adaptive LIFO (see `LIFO_STARTS`), or 0 in FIFO mode.
    lifo_starts_left: u32,
}

struct Waiter {
    flow: Flow,
    /// The ticket number.
    number: u64,
    cost: usize,
    wake: oneshot::Sender<()>,
}

/// The queue for one kind of work.
///
/// Invariants:
/// - If any work is queued, some work is running.
/// - The keys of `waiting` are exactly the `positions` of all flows.
#[derive(Default)]
pub(super) struct FairQueue {
    /// The maximum total cost of concurrently running work.
    capacity: usize,
    /// Whether a client's work may start out of order.
    may_reorder: bool,
    /// The total cost of the running work, without `extra`.
    running: usize,
    /// The cost of work running in excess of the capacity, limited to a quarter of it. Reserved for
    /// clients with no other work in this queue, so that they need not wait for another client's
    /// long read.
    extra: usize,
    virtual_time: u64,
    last_number: u64,
    flows: BTreeMap<Flow, Usage>,
    waiting: BTreeMap<Position, Waiter>,
}

impl FairQueue {
    /// Creates one queue for each kind of `WorkKind`, in the order of its variants.
    pub(super) fn all(limits: &Limits) -> [FairQueue; 8] {
        // Reserve part of the pending table for the member's internal requests.
        let pending = limits.max_pending_bytes.min(limits.max_pending_requests * WRITE_COST_MIN);
        let writes = WRITE_BYTES_MAX.get().min(limits.memory().queue_bytes()).min(pending / 2);
        let logins = limits.concurrent_logins();
        let renewals = RENEWALS_MAX.get();
        let tasks = 4 * limits.cores;

        let mut all =
            [writes, tasks, logins, renewals, tasks, tasks, tasks, DECODE_BYTES_MAX.get()]
                .map(|capacity| FairQueue { capacity, ..FairQueue::default() });
        all[WorkKind::Login as usize].may_reorder = true;
        all
    }

    /// Queues work. Returns its ticket for `leave` and, if it must wait, a receiver that completes
    /// when it may begin.
    pub(super) fn enqueue(
        &mut self,
        flow: Flow,
        cost: usize,
    ) -> (Ticket, Option<oneshot::Receiver<()>>) {
        let is_uncontended = self.waiting.is_empty() && self.fits(cost);
        let usage = self.flows.entry(flow.clone()).or_default();
        let is_extra =
            !is_uncontended && usage.tickets == 0 && self.extra + cost <= self.capacity / 4;

        // Under contention, work starts after its client's earlier work. Without contention, that
        // earlier work does not count against the client.
        let start =
            if is_uncontended { self.virtual_time } else { self.virtual_time.max(usage.finish) };
        usage.finish = start + cost as u64;
        usage.tickets += 1;
        self.last_number += 1;
        let number = self.last_number;
        let ticket = Ticket { flow, cost, number, is_extra };

        if is_extra {
            self.extra += cost;
            return (ticket, None);
        }
        if is_uncontended {
            self.running += cost;
            return (ticket, None);
        }

        let (wake, pending_start) = oneshot::channel();
        let position = Position { start, sequence: number };
        usage.positions.insert(number, position);
        self.waiting.insert(position, Waiter { flow: ticket.flow.clone(), number, cost, wake });
        self.advance();
        (ticket, Some(pending_start))
    }

    /// Removes a running or queued work item.
    pub(super) fn leave(&mut self, ticket: &Ticket) {
        let usage = self.flows.get_mut(&ticket.flow).expect("flow should exist");
        if ticket.is_extra {
            self.extra -= ticket.cost;
        } else if let Some(position) = usage.positions.remove(&ticket.number) {
            // The work was canceled while queued, which starts adaptive LIFO for logins.
            let waiter = self.waiting.remove(&position);
            assert!(waiter.is_some(), "ticket {} has a place but no waiter", ticket.number);
            if self.may_reorder && usage.lifo_starts_left == 0 {
                usage.lifo_starts_left = LIFO_STARTS;
            }
        } else {
            self.running -= ticket.cost;
        }

        usage.tickets -= 1;
        if usage.tickets == 0 {
            self.flows.remove(&ticket.flow);
        }
        self.advance();
    }

    /// Whether work of this cost may start. Work that exceeds the capacity may run alone.
    fn fits(&self, cost: usize) -> bool {
        self.running == 0 || self.running + cost <= self.capacity
    }

    /// Starts waiting work in order, as long as it fits.
    fn advance(&mut self) {
        while let Some((_, next)) = self.waiting.first_key_value()
            && self.fits(next.cost)
        {
            let (Position { start, .. }, first) =
                self.waiting.pop_first().expect("queue is not empty");
            self.virtual_time = start;

            let next = self.choose_next(first);
            self.running += next.cost;
            // If the caller is gone, its `QueueSlot` is being dropped, which returns the capacity.
            let _gone = next.wake.send(());
        }

        assert!(self.waiting.is_empty() || self.running > 0, "work is queued, but none is running");
        self.debug_assert_invariants();
    }

    /// Chooses the work that gets the turn of `first`, which was just popped from the queue: the
    /// same client's oldest or newest item. If that is not `first`, `first` inherits the chosen
    /// item's position.
    fn choose_next(&mut self, first: Waiter) -> Waiter {
        let usage = self.flows.get_mut(&first.flow).expect("flow should exist");
        let wants_newest = usage.lifo_starts_left > 1;
        usage.lifo_starts_left = usage.lifo_starts_left.saturating_sub(1);

        let chosen =
            if wants_newest { usage.positions.pop_last() } else { usage.positions.pop_first() };
        let (number, position) = chosen.expect("`first` should have a queue position");
        if number == first.number {
            return first;
        }

        usage.positions.insert(first.number, position);
        self.waiting.insert(position, first).expect("queue position should have a waiter")
    }
}
