//! Generates fuzzed requests in gRPC or JSON wire format, some of them malformed.

use super::json;
use super::request_size::RequestSize;
use prost::Message;
use prost::bytes::Bytes;
use prost_reflect::{DynamicMessage, MethodDescriptor, ReflectMessage};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sim_fuzzers::requests::sanitize::sanitize;
use sim_fuzzers::requests::{self as fuzzed, KnownState};
use std::time::Duration;

/// The percentages of requests that are sent as JSON (where supported) and that are corrupted.
const JSON_PERCENT: u32 = 30;
const MALFORMED_PERCENT: u32 = 5;
/// Longer requests are truncated when printed.
const PRINTED_LENGTH_MAX: usize = 700;

/// The format of a request.
#[derive(Clone)]
pub(super) enum Form {
    Grpc(Vec<Bytes>),
    Json { path: String, body: Bytes },
}

/// A request and its cancellation and retry schedule.
#[derive(Clone)]
pub(super) struct Fuzzed {
    pub(super) number: u64,
    pub(super) method: MethodDescriptor,
    pub(super) form: Form,
    /// The time limit for each attempt; None waits for the response.
    pub(super) timeouts: Vec<Option<Duration>>,
    /// Whether the client keeps its side of the stream open.
    pub(super) open: bool,
    pub(super) is_malformed: bool,
    pub(super) size: RequestSize,
    /// The key that a Lock or Campaign request writes.
    pub(super) queue_key: Option<Bytes>,
    may_wait: bool,
    /// The messages in JSON.
    text: String,
}

impl Fuzzed {
    /// The service and the method, like `etcdserverpb.KV/Range`.
    pub(super) fn full_name(&self) -> String {
        format!("{}/{}", self.method.parent_service().full_name(), self.method.name())
    }

    /// Formats the method name and the request as JSON, truncating long requests.
    pub(super) fn describe(&self) -> String {
        let form = match self.form {
            Form::Grpc(_) => "gRPC",
            Form::Json { .. } => "JSON",
        };

        let mut text: String = self.text.chars().take(PRINTED_LENGTH_MAX).collect();
        if text.len() < self.text.len() {
            text += &format!("... ({} bytes)", self.text.len());
        }
        format!("request {} by {form}: {} {text}", self.number, self.full_name())
    }

    /// Whether the RPC may legitimately block forever, such as on a held lock or an idle watch.
    pub(super) fn may_wait(&self) -> bool {
        self.may_wait
    }
}

/// Generates requests for all RPCs.
pub(super) struct Generator {
    seed: u64,
    fuzzer: fuzzed::Fuzzer,
}

impl Generator {
    pub(super) fn new(seed: u64) -> Generator {
        Generator { seed, fuzzer: fuzzed::Fuzzer::new(seed) }
    }

    /// Generates request `number`.
    pub(super) fn generate(&self, number: u64, known: &KnownState) -> Fuzzed {
        let generated = self.fuzzer.generate(number, known);
        let mut rng = StdRng::seed_from_u64(self.seed ^ number.rotate_left(32));
        let prefers_json = rng.random_range(0..100_u32) < JSON_PERCENT;
        let is_malformed = rng.random_range(0..100_u32) < MALFORMED_PERCENT;

        let texts: Vec<String> = generated.messages.iter().map(json::text).collect();
        let mut text = texts.join(" ");

        let form = if prefers_json && let Some(path) = json::path(&generated.method) {
            if is_malformed {
                text = json::malformed(&text, &mut rng);
            }
            Form::Json { path, body: Bytes::from(text.clone()) }
        } else if is_malformed {
            let messages =
                generated.messages.iter().map(|message| malformed(message, known, &mut rng));
            Form::Grpc(messages.collect())
        } else {
            let messages = generated.messages.iter().map(|message| message.encode_to_vec().into());
            Form::Grpc(messages.collect())
        };

        let may_wait = generated.may_wait();
        let size = RequestSize::of(&generated.messages);
        let queue_key = generated.messages.first().and_then(queue_key);
        let fuzzed::FuzzedRequest { method, timeouts, open, .. } = generated;
        Fuzzed {
            number,
            method,
            form,
            timeouts,
            open,
            is_malformed,
            size,
            queue_key,
            may_wait,
            text,
        }
    }
}

/// Returns the key that `message` writes, if it is a Lock or Campaign request.
fn queue_key(message: &DynamicMessage) -> Option<Bytes> {
    if !["LockRequest", "CampaignRequest"].contains(&message.descriptor().name()) {
        return None;
    }

    let name = message.get_field_by_name("name")?;
    let lease = message.get_field_by_name("lease")?.as_i64()?;
    let sign = if lease < 0 { "-" } else { "" };
    let suffix = format!("/{sign}{:x}", lease.unsigned_abs());
    Some([name.as_bytes()?, suffix.as_bytes()].concat().into())
}

/// Corrupts or truncates an encoded message. If the result still decodes, it is sanitized.
fn malformed(message: &DynamicMessage, known: &KnownState, rng: &mut StdRng) -> Bytes {
    let mut bytes = message.encode_to_vec();
    if rng.random_range(0..10) < 3 {
        // An unknown field that is longer than the rest of the message.
        bytes.extend([0xfa, 0x3f, rng.random_range(0..9), 1, 2, 3]);
    } else if !bytes.is_empty() {
        let offset = rng.random_range(0..bytes.len());
        if rng.random_range(0..10) < 3 {
            bytes.truncate(offset);
        } else {
            bytes[offset] = rng.random();
        }
    }

    match DynamicMessage::decode(message.descriptor(), &bytes[..]) {
        Ok(mut message) => {
            sanitize(&mut message, known);
            message.encode_to_vec().into()
        }
        Err(_) => bytes.into(),
    }
}
