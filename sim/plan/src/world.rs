//! The kinds of cluster that a plan can run.

use serde::{Deserialize, Serialize};

/// The maximum number of replicas of a StatefulSet.
pub const PODS_MAX: usize = 5;

/// What a plan runs. It determines which faults are possible, and which guarantees are checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum World {
    /// Members with a fixed list of peers, whose faults stay within what Raft tolerates.
    #[default]
    Cluster,
    /// Such members, whose disks may all be lost, reverted or restored, so that the history forks.
    MajorityDataLoss,
    /// Pods that bootstrap, join, replace themselves and leave, as the Helm chart runs them.
    #[serde(rename = "statefulset")]
    StatefulSet,
    /// The store fuzzer: one member without a network. Its faults are not in the plan.
    Store,
}

impl World {
    pub fn is_cluster(&self) -> bool {
        *self == World::Cluster
    }
}
