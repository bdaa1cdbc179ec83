//! What a connection or a call has been admitted with. Dropping the last copy gives it back.

use super::client::{ClientId, Flow, Kind, Port};
use super::ledger::{Action, Flags, Pool};
use super::turns::{Ticket, Work};
use super::{Admission, State};
use detcd_env::Threshold;
use detcd_proto::{Error, Result, over_limit};
use futures::future::BoxFuture;
use std::future::poll_fn;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;
use tonic::Status;

/// Data up to this length is part of the call itself. So short calls never wait for memory.
pub(crate) const FREE_BYTES: Threshold = Threshold::new("permit/free-bytes", 8 << 10, 16);
const LONG_READ_BYTES: Threshold = Threshold::new("permit/long-read-bytes", 1 << 20, 1 << 10);
/// The memory of an idle connection, of one in its TLS handshake, and of one with HTTP/1.
pub(crate) const CONNECTION_BYTES: usize = 16 << 10;
pub(crate) const HANDSHAKE_BYTES: usize = 32 << 10;
pub(crate) const BUFFERED_CONNECTION_BYTES: usize = 64 << 10;
/// Connections of the client port that only strangers get. So a newcomer can say who it is.
const NEWCOMERS: usize = 16;

/// A permit. The default one is that of the member itself, and allows everything.
#[derive(Clone, Default)]
pub(crate) struct Permit(Option<Arc<Inner>>);

struct Inner {
    admission: Arc<Admission>,
    slot: usize,
    flags: Arc<Flags>,
    /// The client and the bytes of `Pool::Calls` that it began with.
    client: ClientId,
    bytes: usize,
    /// What it keeps beside that, and how much of it is the buffer for its requests.
    kept: [AtomicUsize; 2],
    role: Role,
}

enum Role {
    /// With the limit of its port.
    Connection(Option<IpAddr>, usize),
    Call(Arc<Inner>, Kind),
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.admission.with(|state| state.ledger.close(self.slot));
    }
}

impl std::fmt::Debug for Permit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.as_ref().map(|inner| &inner.client).fmt(f)
    }
}

// --- connections ---

impl Permit {
    /// Admits a connection to a port that may have `most`. `None` if all of them are proven.
    pub(crate) fn connect(
        admission: &Arc<Admission>,
        port: Port,
        from: Option<IpAddr>,
        most: usize,
    ) -> Option<Permit> {
        let (client, flags) = (ClientId::Stranger(from), Arc::<Flags>::default());
        let slot = admission.with(|State { ledger, .. }| {
            ledger.trim_strangers();
            let flow = Flow::of(client.clone());
            ledger
                .makes_room(port, most)
                .then(|| ledger.open(flow, Ok(port), CONNECTION_BYTES, flags.clone()))
        })?;
        let (admission, role) = (admission.clone(), Role::Connection(from, most));
        let (bytes, kept) = Default::default();
        Some(Permit(Some(Arc::new(Inner { admission, slot, flags, client, bytes, kept, role }))))
    }

    /// Admits a call on this connection, for the client that last proved itself there. A call that
    /// `is_only` ends together with its connection.
    pub(crate) fn call(&self, kind: Kind, bytes: usize, is_only: bool) -> Option<Permit> {
        let Some(connection) = &self.0 else { return Some(Permit(None)) };
        let flags = if is_only { connection.flags.clone() } else { Arc::default() };
        let (client, slot) = connection.admission.with(|state| {
            let client = state.ledger.slot(connection.slot).flow.client.clone();
            let flow =
                Flow { is_urgent: kind.is_urgent && client.is_proven(), client: client.clone() };
            if !state.ledger.admits(&flow, Pool::Calls, bytes, kind.is_long) {
                state.ledger.note(&client, Action::Refused);
                return None;
            }
            state.note_caller(&client);
            state.ledger.trim_strangers();
            let slot = state.ledger.open(flow, Err(connection.slot), bytes, flags.clone());
            state.ledger.slot_mut(slot).is_stream = kind.is_stream;
            Some((client, slot))
        })?;
        let (admission, role) =
            (connection.admission.clone(), Role::Call(connection.clone(), kind));
        let kept = Default::default();
        Some(Permit(Some(Arc::new(Inner { admission, slot, flags, client, bytes, kept, role }))))
    }

