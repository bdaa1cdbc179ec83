//! Measures the backup download time from one member, for a local and a remote client.
//!
//! etcd's snapshot is larger for the same keys, so compare sizes as well as times. Both servers
//! compute its SHA-256 hash, which is a large part of the work on a CPU without SHA instructions.

use super::meter;
use crate::client::{connect, requests};
use crate::publish::results::{Metric, Recorder};
use crate::report::millis;
use anyhow::Result;
use harness::Cluster;
use harness::forwarder::Forwarder;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

const KEYS: u64 = 25_000;
const KEYS_PER_TXN: u64 = 10;
const VALUE_BYTES: usize = 4096;
/// Row labels and round-trip times. The local client needs no forwarder.
const CLIENTS: [(&str, Option<Duration>); 2] =
    [("Local client", None), ("Remote client (2 ms RTT)", Some(Duration::from_millis(2)))];
const CHUNK_BYTES: usize = 256 << 10;

/// Fills the member, and records one backup by each client.
pub(crate) async fn measure(cluster: &Cluster, recorder: &mut Recorder<'_>) -> Result<()> {
    let member = &cluster.members[0].client_url;
    requests::fill(cluster, KEYS, VALUE_BYTES, KEYS_PER_TXN).await?;

    // The warm-up, which also lets the member finish writing.
    requests::receive_backup(connect(member).await?).await?;

    for (row, round_trip) in CLIENTS {
        let (url, _forwarder) = route(member, round_trip)?;
        let work = async { requests::receive_backup(connect(&url).await?).await };
        let (bytes, mut figures) = meter::during(cluster, work).await?;

        let bare = bare_tcp(bytes, round_trip).await?;
        figures.insert(Metric::BareTcp, millis(bare));
        figures.insert(Metric::Size, bytes as f64 / 1e6);
        recorder.add(row, figures);
    }
    Ok(())
}

/// A URL that reaches `target` with this round trip, as long as the forwarder lives.
fn route(target: &str, round_trip: Option<Duration>) -> Result<(String, Option<Forwarder>)> {
    let Some(round_trip) = round_trip else { return Ok((target.to_string(), None)) };
    let forwarder = Forwarder::start(target, round_trip)?;
    Ok((forwarder.url.clone(), Some(forwarder)))
}

/// Times a raw TCP transfer of `bytes`. A backup time close to this is limited by the network path.
async fn bare_tcp(bytes: usize, round_trip: Option<Duration>) -> Result<Duration> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let (url, _forwarder) = route(&format!("http://{}", listener.local_addr()?), round_trip)?;
    let mut receiver = TcpStream::connect(url.trim_start_matches("http://")).await?;
    let (mut sender, _) = listener.accept().await?;
    sender.set_nodelay(true)?;

    let chunks = bytes.div_ceil(CHUNK_BYTES);
    let send = async {
        let chunk = vec![1; CHUNK_BYTES];
        for _ in 0..chunks {
            sender.write_all(&chunk).await?;
        }
        anyhow::Ok(())
    };
    let receive = async {
        let mut chunk = vec![0; CHUNK_BYTES];
        for _ in 0..chunks {
            receiver.read_exact(&mut chunk).await?;
        }
        anyhow::Ok(())
    };

    let begin = Instant::now();
    futures::try_join!(send, receive)?;
    Ok(begin.elapsed())
}
