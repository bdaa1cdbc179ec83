//! Prepares the data of a cluster that has used `--follow` for conversion to a backup.
//!
//! Before 0.6.0, a cluster could replicate a running etcd and then take over its clients. The state
//! of that migration is a checkpoint section, and its steps are log entries. Until the migration
//! has finished, steps change keys, leases and users, and the phase decides whether ordinary
//! requests succeed, so this build cannot replay the log. In the phase `FINISHED`, ordinary
//! requests apply as usual, and steps change only the section, which a backup does not include.

use bytes::Bytes;
use detcd_raft::Entry;
use detcd_state::apply::compatibility::{RETIRED_SECTION, retired_operation};
use detcd_storage::Salvage;
use detcd_storage::manifest::Manifest;
use prost::Message;

/// The remedy for every phase but `RETIRED`. It never relies on the stored phase, because the log
/// after the checkpoint, or another member, may have a later one.
const REMEDY: &str = "Restart the cluster with its previous version (older than 0.6.0) and flags, \
    and run `detcdctl migrate status`. If etcd serves the clients, migrate from etcd with a \
    backup. If detcd serves them, run `detcdctl migrate finish`, stop the clients, run `detcdctl \
    snapshot save FILE`, and restore that backup with this version (docs/operations/followed.md)";

/// The phases that lead to `FINISHED`, indexed by their stored numbers.
const UNFINISHED_PHASES: [&str; 4] = ["FOLLOWING", "CLOSING", "SERVING", "RETURNING"];
const FINISHED: u32 = 4;
const RETIRED: u32 = 5;
/// The command that enters `RETIRED`, which is the only way to leave `FINISHED`.
const RETIRE_COMMAND: u32 = 6;

/// Why the data can't be converted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConvertError {
    #[error(
        "the --follow migration is in phase {0} at the last checkpoint, not FINISHED. {REMEDY}"
    )]
    Unfinished(&'static str),
    #[error("no checkpoint records the phase of the --follow migration. {REMEDY}")]
    NoCheckpoint,
    #[error("the state of the --follow migration can't be decoded. {REMEDY}")]
    Malformed,
    #[error(
        "the --follow migration is in phase RETIRED: `detcdctl migrate back --snapshot` returned \
         the clients to etcd, so this data may be stale. Migrate from that etcd with a backup. If \
         etcd was never restored, restart the cluster with its previous version, run `detcdctl \
         snapshot save FILE`, and restore that backup (docs/operations/followed.md)"
    )]
    Retired,
}

/// The `migration` section. The decoder skips the other fields.
#[derive(Clone, PartialEq, Message)]
struct Migration {
    #[prost(uint32, tag = "1")]
    phase: u32,
}

/// A logged step of the migration. The decoder skips the other fields.
#[derive(Clone, PartialEq, Message)]
struct Step {
    #[prost(uint32, tag = "3")]
    command: u32,
}

/// Whether the conversion must start from a checkpoint with corrupt data files. An ordinary salvage
/// replays the log instead, which is possible here only after an intact `FINISHED` checkpoint.
pub(crate) fn needs_corrupt_checkpoint(found: &Salvage) -> bool {
    let has_followed = migration_section(found.corrupt_checkpoints.first()).is_some();
    let intact = migration_section(found.checkpoint.as_ref());
    has_followed && intact.is_none_or(|section| check_finished(section).is_err())
}

/// Replaces the migration's steps among the `entries` after `checkpoint` with empty entries.
/// Returns whether the cluster has used `--follow`, and fails unless that migration has finished.
pub(crate) fn remove_steps(
    checkpoint: Option<&Manifest>,
    entries: &mut [Entry],
) -> Result<bool, ConvertError> {
    let Some(section) = migration_section(checkpoint) else {
        let has_steps = entries.iter().any(|entry| retired_operation(entry).is_some());
        return if has_steps { Err(ConvertError::NoCheckpoint) } else { Ok(false) };
    };
    check_finished(section)?;

    for entry in entries {
        let Some(step) = retired_operation(entry) else { continue };
        if Step::decode(step).map_err(|_| ConvertError::Malformed)?.command == RETIRE_COMMAND {
            return Err(ConvertError::Retired);
        }
        entry.data = Bytes::new();
    }
    Ok(true)
}

fn migration_section(checkpoint: Option<&Manifest>) -> Option<&Bytes> {
    checkpoint?.section(RETIRED_SECTION)
}

fn check_finished(section: &Bytes) -> Result<(), ConvertError> {
    match Migration::decode(section.clone()).map_err(|_| ConvertError::Malformed)?.phase {
        FINISHED => Ok(()),
        RETIRED => Err(ConvertError::Retired),
        phase => match UNFINISHED_PHASES.get(phase as usize) {
            Some(name) => Err(ConvertError::Unfinished(name)),
            None => Err(ConvertError::Malformed),
        },
    }
}
