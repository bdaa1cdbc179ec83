//! Checkpoints: writes the records since the last checkpoint to disk, releases the log that they
//! cover, evicts values from memory, and rewrites data files that hold mostly dead records.
//!
//! A checkpoint consists of data files, which hold records in revision order, and a manifest, which
//! lists those files and holds the remaining state. Checkpoints are incremental: each writes only
//! the new records, so its cost scales with write volume rather than database size.
//!
//! A single task owns the data file directory, which serializes checkpoints, rewrites and snapshot
//! installations.

use super::reclaim_policy::ReclaimPolicy;
use crate::consensus::{Event, RaftStatus};
use crate::context::Context;
use crate::data_files::hint_file;
use crate::data_files::load::positions;
use crate::data_files::table::{DataFileTable, to_revision};
use crate::integrity::quarantine::Quarantine;
use crate::lifecycle::Lifecycle;
use crate::pacing::CheckpointSchedule;
use crate::rng::SharedRng;
use crate::space::Space;
use crate::state::{Records, State, SweepProgress, WriteGuard, Writer};
use crate::transport::streams::Peers;
use detcd_env::Threshold;
use detcd_env::{BURST, Disk, MonotonicTime, Pacer, recorder, yield_now};
use detcd_raft::Index;
use detcd_state::apply::Image;
use detcd_state::mvcc::{Export, Location, Recheck, Record, Revision, Scan, Store, Value};
use detcd_storage::checkpoint::{NextNumbers, clean_up};
use detcd_storage::data_file::{DataFile, DataFileMeta, Format};
use detcd_storage::data_file_writer::{DataFileWriter, rewrite};
use detcd_storage::manifest::{self, Manifest};
use detcd_storage::record::RecordRevision;
use detcd_storage::{SetAside, StorageError, record as stored, to_stored};
use futures::StreamExt;
use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::sync::mpsc;

/// The maximum number of records processed per acquisition of the state lock.
const CHUNK_RECORDS: Threshold = Threshold::new("checkpointer/chunk-records", 256, 1);
/// The maximum number of records scanned per acquisition of the state lock when searching for the
/// oldest resident value.
const SCAN_RECORDS_MAX: Threshold = Threshold::new("checkpointer/look-records", 4096, 1);
/// The write rate counts as high if `CheckpointOptions::log_bytes` are written within this time.
/// Eviction and rewrites then pause less often, so that they keep up.
const HIGH_WRITE_RATE_WINDOW: Duration = Duration::from_secs(4);
/// The maximum number of consecutive rewrites before a due checkpoint takes priority. A compaction
/// can leave hundreds of data files to rewrite, and values cannot be evicted from memory until they
/// are checkpointed.
pub(super) const CONSECUTIVE_REWRITES_MAX: Threshold =
    Threshold::new("checkpointer/rewrites-in-a-row", 8, 1);
/// A rewrite reads only the live values if they are less than `1 / SPARSE_DIVISOR` of the data
/// file.
const SPARSE_DIVISOR: u64 = 8;
/// How long background work runs between two pauses when the write rate is high.
pub(super) const BUSY_BURST: Duration = Duration::from_millis(2);

/// The interval between checkpoints when the write rate is low.
const AGE_MAX: Duration = Duration::from_secs(30);
/// Once this many bytes of entries have accumulated since the last checkpoint, the next one is due
/// after `EARLY_AGE` instead of `AGE_MAX`.
const EARLY_BYTES: Threshold = Threshold::new("checkpointer/early-bytes", 6 << 20, 4096);
const EARLY_AGE: Duration = Duration::from_secs(4);

/// The result of writing the records since the last checkpoint.
enum Written {
    DataFile(u64),
    /// There were no records.
    Nothing,
    /// A record in memory does not match its digest.
    Corruption,
}

