//! Measures write downtime after a leader failure.

use super::calls::{KEYS, KEYS_PER_TXN, VALUE_BYTES};
use crate::client::{connect_all, find_leader, kv, requests};
use crate::publish::results::{Metric, Recorder};
use crate::report::millis;
use anyhow::{Result, bail};
use bytes::Bytes;
use harness::Cluster;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tonic::transport::Channel;

/// Wait one election timeout after startup, when members still have pending work and elections
/// behave differently.
const AFTER_START: Duration = Duration::from_secs(1);
/// Each of the other members gets a put this often.
const PUT_INTERVAL: Duration = Duration::from_millis(10);
/// How long an election or a restart may take.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How a leader is lost.
#[derive(Clone, Copy)]
enum Loss {
    /// The process ends, so its machine refuses connections.
    Killed,
    /// The process is suspended, which mimics a machine failure.
    Frozen,
}

/// Preloads the cluster, then injects each kind of leader failure.
pub(crate) async fn measure(cluster: &mut Cluster, recorder: &mut Recorder<'_>) -> Result<()> {
    requests::fill(cluster, KEYS, VALUE_BYTES, KEYS_PER_TXN).await?;
    tokio::time::sleep(AFTER_START).await;

    let leader = find_leader(cluster).await?;
    let pause = lose_leader(cluster, leader, Loss::Killed).await?;
    recorder.add("Leader killed", [(Metric::Time, millis(pause))].into());

    cluster.spawn(leader)?;
    cluster.wait_ready(leader, TIMEOUT)?;
    tokio::time::sleep(AFTER_START).await;

    let leader = find_leader(cluster).await?;
    let pause = lose_leader(cluster, leader, Loss::Frozen).await?;
    recorder.add("Leader frozen", [(Metric::Time, millis(pause))].into());
    Ok(())
}

/// Kills or freezes the leader, and measures the write downtime.
async fn lose_leader(cluster: &mut Cluster, leader: usize, loss: Loss) -> Result<Duration> {
    let mut followers = cluster.endpoints();
    followers.remove(leader);
    let channels = connect_all(&followers, followers.len()).await?;

    // `kill` waits for the process to exit, which is part of the downtime.
    let begin = Instant::now();
    match loss {
        Loss::Killed => cluster.kill(leader)?,
        Loss::Frozen => cluster.freeze(leader)?,
    }
    Ok(first_successful_put(&channels).await? - begin)
}

/// Returns the time at which a put first succeeds.
///
/// Sends puts concurrently, because one forwarded to the failed leader can hang.
async fn first_successful_put(channels: &[Channel]) -> Result<Instant> {
    let begin = Instant::now();
    let (sender, mut successes) = mpsc::channel(1);
    let mut number = 0;

    while begin.elapsed() < TIMEOUT {
        for channel in channels {
            tokio::spawn(put(channel.clone(), number, sender.clone()));
            number += 1;
        }

        if let Ok(Some(end)) = tokio::time::timeout(PUT_INTERVAL, successes.recv()).await {
            return Ok(end);
        }
    }
    bail!("no put has succeeded within {TIMEOUT:?}")
}

async fn put(channel: Channel, number: u64, successes: mpsc::Sender<Instant>) {
    let put = requests::put(format!("/failover/{number}").into(), Bytes::new());
    if kv(&channel).put(put).await.is_ok() {
        let _another_was_first = successes.try_send(Instant::now());
    }
}
