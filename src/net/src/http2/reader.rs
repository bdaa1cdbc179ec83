//! Parses and validates a client's frames, and applies them to the session.

use super::frame::{self, Code, Frame, NUMBER_MAX, PAYLOAD_BYTES_MAX, Violation};
use super::head::Head;
use super::hpack::{self, Decoder};
use super::session::{Session, WINDOW_OVERFLOW};

/// The maximum number of CONTINUATION frames per header block.
const CONTINUATIONS_MAX: usize = 5;

type Result<T> = std::result::Result<T, Violation>;

/// Parses the frames of one connection. Only the driver uses it, so it needs no lock.
#[derive(Default)]
pub(crate) struct Reader {
    decoder: Decoder,
    has_settings: bool,
    /// The highest stream ID that the client has used.
    highest_stream: u32,
    /// A partially received header block. No other frames may be interleaved with it.
    block: Option<Block>,
    /// Set when the client changes `INITIAL_WINDOW_SIZE`, which requires checking every stream's
    /// window. The check runs once per read, so that a SETTINGS flood stays cheap.
    has_new_window: bool,
}

struct Block {
    stream: u32,
    ends_stream: bool,
    bytes: Vec<u8>,
    continuations: usize,
}

impl Reader {
    /// Takes frames from `bytes` until one opens a stream, and returns its ID. The request is then
    /// in `head`. Returns `None` when no complete frame is left.
    ///
    /// # Errors
    /// Fails on a protocol violation, after which the connection must be closed.
    pub(crate) fn read(
        &mut self,
        bytes: &mut &[u8],
        session: &mut Session,
        head: &mut Head,
    ) -> Result<Option<u32>> {
        while let Some(frame) = Frame::take(bytes)? {
            self.check_allowed(&frame)?;
            if !matches!(frame.kind, frame::HEADERS | frame::CONTINUATION) {
                self.apply(&frame, session)?;
            } else if self.headers(&frame, session, head)? {
                return Ok(Some(frame.stream));
            }
        }
        if std::mem::take(&mut self.has_new_window) {
            session.check_stream_windows()?;
        }
        Ok(None)
    }

    /// Checks that this frame type is allowed in the current state and on this stream.
    fn check_allowed(&self, frame: &Frame<'_>) -> Result<()> {
        let Frame { kind, stream: id, .. } = *frame;
        if !self.has_settings && kind != frame::SETTINGS {
            return Err(Violation(Code::Protocol, "SETTINGS must be first"));
        }
        if let Some(block) = &self.block {
            if kind != frame::CONTINUATION || id != block.stream {
                return Err(Violation(Code::Protocol, "header block was interrupted"));
            }
            return Ok(());
        }
        if frame.depends_on_itself() {
            return Err(Violation(Code::Protocol, "a stream depends on itself"));
        }

        let is_client_stream = id % 2 == 1;
        let has_begun = is_client_stream && id <= self.highest_stream;
        let problem = match kind {
            frame::CONTINUATION => "CONTINUATION without HEADERS",
            frame::PUSH_PROMISE => "a client must not push",
            frame::HEADERS if !is_client_stream => "client stream ID must be odd",
            frame::PRIORITY if id == 0 => "PRIORITY without a stream",
            frame::DATA | frame::RST_STREAM if !has_begun => "stream is idle",
            frame::WINDOW_UPDATE if !has_begun && id != 0 => "stream is idle",
            frame::SETTINGS | frame::PING | frame::GOAWAY if id != 0 => {
                "connection-level frame has a stream ID"
            }
            _ => return Ok(()),
        };
        Err(Violation(Code::Protocol, problem))
    }

    /// Applies any frame but HEADERS and CONTINUATION. `fixed::<N>` checks for a payload of N
    /// bytes.
    fn apply(&mut self, frame: &Frame<'_>, session: &mut Session) -> Result<()> {
        match frame.kind {
            frame::DATA => {
                let is_last = frame.has(frame::END_STREAM);
                session.receive(frame.stream, frame.content()?, frame.payload.len(), is_last)?;
            }
            frame::WINDOW_UPDATE => {
                session.on_window_update(
                    frame.stream,
                    u32::from_be_bytes(frame.fixed()?) & NUMBER_MAX,
                )?;
            }
            frame::RST_STREAM => {
                let _error_code = frame.fixed::<4>()?;
                session.on_reset(frame.stream);
            }
            frame::PING if frame.has(frame::ACK) => session.ping_acked(frame.fixed()?),
            frame::PING => session.write(frame::PING, frame::ACK, 0, &frame.fixed::<8>()?),
            frame::SETTINGS if frame.has(frame::ACK) => frame.fixed::<0>().map(drop)?,
            frame::SETTINGS => {
                self.settings(frame.payload, session)?;
                session.write(frame::SETTINGS, frame::ACK, 0, &[]);
            }
            // Priorities are ignored, so only the length is checked.
            frame::PRIORITY => frame.fixed::<5>().map(drop)?,
            // After GOAWAY, the client closes the socket itself. Unknown frame types must be
            // ignored.
            _ => {}
        }
        Ok(())
    }

