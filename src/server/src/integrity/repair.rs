//! Repairs corrupt data files with values from other members.
//!
//! Keys, revisions and leases are in memory, so a corrupt block loses only values. The block is
//! never served: reads of its values wait for the repair, as does the applier if an entry depends
//! on one.
//!
//! A repair has two steps:
//!
//! 1. A task, which never waits for other local tasks, fetches the values from peers into memory.
//!    It accepts only values that match their in-memory digests.
//! 2. The task that owns the directory writes a new data file (`checkpoints/replace`).
//!
//! If the applier needs a value that every peer has compacted, the value is lost. The member then
//! discards its entire state and fetches a peer's, as in `lost_state`.

use crate::consensus::RaftStatus;
use crate::context::Context;
use crate::data_files::table::{DataFileTable, to_position};
use crate::integrity::quarantine::Quarantine;
use crate::lifecycle::{Lifecycle, StopReason};
use crate::pacing::CheckpointSchedule;
use crate::state::{Repairs, State, Writer};
use crate::transport::streams::Peers;
use detcd_env::Threshold;
use detcd_env::{recorder, yield_now};
use detcd_proto::raftpb::{FetchValuesRequest, FetchedValue, RecordRevision};
use detcd_raft::NodeId;
use detcd_state::mvcc::{Export, Revision, Value};
use detcd_storage::data_file::{DataFile, DataFileMeta, ReadAhead};
use detcd_storage::{StorageError, data_file};
use std::sync::Arc;

/// The maximum number of records read per acquisition of the state lock.
pub(crate) const CHUNK_RECORDS: Threshold = Threshold::new("repair/chunk-records", 256, 1);
/// The maximum number of values per request to a peer.
const VALUES_PER_REQUEST_MAX: Threshold = Threshold::new("repair/asked-max", 1024, 8);
/// The maximum backoff between attempts to fetch lost values, in election timeouts.
const PAUSE_MAX_ELECTIONS: u32 = 4;
/// A response is truncated once its values reach this size.
const RESPONSE_BYTES: Threshold = Threshold::new("repair/response-bytes", 1 << 20, 256);
/// A compaction revision before all records, so that every record in memory is included.
pub(crate) const NOTHING_COMPACTED: i64 = -1;

/// The task that fetches lost values from other members.
pub(crate) struct Repairer {
    pub(crate) context: Arc<Context>,
    pub(crate) state: Arc<State>,
    pub(crate) repairs: Writer<Repairs>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) quarantine: Arc<Quarantine>,
    pub(crate) checkpoints: Arc<CheckpointSchedule>,
    pub(crate) files: Arc<DataFileTable>,
    pub(crate) peers: Arc<Peers>,
}

impl Repairer {
    /// Fetches values that can't be read here; runs until the server stops.
    pub(crate) async fn run(self) {
        let corruption = &self.files.corruption;
        let mut pause = self.context.settings.election_timeout;
        // The index at which the applier was blocked in the previous round. Set only if that round
        // found a missing value that all peers have compacted.
        let mut blocked_at = None;
        loop {
            let corrupt = corruption.wait().await;
            for file in corruption.take_unreported() {
                tracing::error!(file = data_file::file_name(file), "a data file is corrupt");
                self.context.recorder.record(&recorder::Event::Corrupt { file });
            }

            let mut missing_values = 0;
            let mut compacted_everywhere = None;
            for file in corrupt {
                let missing = self.repair_file(file).await;
                missing_values += missing.values;
                compacted_everywhere = compacted_everywhere.or(missing.compacted_everywhere);
            }

            // Let readers and watchers retry, and the checkpointer replace the repaired files.
            corruption.end_round();
            self.checkpoints.wake();
            if missing_values == 0 {
                pause = self.context.settings.election_timeout;
                continue;
            }
            tracing::error!(
                values = missing_values,
                "failed to fetch intact copies of corrupt values from any peer; retrying. Start \
                 any members that are down"
            );

            let previous = blocked_at.take();
            if let Some(index) = corruption.blocked_entry()
                && let Some(error) = compacted_everywhere
            {
                // The applier made no progress for a whole round, so only a snapshot can unblock
                // it.
                if previous == Some(index) {
                    self.discard_state(error);
                }
                blocked_at = Some(index);
            }

            self.context.clock.sleep(pause).await;
            pause = (2 * pause).min(PAUSE_MAX_ELECTIONS * self.context.settings.election_timeout);
        }
    }

    /// Discards the state because the applier needs a value that no member has. A single-member
    /// cluster has no other state to fetch, so it stops instead.
    fn discard_state(&self, corruption: StorageError) {
        let own_id = self.context.settings.member_id;
        if self.state.read().members.iter().all(|member| member.id == own_id) {
            self.lifecycle.stop(StopReason::Disk(unrepairable_error(corruption).to_string()));
            return;
        }

        let index = self.status.view().applied;
        let detail = "cannot repair a corrupt value because peers have compacted it; the entire \
                    state will be rebuilt from a peer";
        tracing::error!(index, error = %corruption, "{detail}");
        self.quarantine.discard_state();
    }

