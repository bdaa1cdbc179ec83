//! The state of one connection: its open streams, flow control, and the bytes for the socket.

use super::frame::{self, Code, Frame, NUMBER_MAX, PAYLOAD_BYTES_MAX, Violation};
use super::head::HEAD_BYTES_MAX;
use super::hpack;
use super::window::{Estimator, MEASURING_PING, Window};
use bytes::{Bytes, BytesMut};
use detcd_env::Threshold;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

/// The size of all windows before any setting or update.
const FIRST_WINDOW: u32 = 65_535;
/// The data of responses waits in its stream while the output is longer than this. So it is also
/// about the most that one turn sends. With a quarter of it, a burst of writes leaves a thousand
/// watchers behind.
const OUTPUT_DATA_BYTES: Threshold = Threshold::new("session/output-data-bytes", 512 << 10, 256);
/// The client is not read while the output is longer than this. Data alone never gets there, so a
/// client that reads slowly can still cancel calls.
const OUTPUT_BYTES_MAX: usize = 640 << 10;
/// The least space for output at the start of a turn. An idle connection has none.
const OUTPUT_FIRST_BYTES: usize = 2 << 10;
/// The most bytes that a call gets at once, so that its own buffers stay short.
pub(super) const READ_BYTES_MAX: Threshold = Threshold::new("session/read-bytes-max", 64 << 10, 16);
/// The first window of streams once the connection is narrowed.
const NARROW_WINDOW: u32 = 8 << 10;
/// The prefix of a gRPC message. Only after it does a call know how much memory to wait for, and
/// some clients begin with a single byte.
const PREFIX_BYTES: usize = 5;
/// The payload of the ping between the two GOAWAY frames of a graceful shutdown.
const CLOSING_PING: [u8; 8] = *b"closing?";

/// The limits that a client is told.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// `SETTINGS_MAX_CONCURRENT_STREAMS`. From 2^31 on it is not announced.
    pub streams_max: u32,
    /// Bytes that a client may send on one stream before the call reads any, at first.
    pub stream_window: u32,
    /// Bytes that may be on their way for all streams together.
    pub connection_window: u32,
    /// The window of the connection may grow up to this, and that of a stream to half of it.
    pub connection_window_max: u32,
}

/// The state that the driver and the calls of a connection share.
///
/// Invariants:
/// - A stream is in `streams` from its request until its response is written or it is reset.
/// - A stream has `is_queued` set exactly if its id is in `queue`. It is queued if it has unsent
///   data and its own window is open.
/// - `unread` is the length of all `received`. Only the windows of streams wait for calls to read,
///   so a call that reads nothing never holds up another.
pub struct Session {
    /// Its windows are the present ones.
    settings: Settings,
    streams: BTreeMap<u32, Stream>,
    /// The highest id that was accepted.
    accepted: u32,
    /// Streams up to this id may have been reset without the client knowing it yet.
    last_reset: u32,
    /// No further streams are accepted.
    is_closed: bool,
    /// The connection has ended, and all streams with it.
    is_lost: bool,
    /// See `narrow`.
    is_narrow: bool,
    /// `OUTPUT_DATA_BYTES`, or less after `limit_output`.
    output_data_bytes: usize,
    unread: usize,
    window: Window,
    estimator: Estimator,
    /// Bytes of data that the client accepts on the connection, and at first on each stream.
    send_window: i64,
    stream_send_window: i64,
    /// The streams that take turns to send a frame. It may still name some that have ended.
    queue: VecDeque<u32>,
    pub(super) output: BytesMut,
    /// The length of the output in the last turn that had any. The next one is often as long.
    pub(super) last_output_bytes: usize,
    has_sent_headers: bool,
    /// Woken when there is output.
    pub(super) driver: Option<Waker>,
}

