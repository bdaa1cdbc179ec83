//! Per-connection state: open streams, flow control and the output buffer.

mod invariants;

use super::frame::{self, Code, Frame, NUMBER_MAX, PAYLOAD_BYTES_MAX, Violation};
use super::head::HEAD_BYTES_MAX;
use super::hpack;
use super::window::{Estimator, MEASURING_PING, Window};
use bytes::{Bytes, BytesMut};
use detcd_env::Threshold;
use detcd_env::locks::{Mutex, MutexGuard};
use std::collections::{BTreeMap, VecDeque};
use std::task::{Context, Poll, Waker};

/// The default window size, before any SETTINGS or WINDOW_UPDATE frame.
const DEFAULT_WINDOW: u32 = 65_535;
/// Response data stays queued in its stream while the output buffer exceeds this size, which
/// therefore also roughly limits each socket write. 128 KiB proved too small for a thousand
/// watchers on one connection.
const OUTPUT_DATA_BYTES: Threshold = Threshold::new("session/output-data-bytes", 512 << 10, 256);
/// The socket is not read while the output buffer exceeds this size. Response data alone stays
/// below it (`OUTPUT_DATA_BYTES`), so a slow reader can still cancel its requests.
const OUTPUT_BYTES_MAX: usize = 640 << 10;
/// The minimum capacity of a new output buffer. An idle connection frees its buffer.
const OUTPUT_FIRST_BYTES: usize = 2 << 10;
/// The maximum number of bytes per body read, which keeps the handler's own buffers small.
pub(super) const READ_BYTES_MAX: Threshold = Threshold::new("session/read-bytes-max", 64 << 10, 16);
/// The initial stream window for a throttled client (`Session::throttle`).
const NARROW_WINDOW: u32 = 8 << 10;
/// The size of a gRPC message's length prefix. On a throttled connection, a stream's full window is
/// restored only after its handler has read this much and can reserve memory for the message.
const PREFIX_BYTES: usize = 5;
/// The payload of the ping between the two GOAWAY frames of a graceful shutdown.
const CLOSING_PING: [u8; 8] = *b"closing?";

/// The limits advertised to a client.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// `SETTINGS_MAX_CONCURRENT_STREAMS`. Values of 2^31 or more are not advertised.
    pub streams_max: u32,
    /// The initial receive window of each stream, in bytes.
    pub stream_window: u32,
    /// The initial receive window of the whole connection, in bytes.
    pub connection_window: u32,
    /// The maximum connection window. Stream windows can grow to half this size.
    pub connection_window_max: u32,
}

/// Connection state shared between the driver and the request handlers.
///
/// Invariants:
/// - A stream is in `streams` from its request until its response is written or it is reset.
/// - A stream has `is_queued` set if and only if its ID is in `queue`. It is queued if it has
///   unsent data and its own window is open.
/// - `unread` is the total length of all `received`. Unread data consumes only its stream's window,
///   not the connection's, so a handler that does not read never blocks another.
pub struct Session {
    /// The current limits. `grow_windows` raises the windows.
    settings: Settings,
    /// The configured stream window, even if the session started with a smaller one.
    full_stream_window: u32,
    streams: BTreeMap<u32, Stream>,
    /// The highest accepted stream ID.
    accepted: u32,
    /// Streams up to this ID may have been closed without the client knowing it yet.
    last_abandoned: u32,
    /// No further streams are accepted.
    is_closed: bool,
    /// The connection has closed, ending all streams.
    is_disconnected: bool,
    /// The client is throttled by small stream windows; see `throttle`.
    is_throttled: bool,
    /// `OUTPUT_DATA_BYTES`, or less after `limit_output`.
    output_data_bytes: usize,
    unread: usize,
    window: Window,
    estimator: Estimator,
    /// The remaining send window of the connection, in bytes.
    send_window: i64,
    /// The initial send window of each stream, as set by the client.
    stream_send_window: i64,
    /// The streams with data to send, in round-robin order. Some may have ended since.
    queue: VecDeque<u32>,
    pub(super) output: BytesMut,
    /// The length of the last output that was sent. The next buffer gets this capacity.
    pub(super) last_output_bytes: usize,
    has_sent_headers: bool,
    /// Woken when there is output.
    pub(super) driver: Option<Waker>,
}

