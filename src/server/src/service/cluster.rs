//! Membership changes, which a client may request from any member. Non-leaders forward the request
//! and the caller's identity to the leader, which authorizes the caller, validates the change and
//! proposes it (`node/conf_changes.rs`).

use super::automatic_changes::{self, Leader, Sender};
use super::permissions::{Caller, Permissions};
use super::proposer::Proposer;
use crate::consensus::{Consensus, Event, MemberChange, RaftStatus};
use crate::context::Context;
use crate::lifecycle::Lifecycle;
use crate::state::State;
use crate::transport::streams::Peers;
use detcd_env::MonotonicTime;
use detcd_proto::etcdserverpb::ResponseHeader;
use detcd_proto::raftpb::{ChangeRejection, ConfChange, ConfChangeKind, Member};
use detcd_proto::{Error, Result, raftpb};
use detcd_state::apply::Response;
use detcd_state::auth::Identity;
use detcd_state::membership::member_id;
use std::sync::Arc;
use std::time::Duration;

/// The pause before the next attempt to reach a leader.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Lists and changes cluster members.
pub struct ClusterService {
    pub(crate) context: Arc<Context>,
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) permissions: Arc<Permissions>,
    pub(crate) proposer: Arc<Proposer>,
}

impl ClusterService {
    /// Lists the cluster's members. With `linearizable`, the list reflects all changes committed
    /// before this call.
    ///
    /// # Errors
    /// Fails if authentication is enabled and the caller is not a valid user, or if this member
    /// needs to catch up with the leader and can't.
    pub async fn list(
        &self,
        caller: &Caller,
        linearizable: bool,
    ) -> Result<(ResponseHeader, Vec<raftpb::Member>)> {
        if linearizable {
            self.permissions.check_user(&self.permissions.catch_up(caller).await?).await?;
        } else {
            self.permissions.check_user(caller).await?;
        }

        let members = self.state.read().members.iter().cloned().collect();
        Ok((self.status.header_at(0), members))
    }

    /// Adds a member with these peer URLs; its process must be started afterwards. Returns the new
    /// member, and all members.
    ///
    /// # Errors
    /// Fails if the caller is not an administrator, the member or a peer URL already exists, there
    /// are too many learners, the change would endanger quorum, or the proposal fails. After
    /// `Timeout`, the outcome is unknown.
    pub async fn add(
        &self,
        caller: &Caller,
        mut peer_urls: Vec<String>,
        is_learner: bool,
    ) -> Result<(Member, Vec<Member>)> {
        peer_urls.sort_unstable();
        let now = self.context.clock.wall().as_secs();
        // As in etcd, the ID does not depend on the cluster token.
        let id = member_id(&peer_urls, "", Some(now));
        let member = Member { id, peer_urls, is_learner, ..Default::default() };

        let kind = if is_learner { ConfChangeKind::AddLearner } else { ConfChangeKind::AddVoter };
        let members = self.change_members(caller, kind, member.clone()).await?;
        Ok((member, members))
    }

    /// Removes a member and returns the remaining members.
    ///
    /// # Errors
    /// Fails if the caller is not an administrator, the member does not exist, the change would
    /// endanger quorum, or the proposal fails. After `Timeout`, the outcome is unknown.
    pub async fn remove(&self, caller: &Caller, id: u64) -> Result<Vec<Member>> {
        let member = Member { id, ..Default::default() };
        self.change_members(caller, ConfChangeKind::Remove, member).await
    }

    /// Promotes a learner to a voter, provided that it has nearly caught up.
    ///
    /// # Errors
    /// Returns `MemberNotFound`, `MemberNotLearner` or `LearnerNotReady` if `id` is not an eligible
    /// learner. Also fails if the caller is not an administrator, too few voters have started, or
    /// the proposal fails. After `Timeout`, the outcome is unknown.
    pub async fn promote(&self, caller: &Caller, id: u64) -> Result<Vec<Member>> {
        let member = Member { id, ..Default::default() };
        let promoted = self.change_members(caller, ConfChangeKind::Promote, member).await;

        let metrics = &self.context.metrics;
        match &promoted {
            Ok(_) => metrics.learner_promote_successes.inc(),
            Err(error) => {
                let reason = format!("{error:?}");
                metrics.learner_promote_failures.with_label_values(&[&reason]).inc();
            }
        }
        promoted
    }

