//! Repairs corrupt data files: fetches the lost values from other members, and then writes a new
//! data file.
//!
//! Keys, revisions and leases are in memory, so a corrupt block loses only values. A corrupt block
//! is never served. A client that reads one of its values waits. Apply waits too, if an entry
//! depends on the value.
//!
//! A repair has two steps:
//!
//! 1. A task fetches the values from other members into memory. It never waits for other tasks of
//!    this member. Memory holds a digest of each value, and only a value that matches it is
//!    accepted.
//! 2. The owner of the directory writes a new data file, which replaces the corrupt data file and
//!    all older ones. The new data file is the oldest, so it needs no tombstones that memory has
//!    already dropped and that the corrupt block may have held.
//!
//! If apply waits for a value that every other member has compacted, the value is lost. Then this
//! member discards its whole state and takes another member's, as in `lost_state`.

use super::checkpointer::Checkpointer;
use crate::data_files::table::{DataFileTable, to_position};
use crate::integrity::quarantine::Quarantine;
use crate::member::{
    Checkpointing, Lifecycle, RaftStatus, Repairs, Settings, State, StopReason, Watchers, Writer,
};
use crate::metrics::Metrics;
use crate::startup::lost_state::alone;
use crate::transport::streams::Peers;
use bytes::Bytes;
use detcd_env::Threshold;
use detcd_env::recorder::Recorder;
use detcd_env::{Clock, recorder, yield_now};
use detcd_proto::raftpb::{FetchValuesRequest, FetchedValue, RecordRevision};
use detcd_raft::NodeId;
use detcd_state::mvcc::{Record, Revision, Value};
use detcd_storage::data_file::{DataFile, DataFileMeta, Near};
use detcd_storage::data_file_writer::DataFileWriter;
use detcd_storage::{StorageError, data_file, to_stored};
use std::sync::Arc;

/// Records read in one step, while the state is locked.
const CHUNK_RECORDS: Threshold = Threshold::new("repair/chunk-records", 256, 1);
/// The most values in one request.
const ASKED_MAX: Threshold = Threshold::new("repair/asked-max", 1024, 8);
/// The longest pause between two attempts to fetch lost values, in election timeouts.
const PAUSE_MAX_ELECTIONS: u32 = 4;
/// A response ends once its values reach this size.
const RESPONSE_BYTES: Threshold = Threshold::new("repair/response-bytes", 1 << 20, 256);
/// A compaction revision before all records, so that every record in memory is included.
const NOTHING_COMPACTED: i64 = -1;

/// The task that fetches lost values from other members.
pub(crate) struct Repairer {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) recorder: Arc<dyn Recorder>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) state: Arc<State>,
    pub(crate) repairs: Writer<Repairs>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) quarantine: Arc<Quarantine>,
    pub(crate) watchers: Arc<Watchers>,
    pub(crate) checkpoints: Arc<Checkpointing>,
    pub(crate) files: Arc<DataFileTable>,
    pub(crate) peers: Arc<Peers>,
}

impl Repairer {
    /// Fetches values that can't be read here; runs until the server stops.
    pub(crate) async fn run(self) {
        let corruption = &self.files.corruption;
        let mut pause = self.settings.election_timeout;
        // The entry at which apply was blocked in the last round, if that round found a value that
        // all other members have compacted.
        let mut blocked_at = None;
        loop {
            let corrupt = corruption.wait().await;
            for file in corruption.take_unreported() {
                tracing::error!(file = data_file::file_name(file), "a data file is corrupt");
                self.recorder.record(&recorder::Event::Corrupt { file });
            }

            let mut missing_values = 0;
            let mut compacted_everywhere = None;
            for file in corrupt {
                let missing = self.heal(file).await;
                missing_values += missing.values;
                compacted_everywhere = compacted_everywhere.or(missing.compacted_everywhere);
            }

            // Readers and watchers try again, and the checkpointer replaces the healed files.
            corruption.end_round();
            self.watchers.wake();
            self.checkpoints.wake();
            if missing_values == 0 {
                pause = self.settings.election_timeout;
                continue;
            }
            tracing::error!(
                values = missing_values,
                "corrupt values could not be fetched from any member yet; trying again"
            );

            let previous = blocked_at.take();
            if let Some(index) = corruption.blocked_entry()
                && let Some(error) = compacted_everywhere
            {
                // Apply made no progress for a whole round. Only a snapshot helps.
                if previous == Some(index) {
                    self.discard_state(error);
                }
                blocked_at = Some(index);
            }

            self.clock.sleep(pause).await;
            pause = (2 * pause).min(PAUSE_MAX_ELECTIONS * self.settings.election_timeout);
        }
    }

