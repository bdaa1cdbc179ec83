//! Generates random requests of all kinds, with all their fields.
//!
//! Keys, lease IDs and names come from small sets, so that requests often conflict.
//!
//! | constructor | used by |
//! |---|---|
//! | [`Generator::new`] | the simulator, whose checkers see the log |
//! | [`Generator::with_edge_cases`] | the differential tests against etcd, and the recovery tests |
//! | [`BasicGenerator::new`] | tests of real processes, whose checkers see only responses |

mod admin;
mod auth;
mod basic;
mod edge_cases;
mod follow_ups;
mod kv;
mod lease;
mod options;
mod reuse;
mod watch;

pub use admin::NO_MEMBER;
pub use auth::*;
pub use basic::{BasicGenerator, NO_LEASE};
pub use edge_cases::EDGE_CASE_LEASES;
pub use kv::UNIQUE;
pub use options::{MANY_KEYS, Options, Weights};

use crate::calls::{Request, Response};
use crate::requests;
use detcd_proto::etcdserverpb::*;
use detcd_proto::mvccpb::KeyValue;
use sim_random::SimRng;
use std::collections::VecDeque;

/// Generates the requests of one client.
pub struct Generator {
    rng: SimRng,
    client: u64,
    /// The number of values generated so far.
    values: u64,
    /// The number of keys below each of the prefixes `a/`, `b/` and `c/`.
    keys: u64,
    has_users: bool,
    has_many_roles: bool,
    has_edge_cases: bool,
    /// The weights of the common requests in `request`.
    mix: Weights,
    weights: KindWeights,
    feature_rates: FeatureRates,
    large_values_per_mille: u64,
    reuse_per_mille: u64,
    follow_ups_per_mille: u64,
    /// The remaining requests of a sequence or a listing.
    queued: VecDeque<Request>,
    /// The last successful calls, newest first.
    responses: VecDeque<(Request, Response)>,
    last_event: Option<KeyValue>,
    /// The newest revision that this client has seen.
    pub revision: i64,
    /// Whether to use a negative lease ID, which old builds do not support.
    pub has_negative_leases: bool,
}

/// The relative frequency of each kind of request in `Generator::any_request`.
#[derive(Clone, Copy)]
struct KindWeights {
    put: u64,
    range: u64,
    txn: u64,
    delete: u64,
    compact: u64,
    lease: u64,
    range_stream: u64,
    alarm: u64,
    admin: u64,
    auth: u64,
}

impl KindWeights {
    /// Disables some request kinds and doubles the weight of others. All clients in a run get the
    /// same weights.
    fn generate(seed: u64, has_users: bool) -> KindWeights {
        let mut rng = SimRng::new(seed, "api/mix");
        KindWeights {
            put: 20,
            range: 20,
            txn: 20 * rng.below(3),
            delete: 6 * rng.below(3),
            compact: 2 * rng.below(3),
            lease: 14 * rng.below(3),
            range_stream: 3 * rng.below(3),
            alarm: 2 * rng.below(3),
            admin: 4 * rng.below(3),
            auth: if has_users { 24 } else { 0 },
        }
    }
}

/// Per-mille frequencies of request features. If all were rare, few requests would combine three,
/// so each seed makes some of them common for all its clients.
#[derive(Clone, Copy)]
struct FeatureRates {
    old_revisions: u64,
    read_only_txns: u64,
    wide_ranges: u64,
    prev_kv: u64,
}

impl FeatureRates {
    /// For tests that run only a few seeds.
    const MODERATE: FeatureRates =
        FeatureRates { old_revisions: 300, read_only_txns: 100, wide_ranges: 200, prev_kv: 300 };

    fn generate(seed: u64) -> FeatureRates {
        let mut rng = SimRng::new(seed, "api/habits");
        FeatureRates {
            old_revisions: *rng.pick(&[200, 700]),
            read_only_txns: *rng.pick(&[200, 700]),
            wide_ranges: *rng.pick(&[0, 600]),
            prev_kv: *rng.pick(&[300, 800]),
        }
    }
}

impl Generator {
    pub fn new(seed: u64, client: u64, options: impl Into<Options>) -> Generator {
        let options = options.into();
        let rng = SimRng::new(seed, &format!("api/client/{client}"));
        Generator {
            rng,
            client,
            values: 0,
            keys: options.keys.div_ceil(3),
            mix: options.weights,
            has_users: options.users,
            has_many_roles: options.many_roles,
            has_edge_cases: false,
            weights: KindWeights::generate(seed, options.users),
            feature_rates: FeatureRates::generate(seed),
            large_values_per_mille: options.large_values_per_mille,
            reuse_per_mille: options.reuse_per_mille,
            follow_ups_per_mille: options.follow_ups_per_mille,
            queued: VecDeque::new(),
            responses: VecDeque::new(),
            last_event: None,
            revision: 1,
            has_negative_leases: false,
        }
    }

    /// Generates the next request according to the workload's weights: either a common KV request
    /// or an arbitrary API request.
    pub fn request(&mut self) -> Request {
        if self.queued.is_empty() && self.reuses() {
            self.queued = self.reuse_sequence().into();
        }
        if let Some(request) = self.queued.pop_front().or_else(|| self.follow_up()) {
            return request;
        }

        let Weights { put, get, range, delete, transaction, compact, any } = self.mix;
        match self.rng.weighted(&[put, get, range, delete, transaction, compact, any]) {
            0 => requests::put(self.valid_key(), self.value()),
            1 => requests::get(self.valid_key()),
            2 => {
                let limit = self.rng.below(6) as i64;
                let key = self.valid_key();
                Request::Range(RangeRequest {
                    key,
                    range_end: "d".into(),
                    limit,
                    ..Default::default()
                })
            }
            3 => requests::delete(self.valid_key()),
            // `keys` is the count per prefix, and there are three prefixes.
            4 if 3 * self.keys >= MANY_KEYS && self.rng.chance(400) => self.many_puts(),
            4 => self.compare_and_swap(),
            5 => requests::compact((self.revision - self.rng.log_between(1, 60) as i64).max(1)),
            _ => self.any_request(),
        }
    }

    /// Like `SimRng::chance`, but a disabled feature leaves the random stream unchanged.
    fn is_chosen(&mut self, per_mille: u64) -> bool {
        per_mille > 0 && self.rng.chance(per_mille)
    }

    /// A request of any kind, with random values in its fields. It may be invalid.
    pub fn any_request(&mut self) -> Request {
        if self.is_edge_case(7) {
            return self.request_near_a_limit();
        }

        let KindWeights {
            put,
            range,
            txn,
            delete,
            compact,
            lease,
            range_stream,
            alarm,
            admin,
            auth,
        } = self.weights;
        let weights = [put, range, txn, delete, compact, lease, range_stream, alarm, admin, auth];

        match self.rng.weighted(&weights) {
            0 => Request::Put(self.put()),
            1 => Request::Range(self.range()),
            2 => Request::Txn(self.txn(0)),
            3 => Request::DeleteRange(self.delete()),
            4 => Request::Compact(self.compaction()),
            5 => self.lease_request(),
            6 => Request::RangeStream(self.range_stream()),
            7 => Request::Alarm(self.alarm()),
            8 => self.admin_request(),
            _ => self.auth_request(),
        }
    }
}
