//! Crashes the leader of an idle group and notifies the followers one by one. A member that can win
//! must be elected without waiting for an election timeout, and one that cannot must not delay the
//! others.
//!
//! This phase runs last and has its own RNG, so it does not affect the rest of the run.

use detcd_raft::{NodeId, Payload, RoleKind};

use crate::raft::violation::Violation;
use crate::raft::{Group, HEARTBEAT_TICKS};

/// The number of round trips, each with a sync, that an election may take.
const ROUNDS: usize = 6;

impl Group {
    /// Crashes the leader, and checks the next election in one of two scenarios. Does nothing
    /// unless pre-vote and check-quorum are on, and the other running voters are a quorum.
    pub(super) fn lose_leader(&mut self, leader: NodeId) -> Result<(), Violation> {
        if !self.profile.pre_vote || !self.profile.check_quorum || !self.has_spare_voter(leader) {
            return Ok(());
        }
        let survivors = self.voting_followers(leader);

        self.stats.leader_exits += 1;
        match self.exit_rng.below(2) {
            0 => self.check_early_pre_vote(leader, &survivors),
            _ => self.check_pre_vote_with_a_shorter_log(leader, &survivors),
        }
    }

    /// The number of ticks that `id` waits to campaign after learning that `loser` cannot lead.
    /// Campaigns are staggered in ID order, one heartbeat apart.
    fn campaign_delay(&mut self, id: NodeId, loser: NodeId) -> u32 {
        let voters = self.running(id).conf_state().voters.clone();
        let before = voters.iter().filter(|voter| **voter < id && **voter != loser).count();
        1 + before as u32 * HEARTBEAT_TICKS
    }

    /// Notifies a member that its leader is gone, then ticks it until it campaigns.
    fn notice_exit_and_campaign(&mut self, id: NodeId, leader: NodeId) -> Result<(), Violation> {
        self.running(id).report_peer_down(leader);
        self.drain(id)?;
        for _ in 0..self.campaign_delay(id, leader) {
            self.member(id).tick();
            self.drain(id)?;
        }

        match self.running(id).role() {
            RoleKind::PreCandidate => Ok(()),
            role => Err(Violation::StableLeadership(format!(
                "{id} detected the exit of {leader}, but is a {role:?}"
            ))),
        }
    }

    /// Delivers all pending messages and any that they trigger, syncing disks in between.
    fn settle(&mut self, survivors: &[NodeId]) -> Result<(), Violation> {
        for _ in 0..ROUNDS {
            for message in self.network.drain() {
                self.deliver_and_drain(message)?;
            }
            for id in survivors {
                self.sync_all(*id)?;
            }
        }
        Ok(())
    }

    /// A member requests pre-votes before its peers learn that the leader is gone. They must
    /// respond once they do.
    fn check_early_pre_vote(
        &mut self,
        leader: NodeId,
        survivors: &[NodeId],
    ) -> Result<(), Violation> {
        self.crash(leader);
        let asker = *self.exit_rng.pick(survivors);
        self.notice_exit_and_campaign(asker, leader)?;
        self.settle(survivors)?;

        for other in survivors.iter().filter(|id| **id != asker) {
            self.running(*other).report_peer_down(leader);
            self.drain(*other)?;
        }
        self.settle(survivors)?;

        if self.core(asker).is_some_and(|core| core.is_leader()) {
            return Ok(());
        }
        let members = self.describe();
        Err(Violation::StableLeadership(format!(
            "all know that {leader} is gone, {asker} asked{members}"
        )))
    }

    /// An up-to-date member's pre-vote requests are lost. It then receives a request from a lagging
    /// member that cannot win, and must campaign again promptly.
    fn check_pre_vote_with_a_shorter_log(
        &mut self,
        leader: NodeId,
        survivors: &[NodeId],
    ) -> Result<(), Violation> {
        let behind = *self.exit_rng.pick(survivors);
        let ahead =
            survivors.iter().copied().filter(|id| *id != behind).max().expect("need two survivors");

        // Replicate a new entry to every member except `behind`.
        self.propose(leader)?;
        self.drain(leader)?;
        for _ in 0..ROUNDS {
            for message in self.network.drain().into_iter().filter(|message| message.to != behind) {
                self.deliver_and_drain(message)?;
            }
            for id in survivors.iter().chain([&leader]) {
                self.sync_all(*id)?;
            }
        }
        let ahead_last = self.core(ahead).map_or(0, |core| core.last_index());
        let behind_last = self.core(behind).map_or(0, |core| core.last_index());
        if ahead_last <= behind_last {
            return Ok(());
        }

        // `ahead` campaigns first, but its requests are lost.
        self.crash(leader);
        self.notice_exit_and_campaign(ahead, leader)?;
        self.network.drain();

        // `behind` campaigns next, and only `ahead` receives its request.
        self.notice_exit_and_campaign(behind, leader)?;
        for message in self.network.take_on_link(behind, ahead) {
            if matches!(message.payload, Payload::PreVote { .. }) {
                self.deliver_and_drain(message)?;
            }
        }
        self.network.drain();

        // `ahead` now knows that `behind` can't win, and must campaign again.
        for _ in 0..self.campaign_delay(ahead, behind) {
            self.member(ahead).tick();
            self.drain(ahead)?;
        }
        let requests = self.network.take(|message| {
            message.from == ahead && matches!(message.payload, Payload::PreVote { .. })
        });
        if requests.is_empty() {
            let members = self.describe();
            let text = format!("{behind} can't win, and {ahead} does not campaign again{members}");
            return Err(Violation::StableLeadership(text));
        }
        Ok(())
    }
}
