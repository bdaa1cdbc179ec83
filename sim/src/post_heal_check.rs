//! The checks that a plan may run after its cluster has healed. Most of them disturb the cluster
//! once more, in one known way, and demand a certain reaction. `Plan::suits` says which plans can
//! run each, and `world/post_heal/` carries them out.

use crate::options::Options;
use crate::time::Nanos;
use serde::{Deserialize, Serialize};

/// One check of the healed cluster. A run carries out those of its plan in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum PostHealCheck {
    WriteLatency,
    LeaderTransfer,
    Reconfiguration,
    CatchUp,
    GreedyClient,
    Balancing,
    LeaderExit,
    RollingStop,
    LeaderIsolation,
    LeaseFailover,
    LeaseOverload,
    Freeze,
    Rollback,
    WrongUrls,
    Space,
    LargeKeyspace,
}

use PostHealCheck::*;

/// Each check, with its weight among those that fit a small plan. A check weighs more if few plans
/// can run it, or if it has several cases.
pub(crate) const WEIGHTS: [(PostHealCheck, u64); 16] = [
    (WriteLatency, 2),
    (LeaderTransfer, 1),
    (Reconfiguration, 2),
    (CatchUp, 3),
    (GreedyClient, 8),
    (Balancing, 4),
    (LeaderExit, 2),
    (RollingStop, 3),
    (LeaderIsolation, 3),
    (LeaseFailover, 3),
    (LeaseOverload, 3),
    (Freeze, 20),
    (Rollback, 40),
    (WrongUrls, 2),
    (Space, 10),
    (LargeKeyspace, 1),
];

impl PostHealCheck {
    /// Its name in a plan.
    pub(crate) fn name(self) -> &'static str {
        match self {
            WriteLatency => "write-latency",
            LeaderTransfer => "leader-transfer",
            Reconfiguration => "reconfiguration",
            CatchUp => "catch-up",
            GreedyClient => "greedy-client",
            Balancing => "balancing",
            LeaderExit => "leader-exit",
            RollingStop => "rolling-stop",
            LeaderIsolation => "leader-isolation",
            LeaseFailover => "lease-failover",
            LeaseOverload => "lease-overload",
            Freeze => "freeze",
            Rollback => "rollback",
            WrongUrls => "wrong-urls",
            Space => "space",
            LargeKeyspace => "large-keyspace",
        }
    }

    /// What it does to the cluster, for the reader of a timeline.
    pub(crate) fn action(self) -> &'static str {
        match self {
            WriteLatency => "writes through a follower are timed",
            LeaderTransfer => "leadership is transferred",
            Reconfiguration => "a member that never starts is added, moved and removed",
            CatchUp => "a follower is killed, and must catch up while writes go on",
            GreedyClient => "one client takes all the memory that it can get",
            Balancing => "members restart under a client that balances its calls",
            LeaderExit => "the leader is killed",
            RollingStop => "a follower is killed, and then the leader hands over",
            LeaderIsolation => "the leader is cut off",
            LeaseFailover => "leaders change while leases live",
            LeaseOverload => "a lease ends while the leader is overloaded",
            Freeze => "a follower freezes with a request in its inbox",
            Rollback => "the disk of a follower goes back to an earlier copy",
            WrongUrls => "members get peer URLs at which nobody listens, and that is undone",
            Space => "disks fill up, and space must come back",
            LargeKeyspace => "20,000 keys are written, read and deleted",
        }
    }
}

/// The longest time that a write through a follower may take in a cluster at rest.
pub(crate) fn write_limit(options: &Options) -> Nanos {
    /// The messages one after the other: client to follower, follower to leader, leader to a voter
    /// and back, leader to follower, follower to client.
    const MESSAGES: u64 = 6;
    /// On the leader and on the follower, a batch may wait for the sync of the previous one.
    const SYNCS: u64 = 4;
    const SLACK_US: u64 = 5_000;

    // The simulated timer rounds every wait up to a millisecond.
    let messages_us = options.latency_us.1.next_multiple_of(1_000) * MESSAGES;
    let syncs_us = options.fsync_us.1.next_multiple_of(1_000) * SYNCS;
    (messages_us + syncs_us + SLACK_US) * 1_000
}

/// The longest time until a leader that was cut off is replaced.
///
/// A follower waits for three fifths of an election timeout. The others wait for their turn, one
/// and a half heartbeat intervals apart, and one turn may be lost because of a shorter log.
pub(crate) fn takeover_limit_ms(options: &Options) -> u64 {
    /// The time that is allowed for syncs and for other work of the members.
    const SLACK_MS: u64 = 60;

    let timeout = (options.election_ms * 3 / 5).max(3 * options.heartbeat_ms);
    let turns = options.heartbeat_ms * (options.members as u64 - 1) * 3 / 2;
    // The clocks may be a tenth slow.
    let waits = (timeout + turns) * 10 / 9;
    waits + 5 * options.latency_us.1 / 1000 + SLACK_MS
}

/// Whether 20,000 keys are more than a member may look at without yielding, and are still written
/// soon. With frequent checkpoints or slow records, that would take most of the run's time.
pub(crate) fn suits_many_keys(options: &Options) -> bool {
    let has_short_steps = options.apply_step_keys <= 500;
    let has_fast_records = options.record_ns <= 1_000;
    let has_few_checkpoints =
        options.checkpoint_entries >= 200 && options.checkpoints.log_bytes >= 1 << 20;
    has_short_steps && has_fast_records && has_few_checkpoints
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_has_the_same_name_in_plans_and_in_summaries() {
        for (check, _) in WEIGHTS {
            assert_eq!(serde_json::to_value(check).unwrap(), check.name());
        }
    }
}
