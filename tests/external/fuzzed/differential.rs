//! Sends the same fuzzed requests sequentially to etcd and detcd. If etcd rejects a request, detcd
//! must reject it with the same code and message.

use super::client::{Client, Response};
use super::generate::{Form, Fuzzed, Generator};
use super::options::Options;
use super::{known_differences, monitor};
use anyhow::Result;
use harness::Cluster;
use prost::bytes::Bytes;
use prost_reflect::DynamicMessage;
use sim_fuzzers::requests::KnownState;
use std::collections::BTreeMap;
use std::path::Path;
use std::pin::pin;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// If neither server responds within this time, the request is considered blocked.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_millis(150);
/// After one server has responded, the other one has this much time.
const SECOND_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// After a cancelled call, both servers get this much time to clean up.
const SETTLE_TIME: Duration = Duration::from_millis(30);
/// The status codes that a client may see when a server crashes.
const CODES_OF_A_CRASH: [&str; 4] = ["Unknown", "Unavailable", "Internal", "Cancelled"];
/// The length of the message prefix used to classify a response.
const KIND_LENGTH_MAX: usize = 200;

/// One of the two servers.
struct Server {
    cluster: Cluster,
    client: Client,
    known: KnownState,
}

/// One server's outcome for one request.
#[derive(PartialEq)]
struct Verdict {
    /// The error code and message, "Ok", or "waits".
    text: String,
    /// The revision in the header, if there is one.
    revision: Option<i64>,
    /// Whether the process exited.
    has_crashed: bool,
}

/// How often each kind of difference has occurred.
#[derive(Default)]
struct Differences {
    intended: BTreeMap<&'static str, u64>,
    unintended: BTreeMap<String, u64>,
}

/// Compares all responses and returns the number of distinct kinds of mismatch.
pub(super) async fn run(options: &Options, etcd_binary: &Path) -> Result<usize> {
    let generator = Generator::new(options.seed);
    let begin = Instant::now();
    let mut etcd = Server::start(etcd_binary).await?;
    let mut detcd = Server::start(&options.binary).await?;

    let mut differences = Differences::default();
    let mut compared = 0;
    for number in options.numbers.clone() {
        // The two requests differ only in server-specific values, such as member IDs.
        let request = generator.generate(number, &etcd.known);
        let detcd_request = generator.generate(number, &detcd.known);
        if !is_compared(&request) {
            continue;
        }

        // detcd rewrites an existing queue key, which etcd only reads (compatibility.md).
        if let Some(key) = request.queue_key.clone()
            && etcd.client.has_key(key).await
        {
            continue;
        }
        compared += 1;

        let (mut expected, mut found) =
            send_to_both(&mut etcd.client, &request, &mut detcd.client, &detcd_request).await;
        if options.is_verbose {
            println!("{}\n  etcd {}\n  detcd {}", request.describe(), expected.text, found.text);
        }

        expected.has_crashed = etcd.has_exited(&expected).await;
        found.has_crashed = detcd.has_exited(&found).await;
        let has_crash = expected.has_crashed || found.has_crashed;
        if expected == found && !has_crash {
            let revision = expected.revision.unwrap_or_default();
            etcd.known.revision.fetch_max(revision, Ordering::Relaxed);
            detcd.known.revision.fetch_max(revision, Ordering::Relaxed);
            continue;
        }

        // The states have diverged, so start over with fresh servers.
        if expected.revision != found.revision || has_crash {
            etcd = Server::start(etcd_binary).await?;
            detcd = Server::start(&options.binary).await?;
        }
        differences.add(&request, &expected, &found);
    }

    differences.print();
    let kinds = differences.unintended.len();
    let seconds = begin.elapsed().as_secs_f64();
    let seed = options.seed;
    println!("seed {seed}: {compared} requests in {seconds:.0} s, {kinds} kinds of differences");
    Ok(kinds)
}

fn is_compared(request: &Fuzzed) -> bool {
    // Malformed JSON is not sanitized and may be a valid request without a lease. Its key would
    // expire a minute later, at a slightly different time on each server.
    let is_json = matches!(request.form, Form::Json { .. });
    if request.queue_key.is_some() && request.is_malformed && is_json {
        return false;
    }

    // AuthStatus is the only Auth RPC compared here. `differential::users` covers the rest.
    let service = request.method.parent_service();
    service.name() != "Auth" || request.method.name() == "AuthStatus"
}

