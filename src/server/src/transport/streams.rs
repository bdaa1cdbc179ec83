//! The peer table. Each peer has a task that keeps a stream to it open (`link`).

use super::dialer::Dialer;
use super::link::Link;
use super::peer::{Peer, PeerHandles, StreamKind};
use super::pushes::Pushes;
use super::transfers::Transfers;
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_env::{MonotonicTime, Signal};
use detcd_proto::Channel;
use detcd_proto::raftpb::peer_client::PeerClient;
use detcd_proto::raftpb::{
    HealthReport, InfoRequest, InfoResponse, Member, PeerHeader, ReachedMember,
};
use detcd_raft::{Message, NodeId, Payload};
use futures::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tonic::Status;

/// A peer with its task, which ends when the peer leaves the table.
struct LinkedPeer {
    peer: Arc<Peer>,
    link: JoinHandle<()>,
}

impl Drop for LinkedPeer {
    fn drop(&mut self) {
        self.link.abort();
    }
}

/// The state of the link to a peer.
pub struct LinkState {
    /// The other member.
    pub peer: NodeId,
    /// The time since its last message, or since this member learned of it.
    pub silence: Duration,
    /// Whether a connection attempt has failed immediately during that time.
    pub is_refused: bool,
    /// Why either side rejected the last connection, such as an invalid certificate.
    pub rejection: Option<String>,
}

/// The other members, and how to reach them.
pub struct Peers {
    handles: Arc<PeerHandles>,
    peers: Mutex<BTreeMap<NodeId, LinkedPeer>>,
    /// The last response of each member to the `prober`.
    probed: Mutex<BTreeMap<NodeId, InfoResponse>>,
    /// When the cluster may raise its feature version, if all members support a higher one.
    pub(crate) rollback_deadline: Signal<Option<MonotonicTime>>,
    /// Checkpoints that are being sent to other members.
    pub(crate) transfers: Transfers,
    pub(crate) pushes: Pushes,
}

impl Peers {
    pub(crate) fn new(handles: PeerHandles) -> Peers {
        Peers {
            handles: Arc::new(handles),
            peers: Mutex::default(),
            probed: Mutex::default(),
            rollback_deadline: Signal::default(),
            transfers: Transfers::default(),
            pushes: Pushes::default(),
        }
    }

    pub(crate) fn get(&self, id: NodeId) -> Option<Arc<Peer>> {
        self.lock().get(&id).map(|linked| linked.peer.clone())
    }

    /// Adds a peer or updates its addresses. An existing connection stays in use until a connection
    /// to a new address succeeds.
    pub(crate) fn set(&self, id: NodeId, urls: &[String]) {
        if id == self.handles.context.settings.member_id || urls.is_empty() {
            return;
        }

        let mut peers = self.lock();
        if let Some(LinkedPeer { peer, .. }) = peers.get(&id) {
            if peer.routes.urls.get() != urls {
                peer.routes.urls.set(urls.to_vec());
                peer.route_suspect.notify_one();
            }
            return;
        }

        let peer = Arc::new(Peer::new(id, self.handles.clone()));
        peer.routes.urls.set(urls.to_vec());
        let link = tokio::spawn(Link::new(peer.clone()).run());
        peers.insert(id, LinkedPeer { peer, link });
    }

    /// Sets the complete list of members that can be reached.
    pub(crate) fn set_all(&self, members: &[Member]) {
        let peer_ids: Vec<NodeId> = self.lock().keys().copied().collect();
        for id in peer_ids {
            if members.iter().all(|member| member.id != id) {
                self.remove(id);
            }
        }
        for member in members {
            self.set(member.id, &member.peer_urls);
        }
    }

    /// Returns the peer that sent this header, adding it if unknown because it may have joined
    /// while this member was offline. Returns `None` if it was removed or gives no address.
    pub(crate) fn get_or_add(&self, header: &PeerHeader) -> Option<Arc<Peer>> {
        if self.handles.state.read().members.is_removed(header.from) {
            return None;
        }
        if self.get(header.from).is_none() {
            self.set(header.from, &header.peer_urls);
        }
        self.get(header.from)
    }

    /// Records a call from another cluster, if its sender has the ID or a URL of a peer. This
    /// happens if that peer was restored from a backup, and this member was not.
    pub(crate) fn record_foreign(&self, header: &PeerHeader) {
        for LinkedPeer { peer, .. } in self.lock().values() {
            let shares_url =
                peer.routes.urls.get().iter().any(|url| header.peer_urls.contains(url));
            if peer.id == header.from || shares_url {
                peer.record_foreign();
            }
        }
    }

    /// The number of peers that were last seen as members of another cluster.
    pub fn foreign_count(&self) -> usize {
        self.lock().values().filter(|linked| linked.peer.activity().is_foreign).count()
    }

    /// The number of peers that are alive, but can't be dialed at their listed URLs.
    pub fn misaddressed_count(&self) -> usize {
        self.lock().values().filter(|linked| linked.peer.is_misaddressed()).count()
    }