struct Stream {
    /// The part of the request's body that the call has not read.
    received: VecDeque<u8>,
    /// The client has sent the whole request.
    is_whole: bool,
    /// Bytes of the body that are still to come, if the client has declared its length.
    expected: Option<u64>,
    window: Window,
    /// How much the call has read, and whether it has asked for more on a narrow connection.
    read_bytes: usize,
    is_widened: bool,
    /// Window updates less the bytes that were sent. The first window comes on top.
    send_credit: i64,
    unsent: Bytes,
    is_queued: bool,
    /// The headers of the response are written.
    has_responded: bool,
    /// Woken when the body has more data, or the stream ends.
    reader: Option<Waker>,
    /// Woken when `unsent` is written, or the stream ends.
    writer: Option<Waker>,
}

/// Locks a session. Panics if an earlier holder panicked.
pub fn lock(session: &Mutex<Session>) -> MutexGuard<'_, Session> {
    session.lock().expect("no holder of a session panics and goes on")
}

fn wake(waker: &mut Option<Waker>) {
    waker.take().into_iter().for_each(Waker::wake);
}

/// Notes the task that waits.
pub(super) fn wait<T>(waker: &mut Option<Waker>, cx: &Context<'_>) -> Poll<T> {
    match waker {
        Some(waker) => waker.clone_from(cx.waker()),
        None => *waker = Some(cx.waker().clone()),
    }
    Poll::Pending
}

// --- the connection as a whole ---

