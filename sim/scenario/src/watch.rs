//! Watch streams.

use crate::client::{Client, Error, prefix_range, revision, text};
use crate::time::{millis, sleep, timeout};
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use detcd_proto::mvccpb::event::EventType;
use detcd_proto::{mvccpb, to_status};
use sim_cluster::caller::WatchStream;
use sim_plan::script::DURATION_MAX;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tonic::{Code, Status};

/// The delay before a failover client replaces a broken stream.
const RECONNECT_PAUSE: Duration = millis(100);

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
        let (mut caller, member) = self.stream_caller().await?;
        let stream = WatchStream::open(&mut caller, member, /* is_slow */ false);
        let (commands, outgoing) = unbounded_channel();
        let (incoming, responses) = unbounded_channel();

        let machine = self.machine.clone();
        let reader = Reader { stream: Some(stream), outgoing, incoming };
        self.cluster.spawn_background(async move { machine.run(reader.run()).await });

        let events = VecDeque::new();
        let resume = self.fails_over().then(|| (self.clone(), request.clone()));
        let mut watch = Watch { commands, responses, events, timeout: self.timeout, resume };
        watch.send(RequestUnion::CreateRequest(request));
        check_not_canceled(&watch.next_response().await?)?;
        Ok(watch)
    }
}

/// An open watch stream, which closes when dropped.
///
/// If its client [fails over](crate::Cluster::failover_client), [`next`](Self::next) and
/// [`progress`](Self::progress) replace a broken stream, and resume the first watcher after its
/// last event. Other streams do not reconnect.
///
/// Responses are buffered in the background, and the checkers verify all of them, including those
/// that the script never reads. To model a slow consumer, call
/// [`stop_reading`](Self::stop_reading).
///
/// # Errors
/// Reading fails when the stream has ended, or after the client's timeout.
pub struct Watch {
    commands: UnboundedSender<Command>,
    responses: UnboundedReceiver<Result<WatchResponse, Status>>,
    /// Events that were taken from `responses`, but not yet returned.
    events: VecDeque<Event>,
    timeout: Duration,
    /// For a client that fails over: that client, and the request that resumes the watcher.
    resume: Option<(Client, WatchCreateRequest)>,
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
    /// available from [`next`](Self::next). It arrives once all watchers have caught up.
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
                match response {
                    Some(it) if it.watch_id == -1 => return Ok(revision(it.header)),
                    Some(_) => {}
                    None => self.send(RequestUnion::ProgressRequest(Default::default())),
                }
            }
        };
        timeout(limit, notification).await.ok_or_else(Error::timeout)?
    }

    /// The next raw response, with its fragments joined.
    ///
    /// # Panics
    /// If [`next`](Self::next) has not yet returned all events of the previous responses.
    #[track_caller]
    pub fn next_response(&mut self) -> impl Future<Output = Result<WatchResponse, Error>> {
        assert!(self.events.is_empty(), "`next_response` would skip {:?}", self.events);
        self.receive()
    }

    /// Waits for the next response, and advances the revision at which a failover resumes.
    async fn receive(&mut self) -> Result<WatchResponse, Error> {
        let response = match timeout(self.timeout, self.responses.recv()).await {
            Some(Some(response)) => response?,
            Some(None) => return Err(Status::unavailable("the watch stream is closed").into()),
            None => return Err(Error::timeout()),
        };

        // The revision of a create response is not a safe resume point if past events are due.
        if let Some((_, request)) = &mut self.resume
            && !response.canceled
            && (!response.created || request.start_revision == 0)
        {
            let last = response.events.last().and_then(|event| event.kv.as_ref());
            let seen = last.map_or_else(|| revision(response.header), |kv| kv.mod_revision);
            request.start_revision = request.start_revision.max(seen + 1);
        }
        Ok(response)
    }

    /// Sends a raw request, for example to add a second watcher to the stream.
    pub fn send(&self, request: RequestUnion) {
        self.command(Command::Send(request));
    }

    /// Stops reading the stream but keeps it open, like a client that is stuck. Once the stream's
    /// HTTP/2 window of 64 KiB is full, the member cannot send any more events. Responses that
    /// were read earlier remain available from [`next`](Self::next).
    pub fn stop_reading(&self) {
        self.command(Command::StopReading);
    }

    /// Reverses [`stop_reading`](Self::stop_reading).
    pub fn resume_reading(&self) {
        self.command(Command::ResumeReading);
    }

    fn command(&self, command: Command) {
        // If the stream has ended, the next read reports it.
        let _closed = self.commands.send(command);
    }

    /// Reads one response, and moves its events to `self.events`. Returns `None` if it has replaced
    /// a broken stream instead.
    async fn buffer_response(&mut self) -> Result<Option<WatchResponse>, Error> {
        let mut response = match self.receive().await {
            Ok(response) => response,
            Err(error) => return self.reconnect(error).await.map(|()| None),
        };
        check_not_canceled(&response)?;
        self.events.extend(response.events.drain(..).map(Event::from));
        Ok(Some(response))
    }

    /// Replaces the stream that has ended with `error`, or returns the error if that cannot help.
    async fn reconnect(&mut self, mut error: Error) -> Result<(), Error> {
        // As in etcd's client, a watcher that requires a leader reports the lack of one.
        while let Some((client, request)) = &self.resume
            && matches!(error.code, Code::Unavailable | Code::Unknown | Code::Internal)
            && error != "etcdserver: no leader"
        {
            sleep(RECONNECT_PAUSE).await;
            match client.watch_with(request.clone()).await {
                Ok(watch) => {
                    *self = Watch { events: std::mem::take(&mut self.events), ..watch };
                    return Ok(());
                }
                Err(next) => error = next,
            }
        }
        Err(error)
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

/// An instruction from a [`Watch`] to its [`Reader`].
enum Command {
    Send(RequestUnion),
    StopReading,
    ResumeReading,
}

/// Reads a stream continuously, so that the checkers see when each response arrived.
struct Reader {
    /// `None` only while the reader is being dropped.
    stream: Option<WatchStream>,
    outgoing: UnboundedReceiver<Command>,
    incoming: UnboundedSender<Result<WatchResponse, Status>>,
}

impl Reader {
    async fn run(mut self) {
        let stream = self.stream.as_mut().expect("only `drop` takes the stream");
        let mut is_reading = true;
        loop {
            tokio::select! {
                biased;
                command = self.outgoing.recv() => match command {
                    Some(Command::Send(request)) => stream.send(request),
                    Some(Command::StopReading) => {
                        stream.trace("->", "Watch: the client stops reading");
                        stream.mark_slow();
                        is_reading = false;
                    }
                    Some(Command::ResumeReading) => {
                        stream.trace("->", "Watch: the client resumes reading");
                        is_reading = true;
                    }
                    None => return,
                },
                response = stream.next(DURATION_MAX), if is_reading => match response {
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
