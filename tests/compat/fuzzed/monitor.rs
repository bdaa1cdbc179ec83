//! Watches the members while fuzzed requests are sent: their processes, leader, term and memory,
//! and how long `/version` takes.

use detcd_proto::etcdserverpb as pb;
use pb::maintenance_client::MaintenanceClient;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tonic::transport::Endpoint;

/// The time between two checks of one member.
const PACE: Duration = Duration::from_millis(20);
/// A member that does not respond within this time has stopped.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// The status that all members report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClusterStatus {
    pub(crate) members: Vec<u64>,
    pub(crate) leader: u64,
    pub(crate) term: u64,
}

/// Asks each member for the leader and the term. Fails if they differ.
pub(crate) async fn cluster_status(urls: &[String]) -> Result<ClusterStatus, String> {
    let mut before = ClusterStatus { members: Vec::new(), leader: 0, term: 0 };
    for url in urls {
        let endpoint = Endpoint::from_shared(url.clone()).expect("an address of a member");
        let mut client = MaintenanceClient::new(endpoint.connect_lazy());
        let call = client.status(pb::StatusRequest::default());
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, call).await;
        let status = response.map_err(|_| format!("{url} does not respond"))?;
        let status = status.map_err(|status| format!("{url}: {status}"))?.into_inner();
        before.members.push(status.header.map_or(0, |header| header.member_id));
        if before.leader != 0 && (before.leader, before.term) != (status.leader, status.raft_term) {
            return Err(format!("members disagree: {before:?} and {status:?}"));
        }
        (before.leader, before.term) = (status.leader, status.raft_term);
    }
    Ok(before)
}

/// The hash of all versions up to a revision, with that revision and the compact revision.
pub(crate) type Hash = (u32, i64, i64);

/// Waits until all members have the same hash over all their data.
pub(crate) async fn same_hash(urls: &[String]) -> Result<Hash, String> {
    let begin = Instant::now();
    loop {
        let mut hashes = Vec::new();
        for url in urls {
            let endpoint = Endpoint::from_shared(url.clone()).expect("an address of a member");
            let mut client = MaintenanceClient::new(endpoint.connect_lazy());
            let response = client.hash_kv(pb::HashKvRequest::default()).await;
            let hash = response.map_err(|status| format!("{url}: {status}"))?.into_inner();
            hashes.push((hash.hash, hash.hash_revision, hash.compact_revision));
        }
        if hashes.iter().all(|hash| *hash == hashes[0]) {
            return Ok(hashes[0]);
        }
        // The members may still end leases, one after the other.
        if begin.elapsed() > RESPONSE_TIMEOUT {
            return Err(format!("the members differ: {hashes:?}"));
        }
        tokio::time::sleep(PACE).await;
    }
}

/// Requests `/version` from all members until `stop` is set. Returns the times in microseconds.
pub(crate) fn probe(urls: &[String], stop: &AtomicBool) -> Vec<u64> {
    let mut streams: Vec<Option<TcpStream>> = urls.iter().map(|_| None).collect();
    let mut times = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        for (url, stream) in urls.iter().zip(&mut streams) {
            let begin = Instant::now();
            if ask(url, stream).is_err() {
                *stream = None;
            }
            times.push(begin.elapsed().as_micros() as u64);
        }
        std::thread::sleep(PACE);
    }
    times.sort_unstable();
    times
}

fn ask(url: &str, stream: &mut Option<TcpStream>) -> std::io::Result<()> {
    let address = url.trim_start_matches("http://");
    let stream = match stream {
        Some(stream) => stream,
        None => stream.insert(TcpStream::connect(address)?),
    };
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    write!(stream, "GET /version HTTP/1.1\r\nhost: {address}\r\n\r\n")?;
    let mut response = [0; 4096];
    if stream.read(&mut response)? == 0 {
        Err(std::io::ErrorKind::UnexpectedEof.into())
    } else {
        Ok(())
    }
}
