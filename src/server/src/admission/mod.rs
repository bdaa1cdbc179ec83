//! Admission control: shares the memory and the work of a member among its clients.
//!
//! Each connection and each call has a [`Permit`]. `ledger` counts what they hold, by client.
//! `budget` decides who gets memory, and `turns` orders costly work.
//! `docs/reference/limits.md` has the rules.
//!
//! One lock guards all of this. Its holder must take no other lock, and must not drop a permit,
//! which locks it again.

mod budget;
pub mod charges;
mod client;
mod ledger;
mod permit;
#[cfg(test)]
mod tests;
mod turns;

pub use client::{ClientId, Kind, Port};
pub use ledger::Charge;
pub use permit::{FREE_BYTES, Permit, Turn};
pub(crate) use turns::WRITE_COST_MIN;
pub use turns::Work;

use crate::metrics::Metrics;
use crate::settings::{Limits, MemoryLimit};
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
/// The maximum number of clients in the per-client metrics of bytes and of calls.
const SHOWN_CLIENTS: usize = 5;
/// How long the metrics name a client after it was limited.
const SHOWN_TIME: Duration = Duration::from_secs(60);
/// The least time between two log lines about the same action.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The labels of `Action`.
const ACTIONS: [&str; 3] = ["delayed", "refused", "evicted"];

/// The admission control of one member.
pub struct Admission {
    clock: Arc<dyn Clock>,
    users: UserLimits,
    state: Mutex<AdmissionState>,
    limit: MemoryLimit,
}

struct AdmissionState {
    budget: Budget,
    turns: [Turns; 6],
    /// For each user with a rate limit: when its requests so far would end if they came at exactly
    /// that rate (the generic cell rate algorithm).
    due: BTreeMap<Arc<str>, Mono>,
    /// The clients with most calls in the last second, and the number of their calls.
    busiest: Vec<(ClientId, u64)>,
    /// The recently limited clients that the metrics name.
    limited: Vec<Limited>,
}

/// How often a client was delayed, refused or evicted within one second.
#[derive(Clone)]
struct Limited {
    client: ClientId,
    action: Action,
    times: u64,
    /// The end of that second.
    at: Mono,
}

