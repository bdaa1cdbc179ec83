//! The handle through which a connection or RPC reserves memory and queues for work. Dropping the
//! last clone releases everything it holds.

use super::budget::{Action, Level, Wakeup};
use super::charges::{self, CONNECTION_BYTES};
use super::client::{ClientId, Flow, Kind, Port};
use super::fair_queue::{Ticket, WorkKind};
use super::ledger::{Charge, SharedFlags, SlotId, SlotKind};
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

/// Data up to this size is covered by an RPC's fixed charge, so small RPCs never wait for memory.
pub const FREE_BYTES: Threshold = Threshold::new("permit/free-bytes", 8 << 10, 16);
/// The number of connections on the client port that identified clients can't take, so that a new
/// client can always connect and authenticate.
const RESERVED_CONNECTIONS: usize = 16;

/// Lets a connection or RPC reserve memory and queue for expensive work. The default permit is
/// unlimited, and is used for the member's internal requests.
#[derive(Clone, Default)]
pub struct Permit(Option<Arc<Inner>>);

struct Inner {
    admission: Arc<Admission>,
    slot: SlotId,
    shared: Arc<SharedFlags>,
    role: Role,
}

enum Role {
    Connection { from: Option<IpAddr>, port_limit: usize },
    Call(Call),
}

struct Call {
    connection: Arc<Inner>,
    kind: Kind,
    /// The initial client and `Charge::Fixed`.
    first_client: ClientId,
    first_bytes: usize,
    /// The `Charge::Fixed` that `retain_bytes` has added, for example for watchers.
    kept_bytes: AtomicUsize,
    /// The part of `kept_bytes` used by the request buffer, which never shrinks.
    request_buffer_bytes: AtomicUsize,
    /// See `set_pending_bytes`.
    pending_bytes: AtomicUsize,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.admission.with_state(|state| state.budget.close(self.slot));
    }
}

impl std::fmt::Debug for Permit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.as_call().map(|call| &call.first_client).fmt(f)
    }
}

/// The budget level up to which an RPC is admitted. Long-lived RPCs must leave memory for
/// short-lived ones.
fn level_of(kind: Kind) -> Level {
    if kind.is_long && !kind.is_urgent { Level::Normal } else { Level::Short }
}

// --- ownership ---

impl Permit {
    /// Admits a connection. Returns `None` if the port already has `port_limit` connections and no
    /// unauthenticated one to evict.
    pub fn connect(
        admission: &Arc<Admission>,
        port: Port,
        from: Option<IpAddr>,
        port_limit: usize,
    ) -> Option<Permit> {
        let shared = Arc::<SharedFlags>::default();
        let slot = admission.with_state(|AdmissionState { budget, .. }| {
            if !budget.make_room_on_port(port, port_limit) {
                return None;
            }
            let flow = Flow::of(ClientId::Unauthenticated(from));
            Some(budget.open(flow, SlotKind::Connection(port), CONNECTION_BYTES, shared.clone()))
        })?;

        let role = Role::Connection { from, port_limit };
        Some(Permit(Some(Arc::new(Inner { admission: admission.clone(), slot, shared, role }))))
    }

