//! Unusable standard streams for a child process.

use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;

/// An output whose reader has gone, so that writes fail with EPIPE.
///
/// # Errors
/// Fails if the pipe cannot be created.
pub fn closed() -> io::Result<Stdio> {
    let (_reader, writer) = io::pipe()?;
    Ok(writer.into())
}

/// An output with a full buffer, and its reader. Writes block until the reader is dropped.
///
/// # Errors
/// Fails if the sockets cannot be created.
pub fn full() -> io::Result<(Stdio, UnixStream)> {
    let (mut writer, reader) = UnixStream::pair()?;
    writer.set_nonblocking(true)?;
    while writer.write(&[0; 4096]).is_ok() {}

    writer.set_nonblocking(false)?;
    Ok((OwnedFd::from(writer).into(), reader))
}
