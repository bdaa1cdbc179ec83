//! Checkpoints: writes the records since the last checkpoint to disk, releases the log that they
//! cover, evicts values from memory, and rewrites data files that hold mostly dead records.
//!
//! A checkpoint is a set of data files, which hold records in revision order, and a manifest. The
//! records since the last checkpoint become a new data file. The manifest names all data files and
//! holds the rest of the state. So the cost depends on what changed, not on the size of the
//! database.
//!
//! One task owns the directory of data files, so that checkpoints, rewrites and installs of a
//! leader's snapshot never run at the same time.

use super::reclaiming::Reclaiming;
use crate::data_files::hint_file;
use crate::data_files::load::positions;
use crate::data_files::table::{DataFileTable, to_revision};
use crate::integrity::quarantine::Quarantine;
use crate::member::{
    Backlog, Checkpointing, Event, Lifecycle, RaftStatus, Records, Removal, Settings, State,
    WriteGuard, Writer,
};
use crate::metrics::Metrics;
use crate::space::Space;
use crate::transport::streams::Peers;
use detcd_env::Threshold;
use detcd_env::recorder::Recorder;
use detcd_env::{BURST, Clock, Disk, Mono, Pace, recorder, yield_now};
use detcd_raft::Index;
use detcd_state::apply::Image;
use detcd_state::apply::operations::COMPRESSED_CHECKPOINTS;
use detcd_state::mvcc::{Location, Record, Revision, Store, Value};
use detcd_storage::checkpoint::{NextNumbers, clean_up, next_rewrite};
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
use std::time::Duration;
use tokio::sync::mpsc;

/// Records read from the store in one step, while the state is locked.
const CHUNK_RECORDS: Threshold = Threshold::new("checkpointer/chunk-records", 256, 1);
/// Records that are only looked at in one step.
const LOOK_RECORDS: Threshold = Threshold::new("checkpointer/look-records", 4096, 1);
/// The write rate is high if `CheckpointOptions::log_bytes` are written within this time. Eviction
/// and rewriting must then keep up, and the writers wait for the disk anyway.
const SOON: Duration = Duration::from_secs(4);
/// After this many rewrites, a checkpoint that is due comes first. A compaction can leave hundreds
/// of data files to rewrite, and no value leaves memory without a checkpoint.
pub(super) const REWRITES_IN_A_ROW: Threshold =
    Threshold::new("checkpointer/rewrites-in-a-row", 8, 1);
/// A rewrite reads only the live values if they are less than `1 / SPARSE` of the data file.
const SPARSE: u64 = 8;
/// How long background work runs between two pauses when the write rate is high.
pub(super) const BUSY_BURST: Duration = Duration::from_millis(2);

/// With few writes, a checkpoint is due this long after the last one.
const AGE_MAX: Duration = Duration::from_secs(30);

/// The result of writing the records since the last checkpoint.
enum Written {
    DataFile(u64),
    /// There were no records.
    Nothing,
    /// A record in memory has changed since it was written there.
    Corruption,
}

/// What checkpoints, repairs and installs read and report to.
pub(crate) struct CheckpointHandles {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) recorder: Arc<dyn Recorder>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) state: Arc<State>,
    pub(crate) records: Writer<Records>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) quarantine: Arc<Quarantine>,
    pub(crate) inbox: mpsc::Sender<Event>,
    pub(crate) space: Arc<Space>,
    pub(crate) removal: Arc<Removal>,
    pub(crate) checkpoints: Arc<Checkpointing>,
    pub(crate) files: Arc<DataFileTable>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) set_aside: SetAside,
}