    /// Updates a member's peer URLs. The Raft configuration does not change, so this is an ordinary
    /// entry.
    ///
    /// # Errors
    /// Fails if the caller is not an administrator, the member does not exist, a URL is already in
    /// use, or the proposal fails. After `Timeout`, the outcome is unknown.
    pub async fn update(
        &self,
        caller: &Caller,
        id: u64,
        mut peer_urls: Vec<String>,
    ) -> Result<Vec<Member>> {
        peer_urls.sort_unstable();
        let member = Member { id, peer_urls, ..Default::default() };
        let kind = ConfChangeKind::Update.into();
        let change = ConfChange { id: 0, nonce: 0, kind, member: Some(member) };
        let op = detcd_state::apply::request::Op::MemberUpdate(change);
        match self.proposer.propose(caller, op).await? {
            Response::Members(members) => Ok(members),
            other => unreachable!("unexpected member update response: {other:?}"),
        }
    }

    /// Submits a change to the leader, and waits until this member has applied it too.
    async fn change_members(
        &self,
        caller: &Caller,
        kind: ConfChangeKind,
        member: Member,
    ) -> Result<Vec<Member>> {
        // A learner rejects changes from clients, but may request its own promotion.
        let is_client = caller.identity != Identity::Server;
        if is_client {
            self.proposer.check_accepts_writes(caller)?;
        }

        let deadline = self.context.clock.now() + self.context.settings.request_timeout();
        let removes_me =
            kind == ConfChangeKind::Remove && member.id == self.context.settings.member_id;
        let nonce = self.context.clock.nonce();
        let change = ConfChange { id: 0, nonce, kind: kind.into(), member: Some(member) };
        loop {
            self.lifecycle.check_running()?;
            // Only this member knows the caller's token, which may become invalid between attempts.
            if is_client {
                self.permissions.check_admin(caller).await?;
            }

            let changed = if self.status.view().is_leader {
                self.change_as_leader(change.clone(), caller.identity.clone()).await
            } else {
                self.forward_to_leader(change.clone(), &caller.identity, deadline).await
            };
            match changed {
                // Nothing was proposed, so retry below.
                Err(Error::NotLeader) => {}
                Ok(members)
                    if !self.status.view().is_leader
                        && !removes_me
                        && !is_same(&self.status.last_change.get(), &change) =>
                {
                    // Wait until this member has applied the change. It is committed, so the call
                    // succeeds even if this wait fails.
                    let time_left = deadline - self.context.clock.now();
                    let barrier = self.consensus.linearizable_barrier();
                    let _caught_up = self.context.clock.within(time_left, barrier).await;
                    return Ok(members);
                }
                changed => return changed,
            }

            if kind == ConfChangeKind::AddVoter && self.status.view().leader.is_none() {
                self.check_started_voters()?;
            }

            // No leader has accepted the change, so it is safe to retry.
            if self.context.clock.now() >= deadline {
                let known = self.status.view().leader.is_some();
                return Err(if known { Error::Timeout } else { Error::NoLeader });
            }
            self.context.clock.sleep(RETRY_PAUSE).await;
        }
    }

    /// Runs the leader's first check for adding a voter locally, when no leader is known.
    ///
    /// A single member that has added a second voter has no quorum until that voter starts. A
    /// script that repeats the addition must get etcd's error instead of waiting for a leader that
    /// can't be elected.
    fn check_started_voters(&self) -> Result<()> {
        let is_strict = self.context.settings.flags.strict_reconfig_check;
        if is_strict && !self.state.read().members.may_add_voter() {
            return Err(Error::NotEnoughStartedMembers);
        }
        Ok(())
    }

