//! The task that owns the directory of data files. It takes checkpoints when they are due, replaces
//! corrupt data files, and installs snapshots: those that the leader offers, and those with which a
//! corrupt state is rebuilt. A single task does all this, so these jobs never run at the same time.

use super::checkpointer::Checkpointer;
use super::installer;
use crate::background::state_check::Rebuild;
use crate::member::{Lifecycle, StopReason};
use detcd_raft::SnapshotOffer;
use detcd_storage::StorageError;
use tokio::sync::mpsc;

/// Runs until the server stops or the disk fails.
pub(crate) async fn run(
    mut owner: Checkpointer,
    mut offers: mpsc::Receiver<SnapshotOffer>,
    mut rebuilds: mpsc::Receiver<Rebuild>,
) {
    let handles = owner.handles.clone();
    loop {
        tokio::select! {
            biased;
            offer = offers.recv() => {
                let Some(offer) = offer else { return };
                let installed = installer::install(&mut owner, offer).await;
                forget(&mut offers);
                if !survives(&handles.lifecycle, installed) {
                    return;
                }
            }
            rebuild = rebuilds.recv() => {
                let Some(rebuild) = rebuild else { return };
                let rebuilt = installer::rebuild(&mut owner, rebuild).await;
                forget(&mut offers);
                if !survives(&handles.lifecycle, rebuilt) {
                    return;
                }
            }
            () = handles.checkpoints.woken() => {}
        }
        loop {
            // A state that is known to be corrupt gets no checkpoint, whatever the reason. Neither
            // does an empty state: a member that fetches a checkpoint takes index 0 to mean that
            // there is none.
            let is_intact =
                !handles.lifecycle.is_quarantined() && handles.status.view().applied > 0;
            let done = if is_intact && handles.files.corruption.wants_checkpoint() {
                owner.repair().await
            } else if owner.is_due() {
                owner.checkpoint().await
            } else {
                break;
            };
            let failed = done.is_err();
            if !survives(&handles.lifecycle, done) {
                return;
            }
            if failed {
                // Nothing has changed on the disk. Later there may be space, or fewer open files.
                handles.clock.sleep(handles.settings.election_timeout).await;
            }
        }
    }
}

/// Drops the offer that came during a transfer. It was made for the earlier state, and would have
/// everything fetched once more. If the member still needs a state, the leader offers it again.
fn forget(offers: &mut mpsc::Receiver<SnapshotOffer>) {
    let _outdated = offers.try_recv();
}

/// Whether to continue. A permanent failure stops the server.
fn survives(lifecycle: &Lifecycle, done: Result<(), StorageError>) -> bool {
    match done {
        Ok(()) => true,
        Err(error) if error.may_pass() => {
            tracing::warn!(%error, "cannot take a checkpoint now; trying again");
            true
        }
        Err(error) => {
            lifecycle.stop(StopReason::Disk(error.to_string()));
            false
        }
    }
}
