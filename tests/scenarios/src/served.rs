//! The simulated side of `serve` and `exec`, with a script in place of the real sockets.

use sim_bridge::message::{ConnectionId, Destination, Event, Input, Output, Outside};
use sim_bridge::setup::{Kind, Setup};
use sim_check::history::Call;
use sim_check::outcome::Outcome;
use sim_machine::heap;
use sim_machine::random::SimRng;
use sim_machine::time::SECOND;
use sim_report::isolation::isolated;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

const IDLE: Kind = Kind::Idle { seed: 0, members: 3 };
const MEMBER: Destination = Destination::Member { instance: 0, member: 0 };
const PUT: &str = r#"{"key":"YQ==","value":"Yg=="}"#;

/// Opens a connection for each request when it is due, and ends the run at `end_secs`.
#[derive(Default)]
struct Script {
    requests: Vec<(u64, Destination, Vec<u8>)>,
    end_secs: u64,
    /// Otherwise they are sent byte by byte, which is the hardest for the tap.
    sends_whole_requests: bool,
    opened: usize,
    responses: BTreeMap<ConnectionId, String>,
}

impl Outside for Script {
    fn exchange(&mut self, now: Duration, outputs: Vec<Output>) -> Vec<Input> {
        for output in outputs {
            if let Output::Connection(id, Event::Bytes(bytes)) = output {
                *self.responses.entry(id).or_default() += &String::from_utf8_lossy(&bytes);
            }
        }

        let mut inputs = Vec::new();
        if let Some((at_secs, destination, bytes)) = self.requests.get(self.opened)
            && now.as_secs() >= *at_secs
        {
            let id = self.opened as ConnectionId;
            self.opened += 1;
            inputs.push(Input::Opened(id, *destination));
            let piece_bytes = if self.sends_whole_requests { bytes.len() } else { 1 };
            for piece in bytes.chunks(piece_bytes) {
                inputs.push(Input::Connection(id, Event::Bytes(piece.to_vec())));
            }
        }
        if now.as_secs() >= self.end_secs {
            inputs.push(Input::End(None));
        }
        inputs
    }
}

fn serve(kind: Kind, keep_trace: bool, outside: &mut dyn Outside) -> (Outcome, Vec<String>) {
    let setup = Setup::new(kind);
    let plan = setup.plan().unwrap();
    let served = isolated(0, || sim_runner::serve(&setup, &plan, keep_trace, outside)).unwrap();
    assert_eq!(served.0.violation, None);
    served
}

/// Sends the requests at their times in seconds, and returns what each connection has received.
fn responses<const N: usize>(
    kind: Kind,
    requests: [(u64, Destination, Vec<u8>); N],
) -> [String; N] {
    let end_secs = requests[N - 1].0 + 10;
    let mut script = Script { requests: requests.into(), end_secs, ..Script::default() };
    serve(kind, false, &mut script);
    std::array::from_fn(|id| script.responses.remove(&(id as ConnectionId)).unwrap_or_default())
}

fn post(path: &str, body: &str) -> Vec<u8> {
    let length = body.len();
    format!("POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{body}")
        .into()
}

