//! The replicated state machine, and the watchers of its keys. It does no input or output.

pub mod alarm;
pub mod apply;
pub mod auth;
pub mod lease;
pub mod membership;
mod mix;
pub mod mvcc;
pub mod watch;

#[cfg(test)]
mod golden;
