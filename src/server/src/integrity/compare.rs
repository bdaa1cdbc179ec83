//! Compares this member's state with its peers'. `integrity/policy` acts on the result.
//!
//! Each member checks only itself. About once per second, it asks its peers for their state hash at
//! a previously applied index. If a majority of voters agrees on a different hash, this member is
//! corrupt: it is quarantined, transfers leadership if it is the leader, and is rebuilt from a
//! member of that majority.
//!
//! A leader that detects corruption in its own memory transfers leadership immediately, because it
//! no longer sends checkpoints and the peers whose responses it needs may be waiting for one.
//!
//! If no hash can reach a majority, the correct state is unknown. No member is rebuilt, and the
//! CORRUPT alarm is raised for the cluster, as in etcd (`etcdserver/corrupt.go`).
//!
//! A member that started without a state (`lost_state`) is first rebuilt from any peer. A member
//! that is still joining does not know the voters and skips the comparison.

use crate::consensus::{Consensus, Event, RaftStatus};
use crate::context::Context;
use crate::integrity::policy::{self, Action, PolicyInput, Verdict, verdict_of};
use crate::integrity::quarantine::Quarantine;
use crate::lifecycle::Lifecycle;
use crate::service::Proposer;
use crate::state::State;
use crate::transport::peer_routes::NO_STATE;
use crate::transport::streams::Peers;
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::{AlarmRequest, AlarmType};
use detcd_proto::raftpb::StateHashRequest;
use detcd_raft::{Index, NodeId};
use detcd_state::apply::lineage::{decode_anchor, encode_anchor};
use detcd_state::apply::request::Op;
use detcd_state::mvcc::STATE_HASH_VERSION;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The interval between comparisons. It drops to a quarter while the state is untrusted, because
/// clients are waiting for the result.
const INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of rounds in which unresponsive peers are asked for the same index.
const ROUNDS_MAX: u32 = 3;
/// The number of rounds between checks for a peer with a usable state, while the local state is
/// lost.
const LOST_CHECK_ROUNDS: usize = 20;

/// A request to rebuild this member from the state of the member `from`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rebuild {
    pub(crate) from: NodeId,
}

/// An index at which hashes are compared, and the responses so far.
struct Comparison {
    index: Index,
    own: u64,
    responses: BTreeMap<NodeId, u64>,
    rounds: u32,
    /// The number of snapshots that had replaced the state when this comparison began.
    install_count: u64,
}

/// State carried between comparison rounds.
#[derive(Default)]
pub(crate) struct Progress {
    comparison: Option<Comparison>,
    /// The index of the last comparison, conclusive or not. The next index is chosen relative to
    /// it, so that the checker does not get stuck on a hash that restarted members no longer have.
    compared_at: Index,
    /// The last index at which a majority had the same state as this member.
    consistent_at: Index,
    /// The number of comparison rounds in which this member had no state.
    lost_rounds: usize,
}

/// The task that compares states.
pub(crate) struct StateChecker {
    pub(crate) context: Arc<Context>,
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) quarantine: Arc<Quarantine>,
    pub(crate) inbox: mpsc::Sender<Event>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) rebuilds: mpsc::Sender<Rebuild>,
    pub(crate) progress: Progress,
}

impl StateChecker {
    /// Compares states until the server stops.
    pub(crate) async fn run(mut self) {
        while self.lifecycle.stop_reason().is_none() {
            self.round().await;
            let pause = if self.lifecycle.is_trusted() { INTERVAL } else { INTERVAL / 4 };
            self.context.clock.sleep(pause).await;
        }
    }

    /// Compares hashes at the index that the last round chose, and chooses the next. The pause in
    /// between lets the other members reach that index.
    async fn round(&mut self) {
        if self.state.read().is_lost() {
            // A discarded state has no hash to compare, so request a rebuild from a peer instead.
            return self.replace_lost().await;
        }
        // A member that is still joining does not know the voters yet.
        let voters = self.state.read_if_joined().map(|state| state.voters());
        let Some(voters) = voters else { return };

        // Drop the comparison if a snapshot has replaced the state since it was chosen
        // (`install_count` counts those), because its own hash describes the old state.
        if let Some(comparison) = self.progress.comparison.take()
            && comparison.install_count == self.state.install_count()
        {
            self.compare(comparison, &voters).await;
        }
        // `compare` puts the comparison back if it wants to wait for more responses.
        if self.progress.comparison.is_none() {
            self.progress.comparison = self.next_comparison();
        }
    }