/// Takes checkpoints, and owns the directory of data files.
pub(crate) struct Checkpointer {
    pub(super) handles: Arc<CheckpointHandles>,
    pub(super) dir: PathBuf,
    pub(super) next: NextNumbers,
    /// The newest checkpoint: its last entry, and the revision up to which the data files hold the
    /// records.
    pub(super) index: Index,
    pub(super) revision: i64,
    /// Data files were rewritten since the newest manifest, which does not name the new ones yet.
    pub(super) rewritten: bool,
    /// Up to this revision, all values that data files hold are evicted from memory. It may be too
    /// low.
    pub(super) evicted: Revision,
    /// The time and the applied bytes when the last checkpoint was started. At first, when this
    /// `Checkpointer` was created.
    pub(super) begun: (Mono, u64),
    /// How long background work runs between two pauses.
    pub(super) burst: Duration,
    /// The revision of the compaction that rewrites are waiting for.
    awaited: Option<i64>,
    /// The last entry of the snapshot that was installed last. The log may not be reset to it yet.
    pub(super) installed: Option<Index>,
    /// When a snapshot or a repaired file last found no space, unless one has fitted since.
    pub(super) copy_refused_at: Option<Mono>,
    pub(super) reclaiming: Reclaiming,
}

impl Checkpointer {
    pub(crate) fn new(handles: Arc<CheckpointHandles>, next: NextNumbers) -> Checkpointer {
        let (index, revision) = {
            let (state, newest) = (handles.state.read(), handles.checkpoints.newest());
            (newest, if newest == 0 { 0 } else { state.store.revision() })
        };
        let (dir, evicted) = (handles.checkpoints.checkpoint_dir.clone(), Revision::default());
        let (begun, burst) = ((handles.clock.now(), 0), BURST);
        Checkpointer {
            handles,
            dir,
            next,
            index,
            revision,
            rewritten: false,
            evicted,
            begun,
            burst,
            awaited: None,
            installed: None,
            copy_refused_at: None,
            reclaiming: Reclaiming::new(),
        }
    }

    /// Whether to take a checkpoint now. A state that is known to be corrupt gets none.
    pub(crate) fn is_due(&self) -> bool {
        !self.handles.lifecycle.is_quarantined() && self.handles.checkpoints.is_due()
    }

    /// Whether entries have waited long for a checkpoint. In a quiet store, one damaged entry of
    /// the log would otherwise put all later ones in doubt, for months.
    pub(super) fn is_outdated(&self) -> bool {
        self.handles.status.view().applied > self.index
            && self.handles.clock.now() - self.begun.0 >= AGE_MAX
            && !self.handles.space.is_disk_full()
    }

    /// Takes a checkpoint, and a second one if data files were rewritten after it.
    pub(crate) async fn checkpoint(&mut self) -> Result<(), StorageError> {
        let is_frequent = self.handles.clock.now() - self.begun.0 < SOON;
        self.choose_burst();
        self.take().await?;
        let evicted = self.evict().await;
        self.is_whole(evicted)?;
        if is_frequent && self.awaits_removal() {
            return Ok(());
        }
        for done in 0.. {
            let Some(range) = self.next_rewrite() else { break };
            let backlog = self.handles.checkpoints.backlog(self.handles.settings.limits.memory());
            // Writes wait for a checkpoint that is late.
            let in_a_row = if backlog == Backlog::Normal { REWRITES_IN_A_ROW.get() } else { 1 };
            if done >= in_a_row && self.is_due() {
                return Ok(());
            }
            let rewritten = self.rewrite(range).await;
            if !self.is_rewritten(rewritten)? {
                break;
            }
        }
        if !self.rewritten
            && let Some(position) = self.next_to_compress()
        {
            let rewritten = self.rewrite(position..position + 1).await;
            self.is_rewritten(rewritten)?;
        }
        if self.rewritten {
            self.take().await?;
        }
        Ok(())
    }

    /// Like `is_whole`. A rewrite that lacks space is left to `reclaim`.
    pub(super) fn is_rewritten(
        &self,
        done: Result<(), StorageError>,
    ) -> Result<bool, StorageError> {
        match done {
            Err(StorageError::NoSpace { .. }) => Ok(false),
            done => self.is_whole(done),
        }
    }

    /// Adapts background work to the write rate since the last checkpoint.
    fn choose_burst(&mut self) {
        let (now, bytes) = (self.handles.clock.now(), self.handles.checkpoints.applied_bytes());
        let (then, bytes_then) = std::mem::replace(&mut self.begun, (now, bytes));
        let share = (bytes - bytes_then) as f64 / self.handles.checkpoints.options.log_bytes as f64;
        self.burst = if share > (now - then).div_duration_f64(SOON) { BUSY_BURST } else { BURST };
    }

