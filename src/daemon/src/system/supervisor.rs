//! Reports readiness to a supervisor such as systemd, with the `sd_notify` protocol.

use detcd_env::platform;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Tells the supervisor that the server is ready, if it has asked for that, as with `Type=notify`.
/// Blocks while the supervisor's socket is full.
pub(super) fn notify_ready() {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return };
    if let Err(error) = send(&socket, b"READY=1\n") {
        tracing::warn!(%error, "failed to send readiness notification to the supervisor");
    }
}

/// Sends a message to a socket that is given as a path, or as `@NAME` in the abstract namespace.
fn send(socket: &OsStr, message: &[u8]) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => platform::current().abstract_socket(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(message, &address).map(drop)
}
