//! The task that monitors free space, polls the other voters when the disk is full, and executes
//! the decisions of `policy`.

use super::Space;
use super::policy::{Action, DiskState, Event, Policy, Voter, VoterPoll};
use crate::consensus;
use crate::consensus::RaftStatus;
use crate::context::Context;
use crate::lifecycle::{Change, Lifecycle};
use crate::state::State;
use crate::transport::streams::Peers;
use detcd_env::recorder;
use detcd_raft::{Index, NodeId};
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The maximum interval between checks. They are four times as frequent while the disk is full.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The task that acts on a full disk.
pub(crate) struct SpaceDriver {
    pub(crate) context: Arc<Context>,
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) inbox: mpsc::Sender<consensus::Event>,
    pub(crate) space: Arc<Space>,
    pub(crate) peers: Arc<Peers>,
}

impl SpaceDriver {
    /// Runs until the server stops.
    pub(crate) async fn run(self) {
        let mut policy = Policy::new(self.context.settings.election_timeout);
        let interval = CHECK_INTERVAL.min(self.context.settings.election_timeout);
        let mut applied_at_last_check = 0;

        while self.lifecycle.stop_reason().is_none() {
            let event = self.check_disk(applied_at_last_check).await;
            let lacks_space = matches!(event, Event::Full(_));
            applied_at_last_check = self.status.view().applied;

            let state_before = policy.state();
            let actions = policy.step(self.context.clock.now(), event);
            if policy.state() != state_before {
                self.report(state_before, policy.state());
            }
            for action in actions {
                self.execute(action).await;
            }

            // Log after executing the actions, because building the log message waits for disk I/O.
            if policy.state() != state_before {
                self.log(policy.state()).await;
            }

            let pause = if lacks_space { interval / 4 } else { interval };
            self.context.clock.within(pause, self.space.shortages_changed.notified()).await;
        }
    }

    /// Measures free space and, if it is low, asks the other voters whether they can take over.
    async fn check_disk(&self, applied: Index) -> Event {
        self.space.check_volumes().await;
        if !self.space.lacks_space() {
            return Event::HasSpace;
        }
        let voter_poll = self.poll_voters(applied).await;

        // Measure again, because an unresponsive voter delays the poll and disk space may have
        // been freed in the meantime.
        self.space.check_volumes().await;
        if self.space.lacks_space() { Event::Full(voter_poll) } else { Event::HasSpace }
    }

    /// Polls the other voters. Followers learn of commits after the leader, so a voter counts as
    /// current if it has applied `index`, this member's applied index from a moment ago.
    async fn poll_voters(&self, index: Index) -> VoterPoll {
        let voters = self.state.read().members.voters();
        let mut requests = Vec::new();
        for &id in voters.iter().filter(|id| **id != self.context.settings.member_id) {
            requests.push(async move { (id, self.probe_voter(id, index).await) });
        }

        let others = join_all(requests).await;
        VoterPoll { voter_count: voters.len(), others, is_leader: self.status.view().is_leader }
    }

    /// Checks whether a voter could serve this member's clients.
    async fn probe_voter(&self, id: NodeId, index: Index) -> Voter {
        let Some(Ok(info)) = self.peers.info(id).await else {
            // A voter behind a firewall can't be polled, so assume that it has space. If its disk
            // is full too, its own poll shows that it is needed, and it keeps serving.
            let is_inbound_only = self.peers.get(id).is_some_and(|peer| peer.is_inbound_only());
            let is_live = is_inbound_only && self.status.has_leader();
            return if is_live { Voter::Lagging } else { Voter::Unknown };
        };

        if info.member_id != id {
            Voter::Unknown
        } else if info.is_disk_full || info.is_state_untrusted {
            Voter::Unavailable
        } else if info.leader == 0 {
            Voter::Unknown
        } else if info.applied < index {
            Voter::Lagging
        } else {
            Voter::Current
        }
    }

    async fn execute(&self, action: Action) {
        match action {
            Action::Drain => self.lifecycle.change_state(Change::Draining(true)),
            Action::ServeNow => self.lifecycle.change_state(Change::Draining(false)),
            Action::ServeWhenCaughtUp => {
                self.lifecycle.change_state(Change::FellBehind);
                self.lifecycle.change_state(Change::Draining(false));
            }
            Action::TransferLeadership(target) => {
                let (done, _ignored) = oneshot::channel();
                // If the consensus task has exited, the server is shutting down.
                let _stopping = self
                    .inbox
                    .send(consensus::Event::TransferLeader { target: Some(target), done })
                    .await;
            }
        }
    }

    /// Publishes a new state to the other tasks.
    fn report(&self, before: DiskState, state: DiskState) {
        self.space.lock().disk_state = state;

        let full = state != DiskState::HasSpace;
        self.context.metrics.disk_full.set(i64::from(full));
        // Record only changes between full and not full, not those among the full states.
        if !full || before == DiskState::HasSpace {
            self.context.recorder.record(&recorder::Event::DiskFull { full });
        }
    }

    /// Logs a new state for the operator.
    async fn log(&self, state: DiskState) {
        let text = match state {
            DiskState::HasSpace => "disk space is available again: accepting writes",
            DiskState::Deciding => {
                "the disk is full: checking whether the other members have a quorum without this \
                 one"
            }
            DiskState::Draining => {
                "the disk is full: leaving client traffic to the other members until space is \
                 available"
            }
            DiskState::Needed => {
                "the disk is full, but the cluster needs this member: rejecting requests that \
                 need disk space. Free some space (docs/runbooks/space-exceeded.md)"
            }
        };
        let volume = self.space.full_volume();
        let free_bytes = volume.free_bytes().await;
        tracing::warn!(free_bytes, dir = %volume.dir.display(), "{text}");
    }
}