    /// Whether rewrites should wait until the compacted records are removed. Otherwise they copy
    /// records that are about to die. They never wait beyond the next compaction.
    fn awaits_removal(&mut self) -> bool {
        let compacted = self.handles.state.read().store.compact_revision();
        if self.handles.removal.is_done(compacted) {
            self.awaited = None;
            return false;
        }
        let is_urgent = self.burst != BURST || self.handles.space.is_disk_full();
        *self.awaited.get_or_insert(compacted) == compacted && !is_urgent
    }

    /// The next data files to rewrite. A corrupt data file must be repaired first.
    pub(super) fn next_rewrite(&self) -> Option<Range<usize>> {
        let metas = self.handles.files.metas();
        let is_corrupt = |meta: &DataFileMeta| self.handles.files.corruption.is_corrupt(meta.id);
        next_rewrite(&metas).filter(|range| !metas[range.clone()].iter().any(is_corrupt))
    }

    /// The oldest data file that was written before this cluster could compress, or was restored
    /// from a backup. Only one is rewritten after each checkpoint, because it may be long.
    fn next_to_compress(&self) -> Option<usize> {
        let (files, format) = (&self.handles.files, self.format());
        let is_older =
            |meta: &DataFileMeta| files.get(meta.id).is_some_and(|file| file.format() != format);
        let is_next = |meta: &DataFileMeta| is_older(meta) && !files.corruption.is_corrupt(meta.id);
        files.metas().iter().position(is_next).filter(|_| format == Format::Compressed)
    }

    /// How data files are written. Other members may ask for them, so all must be able to read
    /// them.
    pub(super) fn format(&self) -> Format {
        match self.handles.state.read().members.feature_version() >= COMPRESSED_CHECKPOINTS {
            true => Format::Compressed,
            false => Format::Plain,
        }
    }

    pub(super) async fn take(&mut self) -> Result<(), StorageError> {
        let started = self.handles.clock.now();
        let (image, state_hash, pin, bytes) = {
            let state = self.handles.state.between_entries().await;
            let bytes = self.handles.checkpoints.applied_bytes();
            if let Some(own) =
                state.members.iter().position(|m| m.id == self.handles.settings.member_id)
            {
                self.handles.checkpoints.set_turn(own, state.members.iter().count());
            }
            (state.image(), state.state_hash(), self.handles.removal.pin(), bytes)
        };
        let (index, newest) = (image.applied.index, self.index);
        // The log before the newest checkpoint may be deleted.
        assert!(index >= newest, "a checkpoint at {index} would follow one at {newest}");
        if image.revision > self.revision {
            match self.write_file(&image).await? {
                Written::DataFile(file) => self.handles.files.append(file),
                Written::Nothing => {}
                Written::Corruption => {
                    drop(pin);
                    // The unfinished file has a temporary name and does no harm. All records are
                    // checked before anything else, because a checkpoint of a corrupt state is
                    // useless.
                    self.handles.quarantine.recheck_once().await;
                    return Ok(());
                }
            }
        }
        // This is set even if storing the manifest fails: the next manifest names the new data
        // file.
        self.revision = image.revision;
        self.handles.files.checkpointed();
        drop(pin);
        let manifest = Manifest { files: self.handles.files.metas(), ..self.manifest(&image) };
        self.store(&manifest).await?;
        let took = self.handles.clock.now() - started;
        let revision = manifest.revision;
        self.handles.metrics.snap_save_total_duration_seconds.observe(took.as_secs_f64());
        tracing::debug!(index, revision, ?took, "took a checkpoint");
        let files = manifest.files.len();
        let event = recorder::Event::Checkpointed { index, revision, state_hash, files, took };
        self.handles.recorder.record(&event);
        self.stored(&manifest, bytes).await
    }

    pub(super) fn disk(&self) -> Arc<dyn Disk> {
        self.handles.disk.clone()
    }

