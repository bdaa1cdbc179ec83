//! How many clients of each kind a plan has, and their mix of requests.

use crate::options::{Mode, draw_quotas};
use crate::random::SimRng;
use serde::{Deserialize, Serialize};

/// With this many keys or more, some transactions write or read a large part of them.
pub(crate) const MANY_KEYS: u64 = 300;

/// How many clients there are, and what they do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Workload {
    pub(crate) clients: u64,
    /// The number for all clients and the whole run, if every request is answered at once.
    pub(crate) operations: u64,
    /// The number of distinct keys.
    pub keys: u64,
    pub(crate) timeout_ms: u64,
    /// When these clients begin. An incident lets them wait for the first leader, so that all
    /// their failed calls belong to its story.
    #[serde(default)]
    pub(crate) start_ms: u64,
    #[serde(default)]
    pub(crate) watchers: u64,
    /// Clients that hold leases.
    #[serde(default)]
    pub(crate) lease_clients: u64,
    /// Clients that use locks and elections.
    #[serde(default)]
    pub(crate) lock_clients: u64,
    /// Clients that use locks and elections, but stop waiting and ask again.
    #[serde(default)]
    pub(crate) retrying_lock_clients: u64,
    /// Clients that ask for the lock all at once and leave together.
    #[serde(default)]
    pub(crate) lock_waiters: u64,
    /// Clients that take backups, one after the other.
    #[serde(default)]
    pub(crate) backups: u64,
    /// Clients that send fuzzed requests. If there are any, only ordinary clients run beside them.
    #[serde(default)]
    pub(crate) fuzz_clients: u64,
    /// Clients that are drawn from the model of the whole API. No others run beside them.
    #[serde(default, alias = "auth_clients")]
    pub(crate) api_clients: u64,
    /// Whether these clients turn authentication on, and sign in.
    #[serde(default)]
    pub(crate) users: bool,
    /// The mix of requests.
    pub weights: Weights,
}

/// The relative frequency of each kind of request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Weights {
    /// Puts.
    pub put: u64,
    /// Reads of one key.
    pub get: u64,
    /// Reads of a range.
    pub range: u64,
    /// Deletions.
    pub delete: u64,
    /// Compare-and-swap transactions over one or more keys.
    pub transaction: u64,
    /// Compactions.
    pub compact: u64,
}

impl Workload {
    /// The workload of a seed.
    pub fn draw(seed: u64, mode: Mode) -> Workload {
        let mut s = SimRng::new(seed, "workload");
        let (clients, operations) = match mode {
            Mode::Lite => (s.between(2, 4), 300),
            Mode::Safety | Mode::Liveness => (s.between(2, 8), s.between(600, 1500)),
            Mode::PartialCut | Mode::SlowDisk => (s.between(2, 6), s.between(500, 1000)),
        };
        let keys = s.log_between(1, 40);
        let keys = draw_many_keys(seed).unwrap_or(keys);
        let timeout_ms = s.log_between(500, 6_000);
        // Swarm testing: each kind of request is left out in half of the seeds. Puts and gets are
        // always there, because a run without them shows nothing.
        let mut weight = |high: u64| if s.chance(500) { s.between(1, high) } else { 0 };
        let weights = Weights {
            range: weight(8),
            delete: weight(6),
            transaction: weight(10),
            compact: weight(2),
            put: 2 + weight(8),
            get: 2 + weight(8),
        };
        let watchers = SimRng::new(seed, "workload/watchers").below(4).saturating_sub(1);
        let lease_clients = SimRng::new(seed, "workload/lessees").below(4).saturating_sub(1);
        let lock_clients = SimRng::new(seed, "workload/lockers").below(6).saturating_sub(2);
        let retrying_lock_clients =
            SimRng::new(seed, "workload/impatient").below(6).saturating_sub(3);
        let backups = SimRng::new(seed, "workload/backups").below(3).saturating_sub(1);
        let fuzz_clients = draw_fuzz_clients(seed, mode);
        let api_clients = if fuzz_clients > 0 { 0 } else { draw_api_clients(seed) };
        // The probes of a slow disk are no users.
        let users = api_clients > 0
            && mode != Mode::SlowDisk
            && SimRng::new(seed, "workload/users").chance(550);
        let beside = |others: u64| if fuzz_clients + api_clients > 0 { 0 } else { others };
        Workload {
            clients: if api_clients > 0 { 0 } else { clients },
            operations,
            keys,
            timeout_ms,
            start_ms: 0,
            watchers: beside(watchers),
            lease_clients: beside(lease_clients),
            lock_clients: beside(lock_clients),
            retrying_lock_clients: beside(retrying_lock_clients),
            lock_waiters: beside(draw_lock_waiters(seed)),
            backups: beside(backups),
            fuzz_clients,
            api_clients,
            users,
            weights,
        }
    }

    /// Reduces this to few clients, which have a few seconds.
    pub(crate) fn make_small(&mut self, seed: u64) {
        let mut rng = SimRng::new(seed, "workload/small");
        self.operations = rng.between(100, 250);
        // A client that waits for most of the run sends little.
        self.timeout_ms = rng.log_between(400, 2_500);

        self.clients = self.clients.min(rng.between(2, 3));
        self.api_clients = self.api_clients.min(3);
        self.fuzz_clients = self.fuzz_clients.min(2);
        self.lock_clients = self.lock_clients.min(2);
    }

    /// Whether the model of `model.rs` knows all requests. Otherwise that of `api/` judges alone.
    pub(crate) fn has_model(&self) -> bool {
        self.fuzz_clients + self.api_clients == 0
    }

    /// Whether any client holds leases.
    pub(crate) fn has_leases(&self) -> bool {
        self.lease_clients + self.lock_clients + self.retrying_lock_clients + self.lock_waiters > 0
    }
}
/// In a few runs some clients send fuzzed requests.
fn draw_fuzz_clients(seed: u64, mode: Mode) -> u64 {
    let mut s = SimRng::new(seed, "workload/wild");
    let is_free = matches!(mode, Mode::Safety | Mode::Lite) && draw_quotas(seed, 1).is_empty();
    if s.chance(100) && is_free { s.between(1, 4) } else { 0 }
}

/// In some runs the clients are drawn from the model of the whole API.
fn draw_api_clients(seed: u64) -> u64 {
    let mut s = SimRng::new(seed, "workload/api");
    if s.chance(350) { s.between(2, 5) } else { 0 }
}

/// In some runs there are so many keys that a request can look at hundreds of them. Runs with
/// quotas are left out, because there must be space to delete all keys.
fn draw_many_keys(seed: u64) -> Option<u64> {
    let mut s = SimRng::new(seed, "workload/many-keys");
    let is_free = draw_quotas(seed, 1).is_empty();
    (s.chance(80) && is_free).then(|| s.between(MANY_KEYS, 3 * MANY_KEYS))
}

/// In a few runs 65 to 100 clients wait for the lock at once.
fn draw_lock_waiters(seed: u64) -> u64 {
    let mut s = SimRng::new(seed, "workload/crowd");
    if s.chance(50) { s.between(65, 100) } else { 0 }
}