/// Shared handles used by checkpoints, repairs and snapshot installations.
pub(crate) struct CheckpointHandles {
    pub(crate) context: Arc<Context>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) rng: Arc<SharedRng>,
    pub(crate) state: Arc<State>,
    pub(crate) records: Writer<Records>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) quarantine: Arc<Quarantine>,
    pub(crate) inbox: mpsc::Sender<Event>,
    pub(crate) space: Arc<Space>,
    pub(crate) sweep_progress: Arc<SweepProgress>,
    pub(crate) checkpoints: Arc<CheckpointSchedule>,
    pub(crate) files: Arc<DataFileTable>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) set_aside: SetAside,
}

/// Takes checkpoints, and owns the directory of data files.
///
/// Invariants:
///
/// - A new checkpoint is never behind the newest, in its index or its revision.
/// - A new data file has only the revisions between those of the last checkpoint and its own.
/// - A rewrite adds no record, and stays within the revisions of the files that it replaces.
/// - A value leaves memory only once a data file has it.
pub(crate) struct Checkpointer {
    pub(super) handles: Arc<CheckpointHandles>,
    pub(super) dir: PathBuf,
    pub(super) next: NextNumbers,
    /// The last entry that the newest checkpoint includes.
    pub(super) index: Index,
    /// The data files hold all records up to this revision.
    pub(super) revision: i64,
    /// Whether rewrites have produced data files that the newest manifest does not reference yet.
    pub(super) rewritten: bool,
    /// Where the next eviction begins its search. No value before this revision is in memory.
    pub(super) evicted: Revision,
    /// When the last checkpoint started, or when this `Checkpointer` was created if there has been
    /// none.
    pub(super) last_started_at: MonotonicTime,
    /// The total size of all entries applied as of `last_started_at`.
    applied_bytes_at_start: u64,
    /// How long background work runs between two pauses.
    pub(super) burst: Duration,
    /// The revision of the compaction that rewrites are waiting for.
    awaited_compaction: Option<i64>,
    /// The index of the most recently installed snapshot. The WAL may not have been reset to this
    /// index yet.
    pub(super) installed: Option<Index>,
    /// When a snapshot last failed to fit on disk. Cleared once a later one fits.
    pub(super) snapshot_failed_at: Option<MonotonicTime>,
    /// The applied index at which files were last set aside for a snapshot of unknown lineage.
    pub(super) set_aside_at: AtomicU64,
    /// When a repair last failed to fit on disk. Cleared once nothing is left to repair.
    pub(super) repair_failed_at: Option<MonotonicTime>,
    pub(super) reclaim_policy: ReclaimPolicy,
}

impl Checkpointer {
    pub(crate) fn new(handles: Arc<CheckpointHandles>, next: NextNumbers) -> Checkpointer {
        let state = handles.state.read();
        let index = handles.checkpoints.newest();
        // Without a checkpoint, no data file covers any revision, although an empty store is at 1.
        let revision = if index == 0 { 0 } else { state.store.revision() };
        drop(state);

        Checkpointer {
            dir: handles.checkpoints.checkpoint_dir.clone(),
            last_started_at: handles.context.clock.now(),
            handles,
            next,
            index,
            revision,
            rewritten: false,
            evicted: Revision::default(),
            applied_bytes_at_start: 0,
            burst: BURST,
            awaited_compaction: None,
            installed: None,
            snapshot_failed_at: None,
            set_aside_at: AtomicU64::new(0),
            repair_failed_at: None,
            reclaim_policy: ReclaimPolicy::new(),
        }
    }

    /// Whether a checkpoint is due. A state that is known to be corrupt is never checkpointed.
    pub(crate) fn is_due(&self) -> bool {
        !self.handles.lifecycle.is_quarantined() && self.handles.checkpoints.is_due()
    }

