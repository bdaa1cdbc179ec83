//! Lets costly work take turns by client: start-time fair queuing (Goyal, Vin and Cheng, 1996).

use super::client::Flow;
use crate::member::Limits;
use std::collections::BTreeMap;
use tokio::sync::oneshot;

/// A write costs its bytes, and at least this.
pub(crate) const WRITE_COST_MIN: usize = 4 << 10;

/// Work that has a queue of its own.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Work {
    /// From the proposal until it is applied. The cost is in bytes; all other work costs 1.
    Write,
    /// A read of more than one step, or the encoding of a long response.
    Read,
    Login,
    Renewal,
    /// One turn of a connection that sends much.
    Input,
    /// Some responses of a watch stream.
    Events,
}

/// The cost of the work that may run at once.
#[derive(Clone, Copy, Default)]
struct Capacity {
    /// While no other client is active, and while one is.
    alone: usize,
    shared: usize,
    /// Beside that, work of at most `light` needs no turn: `own` of each client, and `own_max` of
    /// all together. So a quiet client never queues.
    light: usize,
    own: usize,
    own_max: usize,
}

/// Work that waits or runs.
pub(super) struct Ticket {
    flow: Flow,
    cost: usize,
    /// Its place in the queue. Light work has none.
    place: Option<(u64, u64)>,
}

#[derive(Default)]
struct Usage {
    tickets: usize,
    own: usize,
    /// The virtual time at which the last work of this flow ends.
    finish: u64,
}

/// The queue for one kind of work.
///
/// Invariant: if anybody waits, something runs.
#[derive(Default)]
pub(super) struct Turns {
    capacity: Capacity,
    running: usize,
    own: usize,
    /// The virtual time, and the number of the last ticket.
    now: u64,
    number: u64,
    flows: BTreeMap<Flow, Usage>,
    waiting: BTreeMap<(u64, u64), (Flow, usize, oneshot::Sender<()>)>,
}

impl Turns {
    /// The queues in the order of `Work`.
    pub(super) fn all(limits: &Limits) -> [Turns; 6] {
        // A quarter of the pending table is left for the requests of the member itself.
        let writes = limits.max_pending_bytes.min(limits.max_pending_requests * WRITE_COST_MIN);
        let cores = limits.cores;
        let capacities = [
            (writes / 2, (writes / 2).min(1 << 20), 16 * WRITE_COST_MIN, 1 << 20, writes / 4),
            (32 * cores, cores / 2, 1, 1, 32 * cores),
            (cores.min(2), (cores / 2).min(2), 0, 0, 0),
            (1 << 16, 1 << 12, 1, 1 << 12, 1 << 16),
            (8 * cores, cores, 1, 2, 32 * cores),
            (256 * cores, 4 * cores, 1, 4, 64 * cores),
        ];
        capacities.map(|(alone, shared, light, own, own_max)| Turns {
            capacity: Capacity { alone, shared, light, own, own_max },
            ..Turns::default()
        })
    }

    /// Enters work. If it must wait, the receiver completes at its turn. `is_alone` says whether
    /// all other clients are idle.
    pub(super) fn enter(
        &mut self,
        flow: Flow,
        cost: usize,
        is_alone: impl Fn(&Flow) -> bool,
    ) -> (Ticket, Option<oneshot::Receiver<()>>) {
        let Capacity { light, own, own_max, .. } = self.capacity;
        let runs = self.waiting.is_empty() && self.fits(cost, is_alone(&flow));
        let usage = self.flows.entry(flow.clone()).or_default();
        usage.tickets += 1;
        if cost <= light && usage.own + cost <= own && self.own + cost <= own_max {
            (usage.own, self.own) = (usage.own + cost, self.own + cost);
            return (Ticket { flow, cost, place: None }, None);
        }
        let start = if runs { self.now } else { self.now.max(usage.finish) };
        usage.finish = start + cost as u64;
        self.number += 1;
        let place = (start, self.number);
        let ticket = Ticket { flow: flow.clone(), cost, place: Some(place) };
        if runs {
            self.running += cost;
            return (ticket, None);
        }
        let (wake, woken) = oneshot::channel();
        self.waiting.insert(place, (flow, cost, wake));
        self.advance(is_alone);
        (ticket, Some(woken))
    }

    /// Ends work, whether it runs or still waits.
    pub(super) fn leave(&mut self, ticket: &Ticket, is_alone: impl Fn(&Flow) -> bool) {
        let usage = self.flows.get_mut(&ticket.flow).expect("it has a ticket");
        match ticket.place {
            None => (usage.own, self.own) = (usage.own - ticket.cost, self.own - ticket.cost),
            Some(place) if self.waiting.remove(&place).is_some() => {}
            Some(_) => self.running -= ticket.cost,
        }
        usage.tickets -= 1;
        if usage.tickets == 0 {
            self.flows.remove(&ticket.flow);
        }
        self.advance(is_alone);
    }

    fn fits(&self, cost: usize, is_alone: bool) -> bool {
        let Capacity { alone, shared, .. } = self.capacity;
        self.running == 0 || self.running + cost <= if is_alone { alone } else { shared }
    }

    fn advance(&mut self, is_alone: impl Fn(&Flow) -> bool) {
        while let Some((_, (flow, cost, _))) = self.waiting.first_key_value()
            && self.fits(*cost, is_alone(flow))
        {
            let ((start, _), (_, cost, wake)) = self.waiting.pop_first().expect("it was just seen");
            (self.now, self.running) = (start, self.running + cost);
            // A caller that is gone is about to leave.
            let _gone = wake.send(());
        }
    }
}
