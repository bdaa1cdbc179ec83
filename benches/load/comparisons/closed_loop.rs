//! A fixed number of calls. Each client sends its next one when the last has returned.

use crate::client::{Tickets, connect_all, key, kv, requests, value};
use crate::report::{Sample, Summary};
use anyhow::{Result, ensure};
use detcd_proto::etcdserverpb::lease_client::LeaseClient;
use std::sync::Arc;
use std::time::Instant;
use tokio::task::JoinSet;
use tonic::transport::Channel;

const FILL_CONNECTIONS: usize = 50;

/// What the clients do over and over.
#[derive(Clone, Copy)]
pub(super) enum Call {
    /// Each put writes the next key.
    Put {
        value_bytes: usize,
    },
    LeaseGrant,
}

/// Makes `total` calls. The clients are spread over the connections.
pub(super) async fn run(channels: &[Channel], clients: usize, call: Call, total: u64) -> Summary {
    let begin = Instant::now();
    let tickets = Arc::new(Tickets::new(total, None));
    let mut tasks = JoinSet::new();
    for channel in channels.iter().cycle().take(clients) {
        tasks.spawn(run_client(channel.clone(), call, tickets.clone()));
    }

    let calls: Sample = tasks.join_all().await.into_iter().collect();
    calls.summarize(begin.elapsed())
}

/// Writes the keys numbered `0..keys`, with one put each. It is an error if a put fails.
pub(super) async fn fill(url: &str, clients: usize, keys: u64, value_bytes: usize) -> Result<()> {
    let channels = connect_all(&[url.to_string()], FILL_CONNECTIONS).await?;
    let puts = run(&channels, clients, Call::Put { value_bytes }, keys).await;

    println!("  fill: {puts}");
    ensure!(puts.errors.is_empty(), "the fill is incomplete");
    Ok(())
}

async fn run_client(channel: Channel, call: Call, tickets: Arc<Tickets>) -> Sample {
    let mut kv = kv(&channel);
    let mut leases = LeaseClient::new(channel);

    let mut sample = Sample::default();
    while let Some((number, begin)) = tickets.take().await {
        let outcome = match call {
            Call::Put { value_bytes } => {
                kv.put(requests::put(key(number), value(value_bytes))).await.map(drop)
            }
            Call::LeaseGrant => leases.lease_grant(requests::LEASE_GRANT).await.map(drop),
        };
        sample.add(begin, outcome);
    }
    sample
}