    /// Fetches the unreadable values of one data file, and returns what is still missing.
    async fn repair_file(&self, id: u64) -> MissingValues {
        // A file that was closed in the meantime no longer belongs to the state.
        let Some(file) = self.files.get(id) else {
            self.files.corruption.forget(id);
            return MissingValues { values: 0, compacted_everywhere: None };
        };
        let (mut lost_values, error) = self.unreadable_values(&file).await;
        let unreadable_count = lost_values.len();

        let own_id = self.context.settings.member_id;
        let mut others: Vec<NodeId> =
            self.state.read().members.iter().map(|member| member.id).collect();
        others.retain(|id| *id != own_id);
        for other in &others {
            if !lost_values.is_empty() {
                lost_values = self.fetch(*other, lost_values).await;
            }
        }

        let values = unreadable_count - lost_values.len();
        self.context.metrics.repaired_values_total.inc_by(values as u64);
        if values > 0 {
            tracing::warn!(
                file = data_file::file_name(id),
                values,
                "fetched intact copies of corrupt values from other members"
            );
            self.context.recorder.record(&recorder::Event::ValuesRepaired { file: id, values });
        }
        if lost_values.is_empty() {
            self.files.corruption.healed(id);
        }

        // A value is lost for good only if every peer has compacted it. One that did not respond
        // may still have it.
        let is_lost = lost_values.iter().any(|value| value.compacted_by_count == others.len());
        MissingValues {
            values: lost_values.len(),
            compacted_everywhere: if is_lost { error } else { None },
        }
    }

    /// The values of a data file that can't be read, and the first error.
    async fn unreadable_values(&self, file: &DataFile) -> (Vec<LostValue>, Option<StorageError>) {
        let DataFileMeta { id, first, last, .. } = *file.meta();
        let from = Revision::new(first.main, first.sub);
        let mut export = Export::new(from, last.main, NOTHING_COMPACTED);
        let mut lost_values = Vec::new();
        let mut first_error = None;
        let mut read_ahead = ReadAhead::default();

        // The in-memory records give each value's location. Try to read the values in this file,
        // including those of records that are compacted but not yet removed.
        while export.position().is_some() {
            let records = export.next_chunk(&self.state.read().store, CHUNK_RECORDS.get());
            for record in &records {
                if let Value::Cold(location) = record.value
                    && location.file == id
                    && let Err(error) =
                        file.value_in_sequence(to_position(location), &mut read_ahead).await
                {
                    lost_values
                        .push(LostValue { revision: record.revision, compacted_by_count: 0 });
                    first_error.get_or_insert(error);
                }
            }
            yield_now().await;
        }
        (lost_values, first_error)
    }

    /// Fetches values from a peer and accepts those that match their digests. Returns the rest.
    async fn fetch(&self, from: NodeId, mut lost_values: Vec<LostValue>) -> Vec<LostValue> {
        let Some(peer) = self.peers.get(from) else { return lost_values };
        let Some(mut client) = peer.transfer_client() else { return lost_values };

        let mut missing = Vec::new();
        while !lost_values.is_empty() {
            let batch = &lost_values[..lost_values.len().min(VALUES_PER_REQUEST_MAX.get())];
            let revisions = batch.iter().map(LostValue::record_revision).collect();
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
            let responded = values.len().min(batch.len());
            let mut state = self.repairs.write();
            for (value, fetched) in lost_values.drain(..responded).zip(&values) {
                if !fetched.found || !state.repair_value(value.revision, &fetched.value) {
                    let compacted_by_count =
                        value.compacted_by_count + usize::from(fetched.compacted);
                    missing.push(LostValue { compacted_by_count, ..value });
                }
            }
        }
        if lost_values.is_empty() {
            peer.transfer_succeeded();
        }
        missing.append(&mut lost_values);
        missing
    }
}

/// The values that could not be fetched.
struct MissingValues {
    values: usize,
    /// The read error, if every other member has compacted one of the values.
    compacted_everywhere: Option<StorageError>,
}

/// A value that should be in a data file and can't be read.
struct LostValue {
    revision: Revision,
    /// How many members have compacted it.
    compacted_by_count: usize,
}

impl LostValue {
    fn record_revision(&self) -> RecordRevision {
        RecordRevision { main: self.revision.main, sub: self.revision.sub }
    }
}

/// Reads the values requested by a peer, up to the response size limit.
pub(crate) async fn values(
    state: &State,
    files: &DataFileTable,
    revisions: &[RecordRevision],
) -> Vec<FetchedValue> {
    let mut values = Vec::new();
    let mut bytes = 0;
    for revision in revisions {
        let target = Revision::new(revision.main, revision.sub);
        let read = files.read_with_fetch(|| state.read().store.value_of(target).transpose()).await;
        let fetched = match read {
            Ok(Some(value)) => FetchedValue { found: true, value, compacted: false },
            // The record is compacted, unless this member has not reached its revision yet.
            Ok(None) => FetchedValue {
                compacted: revision.main <= state.revision(),
                ..FetchedValue::default()
            },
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

/// The error for corruption that no other member can repair.
pub(crate) fn unrepairable_error(corruption: StorageError) -> StorageError {
    match corruption {
        StorageError::Corrupt { path, offset, detail } => {
            let detail = format!("{detail}, and there is no other member to recover from");
            StorageError::corrupt(&path, offset, detail)
        }
        other => other,
    }
}
