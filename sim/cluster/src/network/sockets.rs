//! Simulated TCP connections. They wrap those of madsim, and add buffers that fill up, short reads
//! and writes, stalls, resets, half-closing, and connection attempts that get no response.

use crate::owned::Undo;
use detcd_net::{Accepted, Listen, Opened, Socket};
use futures::FutureExt;
use futures::future::BoxFuture;
use madsim::net::ipvs::{Scheduler, ServiceAddr};
use madsim::net::{NetSim, TcpListener, TcpStream};
use madsim::task::NodeId;
use sim_machine::random::SimRng;
use sim_machine::timer::{self, Timer};
use sim_plan::options::{Options, Wire};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Retry interval for a lost connection attempt.
const SYN_PAUSE: Duration = Duration::from_millis(200);
/// Initial retransmission timeout, as on Linux. It doubles with each loss.
const RETRANSMISSION: Duration = Duration::from_millis(200);
/// Maximum delay from packet loss: the fourth attempt always arrives.
pub const RETRANSMISSION_MAX: Duration = RETRANSMISSION.saturating_mul(1 + 2 + 4);
/// The longest stall of a read.
const STALL_MS_MAX: u64 = 10;
/// On a link with a limited rate, the connections of a machine alternate in packets of this size.
const PACKET_BYTES: usize = 500;
/// The ports on which members call each other: the usual one, the one after a move, and those of
/// the two URLs with host names.
pub(crate) const PEER_PORTS: [u16; 4] = [2380, 2381, 2382, 2383];

/// The addresses of a sender and a receiver.
pub type Link = (IpAddr, IpAddr);

/// The sockets of one run.
struct Sockets {
    wire: Wire,
    /// Whether members use these sockets too. Clients always do.
    carry_grpc: bool,
    rng: SimRng,
    /// For each listening address, the connections that it has not accepted yet.
    listeners: BTreeMap<SocketAddr, Weak<Backlog>>,
    /// The open connections, each with the link from its client to its server.
    connections: Vec<(Link, Weak<Mutex<Connection>>)>,
    redirects: BTreeMap<SocketAddr, SocketAddr>,
    failing_accepts: Vec<IpAddr>,
    /// The initial members that seem to be down until they first serve. See
    /// `Options::starts_together`.
    not_yet_up: Vec<IpAddr>,
    /// The machines whose connection attempts are dropped.
    blocked_dialers: Vec<NodeId>,
    /// Outbound peer bandwidth limit per member.
    bytes_per_second: Option<u64>,
    /// The time at which each machine's link will finish sending its queued packets.
    link_free_at: BTreeMap<NodeId, Instant>,
    impaired: Vec<Arc<ImpairedLinks>>,
    /// By the address of a client.
    interceptors: BTreeMap<IpAddr, Wrap>,
}

/// Wraps the server's end of a connection.
type Wrap = Rc<dyn Fn(SimSocket) -> Box<dyn Socket>>;

/// A fault on a single link.
pub enum Impairment {
    Latency(Range<Duration>),
    Loss {
        per_mille: u64,
    },
    /// The sender's connections to the receiver are reset, new ones right after they are opened.
    Reset,
}

struct ImpairedLinks {
    links: Vec<Link>,
    impairment: Impairment,
}

impl Sockets {
    fn is_not_yet_up(&self, address: SocketAddr) -> bool {
        PEER_PORTS.contains(&address.port()) && self.not_yet_up.contains(&address.ip())
    }

    fn resets(&self, link: Link) -> bool {
        self.impaired.iter().any(|impaired| {
            matches!(impaired.impairment, Impairment::Reset) && impaired.links.contains(&link)
        })
    }

    /// Picks how long a packet takes on a link. `None` if it takes the usual time.
    fn sample_latency(&mut self, link: Link) -> Option<Duration> {
        let mut latency = Duration::ZERO;
        for impaired in self.impaired.iter().filter(|impaired| impaired.links.contains(&link)) {
            match &impaired.impairment {
                Impairment::Latency(Range { start, end }) => {
                    let spread_us = (*end - *start).as_micros() as u64;
                    latency += *start + Duration::from_micros(self.rng.below(spread_us));
                }
                Impairment::Loss { per_mille } => {
                    // TCP turns a loss into a delay: 200, 600 or 1,400 ms in total for one, two or
                    // three consecutive losses.
                    let mut waited = Duration::ZERO;
                    while waited < RETRANSMISSION_MAX && self.rng.chance(*per_mille) {
                        waited = 2 * waited + RETRANSMISSION;
                    }
                    latency += waited;
                }
                Impairment::Reset => {}
            }
        }
        if latency.is_zero() { None } else { Some(latency) }
    }

