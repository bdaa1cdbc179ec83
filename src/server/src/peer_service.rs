//! The gRPC service on the peer port.

use crate::audit::subject;
use crate::audit::{Audit, Origin};
use crate::checkpoints::snapshots::Snapshots;
use crate::consensus::RaftStatus;
use crate::context::Context;
use crate::data_files::table::DataFileTable;
use crate::integrity::repair;
use crate::lifecycle::{Lifecycle, MemberState};
use crate::service::automatic_changes::Sender;
use crate::service::{ClusterService, LeaseDriver, rejected};
use crate::state::State;
use crate::transport::copy_detector::CopyDetector;
use crate::transport::incoming::Incoming;
use crate::transport::peer::{PROTOCOL_VERSION, StreamKind};
use crate::transport::peer_log::CLUSTER_ID_MISMATCH;
use crate::transport::peer_routes::NO_STATE;
use crate::transport::streams::Peers;
use detcd_env::RateLimiter;
use detcd_proto::raftpb as pb;
use detcd_proto::raftpb::peer_server::Peer;
use detcd_raft::NodeId;
use detcd_state::apply::lineage::{decode_anchor, encode_anchor};
use detcd_state::apply::request::core_change;
use detcd_state::auth::CertificateName;
use detcd_state::mvcc::STATE_HASH_VERSION;
use futures::StreamExt;
use futures::stream::BoxStream;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response, Status, Streaming};

/// Handles RPCs from peers.
#[derive(Clone)]
pub struct PeerService {
    pub(crate) context: Arc<Context>,
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) files: Arc<DataFileTable>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) lease_driver: Arc<LeaseDriver>,
    pub(crate) cluster: Arc<ClusterService>,
    pub(crate) snapshots: Arc<Snapshots>,
    pub(crate) copy_detector: Arc<CopyDetector>,
    /// Rate-limits log lines about rejected peers.
    pub(crate) rejections: Arc<RateLimiter>,
}

impl PeerService {
    /// Rejects a peer that belongs to another cluster, expects a different member, or uses a newer
    /// protocol.
    fn check(&self, header: Option<pb::PeerHeader>) -> Result<pb::PeerHeader, Status> {
        let header = header
            .ok_or_else(|| Status::invalid_argument("request is missing the sender header"))?;
        if header.protocol_version > PROTOCOL_VERSION {
            let version = header.protocol_version;
            let reason = format!(
                "peer protocol {version} is newer than {PROTOCOL_VERSION}: upgrade this member \
                 first"
            );
            return Err(self.reject(&header, reason));
        }
        self.check_cluster(&header)?;
        if header.to != self.context.settings.member_id {
            let reason = format!(
                "this is member {}, but the sender expected {}; check the peer URLs of both",
                self.state.describe_member(self.context.settings.member_id),
                self.state.describe_member(header.to)
            );
            return Err(self.reject(&header, reason));
        }
        Ok(header)
    }

    /// Like `check`, but also rejects removed members. Used by every RPC that returns data or
    /// changes state. Message streams report the removal in their own way.
    fn check_member(&self, header: Option<pb::PeerHeader>) -> Result<pb::PeerHeader, Status> {
        let header = self.check(header)?;
        check_not_removed(&self.state, header.from)?;
        Ok(header)
    }

    /// Rejects a sender with a different cluster ID, and records the mismatch for the metrics.
    fn check_cluster(&self, header: &pb::PeerHeader) -> Result<(), Status> {
        if header.cluster_id == self.context.settings.cluster_id {
            return Ok(());
        }

        self.peers.record_foreign(header);
        let reason = format!(
            "{CLUSTER_ID_MISMATCH}: the sender is in cluster {:x}, the receiver in {:x}. After a \
             restore: stop all members, and restore the same backup on each, with the same \
             --initial-cluster, --initial-cluster-token, --bump-revision and --revision-jump. \
             Otherwise: all initial members need the same values for the first two flags, and a \
             member added later needs --initial-cluster-state existing",
            header.cluster_id, self.context.settings.cluster_id
        );
        Err(self.reject(header, reason))
    }

    /// Logs why a peer is rejected, and returns the error to send it.
    fn reject(&self, header: &pb::PeerHeader, reason: String) -> Status {
        if self.rejections.allows(self.context.clock.now()).is_some() {
            // The URL is untrusted input, so it is escaped and shortened.
            let url = header.peer_urls.first().map_or("", String::as_str);
            let sender: String = url.escape_default().take(200).collect();
            tracing::warn!(sender, reason, "rejected request from peer");
        }
        Status::failed_precondition(reason)
    }

    /// The response that closes a stream from a member that is not a current peer.
    fn closed(&self, id: NodeId) -> Response<pb::PeerClosed> {
        if !self.state.read().members.is_removed(id) {
            return Response::new(pb::PeerClosed::default());
        }
        Response::new(pb::PeerClosed { reason: removal_text(id), removed: true })
    }
}

