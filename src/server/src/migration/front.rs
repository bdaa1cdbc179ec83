//! The front: the sockets of `--listen-front-urls`, at which the clients of the source cluster
//! connect. Depending on the mode, connections are forwarded to the source, wait in the kernel's
//! backlog, or are served here. A change of mode closes ("cuts") all open connections.

use detcd_env::locks::{Mutex, MutexGuard};
use detcd_env::{Clock, Mono, RateLimiter, Signal};
use detcd_net::{Accepted, Listen, Opened, Socket};
use futures::future::BoxFuture;
use std::collections::btree_map::{BTreeMap, Entry};
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::sync::oneshot;

/// The pause after accepting a connection failed, usually because no file descriptor was free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How long the source may take to accept a connection.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The buffer for each direction of a forwarded connection.
const BUFFER_BYTES: usize = 32 << 10;

/// Opens a connection to `--forward-url`, without TLS.
pub type DialSource =
    Arc<dyn Fn() -> BoxFuture<'static, io::Result<Box<dyn Socket>>> + Send + Sync>;

/// The sockets at which this member accepts the clients of the source cluster, and the way to
/// forward them.
pub struct FrontPorts {
    /// Those of `--listen-front-urls`.
    pub listeners: Vec<Box<dyn Listen>>,
    /// Reaches the source.
    pub dial: DialSource,
}

/// Where connections go.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    /// They wait in the kernel's backlog.
    #[default]
    Hold,
    /// They are relayed to the source.
    Forward,
    /// This member serves them.
    Serve,
}

/// The mode of this member, and its forwarded connections.
#[derive(Default)]
pub struct Front {
    /// True once this member is known not to forward clients to the source. Other members ask for
    /// this after a restart (see `gate`).
    pub(crate) is_gate_closed: Signal<bool>,
    /// The mode, and how often it has changed. A connection is cut when that count changes.
    mode: Signal<(Mode, u64)>,
    /// The number of forwarded connections.
    forwarded: Signal<u64>,
    /// The forwarded connections by client address. Dropping a sender cuts its connection.
    cuts: Mutex<Cuts>,
    /// The number for the next connection.
    numbers: AtomicU64,
    /// When and why the last connection could not be forwarded.
    failure: Signal<Option<(Mono, String)>>,
}

type Cuts = BTreeMap<Option<IpAddr>, BTreeMap<Rank, oneshot::Sender<()>>>;

/// The order in which connections are evicted: those that have sent nothing, and then the oldest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    has_sent: bool,
    number: u64,
}

/// Counts a forwarded connection until it is dropped.
struct Forwarded {
    front: Arc<Front>,
    from: Option<IpAddr>,
    number: u64,
}

impl Forwarded {
    /// Passes bytes on until one side ends. Fails if the source can't be reached.
    async fn relay(
        &self,
        accepted: Accepted,
        dial: DialSource,
        clock: &dyn Clock,
    ) -> io::Result<()> {
        let front = &self.front;
        let number = self.number;

        // The source is only dialed once the client has sent something.
        // `false`: no preference for HTTP/2.
        let Ok(Opened { mut socket, .. }) = (accepted.open)(false).await else { return Ok(()) };
        let Ok(first) = socket.read_u8().await else { return Ok(()) };
        // A connection that has sent data is evicted after the silent ones.
        if let Some(of_address) = front.cuts().get_mut(&self.from)
            && let Some(cut) = of_address.remove(&Rank { has_sent: false, number })
        {
            of_address.insert(Rank { has_sent: true, number }, cut);
        }

        let dialed = clock.within(DIAL_TIMEOUT, dial()).await;
        let dialed = dialed.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()));
        let failure = dialed.as_ref().err().map(|error| format!("--forward-url: {error}"));
        front.failure.set(failure.map(|text| (clock.now(), text)));
        let mut source = dialed?;

        if source.write_u8(first).await.is_ok() {
            use tokio::io::copy_bidirectional_with_sizes as copy;
            let _reset = copy(&mut socket, &mut source, BUFFER_BYTES, BUFFER_BYTES).await;
        }
        Ok(())
    }
}

impl Drop for Forwarded {
    fn drop(&mut self) {
        self.front.cut(self.from, self.number);
        self.front.forwarded.update(|count| *count -= 1);
    }
}

impl Front {
    /// Changes the mode. Unless it is `Forward`, nothing is forwarded any more when this completes.
    pub(crate) async fn set(&self, mode: Mode) {
        let (before, changes) = self.mode.get();
        if before != mode {
            tracing::info!(?mode, "the handling of connections to --listen-front-urls has changed");
            self.mode.set((mode, changes + 1));
        }
        if mode != Mode::Forward {
            self.forwarded.wait_for(|count| *count == 0).await;
        }
    }

    pub(crate) fn forwarded(&self) -> u64 {
        self.forwarded.get()
    }

    /// Why connections are not forwarded, if one has failed lately and none has succeeded since.
    pub(crate) fn failure(&self, now: Mono) -> Option<String> {
        self.failure.get().filter(|(at, _)| now - *at < 2 * DIAL_TIMEOUT).map(|(_, text)| text)
    }