impl Admission {
    pub(crate) fn new(limits: &Limits, clock: Arc<dyn Clock>) -> Arc<Admission> {
        let limit = limits.memory();
        // The longest request must fit, in JSON too.
        let unauthenticated_bytes_min = limits.max_request_bytes.saturating_mul(8);
        let state = Mutex::new(AdmissionState {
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

    /// Whether calls wait for memory while buffers take more than a quarter of the budget.
    pub(crate) fn is_backed_up(&self) -> bool {
        self.with(|state| state.budget.is_backed_up())
    }

    /// Resizes the budget of the clients to the memory that a store of this size leaves.
    pub(crate) fn set_store_bytes(&self, store_bytes: usize) {
        self.with(|state| state.budget.bytes = self.limit.budget_bytes(store_bytes));
    }

    /// The details for the error of a call that needs more memory than any call may hold.
    fn shortfall(&self, state: &AdmissionState, needed_bytes: usize) -> Shortfall {
        Shortfall::new(needed_bytes, state.call_bytes_max(), self.limit.0)
    }

    /// Whether a port has `most` connections or more.
    pub fn is_full(&self, port: Port, most: usize) -> bool {
        self.with(|state| state.budget.ledger.connections[port as usize] >= most)
    }

    /// Makes room for waiting calls, and logs who is limited. It runs until the server stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let logged = ACTIONS.map(|_| RateLimiter::every(LOG_INTERVAL));
        loop {
            self.clock.sleep(SECOND).await;
            let now = self.clock.now();
            for Limited { client, action, times, .. } in self.with(|state| state.tick(now)) {
                // Delays are normal under load, so they are not logged.
                if action != Action::Delayed
                    && let Some(others) = logged[action as usize].allows(now)
                {
                    let client = client.to_string();
                    let action = ACTIONS[action as usize];
                    let text = "a client was limited; see docs/reference/limits.md";
                    tracing::warn!(client, action, times, others, "{text}");
                }
            }
        }
    }

    /// Sets the metrics. The caller makes sure that no other thread does so too.
    pub fn observe(&self, metrics: &Metrics) {
        // Remove the per-client series that the previous call has set.
        metrics.client_bytes.reset();
        metrics.client_calls.reset();
        metrics.client_limited.reset();

        self.with(|state| {
            state.observe_totals(metrics);
            state.observe_clients(metrics);
        });
    }

    fn with<T>(&self, work: impl FnOnce(&mut AdmissionState) -> T) -> T {
        let mut state = self.state.lock().expect("no holder of the ledger panics and goes on");
        work(&mut state)
    }

    /// The limits that the operator has set. Urgent calls have none.
    fn limit_of(&self, flow: &Flow) -> UserLimit {
        match flow.client.name() {
            Some(name) if !flow.is_urgent => self.users.of(name),
            Some(_) | None => UserLimit::default(),
        }
    }

    /// Whether the other calls of this call's user hold less data than that user's limit.
    fn is_within_bytes(&self, state: &AdmissionState, slot: SlotId) -> bool {
        let ledger = &state.budget.ledger;
        let slot = ledger.slot(slot);
        let Some(limit) = self.limit_of(&slot.flow).bytes else { return true };
        let other_bytes = ledger.held(&slot.flow).of(Charge::Data) - slot.held.of(Charge::Data);
        (other_bytes as u64) < limit
    }

    /// Counts a request against the limits of its user. If it is beyond one, returns when to try
    /// again. A user may send the requests of one second at once.
    fn retry_after(&self, state: &mut AdmissionState, slot: SlotId) -> Option<Duration> {
        if !self.is_within_bytes(state, slot) {
            return Some(SECOND);
        }

        let flow = &state.budget.ledger.slot(slot).flow;
        let requests_per_sec = self.limit_of(flow).requests?;
        let interval = SECOND / u32::try_from(requests_per_sec).unwrap_or(u32::MAX);

        // Each request moves `due` one interval ahead, up to a second into the future.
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

impl AdmissionState {
    fn call_bytes_max(&self) -> usize {
        self.budget.bytes_at(Level::Overcommit).min(CALL_BYTES_MAX)
    }

    /// Must be called once a second. Returns who was limited since the last tick: the most severe
    /// action first, and then the most frequent.
    fn tick(&mut self, now: Mono) -> Vec<Limited> {
        self.budget.tick();
        self.due.retain(|_, due| *due > now);

        let accounts = self.budget.ledger.accounts.iter_mut();
        self.busiest =
            largest(accounts.map(|(flow, account)| (flow, std::mem::take(&mut account.calls))));

        let mut newly_limited = Vec::new();
        for ((client, action), times) in std::mem::take(&mut self.budget.limited) {
            newly_limited.push(Limited { client, action, times, at: now });
        }
        newly_limited.sort_by_key(|new| Reverse((new.action, new.times)));

        // The metrics keep the most severe actions, and among those the newest.
        self.limited.retain(|old| {
            let is_repeated = newly_limited
                .iter()
                .any(|new| new.client == old.client && new.action == old.action);
            now - old.at < SHOWN_TIME && !is_repeated
        });
        self.limited.splice(..0, newly_limited.iter().cloned());
        self.limited.sort_by_key(|limited| Reverse(limited.action));
        self.limited.truncate(2 * SHOWN_CLIENTS);

        newly_limited
    }

    /// Sets the metrics that sum up all clients.
    fn observe_totals(&self, metrics: &Metrics) {
        let ledger = &self.budget.ledger;
        metrics.client_budget_bytes.set(to_gauge(self.budget.bytes));
        for port in Port::ALL {
            let open = to_gauge(ledger.connections[port as usize]);
            metrics.connections.with_label_values(&[port.name()]).set(open);
        }

        let held = ledger.totals.proven;
        for (pool, bytes) in [
            ("calls", held.of(Charge::Fixed)),
            ("data", held.of(Charge::Data) + held.buffer_bytes()),
            ("strangers", ledger.totals.unauthenticated.bytes()),
        ] {
            metrics.admitted_bytes.with_label_values(&[pool]).set(to_gauge(bytes));
        }

        for (action, count) in ACTIONS.iter().zip(self.budget.actions) {
            let counter = metrics.limited_total.with_label_values(&[action]);
            counter.inc_by(count - counter.get());
        }
    }

    /// Sets the metrics that name single clients.
    fn observe_clients(&self, metrics: &Metrics) {
        let accounts = self.budget.ledger.accounts.iter();
        let held = accounts.map(|(flow, account)| (flow, account.held.bytes() as u64));
        for (client, bytes) in largest(held) {
            metrics.client_bytes.with_label_values(&[client.to_string()]).set(to_gauge(bytes));
        }

        for (client, calls) in &self.busiest {
            metrics.client_calls.with_label_values(&[client.to_string()]).set(to_gauge(*calls));
        }

        for Limited { client, action, .. } in &self.limited {
            let labels = [&client.to_string(), ACTIONS[*action as usize]];
            metrics.client_limited.with_label_values(&labels).set(1);
        }
    }
}

/// Sums up the amounts by client, and returns the `SHOWN_CLIENTS` largest sums, in falling order.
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

fn to_gauge(amount: impl TryInto<i64>) -> i64 {
    amount.try_into().unwrap_or(i64::MAX)
}