impl Session {
    /// Begins with the settings in the output.
    pub fn new(settings: Settings) -> Session {
        // A client uses the first windows until it has read the settings.
        assert!(settings.stream_window >= FIRST_WINDOW, "{settings:?}");
        assert!(settings.connection_window > FIRST_WINDOW, "{settings:?}");
        let mut session = Session {
            settings,
            streams: BTreeMap::new(),
            accepted: 0,
            last_reset: 0,
            is_closed: false,
            is_lost: false,
            is_narrow: false,
            output_data_bytes: OUTPUT_DATA_BYTES.get(),
            unread: 0,
            window: Window::new(settings.connection_window),
            estimator: Estimator::default(),
            send_window: FIRST_WINDOW.into(),
            stream_send_window: FIRST_WINDOW.into(),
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
        // OkHttp reads a higher number as negative, and waits for ever. It limits nothing anyway.
        let has_limit = settings.streams_max <= NUMBER_MAX;
        session.announce(if has_limit { &announced } else { &announced[..2] });
        let more = settings.connection_window - FIRST_WINDOW;
        session.write(frame::WINDOW_UPDATE, 0, 0, &more.to_be_bytes());
        session
    }

    fn announce(&mut self, settings: &[(u16, u32)]) {
        let encode =
            |(id, value): &(u16, u32)| [&id.to_be_bytes()[..], &value.to_be_bytes()].concat();
        self.write(frame::SETTINGS, 0, 0, &settings.iter().flat_map(encode).collect::<Vec<u8>>());
    }

    /// Doubles the windows if they slow the client down.
    pub(super) fn grow_windows(&mut self) {
        let Settings { stream_window, connection_window, connection_window_max, .. } =
            self.settings;
        let is_slow = std::mem::take(&mut self.estimator.sample) >= stream_window / 2;
        let connection = connection_window.max(stream_window.saturating_mul(4));
        if !is_slow || self.is_narrow || connection > connection_window_max {
            return;
        }
        (self.settings.stream_window, self.settings.connection_window) =
            (2 * stream_window, connection);
        self.streams.values_mut().for_each(|open| open.window.open += stream_window);
        self.announce(&[(frame::INITIAL_WINDOW_SIZE, 2 * stream_window)]);
        if let more @ 1.. = connection - connection_window {
            self.window.open += more;
            self.write(frame::WINDOW_UPDATE, 0, 0, &more.to_be_bytes());
        }
    }

    /// Lets at most about so many bytes of responses wait for the socket, to save memory.
    pub fn limit_output(&mut self, bytes: usize) {
        self.output_data_bytes = self.output_data_bytes.min(bytes);
    }

    /// Slows the client down for good: of each request it may send only the beginning, until the
    /// call asks for more. Data that was on its way is accepted.
    pub fn narrow(&mut self) {
        if !std::mem::replace(&mut self.is_narrow, true) {
            self.announce(&[(frame::INITIAL_WINDOW_SIZE, NARROW_WINDOW)]);
            self.streams.values_mut().for_each(|stream| wake(&mut stream.reader));
        }
    }

    /// Whether every call has yet to read what has arrived, and has not begun its response. Then
    /// none of them waits for anything that the client may send. On a narrow connection, a call
    /// that reads wakes the driver.
    pub fn is_all_unread(&self) -> bool {
        let is_unread = |stream: &Stream| !stream.received.is_empty() && !stream.has_responded;
        !self.streams.is_empty() && self.streams.values().all(is_unread)
    }

    /// The bytes that wait for calls, and those that wait for the socket.
    pub fn buffered(&self) -> (usize, usize) {
        (self.unread, self.output.len())
    }

    pub(super) fn write(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        // Nothing may follow the frame that tells of a violation.
        if self.is_lost {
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

    /// Begins a graceful shutdown. Requests that are on their way are still accepted: they arrive
    /// before the response to a ping (RFC 9113, section 6.8).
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

    /// Accepts no further request. The client may send those again that were on their way.
    pub fn close(&mut self) {
        if !std::mem::replace(&mut self.is_closed, true) {
            self.go_away(self.accepted, Violation(Code::NoError, ""));
        }
    }

    fn go_away(&mut self, last: u32, Violation(code, text): Violation) {
        let payload = [&last.to_be_bytes(), &(code as u32).to_be_bytes(), text.as_bytes()].concat();
        self.write(frame::GOAWAY, 0, 0, &payload);
    }

    /// Tells the client of its mistake, and ends all streams.
    pub fn fail(&mut self, violation: Violation) {
        self.go_away(self.accepted, violation);
        self.lose();
    }

    /// Ends all streams.
    pub(super) fn lose(&mut self) {
        (self.is_closed, self.is_lost, self.unread) = (true, true, 0);
        for mut stream in std::mem::take(&mut self.streams).into_values() {
            wake(&mut stream.reader);
            wake(&mut stream.writer);
        }
    }

    pub(super) fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Whether the client has made a request that was accepted.
    pub fn was_asked(&self) -> bool {
        self.accepted > 0
    }

    pub(super) fn takes_input(&self) -> bool {
        !self.is_lost && self.output.len() <= OUTPUT_BYTES_MAX
    }

    /// Whether nothing will be added to the output any more.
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
    pub(super) fn is_whole(&self, id: u32) -> bool {
        self.streams.get(&id).is_some_and(|stream| stream.is_whole)
    }

    /// Opens a stream whose body has `expected` bytes. Returns false if it is refused.
    pub(super) fn open(&mut self, id: u32, expected: Option<u64>) -> bool {
        if self.is_closed || self.streams.len() >= self.settings.streams_max as usize {
            self.reset(id, Code::RefusedStream);
            return false;
        }
        let stream = Stream {
            received: VecDeque::new(),
            is_whole: false,
            expected,
            window: Window::new(self.settings.stream_window),
            read_bytes: 0,
            is_widened: false,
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

    /// Adds data to the body of a request. The frame had `counted` bytes, with its padding. Data
    /// for a stream that this side may have reset is dropped: the client may not know of it yet.
    pub(super) fn receive(
        &mut self,
        id: u32,
        (data, counted): (&[u8], usize),
        is_last: bool,
    ) -> Result<(), Violation> {
        if !self.window.take(counted) {
            return Err(Violation(Code::FlowControl, "more data than the window allows"));
        }
        let Settings { stream_window, connection_window_max, .. } = self.settings;
        if stream_window <= connection_window_max / 4
            && self.estimator.count(counted, stream_window)
        {
            self.write(frame::PING, 0, 0, &MEASURING_PING);
        }
        let stream = self.streams.get_mut(&id);
        let added = stream.map(|stream| stream.add((data, counted), is_last, id, &mut self.output));
        self.unread += if added == Some(Ok(())) { data.len() } else { 0 };
        self.window.free(counted, 0, &mut self.output);
        match added {
            Some(Err(code)) => self.reset(id, code),
            None if id > self.last_reset => self.reset(id, Code::StreamClosed),
            Some(Ok(())) | None => {}
        }
        Ok(())
    }

    /// Takes data of a request that has arrived. It is empty at the end of the body, and `None`
    /// if the stream has ended.
    pub(super) fn poll_body(&mut self, id: u32, cx: &Context<'_>) -> Poll<Option<Vec<u8>>> {
        let Some(stream) = self.streams.get_mut(&id) else { return Poll::Ready(None) };
        let before = self.output.len();
        let knows_length = stream.read_bytes >= PREFIX_BYTES;
        if self.is_narrow && knows_length && !stream.is_widened && !stream.is_whole {
            stream.is_widened = true;
            let payload = &(self.settings.stream_window - NARROW_WINDOW).to_be_bytes();
            Frame { kind: frame::WINDOW_UPDATE, flags: 0, stream: id, payload }
                .write(&mut self.output);
        }
        let polled = if stream.received.is_empty() && !stream.is_whole {
            wait(&mut stream.reader, cx)
        } else {
            let data = stream.read();
            stream.read_bytes = stream.read_bytes.saturating_add(data.len());
            self.unread -= data.len();
            if !stream.is_whole {
                stream.window.free(data.len(), id, &mut self.output);
            }
            Poll::Ready(Some(data))
        };
        if self.output.len() > before || (self.is_narrow && polled.is_ready()) {
            wake(&mut self.driver);
        }
        polled
    }

    /// Completes when the stream has ended.
    pub(super) fn poll_ended(&mut self, id: u32, cx: &Context<'_>) -> Poll<()> {
        self.streams.get_mut(&id).map_or(Poll::Ready(()), |stream| wait(&mut stream.writer, cx))
    }

    /// Ends a stream, and tells the client why.
    pub(super) fn reset(&mut self, id: u32, code: Code) {
        self.last_reset = self.last_reset.max(id);
        self.write(frame::RST_STREAM, 0, id, &(code as u32).to_be_bytes());
        self.cancel(id);
    }

    /// The client has reset a stream, so it knows that it must send no more data on it.
    pub(super) fn was_reset(&mut self, id: u32) {
        self.last_reset -= u32::from(self.last_reset == id);
        self.cancel(id);
    }

    /// Ends a stream, and wakes its call.
    fn cancel(&mut self, id: u32) {
        if let Some(mut stream) = self.remove(id) {
            wake(&mut stream.writer);
        }
    }

    fn remove(&mut self, id: u32) -> Option<Stream> {
        let mut stream = self.streams.remove(&id)?;
        wake(&mut stream.reader);
        self.unread -= stream.received.len();
        // A client whose window stays closed could make the queue grow for ever.
        if self.queue.len() > 2 * self.streams.len() {
            self.queue.retain(|id| self.streams.contains_key(id));
        }
        Some(stream)
    }
}

impl Stream {
    fn read(&mut self) -> Vec<u8> {
        if self.received.len() <= READ_BYTES_MAX.get() {
            return std::mem::take(&mut self.received).into();
        }
        let first = self.received.as_slices().0;
        let data = first[..first.len().min(READ_BYTES_MAX.get())].to_vec();
        self.received.drain(..data.len());
        // The windows limit the unread bytes, so the memory must follow them.
        if self.received.len() < self.received.capacity() / 3 {
            self.received.shrink_to(self.received.len() * 3 / 2);
        }
        data
    }

    fn add(
        &mut self,
        (data, counted): (&[u8], usize),
        is_last: bool,
        id: u32,
        output: &mut BytesMut,
    ) -> Result<(), Code> {
        if self.is_whole {
            return Err(Code::StreamClosed);
        }
        if !self.window.take(counted) {
            return Err(Code::FlowControl);
        }
        if let Some(expected) = &mut self.expected {
            let left = expected.checked_sub(data.len() as u64);
            *expected = left.filter(|left| !is_last || *left == 0).ok_or(Code::Protocol)?;
        }
        self.received.extend(data);
        self.is_whole = is_last;
        if !is_last {
            self.window.free(counted - data.len(), id, output);
        }
        wake(&mut self.reader);
        Ok(())
    }
}

// --- responses ---

impl Session {
    /// Writes headers or trailers. The data before them must be written.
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

    pub(super) fn write_headers(&mut self, id: u32, block: &[u8], is_last: bool) {
        if !std::mem::replace(&mut self.has_sent_headers, true) {
            return self.write_headers(id, &[&[hpack::NO_TABLE], block].concat(), is_last);
        }
        let (mut kind, mut flags) = (frame::HEADERS, if is_last { frame::END_STREAM } else { 0 });
        let mut rest = block;
        while rest.len() > PAYLOAD_BYTES_MAX {
            self.write(kind, flags, id, &rest[..PAYLOAD_BYTES_MAX]);
            (kind, flags, rest) = (frame::CONTINUATION, 0, &rest[PAYLOAD_BYTES_MAX..]);
        }
        self.write(kind, flags | frame::END_HEADERS, id, rest);
    }

    /// Ends a response that has no trailers. Its data must be written.
    pub(super) fn send_end(&mut self, id: u32) {
        if self.is_open(id) {
            self.write(frame::DATA, frame::END_STREAM, id, &[]);
            self.response_sent(id);
        }
    }

    fn response_sent(&mut self, id: u32) {
        if self.remove(id).is_some_and(|stream| !stream.is_whole) {
            // The rest of the request is not needed (RFC 9113, section 8.1).
            self.reset(id, Code::NoError);
        }
    }

    /// Writes the data if it fits into one frame and need not wait. Returns whether it did.
    pub(super) fn send_at_once(&mut self, id: u32, data: &[u8]) -> bool {
        let Some(stream) = self.streams.get_mut(&id) else { return false };
        let window = self.send_window.min(self.stream_send_window + stream.send_credit);
        let bytes = data.len() as i64;
        let has_turn = self.queue.is_empty() && self.output.len() < self.output_data_bytes;
        if !has_turn || bytes > window.min(PAYLOAD_BYTES_MAX as i64) {
            return false;
        }
        stream.send_credit -= bytes;
        self.send_window -= bytes;
        self.write(frame::DATA, 0, id, data);
        true
    }

    /// Sends data of any length. The data before it must be written (`poll_sent`).
    pub(super) fn send_data(&mut self, id: u32, data: Bytes) {
        if let Some(stream) = self.streams.get_mut(&id) {
            assert!(stream.unsent.is_empty(), "stream {id} has unsent data");
            stream.unsent = data;
            stream.enqueue(id, self.stream_send_window, &mut self.queue);
            // The call can then go on without waiting for a turn of the driver.
            self.fill_output();
        }
    }

    /// Completes when the data of a stream is written, or the stream has ended.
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

    /// Moves unsent data to the output, one frame of each stream in turn.
    pub(super) fn fill_output(&mut self) {
        while self.can_fill() {
            let id = self.queue.pop_front().expect("it is not empty");
            let Some(stream) = self.streams.get_mut(&id) else { continue };
            let window = self.send_window.min(self.stream_send_window + stream.send_credit);
            let bytes = stream.unsent.len().min(window.clamp(0, PAYLOAD_BYTES_MAX as i64) as usize);
            let payload = stream.unsent.split_to(bytes);
            stream.send_credit -= bytes as i64;
            self.send_window -= bytes as i64;
            if stream.unsent.is_empty() {
                wake(&mut stream.writer);
            }
            stream.is_queued = false;
            stream.enqueue(id, self.stream_send_window, &mut self.queue);
            if bytes > 0 {
                self.write(frame::DATA, 0, id, &payload);
            }
        }
    }

    /// The client accepts more data on a stream, or with id 0 on the connection.
    pub(super) fn widen(&mut self, id: u32, bytes: u32) -> Result<(), Violation> {
        let check = |window: i64| match bytes {
            0 => Err(Violation(Code::Protocol, "a window update of 0 bytes")),
            _ if window > NUMBER_MAX.into() => Err(TOO_WIDE),
            _ => Ok(()),
        };
        if id == 0 {
            self.send_window += i64::from(bytes);
            return check(self.send_window);
        }
        let Some(stream) = self.streams.get_mut(&id) else { return Ok(()) };
        stream.send_credit += i64::from(bytes);
        match check(self.stream_send_window + stream.send_credit) {
            Ok(()) => stream.enqueue(id, self.stream_send_window, &mut self.queue),
            Err(Violation(code, _)) => self.reset(id, code),
        }
        Ok(())
    }

    /// Sets the first window of all streams, also of the open ones. `review_windows` must follow.
    pub(super) fn set_stream_window(&mut self, bytes: u32) {
        self.stream_send_window = bytes.into();
    }

    /// Checks the windows of all streams, and queues the streams whose window has opened.
    pub(super) fn review_windows(&mut self) -> Result<(), Violation> {
        for (id, stream) in &mut self.streams {
            if self.stream_send_window + stream.send_credit > NUMBER_MAX.into() {
                return Err(TOO_WIDE);
            }
            stream.enqueue(*id, self.stream_send_window, &mut self.queue);
        }
        Ok(())
    }
}

pub(super) const TOO_WIDE: Violation = Violation(Code::FlowControl, "a window of 2 GiB or more");

impl Stream {
    fn enqueue(&mut self, id: u32, first_window: i64, queue: &mut VecDeque<u32>) {
        if !self.is_queued && !self.unsent.is_empty() && first_window + self.send_credit > 0 {
            self.is_queued = true;
            queue.push_back(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http2::tests::LIMITS;

    /// A session with the open stream 1 and no output. The client has these two windows.
    fn session(stream_window: u32, connection_window: i64) -> Session {
        let mut session = Session { send_window: connection_window, ..Session::new(LIMITS) };
        session.set_stream_window(stream_window);
        assert!(session.open(1, None));
        session.output.clear();
        session
    }

    /// The kind, the flags and the length of each frame in the output.
    fn frames(session: &Session) -> Vec<(u8, u8, usize)> {
        let mut rest = &session.output[..];
        let frames = std::iter::from_fn(|| Frame::take(&mut rest).expect("none is too long"));
        frames.map(|frame| (frame.kind, frame.flags, frame.payload.len())).collect()
    }

    #[test]
    fn short_responses_keep_within_both_windows_and_the_limit_of_the_output() {
        let sent = |mut session: Session| {
            (0..1000).take_while(|_| session.send_at_once(1, &[7; 1000])).count()
        };
        assert_eq!(sent(session(2999, 1 << 30)), 2);
        assert_eq!(sent(session(1 << 30, 3000)), 3);
        assert_eq!(sent(session(1 << 30, 1 << 30)), OUTPUT_DATA_BYTES.get().div_ceil(1009));
    }

    /// Otherwise the watchers on a connection fall behind during a burst of writes.
    #[test]
    fn a_call_writes_long_data_without_a_turn_of_the_driver() {
        let mut session = session(1 << 30, 1 << 30);
        let is_written = |_: &usize| {
            session.send_data(1, vec![7; 33_000].into());
            session.poll_sent(1, &Context::from_waker(Waker::noop())).is_ready()
        };
        assert_eq!((0..100).take_while(is_written).count(), 15, "until the output has 512 KiB");
    }

    #[test]
    fn an_open_stream_does_not_keep_data_that_it_has_written() {
        let (mut session, data) = (session(1 << 30, 1 << 30), Bytes::from(vec![7; 33_000]));
        session.send_data(1, data.clone());
        assert!(data.is_unique());
    }

    #[test]
    fn cancelled_streams_leave_the_queue_although_nothing_can_be_sent() {
        let mut session = session(1000, 0);
        for id in (3..100).step_by(2) {
            assert!(session.open(id, None));
            session.send_data(id, "data".into());
            session.cancel(id);
        }
        assert!(session.queue.len() <= 2, "{:?}", session.queue);
    }

    #[test]
    fn long_headers_are_sent_in_several_frames() {
        let mut session = session(0, 0);
        session.send_headers(1, &[0x88; PAYLOAD_BYTES_MAX + 9], false);
        let first = (frame::HEADERS, 0, PAYLOAD_BYTES_MAX);
        assert_eq!(frames(&session), [first, (frame::CONTINUATION, frame::END_HEADERS, 10)]);
    }

    #[test]
    fn nothing_follows_the_frame_that_tells_of_a_violation() {
        let mut session = session(0, 0);
        session.fail(Violation(Code::Protocol, ""));
        session.ping();
        assert_eq!(frames(&session), [(frame::GOAWAY, 0, 8)]);
    }

    /// A session whose windows may grow from 64 and 128 KiB to 256 and 512 KiB.
    fn growing() -> Session {
        let limits =
            Settings { connection_window: 128 << 10, connection_window_max: 512 << 10, ..LIMITS };
        let mut session = Session::new(limits);
        assert!(session.open(1, None));
        session
    }

    fn receive(session: &mut Session, id: u32, bytes: u32) {
        let data = vec![7; bytes as usize];
        session.receive(id, (&data, data.len()), false).expect("the window is open");
        assert!(session.is_open(id), "the window of the stream is open too");
    }

    /// Sends this part of a window in each of five round trips. Returns the windows in KiB.
    fn windows_after(part: u32, mut session: Session) -> (u32, u32) {
        for _ in 0..5 {
            let bytes = session.settings.stream_window / part / 4;
            (0..4).for_each(|_| receive(&mut session, 1, bytes));
            while session.poll_body(1, &Context::from_waker(Waker::noop())).is_ready() {}
            session.ping_acked(MEASURING_PING);
            session.grow_windows();
        }
        let Settings { stream_window, connection_window, .. } = session.settings;
        (stream_window >> 10, connection_window >> 10)
    }

    #[test]
    fn windows_grow_while_they_slow_the_client_down_unless_they_were_narrowed() {
        assert_eq!(windows_after(1, growing()), (256, 512));
        assert_eq!(windows_after(4, growing()), (64, 128));
        assert_eq!(windows_after(1, Session { is_narrow: true, ..growing() }), (64, 128));
    }

    #[test]
    fn a_narrow_stream_is_widened_once_when_its_call_asks_for_more_than_the_beginning() {
        let (mut session, cx) = (session(0, 0), Context::from_waker(Waker::noop()));
        session.narrow();
        assert!(session.poll_body(1, &cx).is_pending());
        receive(&mut session, 1, 100);
        assert!(session.poll_body(1, &cx).is_ready());
        assert_eq!(frames(&session), [(frame::SETTINGS, 0, 6)]);
        assert!(session.poll_body(1, &cx).is_pending() && session.poll_body(1, &cx).is_pending());
        assert_eq!(frames(&session)[1..], [(frame::WINDOW_UPDATE, 0, 4)]);
    }

    #[test]
    fn bytes_that_were_read_take_no_memory() {
        let limits = Settings { stream_window: 4 << 20, connection_window: 8 << 20, ..LIMITS };
        let mut session = Session::new(limits);
        assert!(session.open(1, None));
        receive(&mut session, 1, (4 << 20) - 1000);
        while session.poll_body(1, &Context::from_waker(Waker::noop())).is_ready() {
            let received = &session.streams[&1].received;
            assert!(received.capacity() <= 3 * received.len() + 2, "{}", received.capacity());
        }
    }

    #[test]
    fn calls_that_read_nothing_leave_space_for_the_others() {
        let mut session = growing();
        for id in (3..16).step_by(2) {
            assert!(session.open(id, None));
            receive(&mut session, id, 64 << 10);
        }
        assert!(session.window.open >= 64 << 10);
        session.cancel(3);
        assert_eq!(session.buffered().0, 6 * (64 << 10));
    }

    /// Otherwise the client of a long request waits for ever.
    #[test]
    fn a_call_that_reads_wakes_the_driver_to_open_the_window() {
        let mut session = session(0, 0);
        session.receive(1, (&[7; 60_000], 60_000), false).expect("the window is open");
        session.driver = Some(Waker::noop().clone());
        assert!(session.poll_body(1, &Context::from_waker(Waker::noop())).is_ready());
        assert!(session.driver.is_none());
    }
}
