//! The task that owns the directory of data files. It takes checkpoints when they are due, replaces
//! corrupt data files, reclaims space, and installs snapshots: those that the leader offers, and
//! those with which a corrupt state is rebuilt. A single task does all this, so these jobs never
//! run at the same time.

use super::checkpointer::Checkpointer;
use super::{installer, reclaim};
use crate::background::state_check::Rebuild;
use crate::member::{Lifecycle, StopReason};
use crate::space::Shortage;
use detcd_raft::SnapshotOffer;
use detcd_storage::StorageError;
use tokio::sync::mpsc;

/// After a snapshot has found no space, the next waits for so many election timeouts. Each attempt
/// is work for its sender.
const RETRY_ELECTIONS: u32 = 3;
/// If no attempt has failed for so many election timeouts, no second copy is needed any more.
const SHORTAGE_ELECTIONS: u32 = 15;

/// Runs until the server stops or the disk fails.
pub(crate) async fn run(
    mut owner: Checkpointer,
    mut offers: mpsc::Receiver<SnapshotOffer>,
    mut rebuilds: mpsc::Receiver<Rebuild>,
) {
    let handles = owner.handles.clone();
    let mut next_look = handles.clock.now() + reclaim::INTERVAL;
    let mut next_transfer = handles.clock.now();
    loop {
        let may_transfer = handles.clock.now() >= next_transfer;
        let transferred = tokio::select! {
            biased;
            offer = offers.recv(), if may_transfer => {
                let Some(offer) = offer else { return };
                Some(installer::install(&mut owner, offer).await)
            }
            rebuild = rebuilds.recv(), if may_transfer => {
                let Some(rebuild) = rebuild else { return };
                Some(installer::rebuild(&mut owner, rebuild).await)
            }
            () = handles.checkpoints.woken() => None,
            () = handles.clock.sleep_until(next_look) => None,
        };

        let is_transfer = transferred.is_some();
        let looks = is_transfer || handles.clock.now() >= next_look;
        let mut done = transferred.unwrap_or(Ok(()));
        if is_transfer {
            forget(&mut offers);
        }
        if is_no_space(&done) {
            owner.copy_refused_at = Some(handles.clock.now());
            next_transfer =
                handles.clock.now() + RETRY_ELECTIONS * handles.settings.election_timeout;
        }

        // The directory may not be this member's any more.
        if handles.lifecycle.stop_reason().is_some_and(|why| matches!(why, StopReason::Disk(_))) {
            return;
        }
        if may_go_on(&done) {
            done = maintain(&mut owner, looks).await.and(done);
        }
        if looks {
            next_look = handles.clock.now() + reclaim::INTERVAL;
        }
        handles.space.end_loan();
        handles.space.set(Shortage::SecondCopy, awaits_space_for_copy(&owner));

        let failed = done.is_err();
        if !survives(&handles.lifecycle, done) {
            return;
        }
        if failed {
            // No checkpoint has changed. Later there may be space, or fewer open files.
            owner.reclaiming.expect_leftovers();
            handles.clock.sleep(handles.settings.election_timeout).await;
        }
        if owner.is_due() || (is_intact(&owner) && handles.files.corruption.wants_checkpoint()) {
            handles.checkpoints.wake();
        }
    }
}

/// Whether a snapshot or a repair has lately found no space.
fn awaits_space_for_copy(owner: &Checkpointer) -> bool {
    let Some(refused_at) = owner.copy_refused_at else { return false };
    owner.handles.clock.now() - refused_at
        < SHORTAGE_ELECTIONS * owner.handles.settings.election_timeout
}

/// A state that is known to be corrupt gets no checkpoint, whatever the reason. Neither does an
/// empty state: a member that fetches a checkpoint takes index 0 to mean that there is none.
fn is_intact(owner: &Checkpointer) -> bool {
    !owner.handles.lifecycle.is_quarantined() && owner.handles.status.view().applied > 0
}

/// Does each job that is due once. With `looks`, it also looks for garbage.
async fn maintain(owner: &mut Checkpointer, looks: bool) -> Result<(), StorageError> {
    let handles = owner.handles.clone();
    let mut done = if looks { owner.remove_leftovers().await } else { Ok(()) };
    if may_go_on(&done) && is_intact(owner) && handles.files.corruption.wants_checkpoint() {
        done = owner.repair().await;
        owner.copy_refused_at = is_no_space(&done).then(|| handles.clock.now());
    }
    if !may_go_on(&done) {
        return done;
    }
    // A repair that has to wait must not keep values in memory, or space in use.
    let asked = handles.checkpoints.reclaim_asked();
    let taken = match asked {
        _ if !is_intact(owner) => Ok(false),
        Some(_) => owner.defragment().await.map(|()| true),
        None => take_if_due(owner, looks).await,
    };
    let had_space = !is_no_space(&taken);
    if !had_space || matches!(taken, Ok(true)) {
        handles.space.set(Shortage::Checkpoint, !had_space);
    }
    // After another obstacle, the next round tries again.
    if let Some(number) = asked.filter(|_| taken.is_ok() || !had_space) {
        handles.space.end_loan();
        handles.space.measure();
        handles.checkpoints.reclaimed(number, had_space && !owner.is_stuck());
    }
    taken.and(done)
}

/// Returns whether a checkpoint was taken.
async fn take_if_due(owner: &mut Checkpointer, looks: bool) -> Result<bool, StorageError> {
    if looks && owner.reclaim_if_due().await? {
        return Ok(true);
    }
    let is_due = owner.is_due()
        || owner.is_outdated()
        || (looks && owner.handles.space.has(Shortage::Checkpoint));
    if is_due {
        owner.checkpoint().await?;
    }
    Ok(is_due)
}

fn is_no_space<T>(done: &Result<T, StorageError>) -> bool {
    matches!(done, Err(StorageError::NoSpace { .. }))
}

fn may_go_on(done: &Result<(), StorageError>) -> bool {
    done.as_ref().err().is_none_or(StorageError::may_pass)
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