    /// Executes a change on this member, which must be the leader. Returns the new membership.
    ///
    /// # Errors
    /// Returns `NotLeader` if nothing was proposed because this member is not the leader, `Timeout`
    /// if the outcome is unknown, or the reason that the change was rejected.
    async fn change_as_leader(
        &self,
        change: ConfChange,
        identity: Identity,
    ) -> Result<Vec<Member>> {
        let changed = self.propose_change(change.clone(), identity.clone()).await;
        if !changed.as_ref().is_err_and(reveals_membership) {
            return changed;
        }

        // This member may have been deposed without knowing it, and could report "member not found"
        // for a member that the new leader has added. Nothing has changed yet, so catch up with the
        // cluster and try again.
        self.consensus.linearizable_barrier().await?;
        self.propose_change(change, identity).await
    }

    /// Asks the consensus task to validate a change against the local state and propose it.
    async fn propose_change(
        &self,
        mut change: ConfChange,
        identity: Identity,
    ) -> Result<Vec<Member>> {
        let (id, response) = self.proposer.register(prost::Message::encoded_len(&change), None)?;
        change.id = id;
        // A member that forwards a change recognizes the entry by its nonce.
        if change.nonce == 0 {
            change.nonce = self.context.clock.nonce();
        }
        self.consensus
            .send(Event::ProposeConfChange(Box::new(MemberChange { change, identity })))
            .await?;
        match response.await.map_err(|_| Error::Stopped)?? {
            Response::Members(members) => Ok(members),
            other => unreachable!("unexpected membership change response: {other:?}"),
        }
    }

    /// Forwards a change to the leader. Returns `NotLeader` if nothing was proposed because there
    /// is no leader.
    async fn forward_to_leader(
        &self,
        change: ConfChange,
        identity: &Identity,
        deadline: MonotonicTime,
    ) -> Result<Vec<Member>> {
        // A membership change is never resent, because it may have been applied even if the
        // response was lost. Send a side-effect-free request first, so that most connection
        // failures surface before the change is sent.
        let leader = self.status.view().leader.ok_or(Error::NotLeader)?;
        let info = self
            .context
            .clock
            .within(deadline - self.context.clock.now(), self.peers.info(leader))
            .await;
        if !matches!(info.flatten(), Some(Ok(_))) {
            return Err(Error::NotLeader);
        }

        let (mut client, header) = self.peers.client(leader).ok_or(Error::NotLeader)?;
        let request = raftpb::ChangeMembersRequest {
            header: Some(header),
            change: Some(change.clone()),
            caller: Some(forwarded_caller(identity)),
            joiner: None,
        };
        let response = tokio::select! {
            biased;
            response = client.change_members(request) => response.map_err(|_| Error::Timeout)?,
            members = self.applied_without_leader(&change) => return Ok(members),
            () = self.context.clock.sleep_until(deadline) => return Err(Error::Timeout),
        };

        let response = response.into_inner();
        match rejected(response.rejection) {
            Some(error) => Err(error),
            None => Ok(response.members),
        }
    }

    /// Returns the new membership soon after this member has applied `change`. A leader with a hung
    /// disk can commit a change, but never applies it and so never responds.
    async fn applied_without_leader(&self, change: &ConfChange) -> Vec<Member> {
        self.status.last_change.wait_for(|applied| is_same(applied, change)).await;
        let members = self.state.read().members.iter().cloned().collect();

        // Prefer the leader's response, which also means that the leader accepts an added member.
        self.context.clock.sleep(self.context.settings.election_timeout / 4).await;
        members
    }

    /// Executes a change forwarded by a peer, and returns the response for that peer.
    pub(crate) async fn serve_forwarded(
        &self,
        change: ConfChange,
        caller: Option<raftpb::Caller>,
        sender: &Sender,
    ) -> raftpb::ChangeMembersResponse {
        let identity = match &caller {
            Some(raftpb::Caller { is_member: true, .. }) => {
                if !self.status.view().is_leader {
                    return to_response(Err(Error::NotLeader));
                }
                let clock = &self.context.clock;
                let settings = &self.context.settings;
                let ClusterService { state, peers, consensus, .. } = self;
                let leader = Leader { clock: &**clock, settings, state, peers, consensus };
                if let Err(reason) = automatic_changes::check(leader, &change, sender).await {
                    let rejection = to_response(Err(Error::PermissionDenied));
                    return raftpb::ChangeMembersResponse {
                        reason: reason.to_string(),
                        ..rejection
                    };
                }
                Identity::Server
            }
            // `forwarded_caller` sends an anonymous caller with the auth revision 0.
            None | Some(raftpb::Caller { auth_revision: 0, .. }) => Identity::Anonymous,
            Some(user) => Identity::user(&user.username, user.auth_revision),
        };

        to_response(self.change_as_leader(change, identity).await)
    }

