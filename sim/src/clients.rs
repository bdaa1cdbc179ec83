//! How many clients of each kind a plan has, and their mix of requests.

use crate::options::{Mode, draw_quotas};
use crate::random::SimRng;
use serde::{Deserialize, Serialize};

/// With this many keys or more, some transactions write or read a large part of them.
pub(crate) const MANY_KEYS: u64 = 300;

/// How many clients there are, and what they do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Workload {
    pub(crate) clients: u64,
    /// The number for all clients and the whole run, if every request is answered at once.
    pub(crate) operations: u64,
    /// The number of distinct keys.
    pub(crate) keys: u64,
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
    /// Clients that ask for the lock all at once and leave together.
    #[serde(default)]
    pub(crate) lock_waiters: u64,
    /// Clients that take backups, one after the other.
    #[serde(default)]
    pub(crate) backups: u64,
    /// Clients that send fuzzed requests.
    #[serde(default)]
    pub(crate) fuzz_clients: u64,
    /// So many of the ordinary clients balance their calls. Each other one stays with a member.
    #[serde(default)]
    pub(crate) balanced_clients: u64,
    /// Clients that call without a pause just as a fault begins, so that it meets open calls.
    #[serde(default)]
    pub(crate) rushing_clients: u64,
    /// Whether the ordinary clients turn authentication on, and sign in.
    #[serde(default)]
    pub(crate) users: bool,
    /// The mix of requests.
    pub(crate) weights: Weights,
}

/// The relative frequency of each kind of request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Weights {
    /// Puts.
    pub(crate) put: u64,
    /// Reads of one key.
    pub(crate) get: u64,
    /// Reads of a range.
    pub(crate) range: u64,
    /// Deletions.
    pub(crate) delete: u64,
    /// Compare-and-swap transactions.
    pub(crate) transaction: u64,
    /// Compactions.
    pub(crate) compact: u64,
    /// Any call of KV, Lease, Auth, Cluster and Maintenance, with any fields.
    #[serde(default)]
    pub(crate) any: u64,
}

impl Workload {
    /// The workload of a seed.
    pub(crate) fn draw(seed: u64, mode: Mode) -> Workload {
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
            any: s.log_between(4, 120),
        };

        Workload {
            clients,
            balanced_clients: s.below(clients),
            operations,
            keys,
            timeout_ms,
            start_ms: 0,
            watchers: *s.pick(&[0, 1, 1, 2]),
            lease_clients: *s.pick(&[0, 0, 1, 2]),
            lock_clients: *s.pick(&[0, 0, 0, 2, 3]),
            lock_waiters: draw_lock_waiters(seed),
            backups: u64::from(s.chance(250)),
            fuzz_clients: draw_fuzz_clients(seed, mode),
            users: s.chance(180),
            rushing_clients: *s.pick(&[0, 0, 0, 3]),
            weights,
        }
    }

    /// Only the ordinary clients, with everyday requests.
    pub(crate) fn plain(&self) -> Workload {
        let Workload { clients, operations, keys, timeout_ms, .. } = *self;
        let weights = Weights { any: 0, ..self.weights.clone() };
        Workload { clients, operations, keys, timeout_ms, weights, ..Workload::default() }
    }

    /// Reduces this to few clients, which have a few seconds.
    pub(crate) fn make_small(&mut self, seed: u64) {
        let mut rng = SimRng::new(seed, "workload/small");
        self.operations = rng.between(100, 250);
        // A client that waits for most of the run sends little.
        self.timeout_ms = rng.log_between(400, 2_500);

        self.clients = self.clients.min(rng.between(2, 3));
        self.balanced_clients = self.balanced_clients.min(self.clients - 1);
        self.fuzz_clients = self.fuzz_clients.min(2);
        self.lock_clients = self.lock_clients.min(2);
    }
}
/// In a few runs some clients send fuzzed requests.
fn draw_fuzz_clients(seed: u64, mode: Mode) -> u64 {
    let mut s = SimRng::new(seed, "workload/wild");
    let is_free = matches!(mode, Mode::Safety | Mode::Lite) && draw_quotas(seed, 1).is_empty();
    if s.chance(100) && is_free { s.between(1, 4) } else { 0 }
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
    if s.chance(20) { s.between(65, 100) } else { 0 }
}
