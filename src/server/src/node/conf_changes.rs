//! Proposes membership changes one at a time. The leader validates them, because only it knows
//! which members are connected and how far a learner has caught up.

use super::reconfig_check::{Health, Leader, MembershipOptions, check};
use crate::consensus::MemberChange;
use crate::node::raft_node::{Node, NodeHandles, QueuedConfChange};
use crate::transport::streams::Peers;
use detcd_env::recorder;
use detcd_proto::raftpb::ConfChange;
use detcd_proto::{Error, Result};
use detcd_raft::{NodeId, ProgressView, ProposeRejected, RaftCore};
use detcd_state::apply::operations::RequiredAccess;
use detcd_state::apply::request;
use detcd_state::auth::Identity;

impl Node {
    /// Queues a change requested by a local caller or a peer.
    pub(crate) fn enter_conf_change(&mut self, requested: MemberChange) {
        // The request may have timed out while it waited in the inbox.
        if self.handles.pending.lock().contains(requested.change.id) {
            let commit_at_arrival = self.core.commit_index();
            self.conf_changes.push_back(QueuedConfChange { request: requested, commit_at_arrival });
        }
    }

    /// Proposes the queued changes one at a time, or rejects them if this member is not the leader.
    pub(crate) fn propose_conf_changes(&mut self) {
        while let Some(queued) = self.conf_changes.front() {
            // Raft allows a change only after the previous one is applied, and after an entry of
            // this leader's own term is committed.
            if self.core.is_leader() && !self.core.may_change_conf() {
                return;
            }
            // Authorization must see all permissions that were committed when the change arrived.
            if self.core.is_leader() && self.core.applied_index() < queued.commit_at_arrival {
                return;
            }

            let MemberChange { change, identity } = &queued.request;
            let id = change.id;
            let peers = &self.outputs.peers;
            match propose(&mut self.core, &self.handles, peers, self.membership, change, identity) {
                Ok(()) => {
                    let data = request::encode_conf_change(change);
                    self.handles.pending.lock().record_sent(id, self.core.term(), data, false);
                    self.handles.context.recorder.record(&recorder::Event::ChangeProposed {
                        index: self.core.last_index(),
                        term: self.core.term(),
                        commit: self.core.commit_index(),
                        applied: self.core.applied_index(),
                    });
                }
                // A leadership transfer is in progress, and will end within an election timeout.
                Err(Error::LeaderChanged) => return,
                Err(rejection) => self.handles.pending.lock().respond(id, Err(rejection)),
            }
            self.conf_changes.pop_front();
        }
    }
}

/// Authorizes a change, checks that it is safe, and appends it to the log.
fn propose(
    core: &mut RaftCore,
    handles: &NodeHandles,
    peers: &Peers,
    options: MembershipOptions,
    change: &ConfChange,
    identity: &Identity,
) -> Result<()> {
    if !core.is_leader() {
        return Err(Error::NotLeader);
    }
    authorize(handles, identity)?;

    let progress = core.progress();
    let leader = Leader { id: core.id(), last_index: core.last_index() };
    let Some(core_change) = request::core_change(change) else {
        return Err(Error::MemberNotFound);
    };
    check(change, &handles.state.read().members, leader, options, |id| {
        health(id, progress.get(&id), peers)
    })?;

    let data = request::encode_conf_change(change);
    core.propose_conf_change(data, core_change).map_err(|rejected| match rejected {
        ProposeRejected::NoLeader => Error::NotLeader,
        ProposeRejected::Transferring | ProposeRejected::ConfChangePending => Error::LeaderChanged,
        ProposeRejected::Overloaded => Error::TooManyRequests,
    })
}

/// Checks that the caller is an administrator.
fn authorize(handles: &NodeHandles, identity: &Identity) -> Result<()> {
    let state = handles.state.read_if_joined().ok_or(Error::NotLeader)?;
    // A leader with corrupt data can't tell who is permitted, and will soon transfer leadership.
    if handles.lifecycle.is_quarantined() {
        return Err(Error::NotLeader);
    }
    state.authorizer(identity).check(&RequiredAccess::Admin)
}

/// The leader's view of a member's connection and log, for validating a change.
fn health(id: NodeId, progress: Option<&ProgressView>, peers: &Peers) -> Health {
    // A halted member does not count toward a quorum, and one with a full disk may stop accepting
    // entries. Treat both as down.
    let is_halted = progress.is_some_and(|progress| progress.is_halted);
    if is_halted || peers.last_info(id).is_some_and(|info| info.is_draining) {
        return Health { connected: None, matched: Some(0) };
    }
    Health {
        connected: peers.connected_for(id),
        matched: progress.map(|progress| progress.matched),
    }
}
