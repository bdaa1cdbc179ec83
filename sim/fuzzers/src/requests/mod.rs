//! Generates fuzzed requests for every client RPC from the `proto/` descriptors. Requests contain
//! boundary values and are canceled at random times and retried.
//!
//! Apart from the cluster's IDs and revision, a request depends only on the seed and its sequence
//! number, so it can be reproduced from that number.

pub mod sanitize;

use bytes::Bytes;
use detcd_proto as pb;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor,
    Value,
};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

/// The services and their relative weights.
const SERVICES: &[(&str, u32)] = &[
    ("etcdserverpb.KV", 50),
    ("etcdserverpb.Lease", 15),
    ("v3lockpb.Lock", 8),
    ("v3electionpb.Election", 10),
    ("etcdserverpb.Watch", 8),
    ("etcdserverpb.Maintenance", 5),
    ("etcdserverpb.Cluster", 4),
    ("etcdserverpb.Auth", 2),
    ("grpc.health.v1.Health", 2),
];

/// Lock and election names, also used as key prefixes.
const NAMES: [&str; 4] = ["a", "odd", "\0", "lock"];
/// Client-chosen lease IDs shared by many requests.
pub(crate) const LEASES: [i64; 6] = [1, 2, 3, 0x7a, 1000, i64::MAX];
const TEXTS: [&str; 10] = [
    "",
    "a",
    "\0",
    "odd",
    "root",
    "3.5.0x",
    "0",
    "http://",
    "http://a b:1",
    "http://127.0.0.1:1/x",
];
const NUMBERS: [i64; 8] = [0, -1, 1, 2, i64::MIN, i64::MAX, i32::MAX as i64 + 1, 1000];
/// The maximum message nesting depth.
const DEPTH_MAX: usize = 12;

/// Known cluster state, used to generate requests that are not rejected outright.
pub struct KnownState {
    /// The member IDs.
    pub members: Vec<u64>,
    /// The leader's ID.
    pub leader: u64,
    /// A recent revision.
    pub revision: AtomicI64,
    /// Whether shared leases must live longer than the run, so that no response depends on time.
    pub has_long_leases: bool,
}

/// One request, with the timeouts of its attempts.
#[derive(Clone)]
pub struct FuzzedRequest {
    /// The RPC.
    pub method: MethodDescriptor,
    /// The messages to send: one, or zero to four if the client sends a stream.
    pub messages: Vec<DynamicMessage>,
    /// The timeout of each attempt. `None` waits for the response.
    pub timeouts: Vec<Option<Duration>>,
    /// Whether the client keeps its half of the stream open.
    pub open: bool,
}

impl FuzzedRequest {
    /// Whether the RPC may legitimately block forever, such as on a held lock or an idle watch.
    pub fn may_wait(&self) -> bool {
        let waits = ["Lock", "Campaign", "Observe", "Watch"].contains(&self.method.name());
        waits || (self.open && self.method.is_client_streaming())
    }
}

/// A service's RPCs and its relative weight.
struct WeightedService {
    weight: u32,
    methods: Vec<MethodDescriptor>,
}

/// Generates requests for all client RPCs.
pub struct Fuzzer {
    seed: u64,
    services: Vec<WeightedService>,
    txn: MessageDescriptor,
}

impl Fuzzer {
    /// A fuzzer whose requests depend only on `seed` and their number.
    pub fn new(seed: u64) -> Fuzzer {
        let pool = DescriptorPool::decode(pb::DESCRIPTORS).unwrap();

        let mut services = Vec::new();
        for &(name, weight) in SERVICES {
            let service = pool.get_service_by_name(name).unwrap();
            services.push(WeightedService { weight, methods: service.methods().collect() });
        }

        let txn = pool.get_message_by_name("etcdserverpb.TxnRequest").unwrap();
        Fuzzer { seed, services, txn }
    }

