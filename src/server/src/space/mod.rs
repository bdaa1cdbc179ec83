//! Storage limits: this member's quota and free disk space.
//!
//! Exceeding the quota raises the NOSPACE alarm (`service/space_alarm`). The alarm is replicated,
//! so all members start rejecting writes at the same entry.
//!
//! A full disk affects only the local member and raises no alarm. Tasks that write report each
//! `Shortage` to `Space`, and `policy` decides how to handle clients. None of this deletes data: a
//! disk that is too small requires operator action.

pub(crate) mod driver;
mod policy;
pub(crate) mod volume;

use crate::pacing::CheckpointOptions;
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_env::{Signal, Threshold};
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::{Error, Result};
use detcd_raft::Index;
use detcd_state::alarm::Quota;
use policy::DiskState;
use std::collections::BTreeSet;
use tokio::sync::Notify;
use volume::Volume;

/// Extra memory for log entries while no checkpoint can be written. It leaves room for the deletes
/// with which an operator frees space.
const BACKLOG_MARGIN_BYTES: Threshold =
    Threshold::new("space/backlog-margin-bytes", 16 << 20, 1 << 20);

/// The NOSPACE alarm is checked whenever key memory usage changes by this many bytes.
const KEY_MEMORY_STEP_BYTES: Threshold =
    Threshold::new("space/key-memory-step-bytes", 256 << 10, 1 << 10);

/// A kind of disk space shortage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Shortage {
    /// The WAL's file system can't hold its reserve and the next segment.
    LogVolume,
    /// The checkpoint file system can't hold its reserve and the next checkpoint. Used only if
    /// `--wal-dir` is on a different file system.
    DataVolume,
    /// The last WAL write did not fit. The reported free space may not reflect this, for example
    /// under a file system quota.
    LogWrite,
    /// The last checkpoint did not fit.
    Checkpoint,
    /// A checkpoint is using the disk reserve.
    ReserveLent,
    /// A snapshot or repaired file does not fit alongside the old data. Writes may still fit.
    SecondCopy,
}

/// Space management settings, in bytes.
pub(crate) struct SpaceOptions {
    pub(crate) quota_bytes: i64,
    /// The full size of a WAL segment.
    pub(crate) segment_bytes: u64,
    /// The full and minimum sizes of the disk reserve.
    pub(crate) reserve_bytes: u64,
    pub(crate) reserve_bytes_min: u64,
    pub(crate) checkpoints: CheckpointOptions,
}

/// Tracks a member's quota and disk usage.
pub struct Space {
    options: SpaceOptions,
    log: Volume,
    /// The checkpoint volume, if the WAL is on a different file system.
    data: Option<Volume>,
    usage: Mutex<Usage>,
    shortages_changed: Notify,
    /// Notified when this member's alarm may have to be raised or disarmed.
    pub(crate) alarm_outdated: Notify,
    /// The index of the latest WAL release whose segments have been deleted.
    pub(crate) log_released: Signal<Index>,
}

struct Usage {
    shortages: BTreeSet<Shortage>,
    /// The latest decision from `policy`.
    disk_state: DiskState,
    /// The quota was hit, and this member still has to raise its alarm.
    is_alarm_due: bool,
    /// The size of the live data after the last applied entry.
    live_bytes: u64,
    /// The key memory usage when it last triggered `alarm_outdated`.
    key_memory_bytes: usize,
    /// The size of the next WAL segment.
    next_segment_bytes: u64,
}

impl Usage {
    fn is_disk_full(&self) -> bool {
        self.shortages.iter().any(|shortage| *shortage != Shortage::SecondCopy)
    }
}

impl Space {
    pub(crate) fn new(
        options: SpaceOptions,
        log: Volume,
        data: Option<Volume>,
        next_segment_bytes: u64,
    ) -> Space {
        let usage = Usage {
            shortages: BTreeSet::new(),
            disk_state: DiskState::HasSpace,
            is_alarm_due: false,
            live_bytes: 0,
            key_memory_bytes: 0,
            next_segment_bytes,
        };
        Space {
            options,
            log,
            data,
            usage: Mutex::new(usage),
            shortages_changed: Notify::new(),
            alarm_outdated: Notify::new(),
            log_released: Signal::new(0),
        }
    }

    pub(crate) fn quota(&self) -> Quota {
        Quota::new(self.options.quota_bytes)
    }

    /// Records whether a shortage exists.
    pub(crate) fn set(&self, shortage: Shortage, exists: bool) {
        let shortages = &mut self.lock().shortages;
        let has_changed =
            if exists { shortages.insert(shortage) } else { shortages.remove(&shortage) };
        if has_changed {
            self.shortages_changed.notify_one();
        }
    }

