//! Opens sockets with the same options as Go's `net` and etcd's `client/pkg/transport`.

use crate::route::Route;
use crate::tls::stream::Socket;
use detcd_env::platform;
use futures::FutureExt;
use futures::future::select_all;
use socket2::{Domain, SockRef, TcpKeepalive, Type};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket, UnixStream};

/// TCP keepalive settings, which close a dead connection after 30 + 9 * 15 seconds.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(30))
    .with_interval(Duration::from_secs(15))
    .with_retries(9);
/// The delay before trying the next address in parallel (Happy Eyeballs, RFC 8305).
const FALLBACK_DELAY: Duration = Duration::from_millis(300);

/// Configurable TCP socket options.
#[derive(Clone, Copy, Debug, Default)]
pub struct SocketOptions {
    /// Other processes may listen on the same address (`SO_REUSEPORT`).
    pub reuses_port: bool,
    /// Closes the connection if sent data stays unacknowledged for this long (`TCP_USER_TIMEOUT`).
    pub write_timeout: Option<Duration>,
    /// Blocks writes while this many bytes are unsent (`TCP_NOTSENT_LOWAT`). Unlike a smaller
    /// socket buffer, this does not limit the bytes in flight to a high-latency client.
    pub unsent_bytes_max: Option<usize>,
    /// The source address of outgoing connections, if the destination has the same IP family.
    pub local: Option<IpAddr>,
}

impl SocketOptions {
    fn apply(self, socket: &socket2::Socket) -> io::Result<()> {
        socket.set_tcp_nodelay(true)?;
        socket.set_tcp_keepalive(&KEEPALIVE)?;
        if let Some(timeout) = self.write_timeout {
            platform::current().set_write_timeout(socket.as_fd(), timeout)?;
        }
        if let Some(bytes) = self.unsent_bytes_max {
            platform::current().limit_unsent(socket.as_fd(), bytes);
        }
        Ok(())
    }

    /// Listens on an address. Both `0.0.0.0` and `[::]` bind all IPv4 and IPv6 addresses, or only
    /// IPv4 addresses on a machine without IPv6.
    ///
    /// # Errors
    /// Fails if the socket cannot be created, configured or bound.
    pub fn listen(self, address: SocketAddr) -> io::Result<TcpListener> {
        if !address.ip().is_unspecified() {
            return self.listen_at(address);
        }
        match self.listen_at((Ipv6Addr::UNSPECIFIED, address.port()).into()) {
            Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
                self.listen_at((Ipv4Addr::UNSPECIFIED, address.port()).into())
            }
            bound => bound,
        }
    }

    fn listen_at(self, address: SocketAddr) -> io::Result<TcpListener> {
        let socket = socket2::Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        if address.is_ipv6() {
            socket.set_only_v6(false)?;
        }
        socket.set_reuse_address(true)?;
        if self.reuses_port {
            socket.set_reuse_port(true)?;
        }
        // Accepted connections inherit the options of the listening socket.
        self.apply(&socket)?;
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        // The kernel caps the backlog at `net.core.somaxconn`.
        socket.listen(i32::MAX)?;
        TcpListener::from_std(socket.into())
    }

    /// Connects over one route, without a timeout.
    ///
    /// # Errors
    /// Fails if the socket cannot be created, bound, connected or configured.
    pub async fn connect(self, route: &Route) -> io::Result<Socket> {
        let Some(address) = route.address else {
            return Ok(Socket::Unix(UnixStream::connect(&route.url.host).await?));
        };
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        if let Some(local) = self.local.filter(|local| local.is_ipv4() == address.is_ipv4()) {
            socket.bind(SocketAddr::new(local, 0))?;
        }
        let stream = socket.connect(address).await?;
        self.apply(&SockRef::from(&stream))?;
        Ok(Socket::Tcp(stream))
    }

    /// Connects over the first route that succeeds, without a timeout.
    ///
    /// # Errors
    /// Returns the last error if all routes fail, or `AddrNotAvailable` if there are none.
    pub async fn connect_any(
        self,
        routes: &[Route],
        clock: &dyn detcd_env::Clock,
    ) -> io::Result<Socket> {
        let mut untried = routes.iter();
        let mut attempts = Vec::new();
        let mut failure = io::Error::from(io::ErrorKind::AddrNotAvailable);
        loop {
            if let Some(route) = untried.next() {
                attempts.push(self.connect(route).boxed());
            }
            if attempts.is_empty() {
                return Err(failure);
            }

            // Start the next route after a failure or a short delay. Earlier attempts keep running.
            let first = select_all(attempts.iter_mut()).map(|(ended, index, _)| (ended, index));
            match clock.within(FALLBACK_DELAY, first).await {
                Some((Ok(socket), _)) => return Ok(socket),
                Some((Err(error), index)) => {
                    failure = error;
                    drop(attempts.remove(index));
                }
                None => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_config::url::Url;
    use detcd_env::RealClock;
    use tokio::net::TcpStream;

    fn route(address: SocketAddr) -> Route {
        Route::fixed(&Url::parse(&format!("http://{address}")).unwrap()).unwrap()
    }

    fn local() -> SocketAddr {
        (Ipv4Addr::LOCALHOST, 0).into()
    }

    #[tokio::test]
    async fn options_apply_to_dialed_and_accepted_sockets() {
        let write_timeout = Some(Duration::from_secs(5));

        // Only Linux has more than one loopback address.
        let from = IpAddr::from([127, 0, 0, if cfg!(target_os = "linux") { 2 } else { 1 }]);
        let unsent_bytes_max = Some(20_000);
        let options = SocketOptions {
            reuses_port: false,
            write_timeout,
            unsent_bytes_max,
            local: Some(from),
        };
        let listener = options.listen(local()).unwrap();
        let dialed = options.connect(&route(listener.local_addr().unwrap())).await.unwrap();
        let Socket::Tcp(dialed) = dialed else { panic!("expected a TCP socket") };
        assert_eq!(dialed.local_addr().unwrap().ip(), from);

        for stream in [dialed, listener.accept().await.unwrap().0] {
            let socket = SockRef::from(&stream);
            assert!(socket.keepalive().unwrap() && socket.tcp_nodelay().unwrap());
            assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(30));
            #[cfg(target_os = "linux")]
            assert_eq!(socket.tcp_user_timeout().unwrap(), write_timeout);
            #[cfg(target_os = "linux")]
            assert_eq!(socket.tcp_notsent_lowat().unwrap(), 20_000);
        }
    }

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: a backlog of 0")]
    async fn connect_any_skips_refused_and_unresponsive_addresses() {
        let options = SocketOptions::default();
        let bound = || {
            let socket = socket2::Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
            socket.bind(&local().into()).unwrap();
            (socket.local_addr().unwrap().as_socket().unwrap(), socket)
        };
        let (refusing, _unused) = bound();
        let (silent, full) = bound();

        // A listener whose backlog is full drops further attempts.
        full.listen(0).unwrap();
        let _first = TcpStream::connect(silent).await.unwrap();
        let listener = options.listen(local()).unwrap();
        let routes = [silent, refusing, listener.local_addr().unwrap()].map(route);
        let socket = options.connect_any(&routes, &RealClock::new()).await.unwrap();
        assert!(matches!(socket, Socket::Tcp(to) if to.peer_addr().ok() == routes[2].address));

        let refused = options.connect_any(&routes[1..2], &RealClock::new()).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
    }
}
