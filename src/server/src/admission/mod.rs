//! Admission control: shares the memory and the work of a member among its clients.
//!
//! Each connection and each call has a [`Permit`]. `ledger` counts what they hold, by client.
//! `budget` decides who gets memory, and `turns` orders costly work.
//! `docs/limits.md` has the rules.
//!
//! The one lock is taken last, and never while a permit is dropped.

mod budget;
pub(crate) mod charges;
mod client;
mod ledger;
mod permit;
#[cfg(test)]
mod tests;
mod turns;

pub(crate) use client::{ClientId, Kind, Port};
pub(crate) use ledger::Charge;
pub(crate) use permit::{FREE_BYTES, Permit, Turn};
pub(crate) use turns::{WRITE_COST_MIN, Work};

use crate::member::{Limits, MemoryLimit};
use crate::metrics::Metrics;
use budget::{Action, Budget, Level};
use client::Flow;
use detcd_config::user_limits::{UserLimit, UserLimits};
use detcd_env::locks::Mutex;
use detcd_env::{Clock, Mono, RateLimiter};
use detcd_proto::Shortfall;
use ledger::SlotId;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use turns::Turns;

const SECOND: Duration = Duration::from_secs(1);
/// The memory for a message of 2 GiB, which is the longest that clients of etcd accept.
const CALL_BYTES_MAX: usize = u32::MAX as usize;
/// The clients that each metric names.
const SHOWN_CLIENTS: usize = 5;
/// How long the metrics name a client that was limited, and the time between two lines of the log.
const SHOWN_TIME: Duration = Duration::from_secs(60);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The labels of `Action`.
const ACTIONS: [&str; 3] = ["delayed", "refused", "evicted"];

/// The admission control of one member.
pub struct Admission {
    clock: Arc<dyn Clock>,
    users: UserLimits,
    state: Mutex<State>,
    limit: MemoryLimit,
}

struct State {
    budget: Budget,
    turns: [Turns; 6],
    /// For each user with a rate: when the requests so far would have been due at that rate.
    due: BTreeMap<Arc<str>, Mono>,
    /// The clients with most calls in the last second, and those that were limited last.
    busiest: Vec<(ClientId, u64)>,
    limited: Vec<(ClientId, Action, Mono)>,
}

impl Admission {
    pub(crate) fn new(limits: &Limits, clock: Arc<dyn Clock>) -> Arc<Admission> {
        let limit = limits.memory();
        // The longest request must fit, in JSON too.
        let unauthenticated_bytes_min = limits.max_request_bytes.saturating_mul(8);
        let state = Mutex::new(State {
            budget: Budget::new(limit.budget_bytes(0), unauthenticated_bytes_min),
            turns: Turns::all(limits),
            due: BTreeMap::new(),
            busiest: Vec::new(),
            limited: Vec::new(),
        });
        Arc::new(Admission { clock, users: limits.users.clone(), state, limit })
    }

    /// The bytes that all clients hold.
    pub fn held_bytes(&self) -> usize {
        self.with(|state| state.budget.ledger.live_bytes())
    }

    /// The bytes that all clients may hold.
    pub fn budget_bytes(&self) -> usize {
        self.with(|state| state.budget.bytes)
    }

    /// The bytes that one call may hold.
    pub(crate) fn call_bytes_max(&self) -> usize {
        self.with(|state| state.call_bytes_max())
    }

    /// Whether calls wait for memory, of which much is taken by what waits in buffers and queues.
    pub(crate) fn is_backed_up(&self) -> bool {
        self.with(|state| state.budget.is_backed_up())
    }

    /// Leaves to clients what the store does not hold.
    pub(crate) fn set_store_bytes(&self, store_bytes: usize) {
        self.with(|state| state.budget.bytes = self.limit.budget_bytes(store_bytes));
    }

    fn shortfall(&self, state: &State, needed_bytes: usize) -> Shortfall {
        Shortfall::new(needed_bytes, state.call_bytes_max(), self.limit.0)
    }

    /// Whether a port has `most` connections or more.
    pub(crate) fn is_full(&self, port: Port, most: usize) -> bool {
        self.with(|state| state.budget.ledger.connections[port as usize] >= most)
    }