    /// Admits an RPC on this connection, and charges `bytes` to the client that last authenticated
    /// on it. Returns `None` if there is not enough memory.
    ///
    /// `is_only` means that the connection carries one RPC at a time, as in HTTP/1, in which case
    /// evicting either terminates both.
    pub fn call(&self, kind: Kind, bytes: usize, is_only: bool) -> Option<Permit> {
        let Some(connection) = &self.0 else { return Some(Permit(None)) };
        let shared = if is_only { connection.shared.clone() } else { Arc::default() };

        let (client, slot) =
            connection.admission.with_state(|AdmissionState { budget, .. }| {
                let client = budget.ledger.slot(connection.slot).flow.client.clone();
                let flow = Flow::of_call(client.clone(), kind);
                if !budget.admits(&flow, bytes, level_of(kind)) {
                    budget.record(&client, Action::Rejected);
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
            pending_bytes: AtomicUsize::new(0),
        });
        let admission = connection.admission.clone();
        let permit = Permit(Some(Arc::new(Inner { admission, slot, shared, role })));
        permit.await_client();
        Some(permit)
    }

    /// Assigns this connection, or this RPC's connection, to an identified client. The connection
    /// is evicted if the client has too many.
    pub fn assign_client(&self, client: ClientId) {
        let Some(inner) = &self.0 else { return };
        match &inner.role {
            Role::Connection { port_limit, .. } => {
                let limit = port_limit - RESERVED_CONNECTIONS.min(port_limit / 4);
                self.with_state(|state, slot| {
                    state.assign_connection(slot, Flow::of(client), limit)
                });
            }
            Role::Call(call) => {
                // `identify` is never called for peer RPCs, so reassign them here.
                self.with_state(|state, slot| {
                    if client == ClientId::Member && state.client(slot).is_unauthenticated() {
                        state.budget.transfer(slot, Flow::of(ClientId::Member));
                    }
                });
                Permit(Some(call.connection.clone())).assign_client(client);
            }
        }
    }

    /// Assigns this RPC to its client once the request has arrived, and checks the client's limits.
    ///
    /// The client is identified by `user` if set, then by the connection's certificate, then by its
    /// address if authentication is not required (`is_open`). Otherwise it is unauthenticated. The
    /// user of an earlier RPC is ignored, because several users may share a connection.
    ///
    /// # Errors
    /// Fails if the client is over a limit.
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

        // The common case takes no lock.
        let has_changed = client != call.first_client;
        if !has_changed && inner.admission.users.is_empty() {
            return Ok(());
        }
        if has_changed && client.is_identified() {
            self.assign_client(client.clone());
        }

        // The budget has already been checked if the client is unchanged or the RPC was granted
        // memory for its request.
        let is_admitted = !has_changed || self.data_bytes() > 0;
        let flow = Flow::of_call(client, call.kind);
        inner.admission.with_state(|state| {
            let is_evicted = state.is_evicted(inner.slot) || state.is_evicted(call.connection.slot);
            if is_evicted || (!is_admitted && !state.budget.admits(&flow, 0, level_of(call.kind))) {
                state.budget.record(&flow.client, Action::Rejected);
                return Err(to_status(Error::OverLimit));
            }
            // Making room may have evicted this RPC itself.
            if has_changed && !state.is_evicted(inner.slot) {
                state.budget.transfer(inner.slot, flow.clone());
            }

            let Some(pause) = inner.admission.retry_after(state, inner.slot) else { return Ok(()) };
            state.budget.record(&flow.client, Action::Rejected);
            Err(over_limit(pause))
        })
    }

    /// Whether this is the default permit, used for requests that did not arrive on a port.
    #[inline]
    pub fn is_internal(&self) -> bool {
        self.0.is_none()
    }

    /// Whether this RPC started on an unauthenticated connection.
    pub(crate) fn began_unauthenticated(&self) -> bool {
        self.as_call().is_some_and(|call| call.first_client.is_unauthenticated())
    }

    /// The kind of this RPC, or the default for a connection.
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

    /// Runs `work` under the lock. Returns `None` for the default permit.
    fn with_state<T>(&self, work: impl FnOnce(&mut AdmissionState, SlotId) -> T) -> Option<T> {
        self.0.as_ref().map(|inner| inner.admission.with_state(|state| work(state, inner.slot)))
    }
}

// --- progress and eviction ---

impl Permit {
    /// Completes when this RPC or connection is evicted. Only one task may wait on it.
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

    /// Records that the client is waiting for the server, so a delay does not count as a stall.
    #[inline]
    pub fn await_server(&self) {
        if let Some(inner) = &self.0 {
            inner.shared.awaits_client.store(false, Ordering::Relaxed);
        }
    }

    /// Records resources that this RPC or connection is already using. This never fails, but it
    /// evicts RPCs or connections if the budget is exceeded.
    pub fn set(&self, charge: Charge, amount: usize) {
        self.with_state(|state, slot| state.budget.set(slot, charge, amount));
    }