    /// Whether a checkpoint is due by age rather than volume. At low write rates, the log could
    /// otherwise be the only copy of applied entries for months, and one corrupt entry would make
    /// all later ones unusable.
    pub(super) fn is_outdated(&self) -> bool {
        // Until a value is checkpointed, memory holds two copies of it: one in its log entry and
        // one in the store.
        let checkpoints = &self.handles.checkpoints;
        let takes_much_memory = checkpoints.unwritten_bytes() >= EARLY_BYTES.get() as u64;
        let age_max = if takes_much_memory { EARLY_AGE } else { AGE_MAX };

        // Compaction may finish removing records after the last write was checkpointed, leaving
        // data files that still need a rewrite.
        self.handles.context.clock.now() - self.last_started_at >= age_max
            && (self.handles.status.view().applied > self.index || self.next_rewrite().is_some())
            && !self.handles.space.is_disk_full()
    }

    /// Takes a checkpoint, evicts values from memory, and rewrites the data files selected by the
    /// garbage policy.
    pub(crate) async fn checkpoint(&mut self) -> Result<(), StorageError> {
        let is_frequent =
            self.handles.context.clock.now() - self.last_started_at < HIGH_WRITE_RATE_WINDOW;
        self.adapt_pace_to_write_rate();

        self.take().await?;
        self.evict().await?;

        // If checkpoints are frequent, the rewrites can be left to the next one.
        if is_frequent && self.awaits_sweep() {
            return Ok(());
        }

        for rewrites in 0.. {
            let Some(range) = self.next_rewrite() else { break };

            // If client writes are blocked until the next checkpoint, delay that checkpoint by at
            // most one rewrite.
            let memory = self.handles.context.settings.limits.memory();
            let writes_may_wait = self.handles.checkpoints.is_late_for(usize::MAX, 0, memory);
            let rewrites_max = if writes_may_wait { 1 } else { CONSECUTIVE_REWRITES_MAX.get() };
            if rewrites >= rewrites_max && self.is_due() {
                return Ok(());
            }
            // `next_rewrite` could return the same range again, so a failure ends the loop.
            if !self.try_rewrite(range).await? {
                self.merge_small_files().await?;
                break;
            }
        }

        // Rewritten files take effect only once a manifest references them.
        if self.rewritten {
            self.take().await?;
        }
        Ok(())
    }

    /// Rewrites the data files in `range`. Returns `false` if an input file is corrupt or the
    /// output does not fit on disk. Corrupt files are reported for repair, and `reclaim` handles a
    /// lack of space.
    pub(super) async fn try_rewrite(&mut self, range: Range<usize>) -> Result<bool, StorageError> {
        match self.rewrite(range).await {
            Ok(()) => Ok(true),
            Err(StorageError::NoSpace { .. }) => Ok(false),
            Err(error) => {
                self.report_corrupt_file(error)?;
                Ok(false)
            }
        }
    }

    /// Sets `burst`, the time that background work runs between two pauses. It is longer if the
    /// write rate since the last checkpoint was high, so that checkpoints keep up. Also starts the
    /// next measurement of that rate.
    fn adapt_pace_to_write_rate(&mut self) {
        let now = self.handles.context.clock.now();
        let applied_bytes = self.handles.checkpoints.applied_bytes();
        let elapsed = now - self.last_started_at;
        let written_bytes = applied_bytes - self.applied_bytes_at_start;
        self.last_started_at = now;
        self.applied_bytes_at_start = applied_bytes;

        // The rate is high if writing `log_bytes` takes less than the duration
        // `HIGH_WRITE_RATE_WINDOW`.
        let log_bytes = self.handles.checkpoints.options.log_bytes;
        let is_rate_high = written_bytes as f64 / log_bytes as f64
            > elapsed.div_duration_f64(HIGH_WRITE_RATE_WINDOW);
        self.burst = if is_rate_high { BUSY_BURST } else { BURST };
    }

    /// Whether to defer rewrites until compaction has removed its records from memory, to avoid
    /// copying records that are about to become garbage. Rewrites are never deferred past the next
    /// compaction.
    fn awaits_sweep(&mut self) -> bool {
        let compacted = self.handles.state.read().store.compact_revision();
        if self.handles.sweep_progress.is_done(compacted) {
            self.awaited_compaction = None;
            return false;
        }

        // Rewrites can't wait if the write rate is high (`burst` is raised), or the disk is full.
        let is_urgent = self.burst != BURST || self.handles.space.is_disk_full();
        // If a newer compaction has begun since the first deferral, stop waiting.
        let first_awaited = *self.awaited_compaction.get_or_insert(compacted);
        first_awaited == compacted && !is_urgent
    }

