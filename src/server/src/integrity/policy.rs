//! A sans-I/O state machine that decides when a member's state is trusted, and how to replace it
//! when it is not.
//!
//! ```text
//!                 a majority agrees
//!   Unverified --------------------> Trusted
//!       ^                               |  a majority disagrees, or memory has changed
//!       |  another member's state       v
//!       +------------------------- Quarantined
//!       |                               |  apply needs a value that no member has (from any state)
//!       +---------------------------- Lost
//! ```
//!
//! Because a majority can be wrong, the files of a quarantined or lost state must be set aside
//! before they are replaced.

use detcd_env::recorder::Integrity;
use detcd_raft::NodeId;
use std::collections::BTreeMap;

/// The trust level of a member's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DataState {
    /// The state has not been compared yet.
    Unverified,
    Trusted,
    /// The state is not served, but entries are still applied to it.
    Quarantined,
    /// The state is discarded, so no entries can be applied.
    Lost,
}

/// A finding or completed action reported by a task.
pub(crate) enum Event {
    /// The state hash was compared with the voters' hashes.
    Compared(Verdict, PolicyInput),
    /// There was nothing to compare, because the state is lost. Lists the other members.
    NothingToCompare(Vec<NodeId>, PolicyInput),
    /// A value in memory does not match its digest.
    MemoryCorrupt,
    /// The applier needs a value that is corrupt locally and that all peers have compacted.
    ValueLost,
    FilesSetAside,
    /// A peer's state has replaced the local state.
    Installed,
}

/// The facts about leadership and rebuilds that the policy needs to choose an action.
#[derive(Clone, Copy)]
pub(crate) struct PolicyInput {
    pub(crate) leader: Option<NodeId>,
    pub(crate) is_leader: bool,
    /// An earlier `Action::Rebuild` has not begun yet.
    pub(crate) is_rebuild_queued: bool,
}

/// What the member must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Transfer leadership to the given member or the best one, because only a follower can
    /// install a state.
    TransferLeadership(Option<NodeId>),
    /// Replace the local state with the given member's.
    Rebuild(NodeId),
    /// Raise the CORRUPT alarm. The correct state is unknown, so an operator must decide.
    RaiseAlarm,
}

/// The result of a comparison for the member that made it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// A majority of the voters has the same state as this member.
    Consistent,
    /// The listed members, a majority of the voters, agree on a different state.
    Corrupt(Vec<NodeId>),
    /// No state can reach a majority, regardless of the missing responses.
    NoMajority,
    /// Too few members have responded.
    Inconclusive,
}

/// Judges this member's state by the voters' hashes at one index. `own` is this member's hash, or
/// `None` if its state is known to be corrupt.
pub(crate) fn verdict_of(
    voters: &[NodeId],
    own_id: NodeId,
    own: Option<u64>,
    responses: &BTreeMap<NodeId, u64>,
) -> Verdict {
    let majority = voters.len() / 2 + 1;

    // Group the voters by their hash.
    let mut unknown = 0;
    let mut groups: BTreeMap<u64, Vec<NodeId>> = BTreeMap::new();
    for voter in voters {
        let hash = if *voter == own_id { own } else { responses.get(voter).copied() };
        match hash {
            Some(hash) => groups.entry(hash).or_default().push(*voter),
            // A corrupt local state is not a missing response: it can never join a majority.
            None if *voter == own_id => {}
            None => unknown += 1,
        }
    }

    if let Some((hash, agreeing)) = groups.iter().find(|(_, group)| group.len() >= majority) {
        if own == Some(*hash) {
            return Verdict::Consistent;
        }
        return Verdict::Corrupt(agreeing.clone());
    }

    // The voters that have not responded may still give the largest group a majority.
    let largest = groups.values().map(Vec::len).max().unwrap_or(0);
    if largest + unknown >= majority { Verdict::Inconclusive } else { Verdict::NoMajority }
}

/// Decides whether this member's state is trusted, and how to repair it if not.
pub(crate) struct Policy {
    state: DataState,
    /// Whether the files of the current quarantined or lost state have been set aside.
    is_set_aside: bool,
    /// The number of repair attempts, used to rotate among source members.
    attempts: usize,
}

impl Policy {
    /// Creates the policy for a member that has just started.
    pub(crate) fn new(integrity: Integrity, is_lost: bool) -> Policy {
        assert!(!is_lost || integrity == Integrity::Quarantined, "a lost state is {integrity:?}");
        let state = match integrity {
            Integrity::Unverified => DataState::Unverified,
            Integrity::Trusted => DataState::Trusted,
            Integrity::Quarantined if is_lost => DataState::Lost,
            Integrity::Quarantined => DataState::Quarantined,
        };
        Policy { state, is_set_aside: false, attempts: 0 }
    }

