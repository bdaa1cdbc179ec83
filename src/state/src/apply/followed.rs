//! Detects and rejects data from a cluster that has used `--follow`.
//!
//! Up to 0.5.0, a cluster could replicate from a running etcd. The migration steps were logged as
//! entries, and their outcome remains permanently in checkpoints and in the state hash. This
//! version can process neither, and skipping them would lose keys and diverge from the other
//! members.

use bytes::Bytes;
use detcd_raft::{Entry, EntryKind};
use prost::Message;

/// The checkpoint section that identifies such a cluster.
const SECTION: &str = "migration";

/// The cluster has used `--follow`. The message tells the operator how to proceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this cluster has used --follow, which only detcd 0.5.0 and earlier support. Start that \
     version again, with all its flags, and run `detcdctl migrate status`. If etcd still serves \
     the clients, this cluster is only a copy and may lack writes: migrate from etcd using a \
     backup instead. If detcd serves them: (1) run `detcdctl migrate finish`; (2) stop the \
     clients, and run `detcdctl snapshot save FILE`; (3) stop all members; (4) on each, run \
     `detcdutl snapshot restore FILE --data-dir NEW` with its --name, --initial-cluster and \
     --initial-advertise-peer-urls, and with a new --wal-dir if it has one; (5) start this \
     version on the new directories, without the migration flags, and with the addresses of \
     --listen-front-urls in --listen-client-urls. See docs/operations/upgrades.md"
)]
pub struct Followed;

/// The field of a logged request that holds a migration step.
#[derive(Clone, PartialEq, Message)]
struct MigrationStep {
    #[prost(bytes = "bytes", optional, tag = "50")]
    encoded: Option<Bytes>,
}

/// Checks that a log entry was not written by `--follow`.
///
/// # Errors
///
/// Returns `Followed` if the entry is a migration step.
pub(super) fn check_entry(entry: &Entry) -> Result<(), Followed> {
    let is_step = entry.kind == EntryKind::Normal
        && MigrationStep::decode(entry.data.clone()).is_ok_and(|step| step.encoded.is_some());
    if is_step { Err(Followed) } else { Ok(()) }
}

/// Checks a checkpoint's sections for `--follow` state.
///
/// # Errors
///
/// Returns `Followed` if the checkpoint was taken after the first migration step.
pub(super) fn check_sections(sections: &[(String, Bytes)]) -> Result<(), Followed> {
    if sections.iter().any(|(name, _)| name == SECTION) { Err(Followed) } else { Ok(()) }
}
