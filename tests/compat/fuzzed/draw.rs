//! Generates fuzzed requests as they are sent: by gRPC or in JSON, and some of them invalid.

use super::json;
use prost::Message;
use prost::bytes::Bytes;
use prost_reflect::{DynamicMessage, MethodDescriptor, ReflectMessage};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use sim_fuzzers::requests::sanitize::sanitize;
use sim_fuzzers::requests::{self as fuzzed, Known};
use std::time::Duration;

/// The format of a request.
#[derive(Clone)]
pub(crate) enum Form {
    Grpc(Vec<Bytes>),
    Json { path: String, body: Bytes },
}

/// One request, with the times after which it is cancelled and sent again.
#[derive(Clone)]
pub(crate) struct Fuzzed {
    pub(crate) number: u64,
    pub(crate) method: MethodDescriptor,
    pub(crate) form: Form,
    /// The time limit for each attempt; None waits for the response.
    pub(crate) timeouts: Vec<Option<Duration>>,
    /// Whether the client keeps its side of the stream open.
    pub(crate) open: bool,
    may_wait: bool,
    text: String,
}

impl Fuzzed {
    /// The name of the call with its request in JSON, shortened if it is long.
    pub(crate) fn describe(&self) -> String {
        let form = if matches!(self.form, Form::Grpc(_)) { "gRPC" } else { "JSON" };
        let name = format!("{}/{}", self.method.parent_service().full_name(), self.method.name());
        let mut text: String = self.text.chars().take(700).collect();
        if text.len() < self.text.len() {
            text += &format!("... ({} bytes)", self.text.len());
        }
        format!("request {} by {form}: {name} {text}", self.number)
    }

    /// Whether the call may correctly take forever: for a lock that is held, or a watch without
    /// events.
    pub(crate) fn may_wait(&self) -> bool {
        self.may_wait
    }
}

/// Generates requests for all calls.
pub(crate) struct Generator {
    seed: u64,
    fuzzer: fuzzed::Fuzzer,
}

impl Generator {
    pub(crate) fn new(seed: u64) -> Generator {
        Generator { seed, fuzzer: fuzzed::Fuzzer::new(seed) }
    }

    /// The request with this number.
    pub(crate) fn draw(&self, number: u64, known: &Known) -> Fuzzed {
        let drawn = self.fuzzer.draw(number, known);
        let mut rng = StdRng::seed_from_u64(self.seed ^ number.rotate_left(32));
        let mut chance = |percent: u32| rng.random_range(0..100) < percent;
        let (by_json, is_broken) = (chance(30), chance(5));
        let path = json::path(&drawn.method).filter(|_| by_json);
        let mut text = drawn.messages.iter().map(json::text).collect::<Vec<_>>().join(" ");
        let form = match path {
            Some(path) => {
                if is_broken {
                    text = json::broken(&text, &mut rng);
                }
                Form::Json { path, body: Bytes::from(text.clone()) }
            }
            None => {
                let bytes = drawn.messages.iter().map(|message| match is_broken {
                    true => broken(message, known, &mut rng),
                    false => message.encode_to_vec().into(),
                });
                Form::Grpc(bytes.collect())
            }
        };
        let may_wait = drawn.may_wait();
        let fuzzed::FuzzedRequest { method, timeouts, open, .. } = drawn;
        Fuzzed { number, method, form, timeouts, open, may_wait, text }
    }
}

/// Changes or cuts the bytes of a message. If the result can still be decoded, it is made harmless.
fn broken(message: &DynamicMessage, known: &Known, rng: &mut StdRng) -> Bytes {
    let mut bytes = message.encode_to_vec();
    if rng.random_range(0..10) < 3 {
        // An unknown field that is longer than the rest of the message.
        bytes.extend([0xfa, 0x3f, rng.random_range(0..9), 1, 2, 3]);
    } else if !bytes.is_empty() {
        let at = rng.random_range(0..bytes.len());
        if rng.random_range(0..10) < 3 {
            bytes.truncate(at);
        } else {
            bytes[at] = rng.random();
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
