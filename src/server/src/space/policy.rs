//! A sans-I/O state machine that decides what a member does while its disk is full. `driver` feeds
//! it events and executes its actions.
//!
//! A client with three endpoints sends a third of its writes to each. If one member rejected them,
//! the client would be worse off than if that member were down. The member therefore drains its
//! clients (`Draining`), provided that the cluster can operate without it.
//!
//! ```text
//!                          the others are a quorum with space
//!   HasSpace --> Deciding -----------------------------------> Draining
//!                    |                                            ^    |
//!                    |  they are not, or do not respond           |    |
//!                    +-----------------------------------> Needed +<---+
//! ```
//!
//! Every state can return to `HasSpace`. A member reports its own full disk before polling its
//! peers, so if all disks fill up together, at most a minority drains its clients.

use detcd_env::MonotonicTime;
use detcd_raft::{NodeId, majority};
use std::time::Duration;

/// How long to wait for voters that do not respond, in election timeouts. They may be in an
/// election.
const SILENCE_ELECTIONS: u32 = 2;
/// The minimum interval between leadership transfers, in election timeouts. A failed transfer
/// blocks writes for one election timeout.
const TRANSFER_ELECTIONS: u32 = 5;

/// The state of full-disk handling.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DiskState {
    HasSpace,
    /// The disk is full, and too few voters have responded yet. Writes use the reserve.
    Deciding,
    /// The member drains its clients so that they use other members.
    Draining,
    /// The cluster needs this member, which serves all requests that require no disk space.
    Needed,
}

/// The result of a disk check.
pub(super) enum Event {
    HasSpace,
    Full(VoterPoll),
}

/// The result of polling the other voters while the disk is full.
pub(super) struct VoterPoll {
    /// The number of voters, including this member if it is one. 0 if the membership is unknown.
    pub(super) voter_count: usize,
    /// All other voters.
    pub(super) others: Vec<(NodeId, Voter)>,
    pub(super) is_leader: bool,
}

/// The status of another voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Voter {
    /// The voter has space, intact data and a leader, and has caught up with this member.
    Current,
    /// Like `Current`, but with a lower applied index. Also used for a voter that is alive but
    /// can't be dialed.
    Lagging,
    /// Its disk is full too, or it has lost data.
    Unavailable,
    /// It has not responded, or has no leader.
    Unknown,
}

/// What the driver must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Drain clients.
    Drain,
    /// Resume serving immediately, because no other member may be able to serve.
    ServeNow,
    /// Serve clients again after catching up. The member may have missed entries.
    ServeWhenCaughtUp,
    TransferLeadership(NodeId),
}

/// Decides whether a member with a full disk keeps serving clients.
pub(super) struct Policy {
    election_timeout: Duration,
    state: DiskState,
    /// When the disk became full, or the other voters were last seen to form a quorum.
    silent_since: MonotonicTime,
    /// The earliest time for the next leadership transfer.
    transfer_at: MonotonicTime,
}

impl Policy {
    pub(super) fn new(election_timeout: Duration) -> Policy {
        Policy {
            election_timeout,
            state: DiskState::HasSpace,
            silent_since: MonotonicTime::default(),
            transfer_at: MonotonicTime::default(),
        }
    }

    pub(super) fn state(&self) -> DiskState {
        self.state
    }

    /// Processes one event and returns the actions to execute, in order.
    pub(super) fn step(&mut self, now: MonotonicTime, event: Event) -> Vec<Action> {
        let was_draining = self.state == DiskState::Draining;
        let Event::Full(voter_poll) = event else {
            self.state = DiskState::HasSpace;
            return if was_draining { vec![Action::ServeWhenCaughtUp] } else { Vec::new() };
        };
        assert!(
            voter_poll.others.len() <= voter_poll.voter_count,
            "peers must be a subset of the voters"
        );

        let mut actions = Vec::new();
        if voter_poll.is_leader
            && now >= self.transfer_at
            && let Some((id, _)) =
                voter_poll.others.iter().find(|(_, voter)| *voter == Voter::Current)
        {
            self.transfer_at = now + TRANSFER_ELECTIONS * self.election_timeout;
            actions.push(Action::TransferLeadership(*id));
        }

        self.decide(now, &voter_poll);
        let is_draining = self.state == DiskState::Draining;
        if is_draining && !was_draining {
            assert!(
                voter_poll.others.len() >= majority(voter_poll.voter_count),
                "no quorum is left"
            );
            actions.push(Action::Drain);
        } else if was_draining && !is_draining {
            actions.push(Action::ServeNow);
        }
        actions
    }

    /// Chooses the state of a member whose disk is full. While unresponsive voters could still
    /// complete a quorum, the state is kept for up to `SILENCE_ELECTIONS`.
    fn decide(&mut self, now: MonotonicTime, voter_poll: &VoterPoll) {
        if self.state == DiskState::HasSpace {
            self.state = DiskState::Deciding;
            self.silent_since = now;
        }

        let quorum = majority(voter_poll.voter_count);
        let available = voter_poll.count(Voter::Current) + voter_poll.count(Voter::Lagging);
        let may_become_quorum = available + voter_poll.count(Voter::Unknown) >= quorum;
        let is_overdue = now - self.silent_since >= SILENCE_ELECTIONS * self.election_timeout;
        if available >= quorum {
            self.state = DiskState::Draining;
            self.silent_since = now;
        } else if !may_become_quorum || is_overdue {
            self.state = DiskState::Needed;
        }
    }
}

impl VoterPoll {
    fn count(&self, wanted: Voter) -> usize {
        self.others.iter().filter(|(_, voter)| *voter == wanted).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::error::Error;

    #[derive(goldenscript::Command)]
    enum Command {
        /// Advances time by this many election timeouts.
        Wait(u64),
        Space,
        /// The disk is full. Takes this member's role, and then a word for each other voter.
        Full(String, #[arg(optional)] Vec<String>),
    }

    struct Script {
        policy: Policy,
        now: MonotonicTime,
    }

    fn voter_poll(role: &str, words: &[String]) -> VoterPoll {
        let voters = words.iter().map(|word| match word.as_str() {
            "current" => Voter::Current,
            "lagging" => Voter::Lagging,
            "unable" => Voter::Unavailable,
            "unknown" => Voter::Unknown,
            other => panic!("no such voter: {other}"),
        });
        VoterPoll {
            voter_count: words.len() + usize::from(role != "learner"),
            others: (2..).zip(voters).collect(),
            is_leader: role == "leader",
        }
    }

    impl goldenscript::Runner for Script {
        type Command = Command;

        fn run(
            &mut self,
            command: &Command,
            _: &goldenscript::Context,
        ) -> Result<String, Box<dyn Error>> {
            let event = match command {
                Command::Wait(secs) => {
                    self.now = self.now + Duration::from_secs(*secs);
                    return Ok(String::new());
                }
                Command::Space => Event::HasSpace,
                Command::Full(role, words) => Event::Full(voter_poll(role, words)),
            };
            let actions = self.policy.step(self.now, event);
            Ok(format!("{:?} {actions:?}", self.policy.state()))
        }
    }

    #[test]
    fn script() {
        let mut script =
            Script { policy: Policy::new(Duration::from_secs(1)), now: MonotonicTime::default() };
        goldenscript::run(&mut script, "testdata/full_disk").unwrap();
    }
}