    /// The next data files to rewrite. A corrupt data file must be repaired first.
    pub(super) fn next_rewrite(&self) -> Option<Range<usize>> {
        self.handles.files.next_rewrite().filter(|range| self.are_intact(range))
    }

    /// Merges one group of small files. Called when a more urgent rewrite fails, because a large
    /// one may not fit on disk for a long time, while every checkpoint adds a file.
    pub(super) async fn merge_small_files(&mut self) -> Result<(), StorageError> {
        if let Some(range) = self.handles.files.next_merge()
            && self.are_intact(&range)
            && !self.handles.lifecycle.is_quarantined()
            && !self.handles.space.is_disk_full()
        {
            self.try_rewrite(range).await?;
        }
        Ok(())
    }

    fn are_intact(&self, range: &Range<usize>) -> bool {
        let files = &self.handles.files;
        !files.metas()[range.clone()].iter().any(|meta| files.corruption.is_corrupt(meta.id))
    }

    /// Writes a checkpoint: first a data file with the new records, then a manifest. If an
    /// in-memory record is corrupt, the checkpoint is aborted and the member is quarantined.
    pub(super) async fn take(&mut self) -> Result<(), StorageError> {
        let started = self.handles.context.clock.now();

        // The pin keeps a compaction from removing the records of the image until they are written.
        let (image, state_hash, pin, bytes) = {
            let state = self.handles.state.read_between_entries().await;
            let bytes = self.handles.checkpoints.applied_bytes();
            state.debug_assert_invariants();

            // Stagger checkpoints across members by their position in the member list.
            let own_id = self.handles.context.settings.member_id;
            if let Some(position) = state.members.iter().position(|member| member.id == own_id) {
                self.handles.checkpoints.set_stagger(position, state.members.iter().count());
            }
            (state.image(), state.state_hash(), self.handles.sweep_progress.pin(), bytes)
        };

        // Checkpoints must never regress, because log entries before the newest checkpoint may
        // already have been deleted.
        let index = image.applied.index;
        let newest = self.index;
        assert!(index >= newest, "a checkpoint at {index} would follow one at {newest}");
        debug_assert!(
            image.revision >= self.revision,
            "a checkpoint of revision {} would follow one of {}",
            image.revision,
            self.revision
        );

        if image.revision > self.revision {
            match self.write_file(&image).await? {
                Written::DataFile(file) => self.handles.files.append(file),
                Written::Nothing => {}
                Written::Corruption => {
                    drop(pin);

                    // Rechecking all records will detect the corruption and quarantine this member.
                    // The partial data file is harmless because it still has a temporary name.
                    self.handles.quarantine.recheck_once().await;
                    return Ok(());
                }
            }
        }

        // Advance the revision even if writing the manifest fails, because the next manifest will
        // reference the new data file.
        self.revision = image.revision;
        self.handles.files.checkpointed();
        drop(pin);

        let manifest = Manifest { files: self.handles.files.metas(), ..self.manifest(&image) };
        self.store(&manifest).await?;

        let took = self.handles.context.clock.now() - started;
        let revision = manifest.revision;
        self.handles.context.metrics.snap_save_total_duration_seconds.observe(took.as_secs_f64());
        tracing::debug!(index, revision, ?took, "took a checkpoint");
        let files = manifest.files.len();
        let event = recorder::Event::Checkpointed { index, revision, state_hash, files, took };
        self.handles.context.recorder.record(&event);

        self.record_stored_manifest(&manifest, bytes).await
    }

    pub(super) fn disk(&self) -> Arc<dyn Disk> {
        self.handles.disk.clone()
    }

