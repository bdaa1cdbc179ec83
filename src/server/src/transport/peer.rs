//! Per-peer state: message streams, RPC clients and liveness tracking.

use super::dialer::Dialer;
use super::outbox::{Batches, Outbox};
use super::peer_log::PeerLog;
use super::peer_routes::PeerRoutes;
use super::round_trip::RoundTripTimer;
use super::timeout::AdaptiveTimeout;
use crate::consensus::Event;
use crate::context::Context;
use crate::metrics::hex;
use crate::state::State;
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_env::{MonotonicTime, RateLimiter, Signal, recorder};
use detcd_proto::Channel;
use detcd_proto::raftpb::peer_client::PeerClient;
use detcd_proto::raftpb::{HealthReport, Lane, PeerBatch, PeerHeader};
use detcd_raft::{Message, NodeId, Payload, Term};
use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use prometheus::{Histogram, IntCounter};
use std::mem::{replace, take};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot};
use tonic::{Response, Status};

/// The peer protocol version. A member rejects peers with a newer version.
pub(crate) const PROTOCOL_VERSION: u32 = 1;

/// The transport's dependencies.
pub(crate) struct PeerHandles {
    pub(crate) context: Arc<Context>,
    pub(crate) state: Arc<State>,
    pub(crate) inbox: mpsc::Sender<Event>,
    pub(crate) dialer: Dialer,
}

/// The two kinds of streams that carry messages (see `link`).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StreamKind {
    /// The sender opened the connection.
    Push,
    /// The receiver opened the connection.
    Pull,
}

/// An RPC in which the peer offers to receive messages over a connection that it opened.
pub(super) struct Pull {
    pub(super) arrived: MonotonicTime,
    /// The peer's advertised URLs.
    pub(super) peer_urls: Vec<String>,
    /// Accepts the RPC's response stream.
    pub(super) response: oneshot::Sender<BoxStream<'static, PeerBatch>>,
}

/// A client for each of the two connections to a peer.
#[derive(Clone)]
pub(super) struct Lanes {
    pub(super) control: PeerClient<Channel>,
    pub(super) bulk: PeerClient<Channel>,
}

/// Another member.
pub(crate) struct Peer {
    pub(super) id: NodeId,
    pub(super) handles: Arc<PeerHandles>,
    pub(super) routes: PeerRoutes,
    pub(super) log: PeerLog,
    pub(super) outbox: Outbox,
    /// The connections that this member has opened, while they work.
    pub(super) connection: Signal<Option<Lanes>>,
    /// Notified when another route may be better than the current one.
    pub(super) route_suspect: Notify,
    /// Notified when the peer reports how long it has received nothing from this member.
    pub(super) silence_reported: Notify,
    /// The peer's newest `PullMessages` call that is not in use. An older one may belong to a dead
    /// connection.
    pull: Mutex<Option<Pull>>,
    pull_arrived: Notify,
    /// Holds the bulk lane until the peer pulls it in addition to the control lane.
    stashed_bulk_lane: Mutex<Option<Batches>>,
    activity: Mutex<Activity>,
    /// The peer's newest report, and when it arrived.
    health: Mutex<Option<(HealthReport, MonotonicTime)>>,
    call_timeout: AdaptiveTimeout,
    transfer_timeout: AdaptiveTimeout,
    /// How long the bulk lane from the peer may be silent.
    pub(super) bulk_timeout: AdaptiveTimeout,
    /// Rate-limits warnings about replaced connections.
    pub(super) reconnects: RateLimiter,
    pub(super) received_bytes: IntCounter,
    round_trip: Histogram,
}

/// Liveness information about a peer.
#[derive(Clone, Copy)]
pub(super) struct Activity {
    /// When the last batch arrived outside the bulk lane, and on which kind of stream.
    pub(super) received_at: MonotonicTime,
    pub(super) received_on: StreamKind,
    pub(super) bulk_received_at: MonotonicTime,
    /// How long the peer had received nothing from this member, and when it reported that.
    pub(super) reported_silence: Duration,
    pub(super) reported_at: MonotonicTime,
    /// When the latest period of continuous contact began, or `None` if there has been none.
    connected_since: Option<MonotonicTime>,
    round_trip_timer: RoundTripTimer,
    /// Whether the peer was last logged as active.
    is_active: bool,
    /// Messages to the peer were lost, and it has not been heard from since.
    has_lost_messages: bool,
    /// The peer's address refused the connection, and the peer has not been heard from since.
    pub(super) is_down: bool,
    /// The peer sent a request with another cluster's ID, and has not been heard from since.
    pub(super) is_foreign: bool,
}

impl PeerHandles {
    /// The header with which this member identifies itself to another.
    fn header(&self, to: NodeId) -> PeerHeader {
        PeerHeader {
            protocol_version: PROTOCOL_VERSION,
            cluster_id: self.context.settings.cluster_id,
            from: self.context.settings.member_id,
            to,
            peer_urls: self.context.settings.peer_urls.clone(),
        }
    }
}

