//! Admission control: shares the memory and the work of a member among its clients.
//!
//! Each connection and each call has a [`Permit`]. `ledger` counts what they hold, by client.
//! `turns` orders costly work. `docs/limits.md` has the rules.
//!
//! The one lock is taken last, and never while a permit is dropped.

mod client;
mod ledger;
mod permit;
#[cfg(test)]
mod tests;
mod turns;

pub(crate) use client::{ClientId, Kind, Port};
pub(crate) use ledger::Pool;
pub(crate) use permit::{BUFFERED_CONNECTION_BYTES, CONNECTION_BYTES, FREE_BYTES, Turn};
pub(crate) use permit::{HANDSHAKE_BYTES, Permit};
pub(crate) use turns::{WRITE_COST_MIN, Work};

use crate::member::Limits;
use crate::metrics::Metrics;
use client::Flow;
use detcd_config::user_limits::{UserLimit, UserLimits};
use detcd_env::locks::Mutex;
use detcd_env::{Clock, Mono, RateLimiter};
use ledger::{Action, Ledger};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use turns::Turns;

const SECOND: Duration = Duration::from_secs(1);
/// The most memory for strangers, however much the member has.
const STRANGER_BYTES_MAX: usize = 256 << 20;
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
    is_scarce: AtomicBool,
}

struct State {
    ledger: Ledger,
    turns: [Turns; 6],
    callers: Callers,
    /// For each user with a rate: when the requests so far would have been due at that rate.
    due: BTreeMap<Arc<str>, Mono>,
    /// The clients with most calls in the last second, and those that were limited last.
    busiest: Vec<(ClientId, u64)>,
    limited: Vec<(ClientId, Action, Mono)>,
}

/// The last two proven clients that made a call since the tick before the last, the latest first.
#[derive(Default)]
struct Callers([Option<(ClientId, u32)>; 2]);

impl Callers {
    fn is_alone(&self, client: &ClientId) -> bool {
        self.0.iter().flatten().all(|(other, _)| other == client)
    }
}

impl State {
    fn note_caller(&mut self, client: &ClientId) {
        let now = self.ledger.secs;
        match &mut self.callers.0 {
            _ if !client.is_proven() => {}
            [Some((last, at)), _] if last == client => *at = now,
            [last, before] => *before = last.replace((client.clone(), now)),
        }
    }
}

impl Admission {
    pub(crate) fn new(limits: &Limits, clock: Arc<dyn Clock>) -> Arc<Admission> {
        let pool_bytes = limits.pool_bytes();
        // The longest request must fit, in JSON too.
        let strangers = (pool_bytes / 2).min(STRANGER_BYTES_MAX);
        let strangers = strangers.max(limits.max_request_bytes.max(1 << 20).saturating_mul(16));
        let state = Mutex::new(State {
            ledger: Ledger::new(pool_bytes, strangers),
            turns: Turns::all(limits),
            callers: Callers::default(),
            due: BTreeMap::new(),
            busiest: Vec::new(),
            limited: Vec::new(),
        });
        Arc::new(Admission { clock, users: limits.users.clone(), state, is_scarce: false.into() })
    }

    /// The bytes that clients and strangers hold.
    pub fn held_bytes(&self) -> usize {
        self.with(|State { ledger, .. }| ledger.proven.held.bytes() + ledger.strangers.held.bytes())
    }

    /// Whether a port has `most` connections or more.
    pub(crate) fn is_full(&self, port: Port, most: usize) -> bool {
        self.with(|state| state.ledger.connections[port as usize] >= most)
    }

    /// Ends what has had its time, and logs who is limited. It runs until the server stops.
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
                    let text = "a client used more than its share; see docs/limits.md";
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
        self.with(|State { ledger, busiest, limited, .. }| {
            for port in [Port::Clients, Port::Members, Port::Probes] {
                let open = number(ledger.connections[port as usize]);
                metrics.connections.with_label_values(&[port.name()]).set(open);
            }
            let held = ledger.proven.held;
            for (pool, bytes) in [
                ("calls", held.of(Pool::Calls)),
                ("data", held.of(Pool::Data) + held.of(Pool::Unread)),
                ("strangers", ledger.strangers.held.bytes()),
            ] {
                metrics.admitted_bytes.with_label_values(&[pool]).set(number(bytes));
            }
            for (action, count) in ACTIONS.iter().zip(ledger.actions) {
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
        let result = work(&mut state);
        self.is_scarce.store(state.ledger.is_scarce(), Ordering::Relaxed);
        result
    }

    /// The limits that the operator has set. Urgent calls have none.
    fn limit_of(&self, flow: &Flow) -> UserLimit {
        let name = flow.client.name().filter(|_| !flow.is_urgent);
        name.map_or(UserLimit::default(), |name| self.users.of(name))
    }

    /// Whether the other calls of its user leave a call any bytes.
    fn is_within_bytes(&self, State { ledger, .. }: &State, slot: usize) -> bool {
        let slot = ledger.slot(slot);
        self.limit_of(&slot.flow).bytes.is_none_or(|most| {
            ((ledger.held(&slot.flow).of(Pool::Data) - slot.held.of(Pool::Data)) as u64) < most
        })
    }

    /// Counts a request against the limits of its user. If it is beyond one, returns when to try
    /// again. A user may send the requests of one second at once.
    fn retry_after(&self, state: &mut State, slot: usize) -> Option<Duration> {
        if !self.is_within_bytes(state, slot) {
            return Some(SECOND);
        }
        let flow = &state.ledger.slot(slot).flow;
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
    /// Returns who was limited since the last tick, and how often: the most often first.
    fn tick(&mut self, now: Mono) -> Vec<((ClientId, Action), u64)> {
        self.ledger.tick();
        for caller in &mut self.callers.0 {
            caller.take_if(|(_, at)| self.ledger.secs - *at > 1);
        }
        self.due.retain(|_, due| *due > now);
        let accounts = self.ledger.accounts.iter_mut();
        self.busiest = largest(accounts.map(|(flow, of)| (flow, std::mem::take(&mut of.calls))));
        let mut limited = Vec::from_iter(std::mem::take(&mut self.ledger.limited));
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
        if amount > 0 && (client.is_proven() || client.is_stranger()) {
            *sums.entry(client).or_default() += amount;
        }
    }
    let mut sums = Vec::from_iter(sums);
    sums.sort_by_key(|(_, sum)| Reverse(*sum));
    sums.into_iter().take(SHOWN_CLIENTS).map(|(client, sum)| (client.clone(), sum)).collect()
}
