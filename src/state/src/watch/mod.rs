//! Watch: decides which events each watcher gets, without input or output of its own.
//!
//! A client opens a stream and creates watchers on it. A watcher is *synced* if it gets each
//! revision as it is published. It is *behind* if it must first get older events from history. That
//! happens if its start revision is in the past, if its client reads slowly and the bounded queue
//! of its stream was full, or if a snapshot replaced the store.
//!
//! Every watcher has these guarantees:
//! - Ordered: the events of a watcher arrive in order of revision, and of change within a revision.
//! - Unique: no event arrives twice.
//! - Atomic: all events of one revision for one watcher are in one response, unless the watcher
//!   allows fragments.
//! - Reliable: no event between two others is missing.
//! - Resumable: a watcher from revision R gets all events since R, or the response that R is
//!   compacted.
//! - Bookmarkable: a progress notification for R arrives after all events up to R.
//!
//! Begin with `hub.rs`. `catch_up.rs` reads the history; `ranges.rs` finds the watchers of a key.

pub(crate) mod catch_up;
pub(crate) mod history;
pub(crate) mod hub;
mod invariants;
mod options;
pub(crate) mod owner;
pub(crate) mod ranges;
mod stream;
mod watcher;

#[cfg(test)]
mod golden;
#[cfg(test)]
mod model;
#[cfg(test)]
mod reference_model;

pub use catch_up::StepBudget;
pub use history::{History, Revision};
pub use hub::{Hub, HubStats, StreamId};
pub use options::HubOptions;
pub use owner::{Owner, refusal};
pub use watcher::Batch;