    /// Queues a packet on the link of the current machine. The timer ends when it is sent. `None`
    /// if the rate is not limited.
    fn queue_packet(&mut self, bytes: usize) -> Option<Timer> {
        let transmit_time =
            Duration::from_micros(bytes as u64 * 1_000_000 / self.bytes_per_second?);
        let now = Instant::now();
        let free_at = self.link_free_at.entry(madsim::plugin::node()).or_insert(now);
        *free_at = now.max(*free_at) + transmit_time;
        Some(timer::sleep(*free_at - now))
    }

    /// Decides whether a read is short, and then how many of the `available` bytes it returns.
    fn sample_short_read(&mut self, available: usize) -> Option<usize> {
        if !self.rng.chance(self.wire.short_reads_per_mille) {
            return None;
        }
        if available <= 1 {
            return Some(available);
        }
        Some(self.rng.log_between(1, available as u64) as usize)
    }

    /// Decides whether the next read stalls. That is more likely after a short read, because the
    /// reader would otherwise get the remaining bytes without yielding.
    fn sample_stall(&mut self, after_short_read: bool) -> Option<Timer> {
        let mut per_mille = self.wire.stalls_per_mille;
        if after_short_read {
            per_mille *= 4;
        }
        if !self.rng.chance(per_mille) {
            return None;
        }
        Some(timer::sleep(Duration::from_millis(self.rng.log_between(1, STALL_MS_MAX))))
    }
}

/// The shared state of the connections that a listener has not accepted yet, oldest first.
type Backlog = Mutex<VecDeque<Arc<Mutex<Connection>>>>;

thread_local! {
    /// The sockets of the current run. Each run has its own thread.
    static SOCKETS: RefCell<Option<Sockets>> = const { RefCell::new(None) };
}

fn with_sockets<T>(work: impl FnOnce(&mut Sockets) -> T) -> T {
    SOCKETS.with_borrow_mut(|sockets| work(sockets.as_mut().expect("run should have started")))
}

fn refused() -> io::Error {
    io::Error::new(ErrorKind::ConnectionRefused, "connection refused")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
}

/// Sets up the sockets of the run on this thread.
pub fn begin(seed: u64, options: &Options) {
    SOCKETS.set(Some(Sockets {
        wire: options.wire,
        carry_grpc: options.uses_tcp(),
        rng: SimRng::new(seed, "sockets"),
        listeners: BTreeMap::new(),
        connections: Vec::new(),
        redirects: BTreeMap::new(),
        failing_accepts: Vec::new(),
        not_yet_up: Vec::new(),
        blocked_dialers: Vec::new(),
        bytes_per_second: None,
        link_free_at: BTreeMap::new(),
        impaired: Vec::new(),
        interceptors: BTreeMap::new(),
    }));
}

/// Wraps the server's end of each connection that `client` opens from now on.
pub(crate) fn intercept(client: IpAddr, wrap: impl Fn(SimSocket) -> Box<dyn Socket> + 'static) {
    with_sockets(|sockets| sockets.interceptors.insert(client, Rc::new(wrap)));
}

fn intercepted(socket: SimSocket, client: IpAddr) -> Box<dyn Socket> {
    match with_sockets(|sockets| sockets.interceptors.get(&client).cloned()) {
        Some(wrap) => wrap(socket),
        None => Box::new(socket),
    }
}

/// Refuses connections to a machine's peer ports until it first accepts one there.
pub(crate) fn refuse_until_up(machine: IpAddr) {
    with_sockets(|sockets| sockets.not_yet_up.push(machine));
}

/// Whether a process listens at this address.
pub fn is_listening(address: SocketAddr) -> bool {
    with_sockets(|sockets| sockets.listeners.get(&address).is_some_and(|it| it.strong_count() > 0))
}

/// Whether gRPC between members travels over these sockets.
pub(crate) fn carry_grpc() -> bool {
    with_sockets(|sockets| sockets.carry_grpc)
}

/// How a client sends its requests.
#[derive(Clone, Copy)]
pub(crate) enum Encoding {
    Protobuf,
    Gzip,
    JsonInHttp1,
    JsonInHttp2,
}

/// Picks the encoding for a new channel of a client.
pub(crate) fn pick_encoding() -> Encoding {
    use Encoding::{Gzip, JsonInHttp1, JsonInHttp2, Protobuf};
    with_sockets(|Sockets { wire, rng, .. }| {
        if rng.chance(wire.json_per_mille) {
            *rng.pick(&[JsonInHttp1, JsonInHttp1, JsonInHttp2])
        } else if rng.chance(100) {
            Gzip
        } else {
            Protobuf
        }
    })
}