    /// Collects the voters' hashes and acts on the verdict. If too few respond, it may keep the
    /// comparison for the next round.
    async fn compare(&mut self, mut comparison: Comparison, voters: &[NodeId]) {
        self.progress.compared_at = comparison.index;
        self.fetch_hashes(voters, &mut comparison).await;

        let is_corrupt = self.state.read().store.is_corrupt();
        // If a snapshot has replaced the state in the meantime, the responses are stale.
        if comparison.install_count != self.state.install_count() {
            return;
        }
        let own = if is_corrupt { None } else { Some(comparison.own) };
        let verdict =
            verdict_of(voters, self.context.settings.member_id, own, &comparison.responses);

        // A member with untrusted state needs a verdict quickly, so it moves on to a newer index:
        // its peers may have discarded their hashes for the current one.
        comparison.rounds += 1;
        let may_wait = comparison.rounds < ROUNDS_MAX && self.lifecycle.is_trusted();
        if verdict == Verdict::Inconclusive && may_wait {
            self.progress.comparison = Some(comparison);
        } else {
            self.finish_comparison(verdict, comparison.index, voters).await;
        }
    }

    /// Requests a peer's state after the local state was discarded. Periodically logs an error if
    /// no peer has a usable state.
    async fn replace_lost(&mut self) {
        let own_id = self.context.settings.member_id;
        let mut others: Vec<NodeId> =
            self.state.read().members.iter().map(|member| member.id).collect();
        others.retain(|id| *id != own_id);
        self.apply_policy(
            policy::Event::NothingToCompare(others.clone(), self.policy_input()),
            &[],
        )
        .await;

        self.progress.lost_rounds += 1;
        if self.progress.lost_rounds.is_multiple_of(LOST_CHECK_ROUNDS)
            && self.has_no_usable_source(&others).await
        {
            let index = self.state.read().applied().index;
            tracing::error!(
                index,
                "cannot rebuild this member's state because no peer has a recent enough copy: \
                 start the missing members, and restart this one in case a read error was \
                 temporary. Restore a backup only if that fails (docs/runbooks/corruption.md)"
            );
        }
    }

    /// Whether every peer reports that its state is missing or too old for the local log to
    /// continue from. Their states may still advance.
    async fn has_no_usable_source(&self, others: &[NodeId]) -> bool {
        let index = self.state.read().applied().index;
        let responses = others.iter().map(|other| self.peers.info(*other));
        futures::future::join_all(responses).await.into_iter().all(|response| match response {
            Some(Ok(info)) => info.applied < index,
            Some(Err(status)) => status.message() == NO_STATE,
            None => false,
        })
    }

    /// The next comparison. Returns `None` if no hash is recorded yet, or if the state is trusted
    /// and has not changed since the last successful comparison.
    fn next_comparison(&self) -> Option<Comparison> {
        let install_count = self.state.install_count();
        let hashes = self.state.hashes();
        let index = hashes.comparison_index(self.progress.compared_at)?;
        let own = hashes.at(index)?;
        if index == self.progress.consistent_at && self.lifecycle.is_trusted() {
            return None;
        }
        Some(Comparison { index, own, responses: BTreeMap::new(), rounds: 0, install_count })
    }

    /// Asks all voters that have not responded yet, in parallel.
    async fn fetch_hashes(&self, voters: &[NodeId], comparison: &mut Comparison) {
        let mut missing = voters.to_vec();
        missing.retain(|id| {
            *id != self.context.settings.member_id && !comparison.responses.contains_key(id)
        });

        let requests = missing.iter().map(|id| self.fetch_hash(*id, comparison.index));
        let hashes = futures::future::join_all(requests).await;
        for (id, hash) in missing.into_iter().zip(hashes) {
            if let Some(hash) = hash {
                comparison.responses.insert(id, hash);
            }
        }
    }

