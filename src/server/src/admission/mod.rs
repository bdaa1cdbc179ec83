//! Admission control: shares a member's memory and processing capacity among its clients.
//!
//! Every connection and RPC holds a [`Permit`]. `ledger` tracks their usage per client, `budget`
//! allocates memory, and `fair_queue` schedules expensive work. See `docs/reference/limits.md` for
//! the rules.
//!
//! A single lock guards all of this state. While holding it, do not take another lock or drop a
//! permit, which would acquire it again.

mod budget;
pub mod charges;
mod client;
mod fair_queue;
mod labels;
mod ledger;
mod permit;
#[cfg(test)]
mod tests;

pub use client::{ClientId, Kind, Port};
pub(crate) use fair_queue::WRITE_COST_MIN;
pub use fair_queue::WorkKind;
pub use ledger::Charge;
pub use permit::{FREE_BYTES, Permit, QueueSlot};

use crate::metrics::Metrics;
use crate::settings::{Limits, MemoryLimit};
use budget::{Action, Budget, Level};
use client::Flow;
use detcd_config::user_limits::{UserLimit, UserLimits};
use detcd_env::locks::Mutex;
use detcd_env::{Clock, MonotonicTime, RateLimiter, Secrets};
use detcd_proto::Shortfall;
use fair_queue::FairQueue;
use labels::Labels;
use ledger::SlotId;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
/// The memory needed for a 2 GiB message, the largest that etcd clients accept.
const CALL_BYTES_MAX: usize = u32::MAX as usize;
/// The maximum number of clients in the per-client byte and RPC metrics.
const SHOWN_CLIENTS: usize = 5;
/// How long a client stays in the metrics after being limited.
const METRICS_RETENTION: Duration = Duration::from_secs(60);
/// The minimum interval between log lines about the same action.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The metric label for each `Action`.
const ACTIONS: [&str; 3] = ["delayed", "rejected", "evicted"];

/// A member's admission controller.
pub struct Admission {
    clock: Arc<dyn Clock>,
    users: UserLimits,
    state: Mutex<AdmissionState>,
    limit: MemoryLimit,
    labels: Labels,
}

struct AdmissionState {
    budget: Budget,
    queues: [FairQueue; 8],
    /// The theoretical arrival time of each rate-limited user's next request, had all its requests
    /// arrived at exactly the permitted rate (the generic cell rate algorithm).
    due: BTreeMap<Arc<str>, MonotonicTime>,
    /// The clients with the most RPCs in the last second, and their RPC counts.
    busiest: Vec<(ClientId, u64)>,
    /// The recently limited clients that appear in the metrics.
    limited: Vec<LimitCount>,
}

/// The number of times a client was delayed, rejected or evicted within one second.
#[derive(Clone)]
struct LimitCount {
    client: ClientId,
    action: Action,
    count: u64,
    /// The end of that second.
    at: MonotonicTime,
}

/// The clients that appear in the metrics.
struct TopClients {
    bytes: Vec<(ClientId, u64)>,
    requests: Vec<(ClientId, u64)>,
    /// The recently limited clients, each with the label of the action.
    limited: Vec<(ClientId, &'static str)>,
}

impl Admission {
    pub(crate) fn new(
        limits: &Limits,
        clock: Arc<dyn Clock>,
        secrets: &dyn Secrets,
    ) -> Arc<Admission> {
        let limit = limits.memory();
        // The largest request must fit, even when encoded as JSON.
        let unauthenticated_bytes_min = limits.max_request_bytes.saturating_mul(8);
        let state = Mutex::new(AdmissionState {
            budget: Budget::new(limit.budget_bytes(0), unauthenticated_bytes_min),
            queues: FairQueue::all(limits),
            due: BTreeMap::new(),
            busiest: Vec::new(),
            limited: Vec::new(),
        });
        let labels = Labels::new(secrets);
        Arc::new(Admission { clock, users: limits.users.clone(), state, limit, labels })
    }

    /// The total bytes held by clients.
    pub fn held_bytes(&self) -> usize {
        self.with_state(|state| state.budget.ledger.live_bytes())
    }

    /// The memory budget for all clients, in bytes.
    pub fn budget_bytes(&self) -> usize {
        self.with_state(|state| state.budget.bytes)
    }

    /// Resizes the client budget to the memory left over by a store of this size.
    pub(crate) fn set_store_bytes(&self, store_bytes: usize) {
        self.with_state(|state| state.budget.bytes = self.limit.budget_bytes(store_bytes));
    }

    /// The error details for an RPC that exceeds the per-RPC memory limit.
    fn shortfall(&self, state: &AdmissionState, needed_bytes: usize) -> Shortfall {
        Shortfall::new(needed_bytes, state.call_bytes_max(), self.limit.0)
    }

    /// Whether a port has `connections_max` connections or more.
    pub fn is_full(&self, port: Port, connections_max: usize) -> bool {
        self.with_state(|state| state.budget.ledger.connections[port as usize] >= connections_max)
    }

    /// Makes room for waiting RPCs and logs limited clients. Runs until the server stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let logged = ACTIONS.map(|_| RateLimiter::every(LOG_INTERVAL));
        loop {
            self.clock.sleep(SECOND).await;
            let now = self.clock.now();
            for LimitCount { client, action, count, .. } in self.with_state(|state| state.tick(now))
            {
                // Delays are normal under load, so they are not logged.
                if action != Action::Delayed
                    && let Some(suppressed) = logged[action as usize].allows(now)
                {
                    let label = self.labels.of(&client);
                    let client = client.to_string();
                    let action = ACTIONS[action as usize];
                    let text = "client hit a resource limit; see docs/reference/limits.md";
                    tracing::warn!(client, label, action, count, suppressed, "{text}");
                }
            }
        }
    }