    pub(crate) fn has(&self, shortage: Shortage) -> bool {
        self.lock().shortages.contains(&shortage)
    }

    /// Whether there is any shortage.
    pub(crate) fn lacks_space(&self) -> bool {
        !self.lock().shortages.is_empty()
    }

    /// Whether space is short even for ordinary writes.
    pub fn is_disk_full(&self) -> bool {
        self.lock().is_disk_full()
    }

    /// Rejects a request of `cost_bytes` if it exceeds the quota, or if the disk is full and the
    /// cluster has no quorum without this member. A full disk alone is not a reason to reject it,
    /// because the other members can store the request.
    pub(crate) fn admit(&self, live_bytes: u64, cost_bytes: u64) -> Result<()> {
        if cost_bytes == 0 {
            return Ok(());
        }

        let mut usage = self.lock();
        if usage.is_disk_full() && usage.disk_state == DiskState::Needed {
            return Err(Error::NoSpace);
        }
        if !self.quota().admits(live_bytes, cost_bytes) {
            usage.is_alarm_due = true;
            self.alarm_outdated.notify_one();
            return Err(Error::NoSpace);
        }
        Ok(())
    }

    /// Whether this member accepts more entries from its peers, given the memory that its log uses.
    /// Only a checkpoint frees that memory, so there is a limit while none can be written.
    pub(crate) fn admits_entries(&self, log_memory_bytes: u64) -> bool {
        if log_memory_bytes < self.log_memory_bytes_max() {
            return true;
        }
        let blockers = [Shortage::LogWrite, Shortage::Checkpoint, Shortage::SecondCopy];
        !blockers.into_iter().any(|shortage| self.has(shortage))
    }

    /// Records the live data size after applying entries, and whether this member's alarm is
    /// raised. An alarm is triggered when the data grows beyond the quota, but not when it merely
    /// remains there, so that an operator can disarm the alarm.
    pub(crate) fn applied(&self, live_bytes: u64, is_raised: bool) {
        let quota = self.quota();
        let mut usage = self.lock();
        let has_outgrown = quota.is_exceeded(live_bytes) && !quota.is_exceeded(usage.live_bytes);
        usage.live_bytes = live_bytes;
        usage.is_alarm_due |= has_outgrown;

        if has_outgrown || (is_raised && quota.may_disarm(live_bytes)) {
            self.alarm_outdated.notify_one();
        }
    }

    /// Records key memory usage after applying entries. It can grow by 100 MB per second, so the
    /// alarm task must not wait for its timer.
    pub(crate) fn set_key_memory(&self, bytes: usize) {
        let mut usage = self.lock();
        if bytes.abs_diff(usage.key_memory_bytes) >= KEY_MEMORY_STEP_BYTES.get() {
            usage.key_memory_bytes = bytes;
            self.alarm_outdated.notify_one();
        }
    }

    /// How to change this member's alarm, given whether it is raised and the size of the live data.
    pub(crate) fn alarm_action(&self, live_bytes: u64, is_raised: bool) -> Option<AlarmAction> {
        let is_below_quota = self.quota().may_disarm(live_bytes);
        let mut usage = self.lock();
        if is_raised || is_below_quota {
            usage.is_alarm_due = false;
        }

        if is_raised {
            is_below_quota.then_some(AlarmAction::Deactivate)
        } else {
            usage.is_alarm_due.then_some(AlarmAction::Activate)
        }
    }

    /// Records that the change from `alarm_action` was applied.
    pub(crate) fn alarm_changed(&self) {
        self.lock().is_alarm_due = false;
    }

    /// Records a successful WAL write and the size of the next segment.
    pub(crate) fn record_log_write(&self, next_segment_bytes: u64) {
        self.lock().next_segment_bytes = next_segment_bytes;
        self.set(Shortage::LogWrite, false);
    }

    /// Records that a WAL write hit a full disk. Returns true if the reserve was released and the
    /// write can be retried.
    pub(crate) async fn free_reserve_for_log(&self) -> bool {
        let _permit = self.log.lock_reserve().await;
        self.set(Shortage::LogVolume, true);
        self.set(Shortage::LogWrite, true);
        self.log.release_reserve().await
    }

    /// The bytes that `lend_reserve` would free.
    pub(crate) async fn lendable_bytes(&self) -> u64 {
        let _permit = self.checkpoint_volume().lock_reserve().await;
        self.checkpoint_volume().reserved_bytes().await
    }

