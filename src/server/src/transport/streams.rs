//! The connections to the other members: each peer has a task, a bounded queue and a long stream.
//!
//! Messages arrive in order within one stream, and may be lost when it breaks; Raft needs no more.
//! A message that finds its queue full is dropped and reported. So are all messages queued for a
//! peer that can't be reached.

use super::contact::{Cause, Contact};
use super::dialer::Dialer;
use super::outbox::{Ends, Outbox};
use super::peer_log::PeerLog;
use super::transfers::Transfers;
use crate::member::{Event, Settings, State};
use crate::metrics::{Metrics, hex};
use detcd_env::Threshold;
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_env::recorder::Recorder;
use detcd_env::{Clock, Mono, recorder};
use detcd_net::Route;
use detcd_proto::Channel;
use detcd_proto::raftpb::peer_client::PeerClient;
use detcd_proto::raftpb::{InfoRequest, InfoResponse, Member, PeerBatch, PeerClosed, PeerHeader};
use detcd_raft::{Message, NodeId, Payload};
use prometheus::{Histogram, IntCounter};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tonic::{Code, Response, Status};

/// The version of the peer protocol. A member refuses peers with a newer version.
pub(crate) const PROTOCOL_VERSION: u32 = 1;

/// The most messages that wait for one peer. The core's in-flight limits keep it far below this.
const QUEUE_MESSAGES: Threshold = Threshold::new("streams/queue-messages", 4096, 32);

struct Peer {
    contact: Arc<Contact>,
    log: Arc<PeerLog>,
    queue: mpsc::Sender<Message>,
    task: JoinHandle<()>,
    /// The task that searches for a route to the peer; there is at most one.
    search: Option<JoinHandle<()>>,
    /// When the peer last said for how long it had not heard from this member, and that time.
    unheard: (Mono, Duration),
    /// The log says that the peer is active.
    is_active: bool,
    /// When this member last heard from the peer, over the stream that the peer opened.
    heard: Mono,
    /// Messages to the peer were lost, and it has not been heard from since.
    lost: bool,
    /// The peer's address refused the connection, and the peer has not been heard from since.
    gone: bool,
    /// When the oldest unacknowledged heartbeat was sent.
    asked: Option<Mono>,
    /// Since when the peer has been connected without a longer silence; `None` if never.
    connected_since: Option<Mono>,
    /// A client or watcher of the peer waits for the next commit.
    awaits: Arc<AtomicBool>,
    /// The round-trip times of heartbeats.
    round_trip: Histogram,
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.task.abort();
        self.search.iter().for_each(JoinHandle::abort);
    }
}

/// What the connections read and report to.
pub(crate) struct PeerHandles {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) recorder: Arc<dyn Recorder>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) state: Arc<State>,
    pub(crate) inbox: mpsc::Sender<Event>,
    /// Whether a caller or a watcher on this member waits for the next commit.
    pub(crate) awaits_commit: Box<dyn Fn() -> bool + Send + Sync>,
}

/// The other members, and how to reach them.
pub(crate) struct Peers {
    handles: PeerHandles,
    dialer: Dialer,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    /// The versions of the other members, as far as they are known, and the feature version that
    /// each knows (`apply/operations.rs`).
    versions: Mutex<BTreeMap<NodeId, (String, u32)>>,
    /// The last connection for calls to a leader.
    leader: Mutex<Option<(NodeId, Route, PeerClient<Channel>)>>,
    /// Checkpoints that are being sent to other members.
    pub(crate) transfers: Transfers,
}

impl Peers {
    pub(crate) fn new(handles: PeerHandles, dialer: Dialer) -> Arc<Peers> {
        let (peers, versions, leader, transfers) = Default::default();
        Arc::new(Peers { handles, dialer, peers, versions, leader, transfers })
    }

    /// The version of a member and the feature version that it knows, once it has told them.
    pub(crate) fn version(&self, id: NodeId) -> Option<(String, u32)> {
        self.versions.lock().expect("no holder of the versions panics").get(&id).cloned()
    }