    /// Whether `id` is a member according to the locally applied state.
    pub fn has_member(&self, id: u64) -> bool {
        self.state.read().members.get(id).is_some()
    }
}

/// Whether an applied change is the requested one. Only the leader knows its request ID.
fn is_same(applied: &ConfChange, requested: &ConfChange) -> bool {
    applied.nonce == requested.nonce
        && applied.kind == requested.kind
        && applied.member == requested.member
}

/// The caller of a change, as it is sent to the leader.
fn forwarded_caller(identity: &Identity) -> raftpb::Caller {
    match identity {
        Identity::User(user) | Identity::Unchecked(user) => raftpb::Caller {
            username: user.name.to_string(),
            auth_revision: user.revision,
            is_member: false,
        },
        Identity::Server => raftpb::Caller { is_member: true, ..Default::default() },
        Identity::Anonymous | Identity::BadToken | Identity::Member(_) => raftpb::Caller::default(),
    }
}

/// Whether an error reveals information about the membership. Like a linearizable read, such an
/// error must not be based on stale state.
fn reveals_membership(error: &Error) -> bool {
    matches!(
        error,
        Error::MemberExists
            | Error::MemberNotFound
            | Error::MemberNotLearner
            | Error::PeerUrlExists
            | Error::TooManyLearners
    )
}

/// The leader's response to a forwarded change. An error without a code is sent as a timeout.
fn to_response(changed: Result<Vec<Member>>) -> raftpb::ChangeMembersResponse {
    match changed {
        Ok(members) => raftpb::ChangeMembersResponse { members, ..Default::default() },
        Err(error) => {
            let known = REJECTIONS.iter().find(|(_, known)| *known == error);
            let rejection = known.map_or(ChangeRejection::TimedOut, |(rejection, _)| *rejection);
            raftpb::ChangeMembersResponse { rejection: rejection.into(), ..Default::default() }
        }
    }
}

/// Maps the errors of a forwarded change to their codes in the peer protocol.
const REJECTIONS: [(ChangeRejection, Error); 14] = [
    (ChangeRejection::NotLeader, Error::NotLeader),
    (ChangeRejection::MemberExists, Error::MemberExists),
    (ChangeRejection::PeerUrlExists, Error::PeerUrlExists),
    (ChangeRejection::NotEnoughStartedMembers, Error::NotEnoughStartedMembers),
    (ChangeRejection::MemberNotFound, Error::MemberNotFound),
    (ChangeRejection::MemberNotLearner, Error::MemberNotLearner),
    (ChangeRejection::LearnerNotReady, Error::LearnerNotReady),
    (ChangeRejection::TooManyLearners, Error::TooManyLearners),
    (ChangeRejection::UnhealthyCluster, Error::UnhealthyCluster),
    (ChangeRejection::TooManyRequests, Error::TooManyRequests),
    (ChangeRejection::UserEmpty, Error::UserEmpty),
    (ChangeRejection::UserNotFound, Error::UserNotFound),
    (ChangeRejection::PermissionDenied, Error::PermissionDenied),
    (ChangeRejection::AuthOldRevision, Error::AuthOldRevision),
];

/// Decodes the error in the leader's response to a forwarded change.
pub(crate) fn rejected(rejection: i32) -> Option<Error> {
    if rejection == i32::from(ChangeRejection::NotRejected) {
        return None;
    }
    let known = REJECTIONS.iter().find(|(known, _)| i32::from(*known) == rejection);
    // After any other failure the change may have been made.
    Some(known.map_or(Error::Timeout, |(_, error)| error.clone()))
}
