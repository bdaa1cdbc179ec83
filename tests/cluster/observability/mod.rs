//! Logs, metrics and flight recordings.
//!
//! - [`audit`]: the audit log.
//! - [`log_outputs`]: log destinations and rotation.
//! - [`log_texts`]: the log lines that tools search for.
//! - [`metric_values`]: metrics compared with etcd's.
//! - [`metrics`]: every declared metric gets a value.
//! - [`recording`]: the timeline of an outage.
//! - [`script`]: starts a member with redirected outputs, for these tests.
//! - [`side_channels`]: none of these outputs can stall a member.

mod audit;
mod log_outputs;
mod log_texts;
mod metric_values;
mod metrics;
mod recording;
mod script;
mod side_channels;
