//! A plan's client counts and request mix.

use crate::options::{Mode, generate_quotas};
use kv_model::generator;
use serde::{Deserialize, Serialize};
use sim_machine::random::SimRng;

pub use kv_model::generator::{MANY_KEYS, Weights};

/// The default for [`Workload::probe_ms`], and therefore the resolution of measured outages.
pub const PROBE_MS: u64 = 100;

/// How many clients there are, and what they do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default = "Workload::standard", deny_unknown_fields)]
pub struct Workload {
    /// The number of ordinary clients, which send the requests of `weights`.
    pub clients: u64,
    /// Sets the pace: the clients pause so that together they would send about this many requests
    /// in a run. Waiting for responses adds to the pauses, so they send fewer.
    pub operations: u64,
    /// The number of distinct keys.
    pub keys: u64,
    pub timeout_ms: u64,
    /// When the ordinary clients begin. An incident sets this to a time after the first election,
    /// so that every failed call is due to its faults.
    pub start_ms: u64,
    pub watchers: u64,
    /// Clients that hold leases.
    pub lease_clients: u64,
    /// Clients that use locks and elections.
    pub lock_clients: u64,
    /// Clients that request the lock simultaneously and leave together.
    pub lock_waiters: u64,
    /// Production clients (`detcd-client`) that run resuming watches.
    pub real_watch_clients: u64,
    /// Production clients that keep sessions alive and contend for a lock.
    pub real_lock_clients: u64,
    /// Clients that take backups, one at a time.
    pub backups: u64,
    /// Whether a continuous backup runs, with faults of its own (`runner/archive`).
    pub archiver: bool,
    /// Clients that send fuzzed requests.
    pub fuzz_clients: u64,
    /// How many of the ordinary clients balance their calls over the members. Each of the others
    /// calls a single member.
    pub balanced_clients: u64,
    /// Clients that send calls back to back just as a fault begins, so that it hits calls in
    /// flight.
    pub racing_clients: u64,
    /// Whether the ordinary clients enable authentication and log in.
    pub users: bool,
    /// Whether an extra client keeps revoking these users' passwords and permissions.
    pub revokes: bool,
    /// Whether each user gets enough roles for members to cache the user's permissions.
    pub many_roles: bool,
    /// Whether members are repeatedly made to lag, and are then sent every RPC (`runner/lagging`).
    pub lagging: bool,
    /// The interval of the fixed-rate writer that measures outages, or 0 to disable it.
    pub probe_ms: u64,
    /// When an operator queries each member's status and runs the diagnosis of `detcdctl doctor`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub diagnose_at_ms: Option<u64>,
    /// The share of values that span several blocks of the WAL and of a data file.
    pub large_values_per_mille: u64,
    /// The share of requests that begin a sequence which deletes a key, lease, user or role, and
    /// creates it again under the same name or ID. The lease, lock, watch and revoking clients then
    /// also reuse names and IDs while other operations on them are in flight.
    pub reuse_per_mille: u64,
    /// The share of requests that are built from an earlier response, such as the next page of a
    /// listing. They may be of any kind.
    pub follow_ups_per_mille: u64,
    /// The mix of requests.
    pub weights: Weights,
}

impl From<&Workload> for generator::Options {
    fn from(workload: &Workload) -> generator::Options {
        generator::Options {
            keys: workload.keys,
            weights: workload.weights.clone(),
            users: workload.users,
            many_roles: workload.many_roles,
            large_values_per_mille: workload.large_values_per_mille,
            reuse_per_mille: workload.reuse_per_mille,
            follow_ups_per_mille: workload.follow_ups_per_mille,
        }
    }
}

impl Workload {
    /// The defaults of a plan file: four clients that read and write a dozen keys, and the probe.
    pub fn standard() -> Workload {
        Workload {
            clients: 4,
            operations: 900,
            keys: 12,
            timeout_ms: 6_000,
            probe_ms: PROBE_MS,
            weights: Weights { put: 6, get: 6, range: 2, delete: 1, ..Weights::default() },
            ..Workload::default()
        }
    }

