//! Routes events to watchers. This module performs no I/O.
//!
//! A client opens a stream and creates watchers on it. A watcher is *synced* if it receives each
//! revision as it is published, and *behind* if it must first read older events from history. A
//! watcher falls behind when its start revision is in the past, when a slow client lets the
//! stream's bounded queue fill up, when one entry creates too many revisions for too many watchers,
//! or when a snapshot replaces the store.
//!
//! For example, a stream has room for two revisions, and its client is slow to read
//! (`testdata/slow_reader.txt`):
//!
//! ```text
//! what happens          queue     the watcher is     the client gets
//! publish 2             [2]       synced
//! publish 3             [2 3]     synced
//! publish 4             [2 3]     behind, from 4
//! publish 5             [2 3]     behind, from 4
//! the client reads      []        behind, from 4     the events of 2 and 3
//! catch up              [4 5]     synced
//! the client reads      []        synced             the events of 4 and 5
//! ```
//!
//! Revisions 4 and 5 were published without blocking on the client or taking queue space. The
//! watcher only recorded its position, and later read them from the store's history. Had revision 4
//! been compacted by then, the watcher would have been canceled with a compaction error.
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
//! Start reading at `hub.rs`. `catch_up.rs` reads the changes that `interest.rs` selects from the
//! history. `ranges.rs` finds the watchers for a key, and `matches.rs` those for a revision.
//! `queues.rs` and `memory.rs` limit what is queued, `loads.rs` reads the values that are on disk,
//! and `responses.rs` decides what is sent next.

pub(crate) mod catch_up;
pub(crate) mod history;
pub(crate) mod hub;
mod interest;
mod invariants;
mod loads;
mod matches;
mod memory;
mod options;
pub(crate) mod owner;
mod progress;
mod queues;
pub(crate) mod ranges;
mod responses;
mod stream;
mod watcher;

#[cfg(test)]
mod cardinality_tests;
#[cfg(test)]
mod golden;
#[cfg(test)]
mod model;
#[cfg(test)]
mod properties;
#[cfg(test)]
mod reference_model;

pub use catch_up::StepBudget;
pub use history::{History, Revision, Revisions};
pub use hub::{Hub, HubStats, NO_WATCH_ID, StreamId};
pub use loads::Load;
pub use options::HubOptions;
pub use owner::{Owner, rejection};
pub use watcher::Batch;
