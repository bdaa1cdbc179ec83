//! Output for commands that hold a lease, which a stalled reader or a full disk must not stop.

use crate::stdio::BROKEN_PIPE;
use detcd_client::Session;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot};

/// The capacity of the queue. Further messages are dropped.
const MESSAGES_MAX: usize = 64;
/// How long a blocked stream can delay the exit.
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_millis(250);

/// Like [`FLUSH_TIMEOUT`], after `session` was lost. The exit is how a script learns of the loss,
/// so it must precede the lease's expiry.
pub(crate) fn flush_timeout_after_loss(session: &Session) -> Duration {
    session.time_to_stop().map_or(FLUSH_TIMEOUT, |time| time.min(FLUSH_TIMEOUT))
}

enum Message {
    Bytes(Vec<u8>),
    /// Dropped once all earlier messages are written.
    Marker(oneshot::Sender<()>),
}

/// A standard stream that is written by a task of its own. Clones share the queue.
#[derive(Clone)]
pub(crate) struct BackgroundWriter {
    queue: mpsc::Sender<Message>,
}

impl BackgroundWriter {
    /// Closing the read end of stdout still ends the process, as it does with etcdctl. Otherwise,
    /// `lease keep-alive ID | head -1` would renew the lease forever.
    pub(crate) fn stdout() -> BackgroundWriter {
        BackgroundWriter::start(tokio::io::stdout(), || std::process::exit(BROKEN_PIPE))
    }

    pub(crate) fn stderr() -> BackgroundWriter {
        BackgroundWriter::start(tokio::io::stderr(), || {})
    }

    fn start(
        mut stream: impl AsyncWrite + Unpin + Send + 'static,
        on_broken_pipe: fn(),
    ) -> BackgroundWriter {
        let (queue, mut messages) = mpsc::channel(MESSAGES_MAX);
        tokio::spawn(async move {
            while let Some(message) = messages.recv().await {
                let written = match message {
                    Message::Bytes(bytes) => stream.write_all(&bytes).await,
                    Message::Marker(_reached) => continue,
                };
                if let Err(error) = written.and(stream.flush().await)
                    && error.kind() == ErrorKind::BrokenPipe
                {
                    on_broken_pipe();
                }
            }
        });
        BackgroundWriter { queue }
    }

    /// Queues bytes without blocking.
    pub(crate) fn write(&self, bytes: impl Into<Vec<u8>>) {
        drop(self.queue.try_send(Message::Bytes(bytes.into())));
    }

    /// Waits until the queued messages are written, for at most `limit`.
    pub(crate) async fn flush(&self, limit: Duration) {
        let (marker, reached) = oneshot::channel();
        drop(self.queue.try_send(Message::Marker(marker)));
        drop(tokio::time::timeout(limit, reached).await);
    }
}
