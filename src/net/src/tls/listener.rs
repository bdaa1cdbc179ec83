//! The sockets that connections arrive on.

use crate::listen::{Accepted, Listen, Opened, Refusal};
use crate::tls::server::Server;
use crate::tls::sockets::SocketOptions;
use crate::tls::stream::Socket;
use detcd_config::url::Url;
use detcd_env::names;
use futures::future::BoxFuture;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

/// The first byte of a connection with TLS: a handshake record. No request begins with it.
const HANDSHAKE: u8 = 22;

/// A socket that listens for connections.
pub struct Listener {
    bound: Bound,
    /// `None` if the URL has no TLS.
    tls: Option<Arc<Server>>,
    /// Connections without TLS are served too.
    allows_plain: bool,
}

enum Bound {
    Tcp(TcpListener),
    Unix { listener: UnixListener, _file: SocketFile },
}

/// The file of a socket, which is removed with its listener.
struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // Another process may have removed it already.
        drop(fs::remove_file(&self.0));
    }
}

impl Listener {
    /// Listens on all of these URLs. `http` and `https` may share an address: the first byte of
    /// each connection tells them apart. So a port can change over without a moment in which half
    /// of its clients fail.
    pub async fn bind_all(
        urls: &[Url],
        tls: Option<&Arc<Server>>,
        options: SocketOptions,
        whom: &str,
    ) -> Result<Vec<Listener>, String> {
        let mut listeners: Vec<(&Url, Listener)> = Vec::new();
        for url in urls {
            let is_same = |other: &&Url| {
                let addresses = (other.ip(), other.port, other.socket_path());
                addresses == (url.ip(), url.port, url.socket_path())
                    && other.is_secure() != url.is_secure()
                    && other.port != 0
            };
            if let Some((_, listener)) = listeners.iter_mut().find(|(other, _)| is_same(other)) {
                listener.tls = tls.cloned();
                listener.allows_plain = true;
                continue;
            }
            let bound = bind(url, options);
            let failed = |error: io::Error| {
                let advice = match error.kind() {
                    io::ErrorKind::AddrInUse => {
                        "; another program may use it, or another URL with 0.0.0.0"
                    }
                    io::ErrorKind::AddrNotAvailable => "; this machine does not have that address",
                    _ => "",
                };
                format!("cannot listen on {} for {whom}: {error}{advice}", url.text)
            };
            let tls = tls.filter(|_| url.is_secure()).cloned();
            let allows_plain = !url.is_secure();
            listeners.push((url, Listener { bound: bound.map_err(failed)?, tls, allows_plain }));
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
    fn accept_with(&self, tls: Option<Arc<Server>>) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async {
            let (detached, from) = match &self.bound {
                Bound::Tcp(listener) => {
                    let (stream, from) = listener.accept().await?;
                    (Detached::Tcp(stream.into_std()?), Some(from.ip().to_canonical()))
                }
                Bound::Unix { listener, .. } => {
                    (Detached::Unix(listener.accept().await?.0.into_std()?), None)
                }
            };
            let (may_have_tls, allows_plain) = (tls.is_some(), self.allows_plain);
            let open = move |prefers_http2| -> BoxFuture<'static, Result<Opened, Refusal>> {
                Box::pin(async move {
                    let attached = detached.attach(tls, allows_plain).await;
                    let (socket, tls) = attached.map_err(|error| error.to_string())?;
                    let Some(tls) = tls else {
                        let socket = Box::new(socket);
                        return Ok(Opened { socket, is_secure: false, names: None });
                    };
                    let (stream, names) = tls.accept(socket, from, prefers_http2).await?;
                    Ok(Opened { socket: Box::new(stream), is_secure: true, names })
                })
            };
            Ok(Accepted { from, may_have_tls, open: Box::new(open) })
        })
    }
}

/// A new connection that belongs to no runtime yet.
enum Detached {
    Tcp(std::net::TcpStream),
    Unix(std::os::unix::net::UnixStream),
}

impl Detached {
    /// Continues on the runtime of the present thread. Also returns `tls` if the connection has it.
    async fn attach(
        self,
        mut tls: Option<Arc<Server>>,
        allows_plain: bool,
    ) -> io::Result<(Socket, Option<Arc<Server>>)> {
        let warn = |error: &io::Error| tracing::warn!(%error, "cannot serve a connection");
        let stream = match self {
            Detached::Tcp(stream) => TcpStream::from_std(stream).inspect_err(warn)?,
            Detached::Unix(stream) => {
                return Ok((Socket::Unix(UnixStream::from_std(stream).inspect_err(warn)?), tls));
            }
        };
        stream.set_nodelay(true)?;
        if allows_plain && tls.is_some() {
            let mut first = [0];
            stream.peek(&mut first).await?;
            tls = tls.filter(|_| first[0] == HANDSHAKE);
        }
        Ok((Socket::Tcp(stream), tls))
    }
}

impl From<TcpListener> for Listener {
    /// Listens without TLS.
    fn from(listener: TcpListener) -> Listener {
        Listener { bound: Bound::Tcp(listener), tls: None, allows_plain: true }
    }
}

fn bind(url: &Url, options: SocketOptions) -> io::Result<Bound> {
    if let Some(path) = url.socket_path() {
        remove_stale(Path::new(path))?;
        let listener = UnixListener::bind(path)?;
        let _file = SocketFile(std::path::absolute(path)?);
        return Ok(Bound::Unix { listener, _file });
    }
    let ip = url.ip().expect("the configuration was checked for addresses to bind to");
    let mut address = names::literal(&url.host).unwrap_or(SocketAddr::new(ip, 0));
    address.set_port(url.port);
    options.listen(address).map(Bound::Tcp)
}

/// Removes the socket of an earlier process, as etcd does
/// (`client/pkg/transport/unix_listener.go`). A file of another kind stays, and then the address
/// is in use.
fn remove_stale(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(data) if data.file_type().is_socket() => fs::remove_file(path),
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}