    /// Validates a SETTINGS frame, whose entries have a 2-byte ID and a 4-byte value. Only the
    /// initial window size has an effect here.
    fn settings(&mut self, payload: &[u8], session: &mut Session) -> Result<()> {
        let (settings, []) = payload.as_chunks::<6>() else {
            return Err(Violation(Code::FrameSize, "truncated setting"));
        };
        let invalid = Violation(Code::Protocol, "a setting has an invalid value");
        for &[high, low, value @ ..] in settings {
            match (u16::from_be_bytes([high, low]), u32::from_be_bytes(value)) {
                (frame::INITIAL_WINDOW_SIZE, bytes) if bytes > NUMBER_MAX => {
                    return Err(WINDOW_OVERFLOW);
                }
                (frame::INITIAL_WINDOW_SIZE, bytes) => {
                    session.set_stream_window(bytes);
                    self.has_new_window = true;
                }
                (frame::ENABLE_PUSH, 2..) => return Err(invalid),
                (frame::MAX_FRAME_SIZE, bytes)
                    if !(PAYLOAD_BYTES_MAX..1 << 24).contains(&(bytes as usize)) =>
                {
                    return Err(invalid);
                }
                _ => {}
            }
        }
        self.has_settings = true;
        Ok(())
    }

    /// Handles a header block fragment. Returns whether it opened a stream.
    fn headers(
        &mut self,
        frame: &Frame<'_>,
        session: &mut Session,
        head: &mut Head,
    ) -> Result<bool> {
        let stream = frame.stream;
        let is_complete = frame.has(frame::END_HEADERS);

        let Some(mut block) = self.block.take() else {
            // A HEADERS frame usually holds the whole block, which then need not be copied.
            let bytes = frame.content()?;
            let ends_stream = frame.has(frame::END_STREAM);
            if is_complete {
                self.decode(bytes, head)?;
                return self.on_header_block(stream, ends_stream, session, head);
            }
            self.block = Some(Block { stream, ends_stream, bytes: bytes.into(), continuations: 0 });
            return Ok(false);
        };

        block.continuations += 1;
        if block.continuations > CONTINUATIONS_MAX {
            return Err(Violation(Code::EnhanceYourCalm, "headers have too many frames"));
        }
        block.bytes.extend_from_slice(frame.payload);
        if !is_complete {
            self.block = Some(block);
            return Ok(false);
        }
        self.decode(&block.bytes, head)?;
        self.on_header_block(stream, block.ends_stream, session, head)
    }

    /// Decodes a header block into `head`. Even the block of a refused stream must be decoded,
    /// because it changes HPACK's dynamic table.
    fn decode(&mut self, block: &[u8], head: &mut Head) -> Result<()> {
        *head = Head::default();
        let decoded = self.decoder.decode(block, |field| head.add(field));
        decoded.ok_or(Violation(Code::Compression, "headers can't be decoded"))
    }

    /// Handles a complete block of request headers or trailers. Returns whether it opened a stream.
    fn on_header_block(
        &mut self,
        id: u32,
        ends_stream: bool,
        session: &mut Session,
        head: &Head,
    ) -> Result<bool> {
        if id <= self.highest_stream {
            Reader::on_trailers(id, ends_stream, session, head)?;
            return Ok(false);
        }
        self.highest_stream = id;

        if head.is_too_long() {
            let mut status = Vec::new();
            // 431 is "Request Header Fields Too Large".
            hpack::encode(&mut status, ":status", b"431");
            session.write_headers(id, &status, true);
            if !ends_stream {
                session.reset(id, Code::NoError);
            }
            return Ok(false);
        }
        if !head.is_request() {
            session.reset(id, Code::Protocol);
            return Ok(false);
        }

        let is_accepted = session.open(id, head.length);
        if is_accepted && ends_stream {
            session.end_request(id)?;
        } else if is_accepted && head.expects_continue() {
            let mut status = Vec::new();
            hpack::encode(&mut status, ":status", b"100");
            session.write_headers(id, &status, false);
        }
        Ok(is_accepted)
    }

    /// Handles a header block on a previously used stream ID, where only trailers are valid.
    fn on_trailers(id: u32, ends_stream: bool, session: &mut Session, head: &Head) -> Result<()> {
        let is_valid = head.is_trailers() && ends_stream;
        if !is_valid && !session.is_open(id) {
            return Err(Violation(Code::Protocol, "stream IDs must increase"));
        }

        if session.is_request_complete(id) {
            session.reset(id, Code::StreamClosed);
        } else if is_valid {
            session.end_request(id)?;
        } else {
            session.reset(id, Code::Protocol);
        }
        Ok(())
    }
}