    /// Discards the state, because apply waits for a value that no member has. A single member can
    /// get no other state, so it stops instead.
    fn discard_state(&self, corruption: StorageError) {
        let me = self.settings.member_id;
        if self.state.read().members.iter().all(|member| member.id == me) {
            self.lifecycle.stop(StopReason::Disk(alone(corruption).to_string()));
            return;
        }

        let index = self.status.view().applied;
        let what =
            "no member has a corrupt value any more: the whole state will come from another one";
        tracing::error!(index, damage = %corruption, "{what}");
        self.quarantine.discard_state();
    }

    /// Fetches the unreadable values of one data file, and returns what is still missing.
    async fn heal(&self, id: u64) -> Missing {
        let Some(file) = self.files.get(id) else {
            self.files.corruption.forget(id);
            return Missing { values: 0, compacted_everywhere: None };
        };
        let (mut wanted, error) = self.unreadable(&file).await;
        let unreadable_count = wanted.len();

        let me = self.settings.member_id;
        let mut others: Vec<NodeId> =
            self.state.read().members.iter().map(|member| member.id).collect();
        others.retain(|id| *id != me);
        for other in &others {
            if !wanted.is_empty() {
                wanted = self.fetch(*other, wanted).await;
            }
        }

        let values = unreadable_count - wanted.len();
        self.metrics.repaired_values_total.inc_by(values as u64);
        if values > 0 {
            tracing::warn!(
                file = data_file::file_name(id),
                values,
                "fetched corrupt values from others"
            );
            self.recorder.record(&recorder::Event::ValuesRepaired { file: id, values });
        }
        if wanted.is_empty() {
            self.files.corruption.healed(id);
        }

        let is_lost = wanted.iter().any(|value| value.compacted_on == others.len());
        Missing { values: wanted.len(), compacted_everywhere: if is_lost { error } else { None } }
    }

    /// The values of a data file that can't be read, and the first error.
    async fn unreadable(&self, file: &DataFile) -> (Vec<Wanted>, Option<StorageError>) {
        let DataFileMeta { id, first, last, .. } = *file.meta();
        let mut next = Some(Revision::new(first.main, first.sub));
        let mut wanted = Vec::new();
        let mut first_error = None;
        let mut near = Near::default();
        while let Some(from) = next {
            let (records, continue_at) = self.state.read().store.records_at(
                from,
                last.main,
                NOTHING_COMPACTED,
                CHUNK_RECORDS.get(),
            );
            next = continue_at;

            for record in &records {
                if let Value::Cold(location) = record.value
                    && location.file == id
                    && let Err(error) = file.value_near(to_position(location), &mut near).await
                {
                    wanted.push(Wanted { revision: record.revision, compacted_on: 0 });
                    first_error.get_or_insert(error);
                }
            }
            yield_now().await;
        }
        (wanted, first_error)
    }

    /// Asks a member for values, and accepts those that match their digest. Returns the others.
    async fn fetch(&self, from: NodeId, mut wanted: Vec<Wanted>) -> Vec<Wanted> {
        let Some(peer) = self.peers.get(from) else { return wanted };
        let Some(mut client) = peer.transfer_client() else { return wanted };

        let mut missing = Vec::new();
        while !wanted.is_empty() {
            let asked = &wanted[..wanted.len().min(ASKED_MAX.get())];
            let revisions = asked.iter().map(Wanted::record_revision).collect();
            let request = FetchValuesRequest { header: Some(peer.header()), revisions };
            let response = tokio::select! {
                biased;
                response = client.fetch_values(request) => response,
                () = peer.transfer_timed_out() => break,
            };
            let Ok(response) = response else { break };
            let values = response.into_inner().values;
            if values.is_empty() {
                break;
            }

            // A response has a size limit, so it may cover only the first values of the request.
            let responded = values.len().min(asked.len());
            let mut state = self.repairs.write();
            for (value, fetched) in wanted.drain(..responded).zip(&values) {
                if !fetched.found || !state.heal(value.revision, &fetched.value) {
                    let compacted_on = value.compacted_on + usize::from(fetched.gone);
                    missing.push(Wanted { compacted_on, ..value });
                }
            }
        }
        if wanted.is_empty() {
            peer.transfer_succeeded();
        }
        missing.append(&mut wanted);
        missing
    }
}

/// The values that could not be fetched.
struct Missing {
    values: usize,
    /// The read error, if every other member has compacted one of the values.
    compacted_everywhere: Option<StorageError>,
}

/// A value that should be in a data file and can't be read.
struct Wanted {
    revision: Revision,
    /// How many members have compacted it.
    compacted_on: usize,
}

impl Wanted {
    fn record_revision(&self) -> RecordRevision {
        RecordRevision { main: self.revision.main, sub: self.revision.sub }
    }
}