    /// Notes bytes that are in memory already. Returns whether the client should send less. If it
    /// is far beyond its share, this connection or call is evicted.
    pub(crate) fn buffer(&self, pool: Pool, bytes: usize) -> bool {
        let excess = self.with(|State { ledger, .. }, slot| {
            let has_grown = bytes > ledger.slot(slot).held.of(pool);
            ledger.set(slot, pool, bytes);
            let excess = if has_grown { ledger.excess(slot, pool) } else { 0 };
            if excess > 1 {
                ledger.evict(slot);
            }
            excess
        });
        excess.is_some_and(|excess| excess > 0)
    }

    /// Notes who has proved to be at the other end of this connection, or of that of this call.
    /// The connection is evicted if that client has too many.
    pub(crate) fn prove(&self, client: ClientId) {
        let Some(inner) = &self.0 else { return };
        let (slot, most) = match &inner.role {
            Role::Connection(_, most) => (inner.slot, *most),
            Role::Call(connection, _) => {
                self.with(|State { ledger, .. }, slot| {
                    if client == ClientId::Member && ledger.slot(slot).flow.client.is_stranger() {
                        ledger.transfer(slot, Flow::of(ClientId::Member));
                    }
                });
                return Permit(Some(connection.clone())).prove(client);
            }
        };
        inner.admission.with(|State { ledger, .. }| {
            let (flow, most) = (Flow::of(client), most - NEWCOMERS.min(most / 4));
            let before = &ledger.slot(slot).flow;
            if *before == flow || before.client == ClientId::Evicted {
                return;
            }
            if !before.client.is_stranger()
                || flow.client == ClientId::Member
                || ledger.proven.held.of(Pool::Connections) < most
                || ledger.claims_share(&flow, Pool::Connections, 1, most)
            {
                // Otherwise it stays a stranger's, and can be evicted as such.
                if ledger.admits(&flow, Pool::Calls, CONNECTION_BYTES, true) {
                    ledger.transfer(slot, flow);
                }
            } else {
                ledger.note(&flow.client, Action::Refused);
                ledger.evict(slot);
            }
        });
    }
}

// --- calls ---

impl Permit {
    fn with<T>(&self, work: impl FnOnce(&mut State, usize) -> T) -> Option<T> {
        self.0.as_ref().map(|inner| inner.admission.with(|state| work(state, inner.slot)))
    }

