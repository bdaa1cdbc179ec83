//! Sends the same fuzzed requests one after the other to one etcd and one detcd. If etcd refuses a
//! request, detcd must refuse it with the same code and text.

use super::draw::{Form, Fuzzed, Generator};
use super::wire::{Reply, Wire};
use super::{Options, monitor};
use harness::Cluster;
use prost::bytes::Bytes;
use prost_reflect::DynamicMessage;
use sim_fuzzers::requests::Known;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

/// If neither server responds to a call within this time, the call is waiting for something.
const SILENT: Duration = Duration::from_millis(150);
/// After one server has responded, the other one has this much time.
const OTHER_MAX: Duration = Duration::from_secs(5);
/// After a cancelled call, both servers get this much time to clean up.
const SETTLE: Duration = Duration::from_millis(30);

/// A difference that is intended or has no meaning.
struct Meant {
    /// The name of the call, or empty for all calls.
    call: &'static str,
    /// The beginnings of etcd's and detcd's responses.
    etcd: &'static str,
    detcd: &'static str,
    why: &'static str,
}

/// Makes the table shorter.
const fn meant(
    call: &'static str,
    etcd: &'static str,
    detcd: &'static str,
    why: &'static str,
) -> Meant {
    Meant { call, etcd, detcd, why }
}

const MEANT: &[Meant] = &[
    meant(
        "",
        "Internal grpc: ",
        "Internal failed to decode Protobuf message: ",
        "bytes that are no message: the text is that of the protobuf library",
    ),
    meant("", "InvalidArgument unexpected EOF", "InvalidArgument ", NO_JSON),
    meant("", "InvalidArgument proto:", "InvalidArgument ", NO_JSON),
    meant(
        "",
        "InvalidArgument proto:",
        "",
        "JSON with a field twice, or with nonsense in one that no message has",
    ),
    meant("Watch", "Internal grpc: ", "Ok", "etcd 3.5 breaks a filter below zero on its own way"),
    meant("LeaseKeepAlive", "Ok", "Ok at another revision", "a stream in JSON without an object"),
    meant("Watch", "waits", "InvalidArgument ", "a stream whose first object is no JSON"),
    meant("LeaseKeepAlive", "Ok", "InvalidArgument ", "a stream whose first object is no JSON"),
    meant("", "", "InvalidArgument etcdserver: invalid sort option", UNKNOWN_ENUM),
    meant("", "", "InvalidArgument etcdserver: unknown value of ", UNKNOWN_ENUM),
    meant("RangeStream", "Unimplemented unknown method", "", "etcd has the call since 3.7"),
    meant(
        "Downgrade",
        "Ok",
        "FailedPrecondition etcdserver: no inflight downgrade job",
        "etcd 3.5 refuses to cancel a downgrade that nobody began, later releases do not",
    ),
];

const NO_JSON: &str = "what is no JSON: the text is that of the JSON library";
const UNKNOWN_ENUM: &str = "a number outside its enum (docs/reference/compatibility.md)";

/// One of the two servers.
struct Side {
    cluster: Cluster,
    wire: Wire,
    known: Known,
}

/// The response of one server to one request.
#[derive(PartialEq)]
struct Verdict {
    /// The code and the text of a refusal, or "Ok".
    text: String,
    /// The revision in the header, if there is one.
    revision: Option<i64>,
}

/// Compares all responses. Returns the number of different kinds of differences.
pub(crate) async fn run(options: &Options, etcd: &Path) -> Result<u64, String> {
    let (drawer, begin) = (Generator::new(options.seed), Instant::now());
    let (mut theirs, mut ours) = (Side::start(etcd).await?, Side::start(&options.binary).await?);
    let (mut kinds, mut meant) = (BTreeMap::<String, u64>::new(), BTreeMap::<&str, u64>::new());
    let mut compared = 0;
    for number in options.from..options.from + options.requests {
        let (a, b) = (drawer.draw(number, &theirs.known), drawer.draw(number, &ours.known));
        if !is_compared(&a) || !options.has(a.method.name()) {
            continue;
        }
        compared += 1;
        let (first, second) = both(&mut theirs.wire, &a, &mut ours.wire, &b).await;
        if options.print {
            println!("{}\n  etcd {}\n  detcd {}", a.describe(), first.text, second.text);
        }
        let deaths = [theirs.has_ended(&first).await, ours.has_ended(&second).await];
        if first == second && deaths == [false; 2] {
            let revision = first.revision.unwrap_or_default();
            theirs.known.revision.fetch_max(revision, Ordering::Relaxed);
            ours.known.revision.fetch_max(revision, Ordering::Relaxed);
            continue;
        }
        if first.revision != second.revision || deaths != [false; 2] {
            // The two states differ from here on, so begin again with new servers.
            (theirs, ours) = (Side::start(etcd).await?, Side::start(&options.binary).await?);
        }
        let revisions = match (first.revision, second.revision) {
            (Some(first), Some(second)) => format!(" (revisions {first} and {second})"),
            _ => String::new(),
        };
        let say =
            |verdict: &Verdict, died: bool| if died { "ends".to_string() } else { verdict.kind() };
        let (first, second) = (say(&first, deaths[0]), say(&second, deaths[1]));
        if let Some(why) = why_meant(a.method.name(), &first, &second) {
            *meant.entry(why).or_default() += 1;
            continue;
        }
        let kind = format!("{}\n    etcd  {first}\n    detcd {second}", a.method.name());
        let count = kinds.entry(kind.clone()).or_default();
        *count += 1;
        if *count == 1 {
            println!("DIFFERENT: {kind}{revisions}\n    {}", a.describe());
        }
    }
    for (why, count) in meant {
        println!("{count:>7} as meant: {why}");
    }
    for (kind, count) in &kinds {
        println!("{count:>7} different: {kind}");
    }
    let (seed, took) = (options.seed, begin.elapsed().as_secs_f64());
    println!(
        "seed {seed}: {compared} requests in {took:.0} s, {} kinds of differences",
        kinds.len()
    );
    Ok(kinds.len() as u64)
}

