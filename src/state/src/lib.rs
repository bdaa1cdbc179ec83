//! The replicated state machine, and the watchers of its keys. It does no input or output.
//!
//! [`apply::StateMachine`] applies committed Raft entries to its parts, and returns an
//! [`apply::Outcome`] for each. The parts are [`mvcc::Store`], [`lease::Lessor`],
//! [`auth::AuthStore`], [`membership::Members`] and [`alarm::Alarms`]. [`watch::Hub`] is local to a
//! member, and turns the store's changes into watch responses.
//!
//! Requests, responses and their semantics are etcd's. Revisions are `i64`, TTLs are seconds, and
//! the caller passes monotonic time. A refusal is a [`detcd_proto::Error`]; a bug causes a panic.

pub mod alarm;
pub mod apply;
pub mod auth;
pub mod counter;
pub mod lease;
pub mod membership;
mod mix;
pub mod mvcc;
pub mod watch;

#[cfg(test)]
mod golden;