    /// Generates request `number`, sanitized so that it does not disrupt other clients.
    pub fn generate(&self, number: u64, known: &KnownState) -> FuzzedRequest {
        let seed = self.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ number;
        let mut fields =
            FieldFuzzer { rng: StdRng::seed_from_u64(seed), known, huge_values_left: 1 };

        let method = self.method(&mut fields);
        let count = if method.is_client_streaming() { fields.rng.random_range(0..5) } else { 1 };
        let mut messages: Vec<DynamicMessage> =
            (0..count).map(|_| fields.message(&method.input(), 0)).collect();

        // A few transactions are nested deeply, to test the recursion limits.
        if method.name() == "Txn" && fields.chance(2) {
            let depth = fields.pick(&[3, 31, 33, 48, 49, 50, 64, 99, 127, 128, 150]);
            let inner = messages.remove(0);
            messages.push(nest(&self.txn, inner, depth));
        }

        for message in &mut messages {
            sanitize::sanitize(message, known);
        }

        let open = method.is_client_streaming() && fields.chance(70);
        let mut request = FuzzedRequest { method, messages, timeouts: Vec::new(), open };
        request.timeouts = fields.timeouts(request.may_wait());
        request
    }

    /// Picks a service by its weight, and then one of its RPCs uniformly.
    fn method(&self, fields: &mut FieldFuzzer) -> MethodDescriptor {
        let total: u32 = self.services.iter().map(|service| service.weight).sum();
        let mut at = fields.rng.random_range(0..total);
        for WeightedService { weight, methods } in &self.services {
            if at < *weight {
                return methods.choose(&mut fields.rng).expect("a service has methods").clone();
            }
            at -= weight;
        }
        unreachable!("the weights add up to the total")
    }
}

/// Nests a transaction in `depth` others.
fn nest(txn: &MessageDescriptor, mut inner: DynamicMessage, depth: usize) -> DynamicMessage {
    let success = txn.get_field_by_name("success").unwrap();
    let Kind::Message(op) = success.kind() else { unreachable!("operations are messages") };
    for _ in 0..depth {
        let mut holder = DynamicMessage::new(op.clone());
        holder.set_field_by_name("request_txn", Value::Message(inner));
        inner = DynamicMessage::new(txn.clone());
        inner.set_field(&success, Value::List(vec![Value::Message(holder)]));
    }
    inner
}

/// Generates the field values for one request.
struct FieldFuzzer<'a> {
    rng: StdRng,
    known: &'a KnownState,
    /// How many more very long strings or lists this request may get.
    huge_values_left: u32,
}