/// Resets all connections that were made to this address.
pub(crate) fn reset(server: IpAddr) {
    reset_where(|(_, to)| to == server);
}

/// Resets the connections whose link from client to server matches.
fn reset_where(matches: impl Fn(Link) -> bool) {
    let all = with_sockets(|sockets| sockets.connections.clone());
    for (_, connection) in all.iter().filter(|(link, _)| matches(*link)) {
        if let Some(connection) = connection.upgrade() {
            lock(&connection).reset();
        }
    }
}

/// Resets the connections to peer ports that their dialers have closed with bytes still on the way,
/// as TCP keepalive does if the link stays down.
pub(crate) fn reset_abandoned_peer_connections() {
    let all = with_sockets(|sockets| sockets.connections.clone());
    for connection in all.iter().filter_map(|(_, connection)| connection.upgrade()) {
        let mut connection = lock(&connection);
        let pipe = &connection.pipes[TO_SERVER];
        if connection.is_to_peer_port && pipe.is_shut_down && pipe.unread > 0 {
            connection.reset();
        }
    }
}

/// Makes accepting fail on all ports of this address.
pub fn fail_accepts(server: IpAddr) -> Undo {
    with_sockets(|sockets| sockets.failing_accepts.push(server));
    Undo::new(move || with_sockets(|sockets| sockets.failing_accepts.retain(|ip| *ip != server)))
}

/// Drops a machine's connection attempts, as a stateful firewall does. Its existing connections
/// and those that other machines open to it keep working.
pub fn block_dialing(node: NodeId) -> Undo {
    with_sockets(|sockets| sockets.blocked_dialers.push(node));
    Undo::new(move || {
        with_sockets(|sockets| sockets.blocked_dialers.retain(|blocked| *blocked != node))
    })
}

/// Limits each member's outbound peer bandwidth.
pub fn limit_rate(bytes_per_second: u64) -> Undo {
    with_sockets(|sockets| sockets.bytes_per_second = Some(bytes_per_second));
    Undo::new(|| with_sockets(|sockets| sockets.bytes_per_second = None))
}

/// Delays or loses the packets on some links, or resets their connections.
pub fn impair(links: Vec<Link>, impairment: Impairment) -> Undo {
    if matches!(impairment, Impairment::Reset) {
        reset_where(|link| links.contains(&link));
    }

    let impaired = Arc::new(ImpairedLinks { links, impairment });
    with_sockets(|sockets| sockets.impaired.push(impaired.clone()));
    Undo::new(move || {
        with_sockets(|sockets| sockets.impaired.retain(|other| !Arc::ptr_eq(other, &impaired)))
    })
}

/// Flushes the data buffered in a madsim stream as one packet, with the link's injected delay.
fn send_packet(tcp: &mut TcpStream, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
    let link = (tcp.local_addr()?.ip(), tcp.peer_addr()?.ip());
    let Some(latency) = with_sockets(|sockets| sockets.sample_latency(link)) else {
        return Pin::new(tcp).poll_flush(cx);
    };

    // madsim has one latency for all links, and samples it when a packet is sent, so that setting
    // is replaced for the duration of this flush.
    let net = NetSim::current();
    let mut other_latency = latency..latency + Duration::from_nanos(1);
    net.update_config(|config| std::mem::swap(&mut config.send_latency, &mut other_latency));
    let sent = Pin::new(tcp).poll_flush(cx);
    net.update_config(|config| config.send_latency = other_latency);
    sent
}

/// Redirects new connections from one address to another. Dropping the returned guard removes the
/// redirect and resets the connections to the destination host.
pub fn redirect(from: SocketAddr, to: SocketAddr) -> Undo {
    NetSim::current().global_ipvs().add_service(tonic_service(from), Scheduler::RoundRobin);
    NetSim::current().global_ipvs().add_server(tonic_service(from), &to.to_string());
    with_sockets(|sockets| sockets.redirects.insert(from, to));

    Undo::new(move || {
        NetSim::current().global_ipvs().del_service(tonic_service(from));
        with_sockets(|sockets| sockets.redirects.remove(&from));
        reset(to.ip());
    })
}

/// The address of a service of madsim's tonic, which madsim routes as UDP.
fn tonic_service(address: SocketAddr) -> ServiceAddr {
    ServiceAddr::Udp(address.to_string())
}

// The indices into `Connection::pipes`.
const TO_CLIENT: usize = 0;
const TO_SERVER: usize = 1;