impl Peer {
    pub(super) fn new(id: NodeId, handles: Arc<PeerHandles>) -> Peer {
        let clock = &handles.context.clock;
        let settings = &handles.context.settings;
        let metrics = &handles.context.metrics;
        let PeerHandles { state, dialer, .. } = &*handles;
        let election_timeout = settings.election_timeout;
        let label = hex(id);
        let activity = Activity {
            received_at: clock.now(),
            received_on: StreamKind::Push,
            bulk_received_at: clock.now(),
            reported_silence: Duration::ZERO,
            reported_at: clock.now(),
            connected_since: None,
            round_trip_timer: RoundTripTimer::default(),
            is_active: false,
            has_lost_messages: false,
            is_down: false,
            is_foreign: false,
        };

        Peer {
            id,
            routes: PeerRoutes::new(
                clock.clone(),
                dialer.clone(),
                handles.header(id),
                election_timeout,
            ),
            log: PeerLog::new(clock.clone(), settings.clone(), state.clone(), id),
            outbox: Outbox::new(
                metrics.peer_sent_bytes_total.with_label_values(&[&label]),
                election_timeout,
            ),
            connection: Signal::new(None),
            route_suspect: Notify::new(),
            silence_reported: Notify::new(),
            pull: Mutex::new(None),
            pull_arrived: Notify::new(),
            stashed_bulk_lane: Mutex::new(None),
            activity: Mutex::new(activity),
            health: Mutex::new(None),
            call_timeout: AdaptiveTimeout::new(election_timeout),
            transfer_timeout: AdaptiveTimeout::new(2 * election_timeout),
            bulk_timeout: AdaptiveTimeout::new(
                settings.limits.peer_read_timeout.max(election_timeout),
            ),
            reconnects: RateLimiter::default(),
            received_bytes: metrics.peer_received_bytes_total.with_label_values(&[&label]),
            round_trip: metrics.peer_round_trip_time_seconds.with_label_values(&[&label]),
            handles,
        }
    }

    /// The header of each request to this peer.
    pub(crate) fn header(&self) -> PeerHeader {
        self.handles.header(self.id)
    }

    /// The header of a `PullMessages` call, whose URLs the peer dials if its own list is outdated.
    /// It adds this member's URLs from the list of members: after `member update`, the flag
    /// `--initial-advertise-peer-urls` may still name the old address.
    pub(super) fn pull_header(&self) -> PeerHeader {
        let mut header = self.header();
        let state = self.handles.state.read();
        let Some(me) = state.members.get(header.from) else { return header };

        for url in &me.peer_urls {
            if !header.peer_urls.contains(url) {
                header.peer_urls.push(url.clone());
            }
        }
        header
    }

    /// Returns a client for short RPCs, or `None` if no address is known. It shares the control
    /// connection, so RPCs need no handshake and do not queue behind entries.
    pub(crate) fn client(&self) -> Option<PeerClient<Channel>> {
        match self.connection.get() {
            Some(lanes) => Some(lanes.control),
            None => self.routes.dial(self.call_timeout.initial()),
        }
    }