    async fn writer(&self, id: u64) -> Result<DataFileWriter, StorageError> {
        let mut writer =
            DataFileWriter::new(self.disk(), &self.dir, id, Format::Compressed).await?;
        writer.compresses_in_pool = true;
        Ok(writer)
    }

    /// Returns a throttle that pauses background work after every `burst` of running time.
    fn pacer(&self) -> Pacer {
        Pacer::with_bursts(self.handles.context.clock.clone(), self.burst)
    }

    /// Makes a manifest durable.
    pub(super) async fn store(&self, manifest: &Manifest) -> Result<(), StorageError> {
        let started_at = self.handles.context.clock.now();
        manifest.store(&*self.disk(), &self.dir).await?;
        let took = (self.handles.context.clock.now() - started_at).as_secs_f64();
        self.handles.context.metrics.backend_commit_duration_seconds.observe(took);
        self.handles.context.metrics.snap_fsync_duration_seconds.observe(took);
        Ok(())
    }

    /// Allocates the ID of a new data file.
    pub(super) fn next_file(&mut self) -> u64 {
        let random = self.handles.rng.next_id(&*self.handles.context.clock);
        self.next.allocate_file(random as u32)
    }

    /// The next manifest for this image. Its list of data files is still empty.
    pub(super) fn manifest(&mut self, image: &Image) -> Manifest {
        self.next.manifest += 1;
        Manifest {
            sequence: self.next.manifest - 1,
            cluster_id: self.handles.context.settings.cluster_id,
            member_id: self.handles.context.settings.member_id,
            installed: self.installed == Some(image.applied.index),
            applied_index: image.applied.index,
            applied_term: image.applied.term,
            conf_state: image.conf_state.clone(),
            revision: image.revision,
            compact_revision: image.compact_revision,
            next_file: self.next.file,
            files: Vec::new(),
            sections: image.sections.clone(),
        }
    }

    /// Writes the records since the last checkpoint as a data file, and opens it.
    async fn write_file(&mut self, image: &Image) -> Result<Written, StorageError> {
        assert!(
            self.handles.sweep_progress.pins() > 0,
            "revision {} is not pinned",
            image.revision
        );
        let id = self.next_file();
        let mut writer = self.writer(id).await?;
        let mut pacer = self.pacer();

        // A compaction may have removed tombstones from memory whose keys are still in older data
        // files. They are merged with the other records in revision order.
        let mut dropped_tombstones =
            self.handles.files.dropped_tombstones(image.revision).into_iter().peekable();
        let mut export = self.export(image);
        while export.position().is_some() {
            let Some(records) = self.next_intact_chunk(&mut export) else {
                return Ok(Written::Corruption);
            };
            for record in records {
                while let Some((revision, key)) =
                    dropped_tombstones.next_if(|(revision, _)| *revision < record.revision)
                {
                    writer.push(&tombstone(revision, key)).await?;
                }
                let value = value_of(&record);
                writer.push(&to_stored(record, value)).await?;
            }
            if self.may_pause(image) { pacer.pause().await } else { yield_now().await }
        }
        for (revision, key) in dropped_tombstones {
            writer.push(&tombstone(revision, key)).await?;
        }

        let started_at = self.handles.context.clock.now();
        let Some(meta) = writer.finish().await? else { return Ok(Written::Nothing) };
        assert!(
            self.revision < meta.first.main && meta.last.main <= image.revision,
            "{meta:?} is not between the revisions {} and {}",
            self.revision,
            image.revision
        );

        let took = (self.handles.context.clock.now() - started_at).as_secs_f64();
        self.handles.context.metrics.snap_db_fsync_duration_seconds.observe(took);

        let file = DataFile::open(&*self.disk(), &self.dir, id).await;
        self.handles.files.open(file.map_err(StorageError::into_corrupt_on_write)?);
        Ok(Written::DataFile(id))
    }

