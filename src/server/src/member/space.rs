//! Storage limits: the quota of this member, and the free space on its disk.
//!
//! The two are handled separately. An exceeded quota raises an alarm. The alarm is replicated, so
//! all members refuse writes from the same entry on. The member that raised it disarms it once
//! there is space again.
//!
//! A full disk concerns only its own member. That member refuses requests that take space, with the
//! same error, and transfers leadership, and the other members continue without it. The log may
//! then use the reserved space, so that deletes, compactions and the checkpoints after them still
//! work.
//!
//! With `--wal-dir`, the disk of the checkpoints has a reserve too. If only that disk is full, the
//! log goes on while no value can leave memory. Only the alarm stops that, so it is raised then.
//!
//! The reserve is for an operator who deletes data to make space. It must hold the log of the
//! deletes and the files of a checkpoint. While there is little data, there is little to delete, so
//! the reserve starts small and grows with the log and the data.

use detcd_env::locks::{Mutex, MutexGuard};
use detcd_env::{Disk, Signal};
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::{Error, Result};
use detcd_raft::Index;
use detcd_state::alarm::Quota;
use detcd_storage::Reserve;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::Notify;

/// The quota and the disk of one member. The applier and the log writer report to it,
/// and `space_driver` acts on it.
pub(crate) struct Space {
    quota: Quota,
    log: Volume,
    /// Where the checkpoints are, if the log is on another file system.
    data: Option<Volume>,
    /// The size of the reserve of a member whose data has grown, and the least size.
    reserve_bytes: u64,
    reserve_bytes_min: u64,
    /// The size of a segment once the log has grown.
    segment_bytes: u64,
    disk: Arc<dyn Disk>,
    state: Mutex<State>,
    changed: Notify,
    /// The segments that a release of the log up to this index frees are removed.
    pub(crate) log_released: Signal<Index>,
}

/// A directory, and the reserve on its file system.
pub(crate) struct Volume {
    pub(crate) dir: PathBuf,
    pub(crate) reserve: Reserve,
}

#[derive(Clone, Copy, Default)]
struct State {
    /// The applied state exceeded the quota at the last check.
    exceeded: bool,
    /// This member still has to raise its alarm.
    alarm_due: bool,
    /// The volume is short of space.
    log_full: bool,
    data_full: bool,
    /// The last write of the log, or the last checkpoint, did not fit. The free space may not show
    /// that, for example with a quota of the file system.
    log_failed: bool,
    checkpoint_failed: bool,
    /// A snapshot or a repair waits for space. That refuses no write.
    is_awaited: bool,
    /// A snapshot is arriving, and a log that waits must not take its space.
    is_log_held: bool,
    /// The same for a log that has space: it takes no entries.
    is_log_paused: bool,
    /// A checkpoint is using the space of the reserve.
    is_lent: bool,
    /// The last log line on the disk said that it is full.
    logged_full: bool,
    /// The size of the live data after the last applied entry.
    live_bytes: u64,
    /// The size of the next segment of the log.
    next_segment_bytes: u64,
    /// The size of all segments but the one in use.
    releasable_bytes: u64,
}

impl State {
    fn is_disk_full(&self) -> bool {
        self.log_full || self.data_full || self.checkpoint_failed
    }
}

/// The arguments of [`Space::new`].
pub(crate) struct SpaceParts {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) log: Volume,
    pub(crate) data: Option<Volume>,
    pub(crate) quota_bytes: i64,
    pub(crate) segment_bytes: u64,
    pub(crate) next_segment_bytes: u64,
    pub(crate) reserve_bytes: u64,
    pub(crate) reserve_bytes_min: u64,
}