    pub(crate) fn set_version(&self, id: NodeId, version: String, feature_version: u32) {
        let mut versions = self.versions.lock().expect("no holder of the versions panics");
        versions.insert(id, (version, feature_version));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Peer>> {
        self.peers.lock().expect("no holder of the peers panics and goes on")
    }

    /// Sets the addresses of a member, and replaces those known before.
    pub(crate) fn set(self: &Arc<Peers>, id: NodeId, urls: &[String]) {
        if id == self.handles.settings.member_id {
            return;
        }
        let mut peers = self.lock();
        if peers.get(&id).is_some_and(|peer| peer.contact.urls == urls) {
            return;
        }
        let (queue, waiting) = mpsc::channel(QUEUE_MESSAGES.get());
        let metrics = &self.handles.metrics;
        let sent = metrics.peer_sent_bytes_total.with_label_values(&[&hex(id)]);
        let round_trip = metrics.peer_round_trip_time_seconds.with_label_values(&[&hex(id)]);
        let awaits = Arc::new(AtomicBool::new(false));
        let PeerHandles { clock, settings, state, .. } = &self.handles;
        let route = peers.get(&id).and_then(|before| before.contact.route.get());
        let dialing = (clock.clone(), self.dialer.clone(), settings.election_timeout);
        let contact = Arc::new(Contact::new(dialing, urls, route));
        let log = Arc::new(PeerLog::new(clock.clone(), settings.clone(), state.clone(), id));
        let link = Link {
            id,
            contact: contact.clone(),
            log: log.clone(),
            sent,
            peer_awaits: awaits.clone(),
            peers: self.clone(),
            read_timeout: settings.limits.peer_read_timeout,
        };
        let task = tokio::spawn(link.run(waiting));
        let now = self.handles.clock.now();
        let mut peer = Peer {
            contact,
            log,
            queue,
            task,
            search: None,
            unheard: (now, Duration::ZERO),
            is_active: false,
            heard: now,
            lost: false,
            gone: false,
            asked: None,
            connected_since: None,
            awaits,
            round_trip,
        };
        if let Some(before) = peers.remove(&id) {
            // The member is the same, although its address has changed.
            (peer.heard, peer.connected_since) = (before.heard, before.connected_since);
            peer.is_active = before.is_active;
        }
        peers.insert(id, peer);
    }

    /// Sets the complete list of members that can be reached.
    pub(crate) fn set_all(self: &Arc<Peers>, members: &[Member]) {
        let known: Vec<NodeId> = self.lock().keys().copied().collect();
        for id in known.into_iter().filter(|id| members.iter().all(|member| member.id != *id)) {
            self.remove(id);
        }
        for member in members.iter().filter(|member| !member.peer_urls.is_empty()) {
            self.set(member.id, &member.peer_urls);
        }
    }

    /// A separate connection to a member, for calls that do not belong to the message stream.
    pub(crate) fn client(&self, id: NodeId) -> Option<PeerClient<Channel>> {
        self.dialer.dial(&self.route(id)?, self.handles.settings.election_timeout)
    }

    /// What a member says about itself; `None` if it does not respond within an election timeout.
    pub(crate) async fn info(&self, id: NodeId) -> Option<Result<InfoResponse, Status>> {
        let mut client = self.client(id)?;
        tokio::select! {
            biased;
            info = client.info(InfoRequest { header: Some(self.header(id)) }) => {
                Some(info.map(Response::into_inner))
            }
            () = self.handles.clock.sleep(self.handles.settings.election_timeout) => None,
        }
    }

    /// The route on which a member is reached at present.
    pub(crate) fn route(&self, id: NodeId) -> Option<Route> {
        self.lock().get(&id)?.contact.route.get()
    }

    /// Looks for a better route to a member, if there may be one.
    pub(crate) fn doubt_route(self: &Arc<Peers>, id: NodeId) {
        let has_choice = self.lock().get(&id).is_some_and(|peer| peer.contact.has_choice);
        if has_choice {
            self.search(id);
        }
    }

    /// Notes for how long a peer has not heard from this member, as it says itself. A stream whose
    /// packets are dropped looks alive to its sender.
    pub(crate) fn unheard(self: &Arc<Peers>, id: NodeId, silence: Duration) {
        if let Some(peer) = self.lock().get_mut(&id) {
            peer.unheard = (self.handles.clock.now(), silence);
        }
        if silence >= self.handles.settings.election_timeout {
            self.doubt_route(id);
        }
    }

    /// Asks a peer for its status on all routes. This member may have been removed, and the
    /// response that says so may be lost. Or the peer's process has ended, and then all connections
    /// are refused.
    fn search(self: &Arc<Peers>, id: NodeId) {
        let mut all = self.lock();
        let Some(peer) = all.get_mut(&id) else { return };
        if peer.search.as_ref().is_some_and(|search| !search.is_finished()) {
            return;
        }
        let (peers, contact, log) = (self.clone(), peer.contact.clone(), peer.log.clone());
        peer.search = Some(tokio::spawn(async move {
            let before = contact.route.get();
            match contact.search(&peers.header(id)).await {
                Ok(found) if found.tells_of_removal => peers.told_of_removal(),
                Ok(found) => {
                    let heard = peers.last_heard(id).unwrap_or_default();
                    log.found(before.as_ref(), &found.route, heard);
                }
                Err(failures) => {
                    if failures.iter().all(|failure| failure.cause == Cause::Unavailable) {
                        peers.gone(id);
                    }
                    log.not_found(&failures);
                }
            }
        }));
    }

    /// A connection to the leader, which calls share, and the header for requests to it.
    pub(crate) fn leader_client(
        &self,
        leader: NodeId,
    ) -> Option<(PeerClient<Channel>, PeerHeader)> {
        let route = self.route(leader)?;
        let mut last = self.leader.lock().expect("no holder of the connection panics");
        if last.as_ref().is_none_or(|(id, used, _)| *id != leader || *used != route) {
            let client = self.dialer.dial(&route, self.handles.settings.election_timeout)?;
            *last = Some((leader, route, client));
        }
        last.as_ref().map(|(_, _, client)| (client.clone(), self.header(leader)))
    }

    /// Drops that connection after a failure, so that the next call opens a new one.
    pub(crate) fn forget_leader(&self) {
        *self.leader.lock().expect("no holder of the connection panics") = None;
    }

    /// Removes a member and ends its task.
    pub(crate) fn remove(&self, id: NodeId) {
        let removed = self.lock().remove(&id);
        drop(removed);
    }

    /// Ends the tasks of all peers.
    pub(crate) fn stop(&self) {
        let removed = std::mem::take(&mut *self.lock());
        drop(removed);
    }

    /// Queues a message, and never waits.
    pub(crate) fn send(&self, message: Message) {
        let to = message.to;
        let asks = matches!(message.payload, Payload::Heartbeat { .. });
        let full = match self.lock().get_mut(&to) {
            Some(peer) => {
                if asks && peer.asked.is_none() {
                    peer.asked = Some(self.handles.clock.now());
                }
                peer.queue.try_send(message).is_err()
            }
            // The member has left the cluster, and needs no more messages.
            None => false,
        };
        if full {
            self.report_unreachable(to);
        }
    }

    /// Adds a member that contacts this one before its addition is applied here.
    pub(crate) fn introduce(self: &Arc<Peers>, id: NodeId, urls: &[String]) {
        if !urls.is_empty() && !self.lock().contains_key(&id) {
            self.set(id, urls);
        }
    }

    /// Notes that a peer was heard from, which heartbeat it responds to, and whether it waits for
    /// the next commit. Returns false if there is no such peer.
    pub(crate) fn heard(&self, id: NodeId, messages: &[Message], awaits: bool) -> bool {
        let now = self.handles.clock.now();
        let responses = |m: &Message| matches!(m.payload, Payload::HeartbeatResponse { .. });
        let (was_lost, asked, round_trip, log) = {
            let mut peers = self.lock();
            let Some(peer) = peers.get_mut(&id) else { return false };
            if now - peer.heard > self.handles.settings.election_timeout {
                peer.connected_since = None;
            }
            peer.connected_since.get_or_insert(now);
            peer.heard = now;
            peer.gone = false;
            peer.awaits.store(awaits, Ordering::Relaxed);
            let asked = messages.iter().any(responses).then(|| peer.asked.take()).flatten();
            let log = (!std::mem::replace(&mut peer.is_active, true)).then(|| peer.log.clone());
            (std::mem::replace(&mut peer.lost, false), asked, peer.round_trip.clone(), log)
        };
        log.iter().for_each(|log| log.active());
        if was_lost {
            self.handles.recorder.record(&recorder::Event::PeerBack { peer: id });
        }
        if let Some(asked) = asked {
            let took = now - asked;
            round_trip.observe(took.as_secs_f64());
            self.handles.recorder.record(&recorder::Event::RoundTrip { peer: id, took });
        }
        true
    }

    /// Notes that messages to a peer were lost.
    fn lost(&self, id: NodeId) {
        let (first, silent) = match self.lock().get_mut(&id) {
            Some(peer) => {
                peer.asked = None;
                let silence = self.handles.clock.now() - peer.heard;
                let is_silent = silence >= 2 * self.handles.settings.election_timeout;
                let ends = is_silent && std::mem::take(&mut peer.is_active);
                let silent = ends.then(|| (peer.log.clone(), silence));
                (!std::mem::replace(&mut peer.lost, true), silent)
            }
            None => (false, None),
        };
        if let Some((log, silence)) = silent {
            log.inactive(silence);
        }
        if first {
            self.handles.recorder.record(&recorder::Event::PeerLost { peer: id });
        }
        self.report_unreachable(id);
    }

    /// Notes that the peer's address refused the connection. The event is dropped if the inbox is
    /// full; the election timeout then detects the failure instead.
    fn gone(&self, id: NodeId) {
        let (first, was_connected, log) = match self.lock().get_mut(&id) {
            Some(peer) => {
                let first = !std::mem::replace(&mut peer.gone, true);
                (first, peer.connected_since.is_some(), peer.log.clone())
            }
            None => return,
        };
        if first {
            log.gone(was_connected);
            self.handles.recorder.record(&recorder::Event::PeerGone { peer: id });
        }
        let _full = self.handles.inbox.try_send(Event::Gone(id));
    }

    /// Another member says that this one was removed. It repeats this if the inbox is full now.
    fn told_of_removal(&self) {
        let _full = self.handles.inbox.try_send(Event::Removed);
    }

    /// How long a peer has been connected; `None` if it is silent.
    pub(crate) fn connected_for(&self, id: NodeId) -> Option<Duration> {
        let now = self.handles.clock.now();
        let peers = self.lock();
        let peer = peers.get(&id)?;
        let since = peer.connected_since?;
        (now - peer.heard <= self.handles.settings.election_timeout).then(|| now - since)
    }

    /// What opens the connections to other servers.
    pub(crate) fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    /// Whether a peer was heard from lately, and has not refused a connection since.
    pub(crate) fn is_in_contact(&self, id: NodeId) -> bool {
        self.connected_for(id).is_some() && self.lock().get(&id).is_some_and(|peer| !peer.gone)
    }

    fn last_heard(&self, id: NodeId) -> Option<Mono> {
        self.lock().get(&id).map(|peer| peer.heard)
    }

    /// Reports a lost message to the core. If the inbox is full, only the next failure is reported.
    fn report_unreachable(&self, id: NodeId) {
        self.handles.metrics.peer_sent_failures_total.with_label_values(&[&hex(id)]).inc();
        let _full = self.handles.inbox.try_send(Event::Unreachable(id));
    }

    /// The header with which this member identifies itself to another.
    pub(crate) fn header(&self, to: NodeId) -> PeerHeader {
        PeerHeader {
            protocol_version: PROTOCOL_VERSION,
            cluster_id: self.handles.settings.cluster_id,
            from: self.handles.settings.member_id,
            to,
            peer_urls: self.handles.settings.peer_urls.clone(),
        }
    }
}

/// The task that keeps the stream to one peer open.
struct Link {
    id: NodeId,
    contact: Arc<Contact>,
    log: Arc<PeerLog>,
    /// Counts the bytes of messages handed to the transport.
    sent: IntCounter,
    peer_awaits: Arc<AtomicBool>,
    peers: Arc<Peers>,
    /// How long the peer may hear nothing on a stream before another one is opened.
    read_timeout: Duration,
}

impl Link {
    async fn run(mut self, mut queue: mpsc::Receiver<Message>) {
        self.peers.doubt_route(self.id);
        loop {
            let first = tokio::select! {
                biased;
                first = queue.recv() => match first {
                    Some(first) => Some(first),
                    None => return,
                },
                () = self.peers.handles.clock.sleep(self.pause()) => None,
            };
            queue = self.stream(first, queue).await;
            self.peers.search(self.id);
            // Messages queued for the broken stream are stale. Raft repeats those that matter.
            while queue.try_recv().is_ok() {}
            self.peers.lost(self.id);
            let pause = self.peers.handles.settings.election_timeout / 10;
            self.peers.handles.clock.sleep(pause).await;
        }
    }

