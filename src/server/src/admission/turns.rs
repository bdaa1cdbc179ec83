//! Lets costly work take turns by client: start-time fair queuing (Goyal, Vin and Cheng, 1996).
//!
//! Each kind of work has a fixed capacity, which is enough to keep the member busy. Work waits only
//! while other work of its kind uses that up.
//!
//! The work of one client begins in the order of its arrival, with one exception. Suppose that a
//! member can check 25 passwords a second, 60 arrive, and each caller gives up after two seconds.
//! The oldest login is then always about to be given up, so none would succeed. Therefore, while a
//! client gives up logins that wait, its newest ones go first ("adaptive LIFO": Maurer, "Fail at
//! Scale", 2015).

use super::client::Flow;
use crate::settings::Limits;
use detcd_env::Threshold;
use std::collections::BTreeMap;
use tokio::sync::oneshot;

/// The minimum cost of a write in the fair queue. A larger write costs its size in bytes.
pub(crate) const WRITE_COST_MIN: usize = 1 << 10;
/// The maximum bytes of writes in flight. More would only make a client with few writes wait longer
/// behind one with many.
const WRITE_BYTES_MAX: Threshold = Threshold::new("turns/write-bytes-max", 8 << 20, 2 << 10);
/// The most renewals of leases that have their turn at once.
const RENEWALS_MAX: Threshold = Threshold::new("turns/renewals-max", 1 << 16, 1);
/// After a client has given up a login, a series of this many turns follows. The last goes to its
/// oldest login, so that patient callers do not starve, and the others to its newest ones.
const SERIES_TURNS: u32 = 16;

/// Work that has a queue of its own.
#[derive(Clone, Copy, Debug)]
pub enum Work {
    /// A write, from its proposal until it is applied. Its cost is in bytes; other work costs 1.
    Write,
    /// A read that does not finish in its first chunk of keys, or the encoding of a long response.
    Read,
    /// Checking a password.
    Login,
    /// Renewing a lease.
    Renewal,
    /// Reading the next portion of input from a busy connection, or beginning a request that
    /// anybody may send and that takes some time: a page, or one with a signed token.
    Input,
    /// Sending the next few responses of a watch stream.
    Events,
}

/// A position in the queue. It belongs to a client, whose work may change places.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    /// The virtual time at which the work starts.
    start: u64,
    /// Orders places with the same start by their creation.
    sequence: u64,
}

/// Work that waits or runs.
pub(super) struct Ticket {
    flow: Flow,
    cost: usize,
    /// Counts the work in the order of its arrival.
    number: u64,
    /// The work runs beyond the capacity, so its cost is counted in `Turns::extra`.
    is_extra: bool,
}

/// The waiting and running work of one `Flow`.
#[derive(Default)]
struct Usage {
    tickets: usize,
    /// The virtual time at which the last work of this flow ends.
    finish: u64,
    /// The place of each ticket that waits, by its number.
    places: BTreeMap<u64, Place>,
    /// What is left of `SERIES_TURNS`; 0 outside of a series.
    series_turns: u32,
}

struct Waiter {
    flow: Flow,
    /// The number of its ticket.
    number: u64,
    cost: usize,
    wake: oneshot::Sender<()>,
}

/// The queue for one kind of work.
///
/// Invariants:
/// - If anybody waits, something runs.
/// - The keys of `waiting` are exactly the `places` of all flows.
#[derive(Default)]
pub(super) struct Turns {
    /// The total cost of the work that may run at once.
    capacity: usize,
    /// Whether a client's work may begin in another order than it has arrived.
    may_reorder: bool,
    /// The total cost of the running work, without `extra`.
    running: usize,
    /// The cost of work that runs beyond the capacity, at most a quarter of it. This is only for
    /// clients with no other work here, so that they need not wait for somebody's long read.
    extra: usize,
    virtual_time: u64,
    last_number: u64,
    flows: BTreeMap<Flow, Usage>,
    waiting: BTreeMap<Place, Waiter>,
}

impl Turns {
    /// Creates one queue for each kind of `Work`, in the order of its variants.
    pub(super) fn all(limits: &Limits) -> [Turns; 6] {
        // A part of the pending table is left for the requests of the member itself.
        let pending = limits.max_pending_bytes.min(limits.max_pending_requests * WRITE_COST_MIN);
        let writes = WRITE_BYTES_MAX.get().min(limits.memory().queue_bytes()).min(pending / 2);
        let logins = limits.logins_at_once();
        let renewals = RENEWALS_MAX.get();
        let tasks = 4 * limits.cores;

        let mut all = [writes, tasks, logins, renewals, tasks, tasks]
            .map(|capacity| Turns { capacity, ..Turns::default() });
        all[Work::Login as usize].may_reorder = true;
        all
    }

    /// Queues work. Returns its ticket for `leave` and, if it must wait, a receiver that completes
    /// when it may begin.
    pub(super) fn enter(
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
        let place = Place { start, sequence: number };
        usage.places.insert(number, place);
        self.waiting.insert(place, Waiter { flow: ticket.flow.clone(), number, cost, wake });
        self.advance();
        (ticket, Some(pending_start))
    }

    /// Ends work, whether it runs or still waits.
    pub(super) fn leave(&mut self, ticket: &Ticket) {
        let usage = self.flows.get_mut(&ticket.flow).expect("it has a ticket");
        if ticket.is_extra {
            self.extra -= ticket.cost;
        } else if let Some(place) = usage.places.remove(&ticket.number) {
            self.waiting.remove(&place);
            if self.may_reorder && usage.series_turns == 0 {
                usage.series_turns = SERIES_TURNS;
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

    /// Whether work of this cost may begin. Work larger than the capacity may if nothing else runs.
    fn fits(&self, cost: usize) -> bool {
        self.running == 0 || self.running + cost <= self.capacity
    }

    /// Starts waiting work in order, as long as it fits.
    fn advance(&mut self) {
        while let Some((_, next)) = self.waiting.first_key_value()
            && self.fits(next.cost)
        {
            let (Place { start, .. }, first) = self.waiting.pop_first().expect("it was just seen");
            self.virtual_time = start;

            let next = self.choose_for_turn_of(first);
            self.running += next.cost;
            // If the caller is gone, its `Turn` is being dropped, which returns the capacity.
            let _gone = next.wake.send(());
        }
    }

    /// The work that gets the turn of `first`, which has just left the head of the queue. It is the
    /// oldest or the newest of the same client. If that is not `first`, `first` takes its place.
    fn choose_for_turn_of(&mut self, first: Waiter) -> Waiter {
        let usage = self.flows.get_mut(&first.flow).expect("it has a ticket");
        let wants_newest = usage.series_turns > 1;
        usage.series_turns = usage.series_turns.saturating_sub(1);

        let chosen = if wants_newest { usage.places.pop_last() } else { usage.places.pop_first() };
        let (number, place) = chosen.expect("`first` has a place");
        if number == first.number {
            return first;
        }

        usage.places.insert(first.number, place);
        self.waiting.insert(place, first).expect("each place has a waiter")
    }
}