    /// The state as the other tasks see it.
    pub(crate) fn integrity(&self) -> Integrity {
        match self.state {
            DataState::Unverified => Integrity::Unverified,
            DataState::Trusted => Integrity::Trusted,
            DataState::Quarantined | DataState::Lost => Integrity::Quarantined,
        }
    }

    /// Returns the reason why the current files must be set aside before they are replaced, or
    /// `None` if they need not be.
    pub(crate) fn reason_to_set_aside(&self) -> Option<&'static str> {
        match self.state {
            DataState::Unverified | DataState::Trusted => None,
            DataState::Quarantined | DataState::Lost if self.is_set_aside => None,
            DataState::Quarantined => Some("its state diverged from the other members"),
            DataState::Lost => Some("its checkpoints were damaged"),
        }
    }

    /// Processes one event. Only comparison results produce actions.
    pub(crate) fn step(&mut self, event: Event) -> Option<Action> {
        let is_lost = self.state == DataState::Lost;
        let mut action = None;
        match event {
            // Ignore late findings about a state that has been discarded since.
            Event::Compared(..) | Event::MemoryCorrupt if is_lost => {}
            Event::Compared(verdict, input) => action = self.handle_verdict(verdict, input),
            Event::NothingToCompare(others, input) if is_lost => {
                action = self.replace_lost(&others, input);
            }
            Event::NothingToCompare(..) => {}
            Event::MemoryCorrupt => self.state = DataState::Quarantined,
            Event::ValueLost => self.state = DataState::Lost,
            Event::FilesSetAside => self.is_set_aside = true,
            // This was an ordinary snapshot for a lagging follower.
            Event::Installed if self.state == DataState::Trusted => {}
            Event::Installed => self.state = DataState::Unverified,
        }

        // Outside quarantine, reset `is_set_aside` so that the next corrupt state is saved too.
        if self.integrity() != Integrity::Quarantined {
            assert!(
                !matches!(action, Some(Action::Rebuild(_))),
                "unexpected rebuild in state {:?}",
                self.state
            );
            self.is_set_aside = false;
        }
        action
    }

    /// Acts on the verdict of a hash comparison. Repairs rotate among the members of the majority.
    fn handle_verdict(&mut self, verdict: Verdict, input: PolicyInput) -> Option<Action> {
        match verdict {
            Verdict::Consistent => {
                self.state = DataState::Trusted;
                None
            }
            Verdict::Corrupt(majority) => {
                self.state = DataState::Quarantined;
                self.repair_from(majority[self.attempts % majority.len()], input)
            }
            Verdict::NoMajority => Some(Action::RaiseAlarm),
            // The members that have not responded may lag and need a checkpoint from their leader,
            // but a quarantined leader sends none.
            Verdict::Inconclusive if self.state == DataState::Quarantined && input.is_leader => {
                Some(Action::TransferLeadership(None))
            }
            Verdict::Inconclusive => None,
        }
    }

    /// Chooses a peer to fetch the state from after the local state was lost. Any peer will do,
    /// because the state is verified after installation. Every other attempt uses the leader, which
    /// is known to be reachable.
    fn replace_lost(&mut self, others: &[NodeId], input: PolicyInput) -> Option<Action> {
        assert!(!others.is_empty(), "a single member stops if it loses its state");
        if let Some(leader) = input.leader
            && self.attempts.is_multiple_of(2)
            && others.contains(&leader)
        {
            self.repair_from(leader, input)
        } else {
            self.repair_from(others[self.attempts / 2 % others.len()], input)
        }
    }

    /// The next action to rebuild the state from `source`. A leader first transfers leadership,
    /// because only a follower can install a state.
    fn repair_from(&mut self, source: NodeId, input: PolicyInput) -> Option<Action> {
        let action = if input.is_leader {
            Action::TransferLeadership(Some(source))
        } else if input.is_rebuild_queued {
            // Don't count this as an attempt: advancing the rotation could skip the same source
            // every time.
            return None;
        } else {
            Action::Rebuild(source)
        };
        self.attempts += 1;
        Some(action)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdict of member 1 among `voters` voters, given its own hash and the `(member, hash)`
    /// responses of the others.
    fn verdict(voters: u64, own: Option<u64>, responses: &[(u64, u64)]) -> Verdict {
        let voters: Vec<NodeId> = (1..=voters).collect();
        verdict_of(&voters, 1, own, &responses.iter().copied().collect())
    }

    #[test]
    fn verdict_requires_matching_hashes_from_a_voter_majority() {
        let own = Some(7);

        // A majority has this member's hash.
        assert_eq!(verdict(1, own, &[]), Verdict::Consistent);
        assert_eq!(verdict(3, own, &[(2, 7)]), Verdict::Consistent);

        // A majority agrees on another hash.
        assert_eq!(verdict(3, own, &[(2, 8), (3, 8)]), Verdict::Corrupt(vec![2, 3]));
        let responses = [(2, 8), (3, 8), (4, 7), (5, 8)];
        assert_eq!(verdict(5, own, &responses), Verdict::Corrupt(vec![2, 3, 5]));

        // The missing responses could still form a majority.
        assert_eq!(verdict(3, own, &[]), Verdict::Inconclusive);
        assert_eq!(verdict(3, own, &[(2, 8)]), Verdict::Inconclusive);
        assert_eq!(verdict(5, own, &[(2, 8), (3, 8), (4, 7)]), Verdict::Inconclusive);
        assert_eq!(verdict(5, own, &[(2, 8), (3, 8), (4, 9)]), Verdict::Inconclusive);

        // No hash can reach a majority.
        assert_eq!(verdict(2, own, &[(2, 8)]), Verdict::NoMajority);
        assert_eq!(verdict(3, own, &[(2, 8), (3, 9)]), Verdict::NoMajority);
        assert_eq!(verdict(5, own, &[(2, 8), (3, 9), (4, 6)]), Verdict::NoMajority);
    }

    #[test]
    fn known_corrupt_member_does_not_count_toward_a_majority() {
        assert_eq!(verdict(1, None, &[]), Verdict::NoMajority);
        assert_eq!(verdict(3, None, &[(2, 7)]), Verdict::Inconclusive);
        assert_eq!(verdict(3, None, &[(2, 7), (3, 7)]), Verdict::Corrupt(vec![2, 3]));
        assert_eq!(verdict(3, None, &[(2, 7), (3, 8)]), Verdict::NoMajority);
    }

    #[test]
    fn learner_hash_is_verified_but_excluded_from_the_majority() {
        // Member 1 is a learner, so two of the three voters must agree without it.
        let voters = [2, 3, 4];
        let verdict = |own, hash| {
            let responses = BTreeMap::from([(2, hash), (3, hash)]);
            verdict_of(&voters, 1, Some(own), &responses)
        };
        assert_eq!(verdict(7, 7), Verdict::Consistent);
        assert_eq!(verdict(7, 8), Verdict::Corrupt(vec![2, 3]));
        assert_eq!(
            verdict_of(&voters, 1, Some(7), &BTreeMap::from([(2, 7)])),
            Verdict::Inconclusive
        );
    }

    #[derive(goldenscript::Command)]
    enum Command {
        /// The hashes of members 2 and 3, where 0 means no response. Member 1's hash is 7.
        Compare(u64, u64),
        /// A round without a state.
        Nothing,
        Leader(u64),
        Queued(bool),
        /// An event without a payload.
        Report(String),
    }

    /// Member 1 of three.
    struct Script {
        policy: Policy,
        input: PolicyInput,
    }

    impl goldenscript::Runner for Script {
        type Command = Command;

        fn run(
            &mut self,
            command: &Command,
            _: &goldenscript::Context,
        ) -> Result<String, Box<dyn std::error::Error>> {
            let event = match command {
                Command::Leader(leader) => {
                    self.input.leader = (*leader != 0).then_some(*leader);
                    self.input.is_leader = *leader == 1;
                    return Ok(String::new());
                }
                Command::Queued(is_queued) => {
                    self.input.is_rebuild_queued = *is_queued;
                    return Ok(String::new());
                }
                Command::Compare(second, third) => {
                    let mut responses = vec![(2, *second), (3, *third)];
                    responses.retain(|(_, hash)| *hash != 0);
                    Event::Compared(verdict(3, Some(7), &responses), self.input)
                }
                Command::Nothing => Event::NothingToCompare(vec![2, 3], self.input),
                Command::Report(name) => match name.as_str() {
                    "memory_corrupt" => Event::MemoryCorrupt,
                    "value_lost" => Event::ValueLost,
                    "files_set_aside" => Event::FilesSetAside,
                    "installed" => Event::Installed,
                    other => panic!("no such event: {other}"),
                },
            };

            let action = self.policy.step(event);
            let duty = self.policy.reason_to_set_aside().map_or("", |_| ", must set aside");
            Ok(format!("{:?} {:?}{duty}", self.policy.state, action.as_slice()))
        }
    }

    #[test]
    fn script() {
        let policy = Policy::new(Integrity::Unverified, false);
        let input = PolicyInput { leader: Some(2), is_leader: false, is_rebuild_queued: false };
        goldenscript::run(&mut Script { policy, input }, "testdata/integrity").unwrap();
    }
}