    /// Whether it is the default permit, of a call that came through no port.
    pub(crate) fn is_internal(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn kind(&self) -> Kind {
        match self.0.as_ref().map(|inner| &inner.role) {
            Some(Role::Call(_, kind)) => *kind,
            Some(Role::Connection(..)) | None => Kind::default(),
        }
    }

    /// Notes that the request has arrived, and from which user. Without one the client is its
    /// certificate, else its address if `is_open`, else a stranger. Several users may share a
    /// connection, so the last one counts for nothing here.
    ///
    /// # Errors
    /// When the client is over a limit.
    pub(crate) fn identify(
        &self,
        user: Option<&Arc<str>>,
        is_open: impl FnOnce() -> bool,
    ) -> std::result::Result<(), Status> {
        let Some(inner) = &self.0 else { return Ok(()) };
        let Role::Call(connection, kind) = &inner.role else { return Ok(()) };
        let client = match (user, &inner.client, &connection.role) {
            (Some(name), ..) => ClientId::User(name.clone()),
            (None, ClientId::Stranger(_) | ClientId::User(_), Role::Connection(from, _)) => {
                if is_open() {
                    ClientId::Address(*from)
                } else {
                    ClientId::Stranger(*from)
                }
            }
            (None, client, _) => client.clone(),
        };
        let is_new = client != inner.client;
        if !is_new && client.is_proven() && inner.admission.users.is_empty() {
            return Ok(());
        }
        if is_new && client.is_proven() {
            self.prove(client.clone());
        }
        let flow = Flow { is_urgent: kind.is_urgent && client.is_proven(), client };
        inner.admission.with(|state| {
            state.ledger.slot_mut(inner.slot).is_unfinished = false;
            let is_evicted = |at| state.ledger.slot(at).flow.client == ClientId::Evicted;
            let is_gone = is_evicted(inner.slot) || is_evicted(connection.slot);
            let retry = if is_gone
                || is_new && !state.ledger.admits(&flow, Pool::Calls, inner.bytes, kind.is_long)
            {
                Some(Duration::from_secs(1))
            } else {
                if is_new {
                    state.note_caller(&flow.client);
                    state.ledger.transfer(inner.slot, flow.clone());
                }
                inner.admission.retry_after(state, inner.slot)
            };
            retry.map_or(Ok(()), |retry| {
                state.ledger.note(&flow.client, Action::Refused);
                Err(over_limit(retry))
            })
        })
    }

    /// Completes when this call or connection must end. Only one task may wait for that.
    pub(crate) fn evicted(&self) -> impl Future<Output = ()> {
        poll_fn(move |cx| {
            let Some(Inner { flags, .. }) = self.0.as_deref() else { return Poll::Pending };
            flags.task.register(cx.waker());
            if flags.is_evicted.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
        })
    }

    /// Notes that the client has sent or read something of this call.
    pub(crate) fn moved(&self) {
        self.0.iter().for_each(|inner| inner.flags.has_moved.store(true, Ordering::Relaxed));
    }

    /// Whether half of the memory for data is in use. It takes no lock.
    pub(crate) fn is_scarce(&self) -> bool {
        self.0.as_ref().is_some_and(|inner| inner.admission.is_scarce.load(Ordering::Relaxed))
    }

    /// Notes what this holds of a pool, whether or not there is space for it.
    pub(crate) fn set(&self, pool: Pool, amount: usize) {
        self.with(|state, slot| state.ledger.set(slot, pool, amount));
    }

    /// Lets this call hold at least `bytes` of data, if it need not wait for that.
    pub(crate) fn try_reserve(&self, bytes: usize) -> bool {
        let reserve = |state: &mut State, slot| {
            self.is_within_bytes(state, slot) && state.ledger.reserve(slot, bytes)
        };
        bytes <= FREE_BYTES.get() || self.with(reserve).unwrap_or(true)
    }

    /// Waits until this call may hold at least `bytes` of data.
    ///
    /// # Errors
    /// `OverLimit` when the other calls of its user have all the bytes that the user may have.
    pub(crate) async fn reserve(&self, bytes: usize) -> Result<()> {
        let check = |state: &mut State, slot| match self.is_within_bytes(state, slot) {
            true => Ok(()),
            false => state.refuse(slot),
        };
        if bytes > FREE_BYTES.get() {
            self.with(check).transpose()?;
        }
        self.wait_for(bytes).await;
        Ok(())
    }

    /// Like `reserve`, for a call that can no longer be refused.
    pub(crate) async fn wait_for(&self, bytes: usize) {
        let wait = |State { ledger, .. }: &mut State, slot| {
            // An evicted call is about to end.
            let is_evicted = ledger.slot(slot).flow.client == ClientId::Evicted;
            (!is_evicted && !ledger.reserve(slot, bytes)).then(|| ledger.wait(slot, bytes))
        };
        while bytes > FREE_BYTES.get()
            && let Some(woken) = self.with(wait).flatten()
        {
            let _changed = woken.await;
            self.moved();
        }
    }

    fn is_within_bytes(&self, state: &State, slot: usize) -> bool {
        self.0.as_ref().is_none_or(|inner| inner.admission.is_within_bytes(state, slot))
    }

    /// Lets this call keep at least `bytes` until it ends.
    ///
    /// # Errors
    /// `OverLimit` when its client has no space for them.
    pub(crate) fn keep(&self, bytes: usize) -> Result<()> {
        let Some(inner) = self.0.as_ref().filter(|_| bytes > FREE_BYTES.get()) else {
            return Ok(());
        };
        inner.admission.with(|state| {
            let slot = state.ledger.slot(inner.slot);
            let (flow, held) = (slot.flow.clone(), slot.held.of(Pool::Calls));
            let Some(more @ 1..) = (inner.bytes + bytes).checked_sub(held) else { return Ok(()) };
            if !state.ledger.admits(&flow, Pool::Calls, more, true) {
                return state.refuse(inner.slot);
            }
            state.ledger.set(inner.slot, Pool::Calls, held + more);
            inner.kept[0].store(bytes, Ordering::Relaxed);
            Ok(())
        })
    }

    /// Like `keep`, for a buffer that never shrinks.
    pub(crate) fn keep_request(&self, bytes: usize) -> Result<()> {
        self.keep(bytes)?;
        self.0.iter().for_each(|inner| _ = inner.kept[1].fetch_max(bytes, Ordering::Relaxed));
        Ok(())
    }

    /// Gives back what this call keeps beyond `bytes`.
    pub(crate) fn keep_only(&self, bytes: usize) {
        let Some(inner) = &self.0 else { return };
        let bytes = bytes.max(inner.kept[1].load(Ordering::Relaxed));
        if inner.kept[0].fetch_min(bytes, Ordering::Relaxed) > bytes {
            self.set(Pool::Calls, inner.bytes + bytes);
        }
    }

    /// Makes a response with `make`, which also says how much memory that takes. While the call
    /// waits for the memory it holds no response, and makes it again.
    pub(crate) async fn make<T>(&self, make: impl Fn() -> Result<(T, usize)>) -> Result<T> {
        loop {
            let (response, bytes) = make()?;
            self.note_read(bytes);
            if self.try_reserve(bytes) {
                return Ok(response);
            }
            drop(response);
            self.reserve(bytes).await?;
        }
    }

    /// Notes that this call reads at least `bytes`. Long reads leave memory for other calls.
    pub(crate) fn note_read(&self, bytes: usize) {
        if bytes >= LONG_READ_BYTES.get() {
            self.with(|state, slot| state.ledger.slot_mut(slot).is_long_read = true);
        }
    }

    /// Notes that this call is refused.
    pub(crate) fn note_refusal(&self) {
        self.with(State::refuse);
    }

    /// Checks that the user of this call may have another watcher.
    pub(crate) fn may_watch(&self) -> Result<()> {
        let Some(inner) = self.0.as_ref().filter(|inner| !inner.admission.users.is_empty()) else {
            return Ok(());
        };
        inner.admission.with(|state| {
            let flow = &state.ledger.slot(inner.slot).flow;
            let held = state.ledger.held(flow).of(Pool::Watchers) as u64;
            match inner.admission.limit_of(flow).watches {
                Some(most) if held >= most => state.refuse(inner.slot),
                Some(_) | None => Ok(()),
            }
        })
    }

    /// Queues for work of this cost. The work may begin when `Turn::begun` completes.
    pub(crate) fn queue(&self, work: Work, cost: usize) -> Turn {
        let enter = |state: &mut State, slot| {
            let flow = state.ledger.slot(slot).flow.clone();
            if flow.client == ClientId::Member {
                return None;
            }
            let is_alone = |flow: &Flow| state.callers.is_alone(&flow.client);
            let (ticket, woken) = state.turns[work as usize].enter(flow.clone(), cost, is_alone);
            if woken.is_some() && !matches!(work, Work::Input | Work::Events) {
                state.ledger.note(&flow.client, Action::Delayed);
            }
            Some((ticket, woken))
        };
        let (ticket, woken) = self.with(enter).flatten().unzip();
        Turn { permit: self.clone(), work, ticket, woken: woken.flatten() }
    }

    /// Whether all other clients are idle.
    pub(crate) fn is_alone(&self) -> bool {
        let is_alone =
            |state: &mut State, at| state.callers.is_alone(&state.ledger.slot(at).flow.client);
        self.with(is_alone).unwrap_or(true)
    }

    /// Completes once a turn has come and the other tasks have run. It is for streams: one whose
    /// client reads nothing is not polled, and would keep a turn of its own for ever.
    pub(crate) fn pace(&self, work: Work) -> BoxFuture<'static, ()> {
        if self.0.is_none() {
            return Box::pin(detcd_env::yield_now());
        }
        let mut turn = self.queue(work, 1);
        let task = tokio::spawn(async move {
            turn.begun().await;
            detcd_env::yield_now().await;
        });
        Box::pin(async { task.await.unwrap_or_default() })
    }