    /// Whether this connection should stop reading its socket because memory is scarce.
    pub fn should_throttle(&self) -> bool {
        self.with_state(|state, slot| state.budget.should_throttle(slot)).unwrap_or(false)
    }
}

// --- requests and responses ---

impl Permit {
    /// Returns this RPC's `Charge::Data` without locking.
    #[inline]
    pub(crate) fn data_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |inner| inner.shared.data_bytes.load(Ordering::Relaxed))
    }

    /// The memory needed for a response of this size in this RPC's encoding.
    #[inline]
    pub fn response_bytes(&self, size: ResponseSize) -> usize {
        charges::response_bytes(size, self.kind().is_json)
    }

    /// Whether a reservation of `bytes` would be rejected even if no other RPC held memory.
    pub fn is_oversized(&self, bytes: usize) -> bool {
        let Some(inner) = &self.0 else { return false };
        !self.has_reserved(bytes)
            && inner.admission.with_state(|state| bytes > state.call_bytes_max())
    }

    /// Tries to grow this RPC's data reservation to at least `bytes` without waiting.
    pub fn try_reserve(&self, bytes: usize) -> bool {
        let Some(inner) = &self.0 else { return true };
        if self.has_reserved(bytes) {
            return true;
        }

        inner.admission.with_state(|state| {
            bytes <= state.call_bytes_max()
                && inner.admission.is_within_bytes(state, inner.slot)
                && state.budget.try_reserve(inner.slot, bytes)
        })
    }

    /// Grows this RPC's data reservation to at least `bytes`, waiting if necessary.
    ///
    /// # Errors
    /// Returns `OverLimit` if the user's other RPCs have exhausted its byte limit. Otherwise fails
    /// like `wait_for`.
    pub async fn reserve(&self, bytes: usize) -> Result<()> {
        let Some(inner) = &self.0 else { return Ok(()) };
        if self.try_reserve(bytes) {
            return Ok(());
        }

        if !inner.admission.with_state(|state| inner.admission.is_within_bytes(state, inner.slot)) {
            return inner.admission.with_state(|state| state.reject(inner.slot));
        }
        self.wait_for(bytes).await
    }

    /// Like `reserve`, but ignores the user's byte limit. Use it for requests that have already
    /// taken effect and should no longer be rejected, such as applied writes.
    ///
    /// # Errors
    /// Returns `ResponseTooLarge` if `bytes` exceeds the per-RPC limit, or `OverLimit` if the
    /// memory is held indefinitely, for example by watchers.
    pub async fn wait_for(&self, bytes: usize) -> Result<()> {
        let Some(inner) = &self.0 else { return Ok(()) };
        while !self.has_reserved(bytes) {
            let wakeup = inner.admission.with_state(|state| {
                if bytes > state.call_bytes_max() {
                    let _counted = state.reject(inner.slot);
                    return Err(Error::ResponseTooLarge(inner.admission.shortfall(state, bytes)));
                }
                if state.is_evicted(inner.slot) || state.budget.try_reserve(inner.slot, bytes) {
                    return Ok(None);
                }
                Ok(Some(state.budget.wait(inner.slot, bytes)))
            })?;

            if inner.shared.is_evicted.load(Ordering::Acquire) {
                // The task awaiting `evicted` cancels this RPC with a retryable error.
                return std::future::pending().await;
            }
            if let Some(wakeup) = wakeup
                && wakeup.await == Ok(Wakeup::Rejected)
            {
                return Err(Error::OverLimit);
            }
        }
        Ok(())
    }

    /// Shrinks the data reservation to at most `bytes`, plus what `set_pending_bytes` keeps.
    #[inline]
    pub fn shrink_to(&self, bytes: usize) {
        let bytes = bytes + self.pending_bytes();
        if self.data_bytes() > bytes {
            self.set(Charge::Data, bytes);
        }
    }

    /// Keeps this part of the data reservation while other responses of the stream are sent.
    pub fn set_pending_bytes(&self, bytes: usize) {
        if let Some(call) = self.as_call() {
            call.pending_bytes.store(bytes, Ordering::Relaxed);
        }
    }

    /// See `set_pending_bytes`.
    #[inline]
    pub fn pending_bytes(&self) -> usize {
        self.as_call().map_or(0, |call| call.pending_bytes.load(Ordering::Relaxed))
    }

    #[inline]
    fn has_reserved(&self, bytes: usize) -> bool {
        bytes <= FREE_BYTES.get() || bytes <= self.data_bytes()
    }

    /// Builds a response with `build`, which also returns its size, and reserves memory for it. If
    /// that requires waiting, the response is dropped and rebuilt afterward.
    pub(crate) async fn build_response<T>(
        &self,
        build: impl Fn() -> Result<(T, ResponseSize)>,
    ) -> Result<T> {
        loop {
            let (response, size) = build()?;
            let bytes = self.response_bytes(size);
            if self.try_reserve(bytes) {
                return Ok(response);
            }

            drop(response);
            self.reserve(bytes).await?;
        }
    }
}

