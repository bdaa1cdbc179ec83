//! Clusters that the usual checkers cannot follow, because they may lose data or are founded
//! without a list of members. Each starts its members with the launcher, and has its own checks.

pub(crate) mod majority_data_loss;
pub(crate) mod partial_restore;
pub(crate) mod statefulset;