/// The Auth service does not exist yet, except for AuthStatus.
fn is_compared(fuzzed: &Fuzzed) -> bool {
    let service = fuzzed.method.parent_service();
    service.name() != "Auth" || fuzzed.method.name() == "AuthStatus"
}

fn why_meant(call: &str, etcd: &str, detcd: &str) -> Option<&'static str> {
    let fits = |meant: &&Meant| {
        (meant.call.is_empty() || meant.call == call)
            && etcd.starts_with(meant.etcd)
            && detcd.starts_with(meant.detcd)
    };
    MEANT.iter().find(fits).map(|meant| meant.why)
}

/// Sends a request to both servers at once. After one has responded, waits for the other.
async fn both(theirs: &mut Wire, a: &Fuzzed, ours: &mut Wire, b: &Fuzzed) -> (Verdict, Verdict) {
    let (mut first, mut second) = (None, None);
    {
        let mut left = std::pin::pin!(theirs.send(a));
        let mut right = std::pin::pin!(ours.send(b));
        let mut limit = SILENT;
        while first.is_none() || second.is_none() {
            tokio::select! {
                biased;
                response = &mut left, if first.is_none() => first = Some(describe(a, &response)),
                response = &mut right, if second.is_none() => second = Some(describe(b, &response)),
                () = tokio::time::sleep(limit) => break,
            }
            limit = OTHER_MAX;
        }
    }
    let waits = |verdict: Option<Verdict>| {
        verdict.unwrap_or(Verdict { text: "waits".to_string(), revision: None })
    };
    if first.is_none() || second.is_none() {
        tokio::time::sleep(SETTLE).await;
    }
    (waits(first), waits(second))
}

fn describe(fuzzed: &Fuzzed, response: &Reply) -> Verdict {
    if response.code != tonic::Code::Ok {
        return Verdict { text: format!("{:?} {}", response.code, response.text), revision: None };
    }
    Verdict { text: "Ok".to_string(), revision: revision(fuzzed, &response.message) }
}

/// The revision in the header of a response.
fn revision(fuzzed: &Fuzzed, message: &Bytes) -> Option<i64> {
    if fuzzed.method.name() == "Snapshot" {
        // A backup has its revision in the last one of many messages.
        return None;
    }
    if let Form::Json { .. } = fuzzed.form {
        let body: serde_json::Value = serde_json::from_slice(message).ok()?;
        let body = body.get("result").unwrap_or(&body);
        return body["header"]["revision"].as_str()?.parse().ok();
    }
    let message = DynamicMessage::decode(fuzzed.method.output(), &message[..]).ok()?;
    let header = message.get_field_by_name("header")?;
    header.as_message()?.get_field_by_name("revision")?.as_i64()
}

impl Verdict {
    /// The text without its numbers.
    fn kind(&self) -> String {
        let revision = self.revision.map_or(String::new(), |_| " at another revision".to_string());
        let mut kind = String::new();
        for letter in self.text.chars().take(200) {
            let letter = if letter.is_ascii_digit() { '0' } else { letter };
            if !(letter == '0' && kind.ends_with('0')) {
                kind.push(letter);
            }
        }
        kind + &revision
    }
}

impl Side {
    async fn start(binary: &Path) -> Result<Side, String> {
        let cluster = Cluster::start(binary, 1, &[]).map_err(|error| error.to_string())?;
        let urls = cluster.endpoints();
        let before = monitor::cluster_status(&urls).await?;
        let (members, leader) = (before.members, before.leader);
        let known = Known { members, leader, revision: AtomicI64::new(1), lasting: true };
        Ok(Side { wire: Wire::new(&urls[0]), cluster, known })
    }

    /// Whether the process has ended. This can only be seen a moment after its last response.
    async fn has_ended(&mut self, verdict: &Verdict) -> bool {
        let is_last = ["Unknown", "Unavailable", "Internal", "Cancelled"];
        if is_last.iter().any(|code| verdict.text.starts_with(code)) {
            tokio::time::sleep(SETTLE).await;
        }
        self.cluster.find_ended().is_ok_and(|ended| ended.is_some())
    }
}
