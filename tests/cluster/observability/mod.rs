//! Logs, metrics and flight recordings.
//!
//! - [`audit`]: the audit log.
//! - [`downtime`]: the timeline and replays compared with a client's measurement.
//! - [`log_outputs`]: log destinations and rotation.
//! - [`log_messages`]: the log lines that tools search for.
//! - [`metric_values`]: metrics compared with etcd's.
//! - [`metrics`]: every declared metric gets a value.
//! - [`recording`]: the timeline of an outage.
//! - [`script`]: starts a member with redirected outputs, for these tests.
//! - [`blocked_outputs`]: none of these outputs can stall a member.

mod audit;
mod blocked_outputs;
mod downtime;
mod health_checks;
mod log_messages;
mod log_outputs;
mod metric_values;
mod metrics;
mod recording;
mod script;
