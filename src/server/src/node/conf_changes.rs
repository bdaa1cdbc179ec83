//! Proposes changes of the members, one at a time. Only the leader knows which members are
//! connected and how much of the log a learner has, so only the leader checks a change.

use super::reconfig_check::{Health, MembershipOptions, check};
use crate::member::MemberChange;
use crate::node::raft_node::{Node, NodeHandles};
use crate::transport::streams::Peers;
use detcd_env::recorder;
use detcd_proto::raftpb::ConfChange;
use detcd_proto::{Error, Result};
use detcd_raft::{ProposeRefused, RaftCore};
use detcd_state::apply::operations::Needs;
use detcd_state::apply::request;
use detcd_state::auth::Identity;

impl Node {
    /// Queues a change that a caller of this member or another member requests.
    pub(crate) fn enter_conf_change(&mut self, asked: MemberChange) {
        // It may have timed out in the inbox, like any proposal.
        if self.handles.pending.lock().contains(asked.change.id) {
            self.conf_changes.push_back((self.core.commit_index(), asked));
        }
    }

    /// Proposes the waiting changes one at a time. Each waits until the previous one is applied,
    /// and all wait until an entry of this leader's own term is committed. The permissions that
    /// were committed when a change arrived are applied before its caller is authorized.
    pub(crate) fn propose_conf_changes(&mut self) {
        while let Some((commit, MemberChange { change, who })) = self.conf_changes.front() {
            let id = change.id;
            if self.core.is_leader() && !self.core.may_change_conf() {
                return;
            }
            if self.core.is_leader() && self.core.applied_index() < *commit {
                return;
            }
            let (core, peers) = (&mut self.core, &self.outputs.peers);
            match propose(core, &self.handles, peers, self.membership, change, who) {
                Ok(()) => {
                    self.handles.pending.lock().sent(id, self.core.term(), None);
                    self.handles.recorder.record(&recorder::Event::ChangeProposed {
                        index: self.core.last_index(),
                        term: self.core.term(),
                        commit: self.core.commit_index(),
                        applied: self.core.applied_index(),
                    });
                }
                // A leadership transfer is running. It ends within an election timeout.
                Err(Error::LeaderChanged) => return,
                Err(refusal) => self.handles.pending.lock().respond(id, Err(refusal)),
            }
            self.conf_changes.pop_front();
        }
    }
}

fn propose(
    core: &mut RaftCore,
    handles: &NodeHandles,
    peers: &Peers,
    options: MembershipOptions,
    change: &ConfChange,
    who: &Identity,
) -> Result<()> {
    if !core.is_leader() {
        return Err(Error::NotLeader);
    }
    // A leader with corrupt data can't tell who is permitted, and is about to hand over.
    let known = handles.state.known().filter(|_| !handles.lifecycle.is_quarantined());
    known.ok_or(Error::NotLeader)?.authorizer(who).check(&Needs::Admin)?;
    let progress = core.progress();
    let health = |id| {
        // A member that counts for no quorum, or may stop taking entries, is as good as down.
        let is_recovering = progress.get(&id).is_some_and(|it| it.is_recovering);
        if is_recovering || peers.last_info(id).is_some_and(|info| info.has_stepped_aside) {
            return Health { connected: None, matched: Some(0) };
        }
        Health {
            connected: peers.connected_for(id),
            matched: progress.get(&id).map(|it| it.matched),
        }
    };
    let me = (core.id(), core.last_index());
    let Some(core_change) = request::core_change(change) else {
        return Err(Error::MemberNotFound);
    };
    check(change, &handles.state.read().members, me, options, health)?;
    let data = request::encode_conf_change(change);
    core.propose_conf_change(data, core_change).map_err(|refused| match refused {
        ProposeRefused::NoLeader => Error::NotLeader,
        ProposeRefused::Transferring | ProposeRefused::ConfChangePending => Error::LeaderChanged,
        ProposeRefused::Overloaded => Error::TooManyRequests,
    })
}
