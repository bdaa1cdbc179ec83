//! Follows another cluster, the source, and takes its clients over (`docs/tutorials/switch.md`).
//! Only a member with `--follow` runs any of this.
//!
//! | file | what it does |
//! |---|---|
//! | `migrator` | the handles that the others share, and the service for `detcdctl migrate` |
//! | `session` | the leader's task: one session for each epoch of the replicated state |
//! | `copy`, `import` | copy the source: from a watch, and from a snapshot |
//! | `compare` | compares the hashes of both clusters |
//! | `switch` | stops the source, and begins to serve |
//! | `write_back` | keeps the source up to date after that, and goes back to it |
//! | `gate` | on each member: decides durably where the connections of clients go |
//! | `front` | forwards these connections, holds them, or serves them |
//! | `observer` | on each member: measures the lag; the leader's renews the source's leases |
//!
//! An epoch is a number in the replicated state, which grows with each command and each change of
//! phase. Apply refuses the steps of an earlier epoch.
//!
//! The two clusters never both serve, because:
//! - a member forwards only while its file `forwarding` exists, and creates it only in *following*;
//! - it removes the file and cuts its connections before it confirms *closing*;
//! - apply enters *serving* only once all members have confirmed, and refuses writes in any other
//!   phase.
//!
//! Going back by a backup (the "slow way back") needs no code here: one entry retires this cluster,
//! and `detcdctl` takes the backup.

mod compare;
mod copy;
pub(crate) mod front;
mod gate;
mod import;
pub(crate) mod migrator;
mod observer;
mod session;
mod switch;
mod write_back;

pub use front::{DialSource, FrontPorts, Served};
pub use migrator::Migrator;

use std::sync::Arc;
use tokio::task::JoinHandle;

/// Spawns the tasks of a member with `--follow`.
pub(crate) fn spawn(migrator: &Arc<Migrator>) -> [JoinHandle<()>; 3] {
    [
        tokio::spawn(session::lead(migrator.clone())),
        tokio::spawn(gate::run(migrator.clone())),
        tokio::spawn(observer::run(migrator.clone())),
    ]
}