    /// Logs the final verdict of a comparison, and passes it to the policy.
    async fn finish_comparison(&mut self, verdict: Verdict, index: Index, voters: &[NodeId]) {
        match verdict {
            Verdict::Consistent => self.progress.consistent_at = index,
            Verdict::Corrupt(_) => {
                tracing::error!(
                    index,
                    "this member's state has diverged from the majority \
                     (docs/runbooks/corruption.md)"
                );
                self.progress.consistent_at = 0;
            }
            Verdict::NoMajority => {
                tracing::error!(
                    index,
                    "member states have diverged and no majority agrees: keep all data \
                     directories, and see docs/runbooks/corruption.md"
                );
            }
            Verdict::Inconclusive => {}
        }
        self.apply_policy(policy::Event::Compared(verdict, self.policy_input()), voters).await;
    }

    /// The current leadership and rebuild status, for the policy.
    fn policy_input(&self) -> PolicyInput {
        let view = self.status.view();
        let is_rebuild_queued = self.rebuilds.capacity() == 0;
        PolicyInput { leader: view.leader, is_leader: view.is_leader, is_rebuild_queued }
    }

    /// Executes the policy's decision. `voters` are the members whose hashes were compared. A
    /// closed channel means that the server is shutting down.
    async fn apply_policy(&self, event: policy::Event, voters: &[NodeId]) {
        let Some(action) = self.quarantine.report(event) else { return };
        match action {
            Action::TransferLeadership(target) => {
                let (done, _ignored) = oneshot::channel();
                let _stopping = self.inbox.send(Event::TransferLeader { target, done }).await;
            }
            Action::Rebuild(from) => {
                let _stopping = self.rebuilds.try_send(Rebuild { from });
            }
            Action::RaiseAlarm => {
                if self.may_raise_alarm(voters).await {
                    self.raise_alarm().await;
                }
            }
        }
    }

    /// Fetches a peer's state hash at `index`. Returns `None` if the peer lacks it or does not
    /// respond.
    async fn fetch_hash(&self, id: NodeId, index: Index) -> Option<u64> {
        let peer = self.peers.get(id)?;
        let anchor = Some(encode_anchor(self.state.read().anchor()));
        let request = StateHashRequest { header: Some(peer.header()), index, anchor };
        let call = peer.call(|mut client| async move { client.state_hash(request).await });
        let response = call.await?.ok()?;

        // A majority that holds another history is no evidence that this member is corrupt.
        if response.anchor.is_some_and(|other| self.state.read().contradicts(decode_anchor(other)))
        {
            return None;
        }

        // Hashes of another version can't be compared.
        let is_comparable = response.index == index && response.version == STATE_HASH_VERSION;
        is_comparable.then_some(response.hash)
    }

    /// Whether this member may raise an alarm because `voters` disagree. They must be the current
    /// voters, since a lagging member may know only some of them.
    async fn may_raise_alarm(&self, voters: &[NodeId]) -> bool {
        let is_current = tokio::select! {
            biased;
            read = self.consensus.linearizable_barrier() => read.is_ok(),
            () = self.context.clock.sleep(self.context.settings.election_timeout) => false,
        };
        is_current
            && self.lifecycle.member_state().rules().raises_alarms
            && self.state.read_if_joined().is_some_and(|state| state.voters() == voters)
    }

    /// Raises the CORRUPT alarm for the whole cluster, with member ID 0, as in etcd.
    async fn raise_alarm(&self) {
        if self.state.read().alarms.is_raised(AlarmType::Corrupt) || !self.status.has_leader() {
            return;
        }
        let request = AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: 0,
            alarm: AlarmType::Corrupt.into(),
        };
        if let Err(error) = self.proposer.propose_own(Op::Alarm(request)).await {
            // The next comparison tries again.
            tracing::warn!(%error, "failed to raise CORRUPT alarm; retrying");
        }
    }
}
