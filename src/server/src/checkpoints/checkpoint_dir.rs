//! The task that owns the data file directory. It takes checkpoints, replaces corrupt files,
//! reclaims space, and installs snapshots for catch-up and rebuilds. Running these jobs in one task
//! serializes them.

use super::checkpointer::Checkpointer;
use super::{installer, reclaim};
use crate::integrity::compare::Rebuild;
use crate::lifecycle::{Lifecycle, StopReason};
use crate::space::Shortage;
use detcd_raft::{Index, SnapshotOffer};
use detcd_storage::StorageError;
use tokio::sync::mpsc;

/// The backoff after a snapshot did not fit on disk, in election timeouts. It limits the load on
/// the sender.
const RETRY_ELECTIONS: u32 = 3;
/// How long the disk counts as too small for a second copy of the data after the last failed
/// attempt, in election timeouts.
const SHORTAGE_ELECTIONS: u32 = 15;

/// Runs until the server stops or the disk fails.
pub(crate) async fn run(
    mut owner: Checkpointer,
    mut offers: mpsc::Receiver<SnapshotOffer>,
    mut rebuilds: mpsc::Receiver<Rebuild>,
) {
    let handles = owner.handles.clone();
    let mut next_garbage_check = handles.context.clock.now() + reclaim::INTERVAL;
    let mut next_transfer = handles.context.clock.now();
    let mut offered_index = 0;
    loop {
        let may_transfer = handles.context.clock.now() >= next_transfer;
        // Wait for work. The result is `Some` if a snapshot transfer or a rebuild was attempted.
        let transferred = tokio::select! {
            biased;
            offer = offers.recv(), if may_transfer => {
                let Some(offer) = offer else { return };
                offered_index = offer.index;
                Some(installer::install(&mut owner, offer).await)
            }
            rebuild = rebuilds.recv(), if may_transfer => {
                let Some(rebuild) = rebuild else { return };
                Some(installer::rebuild(&mut owner, rebuild).await)
            }
            () = handles.checkpoints.notified() => None,
            () = handles.context.clock.sleep_until(next_garbage_check) => None,
        };

        // A transfer may leave files behind, so it is followed by a check for garbage.
        let is_transfer = transferred.is_some();
        let check_garbage = is_transfer || handles.context.clock.now() >= next_garbage_check;
        let mut result = transferred.unwrap_or(Ok(()));
        if is_transfer {
            drop_outdated_offer(&mut offers);
            handles.checkpoints.has_offer.set(false);
        }
        if is_no_space(&result) {
            owner.snapshot_failed_at = Some(handles.context.clock.now());
            next_transfer = handles.context.clock.now()
                + RETRY_ELECTIONS * handles.context.settings.election_timeout;
        }

        // After a disk failure nothing more is written. The directory may have been replaced.
        if matches!(handles.lifecycle.stop_reason(), Some(StopReason::Disk(_))) {
            return;
        }
        if is_ok_or_temporary(&result) {
            // Keep a temporary transfer error, unless maintenance fails too.
            result = maintain(&mut owner, check_garbage).await.and(result);
        }
        if check_garbage {
            next_garbage_check = handles.context.clock.now() + reclaim::INTERVAL;
        }
        handles.space.return_reserve();
        handles.space.set(Shortage::SecondCopy, awaits_space_for_copy(&owner, offered_index));

        let failed = result.is_err();
        if !continue_or_stop(&handles.lifecycle, result) {
            return;
        }
        if failed {
            // The existing checkpoints are unaffected, and a retry may succeed once disk space or
            // file descriptors are available.
            owner.reclaim_policy.expect_leftovers();
            handles.context.clock.sleep(handles.context.settings.election_timeout).await;
        }

        // If work remains, make the next iteration start without waiting.
        if owner.is_due() || (may_checkpoint(&owner) && handles.files.corruption.wants_checkpoint())
        {
            handles.checkpoints.wake();
        }
    }
}

/// Whether a snapshot or a repaired file that is still needed has recently failed to fit on the
/// disk. `offered_index` is the index of the last snapshot that a leader offered.
fn awaits_space_for_copy(owner: &Checkpointer, offered_index: Index) -> bool {
    // The log may have caught up, or the quarantine may have ended, without a snapshot.
    let needs_snapshot = owner.handles.status.view().applied < offered_index
        || owner.handles.lifecycle.is_quarantined();
    let snapshot_failed_at = if needs_snapshot { owner.snapshot_failed_at } else { None };

    let Some(failed_at) = snapshot_failed_at.max(owner.repair_failed_at) else { return false };
    owner.handles.context.clock.now() - failed_at
        < SHORTAGE_ELECTIONS * owner.handles.context.settings.election_timeout
}

