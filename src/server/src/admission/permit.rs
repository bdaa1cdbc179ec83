//! The handle through which a connection or a call asks for memory and for turns at work. Dropping
//! the last copy frees all that it holds.

use super::budget::{Action, Level, Wakeup};
use super::charges::{self, CONNECTION_BYTES};
use super::client::{ClientId, Flow, Kind, Port};
use super::ledger::{Charge, Shared, SlotId, SlotKind};
use super::turns::{Ticket, Work};
use super::{Admission, AdmissionState};
use detcd_env::Threshold;
use detcd_proto::{Error, Result, over_limit, to_status};
use detcd_state::mvcc::ResponseSize;
use futures::future::BoxFuture;
use std::future::poll_fn;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use tokio::sync::oneshot;
use tonic::Status;

/// Data up to this length is covered by the fixed charge of a call. So short calls never wait for
/// memory.
pub const FREE_BYTES: Threshold = Threshold::new("permit/free-bytes", 8 << 10, 16);
/// The number of connections on the client port that identified clients can't take, so that a new
/// client can always connect and authenticate.
const NEWCOMERS: usize = 16;

/// The handle with which a connection or call reserves memory and queues for costly work. The
/// default permit is for the member's own calls, and has no limits.
#[derive(Clone, Default)]
pub struct Permit(Option<Arc<Inner>>);

struct Inner {
    admission: Arc<Admission>,
    slot: SlotId,
    shared: Arc<Shared>,
    role: Role,
}

enum Role {
    Connection { from: Option<IpAddr>, port_limit: usize },
    Call(Call),
}

struct Call {
    connection: Arc<Inner>,
    kind: Kind,
    /// The client and the `Charge::Fixed` that it began with.
    first_client: ClientId,
    first_bytes: usize,
    /// The `Charge::Fixed` that `keep` has added, for example for watchers.
    kept_bytes: AtomicUsize,
    /// The part of `kept_bytes` that is the buffer for requests, which never shrinks.
    request_buffer_bytes: AtomicUsize,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.admission.with(|state| state.budget.close(self.slot));
    }
}

impl std::fmt::Debug for Permit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.as_call().map(|call| &call.first_client).fmt(f)
    }
}

/// How full the budget may be for a call to be admitted. One that may stay for hours must leave
/// memory for short ones.
fn level_of(kind: Kind) -> Level {
    if kind.is_long && !kind.is_urgent { Level::Plentiful } else { Level::Short }
}

// --- who holds it ---

impl Permit {
    /// Admits a connection. Returns `None` if its port already has `port_limit` connections, and
    /// none of them is unauthenticated and so can be evicted.
    pub fn connect(
        admission: &Arc<Admission>,
        port: Port,
        from: Option<IpAddr>,
        port_limit: usize,
    ) -> Option<Permit> {
        let shared = Arc::<Shared>::default();
        let slot = admission.with(|AdmissionState { budget, .. }| {
            if !budget.make_room_on_port(port, port_limit) {
                return None;
            }
            let flow = Flow::of(ClientId::Unauthenticated(from));
            Some(budget.open(flow, SlotKind::Connection(port), CONNECTION_BYTES, shared.clone()))
        })?;

        let role = Role::Connection { from, port_limit };
        Some(Permit(Some(Arc::new(Inner { admission: admission.clone(), slot, shared, role }))))
    }

    /// Admits a call on this connection, and charges `bytes` to the client that last authenticated
    /// there. Returns `None` if there is no memory for it.
    ///
    /// `is_only` means that the connection has one call at a time, as in HTTP/1. Evicting either
    /// then ends both.
    pub fn call(&self, kind: Kind, bytes: usize, is_only: bool) -> Option<Permit> {
        let Some(connection) = &self.0 else { return Some(Permit(None)) };
        let shared = if is_only { connection.shared.clone() } else { Arc::default() };

        let (client, slot) = connection.admission.with(|AdmissionState { budget, .. }| {
            let client = budget.ledger.slot(connection.slot).flow.client.clone();
            let flow = Flow::of_call(client.clone(), kind);
            if !budget.admits(&flow, bytes, level_of(kind)) {
                budget.record(&client, Action::Refused);
                return None;
            }
            Some((client, budget.open(flow, SlotKind::Call, bytes, shared.clone())))
        })?;

        let role = Role::Call(Call {
            connection: connection.clone(),
            kind,
            first_client: client,
            first_bytes: bytes,
            kept_bytes: AtomicUsize::new(0),
            request_buffer_bytes: AtomicUsize::new(0),
        });
        let admission = connection.admission.clone();
        let permit = Permit(Some(Arc::new(Inner { admission, slot, shared, role })));
        permit.await_client();
        Some(permit)
    }

