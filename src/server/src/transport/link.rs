//! The task that keeps messages flowing between this member and one peer.
//!
//! Each member opens two connections to each peer. The **bulk lane** carries entries and snapshots,
//! and the **control lane** carries heartbeats, votes and short RPCs, so a megabyte on a slow link
//! does not delay heartbeats. If either connection fails, both are replaced.
//!
//! The connections carry two kinds of long-lived RPCs:
//!
//! - The **push** (`Messages`) carries this member's messages to the peer.
//! - The **pull** (`PullMessages`) offers to carry the peer's messages back. It stays idle while
//!   the peer has a connection of its own.
//!
//! Two members can therefore communicate as long as either can dial the other. For example, if B
//! restarts at a new address, A fails to dial the old one but sends its messages through B's pull.
//! The pull includes the new address, which A also tries because it needs a connection for its
//! other RPCs.
//!
//! Messages arrive in order within one stream, and may be lost when it breaks; Raft needs no more.

use super::incoming::{Incoming, RECONNECT};
use super::outbox::{Batches, OpenStream};
use super::peer::{Lanes, Peer, Pull, StreamKind};
use super::peer_log::CLUSTER_ID_MISMATCH;
use super::peer_routes::{Candidates, Cause, Connection, SearchResult};
use super::timeout::AdaptiveTimeout;
use detcd_env::{Clock, MonotonicTime, Signal};
use detcd_net::Route;
use detcd_proto::Channel;
use detcd_proto::raftpb::peer_client::PeerClient;
use detcd_proto::raftpb::{Lane, PeerBatch, PeerClosed, PullMessagesRequest};
use futures::future::try_join;
use futures::{StreamExt, stream};
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Code, Status, Streaming};

/// The ping interval on an idle bulk lane. `--raft-read-timeout` is at least five seconds.
const BULK_PING_INTERVAL: Duration = Duration::from_millis(1500);

/// The task that connects to one peer, and keeps the streams of Raft messages open.
pub(super) struct Link {
    peer: Arc<Peer>,
    clock: Arc<dyn Clock>,
    election_timeout: Duration,
    /// The minimum interval between attempts to connect or pull.
    retry_pause: Duration,
    /// How long a message may take to arrive (`--raft-read-timeout`).
    read_timeout: AdaptiveTimeout,
    /// Whether messages are now sent in the response to the peer's `PullMessages` call.
    is_serving_pull: Signal<bool>,
}

impl Link {
    pub(super) fn new(peer: Arc<Peer>) -> Link {
        let settings = &peer.handles.context.settings;
        Link {
            clock: peer.handles.context.clock.clone(),
            election_timeout: settings.election_timeout,
            retry_pause: settings.election_timeout / 10,
            read_timeout: AdaptiveTimeout::new(settings.limits.peer_read_timeout),
            is_serving_pull: Signal::new(false),
            peer,
        }
    }

    /// Connects, uses the connection until it fails, and repeats. While there is no connection,
    /// messages go through the peer's `PullMessages` call. Runs until it is aborted.
    pub(super) async fn run(self) {
        let mut dial_at = self.clock.now();
        loop {
            let mut connection = tokio::select! {
                biased;
                connection = self.dial_until_connected(dial_at) => connection,
                never = self.serve_pulls() => match never {},
            };
            self.pull_ended();
            dial_at = self.clock.now() + self.retry_pause;

            while let Some(better) = self.use_connection(connection).await {
                connection = better;
            }
            self.peer.connection.set(None);
            self.peer.drop_messages();
        }
    }

    /// Dials the peer, beginning at `dial_at`, until it responds. `serve_pulls` runs at the same
    /// time, and sets `is_serving_pull` while the peer is connected the other way.
    async fn dial_until_connected(&self, dial_at: MonotonicTime) -> Connection {
        if self.clock.now() < dial_at {
            self.clock.sleep_until(dial_at).await;
        }

        let mut is_first_attempt = true;
        loop {
            let failures = match self.connect(Candidates::All).await {
                Ok(connection) => return connection,
                Err(failures) => failures,
            };

            // A refused connection means that the peer has probably stopped, and Raft can react
            // immediately. An open pull proves that it is running, except on the first attempt,
            // when the pull from a process that just exited may still look open.
            let is_refused = failures.iter().all(|failure| failure.cause == Cause::Unavailable);
            if is_refused && (is_first_attempt || !self.is_serving_pull.get()) {
                self.peer.report_down();
            }
            is_first_attempt = false;

            if self.is_serving_pull.get() {
                let pull_ended = self.is_serving_pull.wait_for(|is_serving| !is_serving);
                self.clock.within(self.election_timeout, pull_ended).await;
            } else {
                self.peer.drop_messages();
            }
            self.clock.sleep(self.retry_pause).await;
        }
    }