    /// Whether this checkpoint may be throttled in favor of clients. At high write rates it may
    /// not, because it should finish before the next member starts its own.
    fn may_pause(&self, image: &Image) -> bool {
        let entries_since = self.handles.status.view().applied.saturating_sub(image.applied.index);
        self.burst == BURST && entries_since < self.handles.checkpoints.options.entries / 4
    }

    /// Exports the image's records that the last checkpoint lacks, including compacted tombstones
    /// if an older data file may hold the deleted key.
    fn export(&self, image: &Image) -> Export {
        let from = Revision::new(self.revision + 1, 0);
        let mut export = Export::new(from, image.revision, image.compact_revision);
        if !self.handles.files.metas().is_empty() {
            export.keep_all_tombstones();
        }
        export
    }

    /// The next chunk of an unfinished export, or `None` if a record does not match its digest.
    fn next_intact_chunk(&self, export: &mut Export) -> Option<Vec<Record>> {
        let state = self.handles.state.read();
        let from = export.position().expect("the export is unfinished");
        let records = export.next_chunk(&state.store, CHUNK_RECORDS.get());

        let last = records.last().map_or(from, |record| record.revision);
        Recheck::is_intact(&state.store, from, last).then_some(records)
    }

    /// Records that a manifest is durable, and deletes the files that it supersedes. `bytes` is the
    /// value of `applied_bytes` when the checkpoint's image was captured.
    pub(super) async fn record_stored_manifest(
        &mut self,
        manifest: &Manifest,
        bytes: u64,
    ) -> Result<(), StorageError> {
        self.index = manifest.applied_index;
        self.revision = manifest.revision;
        self.handles.checkpoints.record_checkpoint(self.index, bytes);
        self.handles.files.corruption.manifest_written();
        self.handles.files.close_unneeded();
        self.rewritten = false;

        // The cleanup reads the manifests back, and lists only those that are intact.
        let cleaned = clean_up(&*self.disk(), &self.dir, &self.files_in_use()).await?;
        self.reclaim_policy.record_cleanup(&cleaned, self.handles.peers.transfers.count() > 0);
        let is_intact = cleaned.manifests.contains(&manifest.sequence);
        self.handles.checkpoints.manifests.set(cleaned.manifests);

        // The consensus task now releases the log. If it is gone, the server is stopping.
        let event = Event::Checkpointed { index: self.index, releasable: cleaned.releasable };
        let _stopping = self.handles.inbox.send(event).await;

        if !is_intact {
            self.handles.files.corruption.report_manifest();
            let path = self.dir.join(manifest::file_name(manifest.sequence));
            return Err(StorageError::CorruptOnWrite { path });
        }
        Ok(())
    }

    /// The data files to keep even if no manifest on disk references them.
    pub(super) fn files_in_use(&self) -> BTreeSet<u64> {
        &self.handles.files.ids() | &self.handles.peers.transfers.files()
    }

    /// Evicts the oldest values from memory until the remaining values fit the budget. If a data
    /// file is corrupt, reports it for repair and stops early.
    pub(super) async fn evict(&mut self) -> Result<(), StorageError> {
        self.evict_oldest().await.or_else(|error| self.report_corrupt_file(error))
    }

    /// Does the work of `evict`, but returns corruption as an error.
    async fn evict_oldest(&mut self) -> Result<(), StorageError> {
        let budget = self.handles.checkpoints.options.resident_bytes;
        while self.handles.state.read().store.resident_bytes() > budget {
            // Find the data file with the oldest value in memory. Earlier files need not be read.
            let Some(from) = self.first_resident().await else { break };
            let metas = self.handles.files.metas();
            let position = metas.partition_point(|meta| to_revision(meta.last) < from);
            let Some(meta) = metas.get(position) else { break };

            debug_assert!(meta.last.main <= self.revision, "{meta:?} is not in any checkpoint");

            // Replace that file's resident values with their on-disk locations until memory usage
            // is within the budget.
            self.evicted = to_revision(meta.last);
            let mut last = from;
            let eviction = self.visit_locations(meta.id, from, |records, revision, location| {
                if records.store.resident_bytes() <= budget {
                    return ControlFlow::Break(());
                }
                records.relocate(revision, location);
                last = revision;
                ControlFlow::Continue(())
            });
            if eviction.await?.is_break() {
                // The budget was met partway through the file, so the next eviction resumes there.
                self.evicted = last;
            }
        }
        Ok(())
    }