    /// Assigns the connection to an identified client. For the permit of a call, that is the
    /// connection of the call. The connection is evicted if that client has too many.
    pub fn prove(&self, client: ClientId) {
        let Some(inner) = &self.0 else { return };
        match &inner.role {
            Role::Connection { port_limit, .. } => {
                let limit = port_limit - NEWCOMERS.min(port_limit / 4);
                self.with(|state, slot| state.assign_connection(slot, Flow::of(client), limit));
            }
            Role::Call(call) => {
                // `identify` is never called for the calls of members, so they are moved here.
                self.with(|state, slot| {
                    if client == ClientId::Member && state.client(slot).is_unauthenticated() {
                        state.budget.transfer(slot, Flow::of(ClientId::Member));
                    }
                });
                Permit(Some(call.connection.clone())).prove(client);
            }
        }
    }

    /// Assigns this call to its client once the request has arrived, and checks that client's
    /// limits.
    ///
    /// The client is `user`, if there is one. Otherwise it is the certificate of the connection, or
    /// its address if no login is needed (`is_open`), or else unauthenticated. The user of an
    /// earlier call is ignored, because several users may share a connection.
    ///
    /// # Errors
    /// When the client is over a limit.
    pub fn identify(
        &self,
        user: Option<&Arc<str>>,
        is_open: impl FnOnce() -> bool,
    ) -> std::result::Result<(), Status> {
        let Some(inner) = &self.0 else { return Ok(()) };
        let Role::Call(call) = &inner.role else { return Ok(()) };
        let Role::Connection { from, .. } = call.connection.role else { return Ok(()) };
        self.await_server();

        let client = match (user, &call.first_client) {
            (Some(name), _) => ClientId::User(name.clone()),
            (None, ClientId::Unauthenticated(_) | ClientId::User(_)) => {
                if is_open() {
                    ClientId::Address(from)
                } else {
                    ClientId::Unauthenticated(from)
                }
            }
            (None, client) => client.clone(),
        };

        // The usual call takes no lock here.
        let has_changed = client != call.first_client;
        if !has_changed && inner.admission.users.is_empty() {
            return Ok(());
        }
        if has_changed && client.is_proven() {
            self.prove(client.clone());
        }

        // The budget was checked already if the client is the same, or if the call was granted
        // memory for its request.
        let is_admitted = !has_changed || self.data_bytes() > 0;
        let flow = Flow::of_call(client, call.kind);
        inner.admission.with(|state| {
            let is_evicted = state.is_evicted(inner.slot) || state.is_evicted(call.connection.slot);
            if is_evicted || (!is_admitted && !state.budget.admits(&flow, 0, level_of(call.kind))) {
                state.budget.record(&flow.client, Action::Refused);
                return Err(to_status(Error::OverLimit));
            }
            // Making room for it may have evicted this very call.
            if has_changed && !state.is_evicted(inner.slot) {
                state.budget.transfer(inner.slot, flow.clone());
            }

            let Some(pause) = inner.admission.retry_after(state, inner.slot) else { return Ok(()) };
            state.budget.record(&flow.client, Action::Refused);
            Err(over_limit(pause))
        })
    }

    /// Whether it is the default permit, of a call that came through no port.
    #[inline]
    pub fn is_internal(&self) -> bool {
        self.0.is_none()
    }

    /// Whether this is a call on a connection whose client had not proved who it is.
    pub(crate) fn began_unauthenticated(&self) -> bool {
        self.as_call().is_some_and(|call| call.first_client.is_unauthenticated())
    }

    /// The kind of this call; the default for a connection.
    #[inline]
    pub fn kind(&self) -> Kind {
        self.as_call().map_or(Kind::default(), |call| call.kind)
    }

