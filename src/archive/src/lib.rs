//! Continuous backup, point-in-time recovery and undo, built on the public etcd v3 API.
//!
//! **Beta.** This is an optional add-on, and the server does not depend on it. It has never run
//! against Amazon S3 or on a multi-machine Kubernetes cluster.
//!
//! An archive is a flat set of immutable files in a [`Store`]:
//!
//! - A *base* is a snapshot of the cluster, split into parts.
//! - A *segment* holds consecutive revisions and the times at which they were current.
//! - A [`Generation`] is an unbroken history: a chain of segments, with one or more bases. A new
//!   one begins if the cluster has compacted revisions that the archive lacks, or has been
//!   restored.
//!
//! File names are self-describing, so a single listing yields the [`Catalog`]. `name.rs` and
//! `format.rs` define the format.
//!
//! | to | use |
//! |---|---|
//! | write an archive, merge its segments, and expire old files | [`Archiver`] |
//! | see what can be restored | [`Archive::catalog`], [`Generation::restorable`] |
//! | find the revision of a time | [`Archive::locate`] |
//! | write a snapshot of any revision | [`Archive::restore`] |
//! | read and compare keys | [`Archive::read_keys`], [`read_snapshot`], [`diff`] |
//! | list the changes of keys, with their times | [`Archive::history`] |
//! | check an archive | [`Archive::verify`] |
//! | revert keys in a running cluster | [`Undo`] |
//!
//! All I/O goes through [`Store`], `detcd-env` and `detcd-client`, so the simulator can run this
//! code. Only blocking work is spawned, and any future may be dropped at any point.

mod archive;
mod archiver;
mod auth;
mod catalog;
mod cluster;
mod directory;
mod error;
mod format;
mod history;
mod key_set;
mod keys;
mod locate;
mod name;
mod replay;
mod restore;
mod store;
#[cfg(test)]
mod tests;
mod timestamp;
mod undo;
mod verify;

pub use archive::{Archive, Event};
pub use archiver::{Archiver, Settings, Status};
pub use catalog::{Catalog, Generation};
pub use directory::Directory;
pub use error::{Error, Result};
pub use history::{ChangePosition, History, TimeBounds};
pub use key_set::{KeySet, Selector};
pub use keys::{Change, Keys, diff, read_snapshot};
pub use locate::{RecoveryPoint, RestoreTarget};
pub use name::{BaseId, BaseName, GenerationId, Position, SegmentName};
pub use restore::{FALLBACK_TTL_SECS, Restored};
pub use store::Store;
pub use timestamp::Timestamp;
pub use undo::{LeaseState, SkipReason, Source, Undo, UndoOptions, UndoOutcome};
pub use verify::{Scope, Verified};
