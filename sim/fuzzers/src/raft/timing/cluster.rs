//! A cluster in which each member's clock, each delivery and each fsync is under a check's control.

use std::collections::BTreeMap;
use std::fmt;

use detcd_raft::{
    ConfState, Config, EntryKind, HardState, Loss, Message, NodeId, Payload, RaftCore, ReadState,
    Recovered, Violation, Write,
};

use crate::raft::checker::BOOTSTRAP_INDEX;
use crate::raft::member::decode;
use sim_machine::random::SimRng;

/// The limit on message delays in one exchange. A cluster that needs more is in a livelock.
const ROUNDS_MAX: usize = 100;

/// What members have handed to their drivers.
#[derive(Default)]
pub(super) struct Output {
    pub(super) messages: Vec<Message>,
    pub(super) reads: Vec<ReadState>,
    pub(super) violations: Vec<Violation>,
}

impl Output {
    /// The receiver of each message of a kind.
    pub(super) fn receivers(&self, of_kind: impl Fn(&Payload) -> bool) -> Vec<NodeId> {
        let messages = self.messages.iter().filter(|message| of_kind(&message.payload));
        messages.map(|message| message.to).collect()
    }

    /// Whether a member has requested a vote or a pre-vote.
    pub(super) fn has_campaign(&self) -> bool {
        self.messages.iter().any(|message| is_vote_request(&message.payload))
    }

    /// Whether a member has responded to such a request.
    pub(super) fn has_vote_response(&self) -> bool {
        self.messages.iter().any(|message| {
            matches!(
                message.payload,
                Payload::VoteResponse { .. } | Payload::PreVoteResponse { .. }
            )
        })
    }
}

pub(super) fn is_vote_request(payload: &Payload) -> bool {
    matches!(payload, Payload::Vote { .. } | Payload::PreVote { .. })
}

struct Node {
    core: RaftCore,
    /// The writes that wait for a stalled disk, or `None` if the disk is not stalled.
    stalled: Option<Vec<Write>>,
}

/// The members start when they are first used, so a check can change the settings until then.
pub(super) struct Cluster {
    pub(super) rng: SimRng,
    /// The settings of all members, apart from the ID and the seed.
    pub(super) config: Config,
    /// The loss with which all members start.
    pub(super) loss: Loss,
    /// Three to five voters in random order. `elect` makes the first one the leader.
    pub(super) voters: Vec<NodeId>,
    /// One or two learners, whose IDs may be below those of voters.
    pub(super) learners: Vec<NodeId>,
    nodes: BTreeMap<NodeId, Node>,
}

impl Cluster {
    pub(super) fn generate(mut rng: SimRng) -> Cluster {
        // The election timeout exceeds every delay that is measured in heartbeat intervals.
        let heartbeat_ticks = rng.between(1, 3) as u32;
        let election_ticks = 4 * heartbeat_ticks + rng.between(1, 6) as u32;
        let pre_vote = rng.chance(500);
        let check_quorum = rng.chance(500);
        let config =
            Config { election_ticks, heartbeat_ticks, pre_vote, check_quorum, ..Config::new(1, 0) };

        let voter_count = rng.between(3, 5);
        let mut voters = Vec::from_iter(1..=voter_count + rng.between(1, 2));
        rng.shuffle(&mut voters);
        let learners = voters.split_off(voter_count as usize);
        Cluster { rng, config, loss: Loss::None, voters, learners, nodes: BTreeMap::new() }
    }

    /// The election timeout, in ticks.
    pub(super) fn election(&self) -> u32 {
        self.config.election_ticks
    }

    /// The heartbeat interval, in ticks.
    pub(super) fn heartbeat(&self) -> u32 {
        self.config.heartbeat_ticks
    }

    /// A random number of ticks from 0 to `max`.
    pub(super) fn ticks_up_to(&mut self, max: u32) -> u32 {
        self.rng.between(0, max.into()) as u32
    }

    /// Picks either the second voter or the first learner.
    pub(super) fn pick_follower(&mut self) -> NodeId {
        *self.rng.pick(&[self.voters[1], self.learners[0]])
    }

    /// The learners, and as many followers as make `voter_count` voters with the leader.
    pub(super) fn learners_and_voters(&self, voter_count: usize) -> Vec<NodeId> {
        [&self.learners[..], &self.voters[1..voter_count]].concat()
    }

    pub(super) fn core(&mut self, id: NodeId) -> &mut RaftCore {
        &mut self.node(id).core
    }

    /// Returns a member to its initial state, with a new seed.
    pub(super) fn reset(&mut self, id: NodeId) {
        self.nodes.remove(&id);
    }