#[test]
fn json_requests_and_open_watches_enter_the_history() {
    let chunked = format!(
        "POST /v3beta/kv/put HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n\
         {:x}\r\n{PUT}\r\n0\r\n\r\n",
        PUT.len()
    );
    let pipelined = [post("/v3/kv/range", r#"{"key":"YQ=="}"#), post("/v3/kv/put", "{}")].concat();
    let requests = vec![
        (3, MEMBER, post("/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#)),
        (4, MEMBER, chunked.into()),
        (5, MEMBER, pipelined),
    ];

    let (outcome, remarks) =
        serve(IDLE, true, &mut Script { requests, end_secs: 6, ..Script::default() });

    let history = outcome.history.unwrap();
    let calls = history.calls.iter().map(|call| (call.request.name(), call.error()));
    let expected =
        [("Put", None), ("Range", None), ("Put", Some("etcdserver: key is not provided"))];
    assert_eq!(Vec::from_iter(calls), expected);
    assert_eq!(history.streams[0].responses[1].1.events.len(), 1);
    assert_eq!(outcome.record.unwrap().watches[0].description, "a");
    assert!(remarks.is_empty(), "{remarks:?}");
}

/// Sends a put right after injecting `fault`, and returns the put as the history has it.
fn put_under(fault: &str) -> Call {
    let requests = vec![
        (3, Destination::Control, post("/fault", fault)),
        (4, MEMBER, post("/v3/kv/put", PUT)),
    ];
    let mut script =
        Script { requests, end_secs: 8, sends_whole_requests: true, ..Script::default() };
    let (outcome, _) = serve(IDLE, true, &mut script);
    outcome.history.unwrap().calls.remove(0)
}

#[test]
fn lost_response_is_not_recorded_as_a_success() {
    let put = put_under(r#"{"fault":"lose-response","rpc":"any"}"#);

    assert_eq!(put.error(), Some("the connection was reset before a response arrived"));
}

#[test]
fn delayed_request_or_response_is_recorded_as_slow() {
    for fault in ["delay-request", "delay-response"] {
        let put = put_under(&format!(r#"{{"fault":"{fault}","rpc":"any","for_ms":2000}}"#));

        let time = put.context.time();
        assert_eq!(put.error(), None);
        assert_eq!((time.end - time.start) / SECOND, 2, "{fault}");
    }
}

#[test]
fn canceled_request_is_not_recorded_as_a_timeout() {
    // HEADERS for `POST /etcdserverpb.KV/Range`, an empty message, and RST_STREAM with CANCEL.
    let bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\
        \0\0\x2c\x01\x04\0\0\0\x01\x83\x86\x44\x16/etcdserverpb.KV/Range\x5f\x10application/grpc\
        \0\0\x05\0\0\0\0\0\x01\0\0\0\0\0\
        \0\0\x04\x03\0\0\0\0\x01\0\0\0\x08";
    let requests = vec![(3, MEMBER, bytes.into())];

    let (outcome, _) =
        serve(IDLE, true, &mut Script { requests, end_secs: 4, ..Script::default() });

    assert_eq!(outcome.history.unwrap().calls[0].error(), Some("the client abandoned the request"));
}

#[test]
fn unusual_requests_raise_no_false_alarm() {
    let hashed = r#"{"name":"a","hashedPassword":"JDJhJDA0JGFiYw=="}"#;
    let requests = [
        post("/v3/watch", r#"{"create_request":{"key":"YQ==","watch_id":-1}}"#),
        post("/v3/auth/user/add", hashed),
        post("/v3/auth/user/changepw", hashed),
        post("/v3/maintenance/hashkv", r#"{"revision":-1}"#),
        post("/v3/kv/put", PUT),
    ];

    let mut at_secs = 3..;
    let requests = requests.map(|request| (at_secs.next().unwrap(), MEMBER, request));
    for response in responses(IDLE, requests) {
        assert!(response.contains("200 OK"), "{response}");
    }
}

#[test]
fn paused_member_does_not_answer_pings() {
    let settings = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let ping = [&settings[..], b"\0\0\x08\x06\0\0\0\0\0pingpong"].concat();
    let pause = post("/fault", r#"{"fault":"pause","target":"m0","for_ms":60000}"#);

    let [running, _, paused] = responses(
        IDLE,
        [(3, MEMBER, ping.clone()), (4, Destination::Control, pause), (5, MEMBER, ping)],
    );

    assert!(running.contains("pingpong"), "{running:?}");
    assert_eq!(paused, "");
}

#[test]
fn incident_holds_until_it_is_healed_long_after_its_plan() {
    let plan = include_str!("../../../sim/incidents/no-leader-partition.toml");

    let [held, _, healed] = responses(
        Kind::Plan(plan.into()),
        [
            (630, MEMBER, post("/v3/kv/put", PUT)),
            (640, Destination::Control, post("/heal", "")),
            (655, MEMBER, post("/v3/kv/put", PUT)),
        ],
    );

    assert!(held.contains("etcdserver: no leader"), "{held}");
    assert!(healed.contains("200 OK"), "{healed}");
}

#[test]
fn control_port_rejects_browsers_and_impossible_faults() {
    let heal = |header: &str| format!("POST /heal HTTP/1.1\r\n{header}\r\n\r\n").into();
    let kill = post("/fault", r#"{"fault":"kill","target":"m9","down_ms":1}"#);
    let reversed = r#"{"fault":"slow-fsync","target":"m0","from_ms":9,"to_ms":1,"for_ms":1}"#;
    let requests =
        [heal("Origin: null"), heal("Host: rebound.example:2378"), kill, post("/fault", reversed)];

    let responses = responses(IDLE, requests.map(|request| (3, Destination::Control, request)));

    let statuses = responses.map(|response| response[9..12].to_string());
    assert_eq!(statuses, ["403", "403", "400", "400"]);
}

/// Every ten seconds, sends a burst of puts and a compaction, each on a new connection. Every ten
/// minutes, kills the leader.
#[derive(Default)]
struct LongRun {
    hours: usize,
    bursts: u64,
    /// The connections of the latest burst.
    open: Range<ConnectionId>,
    /// The newest revision in a response.
    revision: u64,
    /// For each hour, the fewest bytes that the simulation had on the heap. A leak raises these,
    /// whereas the peaks depend on when the members reclaim their files.
    least_bytes: Vec<i64>,
}

impl LongRun {
    fn burst(&mut self) -> Vec<Input> {
        self.bursts += 1;
        let compaction = format!(r#"{{"revision":{}}}"#, self.revision);
        let mut requests =
            Vec::from_iter((0..20).map(|put| (MEMBER, large_put(self.bursts * 20 + put))));
        requests.push((MEMBER, post("/v3/kv/compaction", &compaction)));
        if self.bursts.is_multiple_of(60) {
            let kill = r#"{"fault":"kill","target":"leader","down_ms":3000}"#;
            requests.push((Destination::Control, post("/fault", kill)));
        }

        let resets = self.open.clone().map(|id| Input::Connection(id, Event::Reset));
        let mut inputs = Vec::from_iter(resets);
        self.open = self.open.end..self.open.end + requests.len() as ConnectionId;
        for (id, (destination, bytes)) in self.open.clone().zip(requests) {
            inputs.push(Input::Opened(id, destination));
            inputs.push(Input::Connection(id, Event::Bytes(bytes)));
        }
        inputs
    }
}

impl Outside for LongRun {
    fn exchange(&mut self, now: Duration, outputs: Vec<Output>) -> Vec<Input> {
        for output in outputs {
            if let Output::Connection(_, Event::Bytes(bytes)) = output {
                self.revision = self.revision.max(revision_in(&bytes).unwrap_or(0));
            }
        }
        let hour = (now.as_secs() / 3600) as usize;
        self.least_bytes.resize(hour + 1, i64::MAX);
        self.least_bytes[hour] = self.least_bytes[hour].min(heap::used_bytes());

        if hour == self.hours {
            vec![Input::End(None)]
        } else if now.as_secs() / 10 > self.bursts {
            self.burst()
        } else {
            Vec::new()
        }
    }
}

/// Large random values soon fill the history, and make the members rewrite their data files often.
fn large_put(seed: u64) -> Vec<u8> {
    let mut rng = SimRng::new(seed, "value");
    let base64 = String::from_iter((0..768).map(|_| format!("{:016x}", rng.next())));
    post("/v3/kv/put", &format!(r#"{{"key":"YQ==","value":"{base64}"}}"#))
}

fn revision_in(response: &[u8]) -> Option<u64> {
    let (_, rest) = str::from_utf8(response).ok()?.split_once(r#""revision":""#)?;
    rest.split('"').next()?.parse().ok()
}

#[test]
#[ignore = "simulates three hours"]
fn served_cluster_has_flat_memory() {
    let mut run = LongRun { hours: 3, ..LongRun::default() };

    let (_, remarks) = serve(IDLE, false, &mut run);

    // The history and the flight recordings reach their limits within the first hour.
    assert!(remarks[0].contains("size limit"), "{remarks:?}");
    assert!(run.revision > 20_000, "only {} puts succeeded", run.revision);
    println!("least heap in each hour: {:?}", &run.least_bytes[..run.hours]);
    let growth = run.least_bytes[2] - run.least_bytes[1];
    assert!(growth < 256 << 10, "the heap grew by {growth} bytes in an hour");
}