struct Stream {
    /// Request body data that the handler has not read yet.
    received: VecDeque<u8>,
    /// The client has sent the whole request.
    is_request_complete: bool,
    /// The number of body bytes still expected, if the client declared a length.
    expected: Option<u64>,
    window: Window,
    /// The number of body bytes that the handler has read.
    read_bytes: usize,
    /// Whether this stream's full receive window has been restored on a throttled connection.
    has_full_window: bool,
    /// The sum of the client's window updates, minus the bytes sent. The stream's send window is
    /// this plus `Session::stream_send_window`.
    send_credit: i64,
    unsent: Bytes,
    is_queued: bool,
    /// Whether the response headers have been written.
    has_responded: bool,
    /// Woken when the body has more data, or the stream ends.
    reader: Option<Waker>,
    /// Woken when `unsent` is written, or the stream ends.
    writer: Option<Waker>,
}

/// Locks a session. Panics if an earlier holder panicked.
pub fn lock(session: &Mutex<Session>) -> MutexGuard<'_, Session> {
    session.lock()
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

/// Stores the waker of the current task, and returns `Pending`.
pub(super) fn wait<T>(waker: &mut Option<Waker>, cx: &Context<'_>) -> Poll<T> {
    match waker {
        Some(waker) => waker.clone_from(cx.waker()),
        None => *waker = Some(cx.waker().clone()),
    }
    Poll::Pending
}

// --- the connection as a whole ---

impl Session {
    /// Creates a session, with the server's SETTINGS frame queued as its first output.
    pub fn new(settings: Settings) -> Session {
        // A client uses the default windows until it has read the settings.
        assert!(settings.stream_window >= DEFAULT_WINDOW, "{settings:?}");
        assert!(settings.connection_window > DEFAULT_WINDOW, "{settings:?}");

        let mut session = Session {
            settings,
            full_stream_window: settings.stream_window,
            streams: BTreeMap::new(),
            accepted: 0,
            last_abandoned: 0,
            is_closed: false,
            is_disconnected: false,
            is_throttled: false,
            output_data_bytes: OUTPUT_DATA_BYTES.get(),
            unread: 0,
            window: Window::new(settings.connection_window),
            estimator: Estimator::default(),
            send_window: DEFAULT_WINDOW.into(),
            stream_send_window: DEFAULT_WINDOW.into(),
            queue: VecDeque::new(),
            output: BytesMut::new(),
            last_output_bytes: 0,
            has_sent_headers: false,
            driver: None,
        };

        let announced = [
            (frame::INITIAL_WINDOW_SIZE, settings.stream_window),
            (frame::MAX_HEADER_LIST_SIZE, HEAD_BYTES_MAX as u32),
            (frame::MAX_CONCURRENT_STREAMS, settings.streams_max),
        ];
        // Omit limits of 2^31 or more, which OkHttp reads as negative, causing it to hang.
        let has_limit = settings.streams_max <= NUMBER_MAX;
        session.queue_settings(if has_limit { &announced } else { &announced[..2] });

        let more = settings.connection_window - DEFAULT_WINDOW;
        session.write(frame::WINDOW_UPDATE, 0, 0, &more.to_be_bytes());
        session
    }

    /// Like `new`, but starts with HTTP/2's default windows, which grow on demand. This keeps the
    /// client from sending much before the server has had a chance to `throttle` them.
    pub fn with_small_windows(settings: Settings) -> Session {
        let stream_window = DEFAULT_WINDOW + 1;
        let small = Settings { stream_window, connection_window: 2 * stream_window, ..settings };
        Session { full_stream_window: settings.stream_window, ..Session::new(small) }
    }

    /// Queues a SETTINGS frame with these identifiers and values.
    fn queue_settings(&mut self, settings: &[(u16, u32)]) {
        let mut payload = Vec::new();
        for (id, value) in settings {
            payload.extend(id.to_be_bytes());
            payload.extend(value.to_be_bytes());
        }
        self.write(frame::SETTINGS, 0, 0, &payload);
    }

