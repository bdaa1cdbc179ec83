//! TCP connections of the simulated network, with what madsim's lack: buffers that fill up, short
//! reads and writes, stalls, resets, a shutdown, and connection attempts that get no response.

use crate::options::Wire;
use crate::random::SimRng;
use crate::timer::{self, Timer};
use detcd_net::{Accepted, Listen, Opened};
use futures::FutureExt;
use futures::future::BoxFuture;
use madsim::net::ipvs::{Scheduler, ServiceAddr};
use madsim::net::{NetSim, TcpListener, TcpStream};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

/// The time after which a lost attempt to connect is repeated.
const SYN_PAUSE: Duration = Duration::from_millis(200);
/// The longest stall of a read.
const STALL_MS_MAX: u64 = 10;

/// The sockets of one run.
struct Sockets {
    /// `None` if members pass their messages as values. Clients always use TCP.
    wire: Option<Wire>,
    rng: SimRng,
    /// For each listening address, the connections that it has not accepted yet.
    listeners: BTreeMap<SocketAddr, Weak<Backlog>>,
    /// The open connections, with the address of their server.
    connections: Vec<(IpAddr, Weak<Mutex<Connection>>)>,
    redirects: BTreeMap<SocketAddr, SocketAddr>,
    failing_accepts: Vec<IpAddr>,
}

type Backlog = Mutex<VecDeque<Arc<Mutex<Connection>>>>;

thread_local! {
    /// Each run has a thread of its own.
    static SOCKETS: RefCell<Option<Sockets>> = const { RefCell::new(None) };
}

fn with<T>(work: impl FnOnce(&mut Sockets) -> T) -> T {
    SOCKETS.with_borrow_mut(|sockets| work(sockets.as_mut().expect("a run has begun")))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
}

/// Sets up the sockets of the run on this thread.
pub(crate) fn begin(seed: u64, wire: Option<Wire>) {
    let (listeners, connections, redirects, failing_accepts) = Default::default();
    let rng = SimRng::new(seed, "sockets");
    SOCKETS.set(Some(Sockets { wire, rng, listeners, connections, redirects, failing_accepts }));
}

/// Whether gRPC between members travels over these sockets.
pub(crate) fn carry_grpc() -> bool {
    with(|sockets| sockets.wire.is_some())
}

/// How a client sends its requests.
#[derive(Clone, Copy)]
pub(crate) enum Encoding {
    Protobuf,
    Gzip,
    JsonInHttp1,
    JsonInHttp2,
}

/// Draws that for a new client.
pub(crate) fn draw_encoding() -> Encoding {
    use Encoding::{Gzip, JsonInHttp1, JsonInHttp2, Protobuf};
    with(|Sockets { wire, rng, .. }| match wire {
        Some(wire) if rng.chance(wire.json_per_mille) => {
            *rng.pick(&[JsonInHttp1, JsonInHttp1, JsonInHttp2])
        }
        Some(_) if rng.chance(100) => Gzip,
        _ => Protobuf,
    })
}

/// Resets all connections that were made to this address.
pub(crate) fn reset(server: IpAddr) {
    let all = with(|sockets| sockets.connections.clone());
    for (_, connection) in all.iter().filter(|(to, _)| *to == server) {
        if let Some(connection) = connection.upgrade() {
            let mut connection = lock(&connection);
            connection.is_reset = true;
            connection.pipes.iter_mut().for_each(Pipe::wake);
        }
    }
}

/// Ends a fault when it is dropped.
pub(crate) struct Undo(Box<dyn Fn() + Send + Sync>);

impl Drop for Undo {
    fn drop(&mut self) {
        if madsim::runtime::Handle::try_current().is_ok() {
            self.0();
        }
    }
}

/// Makes accepting fail on all ports of this address.
pub(crate) fn fail_accepts(server: IpAddr) -> Undo {
    with(|sockets| sockets.failing_accepts.push(server));
    Undo(Box::new(move || with(|sockets| sockets.failing_accepts.retain(|ip| *ip != server))))
}

/// Lets new connections to one address arrive at another. Those end with the fault.
pub(crate) fn redirect(from: SocketAddr, to: SocketAddr) -> Undo {
    // madsim's tonic counts as UDP.
    let service = move || ServiceAddr::Udp(from.to_string());
    NetSim::current().global_ipvs().add_service(service(), Scheduler::RoundRobin);
    NetSim::current().global_ipvs().add_server(service(), &to.to_string());
    with(|sockets| sockets.redirects.insert(from, to));
    Undo(Box::new(move || {
        NetSim::current().global_ipvs().del_service(service());
        with(|sockets| sockets.redirects.remove(&from));
        reset(to.ip());
    }))
}

/// What both ends know of a connection.
#[derive(Default)]
struct Connection {
    /// Towards the client, and towards the server.
    pipes: [Pipe; 2],
    is_reset: bool,
}

/// One direction of a connection.
#[derive(Default)]
struct Pipe {
    unread: usize,
    is_shut_down: bool,
    has_lost_reader: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    fn wake(&mut self) {
        self.reader.take().into_iter().chain(self.writer.take()).for_each(Waker::wake);
    }
}

/// One end of a connection.
pub(crate) struct SimSocket {
    tcp: TcpStream,
    connection: Arc<Mutex<Connection>>,
    /// The index of the pipe that this end reads.
    inbound: usize,
    stall: Option<Timer>,
    /// Is told of the first byte that is read.
    pub(crate) greeted: Option<oneshot::Sender<()>>,
}

