//! The election timer of a member that is not the leader (Raft paper, section 5.2).
//!
//! An election needs two consecutive fsyncs: first the candidate's vote, then the voters'. On slow
//! disks this exceeds the election timeout, so each new campaign would preempt the previous one
//! just before it succeeds. Four rules let an election last as long as its fsyncs:
//!
//! 1. A member pauses its election timer while waiting for its term or vote to become durable.
//! 2. It also ignores pre-vote requests during that time, so the next election cannot start until a
//!    quorum has finished voting in this one. A voter keeps ignoring all members but its candidate
//!    for another half election timeout, while its vote and the winner's first message are in
//!    flight.
//! 3. A candidate that has timed out and returned to the pre-vote phase still counts late votes.
//! 4. With five members, the quorum of rule 2 may include a losing candidate while the deciding
//!    vote is still being fsynced. A voter therefore extends its wait by the duration of its own
//!    fsync. A candidate likewise ignores pre-vote requests for as long again as its fsync took,
//!    up to an election timeout, even once it has lost.

use crate::config::Config;
use crate::random::SplitMix;

/// The maximum time a voter waits for the winner, in election timeouts. A local disk stall of
/// several minutes says nothing about the other members' disks.
const WINNER_WAIT_TIMEOUTS_MAX: u32 = 4;

/// Decides when a member campaigns. All fields are in ticks.
pub(crate) struct ElectionTimer {
    /// [`Config::election_ticks`].
    election_ticks: u32,
    /// The time since this member last heard from a leader, voted or campaigned.
    elapsed: u32,
    /// The value of `elapsed` at which this member campaigns.
    timeout: u32,
    /// The time left for the candidate that this member voted for to win (rules 2 and 4). It counts
    /// up while the vote is being fsynced, and down once the vote is durable.
    winner_wait: u32,
}

impl ElectionTimer {
    pub(crate) fn new(config: &Config, rng: &mut SplitMix) -> ElectionTimer {
        let election_ticks = config.election_ticks;
        let mut timer = ElectionTimer { election_ticks, elapsed: 0, timeout: 0, winner_wait: 0 };
        timer.reset(rng);

        // If there is a leader, two heartbeat intervals are enough to hear from it.
        if config.initial_tick_advance {
            timer.elapsed = election_ticks.saturating_sub(2 * config.heartbeat_ticks);
        }
        timer
    }

    /// Restarts the timer with a random timeout of one to two times `election_ticks`, which makes
    /// split votes unlikely.
    pub(crate) fn reset(&mut self, rng: &mut SplitMix) {
        self.elapsed = 0;
        self.timeout = self.election_ticks + rng.below(self.election_ticks);
    }

    /// Restarts the timer with the same timeout.
    pub(crate) fn restart(&mut self) {
        self.elapsed = 0;
    }

    /// Advances the timer by one tick. Returns false if it is paused instead, either because an
    /// election `awaits_own_disk` (rule 1) or because it may await other voters' disks (rule 4).
    pub(crate) fn tick(&mut self, awaits_own_disk: bool) -> bool {
        if awaits_own_disk {
            self.extend_winner_wait();
            return false;
        }

        self.winner_wait = self.winner_wait.saturating_sub(1);
        if self.awaits_slow_voters() {
            return false;
        }

        self.elapsed += 1;
        true
    }

    pub(crate) fn elapsed(&self) -> u32 {
        self.elapsed
    }

    pub(crate) fn is_expired(&self) -> bool {
        self.elapsed >= self.timeout
    }

    /// Makes the timer expire in exactly `delay` ticks.
    pub(crate) fn expire_in(&mut self, delay: u32) {
        self.timeout = self.elapsed + delay;
    }

    /// Makes the timer expire in `delay` ticks, unless it is due sooner.
    pub(crate) fn expire_within(&mut self, delay: u32) {
        self.timeout = self.timeout.min(self.elapsed + delay);
    }

    /// Whether a follower has heard from its leader within the minimum election timeout.
    pub(crate) fn is_in_lease(&self) -> bool {
        self.elapsed < self.election_ticks
    }

    /// Behaves as if the leader had been silent for the minimum election timeout.
    pub(crate) fn end_lease(&mut self) {
        self.elapsed = self.election_ticks;
    }

    /// Starts waiting for the winner after a vote. The candidate resends its request while the vote
    /// is being fsynced, and `max` keeps that from shortening an extended wait.
    pub(crate) fn await_winner(&mut self) {
        self.winner_wait = self.winner_wait.max(self.election_ticks / 2);
    }

    /// Takes the place of `tick` while a candidate's own vote is being fsynced (rules 1 and 4). The
    /// wait stays too short to pause the timer afterwards, so that lost requests are still resent.
    pub(crate) fn tick_during_own_vote(&mut self) {
        self.winner_wait = self.election_ticks.min(self.winner_wait + 1);
    }

    pub(crate) fn stop_awaiting_winner(&mut self) {
        self.winner_wait = 0;
    }

    /// Whether the election in which this member voted may still succeed.
    pub(crate) fn awaits_winner(&self) -> bool {
        self.winner_wait > 0
    }

    /// Whether this member's fsync was so slow that other voters' fsyncs may still be in progress.
    pub(crate) fn awaits_slow_voters(&self) -> bool {
        self.winner_wait > self.election_ticks
    }

    fn extend_winner_wait(&mut self) {
        if self.awaits_winner() {
            let wait_max = self.election_ticks.saturating_mul(WINNER_WAIT_TIMEOUTS_MAX);
            self.winner_wait = wait_max.min(self.winner_wait + 1);
        }
    }
}