    /// The revision of the oldest value in memory.
    async fn first_resident(&self) -> Option<Revision> {
        let mut scan = Scan::starting_at(self.evicted);
        let mut pacer = self.pacer();
        while scan.position().is_some() {
            let first =
                scan.find_resident(&self.handles.state.read().store, SCAN_RECORDS_MAX.get());
            if first.is_some() {
                return first;
            }
            pacer.pause().await;
        }
        None
    }

    /// Merges adjacent data files, dropping dead records.
    pub(super) async fn rewrite(&mut self, range: Range<usize>) -> Result<(), StorageError> {
        let metas: Vec<DataFileMeta> = self.handles.files.metas()[range.clone()].to_vec();
        let old: Vec<Arc<DataFile>> = metas
            .iter()
            .map(|meta| self.handles.files.get(meta.id).expect("data file should be open"))
            .collect();
        let old: Vec<&DataFile> = old.iter().map(|file| &**file).collect();
        self.check_space(metas.iter().map(|meta| meta.live_bytes).sum()).await?;

        let id = self.next_file();
        let handles = self.handles.clone();
        let dropped = handles.files.droppable(range.clone());
        let filter =
            Filter { drops_tombstones: dropped.includes_tombstones(), swept: dropped.swept };
        let keep = |record: &stored::Record| filter.keeps(&handles.state.read().store, record);

        // If few values are live, use the hint file to avoid reading the dead ones.
        let hints = match metas[..] {
            [only] if only.live_bytes < only.bytes / SPARSE_DIVISOR => {
                hint_file::open(&*self.disk(), &self.dir, old[0]).await
            }
            _ => None,
        };
        let writer = self.writer(id).await?;
        let mut pacer = self.pacer();
        let written = match hints {
            Some(hints) => hint_file::rewrite(writer, old[0], &hints, keep, &mut pacer).await?,
            None => rewrite(writer, &old, keep, &mut pacer).await?,
        };

        // There is no new file if all records were dead.
        if let Some(new) = written {
            debug_assert!(may_be_subset_of(&new, &metas), "{new:?} has more than {metas:?}");
            self.handles.files.open(DataFile::open(&*self.disk(), &self.dir, id).await?);
            self.relocate_values_to(id).await?;
        }
        self.handles.files.replace(range, written.map(|meta| meta.id), dropped);
        self.rewritten = true;

        let bytes = metas.iter().map(|meta| meta.bytes).sum();
        let kept = written.map_or(0, |meta| meta.bytes);
        let event = recorder::Event::Rewritten { files: metas.len(), bytes, kept };
        self.handles.context.recorder.record(&event);
        Ok(())
    }

    /// Points the store's cold values at this data file. If a read fails partway, the file is kept
    /// open for the values already moved.
    pub(super) async fn relocate_values_to(&self, id: u64) -> Result<(), StorageError> {
        let moving =
            self.visit_locations(id, Revision::default(), |records, revision, location| {
                records.update_cold_location(revision, location);
                ControlFlow::Continue(())
            });
        if let Err(error) = moving.await {
            self.handles.files.hold(id);
            return Err(error);
        }
        Ok(())
    }