    /// Makes one attempt to connect, and logs its result.
    async fn connect(&self, candidates: Candidates) -> SearchResult {
        let peer = &self.peer;
        let route_before = peer.routes.route();
        let result = peer.routes.connect(candidates).await;

        match &result {
            Ok(connection) if connection.reports_removal => peer.report_own_removal(),
            Ok(connection) => {
                peer.log.connected(
                    route_before.as_ref(),
                    &connection.route,
                    peer.activity().received_at,
                );
            }
            Err(failures) => {
                // The other cluster may not list this member, and so never connect to it.
                if failures.iter().any(|failure| failure.error.contains(CLUSTER_ID_MISMATCH)) {
                    peer.record_foreign();
                }
                peer.log.not_found(failures);
            }
        }
        result
    }

    /// Sends messages over the peer's successive `PullMessages` RPCs. Queued messages are dropped
    /// if no such RPC is available within an election timeout.
    async fn serve_pulls(&self) -> Infallible {
        loop {
            self.clock.within(self.election_timeout, self.peer.pull_waiting()).await;
            if let Some(pull) = self.peer.take_pull() {
                self.serve_pull(pull).await;
            }
            self.peer.drop_messages();
        }
    }

    /// Sends messages in the response to one `PullMessages` call of the peer. Completes when the
    /// call has ended, the peer has gone silent, or it has made a newer call.
    async fn serve_pull(&self, pull: Pull) {
        let (control, control_batches) = self.peer.outbox.open(Lane::Control);
        let (bulk, bulk_batches) = self.peer.outbox.open(Lane::Bulk);
        self.peer.stash_bulk_lane(bulk_batches);
        let batches = control_batches.boxed();
        if pull.response.send(batches).is_err() {
            return;
        }

        self.is_serving_pull.set(true);
        self.peer.routes.advertised_urls.set(pull.peer_urls);
        tokio::select! {
            biased;
            () = control.closed() => {}
            () = bulk.closed() => {}
            () = self.peer_silence(pull.arrived) => {}
            () = self.peer.pull_waiting() => {}
            never = self.ping(&bulk) => match never {},
        }
        self.pull_ended();
    }

    /// Records that messages no longer go through the peer's pull, and forgets the URLs that it
    /// advertised in that call.
    fn pull_ended(&self) {
        self.is_serving_pull.set(false);
        self.peer.routes.advertised_urls.set(Vec::new());
    }

    /// Sends and receives messages on a connection. Returns a connection on a better route once one
    /// is found, or `None` if this one has failed.
    async fn use_connection(&self, connection: Connection) -> Option<Connection> {
        let Connection { route, client, .. } = connection;
        let opened = self.clock.now();
        let bulk_client = self.peer.dial_bulk()?;
        let lanes = Lanes { control: client.clone(), bulk: bulk_client.clone() };
        self.peer.connection.set(Some(lanes));

        let (control, control_batches) = self.peer.outbox.open(Lane::Control);
        let (bulk, bulk_batches) = self.peer.outbox.open(Lane::Bulk);
        let mut control_push = pin!(self.push(client.clone(), control_batches));
        let mut bulk_push = pin!(self.push(bulk_client.clone(), bulk_batches));

        let better = tokio::select! {
            biased;
            response = &mut control_push => {
                self.push_ended(response);
                return None;
            }
            response = &mut bulk_push => {
                self.push_ended(response);
                return None;
            }
            () = self.run_pull_stream(client, bulk_client) => return None,
            () = self.peer_silence(opened) => return None,
            () = self.push_stalled(opened) => return None,
            never = self.ping(&bulk) => match never {},
            better = self.find_better_route(&route) => better,
        };

        // The peer responds only after reading the whole stream, so no messages are lost when
        // switching connections.
        drop((control, bulk));
        let pushes = try_join(control_push, bulk_push);
        if !matches!(self.clock.within(self.retry_pause, pushes).await, Some(Ok(_))) {
            self.peer.drop_messages();
        }
        Some(better)
    }

    /// Makes the `Messages` call of one lane.
    async fn push(
        &self,
        mut client: PeerClient<Channel>,
        batches: Batches,
    ) -> Result<PeerClosed, Status> {
        let first_batch = PeerBatch {
            header: Some(self.peer.header()),
            silence_ms: (self.clock.now() - self.peer.activity().received_at).as_millis() as u64,
            ..PeerBatch::default()
        };
        Ok(client.messages(stream::iter([first_batch]).chain(batches)).await?.into_inner())
    }

    /// Keeps a `PullMessages` call open, through which the peer sends if it can't dial this member.
    /// Completes if the connections must be replaced.
    async fn run_pull_stream(
        &self,
        mut control: PeerClient<Channel>,
        mut bulk: PeerClient<Channel>,
    ) {
        loop {
            let next_at = self.clock.now() + self.retry_pause;
            let ended = self.pull(&mut control, &mut bulk).await;
            match ended.map_err(|status| status.code()) {
                Err(RECONNECT) => return,
                Ok(()) | Err(_) => self.clock.sleep_until(next_at).await,
            }
        }
    }

