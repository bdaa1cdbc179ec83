//! Lets costly work take turns by client: start-time fair queuing (Goyal, Vin and Cheng, 1996).
//!
//! Each kind of work has a fixed capacity, which is enough to keep the member busy. Work waits only
//! while other work of its kind uses that up.

use super::client::Flow;
use crate::settings::Limits;
use std::collections::BTreeMap;
use tokio::sync::oneshot;

/// A write costs its bytes, and at least this.
pub(crate) const WRITE_COST_MIN: usize = 1 << 10;
/// The bytes of writes in flight. More would only make a quiet client wait longer behind a flood.
const WRITE_BYTES_MAX: usize = 8 << 20;

/// Work that has a queue of its own.
#[derive(Clone, Copy, Debug)]
pub enum Work {
    /// From the proposal until it is applied. The cost is in bytes; all other work costs 1.
    Write,
    /// A read of more than one step, or the encoding of a long response.
    Read,
    /// Checking a password.
    Login,
    /// Renewing a lease.
    Renewal,
    /// One turn of a connection that sends much.
    Input,
    /// Some responses of a watch stream.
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
    /// It counts for `Turns::extra`.
    is_extra: bool,
}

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
    /// The queues in the order of `Work`.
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

    /// Enters work. If it must wait, the receiver completes at its turn.
    pub(super) fn enter(
        &mut self,
        flow: Flow,
        cost: usize,
    ) -> (Ticket, Option<oneshot::Receiver<()>>) {
        let is_idle = self.waiting.is_empty() && self.fits(cost);
        let usage = self.flows.entry(flow.clone()).or_default();
        let is_extra = !is_idle && usage.tickets == 0 && self.extra + cost <= self.capacity / 4;

        // Under contention, work starts after its client's earlier work. Without contention, that
        // earlier work does not count against the client.
        let start = if is_idle { self.virtual_time } else { self.virtual_time.max(usage.finish) };
        usage.finish = start + cost as u64;
        usage.tickets += 1;
        self.last_number += 1;
        let ticket =
            Ticket { flow, cost, place: Place { start, number: self.last_number }, is_extra };

        if is_extra {
            self.extra += cost;
            return (ticket, None);
        }
        if is_idle {
            self.running += cost;
            return (ticket, None);
        }

        let (wake, woken) = oneshot::channel();
        self.waiting.insert(ticket.place, Waiter { cost, wake });
        self.advance();
        (ticket, Some(woken))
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