    /// The longest silence towards a peer. Members without messages for each other still send a
    /// sign of life, and learn this way when they are removed.
    fn pause(&self) -> Duration {
        self.peers.handles.settings.election_timeout / 2
    }

    /// Sends until the stream breaks, either side has heard nothing for too long, or the route
    /// changes. Returns the queue.
    async fn stream(
        &mut self,
        first: Option<Message>,
        queue: mpsc::Receiver<Message>,
    ) -> mpsc::Receiver<Message> {
        let (clock, contact) = (self.peers.handles.clock.clone(), self.contact.clone());
        clock.within(self.pause(), contact.route.wait_for(Option::is_some)).await;
        let Some((route, mut client)) = contact.dial() else { return queue };
        let header = Some(self.peers.header(self.id));
        let silence = self.peers.last_heard(self.id).map(|heard| clock.now() - heard);
        let unheard_ms = silence.map_or(0, |silence| silence.as_millis() as u64);
        let first_batch = PeerBatch { header, unheard_ms, ..PeerBatch::default() };
        let (outbox, batches) = Outbox::open(queue, first_batch, first, self.ends());
        {
            let call = client.messages(batches);
            let mut call = std::pin::pin!(call);
            let opened = clock.now();
            let mut pings_at = opened + self.pause();
            loop {
                let look_at = pings_at.min(self.silent_at(opened));
                tokio::select! {
                    biased;
                    ended = &mut call => {
                        self.ended(ended.map(|closed| closed.into_inner()));
                        break;
                    }
                    _ = contact.route.wait_for(|now| now.as_ref() != Some(&route)) => break,
                    () = clock.sleep_until(look_at) => {}
                }
                let now = clock.now();
                if now >= self.silent_at(opened) || self.is_unheard(opened) {
                    break;
                }
                if now >= pings_at {
                    outbox.ping_if_idle();
                    pings_at = now + self.pause();
                }
            }
        }
        outbox.take_back()
    }