// --- memory retained by long-lived RPCs ---

impl Permit {
    /// Reserves at least `bytes` for the lifetime of this RPC.
    ///
    /// # Errors
    /// Returns `OverLimit` if there is not enough memory.
    pub fn retain_bytes(&self, bytes: usize) -> Result<()> {
        let Some(call) = self.as_call() else { return Ok(()) };
        let before = call.kept_bytes.load(Ordering::Relaxed);
        if bytes <= FREE_BYTES.get() || bytes <= before {
            return Ok(());
        }

        let kept = self.with_state(|state, slot| {
            let flow = state.budget.ledger.slot(slot).flow.clone();
            let more = bytes - before;

            // Clients do not retry a rejected watch, so use a higher level if the pressure comes
            // only from RPCs that will finish soon.
            let level = if state.budget.is_pressure_transient(more) {
                Level::Short
            } else {
                level_of(call.kind)
            };
            if !state.budget.admits(&flow, more, level) {
                return state.reject(slot);
            }
            state.budget.set(slot, Charge::Fixed, call.first_bytes + bytes);
            call.kept_bytes.store(bytes, Ordering::Relaxed);
            Ok(())
        });
        kept.unwrap_or(Ok(()))
    }

    /// Like `retain_bytes`, but for the request buffer, which never shrinks and so is not released
    /// by `release_retained_above`.
    ///
    /// # Errors
    /// Returns `OverLimit` if there is not enough memory.
    pub fn retain_request_bytes(&self, bytes: usize) -> Result<()> {
        self.retain_bytes(bytes)?;
        if let Some(call) = self.as_call() {
            call.request_buffer_bytes.fetch_max(bytes, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Releases retained memory in excess of `bytes`.
    pub fn release_retained_above(&self, bytes: usize) {
        let Some(call) = self.as_call() else { return };
        let bytes = bytes.max(call.request_buffer_bytes.load(Ordering::Relaxed));
        if call.kept_bytes.fetch_min(bytes, Ordering::Relaxed) > bytes {
            self.set(Charge::Fixed, call.first_bytes + bytes);
        }
    }

    /// Checks that this RPC's user may create another watcher.
    ///
    /// # Errors
    /// Returns `OverLimit` if the user has reached its watch limit.
    pub fn may_watch(&self) -> Result<()> {
        let Some(inner) = &self.0 else { return Ok(()) };
        if inner.admission.users.is_empty() {
            return Ok(());
        }

        inner.admission.with_state(|state| {
            let ledger = &state.budget.ledger;
            let flow = &ledger.slot(inner.slot).flow;
            let watchers = ledger.held(flow).of(Charge::Watchers) as u64;
            match inner.admission.limit_of(flow).watches {
                Some(limit) if watchers >= limit => state.reject(inner.slot),
                Some(_) | None => Ok(()),
            }
        })
    }
}

// --- fair queuing ---

impl Permit {
    /// Enters the fair queue for this kind of work. [`WorkKind`] gives the unit of `cost`. The work
    /// may begin when `QueueSlot::ready` completes.
    pub fn queue(&self, work: WorkKind, cost: usize) -> QueueSlot {
        let mut queue_slot = QueueSlot { permit: self.clone(), work, ticket: None, woken: None };
        self.with_state(|state, slot| {
            let flow = state.budget.ledger.slot(slot).flow.clone();
            // Only clients are limited. Work for a peer starts immediately.
            if flow.client == ClientId::Member {
                return;
            }

            let (ticket, pending_start) = state.queues[work as usize].enqueue(flow.clone(), cost);
            // Count a wait as a delay in the metrics, except in the queues that busy clients enter
            // routinely to share the CPU.
            let is_routine = matches!(
                work,
                WorkKind::Input | WorkKind::Events | WorkKind::Decompress | WorkKind::Decode
            );
            if pending_start.is_some() && !is_routine {
                state.budget.record(&flow.client, Action::Delayed);
            }
            queue_slot.ticket = Some(ticket);
            queue_slot.woken = pending_start;
        });
        queue_slot
    }

    /// Lets other clients' work run: waits in the fair queue, yields once, and leaves the queue. A
    /// separate task does this, because a stream whose client reads nothing is not polled, and
    /// would never leave the queue.
    pub fn pace(&self, work: WorkKind) -> BoxFuture<'static, ()> {
        self.pace_with_cost(work, 1)
    }

    /// Like `pace`, for work whose cost varies.
    pub fn pace_with_cost(&self, work: WorkKind, cost: usize) -> BoxFuture<'static, ()> {
        if self.is_internal() {
            return Box::pin(detcd_env::yield_now());
        }

        let mut queue_slot = self.queue(work, cost);
        let task = tokio::spawn(async move {
            queue_slot.ready().await;
            detcd_env::yield_now().await;
        });
        Box::pin(async { task.await.unwrap_or_default() })
    }

    /// Waits in the fair queue until a work item of cost 1 may begin. Drop the returned `QueueSlot`
    /// when the work is done.
    pub async fn acquire(&self, work: WorkKind) -> QueueSlot {
        let mut queue_slot = self.queue(work, 1);
        queue_slot.ready().await;
        queue_slot
    }
}

impl AdmissionState {
    fn client(&self, slot: SlotId) -> &ClientId {
        &self.budget.ledger.slot(slot).flow.client
    }

