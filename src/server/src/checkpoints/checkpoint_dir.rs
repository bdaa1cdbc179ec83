//! The task that owns the directory of data files. It takes checkpoints when they are due, replaces
//! corrupt data files, reclaims space, and installs snapshots: those that the leader offers, and
//! those with which a corrupt state is rebuilt. A single task does all this, so these jobs never
//! run at the same time.

use super::checkpointer::Checkpointer;
use super::{installer, reclaim};
use crate::background::state_check::Rebuild;
use crate::member::{Lifecycle, StopReason};
use detcd_env::Mono;
use detcd_raft::SnapshotOffer;
use detcd_storage::StorageError;
use std::time::Duration;
use tokio::sync::mpsc;

/// A snapshot or a repair that does not fit is tried again sooner than this, if it is still needed.
const AWAITED: Duration = Duration::from_secs(15);

/// So many refusals may be needed to give up the state, release the log and borrow the reserve.
const PROMPT_REFUSALS: u32 = 5;

/// A member that has lacked space for so many election timeouts asks for a smaller state.
const FULL_ELECTIONS: u32 = 3;

/// Runs until the server stops or the disk fails.
pub(crate) async fn run(
    mut owner: Checkpointer,
    mut offers: mpsc::Receiver<SnapshotOffer>,
    mut rebuilds: mpsc::Receiver<Rebuild>,
) {
    let handles = owner.handles.clone();
    let (mut next_look, mut shortage) =
        (handles.clock.now() + reclaim::INTERVAL, Shortage::default());
    let full_timeout = FULL_ELECTIONS * handles.settings.election_timeout;
    let mut fetch_at = handles.clock.now() + full_timeout;
    loop {
        let begun = handles.clock.now();
        let mut transferred = tokio::select! {
            biased;
            offer = offers.recv() => {
                let Some(offer) = offer else { return };
                Some(installer::install(&mut owner, offer).await)
            }
            rebuild = rebuilds.recv() => {
                let Some(rebuild) = rebuild else { return };
                Some(installer::rebuild(&mut owner, rebuild).await)
            }
            () = handles.checkpoints.woken() => None,
            () = handles.clock.sleep_until(next_look) => None,
        };
        if !owner.needs_smaller_state() || transferred.is_some() {
            fetch_at = handles.clock.now() + full_timeout;
        } else if handles.clock.now() >= fetch_at && is_intact(&owner) {
            transferred = Some(installer::fetch_smaller(&mut owner).await);
            fetch_at = handles.clock.now() + full_timeout;
        }
        let is_transfer = transferred.is_some();
        let looks = is_transfer || handles.clock.now() >= next_look;
        let mut done = transferred.unwrap_or(Ok(()));
        if is_transfer {
            forget(&mut offers);
            owner.reclaiming.lacks_space = is_no_space(&done);
        }
        if let Err(error @ StorageError::NoSpace { .. }) = &done {
            tracing::warn!(%error, "a snapshot does not fit");
            owner.reclaiming.refusals += 1;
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
        shortage.update(&mut owner, &done);
        let failed = done.is_err();
        if !survives(&handles.lifecycle, done) {
            return;
        }
        if failed {
            // No checkpoint has changed. Later there may be space, or fewer open files.
            owner.reclaiming.expect_leftovers();
            handles.clock.sleep(pause_after(&owner, handles.clock.now() - begun)).await;
        }
        if owner.is_due() || (is_intact(&owner) && handles.files.corruption.wants_checkpoint()) {
            handles.checkpoints.wake();
        }
    }
}

/// The pause after a round that took so long and failed. A snapshot that fails near its end again
/// and again must not keep its senders busy, and a member without a state has no other job.
fn pause_after(owner: &Checkpointer, took: Duration) -> Duration {
    let is_repeated = owner.reclaiming.refusals > PROMPT_REFUSALS;
    let is_lost = owner.handles.state.read().is_lost();
    let pause = if is_lost && is_repeated { (4 * took).min(AWAITED) } else { Duration::ZERO };
    pause.max(owner.handles.settings.election_timeout)
}

/// Decides for how long a snapshot or a repair counts as waiting for space.
#[derive(Default)]
struct Shortage {
    /// When one of them last failed for lack of space.
    lacked_space: Option<Mono>,
}

impl Shortage {
    /// Takes note of the result of a round of jobs.
    fn update(&mut self, owner: &mut Checkpointer, done: &Result<(), StorageError>) {
        let handles = &owner.handles;
        let now = handles.clock.now();
        handles.space.end_loan();
        if is_no_space(done) && owner.reclaiming.lacks_space {
            self.lacked_space = Some(now);
        } else if std::mem::take(&mut owner.reclaiming.has_installed) {
            self.lacked_space = None;
        }
        let is_awaited = self.lacked_space.is_some_and(|at| now - at < AWAITED);
        handles.space.set_awaited(is_awaited);
        if !is_awaited && !owner.needs_smaller_state() {
            owner.reclaiming.refusals = 0;
        }
    }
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
        owner.reclaiming.lacks_space = is_no_space(&done);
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
        handles.space.set_checkpoint_failed(!had_space);
    }
    // After another obstacle, the next round tries again.
    if let Some(number) = asked.filter(|_| taken.is_ok() || !had_space) {
        handles.space.end_loan();
        handles.space.look_at_disk();
        handles.checkpoints.reclaimed(number, had_space && !owner.is_stuck());
    }
    taken.and(done)
}

/// Returns whether a checkpoint was taken.
async fn take_if_due(owner: &mut Checkpointer, looks: bool) -> Result<bool, StorageError> {
    if looks && owner.reclaim_if_due().await? {
        return Ok(true);
    }
    let is_due = owner.is_due() || (looks && owner.handles.space.has_checkpoint_failed());
    if is_due {
        owner.checkpoint().await?;
        owner.reclaiming.lacks_space = false;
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