    fn writer(&self, id: u64, format: Format) -> Result<DataFileWriter, StorageError> {
        let mut writer = DataFileWriter::new(self.disk(), &self.dir, id, format)?;
        writer.compresses_in_pool = true;
        Ok(writer)
    }

    /// The pace for background work, which no client waits for.
    fn pace(&self) -> Pace {
        Pace::with_bursts(self.handles.clock.clone(), self.burst)
    }

    /// Makes a manifest durable.
    pub(super) async fn store(&self, manifest: &Manifest) -> Result<(), StorageError> {
        let begun = self.handles.clock.now();
        manifest.store(&*self.disk(), &self.dir).await?;
        let took = (self.handles.clock.now() - begun).as_secs_f64();
        self.handles.metrics.backend_commit_duration_seconds.observe(took);
        self.handles.metrics.snap_fsync_duration_seconds.observe(took);
        Ok(())
    }

    pub(super) fn next_file(&mut self) -> u64 {
        self.next.file += 1;
        self.next.file - 1
    }

    /// The next manifest for this image. Its list of data files is still empty.
    pub(super) fn manifest(&mut self, image: &Image) -> Manifest {
        self.next.manifest += 1;
        Manifest {
            sequence: self.next.manifest - 1,
            cluster_id: self.handles.settings.cluster_id,
            member_id: self.handles.settings.member_id,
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
        assert!(self.handles.removal.pins() > 0, "revision {} is not pinned", image.revision);
        let mut next = Some(Revision::new(self.revision + 1, 0));
        let (id, format) = (self.next_file(), self.format());

        let (mut writer, mut pace) = (self.writer(id, format)?, self.pace());
        let mut dropped_tombstones =
            self.handles.files.dropped_tombstones(image.revision).into_iter().peekable();
        while let Some(from) = next {
            let Some(step) = self.records(from, image) else { return Ok(Written::Corruption) };
            let records;
            (records, next) = step;
            for record in records {
                while let Some((revision, key)) =
                    dropped_tombstones.next_if(|(r, _)| *r < record.revision)
                {
                    writer.push(&tombstone(revision, key)).await?;
                }
                let value = value_of(&record);
                writer.push(&to_stored(record, value)).await?;
            }
            if self.has_time(image) { pace.rest().await } else { yield_now().await }
        }
        for (revision, key) in dropped_tombstones {
            writer.push(&tombstone(revision, key)).await?;
        }
        let begun = self.handles.clock.now();
        if writer.finish().await?.is_none() {
            return Ok(Written::Nothing);
        }
        let took = (self.handles.clock.now() - begun).as_secs_f64();
        self.handles.metrics.snap_db_fsync_duration_seconds.observe(took);
        let file = DataFile::open(&*self.disk(), &self.dir, id).await;
        self.handles.files.open(file.map_err(StorageError::of_new_file)?);
        Ok(Written::DataFile(id))
    }

    /// Whether the checkpoint of this image may pause for clients. It should end before the next
    /// member's turn, and before many new values have gathered in memory.
    fn has_time(&self, image: &Image) -> bool {
        let since = self.handles.status.view().applied.saturating_sub(image.applied.index);
        self.burst == BURST && since < self.handles.checkpoints.options.entries / 4
    }

    /// Some records of the image, from a revision on, and the revision at which to continue. They
    /// include tombstones that a compaction has removed, as long as an older data file may hold the
    /// deleted key. Returns `None` if one of the records has changed in memory since it was written
    /// there.
    fn records(&self, from: Revision, image: &Image) -> Option<(Vec<Record>, Option<Revision>)> {
        let state = self.handles.state.read();
        let (up_to, compacted) = (image.revision, image.compact_revision);
        let (records, next) = if self.handles.files.metas().is_empty() {
            state.store.records_at(from, up_to, compacted, CHUNK_RECORDS.get())
        } else {
            state.store.records_behind(from, up_to, compacted, CHUNK_RECORDS.get())
        };
        let last = records.last().map_or(from, |record| record.revision);
        state.store.is_intact(from, last).then_some((records, next))
    }

    /// Notes that a manifest is durable, and deletes the files that it replaces. `bytes` is the
    /// value of `applied_bytes` when its image was taken.
    pub(super) async fn stored(
        &mut self,
        manifest: &Manifest,
        bytes: u64,
    ) -> Result<(), StorageError> {
        (self.index, self.revision) = (manifest.applied_index, manifest.revision);
        self.handles.checkpoints.taken(self.index, bytes);
        self.handles.files.corruption.manifest_written();
        self.handles.files.close_others();
        self.rewritten = false;
        let cleaned = clean_up(&*self.disk(), &self.dir, &self.in_use()).await?;
        self.reclaiming.cleaned(&cleaned, self.handles.peers.transfers.count() > 0);
        let is_intact = cleaned.manifests.contains(&manifest.sequence);
        self.handles.checkpoints.manifests.set(cleaned.manifests);
        let (index, releasable) = (self.index, cleaned.releasable);
        // If there is no receiver, the server is stopping.
        let _stopping = self.handles.inbox.send(Event::Checkpointed { index, releasable }).await;
        if !is_intact {
            self.handles.files.corruption.report_manifest();
            let path = self.dir.join(manifest::file_name(manifest.sequence));
            return Err(StorageError::CorruptOnWrite { path });
        }
        Ok(())
    }

    /// The data files that must stay, whatever the manifests on the disk say.
    pub(super) fn in_use(&self) -> BTreeSet<u64> {
        &self.handles.files.ids() | &self.handles.peers.transfers.files()
    }

    /// Evicts the oldest values from memory until the rest fits the budget.
    pub(super) async fn evict(&mut self) -> Result<(), StorageError> {
        let budget = self.handles.checkpoints.options.resident_bytes;
        while self.handles.state.read().store.resident_bytes() > budget {
            // Data files without a value in memory are not read. After a start, that may be all.
            let Some(from) = self.first_resident().await else { break };
            let metas = self.handles.files.metas();
            let position = metas.partition_point(|meta| to_revision(meta.last) < from);
            let Some(meta) = metas.get(position) else { break };
            self.evicted = to_revision(meta.last);
            let mut last = from;
            let evict = |records: &mut WriteGuard<Records>, revision, location| {
                if records.store.resident_bytes() <= budget {
                    return ControlFlow::Break(());
                }
                records.relocate(revision, location);
                last = revision;
                ControlFlow::Continue(())
            };
            if self.move_values(meta.id, from, evict).await?.is_break() {
                self.evicted = last;
            }
        }
        Ok(())
    }

    /// The revision of the oldest value in memory.
    async fn first_resident(&self) -> Option<Revision> {
        let (mut next, mut pace) = (Some(self.evicted), self.pace());
        while let Some(from) = next {
            let first;
            (first, next) = self.handles.state.read().store.find_resident(from, LOOK_RECORDS.get());
            if first.is_some() {
                return first;
            }
            pace.rest().await;
        }
        None
    }

    /// Merges neighbouring data files into one, and leaves out dead records.
    pub(super) async fn rewrite(&mut self, range: Range<usize>) -> Result<(), StorageError> {
        let metas: Vec<DataFileMeta> = self.handles.files.metas()[range.clone()].to_vec();
        let open =
            |meta: &DataFileMeta| self.handles.files.get(meta.id).expect("it is of the state");
        let old: Vec<Arc<DataFile>> = metas.iter().map(open).collect();
        let old: Vec<&DataFile> = old.iter().map(|file| &**file).collect();
        self.check_space(metas.iter().map(|meta| meta.live_bytes).sum())?;
        let (id, format) = (self.next_file(), self.format());
        let handles = self.handles.clone();
        let dropped = handles.files.droppable(range.clone());
        let filter = Filter::new(&handles.state.read().store, range.start == 0);
        let keep = |record: &stored::Record| filter.keeps(&handles.state.read().store, record);
        let hints = match metas[..] {
            [only] if only.live_bytes < only.bytes / SPARSE => {
                hint_file::open(&*self.disk(), &self.dir, old[0]).await
            }
            _ => None,
        };
        let (writer, mut pace) = (self.writer(id, format)?, self.pace());
        let written = match hints {
            Some(hints) => hint_file::rewrite(writer, (old[0], &hints), keep, &mut pace).await?,
            None => rewrite(writer, &old, keep, &mut pace).await?,
        };
        if written.is_some() {
            self.handles.files.open(DataFile::open(&*self.disk(), &self.dir, id).await?);
            self.moved(id).await?;
        }
        self.handles.files.replace(range, written.map(|meta| meta.id), dropped);
        self.rewritten = true;
        let bytes = metas.iter().map(|meta| meta.bytes).sum();
        let kept = written.map_or(0, |meta| meta.bytes);
        let event = recorder::Event::Rewritten { files: metas.len(), bytes, kept };
        self.handles.recorder.record(&event);
        Ok(())
    }

    /// Tells the store that the values which are not in memory are now in this data file. If the
    /// data file can't be read to its end, only some values have moved, and the data file is kept
    /// open for them.
    pub(super) async fn moved(&self, id: u64) -> Result<(), StorageError> {
        let moved = |records: &mut WriteGuard<Records>, revision, location| {
            records.moved(revision, location);
            ControlFlow::Continue(())
        };
        let done = self.move_values(id, Revision::default(), moved).await;
        if done.is_err() {
            self.handles.files.hold(id);
        }
        done.map(|_to_the_end| ())
    }

    /// Reads a data file in steps, from a revision on, and passes the location of each value to
    /// `take` until that returns `Break`. Returns what it returned last.
    async fn move_values(
        &self,
        id: u64,
        from: Revision,
        mut take: impl FnMut(&mut WriteGuard<Records>, Revision, Location) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, StorageError> {
        let file = self.handles.files.get(id).expect("it was just opened");
        let mut parts = pin!(positions(&file, RecordRevision { main: from.main, sub: from.sub }));
        let mut pace = self.pace();
        while let Some(part) = parts.next().await {
            for records in part?.chunks(CHUNK_RECORDS.get()) {
                let taken = {
                    let store = &mut self.handles.records.write();
                    records.iter().try_for_each(|(revision, location)| {
                        location.map_or(ControlFlow::Continue(()), |at| take(store, *revision, at))
                    })
                };
                if taken.is_break() {
                    return Ok(taken);
                }
                pace.rest().await;
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

/// Decides which records a rewrite copies.
struct Filter {
    /// There is no older data file than those that are rewritten.
    is_oldest: bool,
    /// The last complete sweep when the rewrite began.
    swept: i64,
}

impl Filter {
    fn new(store: &Store, is_oldest: bool) -> Filter {
        Filter { is_oldest, swept: store.swept_revision() }
    }

    /// Keeps the records that the store may still read. A tombstone also hides older versions of
    /// its key in older data files, so it can go only if there is no older data file. Nor can one
    /// that the sweep removes meanwhile: the version that it hides may be copied by then.
    fn keeps(&self, store: &Store, record: &stored::Record) -> bool {
        let Filter { is_oldest, swept } = *self;
        let must_hide = record.tombstone && !(is_oldest && record.main < swept);
        must_hide || store.knows(Revision::new(record.main, record.sub))
    }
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
    use detcd_state::mvcc::Restored;

    #[test]
    fn a_rewrite_that_has_copied_a_version_keeps_its_tombstone() {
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
        let mut store = Store::restore(records.iter().cloned(), restored);
        let [version, tombstone] = records.map(|record| to_stored(record, bytes::Bytes::new()));
        store.compact(4).expect("it has this revision");
        let begun = Filter::new(&store, true);
        assert!(begun.keeps(&store, &version));
        while store.compact_step(1) {}
        assert!(begun.keeps(&store, &tombstone), "a start would bring the key back");
        let later = |is_oldest| {
            [&version, &tombstone]
                .map(|record| Filter::new(&store, is_oldest).keeps(&store, record))
        };
        assert_eq!([later(true), later(false)], [[false, false], [false, true]]);
    }
}