    /// Updates the metrics. Must not be called concurrently.
    pub fn observe(&self, metrics: &Metrics) {
        // Remove the per-client series set by the previous call.
        metrics.client_bytes.reset();
        metrics.client_requests.reset();
        metrics.client_limited.reset();

        let TopClients { bytes, requests, limited } = self.with_state(|state| {
            state.observe_totals(metrics);
            state.top_clients()
        });

        // Anyone can read the metrics, so they must not contain names.
        for (gauges, amounts) in
            [(&metrics.client_bytes, bytes), (&metrics.client_requests, requests)]
        {
            for (client, amount) in amounts {
                gauges.with_label_values(&[self.labels.of(&client)]).set(to_gauge(amount));
            }
        }
        for (client, action) in limited {
            metrics.client_limited.with_label_values(&[&self.labels.of(&client), action]).set(1);
        }
    }

    /// Renders the per-client metrics in the Prometheus text format, with names instead of opaque
    /// labels. Only authenticated clients may see them.
    pub fn render_named_clients(&self) -> String {
        let TopClients { bytes, requests, limited } = self.with_state(|state| state.top_clients());

        let mut lines = Vec::new();
        for (name, amounts) in [("detcd_client_bytes", bytes), ("detcd_client_requests", requests)]
        {
            for (client, amount) in amounts {
                lines.push(format!("{name}{{client=\"{client}\"}} {amount}\n"));
            }
        }
        for (client, action) in limited {
            lines.push(format!(
                "detcd_client_limited{{action=\"{action}\",client=\"{client}\"}} 1\n"
            ));
        }
        lines.concat()
    }

    fn with_state<T>(&self, work: impl FnOnce(&mut AdmissionState) -> T) -> T {
        let mut state = self.state.lock();
        work(&mut state)
    }

    /// The operator-configured limits for a flow. Urgent RPCs are exempt.
    fn limit_of(&self, flow: &Flow) -> UserLimit {
        match flow.client.name() {
            Some(name) if !flow.is_urgent => self.users.of(name),
            Some(_) | None => UserLimit::default(),
        }
    }

    /// Whether the user's other RPCs hold less data than the user's limit.
    fn is_within_bytes(&self, state: &AdmissionState, slot: SlotId) -> bool {
        let ledger = &state.budget.ledger;
        let slot = ledger.slot(slot);
        let Some(limit) = self.limit_of(&slot.flow).bytes else { return true };
        let other_bytes = ledger.held(&slot.flow).of(Charge::Data) - slot.held.of(Charge::Data);
        (other_bytes as u64) < limit
    }

    /// Counts a request against its user's limits, and returns a retry delay if it exceeds one. A
    /// user may burst up to one second's worth of requests.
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

    /// Must be called once per second. Returns the clients limited since the last tick, ordered by
    /// descending severity and then frequency.
    fn tick(&mut self, now: MonotonicTime) -> Vec<LimitCount> {
        self.budget.tick();
        self.due.retain(|_, due| *due > now);

        let accounts = self.budget.ledger.accounts.iter_mut();
        self.busiest =
            largest(accounts.map(|(flow, account)| (flow, std::mem::take(&mut account.calls))));

        let mut newly_limited = Vec::new();
        for ((client, action), count) in std::mem::take(&mut self.budget.limited) {
            newly_limited.push(LimitCount { client, action, count, at: now });
        }
        newly_limited.sort_by_key(|new| Reverse((new.action, new.count)));

        // Retain the most severe actions for the metrics, breaking ties in favor of the most
        // recent.
        self.limited.retain(|old| {
            let is_repeated = newly_limited
                .iter()
                .any(|new| new.client == old.client && new.action == old.action);
            now - old.at < METRICS_RETENTION && !is_repeated
        });
        self.limited.splice(..0, newly_limited.iter().cloned());
        self.limited.sort_by_key(|limited| Reverse(limited.action));
        self.limited.truncate(2 * SHOWN_CLIENTS);

        newly_limited
    }

    /// Updates the aggregate metrics.
    fn observe_totals(&self, metrics: &Metrics) {
        let ledger = &self.budget.ledger;
        metrics.client_budget_bytes.set(to_gauge(self.budget.bytes));
        for port in Port::ALL {
            let open = to_gauge(ledger.connections[port as usize]);
            metrics.connections.with_label_values(&[port.name()]).set(open);
        }

        let held = ledger.totals.identified;
        for (pool, bytes) in [
            ("overhead", held.of(Charge::Fixed)),
            ("data", held.of(Charge::Data) + held.buffer_bytes()),
            ("unauthenticated", ledger.totals.unauthenticated.bytes()),
        ] {
            metrics.admitted_bytes.with_label_values(&[pool]).set(to_gauge(bytes));
        }

        for (action, count) in ACTIONS.iter().zip(self.budget.actions) {
            let counter = metrics.limited_total.with_label_values(&[action]);
            counter.inc_by(count - counter.get());
        }
    }

    fn top_clients(&self) -> TopClients {
        let accounts = self.budget.ledger.accounts.iter();
        let held = accounts.map(|(flow, account)| (flow, account.held.bytes() as u64));
        let limited = self.limited.iter();
        TopClients {
            bytes: largest(held),
            requests: self.busiest.clone(),
            limited: limited
                .map(|one| (one.client.clone(), ACTIONS[one.action as usize]))
                .collect(),
        }
    }
}

/// Sums the amounts by client, and returns the top `SHOWN_CLIENTS` in descending order.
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