    /// Doubles the receive window of each stream if the client has sent at least half of it in one
    /// round trip, unless the client is throttled or the maximum is reached.
    pub(super) fn grow_windows(&mut self) {
        let stream_window = self.settings.stream_window;
        let round_trip_bytes = std::mem::take(&mut self.estimator.sample);
        let is_limiting = round_trip_bytes >= stream_window / 2;
        if is_limiting && !self.is_throttled && self.can_double_windows() {
            self.queue_settings(&[(frame::INITIAL_WINDOW_SIZE, 2 * stream_window)]);
            self.double_windows();
        }
    }

    fn can_double_windows(&self) -> bool {
        self.settings.stream_window <= self.settings.connection_window_max / 4
    }

    /// Doubles each stream's receive window, and grows the connection window to at least twice
    /// that. Only the connection window update is sent to the client.
    fn double_windows(&mut self) {
        let Settings { stream_window, connection_window, .. } = self.settings;
        self.settings.stream_window = 2 * stream_window;
        for stream in self.streams.values_mut() {
            stream.window.open += stream_window;
        }

        let new_connection_window = connection_window.max(4 * stream_window);
        self.settings.connection_window = new_connection_window;
        let more = new_connection_window - connection_window;
        if more > 0 {
            self.window.open += more;
            self.write(frame::WINDOW_UPDATE, 0, 0, &more.to_be_bytes());
        }
    }

    /// Lowers the limit for buffered response data to about `bytes`, to save memory.
    pub fn limit_output(&mut self, bytes: usize) {
        self.output_data_bytes = self.output_data_bytes.min(bytes);
    }

    /// Throttles the client for the rest of the connection. It can then send only the first 8 KiB
    /// of each request until the handler asks for more. Data already in flight is still accepted.
    pub fn throttle(&mut self) {
        if self.is_throttled {
            return;
        }
        self.is_throttled = true;
        self.queue_settings(&[(frame::INITIAL_WINDOW_SIZE, NARROW_WINDOW)]);

        // Grow the stream window to its full size now, because windows no longer grow once the
        // connection is throttled. A handler that asks for more data must still get a full window.
        while self.settings.stream_window < self.full_stream_window && self.can_double_windows() {
            self.double_windows();
        }

        // Handlers already waiting for data must poll again to reopen their windows.
        for stream in self.streams.values_mut() {
            wake(&mut stream.reader);
        }
    }

    /// Whether there are open streams, all of which have unread data and no response yet. In that
    /// case no handler is waiting for the client, so the server can stop reading the socket without
    /// deadlocking. On a throttled connection, the driver is woken as soon as a handler reads.
    pub fn are_all_streams_unread(&self) -> bool {
        !self.streams.is_empty()
            && self
                .streams
                .values()
                .all(|stream| !stream.received.is_empty() && !stream.has_responded)
    }

    /// Returns the number of unread request bytes and unsent output bytes.
    pub fn buffered(&self) -> (usize, usize) {
        (self.unread, self.output.len())
    }

    /// Appends a frame to the output, and wakes the driver to send it.
    pub(super) fn write(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        // No frame may follow the GOAWAY that reports a connection error.
        if self.is_disconnected {
            return;
        }
        if self.output.capacity() == 0 {
            self.output.reserve(self.last_output_bytes.max(OUTPUT_FIRST_BYTES));
        }
        Frame { kind, flags, stream, payload }.write(&mut self.output);
        wake(&mut self.driver);
    }

    /// Queues a PING frame.
    pub fn ping(&mut self) {
        self.write(frame::PING, 0, 0, &[0; 8]);
    }

    /// Starts a graceful shutdown. Requests already in flight are still accepted, since they arrive
    /// before the ping acknowledgment (RFC 9113, section 6.8).
    pub fn begin_close(&mut self) {
        if !self.is_closed {
            self.go_away(NUMBER_MAX, Violation(Code::NoError, ""));
            self.write(frame::PING, 0, 0, &CLOSING_PING);
        }
    }

    pub(super) fn ping_acked(&mut self, payload: [u8; 8]) {
        match payload {
            CLOSING_PING => self.close(),
            MEASURING_PING => self.estimator.ping_acked(),
            _ => {}
        }
    }

