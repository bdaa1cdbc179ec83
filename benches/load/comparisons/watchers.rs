//! Many watchers of one prefix, and the time from each put to its event at each of them.

use crate::client::{Stamps, Tickets, connect, kv, requests};
use crate::report::{Sample, Summary};
use anyhow::{Context, Result, ensure};
use detcd_proto::etcdserverpb as pb;
use futures::channel::mpsc;
use pb::watch_client::WatchClient;
use std::sync::Arc;
use std::time::Instant;
use tokio::task::JoinSet;
use tonic::Streaming;
use tonic::transport::Channel;

/// The prefix that all watchers watch, and the first key after it.
const PREFIX: &str = "/watched/";
const PREFIX_END: &str = "/watched0";
const KEYS: u64 = 1000;
const VALUE_BYTES: usize = 256;
/// The most puts in flight.
const WRITERS: usize = 50;

/// Each connection has one stream of watchers. The puts have a connection of their own.
pub(super) struct Watchers {
    pub(super) per_stream: u64,
    pub(super) puts: u64,
    /// Without a rate, the puts go as fast as the cluster takes them.
    pub(super) puts_per_second: Option<u64>,
}

impl Watchers {
    /// Puts through `url`, and waits for all events. An event at one watcher counts as one call.
    pub(super) async fn run(&self, channels: &[Channel], url: &str) -> Result<Summary> {
        let stamps = Stamps::start();
        let mut readers = JoinSet::new();
        for channel in channels {
            let stream = WatchStream::open(channel, self.per_stream).await?;
            readers.spawn(stream.receive(self.puts * self.per_stream, stamps));
        }

        let channel = connect(url).await?;
        let tickets = Arc::new(Tickets::new(self.puts, self.puts_per_second));
        let begin = Instant::now();
        let mut writers = JoinSet::new();
        for _ in 0..WRITERS {
            writers.spawn(write(channel.clone(), tickets.clone(), stamps));
        }
        for outcome in writers.join_all().await {
            outcome?;
        }

        let events: Result<Sample> = readers.join_all().await.into_iter().collect();
        Ok(events?.summarize(begin.elapsed()))
    }
}

async fn write(channel: Channel, tickets: Arc<Tickets>, stamps: Stamps) -> Result<()> {
    let mut client = kv(&channel);
    while let Some((number, _)) = tickets.take().await {
        let key = format!("{PREFIX}{:06}", number % KEYS);
        let value = stamps.value(Instant::now(), VALUE_BYTES);
        client.put(requests::put(key.into(), value)).await?;
    }
    Ok(())
}

struct WatchStream {
    /// The stream ends when this is dropped.
    _requests: mpsc::UnboundedSender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
}

impl WatchStream {
    /// Opens a stream, and waits until all its watchers are created.
    async fn open(channel: &Channel, watchers: u64) -> Result<WatchStream> {
        let (sender, receiver) = mpsc::unbounded();
        for _ in 0..watchers {
            sender.unbounded_send(requests::watch(pb::WatchCreateRequest {
                key: PREFIX.into(),
                range_end: PREFIX_END.into(),
                ..Default::default()
            }))?;
        }

        let mut client = WatchClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
        let mut responses = client.watch(receiver).await?.into_inner();
        for _ in 0..watchers {
            let response = responses.message().await?.context("a watch has ended")?;
            ensure!(response.created && !response.canceled, "a watch was refused: {response:?}");
        }
        Ok(WatchStream { _requests: sender, responses })
    }

    /// Receives `count` events. The latency of each counts from when its put was sent.
    async fn receive(mut self, count: u64, stamps: Stamps) -> Result<Sample> {
        let mut sample = Sample::default();
        while sample.count() < count {
            let response = self.responses.message().await?.context("a watch has ended")?;
            ensure!(!response.canceled, "a watch was canceled: {response:?}");

            for event in response.events {
                sample.add_latency(stamps.age(&event.kv.unwrap_or_default().value)?);
            }
        }
        Ok(sample)
    }
}