    /// Scans a data file in chunks, starting at the given revision, and calls `visit` with each
    /// value's location. Stops early if `visit` returns `Break`, and returns the result of the last
    /// call.
    async fn visit_locations(
        &self,
        id: u64,
        from: Revision,
        mut visit: impl FnMut(&mut WriteGuard<Records>, Revision, Location) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, StorageError> {
        let file = self.handles.files.get(id).expect("file was just opened");
        let mut parts = pin!(positions(&file, RecordRevision { main: from.main, sub: from.sub }));
        let mut pacer = self.pacer();
        while let Some(part) = parts.next().await {
            for records in part?.chunks(CHUNK_RECORDS.get()) {
                // The state is locked for one chunk at a time.
                {
                    let mut store = self.handles.records.write();
                    for &(revision, location) in records {
                        if let Some(location) = location
                            && visit(&mut store, revision, location).is_break()
                        {
                            return Ok(ControlFlow::Break(()));
                        }
                    }
                }
                pacer.pause().await;
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

/// Decides which records a rewrite copies.
struct Filter {
    /// No older data file needs the tombstones that were dead when the rewrite began.
    drops_tombstones: bool,
    /// The revision of the latest compaction that had finished removing records from memory when
    /// the rewrite began.
    swept: i64,
}

impl Filter {
    /// Keeps the records that the store may still read, and the tombstones that are still needed.
    fn keeps(&self, store: &Store, record: &stored::Record) -> bool {
        let Filter { drops_tombstones, swept } = *self;

        // A tombstone must be kept while older versions of its key may remain on disk. Such
        // versions may be in an older data file, or this rewrite may have copied them if compaction
        // had not removed them before it began.
        let may_drop_tombstone = drops_tombstones && record.main < swept;
        if record.tombstone && !may_drop_tombstone {
            return true;
        }
        store.contains_record(Revision::new(record.main, record.sub))
    }
}

/// Whether the metadata of `new` is consistent with it holding a subset of the records in `old`.
fn may_be_subset_of(new: &DataFileMeta, old: &[DataFileMeta]) -> bool {
    old.first().is_some_and(|oldest| oldest.first <= new.first)
        && old.last().is_some_and(|newest| new.last <= newest.last)
        && new.records <= old.iter().map(|meta| meta.records).sum()
}

fn tombstone(revision: Revision, key: bytes::Bytes) -> stored::Record {
    stored::Record {
        main: revision.main,
        sub: revision.sub,
        tombstone: true,
        key,
        create_revision: 0,
        version: 0,
        lease: 0,
        value: bytes::Bytes::new(),
    }
}

/// The value of a record that is not in any checkpoint yet, and so must be in memory.
fn value_of(record: &Record) -> bytes::Bytes {
    match &record.value {
        Value::Resident(value) => value.clone(),
        Value::Cold(position) => panic!("revision {:?} is cold at {position:?}", record.revision),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_state::mvcc::{Restore, Restored};

    #[test]
    fn rewrite_keeps_tombstone_of_a_copied_version() {
        let record = |main, tombstone: bool| Record {
            revision: Revision::new(main, 0),
            tombstone,
            key: "key".into(),
            create_revision: if tombstone { 0 } else { main },
            version: i64::from(!tombstone),
            lease: 0,
            value: Value::Resident(bytes::Bytes::new()),
        };
        let records = [record(2, false), record(3, true)];
        let restored = Restored { revision: 4, compact_revision: -1 };
        let mut store = Restore::from_records(records.iter().cloned(), restored);
        let [version, tombstone] = records.map(|record| to_stored(record, bytes::Bytes::new()));

        // The rewrite begins while a compaction is still removing the two records, so it copies the
        // put. It must then copy the tombstone too.
        store.compact(4).expect("revision 4 should exist");
        let filter = Filter { drops_tombstones: true, swept: store.swept_revision() };
        assert!(filter.keeps(&store, &version));
        while store.compact_step(1) {}
        assert!(filter.keeps(&store, &tombstone), "the key would reappear at startup");

        // A later rewrite drops the put, and also the tombstone unless an older file needs it.
        for drops_tombstones in [true, false] {
            let later = Filter { drops_tombstones, swept: store.swept_revision() };
            assert!(!later.keeps(&store, &version));
            assert_eq!(later.keeps(&store, &tombstone), !drops_tombstones);
        }
    }
}