    /// Sends GOAWAY and stops accepting requests. The client may retry any that were not accepted.
    pub fn close(&mut self) {
        if !self.is_closed {
            self.is_closed = true;
            self.go_away(self.accepted, Violation(Code::NoError, ""));
        }
    }

    fn go_away(&mut self, last: u32, Violation(code, text): Violation) {
        let payload = [&last.to_be_bytes(), &(code as u32).to_be_bytes(), text.as_bytes()].concat();
        self.write(frame::GOAWAY, 0, 0, &payload);
    }

    /// Reports a connection error to the client, and ends all streams.
    pub fn fail(&mut self, violation: Violation) {
        self.go_away(self.accepted, violation);
        self.mark_closed();
    }

    /// Marks the connection as closed, drops all streams and wakes their handlers.
    pub(super) fn mark_closed(&mut self) {
        self.is_closed = true;
        self.is_disconnected = true;
        self.unread = 0;
        for mut stream in std::mem::take(&mut self.streams).into_values() {
            wake(&mut stream.reader);
            wake(&mut stream.writer);
        }
    }

    pub(super) fn is_disconnected(&self) -> bool {
        self.is_disconnected
    }

    /// Whether any request has been accepted on this connection.
    pub fn has_served_request(&self) -> bool {
        self.accepted > 0
    }

    /// Whether the socket may be read: the connection is alive, and its output is not backed up.
    pub(super) fn accepts_input(&self) -> bool {
        !self.is_disconnected && self.output.len() <= OUTPUT_BYTES_MAX
    }

    /// Whether the session will produce no more output.
    pub(super) fn is_done(&self) -> bool {
        self.is_closed && self.streams.is_empty()
    }
}

// --- requests ---

impl Session {
    pub(super) fn is_open(&self, id: u32) -> bool {
        self.streams.contains_key(&id)
    }

    /// The number of open streams.
    pub fn open_streams(&self) -> usize {
        self.streams.len()
    }

    /// Whether the client has ended its request on an open stream.
    pub(super) fn is_request_complete(&self, id: u32) -> bool {
        self.streams.get(&id).is_some_and(|stream| stream.is_request_complete)
    }

    /// Opens a stream whose body has `expected` bytes. Returns false if it is refused.
    pub(super) fn open(&mut self, id: u32, expected: Option<u64>) -> bool {
        if self.is_closed || self.streams.len() >= self.settings.streams_max as usize {
            self.reset(id, Code::RefusedStream);
            return false;
        }
        let stream = Stream {
            received: VecDeque::new(),
            is_request_complete: false,
            expected,
            window: Window::new(self.settings.stream_window),
            read_bytes: 0,
            has_full_window: false,
            send_credit: 0,
            unsent: Bytes::new(),
            is_queued: false,
            has_responded: false,
            reader: None,
            writer: None,
        };
        self.streams.insert(id, stream);
        self.accepted = id;
        true
    }

    /// Appends data to a request body. `payload_bytes` is the frame length including padding, which
    /// is what flow control counts.
    pub(super) fn receive(
        &mut self,
        id: u32,
        data: &[u8],
        payload_bytes: usize,
        is_last: bool,
    ) -> Result<(), Violation> {
        if !self.window.take(payload_bytes) {
            return Err(Violation(Code::FlowControl, "flow-control window exceeded"));
        }

        let stream_window = self.settings.stream_window;
        if self.can_double_windows() && self.estimator.count(payload_bytes, stream_window) {
            self.write(frame::PING, 0, 0, &MEASURING_PING);
        }

        let stream = self.streams.get_mut(&id);
        let added =
            stream.map(|stream| stream.add(data, payload_bytes, is_last, id, &mut self.output));
        // Release the connection window (stream 0) immediately, so that a handler that does not
        // read never blocks another.
        self.window.free(payload_bytes, 0, &mut self.output);

        match added {
            Some(Ok(())) => self.unread += data.len(),
            Some(Err(code)) => self.reset(id, code),
            None if id > self.last_abandoned => self.reset(id, Code::StreamClosed),
            // We may have closed the stream while the data was in flight.
            None => {}
        }
        Ok(())
    }

    /// Ends a request body, like an empty DATA frame with `END_STREAM`.
    pub(super) fn end_request(&mut self, id: u32) -> Result<(), Violation> {
        self.receive(id, &[], 0, true)
    }

