//! Member startup and cluster version changes.
//!
//! - [`deployments`]: the command lines of kubeadm, k3s and others.
//! - [`downgrade`]: a downgrade and its cancellation.
//! - [`feature_version`]: the feature version of a new cluster.
//! - [`startup_failures`]: startup errors.
//! - [`supervisor`]: exit statuses, readiness notification and the systemd unit.

mod deployments;
mod downgrade;
mod feature_version;
mod startup_failures;
mod supervisor;