    #[inline]
    fn as_call(&self) -> Option<&Call> {
        match &self.0.as_ref()?.role {
            Role::Call(call) => Some(call),
            Role::Connection { .. } => None,
        }
    }

    /// Runs `work` under the lock. `None` for the default permit.
    fn with<T>(&self, work: impl FnOnce(&mut AdmissionState, SlotId) -> T) -> Option<T> {
        self.0.as_ref().map(|inner| inner.admission.with(|state| work(state, inner.slot)))
    }
}

// --- progress and eviction ---

impl Permit {
    /// Completes when this call or connection must end. Only one task may wait for that.
    pub fn evicted(&self) -> impl Future<Output = ()> {
        poll_fn(move |cx| {
            let Some(Inner { shared, .. }) = self.0.as_deref() else { return Poll::Pending };
            shared.task.register(cx.waker());
            if shared.is_evicted.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
        })
    }

    /// Records that the client has made progress, and must now send or read more.
    #[inline]
    pub fn await_client(&self) {
        if let Some(inner) = &self.0 {
            inner.shared.has_progressed.store(true, Ordering::Relaxed);
            inner.shared.awaits_client.store(true, Ordering::Relaxed);
        }
    }

    /// Records that the client has nothing to do, so that a delay is not held against it.
    #[inline]
    pub fn await_server(&self) {
        if let Some(inner) = &self.0 {
            inner.shared.awaits_client.store(false, Ordering::Relaxed);
        }
    }

    /// Records an amount that this call or connection already holds, so it can't be refused. If the
    /// budget overflows, calls or connections are evicted.
    pub fn set(&self, charge: Charge, amount: usize) {
        self.with(|state, slot| state.budget.set(slot, charge, amount));
    }

    /// Whether this connection should leave its input in the socket, because memory is scarce.
    pub fn should_throttle(&self) -> bool {
        self.with(|state, slot| state.budget.should_throttle(slot)).unwrap_or(false)
    }
}

// --- requests and responses ---

impl Permit {
    /// The `Charge::Data` of this call. It takes no lock.
    #[inline]
    pub(crate) fn data_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |inner| inner.shared.data_bytes.load(Ordering::Relaxed))
    }

    /// The memory that a response of this size takes, in the encoding of this call.
    #[inline]
    pub fn response_bytes(&self, size: ResponseSize) -> usize {
        charges::response_bytes(size, self.kind().is_json)
    }

    /// Lets this call hold at least `bytes` of data, if it need not wait for that.
    pub fn try_reserve(&self, bytes: usize) -> bool {
        let Some(inner) = &self.0 else { return true };
        if self.has_reserved(bytes) {
            return true;
        }

        inner.admission.with(|state| {
            bytes <= state.call_bytes_max()
                && inner.admission.is_within_bytes(state, inner.slot)
                && state.budget.try_reserve(inner.slot, bytes)
        })
    }

    /// Waits until this call may hold at least `bytes` of data.
    ///
    /// # Errors
    /// Those of `wait_for`; and `OverLimit` when the other calls of its user have all the bytes
    /// that the user may have.
    pub async fn reserve(&self, bytes: usize) -> Result<()> {
        let Some(inner) = &self.0 else { return Ok(()) };
        if self.try_reserve(bytes) {
            return Ok(());
        }

        if !inner.admission.with(|state| inner.admission.is_within_bytes(state, inner.slot)) {
            return inner.admission.with(|state| state.refuse(inner.slot));
        }
        self.wait_for(bytes).await
    }

    /// Like `reserve`, but ignores the user's byte limit. It is for a call that has already taken
    /// effect, such as an applied write, which should not be refused any more.
    ///
    /// # Errors
    /// `ResponseTooLarge` when no call can have so much. `OverLimit` when the memory is held by
    /// things that do not end by themselves, such as watchers.
    pub async fn wait_for(&self, bytes: usize) -> Result<()> {
        let Some(inner) = &self.0 else { return Ok(()) };
        while !self.has_reserved(bytes) {
            let wakeup = inner.admission.with(|state| {
                if bytes > state.call_bytes_max() {
                    let _counted = state.refuse(inner.slot);
                    return Err(Error::ResponseTooLarge(inner.admission.shortfall(state, bytes)));
                }
                if state.is_evicted(inner.slot) || state.budget.try_reserve(inner.slot, bytes) {
                    return Ok(None);
                }
                Ok(Some(state.budget.wait(inner.slot, bytes)))
            })?;

            if inner.shared.is_evicted.load(Ordering::Acquire) {
                // The task that awaits `evicted` cancels this call, with an error that clients
                // retry.
                return std::future::pending().await;
            }
            if let Some(wakeup) = wakeup
                && wakeup.await == Ok(Wakeup::Refused)
            {
                return Err(Error::OverLimit);
            }
        }
        Ok(())
    }

    /// Gives back the data beyond `bytes`.
    #[inline]
    pub fn shrink_to(&self, bytes: usize) {
        if self.data_bytes() > bytes {
            self.set(Charge::Data, bytes);
        }
    }

    #[inline]
    fn has_reserved(&self, bytes: usize) -> bool {
        bytes <= FREE_BYTES.get() || bytes <= self.data_bytes()
    }

    /// Builds a response with `make`, which also returns its size, and reserves the memory for it.
    /// If the call has to wait for memory, it drops the response and builds it again afterwards.
    pub(crate) async fn make<T>(&self, make: impl Fn() -> Result<(T, ResponseSize)>) -> Result<T> {
        loop {
            let (response, size) = make()?;
            let bytes = self.response_bytes(size);
            if self.try_reserve(bytes) {
                return Ok(response);
            }

            drop(response);
            self.reserve(bytes).await?;
        }
    }
}