    /// Takes buffered request data. Returns an empty buffer at the end of the body, and `None` if
    /// the stream is closed.
    pub(super) fn poll_body(&mut self, id: u32, cx: &Context<'_>) -> Poll<Option<Vec<u8>>> {
        let Some(stream) = self.streams.get_mut(&id) else { return Poll::Ready(None) };
        let before = self.output.len();

        // On a throttled connection, restore this stream's full window once its handler reads past
        // the length prefix, which means that it is ready for the whole message.
        let knows_length = stream.read_bytes >= PREFIX_BYTES;
        if self.is_throttled
            && knows_length
            && !stream.has_full_window
            && !stream.is_request_complete
        {
            stream.has_full_window = true;
            let payload = &(self.settings.stream_window - NARROW_WINDOW).to_be_bytes();
            Frame { kind: frame::WINDOW_UPDATE, flags: 0, stream: id, payload }
                .write(&mut self.output);
        }

        let polled = if stream.received.is_empty() && !stream.is_request_complete {
            wait(&mut stream.reader, cx)
        } else {
            let data = stream.read();
            stream.read_bytes = stream.read_bytes.saturating_add(data.len());
            self.unread -= data.len();
            if !stream.is_request_complete {
                stream.window.free(data.len(), id, &mut self.output);
            }
            Poll::Ready(Some(data))
        };

        // The driver must send any window update, or check `are_all_streams_unread` again.
        if self.output.len() > before || (self.is_throttled && polled.is_ready()) {
            wake(&mut self.driver);
        }
        polled
    }

    /// Completes when the stream has ended.
    pub(super) fn poll_ended(&mut self, id: u32, cx: &Context<'_>) -> Poll<()> {
        self.streams.get_mut(&id).map_or(Poll::Ready(()), |stream| wait(&mut stream.writer, cx))
    }

    /// Resets a stream with the given error code.
    pub(super) fn reset(&mut self, id: u32, code: Code) {
        self.last_abandoned = self.last_abandoned.max(id);
        self.write(frame::RST_STREAM, 0, id, &(code as u32).to_be_bytes());
        self.cancel(id);
    }

    /// Handles RST_STREAM from the client: ends the stream.
    pub(super) fn on_reset(&mut self, id: u32) {
        // Late data is tolerated on streams up to `last_abandoned`. The client knows that this
        // stream is closed, so further data on it is an error.
        if self.last_abandoned == id {
            self.last_abandoned -= 1;
        }
        self.cancel(id);
    }

    /// Closes a stream and wakes its handler.
    fn cancel(&mut self, id: u32) {
        if let Some(mut stream) = self.remove(id) {
            wake(&mut stream.writer);
        }
    }

    /// Removes a stream with its unread data, and wakes the reader of its body.
    fn remove(&mut self, id: u32) -> Option<Stream> {
        let mut stream = self.streams.remove(&id)?;
        wake(&mut stream.reader);
        self.unread -= stream.received.len();

        // Periodically prune closed streams from the queue. Nothing else removes them while the
        // client keeps the connection window closed.
        if self.queue.len() > 2 * self.streams.len() {
            self.queue.retain(|id| self.streams.contains_key(id));
        }
        Some(stream)
    }
}

impl Stream {
    /// Takes up to `READ_BYTES_MAX` bytes of the received data.
    fn read(&mut self) -> Vec<u8> {
        if self.received.len() <= READ_BYTES_MAX.get() {
            return std::mem::take(&mut self.received).into();
        }

        let (first, _) = self.received.as_slices();
        let data = first[..first.len().min(READ_BYTES_MAX.get())].to_vec();
        self.received.drain(..data.len());

        // Flow control limits only the unread bytes, so give back unused capacity.
        if self.received.len() < self.received.capacity() / 3 {
            self.received.shrink_to(self.received.len() * 3 / 2);
        }
        data
    }