    /// The state of the link to each peer.
    pub fn links(&self) -> Vec<LinkState> {
        let now = self.handles.context.clock.now();
        let mut links = Vec::new();
        for LinkedPeer { peer, .. } in self.lock().values() {
            let activity = peer.activity();
            links.push(LinkState {
                peer: peer.id,
                silence: now - activity.received_at,
                is_refused: activity.is_down,
                rejection: peer.routes.rejection.get(),
            });
        }
        links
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

    /// Queues a message without blocking. Messages to unknown or removed members are dropped.
    pub(crate) fn send(&self, message: Message) {
        let own_id = self.handles.context.settings.member_id;
        assert_eq!(message.from, own_id, "outgoing message has the wrong sender");

        if let Some(peer) = self.get(message.to) {
            self.handles.context.recorder.message_sent(message.to, &message);

            // A peer sends through this member's pull only if it has no connection of its own.
            if matches!(message.payload, Payload::Snapshot { .. })
                && peer.activity().received_on == StreamKind::Pull
            {
                self.pushes.schedule(message.to);
            }
            peer.send(message);
        }
    }

    /// A client for short calls to a member, and the header for their requests.
    pub(crate) fn client(&self, id: NodeId) -> Option<(PeerClient<Channel>, PeerHeader)> {
        let peer = self.get(id)?;
        Some((peer.client()?, peer.header()))
    }

    /// Requests a peer's status. Returns `None` if it does not respond in time.
    pub(crate) async fn info(&self, id: NodeId) -> Option<Result<InfoResponse, Status>> {
        let peer = self.get(id)?;
        let request = InfoRequest { header: Some(peer.header()), process: None };
        peer.call(|mut client| async move { client.info(request).await }).await
    }

    /// How long a peer has been connected; `None` if it is silent.
    pub(crate) fn connected_for(&self, id: NodeId) -> Option<Duration> {
        self.get(id)?.connected_for()
    }

    /// Whether this process has ever received anything from a peer.
    pub(crate) fn has_been_in_contact(&self, id: NodeId) -> bool {
        self.get(id).is_some_and(|peer| peer.has_been_in_contact())
    }

    /// Whether a peer was recently active and has not refused a connection since.
    pub fn is_in_contact(&self, id: NodeId) -> bool {
        self.get(id).is_some_and(|peer| peer.is_in_contact())
    }

    /// Whether this process has connected to a peer, but no peer has connected to this process.
    pub(super) fn is_outbound_only(&self) -> bool {
        !self.is_dialed() && self.has_outbound_connection()
    }

    /// Whether a peer is sending messages over a connection that it opened to this process.
    fn is_dialed(&self) -> bool {
        self.lock().values().any(|LinkedPeer { peer, .. }| {
            peer.is_in_contact() && peer.activity().received_on == StreamKind::Push
        })
    }

    fn has_outbound_connection(&self) -> bool {
        self.lock().values().any(|linked| linked.peer.connection.get().is_some())
    }

    /// Requests the status of all peers concurrently. Records and returns the responses that arrive
    /// within `timeout`.
    pub(crate) async fn refresh_infos(&self, timeout: Duration) -> Vec<InfoResponse> {
        let ids: Vec<NodeId> = self.lock().keys().copied().collect();
        let requests = ids.into_iter().map(async |id| {
            let response = self.handles.context.clock.within(timeout, self.info(id)).await;
            let Some(Ok(info)) = response.flatten() else { return None };

            // The address may have been reassigned to another member.
            (info.member_id == id).then_some(info)
        });

        let infos: Vec<InfoResponse> = join_all(requests).await.into_iter().flatten().collect();
        for info in &infos {
            self.record_info(info.clone());
        }
        infos
    }

    /// Of the peers' last status responses, the one with the highest applied index.
    pub(super) fn newest_info(&self) -> Option<InfoResponse> {
        let probed = self.probed.lock();
        probed.values().max_by_key(|info| info.applied).cloned()
    }

    /// The time since a peer's last message, or since this member learned of it.
    pub(crate) fn silence(&self, id: NodeId) -> Option<Duration> {
        Some(self.handles.context.clock.now() - self.get(id)?.activity().received_at)
    }

    /// A peer's recent health report, or `None` if it is silent.
    pub(crate) fn health(&self, id: NodeId) -> Option<HealthReport> {
        self.get(id)?.health()
    }

    /// The peers that have sent a message within `silence_max`, excluding those with a hung disk.
    pub(crate) fn reached_members(&self, silence_max: Duration) -> Vec<ReachedMember> {
        let now = self.handles.context.clock.now();
        let mut reached = Vec::new();
        for LinkedPeer { peer, .. } in self.lock().values() {
            let is_hanging = peer.health().is_some_and(|health| health.is_disk_hanging);
            if let Some(connected) = peer.connected_for()
                && peer.activity().received_at + silence_max >= now
                && !is_hanging
            {
                let connected_ms = connected.as_millis() as u64;
                reached.push(ReachedMember { id: peer.id, connected_ms });
            }
        }
        reached
    }

    /// Sends this member's health report to all peers without blocking.
    pub(crate) fn broadcast_health(&self, health: &HealthReport) {
        for LinkedPeer { peer, .. } in self.lock().values() {
            peer.outbox.push_health(health.clone());
        }
    }

    /// A peer's last response to the `prober`, which includes its version.
    pub(crate) fn last_info(&self, id: NodeId) -> Option<InfoResponse> {
        self.probed.lock().get(&id).cloned()
    }

    /// The time left to roll back an upgrade, or `None` unless all members support a feature
    /// version that the cluster does not use yet (`membership/versions.rs`).
    pub fn rollback_remaining(&self) -> Option<Duration> {
        let now = self.handles.context.clock.now();
        Some(self.rollback_deadline.get()?.max(now) - now)
    }

    pub(super) fn record_info(&self, info: InfoResponse) {
        self.probed.lock().insert(info.member_id, info);
    }

    pub(super) fn forget_info(&self, id: NodeId) {
        self.probed.lock().remove(&id);
    }

    /// The dialer for peer connections.
    pub(crate) fn dialer(&self) -> &Dialer {
        &self.handles.dialer
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, LinkedPeer>> {
        self.peers.lock()
    }
}
