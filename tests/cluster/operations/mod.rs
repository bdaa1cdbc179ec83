//! Member startup and cluster version changes.
//!
//! - [`deployments`]: the command lines of kubeadm, k3s and others.
//! - [`feature_version`]: the feature version of a new cluster.
//! - [`startup_failures`]: startup errors.
//! - [`supervisor`]: exit statuses, readiness notification and the systemd unit.

mod deployments;
mod feature_version;
mod startup_failures;
mod supervisor;