    /// Buffers request data. On error, the stream must be reset with the returned code.
    fn add(
        &mut self,
        data: &[u8],
        payload_bytes: usize,
        is_last: bool,
        id: u32,
        output: &mut BytesMut,
    ) -> Result<(), Code> {
        if self.is_request_complete {
            return Err(Code::StreamClosed);
        }
        if !self.window.take(payload_bytes) {
            return Err(Code::FlowControl);
        }
        if let Some(expected) = &mut self.expected {
            // The body must be exactly as long as its `content-length`.
            let left = expected.checked_sub(data.len() as u64).ok_or(Code::Protocol)?;
            if is_last && left > 0 {
                return Err(Code::Protocol);
            }
            *expected = left;
        }

        self.received.extend(data);
        self.is_request_complete = is_last;
        if !is_last {
            // Padding is never read, so release its share of the window immediately.
            self.window.free(payload_bytes - data.len(), id, output);
        }
        wake(&mut self.reader);
        Ok(())
    }
}

// --- responses ---

impl Session {
    /// Writes headers or trailers; `is_last` ends the stream. All earlier data of the stream must
    /// already be in the output.
    pub(super) fn send_headers(&mut self, id: u32, block: &[u8], is_last: bool) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.has_responded = true;
            self.write_headers(id, block, is_last);
            if is_last {
                self.response_sent(id);
            }
        }
    }

    /// Ends a stream with these headers, or with a reset if its response has begun.
    pub(super) fn abort(&mut self, id: u32, block: &[u8], code: Code) {
        match self.streams.get(&id).map(|stream| stream.has_responded) {
            Some(false) => self.send_headers(id, block, true),
            Some(true) => self.reset(id, code),
            None => {}
        }
    }

    /// Queues a header block, split into as many frames as it needs.
    pub(super) fn write_headers(&mut self, id: u32, block: &[u8], is_last: bool) {
        // The first header block on a connection disables HPACK's dynamic table.
        if !self.has_sent_headers {
            self.has_sent_headers = true;
            return self.write_headers(id, &[&[hpack::NO_TABLE], block].concat(), is_last);
        }

        let mut kind = frame::HEADERS;
        let mut flags = if is_last { frame::END_STREAM } else { 0 };
        let mut rest = block;
        while rest.len() > PAYLOAD_BYTES_MAX {
            self.write(kind, flags, id, &rest[..PAYLOAD_BYTES_MAX]);
            rest = &rest[PAYLOAD_BYTES_MAX..];
            kind = frame::CONTINUATION;
            flags = 0;
        }
        self.write(kind, flags | frame::END_HEADERS, id, rest);
    }

    /// Ends a response that has no trailers. All its data must already be in the output.
    pub(super) fn send_end(&mut self, id: u32) {
        if self.is_open(id) {
            self.write(frame::DATA, frame::END_STREAM, id, &[]);
            self.response_sent(id);
        }
    }

    /// Removes a stream whose response is complete.
    fn response_sent(&mut self, id: u32) {
        let Some(stream) = self.remove(id) else { return };
        if stream.is_request_complete {
            return;
        }

        let fits_window = stream.expected.is_some_and(|left| left <= stream.window.open.into());
        if fits_window && !self.is_throttled {
            // curl 7.88 discards a response that is followed by a reset. This client can finish its
            // request without a window update, so just ignore the rest.
            self.last_abandoned = self.last_abandoned.max(id);
        } else {
            // The rest of the request is not needed (RFC 9113, section 8.1).
            self.reset(id, Code::NoError);
        }
    }

    /// Writes the data if it fits in one frame and can be sent immediately. Returns whether it did.
    pub(super) fn try_send_now(&mut self, id: u32, data: &[u8]) -> bool {
        let Some(stream) = self.streams.get_mut(&id) else { return false };
        let window = self.send_window.min(self.stream_send_window + stream.send_credit);
        let bytes = data.len() as i64;
        let may_send = self.queue.is_empty() && self.output.len() < self.output_data_bytes;
        if !may_send || bytes > window.min(PAYLOAD_BYTES_MAX as i64) {
            return false;
        }
        stream.send_credit -= bytes;
        self.send_window -= bytes;
        self.write(frame::DATA, 0, id, data);
        true
    }

    /// Queues data of any length. The caller must first await `poll_sent` for any earlier data.
    pub(super) fn send_data(&mut self, id: u32, data: Bytes) {
        if let Some(stream) = self.streams.get_mut(&id) {
            assert!(stream.unsent.is_empty(), "stream {id} has unsent data");
            stream.unsent = data;
            stream.enqueue(id, self.stream_send_window, &mut self.queue);
            // Fill the output now, so that the handler need not wait for the driver task to run.
            self.fill_output();
        }
    }

    /// Completes when the stream's data has been written or the stream has closed.
    pub(super) fn poll_sent(&mut self, id: u32, cx: &Context<'_>) -> Poll<()> {
        match self.streams.get_mut(&id) {
            Some(stream) if !stream.unsent.is_empty() => wait(&mut stream.writer, cx),
            _ => Poll::Ready(()),
        }
    }

    /// Whether `fill_output` has something to do.
    pub(super) fn can_fill(&self) -> bool {
        !self.queue.is_empty() && self.send_window > 0 && self.output.len() < self.output_data_bytes
    }

    /// Moves unsent data to the output, one frame per stream in round-robin order.
    pub(super) fn fill_output(&mut self) {
        while self.can_fill() {
            let id = self.queue.pop_front().expect("send queue should not be empty");
            let Some(stream) = self.streams.get_mut(&id) else { continue };
            let window = self.send_window.min(self.stream_send_window + stream.send_credit);
            let bytes = stream.unsent.len().min(window.clamp(0, PAYLOAD_BYTES_MAX as i64) as usize);
            let payload = stream.unsent.split_to(bytes);
            stream.send_credit -= bytes as i64;
            self.send_window -= bytes as i64;
            if stream.unsent.is_empty() {
                wake(&mut stream.writer);
            }

            // If it has more to send, the stream goes to the back of the queue.
            stream.is_queued = false;
            stream.enqueue(id, self.stream_send_window, &mut self.queue);
            if bytes > 0 {
                self.write(frame::DATA, 0, id, &payload);
            }
        }
    }

    /// Handles a WINDOW_UPDATE for a stream, or for the connection if `id` is 0.
    pub(super) fn on_window_update(&mut self, id: u32, bytes: u32) -> Result<(), Violation> {
        if id == 0 {
            self.send_window += i64::from(bytes);
            return check_window_update(bytes, self.send_window);
        }

        let Some(stream) = self.streams.get_mut(&id) else { return Ok(()) };
        stream.send_credit += i64::from(bytes);
        match check_window_update(bytes, self.stream_send_window + stream.send_credit) {
            Ok(()) => stream.enqueue(id, self.stream_send_window, &mut self.queue),
            Err(Violation(code, _)) => self.reset(id, code),
        }
        Ok(())
    }

    /// Sets the initial send window of all streams, including open ones. The caller must call
    /// `check_stream_windows` afterward.
    pub(super) fn set_stream_window(&mut self, bytes: u32) {
        self.stream_send_window = bytes.into();
    }

    /// Checks the windows of all streams, and queues the streams whose window has opened.
    pub(super) fn check_stream_windows(&mut self) -> Result<(), Violation> {
        for (id, stream) in &mut self.streams {
            if self.stream_send_window + stream.send_credit > NUMBER_MAX.into() {
                return Err(WINDOW_OVERFLOW);
            }
            stream.enqueue(*id, self.stream_send_window, &mut self.queue);
        }
        Ok(())
    }
}

/// Validates a WINDOW_UPDATE's `increment` and the resulting window (RFC 9113, section 6.9).
fn check_window_update(increment: u32, window: i64) -> Result<(), Violation> {
    if increment == 0 {
        return Err(Violation(Code::Protocol, "a window update of 0 bytes"));
    }
    if window > NUMBER_MAX.into() {
        return Err(WINDOW_OVERFLOW);
    }
    Ok(())
}

pub(super) const WINDOW_OVERFLOW: Violation =
    Violation(Code::FlowControl, "a window of 2 GiB or more");

impl Stream {
    /// Adds this stream to the send queue, if it has unsent data and its send window is open.
    fn enqueue(&mut self, id: u32, initial_window: i64, queue: &mut VecDeque<u32>) {
        if !self.is_queued && !self.unsent.is_empty() && initial_window + self.send_credit > 0 {
            self.is_queued = true;
            queue.push_back(id);
        }
    }
}

#[cfg(test)]
mod tests;
