//! Checks that each timing rule of Raft takes effect neither too early nor too late.
//!
//! Under random faults, a timer that is off by one tick looks like a slow network. Each run
//! therefore ends by checking a few rules, each on a new cluster in which messages and fsyncs take
//! no time unless the check withholds them. The timeouts, the number of voters and learners, and
//! their IDs are random. The checks count ticks and inspect messages, and never read a timer.

mod cluster;
mod election;
mod expect;
mod follower;
mod leader;
mod recovery;
mod transfer;

use self::cluster::Cluster;
use self::expect::Outcome;
use crate::raft::violation::Violation;
use sim_machine::random::SimRng;

/// The number of checks in one run. Each takes about 1 % of the run's time.
const CHECKS_PER_RUN: usize = 3;

/// Checks one rule, on a cluster whose members have not started yet.
type Check = fn(&mut Cluster) -> Outcome;

const CHECKS: [Check; 23] = [
    leader::heartbeat_interval,
    leader::check_quorum,
    leader::append_retry,
    leader::snapshot_retry,
    leader::read_timeout,
    leader::read_retry,
    transfer::abort,
    transfer::next_successor,
    transfer::successor_activity,
    transfer::successor_responsiveness,
    transfer::removed_leader,
    follower::failover,
    follower::leader_lease,
    follower::forwarded_read_timeout,
    election::timeout_range,
    election::request_retry,
    election::stale_candidate,
    election::voter_fsync,
    election::candidate_fsync,
    election::late_votes,
    election::sole_voter,
    recovery::request_interval,
    recovery::majority_corrupt,
];

/// Checks the rules that `seed` selects.
pub(super) fn check(seed: u64) -> Result<(), Violation> {
    let mut rng = SimRng::new(seed, "timing");
    for _ in 0..CHECKS_PER_RUN {
        let check = *rng.pick(&CHECKS);
        run(check, SimRng::from_state(rng.next()))?;
    }
    Ok(())
}

fn run(check: Check, rng: SimRng) -> Result<(), Violation> {
    let mut cluster = Cluster::generate(rng);
    check(&mut cluster).map_err(|miss| Violation::Timing(format!("{miss}\n  {cluster}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_timing_rule_holds() {
        for check in CHECKS {
            for seed in 0..30 {
                assert_eq!(run(check, SimRng::new(seed, "timing")), Ok(()), "seed {seed}");
            }
        }
    }
}
