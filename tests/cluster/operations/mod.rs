//! Member startup and cluster version changes.
//!
//! - [`deployments`]: the command lines of kubeadm, k3s and others.
//! - [`downgrade`]: a downgrade and its cancellation.
//! - [`failed_starts`]: startup errors.

mod deployments;
mod downgrade;
mod failed_starts;