/// The response to another member that asks for values, up to the size limit.
pub(crate) async fn values(
    state: &State,
    files: &DataFileTable,
    revisions: &[RecordRevision],
) -> Vec<FetchedValue> {
    let mut values = Vec::new();
    let mut bytes = 0;
    for revision in revisions {
        let wanted = Revision::new(revision.main, revision.sub);
        let read = files.when_fetched(|| state.read().store.value_of(wanted).transpose()).await;
        let fetched = match read {
            Ok(Some(value)) => FetchedValue { found: true, value, gone: false },
            // The record is compacted, unless this member has not reached its revision yet.
            Ok(None) => {
                FetchedValue { gone: revision.main <= state.revision(), ..FetchedValue::default() }
            }
            // The value is unreadable here too.
            Err(_) => FetchedValue::default(),
        };

        bytes += fetched.value.len();
        values.push(fetched);
        if bytes >= RESPONSE_BYTES.get() {
            break;
        }
    }
    values
}

impl Checkpointer {
    /// Replaces corrupt data files whose values are all in memory again.
    ///
    /// # Errors
    /// When the disk fails for another reason than corruption.
    pub(crate) async fn repair(&mut self) -> Result<(), StorageError> {
        let handles = self.handles.clone();
        let corruption = &handles.files.corruption;
        while let Some(id) = corruption.next_healed() {
            let position = self.handles.files.metas().iter().position(|meta| meta.id == id);
            if let Some(position) = position {
                if let Err(error) = self.replace_file(id, position).await {
                    self.report_corrupt_file(error)?;
                    // An older data file must be healed first. This data file goes back to the
                    // fetching task, which pauses, so that the repair is not repeated at once.
                    corruption.report(id);
                    return Ok(());
                }
                tracing::warn!(file = data_file::file_name(id), "a corrupt data file was replaced");
                self.handles.recorder.record(&recorder::Event::FileRepaired { file: id });
            }
            corruption.forget(id);
        }

        // Two checkpoints are kept, and neither may name a corrupt file.
        self.take().await?;
        self.take().await
    }

    /// Replaces the corrupt or deleted data file `id`, which is at `position` in the table.
    async fn replace_file(&mut self, id: u64, position: usize) -> Result<(), StorageError> {
        // A deleted file is still open. Copying it takes less space than a rebuild.
        let path = self.dir.join(data_file::file_name(id));
        let is_deleted = matches!(self.disk().exists(&path), Ok(false));
        if is_deleted {
            let copied = self.rewrite(position..position + 1).await;
            if !matches!(copied, Err(StorageError::Corrupt { .. })) {
                return copied;
            }
        }

        self.rebuild(position).await
    }

    /// If `error` says that a data file is corrupt, reports that file for repair. Any other error
    /// is returned.
    pub(super) fn report_corrupt_file(&self, error: StorageError) -> Result<(), StorageError> {
        if let StorageError::Corrupt { path, .. } = &error
            && let Some(name) = path.file_name()
            && let Some(id) = data_file::parse_name(&name.to_string_lossy())
        {
            self.handles.files.corruption.report(id);
            return Ok(());
        }
        Err(error)
    }

    /// Replaces this data file and all older ones by a new data file with the records that memory
    /// knows.
    async fn rebuild(&mut self, position: usize) -> Result<(), StorageError> {
        let up_to = self.handles.files.metas()[position].last.main;
        let replaced = &self.handles.files.metas()[..=position];
        self.check_second_copy(replaced.iter().map(|meta| meta.live_bytes).sum())?;

        let id = self.next_file();
        let mut writer = DataFileWriter::new(self.disk(), &self.dir, id, self.format())?;
        let mut next = Some(Revision::default());
        let mut near = Near::default();

        // Without the pin, a compaction could remove a record from memory before the new data file
        // is written, while a reader still needs it.
        let pin = {
            let _state = self.handles.state.read();
            self.handles.removal.pin()
        };
        let dropped = self.handles.files.droppable(0..position + 1);

        while let Some(from) = next {
            let (records, continue_at) = {
                let state = self.handles.state.read();
                state.store.records_at(from, up_to, NOTHING_COMPACTED, CHUNK_RECORDS.get())
            };
            next = continue_at;
            for record in records {
                let value = self.value(&record, &mut near).await?;
                writer.push(&to_stored(record, value)).await?;
            }
            yield_now().await;
        }

        let written = writer.finish().await?;
        if written.is_some() {
            self.handles.files.open(DataFile::open(&*self.disk(), &self.dir, id).await?);
            self.point_values_to(id).await?;
        }
        drop(pin);

        self.handles.files.replace(0..position + 1, written.map(|meta| meta.id), dropped);
        self.rewritten = true;
        // The fetched values are in memory, and some are older than `evicted`.
        self.evicted = Revision::default();
        Ok(())
    }

    /// The value of a record, from memory or from its data file.
    async fn value(&self, record: &Record, near: &mut Near) -> Result<Bytes, StorageError> {
        let location = match &record.value {
            Value::Resident(value) => return Ok(value.clone()),
            Value::Cold(location) => *location,
        };
        let file = self.handles.files.get(location.file).expect("a cold value is in an open file");
        file.value_near(to_position(location), near).await
    }
}