    /// Makes a short call. Returns `None` if no address is known, or no response comes in time.
    pub(crate) async fn call<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        send: impl FnOnce(PeerClient<Channel>) -> F,
    ) -> Option<Result<T, Status>> {
        let call = send(self.client()?);
        tokio::select! {
            biased;
            response = call => {
                self.call_timeout.reset();
                Some(response.map(Response::into_inner))
            }
            () = self.timed_out(&self.call_timeout) => {
                self.route_suspect.notify_one();
                None
            }
        }
    }

    /// Returns a client for transferring snapshots or values, or `None` if no address is known. It
    /// shares the bulk connection, because a firewall may block new ones, and because heartbeats
    /// must not queue behind a transfer. Use `transfer_timed_out` as the response timeout.
    pub(crate) fn transfer_client(&self) -> Option<PeerClient<Channel>> {
        match self.connection.get() {
            Some(lanes) => Some(lanes.bulk),
            None => self.routes.dial(self.call_timeout.initial()),
        }
    }

    /// Creates the client for a new bulk connection. The control connection has shown that the
    /// route works, so the handshake gets the maximum time.
    pub(super) fn dial_bulk(&self) -> Option<PeerClient<Channel>> {
        self.routes.dial(self.transfer_timeout.cap())
    }

    /// Waits until this member is connected to the peer, and returns the bulk connection's client.
    pub(crate) async fn connected(&self) -> PeerClient<Channel> {
        self.connection.wait_for(Option::is_some).await.expect("peer should be connected").bulk
    }

    /// Completes when this member has no connection to the peer.
    pub(crate) async fn disconnected(&self) {
        self.connection.wait_for(Option::is_none).await;
    }

    /// Completes when the next response of a transfer is overdue.
    pub(crate) async fn transfer_timed_out(&self) {
        if !self.is_inbound_only() {
            return self.timed_out(&self.transfer_timeout).await;
        }

        // A pushed snapshot uses the peer's connection, which may be slow too.
        self.handles.context.clock.sleep(self.transfer_timeout.get()).await;
        self.transfer_timeout.double();
    }

    pub(crate) fn transfer_succeeded(&self) {
        self.transfer_timeout.reset();
    }

    /// Completes when an attempt times out. A connected peer is assumed to be slow, so the timeout
    /// doubles for the next attempt. For a disconnected peer, the initial timeout applies
    /// regardless of any earlier doubling.
    async fn timed_out(&self, timeout: &AdaptiveTimeout) {
        let clock = &self.handles.context.clock;
        let extension = timeout.get() - timeout.initial();
        clock.sleep(timeout.initial()).await;

        if clock.within(extension, self.disconnected()).await.is_none() {
            timeout.double();
        }
    }

    /// Queues a message without blocking.
    pub(super) fn send(&self, message: Message) {
        if matches!(message.payload, Payload::Heartbeat { .. }) {
            let now = self.handles.context.clock.now();
            self.lock_activity().round_trip_timer.heartbeat_sent(message.term, now);
        }
        if !self.outbox.push(message) {
            self.report_unreachable();
        }
    }

    pub(crate) fn count_receive_failure(&self) {
        self.handles
            .context
            .metrics
            .peer_received_failures_total
            .with_label_values(&[&hex(self.id)])
            .inc();
    }

    /// Accepts the peer's `PullMessages` call, and returns the response stream. That carries
    /// messages only while this member can't dial the peer.
    pub(crate) fn accept_pull(
        &self,
        peer_urls: Vec<String>,
        lane: Lane,
    ) -> BoxStream<'static, PeerBatch> {
        if lane == Lane::Bulk {
            // `Link::serve_pull` has left the bulk lane here. Without it, the stream ends
            // immediately.
            return stream::iter(self.lock_stashed_bulk_lane().take()).flatten().boxed();
        }

        let (response, batches) = oneshot::channel();
        *self.lock_pull() =
            Some(Pull { arrived: self.handles.context.clock.now(), peer_urls, response });
        self.pull_arrived.notify_one();

        let response = async {
            match batches.await {
                Ok(batches) => batches,
                // A newer pull has replaced this one.
                Err(_) => stream::empty().boxed(),
            }
        };
        stream::once(response).flatten().boxed()
    }

    /// Completes when the peer has a `PullMessages` call open that is not in use.
    pub(super) async fn pull_waiting(&self) {
        while self.lock_pull().is_none() {
            self.pull_arrived.notified().await;
        }
    }

    /// Keeps the bulk lane for the peer's second `PullMessages` call.
    pub(super) fn stash_bulk_lane(&self, batches: Batches) {
        *self.lock_stashed_bulk_lane() = Some(batches);
    }

    pub(super) fn take_pull(&self) -> Option<Pull> {
        self.lock_pull().take()
    }

    /// Records how long the peer reports having received nothing from this member. A stream whose
    /// packets are being dropped still looks alive to its sender.
    pub(crate) fn record_reported_silence(&self, silence: Duration) {
        let mut activity = self.lock_activity();
        activity.reported_silence = silence;
        activity.reported_at = self.handles.context.clock.now();
        drop(activity);

        self.silence_reported.notify_one();
        if silence >= self.handles.context.settings.election_timeout {
            self.route_suspect.notify_one();
        }
    }

    pub(super) fn record_health(&self, health: HealthReport) {
        *self.lock_health() = Some((health, self.handles.context.clock.now()));
    }

    /// The peer's health report, if one arrived within the last election timeout.
    pub(super) fn health(&self) -> Option<HealthReport> {
        let Context { clock, settings, .. } = &*self.handles.context;
        let (health, arrived_at) = self.lock_health().clone()?;
        if clock.now() - arrived_at <= settings.election_timeout { Some(health) } else { None }
    }

    pub(super) fn record_foreign(&self) {
        self.lock_activity().is_foreign = true;
    }

    pub(super) fn activity(&self) -> Activity {
        *self.lock_activity()
    }

    /// How long the peer has been in continuous contact, or `None` if it is silent.
    pub(super) fn connected_for(&self) -> Option<Duration> {
        let now = self.handles.context.clock.now();
        let activity = self.activity();
        if now - activity.received_at > self.handles.context.settings.election_timeout {
            return None;
        }
        Some(now - activity.connected_since?)
    }

    pub(super) fn has_been_in_contact(&self) -> bool {
        self.activity().connected_since.is_some()
    }

    /// Whether the peer was recently active and has not refused a connection since.
    pub(super) fn is_in_contact(&self) -> bool {
        self.connected_for().is_some() && !self.activity().is_down
    }

    /// Whether messages from the peer arrive, although this member has no connection to it.
    pub(crate) fn is_inbound_only(&self) -> bool {
        self.is_in_contact() && self.connection.get().is_none()
    }

    /// Whether the peer has been alive for a while, but not at a URL in the list of members.
    pub(super) fn is_misaddressed(&self) -> bool {
        let had_time_to_dial =
            self.connected_for() > Some(2 * self.handles.context.settings.election_timeout);
        let is_unlisted = self.routes.route().is_some_and(|route| !self.routes.is_listed(&route));
        had_time_to_dial && (self.is_inbound_only() || is_unlisted)
    }

    /// Drops the queued messages when there is no stream for them, and reports the loss. They would
    /// be stale on the next stream, and Raft resends those that matter.
    pub(super) fn drop_messages(&self) {
        self.outbox.clear();

        let mut activity = self.lock_activity();
        let silence = self.handles.context.clock.now() - activity.received_at;
        let is_silent = silence >= 2 * self.handles.context.settings.election_timeout;
        let became_inactive = is_silent && take(&mut activity.is_active);
        let is_first_loss = !replace(&mut activity.has_lost_messages, true);
        activity.round_trip_timer = RoundTripTimer::default();
        drop(activity);

        if became_inactive {
            self.log.inactive(silence);
        }
        if is_first_loss {
            self.handles.context.recorder.record(&recorder::Event::PeerLost { peer: self.id });
        }
        self.report_unreachable();
    }

    /// Reports that nothing is listening at the peer's addresses. If the inbox is full, the
    /// election timeout detects the failure instead.
    pub(super) fn report_down(&self) {
        let was_down = replace(&mut self.lock_activity().is_down, true);
        if !was_down {
            self.log.down(self.activity().connected_since.is_some());
            self.handles.context.recorder.record(&recorder::Event::PeerDown { peer: self.id });
        }
        let _full = self.handles.inbox.try_send(Event::Down(self.id));
    }

    /// Tells the consensus task that, according to the peer, this member was removed. If the inbox
    /// is full the event is dropped, and the peer's next response repeats it.
    pub(super) fn report_own_removal(&self) {
        let _full = self.handles.inbox.try_send(Event::Removed);
    }

    /// Reports a lost message to Raft. If the inbox is full, the report is dropped and Raft is
    /// notified at the next failure.
    fn report_unreachable(&self) {
        self.handles
            .context
            .metrics
            .peer_sent_failures_total
            .with_label_values(&[&hex(self.id)])
            .inc();
        let _full = self.handles.inbox.try_send(Event::Unreachable(self.id));
    }

    /// Records that a batch has arrived from the peer, and logs if it was inactive before.
    pub(super) fn record_received(&self, stream: StreamKind, lane: Lane, now: MonotonicTime) {
        let mut activity = self.lock_activity();
        // Bulk lane traffic must not mask a dead control connection.
        if lane == Lane::Bulk {
            activity.bulk_received_at = now;
            return;
        }

        let was_silent =
            now - activity.received_at > self.handles.context.settings.election_timeout;
        if was_silent || activity.connected_since.is_none() {
            activity.connected_since = Some(now);
        }
        activity.received_at = now;
        activity.received_on = stream;
        activity.is_down = false;
        activity.is_foreign = false;
        let was_active = replace(&mut activity.is_active, true);
        let had_lost_messages = take(&mut activity.has_lost_messages);
        drop(activity);

        if !was_active {
            self.log.active();
        }
        if had_lost_messages {
            self.handles.context.recorder.record(&recorder::Event::PeerBack { peer: self.id });
        }
    }

    /// Records the round trip that ends with the response to a heartbeat of this term.
    pub(super) fn record_round_trip(&self, term: Term) {
        let now = self.handles.context.clock.now();
        let took = self.lock_activity().round_trip_timer.response_received(term, now);
        let Some(took) = took else { return };

        self.round_trip.observe(took.as_secs_f64());
        self.handles.context.recorder.record(&recorder::Event::RoundTrip { peer: self.id, took });
    }

    fn lock_activity(&self) -> MutexGuard<'_, Activity> {
        self.activity.lock()
    }

    fn lock_health(&self) -> MutexGuard<'_, Option<(HealthReport, MonotonicTime)>> {
        self.health.lock()
    }

    fn lock_stashed_bulk_lane(&self) -> MutexGuard<'_, Option<Batches>> {
        self.stashed_bulk_lane.lock()
    }

    fn lock_pull(&self) -> MutexGuard<'_, Option<Pull>> {
        self.pull.lock()
    }
}
