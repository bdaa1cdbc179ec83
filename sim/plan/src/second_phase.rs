//! A plan's second phase: a single disturbance of the healed cluster under full load.
//!
//! With no other fault active, the `causes` rules are at their strictest. For example, a leader
//! that is killed must be replaced without an election timeout, and no write through a follower may
//! be lost.

use crate::fault::{Action, Direction, Fault, Target};
use crate::options::{Mode, Options};
use serde::{Deserialize, Serialize};
use sim_machine::random::SimRng;

/// When the first fault of the phase begins. This gives the clients time to connect.
const BEGIN_MS: u64 = 300;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Phase {
    pub duration_ms: u64,
    /// The faults. Their `at_ms` counts from the beginning of this phase.
    #[serde(default)]
    pub actions: Vec<Action>,
}

/// What happens in a second phase.
#[derive(Clone, Copy)]
enum Disturbance {
    NoFault,
    Burst,
    GreedyClient,
    SlowLinks,
    Kill,
    Terminate,
    Isolate,
    TransferLeader,
    RestartIsolatedFollower,
    KillFollowerAndStopLeader,
    FsyncStall,
    FreezeFollower,
}

impl Disturbance {
    /// Picks a disturbance by its weight. Those that take a member out need at least three members,
    /// all of which have been healed (`heals_all`).
    fn generate(rng: &mut SimRng, options: &Options, heals_all: bool) -> Disturbance {
        let mut choices = vec![(Disturbance::NoFault, 8), (Disturbance::Burst, 3)];
        if options.has_low_memory_limit() {
            choices.push((Disturbance::GreedyClient, 2));
        }

        let can_lose_a_member = heals_all && options.members >= 3;
        if can_lose_a_member {
            choices.extend([
                (Disturbance::Kill, 8),
                (Disturbance::Terminate, 10),
                (Disturbance::Isolate, 8),
                (Disturbance::TransferLeader, 4),
                (Disturbance::RestartIsolatedFollower, 3),
                (Disturbance::KillFollowerAndStopLeader, 3),
                (Disturbance::FsyncStall, 2),
                (Disturbance::FreezeFollower, 4),
            ]);
        }

        if can_lose_a_member && options.uses_tcp() {
            choices.push((Disturbance::SlowLinks, 5));
        }

        let (disturbances, weights): (Vec<Disturbance>, Vec<u64>) = choices.into_iter().unzip();
        disturbances[rng.weighted(&weights)]
    }
}

impl Phase {
    /// Picks one `Disturbance`, and turns it into timed faults. The phase continues for a while
    /// after a typical fault, so that clients also see the recovery.
    pub fn generate(seed: u64, mode: Mode, options: &Options) -> Phase {
        let mut rng = SimRng::new(seed, "second phase");
        let heals_all = mode != Mode::Liveness;

        let target = if heals_all && rng.chance(400) { Target::Follower } else { Target::Leader };
        let follower = Target::Follower;
        let direction = Direction::Both;
        let mut fault_ms = 2 * options.election_ms;

        let faults = match Disturbance::generate(&mut rng, options, heals_all) {
            Disturbance::NoFault => vec![],
            Disturbance::Burst => vec![Fault::Burst { target, requests: rng.log_between(30, 300) }],
            Disturbance::GreedyClient => vec![Fault::Greedy { target, for_ms: 10_000 }],
            Disturbance::SlowLinks => {
                fault_ms *= 2;
                vec![Fault::slow_links(options.election_ms)]
            }
            Disturbance::Kill => vec![Fault::Kill { target, down_ms: fault_ms }],
            Disturbance::Terminate => {
                vec![Fault::Terminate { target, signals: 1, down_ms: fault_ms / 2 }]
            }
            Disturbance::Isolate => {
                vec![Fault::Isolate { target, direction, for_ms: fault_ms + 600 }]
            }
            Disturbance::TransferLeader => vec![Fault::TransferLeader { to: follower }],
            Disturbance::RestartIsolatedFollower => vec![
                Fault::Isolate { target: follower, direction, for_ms: 2 * fault_ms },
                Fault::Kill { target: follower, down_ms: 10 },
            ],
            Disturbance::KillFollowerAndStopLeader => vec![
                Fault::Kill { target: follower, down_ms: rng.log_between(1, fault_ms) },
                Fault::Terminate { target: Target::Leader, signals: 1, down_ms: fault_ms / 2 },
            ],
            Disturbance::FsyncStall => {
                fault_ms *= 3;
                vec![Fault::FsyncStall { target, for_ms: fault_ms }]
            }
            Disturbance::FreezeFollower => {
                // The freeze must outlast the request timeout.
                fault_ms += 5_100;
                vec![Fault::Freeze { target: follower, for_ms: fault_ms }]
            }
        };

        // If there are two faults, the second follows `gap_ms` after the first.
        let gap_ms = rng.between(1, 100);
        let times = (BEGIN_MS..).step_by(gap_ms as usize);
        let actions = times.zip(faults).map(|(at_ms, fault)| Action::at(at_ms, fault)).collect();
        Phase { duration_ms: BEGIN_MS + fault_ms + 700, actions }
    }
}