impl SimSocket {
    /// Connects from the present node. It has no timeout.
    pub(crate) async fn connect(address: SocketAddr) -> io::Result<SimSocket> {
        loop {
            let to = with(|sockets| sockets.redirects.get(&address).copied().unwrap_or(address));
            let connected = TcpStream::connect(to).await;
            let backlog = with(|sockets| sockets.listeners.get(&to).and_then(Weak::upgrade));
            let Some(backlog) = backlog else {
                return Err(io::Error::new(ErrorKind::ConnectionRefused, "connection refused"));
            };
            if let Ok(tcp) = connected {
                let connection = Arc::<Mutex<Connection>>::default();
                lock(&backlog).push_back(connection.clone());
                with(|sockets| {
                    sockets.connections.retain(|(_, connection)| connection.strong_count() > 0);
                    sockets.connections.push((to.ip(), Arc::downgrade(&connection)));
                });
                return Ok(SimSocket { tcp, connection, inbound: 0, stall: None, greeted: None });
            }
            drop(backlog);
            timer::sleep(SYN_PAUSE).await;
        }
    }
}

impl AsyncRead for SimSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if let Some(stall) = &mut this.stall {
            ready!(stall.poll_unpin(cx));
            this.stall = None;
        }
        let mut connection = lock(&this.connection);
        if connection.is_reset {
            return Poll::Ready(Err(ErrorKind::ConnectionReset.into()));
        }
        let pipe = &mut connection.pipes[this.inbound];
        pipe.reader = Some(cx.waker().clone());
        if pipe.unread == 0 {
            return if pipe.is_shut_down { Poll::Ready(Ok(())) } else { Poll::Pending };
        }
        let mut most = pipe.unread.min(buffer.remaining());
        let is_short = with(|Sockets { wire, rng, .. }| {
            let is_short = rng.chance(wire.unwrap_or_default().short_reads_per_mille);
            most =
                if is_short && most > 1 { rng.log_between(1, most as u64) as usize } else { most };
            is_short
        });
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(most));
        ready!(Pin::new(&mut this.tcp).poll_read(cx, &mut part))?;
        let read = part.filled().len();
        buffer.advance(read);
        pipe.unread -= read;
        pipe.writer.take().into_iter().for_each(Waker::wake);
        this.greeted.take().map(|greeted| greeted.send(()));
        // Without a pause, the reader would take the rest in the same turn.
        this.stall = with(|Sockets { wire, rng, .. }| {
            let stalls = wire.unwrap_or_default().stalls_per_mille;
            let stalls = rng.chance(if is_short { 4 * stalls } else { stalls });
            stalls.then(|| timer::sleep(Duration::from_millis(rng.log_between(1, STALL_MS_MAX))))
        });
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for SimSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let mut connection = lock(&this.connection);
        let is_reset = connection.is_reset;
        let pipe = &mut connection.pipes[1 - this.inbound];
        if is_reset || pipe.has_lost_reader || pipe.is_shut_down {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        let buffer_bytes = with(|sockets| sockets.wire.unwrap_or_default().buffer_bytes);
        let space = buffer_bytes - pipe.unread;
        let part = &bytes[..bytes.len().min(space)];
        // As on Linux, a write that does not fit waits until a third of the buffer is free. madsim
        // needs a millisecond for each packet. If every gap were filled at once, the packets of a
        // busy connection would get ever shorter, and the connection ever slower (the silly window
        // syndrome of RFC 813).
        if space < bytes.len().min(buffer_bytes.div_ceil(3)) {
            pipe.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        if !part.is_empty() {
            // madsim's stream takes everything at once, and sends it when it is flushed.
            ready!(Pin::new(&mut this.tcp).poll_write(cx, part))?;
            ready!(Pin::new(&mut this.tcp).poll_flush(cx))?;
            if pipe.unread == 0 {
                pipe.wake();
            }
            pipe.unread += part.len();
        }
        Poll::Ready(Ok(part.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let pipe = &mut lock(&self.connection).pipes[1 - self.inbound];
        pipe.is_shut_down = true;
        pipe.wake();
        Poll::Ready(Ok(()))
    }
}

impl Drop for SimSocket {
    fn drop(&mut self) {
        let pipes = &mut lock(&self.connection).pipes;
        pipes[self.inbound].has_lost_reader = true;
        pipes[1 - self.inbound].is_shut_down = true;
        pipes.iter_mut().for_each(Pipe::wake);
    }
}

/// A listening socket.
pub(crate) struct SimListener {
    tcp: TcpListener,
    ip: IpAddr,
    backlog: Arc<Backlog>,
}

impl SimListener {
    pub(crate) async fn bind(address: SocketAddr) -> io::Result<SimListener> {
        let (tcp, backlog) = (TcpListener::bind(address).await?, Arc::default());
        with(|sockets| sockets.listeners.insert(address, Arc::downgrade(&backlog)));
        Ok(SimListener { tcp, ip: address.ip(), backlog })
    }
}

impl Listen for SimListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async {
            if with(|sockets| sockets.failing_accepts.contains(&self.ip)) {
                return Err(io::Error::other("too many open files"));
            }
            let (tcp, from) = self.tcp.accept().await?;
            let connection = lock(&self.backlog).pop_front().expect("its client has added it");
            let socket = SimSocket { tcp, connection, inbound: 1, stall: None, greeted: None };
            let opened = Opened { socket: Box::new(socket), is_secure: false, names: None };
            let open = Box::new(|_| async { Ok(opened) }.boxed());
            Ok(Accepted { from: Some(from.ip()), may_have_tls: false, open })
        })
    }
}

impl Drop for SimListener {
    fn drop(&mut self) {
        for connection in lock(&self.backlog).drain(..) {
            let mut connection = lock(&connection);
            connection.is_reset = true;
            connection.pipes.iter_mut().for_each(Pipe::wake);
        }
    }
}