    /// Releases the reserve until `return_reserve`, for a checkpoint that will free space. Returns
    /// false if there is no reserve.
    pub(crate) async fn lend_reserve(&self) -> bool {
        let _permit = self.checkpoint_volume().lock_reserve().await;
        self.set(Shortage::ReserveLent, true);
        self.checkpoint_volume().release_reserve().await
    }

    /// Records that no checkpoint uses the disk reserve anymore, so `check_volumes` may restore it.
    pub(crate) fn return_reserve(&self) {
        self.set(Shortage::ReserveLent, false);
    }

    /// Checks the free space, and restores each reserve that fits and is not being used.
    pub(crate) async fn check_volumes(&self) {
        let permit = self.log.lock_reserve().await;
        let is_log_reserve_lent = self.has(Shortage::ReserveLent) && self.data.is_none();
        if !is_log_reserve_lent && !self.has(Shortage::LogWrite) {
            self.measure_volume(&self.log, Shortage::LogVolume).await;
        }
        drop(permit);

        let Some(data) = &self.data else { return };
        let _permit = data.lock_reserve().await;
        if !self.has(Shortage::ReserveLent) {
            self.measure_volume(data, Shortage::DataVolume).await;
        }
    }

    /// Checks that a volume has room for its reserve and one more segment, which is also about the
    /// size of a checkpoint. To prevent flapping, a full volume needs room for two segments before
    /// it recovers.
    async fn measure_volume(&self, volume: &Volume, shortage: Shortage) {
        let segments = if self.has(shortage) { 2 } else { 1 };
        let segment_bytes = self.lock().next_segment_bytes.min(self.options.segment_bytes);

        match volume.allocate_reserve(self.wanted_reserve_bytes(), segments * segment_bytes).await {
            Ok(has_space) => self.set(shortage, !has_space),
            Err(error) => {
                let dir = volume.dir.display();
                tracing::warn!(%error, %dir, "failed to check free space or create the reserve");
            }
        }
    }

    /// The current target size of the reserve. A small store needs only a small reserve, so it
    /// grows in proportion to the WAL segment size or with the live data, whichever gives more.
    fn wanted_reserve_bytes(&self) -> u64 {
        let SpaceOptions { reserve_bytes, reserve_bytes_min, segment_bytes, .. } = self.options;
        let usage = self.lock();
        // WAL segments start small. This is the factor by which they have yet to grow.
        let growth_left = (segment_bytes / usage.next_segment_bytes.max(1)).max(1);
        let for_log = reserve_bytes / growth_left;
        let for_data = usage.live_bytes.min(reserve_bytes);
        for_log.max(for_data).max(reserve_bytes_min)
    }

    /// The limit on the memory of log entries while no checkpoint can be written.
    fn log_memory_bytes_max(&self) -> u64 {
        let CheckpointOptions { keep_bytes, log_bytes, .. } = self.options.checkpoints;
        keep_bytes + 2 * log_bytes + BACKLOG_MARGIN_BYTES.get() as u64
    }

    fn checkpoint_volume(&self) -> &Volume {
        self.data.as_ref().unwrap_or(&self.log)
    }

    /// The volume on which an operator should free space.
    fn full_volume(&self) -> &Volume {
        if self.has(Shortage::LogVolume) { &self.log } else { self.checkpoint_volume() }
    }