fn check_not_removed(state: &State, id: NodeId) -> Result<(), Status> {
    if state.read().members.is_removed(id) {
        return Err(Status::permission_denied(removal_text(id)));
    }
    Ok(())
}

fn removal_text(id: NodeId) -> String {
    format!("member {id:x} has been removed from the cluster")
}

#[tonic::async_trait]
impl Peer for PeerService {
    /// Receives a peer's stream of Raft messages. The first batch only identifies the sender.
    async fn messages(
        &self,
        request: Request<Streaming<pb::PeerBatch>>,
    ) -> Result<Response<pb::PeerClosed>, Status> {
        let mut stream = request.into_inner();
        let Some(first_batch) = stream.message().await? else {
            return Ok(Response::new(pb::PeerClosed::default()));
        };
        let header = self.check(first_batch.header)?;
        let Some(sender) = self.peers.get_or_add(&header) else {
            return Ok(self.closed(header.from));
        };
        sender.record_reported_silence(Duration::from_millis(first_batch.silence_ms));

        let mut incoming = Incoming::new(StreamKind::Push);
        while let Some(batch) =
            stream.message().await.inspect_err(|_| sender.count_receive_failure())?
        {
            // The sender may have been removed meanwhile.
            let Some(peer) = self.peers.get(header.from) else {
                return Ok(self.closed(header.from));
            };
            incoming.receive(&peer, batch).await?;
        }
        Ok(Response::new(pb::PeerClosed::default()))
    }

    type PullMessagesStream = BoxStream<'static, Result<pb::PeerBatch, Status>>;

    /// Streams this member's Raft messages to the caller, whenever this member can't dial it.
    async fn pull_messages(
        &self,
        request: Request<pb::PullMessagesRequest>,
    ) -> Result<Response<Self::PullMessagesStream>, Status> {
        let lane = request.get_ref().lane();
        let header = self.check(request.into_inner().header)?;
        let Some(peer) = self.peers.get_or_add(&header) else {
            return Err(Status::failed_precondition("the caller is not a member"));
        };
        Ok(Response::new(peer.accept_pull(header.peer_urls, lane).map(Ok).boxed()))
    }