    fn cuts(&self) -> MutexGuard<'_, Cuts> {
        self.cuts.lock().expect("no holder of this lock panics and goes on")
    }

    /// Unregisters a forwarded connection, which closes it.
    fn cut(&self, from: Option<IpAddr>, number: u64) {
        if let Entry::Occupied(mut of_address) = self.cuts().entry(from) {
            of_address.get_mut().remove(&Rank { has_sent: false, number });
            of_address.get_mut().remove(&Rank { has_sent: true, number });
            if of_address.get().is_empty() {
                of_address.remove();
            }
        }
    }

    /// Registers a new connection, and evicts another if there are `connections_max` already. The
    /// receiver completes when the new one is evicted in its turn.
    fn enter(
        self: &Arc<Self>,
        from: Option<IpAddr>,
        connections_max: u64,
    ) -> (Forwarded, oneshot::Receiver<()>) {
        if self.forwarded() >= connections_max
            && let Some((address, number)) = self.next_to_evict()
        {
            self.cut(address, number);
        }

        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        let (cut, is_cut) = oneshot::channel();
        self.cuts().entry(from).or_default().insert(Rank { has_sent: false, number }, cut);
        self.forwarded.update(|count| *count += 1);
        (Forwarded { front: self.clone(), from, number }, is_cut)
    }

    /// The client address with the most connections, and the number of the connection to evict from
    /// it: the oldest that has sent nothing, or else the oldest.
    fn next_to_evict(&self) -> Option<(Option<IpAddr>, u64)> {
        let cuts = self.cuts();
        let (address, connections) =
            cuts.iter().max_by_key(|(_, connections)| connections.len())?;
        let (rank, _) = connections.first_key_value()?;
        Some((*address, rank.number))
    }

    /// Accepts a connection while the mode is `wanted`. Also returns how often the mode has changed
    /// so far, so that the caller can close the connection at the next change.
    async fn accept(&self, listener: &dyn Listen, wanted: Mode) -> io::Result<(Accepted, u64)> {
        loop {
            let (_, changes) = self.mode.wait_for(|(mode, _)| *mode == wanted).await;
            let is_raw = wanted == Mode::Forward;
            let accepted = if is_raw { listener.accept_raw() } else { listener.accept() };
            tokio::select! {
                biased;
                () = self.changed(changes) => {}
                accepted = accepted => return Ok((accepted?, changes)),
            }
        }
    }

    /// Completes when the count of mode changes is no longer `changes`.
    async fn changed(&self, changes: u64) {
        self.mode.wait_for(|(_, now)| *now != changes).await;
    }

    /// Forwards the connections of a listener while the mode says so, at most `connections_max` of
    /// all listeners at once. This never completes.
    pub async fn forward(
        self: Arc<Self>,
        listener: Arc<dyn Listen>,
        dial: DialSource,
        clock: Arc<dyn Clock>,
        connections_max: u64,
    ) {
        let failures = Arc::new(RateLimiter::default());
        loop {
            let (accepted, changes) = match self.accept(&*listener, Mode::Forward).await {
                Ok(accepted) => accepted,
                Err(error) => {
                    log_failure(&error, &failures, &*clock);
                    clock.sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };

            let (counted, is_cut) = self.enter(accepted.from, connections_max);
            let dial = dial.clone();
            let clock = clock.clone();
            let failures = failures.clone();
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    () = counted.front.changed(changes) => {}
                    _ = is_cut => {}
                    relayed = counted.relay(accepted, dial, &*clock) => {
                        if let Err(error) = relayed {
                            log_failure(&error, &failures, &*clock);
                        }
                    }
                }
            });
        }
    }
}

fn log_failure(error: &io::Error, limiter: &RateLimiter, clock: &dyn Clock) {
    if let Some(others) = limiter.allows(clock.now()) {
        tracing::warn!(%error, others, "cannot forward a connection to --forward-url");
    }
}

/// A socket of the front, as the client port sees it: it has connections only in the mode `Serve`.
pub struct Served {
    /// Says whether this member serves the socket now.
    pub front: Arc<Front>,
    /// The socket, which the forwarding task shares.
    pub listener: Arc<dyn Listen>,
}

impl Listen for Served {
    fn accept(&self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async {
            let (accepted, changes) = self.front.accept(&*self.listener, Mode::Serve).await?;
            let Accepted { from, may_have_tls, open } = accepted;

            // Once the socket is opened, wrap it so that the next change of mode cuts it.
            let front = self.front.clone();
            let open = move |prefers_http2| -> BoxFuture<'static, _> {
                Box::pin(async move {
                    let opened: Opened = open(prefers_http2).await?;
                    let cut = Some(Box::pin(async move { front.changed(changes).await }) as _);
                    Ok(Opened {
                        socket: Box::new(Cuttable { socket: opened.socket, cut }),
                        ..opened
                    })
                })
            };
            Ok(Accepted { from, may_have_tls, open: Box::new(open) })
        })
    }
}

/// A connection that fails once the mode changes.
struct Cuttable {
    socket: Box<dyn Socket>,
    /// Completes when the mode changes; `None` once it has.
    cut: Option<BoxFuture<'static, ()>>,
}

impl Cuttable {
    /// The socket, or an error if the mode has changed. A later change wakes the task of `cx`.
    fn socket(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut Box<dyn Socket>>> {
        self.cut.take_if(|cut| cut.as_mut().poll(cx).is_ready());
        match self.cut {
            Some(_) => Ok(Pin::new(&mut self.socket)),
            None => Err(io::ErrorKind::ConnectionAborted.into()),
        }
    }
}

impl Socket for Cuttable {
    fn discard_output_on_close(&self) {
        self.socket.discard_output_on_close();
    }

    fn lift_output_limit(&self) {
        self.socket.lift_output_limit();
    }
}

impl AsyncRead for Cuttable {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.get_mut().socket(cx)?.poll_read(cx, buf)
    }
}

impl AsyncWrite for Cuttable {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().socket(cx)?.poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().socket(cx)?.poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().socket(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().socket(cx)?.poll_shutdown(cx)
    }
}