    /// Makes room for waiting calls, and logs who is limited. It runs until the server stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let logged = ACTIONS.map(|_| RateLimiter::every(LOG_INTERVAL));
        loop {
            self.clock.sleep(SECOND).await;
            let now = self.clock.now();
            for ((client, action), times) in self.with(|state| state.tick(now)) {
                // Taking turns is no incident.
                if action != Action::Delayed
                    && let Some(others) = logged[action as usize].allows(now)
                {
                    let (client, action) = (client.to_string(), ACTIONS[action as usize]);
                    let text = "a client was limited; see docs/limits.md";
                    tracing::warn!(client, action, times, others, "{text}");
                }
            }
        }
    }

    /// Sets the metrics. The caller makes sure that no other thread does so too.
    pub(crate) fn observe(&self, metrics: &Metrics) {
        let number = |amount: usize| i64::try_from(amount).unwrap_or(i64::MAX);
        let of_clients = [&metrics.client_bytes, &metrics.client_calls, &metrics.client_limited];
        of_clients.iter().for_each(|gauges| gauges.reset());
        self.with(|State { budget, busiest, limited, .. }| {
            let ledger = &budget.ledger;
            metrics.client_budget_bytes.set(number(budget.bytes));
            for port in [Port::Clients, Port::Members, Port::Probes] {
                let open = number(ledger.connections[port as usize]);
                metrics.connections.with_label_values(&[port.name()]).set(open);
            }
            let held = ledger.totals.proven;
            for (pool, bytes) in [
                ("calls", held.of(Charge::Fixed)),
                ("data", held.of(Charge::Data) + held.of(Charge::Buffered)),
                ("strangers", ledger.totals.unauthenticated.bytes()),
            ] {
                metrics.admitted_bytes.with_label_values(&[pool]).set(number(bytes));
            }
            for (action, count) in ACTIONS.iter().zip(budget.actions) {
                let counter = metrics.limited_total.with_label_values(&[action]);
                counter.inc_by(count - counter.get());
            }
            let held = ledger.accounts.iter().map(|(flow, of)| (flow, of.held.bytes() as u64));
            for (gauges, top) in of_clients.into_iter().zip([&largest(held), &*busiest]) {
                for (client, amount) in top {
                    gauges.with_label_values(&[client.to_string()]).set(number(*amount as usize));
                }
            }
            for (client, action, _) in limited {
                let labels = [&client.to_string(), ACTIONS[*action as usize]];
                metrics.client_limited.with_label_values(&labels).set(1);
            }
        });
    }

    fn with<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock().expect("no holder of the ledger panics and goes on");
        work(&mut state)
    }

    /// The limits that the operator has set. Urgent calls have none.
    fn limit_of(&self, flow: &Flow) -> UserLimit {
        let name = flow.client.name().filter(|_| !flow.is_urgent);
        name.map_or(UserLimit::default(), |name| self.users.of(name))
    }

    /// Whether the other calls of its user leave a call any bytes.
    fn is_within_bytes(&self, state: &State, slot: SlotId) -> bool {
        let ledger = &state.budget.ledger;
        let slot = ledger.slot(slot);
        self.limit_of(&slot.flow).bytes.is_none_or(|most| {
            ((ledger.held(&slot.flow).of(Charge::Data) - slot.held.of(Charge::Data)) as u64) < most
        })
    }

    /// Counts a request against the limits of its user. If it is beyond one, returns when to try
    /// again. A user may send the requests of one second at once.
    fn retry_after(&self, state: &mut State, slot: SlotId) -> Option<Duration> {
        if !self.is_within_bytes(state, slot) {
            return Some(SECOND);
        }
        let flow = &state.budget.ledger.slot(slot).flow;
        let interval = SECOND / u32::try_from(self.limit_of(flow).requests?).unwrap_or(u32::MAX);
        let now = self.clock.now();
        let due = state.due.entry(flow.client.name()?.clone()).or_default();
        let next = now.max(*due) + interval;
        if next - now > SECOND {
            return Some(next - now - SECOND);
        }
        *due = next;
        None
    }
}

impl State {
    fn call_bytes_max(&self) -> usize {
        self.budget.bytes_at(Level::Overcommit).min(CALL_BYTES_MAX)
    }

    /// Returns who was limited since the last tick, and how often: the most often first.
    fn tick(&mut self, now: Mono) -> Vec<((ClientId, Action), u64)> {
        self.budget.tick();
        self.due.retain(|_, due| *due > now);
        let accounts = self.budget.ledger.accounts.iter_mut();
        self.busiest = largest(accounts.map(|(flow, of)| (flow, std::mem::take(&mut of.calls))));
        let mut limited = Vec::from_iter(std::mem::take(&mut self.budget.limited));
        limited.sort_by_key(|((_, action), times)| Reverse((*action, *times)));
        self.limited.retain(|(client, action, at)| {
            now - *at < SHOWN_TIME && !limited.iter().any(|((c, a), _)| (c, a) == (client, action))
        });
        let new = limited.iter().map(|((client, action), _)| (client.clone(), *action, now));
        self.limited.splice(..0, new);
        self.limited.sort_by_key(|(_, action, _)| Reverse(*action));
        self.limited.truncate(2 * SHOWN_CLIENTS);
        limited
    }
}

/// The clients with the largest sums.
fn largest<'a>(amounts: impl Iterator<Item = (&'a Flow, u64)>) -> Vec<(ClientId, u64)> {
    let mut sums = BTreeMap::<&ClientId, u64>::new();
    for (Flow { client, .. }, amount) in amounts {
        if amount > 0 && client.is_limited() {
            *sums.entry(client).or_default() += amount;
        }
    }
    let mut sums = Vec::from_iter(sums);
    sums.sort_by_key(|(_, sum)| Reverse(*sum));
    sums.into_iter().take(SHOWN_CLIENTS).map(|(client, sum)| (client.clone(), sum)).collect()
}