impl FieldFuzzer<'_> {
    fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_range(0..100) < percent
    }

    /// Returns true with probability `1 / one_in`, at most once per request.
    fn should_be_huge(&mut self, one_in: u32) -> bool {
        let is_huge = self.huge_values_left > 0 && self.rng.random_range(0..one_in) == 0;
        if is_huge {
            self.huge_values_left -= 1;
        }
        is_huge
    }

    fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        *values.choose(&mut self.rng).unwrap()
    }

    /// Generates a timeout for each attempt. Up to four attempts are canceled within 5 ms. A final
    /// attempt usually waits for the response, for at most 40 ms if the RPC may block forever.
    fn timeouts(&mut self, may_wait: bool) -> Vec<Option<Duration>> {
        let mut timeouts = Vec::new();
        while self.chance(40) && timeouts.len() < 4 {
            timeouts.push(Some(Duration::from_micros(self.rng.random_range(0..5000))));
        }

        if timeouts.is_empty() || self.chance(70) {
            if may_wait {
                timeouts.push(Some(Duration::from_millis(self.rng.random_range(5..40))));
            } else {
                timeouts.push(None);
            }
        }
        timeouts
    }

    /// Generates a message of type `kind` at nesting level `depth`, with a random subset of its
    /// fields set. Probabilities are percentages.
    fn message(&mut self, kind: &MessageDescriptor, depth: usize) -> DynamicMessage {
        let mut message = DynamicMessage::new(kind.clone());

        for oneof in kind.oneofs() {
            let fields: Vec<FieldDescriptor> = oneof.fields().collect();
            if !self.chance(4) {
                let field = fields.choose(&mut self.rng).unwrap();
                self.field(&mut message, field, depth);
            }
        }

        // Most requests are rejected without a key, so nearly always set it.
        for field in kind.fields().filter(|field| field.containing_oneof().is_none()) {
            let is_key = ["key", "name", "ID"].contains(&field.name());
            if self.chance(if is_key { 95 } else { 40 }) {
                self.field(&mut message, &field, depth);
            }
        }
        message
    }

    /// Sets one field of `message` to a random value or list, unless it is nested too deeply.
    fn field(&mut self, message: &mut DynamicMessage, field: &FieldDescriptor, depth: usize) {
        if depth > DEPTH_MAX {
            return;
        }
        if !field.is_list() {
            let value = self.value(field, depth);
            message.set_field(field, value);
            return;
        }

        // Lists get shorter with depth, which keeps nested requests small.
        let count_limit = 4_usize.saturating_sub(depth / 3).max(1);
        let count = self.rng.random_range(0..count_limit);
        let mut values: Vec<Value> = (0..count).map(|_| self.value(field, depth)).collect();

        if self.should_be_huge(100) {
            let count = self.pick(&[127, 128, 129, 4096, 20_000]);
            let filler = self.value(field, DEPTH_MAX);
            values.resize(count, filler);
        }
        message.set_field(field, Value::List(values));
    }

    /// Generates a value of the field's type. A `uint64` is treated as a member ID, and 6% of enum
    /// values are out of range.
    fn value(&mut self, field: &FieldDescriptor, depth: usize) -> Value {
        match field.kind() {
            Kind::Message(kind) => Value::Message(self.message(&kind, depth + 1)),
            Kind::Bool => Value::Bool(self.chance(50)),
            Kind::Bytes => Value::Bytes(self.bytes(field.name())),
            Kind::String => Value::String(self.text()),
            Kind::Int64 => Value::I64(self.number(field)),
            Kind::Uint64 => Value::U64(self.member()),
            Kind::Enum(kind) => {
                let numbers: Vec<i32> = kind.values().map(|value| value.number()).collect();
                let unknown = [5, -1, 9, i32::MIN, i32::MAX];
                let numbers = if self.chance(6) { &unknown[..] } else { &numbers };
                Value::EnumNumber(self.pick(numbers))
            }
            other => Value::default_value(&other),
        }
    }

    /// Generates a plausible number for the field, or a boundary value.
    fn number(&mut self, field: &FieldDescriptor) -> i64 {
        let name = field.name();
        let is_lease_id = field.parent_message().name().starts_with("Lease") && name == "ID";
        if self.chance(25) {
            return self.pick(&NUMBERS);
        }
        if is_lease_id || name.contains("lease") {
            return self.pick(&LEASES);
        }
        if name == "TTL" {
            // The last two are the maximum TTL in seconds and one above it.
            return self.pick(&[1, 5, 60, 1_000_000, 9_000_000_000, 9_000_000_001]);
        }
        if name.contains("rev") {
            let now = self.known.revision.load(Ordering::Relaxed);
            return now - self.rng.random_range(-3..200);
        }
        self.rng.random_range(0..6)
    }

    /// Picks a real or unused member ID.
    fn member(&mut self) -> u64 {
        let unknown = [0, 1, u64::MAX, i64::MAX as u64 + 1];
        let member = self.rng.random_range(0..8_usize);
        self.known.members.get(member).copied().unwrap_or(unknown[member % unknown.len()])
    }

    fn text(&mut self) -> String {
        if self.should_be_huge(500) {
            return "long".repeat(self.pick(&[100, 20_000]));
        }
        self.pick(&TEXTS).to_string()
    }

    /// Generates a key, range end, name or value.
    fn bytes(&mut self, name: &str) -> Bytes {
        if self.should_be_huge(300) {
            let count = self.pick(&[1000, 70_000]);
            return vec![b'x'; count].into();
        }
        if self.should_be_huge(5000) {
            // Sizes near and above the default request limit of 1.5 MiB.
            let count = self.pick(&[1_572_000, 1_572_864, 2_100_000, 5_000_000]);
            return vec![b'y'; count].into();
        }

        let prefix = self.pick(&NAMES).to_string();
        match self.rng.random_range(0..12) {
            0 => Bytes::new(),
            1 => Bytes::from_static(b"\0"),
            2 => Bytes::from_static(b"a"),
            3 => Bytes::from_static(b"\xff\xfe\x80"),
            4 => Bytes::from_static(b"\xff\xff\xff\xff"),
            5..8 if name == "key" => {
                // The key that a lock or election creates for a lease.
                format!("{prefix}/{:x}", self.pick(&LEASES)).into()
            }
            5 if name == "range_end" => Bytes::from_static(b"\0"),
            6 => format!("many/{:04}", self.rng.random_range(0..3000)).into(),
            7 => Bytes::from_static(b"many/"),
            _ => prefix.into(),
        }
    }
}
