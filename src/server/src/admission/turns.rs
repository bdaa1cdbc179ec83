//! Lets costly work take turns by client: start-time fair queuing (Goyal, Vin and Cheng, 1996).
//!
//! Each kind of work has a fixed capacity, which is enough to keep the member busy. Work waits only
//! while other work of its kind uses that up.

use super::client::Flow;
use crate::settings::Limits;
use std::collections::BTreeMap;
use tokio::sync::oneshot;

/// The minimum cost of a write in the fair queue. A larger write costs its size in bytes.
pub(crate) const WRITE_COST_MIN: usize = 1 << 10;
/// The maximum bytes of writes in flight. More would only make a client with few writes wait longer
/// behind one with many.
const WRITE_BYTES_MAX: usize = 8 << 20;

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
    /// Reading the next portion of input from a busy connection.
    Input,
    /// Sending the next few responses of a watch stream.
    Events,
}

/// The position of work in the queue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    /// The virtual time at which the work starts.
    start: u64,
    /// Orders work with the same start by its arrival.
    number: u64,
}

/// Work that waits or runs.
pub(super) struct Ticket {
    flow: Flow,
    cost: usize,
    place: Place,
    /// The work runs beyond the capacity, so its cost is counted in `Turns::extra`.
    is_extra: bool,
}

/// The waiting and running work of one `Flow`.
#[derive(Default)]
struct Usage {
    tickets: usize,
    /// The virtual time at which the last work of this flow ends.
    finish: u64,
}

struct Waiter {
    cost: usize,
    wake: oneshot::Sender<()>,
}

/// The queue for one kind of work.
///
/// Invariant: if anybody waits, something runs.
#[derive(Default)]
pub(super) struct Turns {
    /// The total cost of the work that may run at once.
    capacity: usize,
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
        let writes = WRITE_BYTES_MAX.min(limits.memory().queue_bytes()).min(pending / 2);
        let logins = limits.cores.min(2);
        let renewals = 1 << 16;
        let tasks = 4 * limits.cores;

        [writes, tasks, logins, renewals, tasks, tasks]
            .map(|capacity| Turns { capacity, ..Turns::default() })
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
        let ticket =
            Ticket { flow, cost, place: Place { start, number: self.last_number }, is_extra };

        if is_extra {
            self.extra += cost;
            return (ticket, None);
        }
        if is_uncontended {
            self.running += cost;
            return (ticket, None);
        }

        let (wake, pending_start) = oneshot::channel();
        self.waiting.insert(ticket.place, Waiter { cost, wake });
        self.advance();
        (ticket, Some(pending_start))
    }

    /// Ends work, whether it runs or still waits.
    pub(super) fn leave(&mut self, ticket: &Ticket) {
        if ticket.is_extra {
            self.extra -= ticket.cost;
        } else if self.waiting.remove(&ticket.place).is_none() {
            self.running -= ticket.cost;
        }

        let usage = self.flows.get_mut(&ticket.flow).expect("it has a ticket");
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
            let (Place { start, .. }, next) = self.waiting.pop_first().expect("it was just seen");
            self.virtual_time = start;
            self.running += next.cost;
            // If the caller is gone, its `Turn` is being dropped, which returns the capacity.
            let _gone = next.wake.send(());
        }
    }
}
