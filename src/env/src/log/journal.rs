//! Log output to the systemd journal (<https://systemd.io/JOURNAL_NATIVE_PROTOCOL/>).

use super::{Output, StreamOutput};
use crate::platform;
use futures::future::BoxFuture;
use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

/// Sends each line to the journal. As in etcd, a line that can't be sent goes to standard error.
pub struct Journal {
    path: &'static Path,
    socket: UnixDatagram,
    fields: Box<dyn Fn(&str) -> String + Send>,
    fallback: StreamOutput,
}

impl Journal {
    /// Creates a journal output. `fields` returns a line's additional journal fields, each
    /// formatted as `NAME=value` followed by a newline.
    ///
    /// # Errors
    /// Fails if the platform has no journal or the socket cannot be created.
    pub fn new(fields: impl Fn(&str) -> String + Send + 'static) -> io::Result<Journal> {
        let path = platform::current().journal_socket()?;
        let socket = UnixDatagram::unbound()?;
        let fallback = StreamOutput::stderr();
        Ok(Journal { path, socket, fields: Box::new(fields), fallback })
    }
}

impl Output for Journal {
    fn open(&mut self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move { UnixDatagram::unbound()?.connect(self.path) })
    }

    fn write<'a>(&'a mut self, lines: &'a str) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            for line in lines.split_inclusive('\n') {
                let entry = format!("{}MESSAGE={line}", (self.fields)(line));
                if self.socket.send_to(entry.as_bytes(), self.path).is_err() {
                    self.fallback.write(line).await?;
                }
            }
            Ok(())
        })
    }
}