    fn lock(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_env::{Disk, MemDisk};
    use futures::executor::block_on;
    use std::path::Path;
    use std::sync::Arc;

    const SEGMENT_BYTES: u64 = 100;
    const RESERVE_BYTES: u64 = 100;
    const RESERVE_BYTES_MIN: u64 = 10;

    /// A directory on an in-memory disk that always has free space.
    fn volume(dir: &str) -> Volume {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        block_on(disk.create_dir_all(Path::new(dir))).unwrap();
        Volume::new(&disk, dir.into(), Path::new(dir).join("reserve"))
    }

    fn space_with_quota(quota_bytes: i64) -> Space {
        let options = SpaceOptions {
            quota_bytes,
            segment_bytes: SEGMENT_BYTES,
            reserve_bytes: RESERVE_BYTES,
            reserve_bytes_min: RESERVE_BYTES_MIN,
            checkpoints: CheckpointOptions::default(),
        };
        Space::new(options, volume("/log"), Some(volume("/data")), SEGMENT_BYTES)
    }

    fn space_without_quota() -> Space {
        // As with `--quota-backend-bytes`, a negative quota means no limit.
        space_with_quota(-1)
    }

    #[test]
    fn disk_reserve_scales_with_wal_segment_and_data_size() {
        let space = space_without_quota();
        let reserve_for = |next_segment_bytes, live_bytes| {
            space.record_log_write(next_segment_bytes);
            space.applied(live_bytes, false);
            space.wanted_reserve_bytes()
        };

        // Without data, the reserve grows with the WAL segments. A large batch can exceed a
        // segment.
        assert_eq!(reserve_for(SEGMENT_BYTES / 20, 0), RESERVE_BYTES_MIN);
        assert_eq!(reserve_for(SEGMENT_BYTES / 4, 0), RESERVE_BYTES / 4);
        assert_eq!(reserve_for(SEGMENT_BYTES * 5, 0), RESERVE_BYTES);

        // The reserve also covers the live data, up to its full size.
        assert_eq!(reserve_for(SEGMENT_BYTES / 4, 60), 60);
        assert_eq!(reserve_for(SEGMENT_BYTES / 4, 1000), RESERVE_BYTES);
    }

    #[test]
    fn alarm_is_due_when_a_write_is_rejected() {
        let space = space_with_quota(1000);
        let live_bytes = 700;

        assert_eq!(space.admit(live_bytes, 299), Ok(()));
        assert!(!space.lock().is_alarm_due);

        assert_eq!(space.admit(live_bytes, 300), Err(Error::NoSpace));
        assert!(space.lock().is_alarm_due);
    }

    #[test]
    fn request_that_needs_no_space_is_admitted_above_the_quota() {
        let space = space_with_quota(1000);
        let live_bytes = 5000;
        assert_eq!(space.admit(live_bytes, 0), Ok(()));
    }

    #[test]
    fn alarm_is_due_only_when_the_data_first_reaches_the_quota() {
        let space = space_with_quota(1000);
        let is_raised = false;

        space.applied(1000, is_raised);
        assert!(space.lock().is_alarm_due);

        // The alarm was raised, and an operator disarmed it while the data is still above the
        // quota.
        space.lock().is_alarm_due = false;
        space.applied(1001, is_raised);
        assert!(!space.lock().is_alarm_due);
    }

    #[test]
    fn full_disk_rejects_writes_only_if_needed_and_raises_no_alarm() {
        let space = space_without_quota();
        space.set(Shortage::Checkpoint, true);
        let admit_write = || space.admit(0, 1);
        let alarm_action = |is_raised| space.alarm_action(0, is_raised);

        // The other members may be able to store the write.
        for state in [DiskState::Deciding, DiskState::Draining] {
            space.lock().disk_state = state;
            assert_eq!(admit_write(), Ok(()));
            assert_eq!(alarm_action(false), None);
            assert_eq!(alarm_action(true), Some(AlarmAction::Deactivate));
        }

        // The cluster has no quorum without this member.
        space.lock().disk_state = DiskState::Needed;
        assert_eq!(admit_write(), Err(Error::NoSpace));
        assert_eq!(alarm_action(false), None);
    }

    #[test]
    fn log_memory_is_bounded_while_checkpoints_fail() {
        // The limit that results from the default checkpoint options.
        const LIMIT_BYTES: u64 = 176 << 20;
        let space = space_without_quota();
        assert!(space.admits_entries(LIMIT_BYTES));

        space.set(Shortage::Checkpoint, true);
        space.lock().disk_state = DiskState::Needed;
        assert!(!space.admits_entries(LIMIT_BYTES));
        assert!(space.admits_entries(LIMIT_BYTES - 1));
    }

    #[test]
    fn disk_reserve_is_not_restored_while_a_checkpoint_uses_it() {
        let space = space_without_quota();
        block_on(space.check_volumes());

        assert!(block_on(space.lend_reserve()));
        block_on(space.check_volumes());
        assert_eq!(block_on(space.lendable_bytes()), 0);

        space.return_reserve();
        block_on(space.check_volumes());
        assert_eq!(block_on(space.lendable_bytes()), RESERVE_BYTES);
    }

    #[test]
    fn disk_stays_full_until_the_reserve_is_restored() {
        // The first check creates the reserve.
        let space = space_without_quota();
        block_on(space.check_volumes());

        // A WAL write hits a full disk and releases the reserve, which is possible only once.
        assert!(block_on(space.free_reserve_for_log()));
        assert!(!block_on(space.free_reserve_for_log()));

        // The reserve is not restored while that write still needs the space.
        block_on(space.check_volumes());
        assert!(space.is_disk_full());

        // The write succeeds.
        space.record_log_write(SEGMENT_BYTES);
        block_on(space.check_volumes());
        assert!(!space.is_disk_full());
        assert_eq!(block_on(space.log.reserved_bytes()), RESERVE_BYTES);
    }
}
