//! TCP and Unix socket listeners.

use crate::listen::{Accepted, Listen, Opened, Rejection};
use crate::tls::server::Server;
use crate::tls::sockets::SocketOptions;
use crate::tls::stream::Socket;
use detcd_config::url::Url;
use detcd_env::name_resolver;
use futures::future::BoxFuture;
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

/// The first byte of a TLS connection: a handshake record. No HTTP request starts with it.
const HANDSHAKE: u8 = 22;

/// A socket that listens for connections.
pub struct Listener {
    bound: Bound,
    /// `None` if the URL has no TLS.
    tls: Option<Arc<Server>>,
    /// Whether plaintext connections are accepted.
    allows_plain: bool,
}

/// A URL could not be bound.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {url} for {port_kind}: {error}{}", bind_advice(.error))]
pub struct ListenError {
    url: String,
    port_kind: String,
    error: io::Error,
}

fn bind_advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            "; the port may be in use by another program, or by another URL with 0.0.0.0"
        }
        io::ErrorKind::AddrNotAvailable => "; this machine does not have that address",
        _ => "",
    }
}

enum Bound {
    Tcp(TcpListener),
    Unix { listener: UnixListener, _file: SocketFile },
}

/// A Unix socket file, which is removed when its listener is dropped.
struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // Another process may have removed it already.
        drop(fs::remove_file(&self.0));
    }
}

impl Listener {
    /// Listens on all the given URLs. `port_kind` describes their users in errors, such as
    /// "clients".
    ///
    /// An `http` and an `https` URL may share an address, in which case each connection's first
    /// byte selects the protocol. This lets operators migrate a port's clients to TLS one at a
    /// time.
    ///
    /// # Errors
    /// Fails if any URL cannot be bound.
    pub async fn bind_all(
        urls: &[Url],
        tls: Option<&Arc<Server>>,
        options: SocketOptions,
        port_kind: &str,
    ) -> Result<Vec<Listener>, ListenError> {
        let mut listeners: Vec<(&Url, Listener)> = Vec::new();
        for url in urls {
            let shared = listeners.iter_mut().find(|(other, _)| can_share_socket(other, url));
            if let Some((_, listener)) = shared {
                listener.tls = tls.cloned();
                listener.allows_plain = true;
                continue;
            }

            let bound = bind(url, options).map_err(|error| ListenError {
                url: url.text.clone(),
                port_kind: port_kind.to_string(),
                error,
            })?;
            let tls = if url.is_secure() { tls.cloned() } else { None };
            listeners.push((url, Listener { bound, tls, allows_plain: !url.is_secure() }));
        }
        Ok(listeners.into_iter().map(|(_, listener)| listener).collect())
    }
}

impl Listen for Listener {
    fn accept(&self) -> BoxFuture<'_, io::Result<Accepted>> {
        self.accept_with(self.tls.clone())
    }

    fn accept_raw(&self) -> BoxFuture<'_, io::Result<Accepted>> {
        self.accept_with(None)
    }
}

impl Listener {
    /// Accepts a connection, and detaches it from this runtime so that another thread can serve it.
    /// The TLS handshake is left to `Accepted::open`.
    fn accept_with(&self, tls: Option<Arc<Server>>) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async {
            let (detached, from) = match &self.bound {
                Bound::Tcp(listener) => {
                    let (stream, from) = listener.accept().await?;
                    (Detached::Tcp(stream.into_std()?), Some(from.ip().to_canonical()))
                }
                Bound::Unix { listener, .. } => {
                    let (stream, _) = listener.accept().await?;
                    (Detached::Unix(stream.into_std()?), None)
                }
            };

            let allows_plain = self.allows_plain;
            Ok(Accepted {
                from,
                may_have_tls: tls.is_some(),
                open: Box::new(move |prefers_http2| {
                    Box::pin(detached.open(from, tls, allows_plain, prefers_http2))
                }),
            })
        })
    }
}

/// A new connection that is not yet registered with a runtime.
enum Detached {
    Tcp(std::net::TcpStream),
    Unix(std::os::unix::net::UnixStream),
}

impl Detached {
    /// Registers the socket with this thread's runtime and performs the TLS handshake, if any.
    async fn open(
        self,
        from: Option<IpAddr>,
        tls: Option<Arc<Server>>,
        allows_plain: bool,
        prefers_http2: bool,
    ) -> Result<Opened, Rejection> {
        let socket = self.attach().map_err(|error| error.to_string())?;

        // On a port that serves both TLS and plaintext, the first byte selects the protocol.
        let mut is_plain = false;
        if allows_plain
            && tls.is_some()
            && let Socket::Tcp(stream) = &socket
        {
            let mut first = [0];
            stream.peek(&mut first).await.map_err(|error| error.to_string())?;
            is_plain = first[0] != HANDSHAKE;
        }

        if let Some(tls) = tls
            && !is_plain
        {
            return tls.accept(socket, from, prefers_http2).await;
        }
        Ok(Opened { socket: Box::new(socket), is_secure: false, names: None })
    }

    fn attach(self) -> io::Result<Socket> {
        let attached = match self {
            Detached::Tcp(stream) => TcpStream::from_std(stream).map(Socket::Tcp),
            Detached::Unix(stream) => UnixStream::from_std(stream).map(Socket::Unix),
        };
        let socket =
            attached.inspect_err(|error| tracing::warn!(%error, "cannot serve a connection"))?;

        if let Socket::Tcp(stream) = &socket {
            stream.set_nodelay(true)?;
        }
        Ok(socket)
    }
}

impl From<TcpListener> for Listener {
    /// Listens without TLS.
    fn from(listener: TcpListener) -> Listener {
        Listener { bound: Bound::Tcp(listener), tls: None, allows_plain: true }
    }
}

/// Whether two URLs name the same fixed address, one with TLS and one without.
fn can_share_socket(one: &Url, other: &Url) -> bool {
    one.ip() == other.ip()
        && one.port == other.port
        && one.socket_path() == other.socket_path()
        && one.is_secure() != other.is_secure()
        && one.port != 0
}

fn bind(url: &Url, options: SocketOptions) -> io::Result<Bound> {
    if let Some(path) = url.socket_path() {
        remove_stale(Path::new(path))?;
        let listener = UnixListener::bind(path)?;
        let _file = SocketFile(std::path::absolute(path)?);
        return Ok(Bound::Unix { listener, _file });
    }
    let ip = url.ip().expect("validated listen URL should have an IP address");
    // Unlike `ip`, the parsed literal keeps the zone of an IPv6 address.
    let mut address = name_resolver::literal(&url.host).unwrap_or(SocketAddr::new(ip, 0));
    address.set_port(url.port);
    options.listen(address).map(Bound::Tcp)
}

/// Removes a socket left by an earlier process, as etcd does
/// (`client/pkg/transport/unix_listener.go`). Other kinds of files are left alone, so binding then
/// fails because the address is in use.
fn remove_stale(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(data) if data.file_type().is_socket() => fs::remove_file(path),
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}
