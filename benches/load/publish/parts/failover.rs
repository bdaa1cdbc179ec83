//! The pause of writes when the leader of an idle cluster is lost.

use crate::client::{connect_all, find_leader, kv, requests};
use crate::publish::results::{Metric, Recorder};
use crate::report::millis;
use anyhow::{Result, bail};
use bytes::Bytes;
use harness::Cluster;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tonic::transport::Channel;

/// Each of the other members gets a put this often.
const PUT_INTERVAL: Duration = Duration::from_millis(10);
/// How long an election or a restart may take.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How a leader is lost.
#[derive(Clone, Copy)]
enum Loss {
    /// The process ends, so its machine refuses connections.
    Killed,
    /// The process stands still, as if its machine were gone.
    Frozen,
}

/// Loses the leader once in each way.
pub(crate) async fn measure(cluster: &mut Cluster, recorder: &mut Recorder<'_>) -> Result<()> {
    for (loss, row) in [(Loss::Killed, "Leader killed"), (Loss::Frozen, "Leader frozen")] {
        // Elections differ just after a start, so let one election timeout pass.
        tokio::time::sleep(Duration::from_secs(1)).await;

        let pause = lose_leader(cluster, loss).await?;
        recorder.add(row, [(Metric::Time, millis(pause))].into());
    }
    Ok(())
}

/// Takes the leader away, times the pause, and brings the member back.
async fn lose_leader(cluster: &mut Cluster, loss: Loss) -> Result<Duration> {
    let leader = find_leader(cluster).await?;
    let mut followers = cluster.endpoints();
    followers.remove(leader);
    let channels = connect_all(&followers, followers.len()).await?;

    match loss {
        Loss::Killed => cluster.kill(leader)?,
        Loss::Frozen => cluster.freeze(leader)?,
    }
    let pause = time_until_put_succeeds(&channels).await?;

    cluster.kill(leader)?;
    cluster.spawn(leader)?;
    cluster.wait_ready(leader, TIMEOUT)?;
    Ok(pause)
}

/// A put that was forwarded to the lost leader can hang, so none waits for an earlier one.
async fn time_until_put_succeeds(channels: &[Channel]) -> Result<Duration> {
    let begin = Instant::now();
    let (sender, mut successes) = mpsc::channel(1);
    let mut number = 0;

    while begin.elapsed() < TIMEOUT {
        for channel in channels {
            tokio::spawn(put(channel.clone(), number, sender.clone()));
            number += 1;
        }

        if let Ok(Some(end)) = tokio::time::timeout(PUT_INTERVAL, successes.recv()).await {
            return Ok(end - begin);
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