// --- what long calls keep ---

impl Permit {
    /// Lets this call keep at least `bytes` until it ends.
    ///
    /// # Errors
    /// `OverLimit` when there is no memory for them.
    pub fn keep(&self, bytes: usize) -> Result<()> {
        let Some(call) = self.as_call() else { return Ok(()) };
        let before = call.kept_bytes.load(Ordering::Relaxed);
        if bytes <= FREE_BYTES.get() || bytes <= before {
            return Ok(());
        }

        let kept = self.with(|state, slot| {
            let flow = state.budget.ledger.slot(slot).flow.clone();
            let more = bytes - before;

            // Clients do not retry a refused watch. So if memory is scarce only because of calls
            // that will end soon, a higher level applies.
            let level = if state.budget.is_pressure_passing(more) {
                Level::Short
            } else {
                level_of(call.kind)
            };
            if !state.budget.admits(&flow, more, level) {
                return state.refuse(slot);
            }
            state.budget.set(slot, Charge::Fixed, call.first_bytes + bytes);
            call.kept_bytes.store(bytes, Ordering::Relaxed);
            Ok(())
        });
        kept.unwrap_or(Ok(()))
    }

    /// Like `keep`, for the request buffer. That never shrinks, so `keep_only` does not release it.
    pub fn keep_request(&self, bytes: usize) -> Result<()> {
        self.keep(bytes)?;
        if let Some(call) = self.as_call() {
            call.request_buffer_bytes.fetch_max(bytes, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Gives back what this call keeps beyond `bytes`.
    pub fn keep_only(&self, bytes: usize) {
        let Some(call) = self.as_call() else { return };
        let bytes = bytes.max(call.request_buffer_bytes.load(Ordering::Relaxed));
        if call.kept_bytes.fetch_min(bytes, Ordering::Relaxed) > bytes {
            self.set(Charge::Fixed, call.first_bytes + bytes);
        }
    }

    /// Checks that the user of this call may have another watcher.
    pub fn may_watch(&self) -> Result<()> {
        let Some(inner) = &self.0 else { return Ok(()) };
        if inner.admission.users.is_empty() {
            return Ok(());
        }

        inner.admission.with(|state| {
            let ledger = &state.budget.ledger;
            let flow = &ledger.slot(inner.slot).flow;
            let watchers = ledger.held(flow).of(Charge::Watchers) as u64;
            match inner.admission.limit_of(flow).watches {
                Some(limit) if watchers >= limit => state.refuse(inner.slot),
                Some(_) | None => Ok(()),
            }
        })
    }
}

// --- turns ---

impl Permit {
    /// Enters the fair queue for this kind of work. `cost` is in bytes for a write, and otherwise
    /// 1. The work may begin when `Turn::begun` completes.
    pub fn queue(&self, work: Work, cost: usize) -> Turn {
        let mut turn = Turn { permit: self.clone(), work, ticket: None, woken: None };
        self.with(|state, slot| {
            let flow = state.budget.ledger.slot(slot).flow.clone();
            // Only clients are limited. Work for another member begins at once.
            if flow.client == ClientId::Member {
                return;
            }

            let (ticket, pending_start) = state.turns[work as usize].enter(flow.clone(), cost);
            // Count a wait as a delay in the metrics, except for `Input` and `Events`: busy
            // connections and watch streams queue for those routinely, to share the CPU.
            if pending_start.is_some() && !matches!(work, Work::Input | Work::Events) {
                state.budget.record(&flow.client, Action::Delayed);
            }
            turn.ticket = Some(ticket);
            turn.woken = pending_start;
        });
        turn
    }

    /// Lets other clients' work run: waits in the fair queue, yields once, and leaves the queue. A
    /// separate task does this, because a stream whose client reads nothing is not polled, and
    /// would never leave the queue.
    pub fn pace(&self, work: Work) -> BoxFuture<'static, ()> {
        if self.is_internal() {
            return Box::pin(detcd_env::yield_now());
        }

        let mut turn = self.queue(work, 1);
        let task = tokio::spawn(async move {
            turn.begun().await;
            detcd_env::yield_now().await;
        });
        Box::pin(async { task.await.unwrap_or_default() })
    }

    /// Waits in the fair queue until work of cost 1 may begin. Drop the result when it is done.
    pub async fn turn(&self, work: Work) -> Turn {
        let mut turn = self.queue(work, 1);
        turn.begun().await;
        turn
    }
}

impl AdmissionState {
    fn client(&self, slot: SlotId) -> &ClientId {
        &self.budget.ledger.slot(slot).flow.client
    }

    fn is_evicted(&self, slot: SlotId) -> bool {
        *self.client(slot) == ClientId::Evicted
    }

    /// Counts a refusal of the slot's client, and returns `OverLimit`.
    fn refuse(&mut self, slot: SlotId) -> Result<()> {
        let client = self.client(slot).clone();
        self.budget.record(&client, Action::Refused);
        Err(Error::OverLimit)
    }

    /// Moves a connection to the account of `flow`. All identified clients together may have
    /// `limit` connections; if no room can be made, this one is evicted.
    fn assign_connection(&mut self, slot: SlotId, flow: Flow, limit: usize) {
        if *self.client(slot) == flow.client || self.is_evicted(slot) {
            return;
        }

        let is_new = self.client(slot).is_unauthenticated() && flow.client.is_proven();
        if is_new && !self.budget.make_room_for_client(&flow, limit) {
            self.budget.record(&flow.client, Action::Refused);
            return self.budget.evict(slot);
        }

        // If the client has no memory left, the connection stays unauthenticated, and so is among
        // the first to be evicted.
        let has_memory = !is_new || self.budget.admits(&flow, 0, Level::Overcommit);
        if has_memory && !self.is_evicted(slot) {
            self.budget.transfer(slot, flow);
        }
    }
}

/// A place in a queue of work, and then the right to do that work, until it is dropped.
pub struct Turn {
    permit: Permit,
    work: Work,
    ticket: Option<Ticket>,
    /// Completes when the work may begin; `None` if it need not wait any more.
    woken: Option<oneshot::Receiver<()>>,
}

impl Turn {
    /// Whether the work may begin now.
    #[inline]
    pub fn has_begun(&self) -> bool {
        self.woken.is_none()
    }

    /// Completes when the work may begin. Dropping the future keeps the place.
    pub async fn begun(&mut self) {
        if let Some(woken) = &mut self.woken {
            woken.await.expect("only dropping the turn takes it from the queue");
            self.woken = None;
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let Some(ticket) = &self.ticket else { return };
        self.permit.with(|state, _| state.turns[self.work as usize].leave(ticket));
    }
}