    fn is_evicted(&self, slot: SlotId) -> bool {
        *self.client(slot) == ClientId::Evicted
    }

    /// Counts a rejection for the slot's client, and returns `OverLimit`.
    fn reject(&mut self, slot: SlotId) -> Result<()> {
        let client = self.client(slot).clone();
        self.budget.record(&client, Action::Rejected);
        Err(Error::OverLimit)
    }

    /// Moves a connection to the account of `flow`. All identified clients together may have
    /// `limit` connections; if no room can be made, this one is evicted.
    fn assign_connection(&mut self, slot: SlotId, flow: Flow, limit: usize) {
        if *self.client(slot) == flow.client || self.is_evicted(slot) {
            return;
        }

        let is_new = self.client(slot).is_unauthenticated() && flow.client.is_identified();
        if is_new && !self.budget.make_room_for_client(&flow, limit) {
            self.budget.record(&flow.client, Action::Rejected);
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

/// A position in a fair queue and, once granted, the right to do the work. Released on drop.
pub struct QueueSlot {
    permit: Permit,
    work: WorkKind,
    ticket: Option<Ticket>,
    /// Completes when the work may begin. `None` once the wait is over.
    woken: Option<oneshot::Receiver<()>>,
}

impl QueueSlot {
    /// Whether the work may begin now.
    #[inline]
    pub fn is_ready(&self) -> bool {
        self.woken.is_none()
    }

    /// Completes when the work may begin. Dropping the future keeps the queue position.
    pub async fn ready(&mut self) {
        if let Some(woken) = &mut self.woken {
            woken.await.expect("slot should stay queued until it is granted");
            self.woken = None;
        }
    }
}

impl Drop for QueueSlot {
    fn drop(&mut self) {
        let Some(ticket) = &self.ticket else { return };
        self.permit.with_state(|state, _| state.queues[self.work as usize].leave(ticket));
    }
}