    /// Makes the first voter the leader, without any tick, and returns its ID.
    pub(super) fn elect(&mut self) -> NodeId {
        let leader = self.voters[0];
        let output = self.call(leader, RaftCore::campaign);
        self.exchange(output, |_| true);
        assert!(self.core(leader).has_committed_in_term(), "{leader} was not elected");
        leader
    }

    /// Calls a method of a core, and returns the output without delivering any message.
    pub(super) fn call(&mut self, id: NodeId, call: impl FnOnce(&mut RaftCore)) -> Output {
        let node = self.node(id);
        call(&mut node.core);

        let mut output = Output::default();
        node.drain(&mut output);
        output
    }

    pub(super) fn tick(&mut self, id: NodeId) -> Output {
        self.call(id, RaftCore::tick)
    }

    /// Ticks only the leader, so that no follower times out, and exchanges the messages.
    pub(super) fn tick_leader(&mut self, arrives: impl Fn(&Message) -> bool) -> Output {
        let output = self.tick(self.voters[0]);
        self.exchange(output, arrives)
    }

    /// Runs the leader for `ticks` ticks without losing any message.
    pub(super) fn run_leader(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.tick_leader(|_| true);
        }
    }

    pub(super) fn deliver(&mut self, message: Message) -> Output {
        self.call(message.to, |core| core.step(message))
    }

    /// Delivers a request that `from` has sent for the term after that of the receiver.
    pub(super) fn request(&mut self, from: NodeId, to: NodeId, payload: Payload) -> Output {
        let term = self.core(to).term() + 1;
        self.deliver(Message { from, to, term, payload, provenance: None })
    }

    /// Delivers the messages of `output` and all that they cause, if `arrives` allows it. Returns
    /// the output of all members, including the messages that were lost.
    pub(super) fn exchange(
        &mut self,
        mut output: Output,
        arrives: impl Fn(&Message) -> bool,
    ) -> Output {
        let mut handled = 0;
        for _ in 0..ROUNDS_MAX {
            let round = handled..output.messages.len();
            if round.is_empty() {
                return output;
            }

            handled = round.end;
            for position in round {
                let message = &output.messages[position];
                if arrives(message) {
                    let node = self.node(message.to);
                    node.core.step(message.clone());
                    node.drain(&mut output);
                }
            }
        }
        panic!("the members exchange messages endlessly");
    }

    /// Keeps a member's writes from becoming durable until `resume_disk`.
    pub(super) fn stall_disk(&mut self, id: NodeId) {
        self.node(id).stalled = Some(Vec::new());
    }

    pub(super) fn resume_disk(&mut self, id: NodeId) -> Output {
        let node = self.node(id);
        let mut output = Output::default();
        for write in node.stalled.take().expect("disk should be stalled") {
            node.sync(write, &mut output);
        }
        node.drain(&mut output);
        output
    }

    fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.entry(id).or_insert_with(|| {
            let config = Config { id, seed: self.rng.next(), ..self.config.clone() };
            let conf_state = ConfState {
                voters: self.voters.iter().copied().collect(),
                learners: self.learners.iter().copied().collect(),
            };
            let recovered = Recovered {
                hard_state: HardState { term: 1, vote: None, commit: BOOTSTRAP_INDEX },
                loss: self.loss,
                conf_state,
                snapshot_index: BOOTSTRAP_INDEX,
                snapshot_term: 1,
                applied: BOOTSTRAP_INDEX,
                ..Recovered::default()
            };
            Node { core: RaftCore::new(config, recovered), stalled: None }
        })
    }
}

impl Node {
    /// Processes all `Ready`s, and adds their contents to `output`.
    fn drain(&mut self, output: &mut Output) {
        while self.core.has_ready() {
            let ready = self.core.ready();
            output.messages.extend(ready.messages);
            output.reads.extend(ready.read_states);
            output.violations.extend(ready.violations);

            if let Some(write) = ready.write {
                match &mut self.stalled {
                    Some(waiting) => waiting.push(write),
                    None => self.sync(write, output),
                }
            }
            for entry in ready.committed {
                if entry.kind == EntryKind::ConfChange {
                    self.core.apply_conf_change(&decode(&entry.data).expect("a valid change"));
                }
                self.core.applied(entry.index);
            }
        }
    }

    fn sync(&mut self, write: Write, output: &mut Output) {
        self.core.persisted(write.seq);
        output.messages.extend(write.messages);
    }
}

/// Describes the settings on one line, for failure messages.
impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Config { election_ticks, heartbeat_ticks, pre_vote, check_quorum, .. } = self.config;
        write!(
            f,
            "voters {:?}, learners {:?}, election {election_ticks}, heartbeat {heartbeat_ticks}, \
             pre-vote {pre_vote}, check-quorum {check_quorum}",
            self.voters, self.learners
        )
    }
}