/// The state that both ends of a connection share.
#[derive(Default)]
struct Connection {
    /// The two directions of the connection, indexed by `TO_CLIENT` and `TO_SERVER`.
    pipes: [Pipe; 2],
    is_reset: bool,
    discards_writes: bool,
    is_to_peer_port: bool,
}

impl Connection {
    fn reset(&mut self) {
        self.is_reset = true;
        self.wake_both_ends();
    }

    fn wake_both_ends(&mut self) {
        for pipe in &mut self.pipes {
            pipe.wake();
        }
    }
}

/// One direction of a connection.
#[derive(Default)]
struct Pipe {
    /// The bytes that were written and not read yet. madsim's stream carries the bytes themselves.
    unread: usize,
    is_shut_down: bool,
    has_lost_reader: bool,
    /// The number of faults that keep the reader from reading.
    holds: u32,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    fn wake(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
        self.wake_writer();
    }

    fn wake_writer(&mut self) {
        if let Some(writer) = self.writer.take() {
            writer.wake();
        }
    }
}

/// Injects faults into one connection.
pub(crate) struct Control(Arc<Mutex<Connection>>);

impl Control {
    pub(crate) fn reset(&self) {
        lock(&self.0).reset();
    }

    /// Holds back the server's output, including what is already on its way.
    pub(crate) fn hold_output(&self) -> Undo {
        lock(&self.0).pipes[TO_CLIENT].holds += 1;

        let connection = self.0.clone();
        Undo::new(move || {
            let pipe = &mut lock(&connection).pipes[TO_CLIENT];
            pipe.holds -= 1;
            pipe.wake();
        })
    }
}

/// One end of a connection.
pub(crate) struct SimSocket {
    tcp: TcpStream,
    connection: Arc<Mutex<Connection>>,
    /// The index of the pipe that this end reads.
    inbound: usize,
    stall: Option<Timer>,
    /// The next packet waits for a link with a limited rate.
    sending: Option<Timer>,
    /// Notified the first time this end has drained its inbound pipe, which may take several short
    /// reads.
    pub(crate) on_first_read: Option<oneshot::Sender<()>>,
}

impl SimSocket {
    fn new(tcp: TcpStream, connection: Arc<Mutex<Connection>>, inbound: usize) -> SimSocket {
        SimSocket { tcp, connection, inbound, stall: None, sending: None, on_first_read: None }
    }

    pub(crate) fn control(&self) -> Control {
        Control(self.connection.clone())
    }

    /// The index of the pipe that this end writes.
    fn outbound(&self) -> usize {
        1 - self.inbound
    }

    /// Resets a new connection as a proxy would: the client can send its request before it learns
    /// of the reset. Otherwise the connection would look refused, as if the server were down.
    fn intercept(&mut self) {
        let mut connection = lock(&self.connection);
        connection.is_reset = true;
        connection.discards_writes = true;
        self.stall = Some(timer::sleep(Duration::from_millis(1)));
    }

    /// Connects from the current node, without a timeout. Fails with `ConnectionRefused` if there
    /// is no listener.
    pub(crate) async fn connect(address: SocketAddr) -> io::Result<SimSocket> {
        while with_sockets(|sockets| sockets.blocked_dialers.contains(&madsim::plugin::node())) {
            timer::sleep(SYN_PAUSE).await;
        }

        loop {
            let to =
                with_sockets(|sockets| sockets.redirects.get(&address).copied().unwrap_or(address));
            if with_sockets(|sockets| sockets.is_not_yet_up(to)) {
                timer::sleep(Duration::from_millis(1)).await;
                return Err(refused());
            }

            let connected = TcpStream::connect(to).await;
            let backlog =
                with_sockets(|sockets| sockets.listeners.get(&to).and_then(Weak::upgrade));
            let Some(backlog) = backlog else {
                return Err(refused());
            };

            if let Ok(tcp) = connected {
                let link = (tcp.local_addr()?.ip(), to.ip());
                let connection = Arc::<Mutex<Connection>>::default();
                lock(&connection).is_to_peer_port = PEER_PORTS.contains(&to.port());
                lock(&backlog).push_back(connection.clone());
                with_sockets(|sockets| {
                    sockets.connections.retain(|(_, connection)| connection.strong_count() > 0);
                    sockets.connections.push((link, Arc::downgrade(&connection)));
                });
                let mut socket = SimSocket::new(tcp, connection, TO_CLIENT);
                if with_sockets(|sockets| sockets.resets(link)) {
                    socket.intercept();
                }
                return Ok(socket);
            }

            // A listener exists, so the attempt was lost in the network.
            drop(backlog);
            timer::sleep(SYN_PAUSE).await;
        }
    }
}