    /// Opens a pull stream for the control lane and, once the peer starts using it, another for the
    /// bulk lane. Returns when either stream ends.
    async fn pull(
        &self,
        control: &mut PeerClient<Channel>,
        bulk: &mut PeerClient<Channel>,
    ) -> Result<(), Status> {
        let mut batches = self.open_pull(control, Lane::Control).await?;
        let Some(first) = batches.message().await? else { return Ok(()) };
        let mut incoming = Incoming::new(StreamKind::Pull);
        incoming.receive(&self.peer, first).await?;

        let pull_bulk = async {
            let batches = self.open_pull(bulk, Lane::Bulk).await?;
            self.receive_all(Incoming::new(StreamKind::Pull), batches).await
        };
        tokio::select! {
            biased;
            ended = self.receive_all(incoming, batches) => ended,
            ended = pull_bulk => ended,
        }
    }

    async fn open_pull(
        &self,
        client: &mut PeerClient<Channel>,
        lane: Lane,
    ) -> Result<Streaming<PeerBatch>, Status> {
        let request =
            PullMessagesRequest { header: Some(self.peer.pull_header()), lane: lane.into() };
        Ok(client.pull_messages(request).await?.into_inner())
    }

    async fn receive_all(
        &self,
        mut incoming: Incoming,
        mut batches: Streaming<PeerBatch>,
    ) -> Result<(), Status> {
        while let Some(batch) = batches.message().await? {
            incoming.receive(&self.peer, batch).await?;
        }
        Ok(())
    }

    /// Searches for an alternative route and returns a connection on it. The search runs only if
    /// `route` is no longer among the peer's URLs or is suspected to have failed, for example after
    /// an RPC timeout.
    async fn find_better_route(&self, route: &Route) -> Connection {
        let routes = &self.peer.routes;
        loop {
            // A listed route is kept until it becomes suspect. An unlisted one is replaced if
            // possible.
            if routes.is_listed(route) {
                self.peer.route_suspect.notified().await;
            }
            if !routes.may_have_other_route(route) {
                continue;
            }

            if let Ok(connection) = self.connect(Candidates::Listed).await
                && connection.route != *route
            {
                return connection;
            }
            self.clock.sleep(self.election_timeout / 2).await;
        }
    }

    /// Sends keep-alive pings while there are no entries. Health reports serve this purpose on the
    /// control lane.
    async fn ping(&self, bulk: &OpenStream) -> Infallible {
        loop {
            self.clock.sleep(BULK_PING_INTERVAL).await;
            bulk.ping_if_idle();
        }
    }

    /// Completes when the peer has been silent for too long since `opened`. A broken connection can
    /// look alive for as long as TCP retries, so a new one is worth trying.
    async fn peer_silence(&self, opened: MonotonicTime) {
        loop {
            let activity = self.peer.activity();
            let silence = self.clock.now() - activity.received_at.max(opened);
            if silence < self.election_timeout {
                self.clock.sleep(self.election_timeout - silence).await;
                continue;
            }

            // Closing this connection would also interrupt any large message arriving on it.
            let is_pulling = self.peer.connection.get().is_some()
                && activity.received_on == StreamKind::Pull
                && activity.received_at >= opened;
            if !is_pulling {
                return;
            }
            if silence >= self.read_timeout.get() {
                return self.read_timeout.adapt_to_lifetime(self.clock.now() - opened);
            }
            self.clock.sleep(self.retry_pause).await;
        }
    }

    /// Completes when the peer reports receiving nothing from this member for a full read timeout
    /// since `opened`. The outgoing stream is then considered broken.
    async fn push_stalled(&self, opened: MonotonicTime) {
        loop {
            self.peer.silence_reported.notified().await;
            let activity = self.peer.activity();
            // Silence from before this connection was opened does not count against it.
            let silence = activity.reported_silence.min(activity.reported_at - opened);
            if silence >= self.read_timeout.get() {
                return self.read_timeout.adapt_to_lifetime(self.clock.now() - opened);
            }
        }
    }

    /// Handles the end of the outgoing stream: reports this member's removal, or logs the error.
    fn push_ended(&self, response: Result<PeerClosed, Status>) {
        match response {
            Ok(closed) if closed.removed => self.peer.report_own_removal(),
            Ok(_) => {}
            Err(status) if status.code() == Code::FailedPrecondition => {
                self.peer.log.rejected_by_peer(status.message());
            }
            Err(status) => {
                let member = self.peer.handles.state.describe_member(self.peer.id);
                tracing::debug!(member, %status, "peer connection failed");
            }
        }
    }
}