    /// Waits for a turn at work that costs 1.
    pub(crate) async fn turn(&self, work: Work) -> Turn {
        let mut turn = self.queue(work, 1);
        turn.begun().await;
        turn
    }
}

impl State {
    fn refuse(&mut self, slot: usize) -> Result<()> {
        let client = self.ledger.slot(slot).flow.client.clone();
        self.ledger.note(&client, Action::Refused);
        Err(Error::OverLimit)
    }
}

/// A place in a queue of work, and then the right to do that work, until it is dropped.
pub(crate) struct Turn {
    permit: Permit,
    work: Work,
    ticket: Option<Ticket>,
    woken: Option<tokio::sync::oneshot::Receiver<()>>,
}

impl Turn {
    pub(crate) fn has_begun(&self) -> bool {
        self.woken.is_none()
    }

    /// Completes when the work may begin. Dropping the future keeps the place.
    pub(crate) async fn begun(&mut self) {
        if let Some(woken) = &mut self.woken {
            woken.await.expect("only dropping the turn takes it from the queue");
            self.woken = None;
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let Some(ticket) = &self.ticket else { return };
        self.permit.with(|State { turns, callers, .. }, _| {
            turns[self.work as usize].leave(ticket, |flow| callers.is_alone(&flow.client));
        });
    }
}