impl AsyncRead for SimSocket {
    /// Reads from the inbound pipe. The read may be randomly shortened, and may delay the next one.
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
        if pipe.holds > 0 {
            return Poll::Pending;
        }
        if pipe.unread == 0 {
            // Returning without filling the buffer signals EOF.
            return if pipe.is_shut_down { Poll::Ready(Ok(())) } else { Poll::Pending };
        }

        let available = pipe.unread.min(buffer.remaining());
        let short_length = with_sockets(|sockets| sockets.sample_short_read(available));
        let mut part =
            ReadBuf::new(buffer.initialize_unfilled_to(short_length.unwrap_or(available)));
        ready!(Pin::new(&mut this.tcp).poll_read(cx, &mut part))?;
        let read = part.filled().len();
        buffer.advance(read);

        pipe.unread -= read;
        pipe.wake_writer();
        if pipe.unread == 0
            && let Some(on_first_read) = this.on_first_read.take()
        {
            let _nobody_waits = on_first_read.send(());
        }
        this.stall = with_sockets(|sockets| sockets.sample_stall(short_length.is_some()));
        Poll::Ready(Ok(()))
    }
}

impl Socket for SimSocket {}

impl AsyncWrite for SimSocket {
    /// Writes as many bytes as fit into the simulated socket buffer.
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let mut connection = lock(&this.connection);
        let Connection { is_reset, discards_writes, is_to_peer_port, .. } = *connection;
        if discards_writes {
            return Poll::Ready(Ok(bytes.len()));
        }
        let pipe = &mut connection.pipes[this.outbound()];
        if is_reset || pipe.has_lost_reader || pipe.is_shut_down {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }

        let buffer_bytes = with_sockets(|sockets| sockets.wire.buffer_bytes);
        let space = buffer_bytes - pipe.unread;
        let mut part = &bytes[..bytes.len().min(space)];
        // As on Linux, a write that does not fit waits until a third of the buffer is free. madsim
        // needs a millisecond for each packet. If every gap were filled at once, the packets of a
        // busy connection would get ever shorter, and the connection ever slower (the silly window
        // syndrome of RFC 813).
        if space < bytes.len().min(buffer_bytes.div_ceil(3)) {
            pipe.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }

        // If the peer bandwidth is limited, wait for the link and then write only one packet.
        let packet_bytes = part.len().min(PACKET_BYTES);
        if is_to_peer_port && this.sending.is_none() {
            this.sending = with_sockets(|sockets| sockets.queue_packet(packet_bytes));
        }
        if let Some(sending) = &mut this.sending {
            ready!(sending.poll_unpin(cx));
            this.sending = None;
            part = &part[..packet_bytes];
        }

        if !part.is_empty() {
            // madsim's stream buffers the whole write and sends it on flush.
            ready!(Pin::new(&mut this.tcp).poll_write(cx, part))?;
            ready!(send_packet(&mut this.tcp, cx))?;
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
        let pipe = &mut lock(&self.connection).pipes[self.outbound()];
        pipe.is_shut_down = true;
        pipe.wake();
        Poll::Ready(Ok(()))
    }
}

impl Drop for SimSocket {
    fn drop(&mut self) {
        let mut connection = lock(&self.connection);
        connection.pipes[self.inbound].has_lost_reader = true;
        connection.pipes[self.outbound()].is_shut_down = true;
        connection.wake_both_ends();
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
        let tcp = TcpListener::bind(address).await?;
        let backlog = Arc::default();
        with_sockets(|sockets| sockets.listeners.insert(address, Arc::downgrade(&backlog)));
        Ok(SimListener { tcp, ip: address.ip(), backlog })
    }
}

impl Listen for SimListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async {
            if PEER_PORTS.contains(&self.tcp.local_addr()?.port()) {
                with_sockets(|sockets| sockets.not_yet_up.retain(|ip| *ip != self.ip));
            }
            if with_sockets(|sockets| sockets.failing_accepts.contains(&self.ip)) {
                return Err(io::Error::other("too many open files"));
            }

            let (tcp, from) = self.tcp.accept().await?;
            let connection = lock(&self.backlog).pop_front().expect("connection should be queued");
            let socket = SimSocket::new(tcp, connection, TO_SERVER);
            let socket = intercepted(socket, from.ip());
            let opened = Opened { socket, is_secure: false, names: None };
            let open = Box::new(|_| async { Ok(opened) }.boxed());
            Ok(Accepted { from: Some(from.ip()), may_have_tls: false, open })
        })
    }
}

impl Drop for SimListener {
    fn drop(&mut self) {
        for connection in lock(&self.backlog).drain(..) {
            lock(&connection).reset();
        }
    }
}
