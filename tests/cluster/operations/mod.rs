//! Starting a member, and changing the version of a cluster.
//!
//! - [`deployments`]: the command lines of kubeadm, k3s and others.
//! - [`downgrade`]: a downgrade and its cancellation.
//! - [`failed_starts`]: the errors of a member that can't start.

mod deployments;
mod downgrade;
mod failed_starts;