/// Sends a request to both servers concurrently and, once one responds, waits for the other.
/// Returns the `(etcd, detcd)` verdicts.
async fn send_to_both(
    etcd: &mut Client,
    etcd_request: &Fuzzed,
    detcd: &mut Client,
    detcd_request: &Fuzzed,
) -> (Verdict, Verdict) {
    let mut etcd_response = None;
    let mut detcd_response = None;

    // Leaving this block cancels any pending requests.
    {
        let mut etcd_call = pin!(etcd.send(etcd_request));
        let mut detcd_call = pin!(detcd.send(detcd_request));
        let mut timeout = FIRST_RESPONSE_TIMEOUT;
        while etcd_response.is_none() || detcd_response.is_none() {
            tokio::select! {
                biased;
                response = &mut etcd_call, if etcd_response.is_none() => {
                    etcd_response = Some(response);
                }
                response = &mut detcd_call, if detcd_response.is_none() => {
                    detcd_response = Some(response);
                }
                () = sleep(timeout) => break,
            }
            timeout = SECOND_RESPONSE_TIMEOUT;
        }
    }

    if etcd_response.is_none() || detcd_response.is_none() {
        sleep(SETTLE_TIME).await;
    }
    (Verdict::new(etcd_request, etcd_response), Verdict::new(detcd_request, detcd_response))
}

impl Server {
    async fn start(binary: &Path) -> Result<Server> {
        let cluster = Cluster::start(binary, 1, &[])?;
        let urls = cluster.endpoints();

        let status = monitor::cluster_status(&urls).await?;
        let known = KnownState {
            members: status.members,
            leader: status.leader,
            revision: AtomicI64::new(1),
            has_long_leases: true,
        };
        Ok(Server { client: Client::new(&urls[0]), cluster, known })
    }

    /// Whether the process has exited, which becomes visible shortly after its last response.
    async fn has_exited(&mut self, verdict: &Verdict) -> bool {
        if CODES_OF_A_CRASH.iter().any(|code| verdict.text.starts_with(code)) {
            sleep(SETTLE_TIME).await;
        }
        self.cluster.find_exited().is_ok_and(|exited| exited.is_some())
    }
}

impl Verdict {
    fn new(request: &Fuzzed, response: Option<Response>) -> Verdict {
        let mut revision = None;
        let text = match response {
            None => "waits".to_string(),
            Some(response) if response.code == tonic::Code::Ok => {
                revision = header_revision(request, &response.message);
                "Ok".to_string()
            }
            Some(response) => format!("{:?} {}", response.code, response.text),
        };
        Verdict { text, revision, has_crashed: false }
    }

    /// The text with each number replaced by 0, so that similar responses count as one kind.
    fn kind(&self) -> String {
        if self.has_crashed {
            return "ends".to_string();
        }

        let mut kind = String::new();
        for letter in self.text.chars().take(KIND_LENGTH_MAX) {
            if !letter.is_ascii_digit() {
                kind.push(letter);
            } else if !kind.ends_with('0') {
                kind.push('0');
            }
        }

        if self.revision.is_some() {
            kind += " at another revision";
        }
        kind
    }
}

/// The revision in the header of the response to this request.
fn header_revision(request: &Fuzzed, message: &Bytes) -> Option<i64> {
    // A snapshot reports its revision only in the last of many messages.
    if request.method.name() == "Snapshot" {
        return None;
    }

    if let Form::Json { .. } = request.form {
        // The gateway wraps the messages of a stream in `result`.
        let body: serde_json::Value = serde_json::from_slice(message).ok()?;
        let body = body.get("result").unwrap_or(&body);
        return body["header"]["revision"].as_str()?.parse().ok();
    }

    let message = DynamicMessage::decode(request.method.output(), &message[..]).ok()?;
    let header = message.get_field_by_name("header")?;
    header.as_message()?.get_field_by_name("revision")?.as_i64()
}

impl Differences {
    /// Counts a difference, printing the first unintended one of each kind.
    fn add(&mut self, request: &Fuzzed, etcd: &Verdict, detcd: &Verdict) {
        let call = request.method.name();
        if let Some(reason) = known_differences::reason(request, &etcd.kind(), &detcd.kind()) {
            *self.intended.entry(reason).or_default() += 1;
            return;
        }

        let kind = format!("{call}\n    etcd  {}\n    detcd {}", etcd.kind(), detcd.kind());
        if !self.unintended.contains_key(&kind) {
            let revisions = match (etcd.revision, detcd.revision) {
                (Some(etcd), Some(detcd)) => format!(" (revisions {etcd} and {detcd})"),
                _ => String::new(),
            };
            println!("DIFFERENT: {kind}{revisions}\n    {}", request.describe());
        }
        *self.unintended.entry(kind).or_default() += 1;
    }

    fn print(&self) {
        for (reason, count) in &self.intended {
            println!("{count:>7} as intended: {reason}");
        }
        for (kind, count) in &self.unintended {
            println!("{count:>7} different: {kind}");
        }
    }
}