    /// Picks the number of clients of each kind, and their mix of requests. Probabilities are per
    /// mille.
    pub fn generate(seed: u64, mode: Mode) -> Workload {
        let mut rng = SimRng::new(seed, "workload");
        let (clients, operations) = match mode {
            Mode::CrashAndCorrupt | Mode::Availability => (rng.between(2, 4), 300),
            Mode::Safety | Mode::Liveness => (rng.between(2, 8), rng.between(600, 1500)),
        };
        let keys = rng.log_between(1, 40);
        let keys = generate_many_keys(seed).unwrap_or(keys);
        let timeout_ms = rng.log_between(500, 6_000);

        // Swarm testing: omit each request kind in half of the seeds. Puts and gets are always
        // included, since a run without them tests nothing.
        let weights = Weights {
            range: pick_weight(&mut rng, 8),
            delete: pick_weight(&mut rng, 6),
            transaction: pick_weight(&mut rng, 10),
            compact: pick_weight(&mut rng, 2),
            put: 2 + pick_weight(&mut rng, 8),
            get: 2 + pick_weight(&mut rng, 8),
            any: rng.log_between(4, 120),
        };

        Workload {
            clients,
            balanced_clients: rng.below(clients),
            operations,
            keys,
            timeout_ms,
            start_ms: 0,
            watchers: *rng.pick(&[0, 1, 1, 2]),
            lease_clients: *rng.pick(&[0, 0, 1, 2]),
            lock_clients: *rng.pick(&[0, 0, 0, 2, 3]),
            lock_waiters: generate_lock_waiters(seed),
            real_watch_clients: 0,
            real_lock_clients: 0,
            backups: u64::from(rng.chance(250)),
            archiver: SimRng::new(seed, "workload/archiver").chance(80),
            fuzz_clients: generate_fuzz_clients(seed, mode),
            users: rng.chance(180),
            revokes: false,
            many_roles: false,
            lagging: false,
            probe_ms: 0,
            diagnose_at_ms: None,
            large_values_per_mille: 0,
            reuse_per_mille: 0,
            follow_ups_per_mille: *SimRng::new(seed, "workload/follow-ups").pick(&[0, 200, 500]),
            racing_clients: *rng.pick(&[0, 0, 0, 3]),
            weights,
        }
    }

    /// A copy with only the ordinary clients, and only basic key-value requests.
    pub fn plain(&self) -> Workload {
        let Workload { clients, operations, keys, timeout_ms, .. } = *self;
        let weights = Weights { any: 0, ..self.weights.clone() };
        Workload { clients, operations, keys, timeout_ms, weights, ..Workload::default() }
    }

    /// Scales the workload down for a run of a few seconds.
    pub(crate) fn make_small(&mut self, seed: u64) {
        let mut rng = SimRng::new(seed, "workload/small");
        self.operations = rng.between(100, 250);
        // With a long timeout, one lost call would block its client for most of the run.
        self.timeout_ms = rng.log_between(400, 2_500);

        self.clients = self.clients.min(rng.between(2, 3));
        self.balanced_clients = self.balanced_clients.min(self.clients - 1);
        self.fuzz_clients = self.fuzz_clients.min(2);
        self.lock_clients = self.lock_clients.min(2);
    }
}

/// Picks 0 in half of the cases, and otherwise a weight from 1 to `max`.
fn pick_weight(rng: &mut SimRng, max: u64) -> u64 {
    if rng.chance(500) { rng.between(1, max) } else { 0 }
}

/// Whether the options that are generated from this seed have quotas.
fn has_quotas(seed: u64) -> bool {
    !generate_quotas(seed, 1).is_empty()
}

/// Picks how many clients send fuzzed requests: 1 to 4 in 10% of the plans that allow them, and
/// otherwise none.
fn generate_fuzz_clients(seed: u64, mode: Mode) -> u64 {
    let mut rng = SimRng::new(seed, "workload/wild");
    let allows_fuzzing = matches!(mode, Mode::Safety | Mode::CrashAndCorrupt) && !has_quotas(seed);
    if rng.chance(100) && allows_fuzzing { rng.between(1, 4) } else { 0 }
}

/// In some runs there are so many keys that a request can look at hundreds of them. Runs with
/// quotas are left out, because there must be space to delete all keys.
fn generate_many_keys(seed: u64) -> Option<u64> {
    let mut rng = SimRng::new(seed, "workload/many-keys");
    if rng.chance(80) && !has_quotas(seed) {
        Some(rng.between(MANY_KEYS, 3 * MANY_KEYS))
    } else {
        None
    }
}

/// In a few runs 65 to 100 clients wait for the lock concurrently.
fn generate_lock_waiters(seed: u64) -> u64 {
    let mut rng = SimRng::new(seed, "workload/crowd");
    if rng.chance(20) { rng.between(65, 100) } else { 0 }
}
