//! Watch streams.

use crate::client::{Client, Error, prefix_range, revision, text};
use crate::time::timeout;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use detcd_proto::mvccpb::event::EventType;
use detcd_proto::{mvccpb, to_status};
use sim_cluster::caller::WatchStream;
use sim_plan::script::DURATION_MAX;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tonic::Status;

/// A change to a watched key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The key that changed.
    pub key: String,
    /// The new value, or `None` if the key was deleted.
    pub value: Option<String>,
    /// The revision of the change.
    pub revision: i64,
}

impl From<mvccpb::Event> for Event {
    fn from(event: mvccpb::Event) -> Event {
        let is_put = event.r#type() == EventType::Put;
        let kv = event.kv.expect("an event should have a key");
        let value = is_put.then(|| text(&kv.value));
        Event { key: text(&kv.key), value, revision: kv.mod_revision }
    }
}

/// # Watches
impl Client {
    /// Watches all keys with a prefix, starting after the member's current revision.
    pub async fn watch(&self, prefix: impl AsRef<[u8]>) -> Result<Watch, Error> {
        self.watch_from(prefix, 0).await
    }

    /// Watches all keys with a prefix, starting at `start_revision`.
    pub async fn watch_from(
        &self,
        prefix: impl AsRef<[u8]>,
        start_revision: i64,
    ) -> Result<Watch, Error> {
        let (key, range_end) = prefix_range(prefix);
        let request = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        self.watch_with(request).await
    }

    /// Opens a stream with one watcher, and waits until the member has created it.
    pub async fn watch_with(&self, request: WatchCreateRequest) -> Result<Watch, Error> {
        let mut caller = self.stream_caller().await?;
        let stream = WatchStream::open(&mut caller, self.member, /* is_slow */ false);
        let (requests, outgoing) = unbounded_channel();
        let (incoming, responses) = unbounded_channel();

        let cluster = self.cluster.clone();
        let reader = Reader { stream: Some(stream), outgoing, incoming };
        self.cluster.spawn_background(async move { cluster.on_client_node(reader.run()).await });

        let events = VecDeque::new();
        let mut watch = Watch { requests, responses, events, timeout: self.timeout };
        watch.send(RequestUnion::CreateRequest(request));
        check_not_canceled(&watch.next_response().await?)?;
        Ok(watch)
    }
}

/// An open watch stream, which closes when dropped and does not reconnect.
///
/// Responses are buffered in the background, and the checkers verify all of them, including those
/// that the script never reads.
///
/// # Errors
/// Reading fails when the stream has ended, or after the client's timeout.
pub struct Watch {
    requests: UnboundedSender<RequestUnion>,
    responses: UnboundedReceiver<Result<WatchResponse, Status>>,
    /// Events that were taken from `responses`, but not yet returned.
    events: VecDeque<Event>,
    timeout: Duration,
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Watch")
    }
}

impl Watch {
    /// The next event. A watcher that the member canceled, as after a compaction, is an error.
    pub async fn next(&mut self) -> Result<Event, Error> {
        let limit = self.timeout;
        let event = async {
            loop {
                if let Some(event) = self.events.pop_front() {
                    return Ok(event);
                }
                self.buffer_response().await?;
            }
        };
        timeout(limit, event).await.ok_or_else(Error::timeout)?
    }

    /// Requests a progress notification, and returns its revision. Events that precede it remain
    /// available from [`next`](Self::next). As in etcd, a lagging watcher gets no notification.
    pub async fn progress(&mut self) -> Result<i64, Error> {
        // Skip notifications that answer earlier requests.
        while !self.responses.is_empty() {
            self.buffer_response().await?;
        }

        self.send(RequestUnion::ProgressRequest(Default::default()));
        let limit = self.timeout;
        let notification = async {
            loop {
                let response = self.buffer_response().await?;
                if response.watch_id == -1 {
                    return Ok(revision(response.header));
                }
            }
        };
        timeout(limit, notification).await.ok_or_else(Error::timeout)?
    }

    /// The next raw response, with its fragments joined.
    ///
    /// # Panics
    /// If [`next`](Self::next) has not yet returned all events of the previous responses.
    pub async fn next_response(&mut self) -> Result<WatchResponse, Error> {
        assert!(self.events.is_empty(), "`next_response` would skip {:?}", self.events);
        self.receive().await
    }

    async fn receive(&mut self) -> Result<WatchResponse, Error> {
        let received = timeout(self.timeout, self.responses.recv()).await;
        match received.ok_or_else(Error::timeout)? {
            Some(response) => Ok(response?),
            None => Err(Status::unavailable("the watch stream is closed").into()),
        }
    }

    /// Sends a raw request, for example to add a second watcher to the stream.
    pub fn send(&self, request: RequestUnion) {
        // If the stream has ended, the next read reports it.
        let _closed = self.requests.send(request);
    }

    /// Reads one response, and moves its events to `self.events`.
    async fn buffer_response(&mut self) -> Result<WatchResponse, Error> {
        let mut response = self.receive().await?;
        check_not_canceled(&response)?;
        self.events.extend(response.events.drain(..).map(Event::from));
        Ok(response)
    }
}

fn check_not_canceled(response: &WatchResponse) -> Result<(), Error> {
    if response.compact_revision > 0 {
        return Err(to_status(detcd_proto::Error::Compacted).into());
    }
    if response.canceled {
        return Err(Status::cancelled(&response.cancel_reason).into());
    }
    Ok(())
}

/// Reads a stream continuously, so that the checkers see when each response arrived.
struct Reader {
    /// `None` only while the reader is being dropped.
    stream: Option<WatchStream>,
    outgoing: UnboundedReceiver<RequestUnion>,
    incoming: UnboundedSender<Result<WatchResponse, Status>>,
}

impl Reader {
    async fn run(mut self) {
        let stream = self.stream.as_mut().expect("only `drop` takes the stream");
        loop {
            tokio::select! {
                biased;
                request = self.outgoing.recv() => match request {
                    Some(request) => stream.send(request),
                    None => return,
                },
                response = stream.next(DURATION_MAX) => match response {
                    Some(response) => drop(self.incoming.send(Ok(response))),
                    None => break,
                },
            }
        }

        if let Some(status) = stream.status() {
            drop(self.incoming.send(Err(status)));
        }
    }
}

impl Drop for Reader {
    /// Adds the stream to the history, even if the reader's task was canceled.
    fn drop(&mut self) {
        let is_run_over = madsim::runtime::Handle::try_current().is_err();
        if let Some(stream) = self.stream.take()
            && !is_run_over
            && !std::thread::panicking()
        {
            stream.close();
        }
    }
}