impl Space {
    pub(crate) fn new(parts: SpaceParts) -> Space {
        let next_segment_bytes = parts.next_segment_bytes;
        Space {
            quota: Quota::new(parts.quota_bytes),
            log: parts.log,
            data: parts.data,
            reserve_bytes: parts.reserve_bytes,
            reserve_bytes_min: parts.reserve_bytes_min,
            segment_bytes: parts.segment_bytes,
            disk: parts.disk,
            state: Mutex::new(State { next_segment_bytes, ..State::default() }),
            changed: Notify::new(),
            log_released: Signal::new(0),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder of this lock panics and goes on")
    }

    pub(crate) fn quota(&self) -> Quota {
        self.quota
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        self.lock().is_disk_full()
    }

    /// Refuses a request from a caller of this member if there is no space for it.
    pub(crate) fn admit(&self, live_bytes: u64, cost_bytes: u64) -> Result<()> {
        if cost_bytes == 0 {
            return Ok(());
        }
        let mut state = self.lock();
        if state.is_disk_full() {
            return Err(Error::NoSpace);
        }
        if !self.quota.admits(live_bytes, cost_bytes) {
            state.alarm_due = true;
            self.changed.notify_one();
            return Err(Error::NoSpace);
        }
        Ok(())
    }

    /// Notes the size of the live data after some entries, and whether this member's alarm is
    /// raised. Growing beyond the quota makes an alarm due. Staying beyond it does not, so that an
    /// operator can disarm the alarm.
    pub(crate) fn applied(&self, live_bytes: u64, is_raised: bool) {
        let mut state = self.lock();
        let exceeded = self.quota.is_exceeded(live_bytes);
        let grew = exceeded && !state.exceeded;
        state.exceeded = exceeded;
        state.live_bytes = live_bytes;
        state.alarm_due |= grew;
        if grew || (is_raised && self.quota.may_disarm(live_bytes)) {
            self.changed.notify_one();
        }
    }

    /// Notes that a batch was written, and the size of the next segment of the log.
    pub(crate) fn log_grew(&self, next_segment_bytes: u64) {
        let mut state = self.lock();
        (state.next_segment_bytes, state.log_failed) = (next_segment_bytes, false);
    }

    pub(crate) fn set_releasable_bytes(&self, bytes: u64) {
        self.lock().releasable_bytes = bytes;
    }

    /// The most space for checkpoints that a release of the log would free.
    pub(crate) fn releasable_bytes(&self) -> u64 {
        if self.data.is_none() { self.lock().releasable_bytes } else { 0 }
    }

    /// The size that the reserve should have now: the share of `reserve_bytes` that the next
    /// segment is of a full one, or as much as the live data if that is more.
    fn wanted_reserve(&self) -> u64 {
        let State { live_bytes, next_segment_bytes, .. } = *self.lock();
        let whole = self.reserve_bytes;
        let parts = (self.segment_bytes / next_segment_bytes.max(1)).max(1);
        (whole / parts).max(live_bytes.min(whole)).max(self.reserve_bytes_min)
    }

    /// Notes that the log found the disk full. Returns true if it got the reserve and may try
    /// again.
    pub(crate) fn free_reserve_for_log(&self) -> bool {
        {
            let mut state = self.lock();
            (state.log_full, state.log_failed) = (true, true);
        }
        self.changed.notify_one();
        spend(&self.log)
    }

    fn of_checkpoints(&self) -> &Volume {
        self.data.as_ref().unwrap_or(&self.log)
    }

    /// The bytes that `lend_reserve` would free.
    pub(crate) fn lendable_bytes(&self) -> u64 {
        self.of_checkpoints().reserve.held_bytes().unwrap_or(0)
    }

    /// Frees the reserve for a checkpoint that makes space, until `end_loan`. Returns false if
    /// there is none.
    pub(crate) fn lend_reserve(&self) -> bool {
        self.lock().is_lent = true;
        spend(self.of_checkpoints())
    }

    /// Keeps a log that waits for space waiting, until `resume_log`. With `pauses`, one that has
    /// space takes no entries either. A log on another file system goes on.
    pub(crate) fn hold_log(&self, pauses: bool) {
        let (mut state, is_shared) = (self.lock(), self.data.is_none());
        (state.is_log_held, state.is_log_paused) = (is_shared, is_shared && pauses);
    }

    pub(crate) fn is_log_held(&self) -> bool {
        self.lock().is_log_held
    }

    pub(crate) fn is_log_paused(&self) -> bool {
        self.lock().is_log_paused
    }

    /// Lets the log take what is free.
    pub(crate) fn resume_log(&self) {
        let mut state = self.lock();
        (state.is_log_held, state.is_log_paused) = (false, false);
    }

    /// Lets `look_at_disk` restore the reserve again, and resumes the log.
    pub(crate) fn end_loan(&self) {
        self.lock().is_lent = false;
        self.resume_log();
    }

    /// Notes whether the last checkpoint found the disk full.
    pub(crate) fn set_checkpoint_failed(&self, failed: bool) {
        if std::mem::replace(&mut self.lock().checkpoint_failed, failed) != failed {
            self.changed.notify_one();
        }
    }

    pub(crate) fn set_awaited(&self, is_awaited: bool) {
        self.lock().is_awaited = is_awaited;
    }

    /// Whether a snapshot or a repair waits for space.
    pub(crate) fn is_awaited(&self) -> bool {
        self.lock().is_awaited
    }

    /// Whether the last checkpoint or write of the log did not fit, and a smaller state would help.
    pub(crate) fn has_write_failed(&self) -> bool {
        let state = self.lock();
        state.checkpoint_failed || (state.log_failed && self.data.is_none())
    }

    pub(crate) fn has_checkpoint_failed(&self) -> bool {
        self.lock().checkpoint_failed
    }

    /// How to change this member's alarm, given whether it is raised and the size of the live data.
    /// Without other members, it costs nothing to raise it before a checkpoint fails.
    pub(crate) fn alarm_action(
        &self,
        live_bytes: u64,
        is_raised: bool,
        is_alone: bool,
    ) -> Option<AlarmAction> {
        let mut state = self.lock();
        let lacks_space = state.checkpoint_failed || (state.data_full && is_alone);
        let must_stop_log = lacks_space && self.data.is_some() && !state.log_full;
        let is_below_quota = self.quota.may_disarm(live_bytes);
        state.alarm_due &= !is_raised && !is_below_quota;
        match is_raised {
            false => (state.alarm_due || must_stop_log).then_some(AlarmAction::Activate),
            true => (is_below_quota && !must_stop_log).then_some(AlarmAction::Deactivate),
        }
    }

    /// Whether only the disk of the checkpoints is too full, so that nothing stops the log.
    pub(crate) fn is_only_data_full(&self) -> bool {
        self.data.is_some() && self.has_checkpoint_failed()
    }

    /// Notes that the change from `alarm_action` was applied.
    pub(crate) fn alarm_changed(&self) {
        self.lock().alarm_due = false;
    }

    /// Completes when a check is needed before the next interval.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Checks the free space on the disks, and restores the reserves if there is space for them.
    pub(crate) fn look_at_disk(&self) {
        let State { log_full, data_full, log_failed, is_lent, .. } = *self.lock();
        // A reserve that is being used stays spent.
        let log_full =
            log_failed || (is_lent && self.data.is_none()) || self.is_full(&self.log, log_full);
        let data_full =
            self.data.as_ref().is_some_and(|data| is_lent || self.is_full(data, data_full));
        let (before, full) = {
            let mut state = self.lock();
            (state.log_full, state.data_full) = (log_full, data_full);
            let full = state.is_disk_full();
            (std::mem::replace(&mut state.logged_full, full), full)
        };
        let dir = if log_full { &self.log.dir } else { &self.of_checkpoints().dir };
        let free = || self.disk.free_bytes(dir).unwrap_or(0);
        match (before, full) {
            (false, true) => tracing::warn!(
                free_bytes = free(),
                dir = %dir.display(),
                "the disk is full: this member refuses writes until there is space again"
            ),
            (true, false) => {
                tracing::warn!(
                    free_bytes = free(),
                    "the disk has space again: writes are accepted"
                );
            }
            _ => {}
        }
    }

    /// Whether a volume lacks space for its reserve and for the next segment, or for two if it was
    /// full before. A checkpoint is about as long as a segment.
    fn is_full(&self, volume: &Volume, before: bool) -> bool {
        let segments = if before { 2 } else { 1 };
        let next_bytes = self.lock().next_segment_bytes.min(self.segment_bytes);
        let reserve = self.wanted_reserve();
        let full = self.disk.free_bytes(&volume.dir).and_then(|free| {
            let missing = volume.reserve.missing_bytes(reserve)?;
            Ok(free < missing + segments * next_bytes || !volume.reserve.restore(reserve)?)
        });
        full.unwrap_or_else(|error| {
            let dir = volume.dir.display();
            tracing::warn!(%error, %dir, "cannot check the free space, or create the disk reserve");
            before
        })
    }
}

/// Frees the reserve of a volume. Returns false if there is none.
fn spend(volume: &Volume) -> bool {
    volume.reserve.spend().unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot free the disk reserve");
        false
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_env::MemDisk;

    fn space(quota_bytes: i64) -> Space {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let volume = |dir: &str| {
            let dir = PathBuf::from(dir);
            disk.create_dir_all(&dir).expect("memory has space");
            Volume { reserve: Reserve::new(disk.clone(), dir.join("reserve")), dir }
        };
        Space::new(SpaceParts {
            disk: disk.clone(),
            log: volume("/log"),
            data: Some(volume("/data")),
            quota_bytes,
            segment_bytes: 100,
            next_segment_bytes: 100,
            reserve_bytes: 100,
            reserve_bytes_min: 10,
        })
    }

    fn missing(space: &Space) -> u64 {
        space.log.reserve.missing_bytes(space.wanted_reserve()).expect("memory does not fail")
    }

    #[test]
    fn the_reserve_grows_with_the_log_and_with_the_data() {
        let space = space(-1);
        assert_eq!(space.wanted_reserve(), 100);
        space.log_grew(5);
        assert_eq!(space.wanted_reserve(), 10);
        space.log_grew(25);
        assert_eq!(space.wanted_reserve(), 25);
        space.applied(60, false);
        assert_eq!(space.wanted_reserve(), 60);
        space.applied(1000, false);
        assert_eq!(space.wanted_reserve(), 100);
        // A single batch can be longer than a segment.
        space.applied(0, false);
        space.log_grew(500);
        assert_eq!(space.wanted_reserve(), 100);
        space.look_at_disk();
        assert_eq!(missing(&space), 0);
    }

    #[test]
    fn an_alarm_is_due_when_a_write_is_refused_or_the_state_outgrows_the_quota() {
        let space = space(1000);
        assert_eq!(space.admit(700, 299), Ok(()));
        assert!(!space.lock().alarm_due);
        assert_eq!(space.admit(700, 300), Err(Error::NoSpace));
        assert!(std::mem::take(&mut space.lock().alarm_due));
        assert_eq!(space.admit(5000, 0), Ok(()), "deletes take no space");
        space.applied(1000, false);
        assert!(std::mem::take(&mut space.lock().alarm_due));
        // The alarm was disarmed by hand, and there was no further write.
        space.applied(1001, false);
        assert!(!space.lock().alarm_due);
    }

    #[test]
    fn a_checkpoint_that_does_not_fit_raises_the_alarm_unless_the_log_stops_too() {
        let space = space(-1);
        space.set_checkpoint_failed(true);
        assert_eq!(space.admit(0, 1), Err(Error::NoSpace));
        let actions = || [false, true].map(|is_raised| space.alarm_action(0, is_raised, false));
        assert_eq!(actions(), [Some(AlarmAction::Activate), None]);
        space.free_reserve_for_log();
        assert_eq!(actions(), [None, Some(AlarmAction::Deactivate)]);
        space.set_checkpoint_failed(false);
        space.log_grew(100);
        space.look_at_disk();
        assert_eq!((actions(), space.admit(0, 1)), ([None, Some(AlarmAction::Deactivate)], Ok(())));
    }

    #[test]
    fn a_reserve_is_not_restored_while_it_is_lent() {
        let space = space(-1);
        space.look_at_disk();
        assert!(space.lend_reserve());
        space.look_at_disk();
        assert_eq!((space.lendable_bytes(), missing(&space)), (0, 0));
        space.end_loan();
        space.look_at_disk();
        assert_eq!(space.lendable_bytes(), 100);
    }

    #[test]
    fn a_full_disk_refuses_until_the_reserve_stands_again() {
        let space = space(-1);
        space.look_at_disk();
        assert_eq!(missing(&space), 0);
        assert!(space.free_reserve_for_log(), "the reserve was spent");
        assert!(!space.free_reserve_for_log(), "there is none left");
        space.look_at_disk();
        assert_eq!(space.admit(0, 1), Err(Error::NoSpace), "the log still waits");
        space.log_grew(100);
        space.look_at_disk();
        assert_eq!(space.admit(0, 1), Ok(()));
        assert_eq!(missing(&space), 0);
    }
}