    /// Renews leases for a member that has forwarded their keep-alives to the leader.
    async fn lease_renew(
        &self,
        request: Request<pb::LeaseRenewRequest>,
    ) -> Result<Response<pb::LeaseRenewResponse>, Status> {
        let request = request.into_inner();
        self.check_member(request.header)?;
        let ttls = self.lease_driver.renew_as_leader(&request.ids).await;
        let ttls = ttls.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(pb::LeaseRenewResponse { ttls }))
    }

    /// Tells another member the remaining TTL of a lease, which only the leader knows.
    async fn lease_time_to_live(
        &self,
        request: Request<pb::PeerLeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::PeerLeaseTimeToLiveResponse>, Status> {
        let request = request.into_inner();
        self.check_member(request.header)?;
        let found = self.lease_driver.time_to_live_as_leader(request.id).await;
        let found = found.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(match found {
            Some(found) => pb::PeerLeaseTimeToLiveResponse {
                found: true,
                ttl: found.remaining.unwrap_or(0),
                granted_ttl: found.granted,
            },
            None => pb::PeerLeaseTimeToLiveResponse::default(),
        }))
    }

    /// Reports this member's IDs, versions, list of members and health.
    async fn info(
        &self,
        request: Request<pb::InfoRequest>,
    ) -> Result<Response<pb::InfoResponse>, Status> {
        let pb::InfoRequest { header, process } = request.into_inner();

        // Reject a running member of another cluster: member IDs are unchanged after a restore, so
        // it would mistake this member for its peer. A member that is still starting specifies no
        // recipient (`to` is 0), and is allowed to discover this member's identity.
        if let Some(header) = header
            && let Err(rejection) = self.check_cluster(&header)
            && header.to != 0
        {
            return Err(rejection);
        }

        let process = process.map(|other| self.copy_detector.respond_to_probe(&other));
        let view = self.status.view();
        let rollback_remaining = self.peers.rollback_remaining();
        let is_disk_full = self.snapshots.space.lacks_space();
        let is_state_untrusted = self.lifecycle.member_state() == MemberState::Recovering
            || self.lifecycle.is_quarantined()
            || self.files.corruption.files() > 0;
        let is_draining = self.lifecycle.member_state() == MemberState::DiskFull;

        let state = self.state.read();
        if state.is_lost() {
            return Err(Status::unavailable(NO_STATE));
        }

        Ok(Response::new(pb::InfoResponse {
            cluster_id: self.context.settings.cluster_id,
            member_id: self.context.settings.member_id,
            version: detcd_proto::ETCD_VERSION.to_string(),
            members: state.members.iter().cloned().collect(),
            removed: state.members.removed().collect(),
            applied: state.applied().index,
            feature_version: self.context.settings.feature_version,
            needed_feature_version: state.members.feature_version(),
            leader: view.leader.unwrap_or(0),
            last_index: Some(view.last_index.max(state.applied().index)),
            is_state_untrusted,
            is_disk_full,
            is_draining,
            process,
            rollback_remaining_ms: rollback_remaining.map(|time| time.as_millis() as u64),
        }))
    }

    /// Handles a membership change sent to the leader by a peer or a joining member.
    async fn change_members(
        &self,
        request: Request<pb::ChangeMembersRequest>,
    ) -> Result<Response<pb::ChangeMembersResponse>, Status> {
        let audit = request.extensions().get::<Arc<Audit>>().cloned();
        let has_certificate = request.extensions().get::<CertificateName>().is_some();
        let origin = Origin::of(&request);
        let pb::ChangeMembersRequest { header, change, caller, joiner } = request.into_inner();
        let sender = Sender { id: self.check_member(header)?.from, has_certificate, joiner };
        let change = change.filter(|change| core_change(change).is_some());
        let change = change.ok_or_else(|| {
            Status::invalid_argument("membership change does not specify a member")
        })?;

        // Audit only member-initiated changes here. A client's change is audited by the member that
        // received it.
        let is_from_member = caller.as_ref().is_some_and(|caller| caller.is_member);
        let audit = if is_from_member { audit } else { None };
        let record = audit.map(|audit| {
            audit.begin(
                "raftpb.Peer/ChangeMembers".to_string(),
                subject::conf_change(&change),
                origin,
            )
        });

        let response = self.cluster.serve_forwarded(change, caller, &sender).await;
        if let Some(record) = record {
            record.end(rejected(response.rejection).map(detcd_proto::to_status).as_ref());
        }
        Ok(Response::new(response))
    }

    type FetchSnapshotStream = BoxStream<'static, Result<pb::SnapshotChunk, Status>>;

    /// Streams a checkpoint that includes at least the entry `index_min`.
    async fn fetch_snapshot(
        &self,
        request: Request<pb::FetchSnapshotRequest>,
    ) -> Result<Response<Self::FetchSnapshotStream>, Status> {
        let request = request.into_inner();
        let to = self.check_member(request.header.clone())?.from;
        let pieces = self.snapshots.open(to, &request).await?;

        // The receiver may be removed during the transfer.
        let state = self.state.clone();
        let pieces = pieces.map(move |piece| check_not_removed(&state, to).and(piece));
        Ok(Response::new(Box::pin(pieces)))
    }

    type PushSnapshotStream = BoxStream<'static, Result<pb::FetchSnapshotRequest, Status>>;

    /// Receives a checkpoint from a leader that this member can't dial, if it is waiting for one.
    async fn push_snapshot(
        &self,
        request: Request<Streaming<pb::PushedChunk>>,
    ) -> Result<Response<Self::PushSnapshotStream>, Status> {
        let mut pushed = request.into_inner();
        let header = pushed.message().await?.and_then(|first| first.header);
        let from = self.check_member(header)?.from;
        Ok(Response::new(self.peers.pushes.accept(from, pushed).map(Ok).boxed()))
    }

    /// Returns values to a member whose own copies are corrupt.
    async fn fetch_values(
        &self,
        request: Request<pb::FetchValuesRequest>,
    ) -> Result<Response<pb::FetchValuesResponse>, Status> {
        let request = request.into_inner();
        self.check_member(request.header)?;
        if self.lifecycle.is_quarantined() {
            return Err(Status::unavailable("this member's state is corrupt"));
        }
        let values = repair::values(&self.state, &self.files, &request.revisions).await;
        Ok(Response::new(pb::FetchValuesResponse { values }))
    }

    /// Returns the state hash at the requested log index. If the hash is unavailable, the
    /// response's index is 0.
    async fn state_hash(
        &self,
        request: Request<pb::StateHashRequest>,
    ) -> Result<Response<pb::StateHashResponse>, Status> {
        let request = request.into_inner();
        self.check_member(request.header)?;
        let version = STATE_HASH_VERSION;
        let index = request.index;
        let hash = self.state.hashes().at(index);

        // Only the member that is ahead may be able to tell that the histories differ.
        let state = self.state.read();
        let is_forked = request.anchor.is_some_and(|other| state.contradicts(decode_anchor(other)));
        let anchor = Some(encode_anchor(state.anchor()));
        Ok(Response::new(match hash {
            Some(hash) if !is_forked => pb::StateHashResponse { index, hash, version, anchor },
            Some(_) | None => pb::StateHashResponse { version, ..Default::default() },
        }))
    }
}
