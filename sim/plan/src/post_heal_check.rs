//! Checks that run after the cluster has healed. Most inject one more known disturbance and require
//! a specific reaction. `Plan::is_eligible_for` determines eligibility, and `runner/scripts/`
//! executes them.

use crate::options::Options;
use crate::world::World;
use PostHealCheck::*;
use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

/// A post-heal check. A plan's checks run in this order.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, IntoStaticStr,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum PostHealCheck {
    LeaseFailover,
    Rollback,
    WrongUrls,
    Space,
    LargeKeyspace,
    CatchUp,
    Copies,
    QuorumGuard,
    Recovery,
    LostVolumes,
}

/// Per-mille probability that an eligible small plan runs each check.
pub(crate) const SHARES: [(PostHealCheck, u64); 8] = [
    (QuorumGuard, 100),
    (LeaseFailover, 60),
    (Rollback, 1000),
    (WrongUrls, 40),
    (Space, 500),
    (LargeKeyspace, 400),
    (CatchUp, 800),
    (Copies, 500),
];

/// The same for dense plans. These checks retry their requests, so short timeouts do no harm.
pub(crate) const DENSE_SHARES: [(PostHealCheck, u64); 2] = [(CatchUp, 500), (Copies, 60)];

impl PostHealCheck {
    /// Its name in a plan.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// The world in which it can run.
    pub(crate) fn world(self) -> World {
        match self {
            Recovery => World::MajorityDataLoss,
            LostVolumes => World::StatefulSet,
            _ => World::Cluster,
        }
    }

    /// Describes the check for the timeline.
    pub fn action(self) -> &'static str {
        match self {
            LeaseFailover => "the leader changes while leases are active",
            Rollback => "the disk of a follower is rolled back to an earlier copy",
            WrongUrls => "members get unreachable peer URLs, which are then corrected",
            Space => "disks fill up, and space must be reclaimed",
            LargeKeyspace => "20,000 keys are written, read and deleted",
            CatchUp => "a follower misses many writes, and the leader dies as it returns",
            Copies => "a clone of a member starts, or the old directory of a moved member",
            QuorumGuard => "members are removed and added while others are down",
            Recovery => "the operator completes a restore or a forced start",
            LostVolumes => "all pods but one lose their volumes",
        }
    }
}

/// Whether the options suit [`LargeKeyspace`]. Its 20,000 keys must take many steps to visit, so
/// that a member has to yield. They must also be quick to write, which rules out frequent
/// checkpoints and slow records.
pub(crate) fn supports_large_keyspace(options: &Options) -> bool {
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
        for (check, _) in SHARES {
            assert_eq!(serde_json::to_value(check).unwrap(), check.name());
        }
    }
}
