//! The second phase of a plan: one disturbance meets the healed cluster, under the full workload.
//!
//! Nothing else is wrong then, so the rules of `causes` demand the most. For example, a leader that
//! is killed must be replaced without an election timeout, and no write through a follower may be
//! lost.

use crate::fault::{Action, Direction, Fault, Target};
use crate::options::{Mode, Options};
use crate::random::SimRng;
use serde::{Deserialize, Serialize};

/// By then the clients have their connections.
const BEGIN_MS: u64 = 300;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Phase {
    pub(crate) duration_ms: u64,
    /// Their times count from the beginning of this phase.
    #[serde(default)]
    pub(crate) actions: Vec<Action>,
}

impl Phase {
    pub(crate) fn draw(seed: u64, mode: Mode, options: &Options) -> Phase {
        let mut rng = SimRng::new(seed, "second phase");
        let heals_all = !matches!(mode, Mode::Liveness | Mode::PartialCut);
        let spares_one = u64::from(heals_all && options.members >= 3);
        let can_run_short = u64::from(options.has_little_memory());

        let target = if heals_all && rng.chance(400) { Target::Follower } else { Target::Leader };
        let follower = Target::Follower;
        let direction = Direction::Both;
        let mut ms = 2 * options.election_ms;

        let mut weights = [8, 3, 2 * can_run_short, 8, 10, 8, 4, 3, 3, 2, 1];
        weights[3..].iter_mut().for_each(|weight| *weight *= spares_one);
        let faults = match rng.weighted(&weights) {
            0 => vec![],
            1 => vec![Fault::Burst { target, requests: rng.log_between(30, 300) }],
            2 => vec![Fault::Greedy { target, for_ms: 10_000 }],
            3 => vec![Fault::Kill { target, down_ms: ms }],
            4 => vec![Fault::Terminate { target, signals: 1, down_ms: ms / 2 }],
            5 => vec![Fault::Isolate { target, direction, for_ms: ms + 600 }],
            6 => vec![Fault::TransferLeader { to: follower }],
            7 => vec![
                Fault::Isolate { target: follower, direction, for_ms: 2 * ms },
                Fault::Kill { target: follower, down_ms: 10 },
            ],
            8 => vec![
                Fault::Kill { target: follower, down_ms: rng.log_between(1, ms) },
                Fault::Terminate { target: Target::Leader, signals: 1, down_ms: ms / 2 },
            ],
            9 => {
                ms *= 3;
                vec![Fault::FsyncStall { target, for_ms: ms }]
            }
            _ => {
                // That is longer than a request may wait.
                ms += 5_100;
                vec![Fault::Freeze { target: follower, for_ms: ms }]
            }
        };

        let times = (BEGIN_MS..).step_by(rng.between(1, 100) as usize);
        let actions = times.zip(faults).map(|(at_ms, fault)| Action::at(at_ms, fault)).collect();
        Phase { duration_ms: BEGIN_MS + ms + 700, actions }
    }
}