/// Whether the state may be checkpointed. It must be neither corrupt nor empty, because a fetching
/// peer interprets index 0 as "no checkpoint".
fn may_checkpoint(owner: &Checkpointer) -> bool {
    !owner.handles.lifecycle.is_quarantined() && owner.handles.status.view().applied > 0
}

/// Runs one round of maintenance: removes leftover files, repairs corruption and takes a
/// checkpoint, each only if due.
async fn maintain(owner: &mut Checkpointer, check_garbage: bool) -> Result<(), StorageError> {
    let handles = owner.handles.clone();
    let mut result = if check_garbage { owner.remove_leftovers().await } else { Ok(()) };
    if is_ok_or_temporary(&result)
        && may_checkpoint(owner)
        && handles.files.corruption.wants_checkpoint()
    {
        result = owner.repair().await;
        owner.repair_failed_at =
            if is_no_space(&result) { Some(handles.context.clock.now()) } else { None };
    }
    if !is_ok_or_temporary(&result) {
        return result;
    }

    // Keep checkpointing even if the repair must be retried, to free memory and disk space.
    let defragment_request = handles.checkpoints.reclaim_requested();
    let taken = if !may_checkpoint(owner) {
        Ok(false)
    } else if defragment_request.is_some() {
        owner.defragment().await.map(|()| true)
    } else {
        take_if_due(owner, check_garbage).await
    };

    let had_space = !is_no_space(&taken);
    if !had_space {
        handles.space.set(Shortage::Checkpoint, true);
    } else if matches!(taken, Ok(true)) {
        handles.space.set(Shortage::Checkpoint, false);
        // This checkpoint may have replaced the manifest that a repair had no space for.
        if !handles.files.corruption.wants_checkpoint() {
            owner.repair_failed_at = None;
        }
    }

    // Respond to the Defragment request if it succeeded or the disk is full. Retry on any other
    // error.
    if let Some(number) = defragment_request
        && (taken.is_ok() || !had_space)
    {
        handles.space.return_reserve();
        handles.space.check_volumes().await;
        handles.checkpoints.record_reclaim(number, had_space && !owner.is_stuck().await);
    }
    // A checkpoint error takes precedence over a temporary cleanup or repair error.
    taken.and(result)
}

/// Reclaims space or takes a regular checkpoint if either is due. Returns `false` if neither was
/// due.
async fn take_if_due(owner: &mut Checkpointer, check_garbage: bool) -> Result<bool, StorageError> {
    if check_garbage && owner.reclaim_if_due().await? {
        return Ok(true);
    }

    // If a checkpoint failed for lack of disk space, retry it at every garbage check.
    let is_due = owner.is_due()
        || owner.is_outdated()
        || (check_garbage && owner.handles.space.has(Shortage::Checkpoint));
    if is_due {
        owner.checkpoint().await?;
    }
    Ok(is_due)
}

fn is_no_space<T>(result: &Result<T, StorageError>) -> bool {
    matches!(result, Err(StorageError::NoSpace { .. }))
}

/// Whether a job has succeeded, or has failed only temporarily.
fn is_ok_or_temporary(result: &Result<(), StorageError>) -> bool {
    match result {
        Ok(()) => true,
        Err(error) => error.is_transient(),
    }
}

/// Drops any offer received during a transfer, since it is stale and would trigger a redundant
/// transfer. The leader repeats the offer if a snapshot is still needed.
fn drop_outdated_offer(offers: &mut mpsc::Receiver<SnapshotOffer>) {
    let _outdated = offers.try_recv();
}

/// Stops the server on a permanent failure. Returns whether the task should keep running.
fn continue_or_stop(lifecycle: &Lifecycle, result: Result<(), StorageError>) -> bool {
    match result {
        Ok(()) => true,
        Err(error) if error.is_transient() => {
            tracing::warn!(%error, "failed to take a checkpoint; retrying");
            true
        }
        Err(error) => {
            lifecycle.stop(StopReason::Disk(error.to_string()));
            false
        }
    }
}
