//! Creates random watches with random options on both servers, over the same history.

use super::server::{Response, Server, Servers};
use super::watch_stream::{self, WatchStream};
use detcd_proto::etcdserverpb as pb;
use kv_model::calls::Request;
use kv_model::generator::Generator;
use pb::maintenance_client::MaintenanceClient;
use pb::watch_request::RequestUnion;
use sim_machine::random::SimRng;
use tonic::Code;

const STREAMS_PER_ROUND: usize = 8;
const WATCHES_PER_STREAM: usize = 6;
/// Each stream has a watch that is never canceled. Unlike etcd 3.4, detcd does not answer a
/// progress request on a stream that has no watches left.
const PERMANENT_WATCH_ID: i64 = 100;
/// The number of requests, mostly writes, before and after the watches of a round are created.
const WRITES: usize = 70;
/// The index of the write that may be replaced by a compaction.
const COMPACTING_WRITE: usize = 7;

/// Runs watch rounds until one differs, and returns the number of differences.
pub(super) async fn compare(seed: u64, round_count: u64, servers: &Servers) -> usize {
    let mut rounds = Rounds::new(seed, servers).await;

    let mut differences = 0;
    let mut done = 0;
    while done < round_count && differences == 0 {
        differences = rounds.run(done).await;
        done += 1;
    }

    let events = rounds.event_count;
    println!("watch: {done} rounds, {events} events on each side, {differences} differences");
    differences
}

/// State carried between rounds.
struct Rounds<'a> {
    servers: &'a Servers,
    generator: Generator,
    rng: SimRng,
    etcd_keeps_tombstones: bool,
    /// The revision of the test's last compaction.
    compacted: Option<i64>,
    event_count: usize,
}

impl<'a> Rounds<'a> {
    async fn new(seed: u64, servers: &'a Servers) -> Rounds<'a> {
        let mut rounds = Rounds {
            etcd_keeps_tombstones: keeps_tombstones(&servers.etcd).await,
            servers,
            generator: Generator::with_edge_cases(seed ^ 0x77),
            rng: SimRng::new(seed, "watches"),
            compacted: None,
            event_count: 0,
        };

        // With an older etcd, the test must know the compacted revision from the start.
        if !rounds.etcd_keeps_tombstones {
            rounds.write_history().await;
            let revision = rounds.generator.revision;
            rounds.compact(revision).await;
            rounds.compacted = Some(revision);
        }
        rounds
    }

    /// Returns the number of streams that differ.
    async fn run(&mut self, round: u64) -> usize {
        // The watches first replay historical events.
        self.write_history().await;
        let creations: Vec<_> = (0..STREAMS_PER_ROUND).map(|_| self.create_requests()).collect();
        let mut etcd_streams = open_all(&self.servers.etcd, &creations).await;
        let mut detcd_streams = open_all(&self.servers.detcd, &creations).await;
        drain_all(&mut etcd_streams).await;
        drain_all(&mut detcd_streams).await;

        // They then receive live events.
        self.write_history().await;
        drain_all(&mut etcd_streams).await;
        drain_all(&mut detcd_streams).await;

        let ending = ending_requests(&mut self.rng);
        for streams in [&mut etcd_streams, &mut detcd_streams] {
            for stream in streams.iter() {
                stream.send(&ending);
            }
            drain_all(streams).await;
        }

        let mut differences = 0;
        for (index, creation) in creations.iter().enumerate() {
            let etcd = etcd_streams[index].received.clone().without_intended_differences();
            let detcd = detcd_streams[index].received.clone().without_intended_differences();
            self.event_count += etcd.event_count();

            if etcd != detcd {
                differences += 1;
                println!("round {round}: a stream with {creation:?}, then {ending:?}");
                watch_stream::print_difference(&etcd, &detcd);
            }
        }
        differences
    }

    /// Writes a part of the history on both servers, and sometimes compacts it.
    async fn write_history(&mut self) {
        for number in 0..WRITES {
            if number == COMPACTING_WRITE && self.rng.chance(300) {
                self.compact(self.generator.revision - 20).await;
                continue;
            }

            let call = self.generator.kv_request();
            let response = self.send_to_both(&call).await;
            self.generator.revision = self.generator.revision.max(response.revision);
        }
    }

    async fn compact(&mut self, revision: i64) {
        let call = Request::Compact(pb::CompactionRequest { revision, physical: true });
        if self.send_to_both(&call).await.code == Code::Ok {
            self.compacted = Some(revision);
        }
    }

    async fn send_to_both(&self, call: &Request) -> Response {
        let (etcd, detcd) = self.servers.send(call).await;
        assert_eq!(etcd, detcd, "the histories must agree before watches can: {call:?}");
        etcd
    }

    /// The requests that create the watches of one stream.
    fn create_requests(&mut self) -> Vec<pb::WatchRequest> {
        let permanent = pb::WatchCreateRequest {
            key: "a".into(),
            watch_id: PERMANENT_WATCH_ID,
            ..Default::default()
        };
        let mut requests = vec![watch_request(RequestUnion::CreateRequest(permanent))];

        for _ in 0..WATCHES_PER_STREAM {
            let RequestUnion::CreateRequest(mut create) = self.generator.watch_request(true) else {
                unreachable!("the first request of a stream creates a watcher");
            };
            // etcd's releases differ on a negative revision, and on a progress request while a
            // watch still waits for its first revision.
            create.start_revision = create.start_revision.clamp(0, self.generator.revision + 8);

            // All etcd releases agree when the watch starts just after the compacted revision.
            if !self.etcd_keeps_tombstones && Some(create.start_revision) == self.compacted {
                create.start_revision += 1;
            }
            requests.push(watch_request(RequestUnion::CreateRequest(create)));
        }
        requests
    }
}

/// Whether this etcd keeps a delete at the compacted revision for a watch that starts there, as
/// detcd does. Releases before 3.4.34 and 3.5.16 lose it (etcd issue 18089).
async fn keeps_tombstones(etcd: &Server) -> bool {
    let mut client = MaintenanceClient::new(etcd.channel.clone());
    let status = client.status(pb::StatusRequest::default()).await.unwrap();
    let version = status.into_inner().version;

    let parts: Vec<u64> = version.split('.').map(|part| part.parse().unwrap_or(0)).collect();
    match parts[..] {
        [3, 4, patch] => patch >= 34,
        [3, 5, patch] => patch >= 16,
        _ => true,
    }
}

/// Generates a progress request and cancel requests for watches that may not exist.
fn ending_requests(rng: &mut SimRng) -> Vec<pb::WatchRequest> {
    let mut requests = vec![watch_request(RequestUnion::ProgressRequest(Default::default()))];
    for _ in 0..rng.below(4) {
        let cancel = pb::WatchCancelRequest { watch_id: rng.below(10) as i64 };
        requests.push(watch_request(RequestUnion::CancelRequest(cancel)));
    }
    requests
}

fn watch_request(union: RequestUnion) -> pb::WatchRequest {
    pb::WatchRequest { request_union: Some(union) }
}

/// Opens a stream for each list of requests.
async fn open_all(server: &Server, creations: &[Vec<pb::WatchRequest>]) -> Vec<WatchStream> {
    let mut streams = Vec::new();
    for requests in creations {
        streams.push(WatchStream::open(server, requests).await);
    }
    streams
}

async fn drain_all(streams: &mut [WatchStream]) {
    futures::future::join_all(streams.iter_mut().map(WatchStream::drain)).await;
}