    fn ends(&self) -> Ends {
        let peers = self.peers.clone();
        Ends {
            clock: peers.handles.clock.clone(),
            peer_awaits: self.peer_awaits.clone(),
            we_await: Box::new(move || (peers.handles.awaits_commit)()),
            sent: self.sent.clone(),
        }
    }

    /// Whether the peer has said that the stream which began at `opened` does not reach it.
    fn is_unheard(&mut self, opened: Mono) -> bool {
        let unheard = self.peers.lock().get(&self.id).map(|peer| peer.unheard);
        let Some((said_at, silence)) = unheard else { return false };
        let age = said_at - opened;
        if silence.min(age) < self.read_timeout {
            return false;
        }
        // If streams fail one after the other, a long message may need more time on a slow link.
        self.read_timeout = match age / 10 < self.read_timeout {
            true => self.read_timeout.saturating_mul(2),
            false => self.peers.handles.settings.limits.peer_read_timeout,
        };
        true
    }

    fn ended(&self, ended: Result<PeerClosed, tonic::Status>) {
        match ended {
            Ok(closed) if closed.removed => self.peers.told_of_removal(),
            Ok(closed) if closed.reason.is_empty() => {}
            Ok(closed) => {
                let (name, reason) = (|| self.peers.handles.state.named(self.id), closed.reason);
                tracing::warn!(member = name(), reason, "another member closed the connection");
            }
            Err(status) if status.code() == Code::FailedPrecondition => {
                self.log.refuses(status.message());
            }
            Err(status) => {
                let name = || self.peers.handles.state.named(self.id);
                tracing::debug!(member = name(), %status, "the connection to a member broke");
            }
        }
    }

    /// When to give up a stream because the peer has been silent for an election timeout. A broken
    /// connection can look alive for as long as the transport retries, so a new one is worth
    /// trying.
    fn silent_at(&self, opened: Mono) -> Mono {
        let heard = self.peers.last_heard(self.id).unwrap_or(opened).max(opened);
        heard + self.peers.handles.settings.election_timeout
    }
}
