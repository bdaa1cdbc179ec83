//! Fetches a checkpoint from another member and replaces this member's state with it.
//!
//! The order of the steps makes a crash at any point harmless:
//!
//! 1. The data files are received under temporary names and verified.
//! 2. A durable manifest names them.
//! 3. The state machine is replaced between two entries.
//! 4. The log starts over.
//!
//! A crash before step 2 leaves the old state intact. After a later crash, startup completes the
//! installation (`finish_install` in `storage/checkpoint/mod.rs`).
//!
//! Before step 1, the manifest's lineage must show that the checkpoint continues this member's
//! history. If it can't tell, or the old state is quarantined, the old files are set aside first.
//!
//! Each data file is loaded as soon as it arrives, so the sender sees progress almost until the
//! end. This matters because the sender retains its log only while the receiver makes progress.

use super::checkpointer::{CheckpointHandles, Checkpointer};
use crate::consensus::{Event, Replacement};
use crate::data_files::restore::{LoadBudget, LoadError, Loader, build_state};
use crate::integrity::compare::Rebuild;
use crate::integrity::{policy, set_aside_copies};
use crate::lifecycle::{MemberState, StopReason, fork_message};
use crate::metrics::hex;
use crate::settings::KeyMemoryExceeded;
use crate::transport::peer::Peer;
use crate::transport::pushes::Chunks;
use bytes::{Buf, Bytes, BytesMut};
use detcd_env::recorder;
use detcd_env::recorder::Transfer as Step;
use detcd_proto::raftpb::{FetchSnapshotRequest, SnapshotChunk};
use detcd_raft::{Continuity, Index, NodeId, Origin, SnapshotOffer, Term};
use detcd_state::apply::{
    Position, StateMachine, compatibility, recorded_hash, recorded_lineage, recorded_members,
};
use detcd_state::mvcc::{Restored, Revision};
use detcd_storage::data_file::{DataFile, DataFileMeta};
use detcd_storage::manifest::Manifest;
use detcd_storage::{DataFileReceiver, StorageError};
use futures::StreamExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;

/// The maximum number of consecutive transfer attempts without progress. The member then waits for
/// the leader's next snapshot offer.
const ATTEMPTS_MAX: u32 = 20;
/// The limit before any data has arrived, when giving up loses nothing, and for a rebuild, during
/// which no entries are applied.
const QUICK_ATTEMPTS_MAX: u32 = 3;
/// The largest valid manifest. A manifest takes a few kilobytes plus the leases.
const MANIFEST_BYTES_MAX: u64 = 1 << 30;
/// Why a chunk without a term is rejected. 1.0.0-rc.2 also omits the term after a restart, until it
/// campaigns or finds a leader.
const NO_TERM: &str = "the snapshot has no term: if the sender runs a version of detcd older than \
    1.0.0-rc.2, upgrade it (docs/operations/upgrades.md)";

/// Why a transfer ended without a checkpoint.
enum FetchError {
    /// The connection failed, or the received data was wrong. Another attempt may succeed.
    Transfer(String),
    /// The sender's checkpoint is corrupt. The sender will offer a new one.
    Sender(String),
    /// This member's own disk failed.
    Storage(StorageError),
    /// The state does not fit in this member's memory.
    Memory(KeyMemoryExceeded),
    /// The checkpoint belongs to another history, or this member is stopping.
    Unwanted,
}

impl From<LoadError> for FetchError {
    fn from(error: LoadError) -> FetchError {
        match error {
            LoadError::Storage(error) => error.into(),
            LoadError::Memory(error) => FetchError::Memory(error),
        }
    }
}

impl From<StorageError> for FetchError {
    fn from(error: StorageError) -> FetchError {
        match error {
            // Only the received data is corrupt. This member still has its own state.
            StorageError::Corrupt { .. } => FetchError::Transfer(error.to_string()),
            error => FetchError::Storage(error),
        }
    }
}

impl From<tonic::Status> for FetchError {
    fn from(status: tonic::Status) -> FetchError {
        match status.code() {
            tonic::Code::DataLoss => FetchError::Sender(status.to_string()),
            _ => FetchError::Transfer(status.to_string()),
        }
    }
}

/// Installs the state that the leader offers, unless the log catches up first. A failed transfer is
/// not an error, because the leader repeats its offer.
///
/// # Errors
/// Returns an error if the local disk fails.
pub(crate) async fn install(
    owner: &mut Checkpointer,
    offer: SnapshotOffer,
) -> Result<(), StorageError> {
    let applied = owner.handles.status.view().applied;
    if offer.index <= applied {
        return Ok(());
    }

    // An offer may be stale, for example after waiting on a full disk. Only the current leader
    // retains the log after its snapshot, so fetching from a former one would require a second
    // transfer.
    let SnapshotOffer { from, index, has_lineage, .. } = offer;
    let source = Source { from, index, index_min: 0, is_offered: true, has_lineage };
    if source.is_replaced(owner) {
        return Ok(());
    }

    let handles = owner.handles.clone();
    handles.context.recorder.record(&recorder::Event::Transfer(Step::Accepted));
    handles.context.recorder.record(&recorder::Event::Transfer(Step::Begun));
    let done = install_from(owner, source).await;
    handles.context.recorder.record(&recorder::Event::Transfer(Step::Ended));
    done
}

/// Receives a checkpoint, and installs it if the Raft core still needs it.
async fn install_from(owner: &mut Checkpointer, source: Source) -> Result<(), StorageError> {
    let Some(received) = receive(owner, source).await? else {
        return Ok(());
    };
    // The state may have been found corrupt during the transfer.
    set_aside_if_distrusted(&owner.handles).await?;

    let last = received.state.applied();
    let lineage = received.state.lineage.clone();
    let (reply, allowed) = oneshot::channel();
    let prepare = Event::PrepareInstall { last, lineage, reply };
    let is_sent = owner.handles.inbox.send(prepare).await.is_ok();
    if !is_sent || allowed.await != Ok(true) {
        // The log caught up first, or the member has halted or is stopping, so the received data
        // files are no longer needed.
        return Ok(());
    }
    replace_state(owner, received).await
}

/// Replaces this member's corrupt state with that of another member.
///
/// The member keeps its log and votes, and replays any entries that it had applied after the peer's
/// checkpoint. During the rebuild, entries are acknowledged but not applied. A failed transfer is
/// not an error, because the next hash comparison requests another rebuild.
///
/// # Errors
/// Returns an error if the local disk fails.
pub(crate) async fn rebuild(
    owner: &mut Checkpointer,
    request: Rebuild,
) -> Result<(), StorageError> {
    // A halted member runs for another election timeout, and must keep its own history.
    let lifecycle = &owner.handles.lifecycle;
    if !lifecycle.is_quarantined() || lifecycle.member_state() == MemberState::Stopped {
        return Ok(());
    }
    tracing::info!(
        from = owner.handles.state.describe_member(request.from),
        "rebuilding state from a peer"
    );

    let handles = owner.handles.clone();

    // Pause apply. The new state must include all entries that were applied until then.
    let (reply, held) = oneshot::channel();
    // If the consensus task has ended, the server is stopping.
    let _stopping = handles.inbox.send(Event::HoldApply { reply }).await;
    let Ok(Some(index_min)) = held.await else { return Ok(()) };

    let source = Source {
        from: request.from,
        index: index_min,
        index_min,
        is_offered: false,
        has_lineage: false,
    };
    handles.context.recorder.record(&recorder::Event::Transfer(Step::Begun));
    let done = rebuild_from(owner, source).await;
    handles.context.recorder.record(&recorder::Event::Transfer(Step::Ended));

    // If no new state was installed, resume applying entries to the old state.
    if !matches!(done, Ok(true)) {
        let _stopping = handles.inbox.send(Event::AbortInstall).await;
    }
    done.map(|_| ())
}

/// Rebuilds the state. Returns whether a state was installed.
async fn rebuild_from(owner: &mut Checkpointer, source: Source) -> Result<bool, StorageError> {
    let Some(received) = receive(owner, source).await? else {
        return Ok(false);
    };
    let index = received.state.applied().index;
    if index < source.index_min {
        tracing::warn!(index, "peer's checkpoint is too old to rebuild from");
        return Ok(false);
    }
    replace_state(owner, received).await.map(|()| true)
}

/// Preserves a copy of a quarantined state's files, in case the state that replaces it turns out to
/// be incorrect.
async fn set_aside_if_distrusted(handles: &CheckpointHandles) -> Result<(), StorageError> {
    if let Some(reason) = handles.quarantine.reason_to_set_aside() {
        let copy = handles.set_aside.save(reason).await?;
        set_aside_copies::log(&copy);
        handles.quarantine.report(policy::Event::FilesSetAside);
    }
    Ok(())
}

/// Whether a manifest's membership proves a fork from a state whose history has no stamps.
fn contradicts_unstamped_state(handles: &CheckpointHandles, manifest: &Manifest) -> bool {
    // A quarantined state proves nothing, and is set aside before a snapshot replaces it.
    let is_quarantined = handles.lifecycle.is_quarantined();
    let state = handles.state.read();
    state.lineage.origin == Some(Origin::Unstamped)
        && !is_quarantined
        && manifest.applied_index >= state.applied().index
        && recorded_members(&manifest.sections)
            .is_some_and(|later| !state.members.may_precede(&later))
}

/// Preserves a copy of files that the leader's snapshot may or may not continue. A lagging member
/// is the likelier cause, so a full disk does not block the installation.
async fn set_aside_unverified(owner: &Checkpointer) -> Result<(), StorageError> {
    // A transfer may start over many times, and the files do not change meanwhile.
    let applied = owner.handles.status.view().applied;
    if owner.set_aside_at.load(Ordering::Relaxed) == applied {
        return Ok(());
    }

    let reason = "the leader's snapshot could not show that it continues this member's history";
    match owner.handles.set_aside.save(reason).await {
        Ok(copy) => set_aside_copies::log(&copy),
        Err(StorageError::NoSpace { .. }) => tracing::warn!("no space to set the old files aside"),
        Err(error) => return Err(error),
    }
    owner.set_aside_at.store(applied, Ordering::Relaxed);
    Ok(())
}

/// Which checkpoint to fetch, and from which member.
#[derive(Clone, Copy)]
struct Source {
    from: NodeId,
    /// The index of the preferred checkpoint.
    index: Index,
    /// The checkpoint must include at least this entry.
    index_min: Index,
    /// Whether `from` offered the snapshot as the leader. Otherwise this is a rebuild. A leader
    /// change aborts a stalled transfer of an offered snapshot. An active transfer continues,
    /// because frequent elections could otherwise keep it from ever finishing.
    is_offered: bool,
    /// Whether `from` is known to keep a lineage. Otherwise a missing one is no cause for doubt,
    /// and setting files aside for it would leave a copy on most members of a rolling upgrade.
    has_lineage: bool,
}

impl Source {
    /// Whether another member has become leader. The new leader will offer its own snapshot, and
    /// may need this member for a quorum.
    fn is_replaced(self, owner: &Checkpointer) -> bool {
        let leader = owner.handles.status.view().leader;
        self.is_offered && leader.is_some_and(|leader| leader != self.from)
    }

    /// Sends the request for a transfer. While this member has no connection to the leader, it
    /// waits for the leader to open the transfer with its next offer.
    async fn request(
        self,
        owner: &Checkpointer,
        sender: &Peer,
        request: FetchSnapshotRequest,
    ) -> Result<Chunks, FetchError> {
        let mut client = if self.is_offered {
            let pushed = owner.handles.peers.pushes.receive(self.from, request.clone());
            tokio::select! {
                biased;
                client = sender.connected() => client,
                chunks = pushed => return Ok(chunks),
            }
        } else {
            let client = sender.transfer_client();
            client.ok_or_else(|| FetchError::Transfer("no address".to_string()))?
        };
        Ok(client.fetch_snapshot(request).await?.into_inner().boxed())
    }

    /// Completes when the sender has been silent for `work_time` plus the timeout of transfers. It
    /// completes sooner if the leader has changed, which is checked once per election timeout.
    async fn sender_timeout(self, owner: &Checkpointer, sender: &Peer, work_time: Duration) {
        let clock = &owner.handles.context.clock;
        let settings = &owner.handles.context.settings;
        let mut timed_out = std::pin::pin!(async {
            clock.sleep(work_time).await;
            sender.transfer_timed_out().await;
        });
        while clock.within(settings.election_timeout, &mut timed_out).await.is_none() {
            if self.is_replaced(owner) {
                return;
            }
        }
    }
}

/// Receives a complete checkpoint and opens its data files. Returns `None` if the download or the
/// verification of the received state fails.
async fn receive(owner: &Checkpointer, source: Source) -> Result<Option<Received>, StorageError> {
    let mut transfer = Transfer::default();
    if !download(owner, source, &mut transfer).await? {
        return Ok(None);
    }

    let metas = transfer.files.iter().map(|file| *file.meta()).collect();
    let sender_term = transfer.sender_term;
    let state = into_state(transfer, &owner.handles).await;
    Ok(state.map(|state| Received { state, metas, sender_term }))
}

/// A verified state from a peer.
struct Received {
    state: StateMachine,
    /// The data files that hold its records.
    metas: Vec<DataFileMeta>,
    sender_term: Term,
}

/// Fetches a checkpoint, with retries. Returns false after too many attempts
/// without progress, or if the leader has changed (see `Source`). A state that does not
/// fit in memory stops the member.
async fn download(
    owner: &Checkpointer,
    source: Source,
    transfer: &mut Transfer,
) -> Result<bool, StorageError> {
    let attempts_after_progress = if source.is_offered { ATTEMPTS_MAX } else { QUICK_ATTEMPTS_MAX };
    let handles = owner.handles.clone();
    let metrics = &handles.context.metrics;
    let sender_id = hex(source.from);
    let labels = [sender_id.as_str()];
    let started_at = handles.context.clock.now();

    let mut attempts_left = QUICK_ATTEMPTS_MAX;
    let mut furthest_offset = 0;
    while attempts_left > 0 {
        let inflight = metrics.snapshot_receive_inflights_total.with_label_values(&labels);
        inflight.inc();
        let fetched = fetch(owner, source, transfer).await;
        inflight.dec();

        // Only a new high-water mark counts as progress, because a transfer may restart from 0.
        if transfer.received > furthest_offset {
            furthest_offset = transfer.received;
            attempts_left = attempts_after_progress;
        } else {
            attempts_left -= 1;
        }

        let reason = match fetched {
            Ok(()) => {
                let took = (handles.context.clock.now() - started_at).as_secs_f64();
                let durations = &metrics.snapshot_receive_total_duration_seconds;
                durations.with_label_values(&labels).observe(took);
                metrics.snap_db_save_total_duration_seconds.observe(took);
                metrics.snapshot_receive_success.with_label_values(&labels).inc();
                return Ok(true);
            }
            Err(FetchError::Storage(error)) => return Err(error),
            Err(FetchError::Unwanted) => return Ok(false),
            Err(FetchError::Memory(error)) => {
                handles.lifecycle.stop(StopReason::Failed(error.to_string()));
                return Ok(false);
            }
            Err(FetchError::Sender(reason)) => {
                // The sender's checkpoint is corrupt, so the partial transfer can't be resumed.
                *transfer = Transfer::default();
                reason
            }
            Err(FetchError::Transfer(reason)) => reason,
        };

        metrics.snapshot_receive_failures.with_label_values(&labels).inc();
        if source.is_replaced(owner) {
            return Ok(false);
        }
        tracing::info!(
            reason,
            from = handles.state.describe_member(source.from),
            "snapshot transfer interrupted; retrying"
        );
        if attempts_left > 0 {
            handles.context.clock.sleep(handles.context.settings.election_timeout / 4).await;
        }
    }
    Ok(false)
}

/// The data received so far.
#[derive(Default)]
struct Transfer {
    /// The number of bytes, which is also the offset of the next chunk.
    received: u64,
    /// Buffers the stream header, which consists of the manifest's length (8 bytes) and the
    /// manifest itself.
    head: BytesMut,
    manifest: Option<Manifest>,
    /// Builds the new store from `files`. It is created once the manifest is complete.
    loader: Option<Loader>,
    files: Vec<Arc<DataFile>>,
    /// Writes the data file that is arriving now.
    receiver: Option<DataFileReceiver>,
    /// The sender's Raft term when it sent the last chunk.
    sender_term: Term,
}

impl Transfer {
    /// Processes the next chunk.
    async fn take(
        &mut self,
        owner: &Checkpointer,
        source: Source,
        mut data: Bytes,
    ) -> Result<(), FetchError> {
        self.received += data.len() as u64;
        while !data.is_empty() {
            if self.manifest.is_none() {
                if let Some(bytes) = self.take_head(&mut data, owner)? {
                    self.check_lineage(owner, source).await?;
                    set_aside_if_distrusted(&owner.handles).await.map_err(FetchError::Storage)?;
                    owner.make_space_for(bytes).await?;
                }
                continue;
            }

            // A chunk may span more than one data file.
            let receiver = match &mut self.receiver {
                Some(receiver) => receiver,
                None => self.begin_file(owner).await?,
            };
            let left = receiver.missing();
            let piece = data.split_to(usize::try_from(left).unwrap_or(usize::MAX).min(data.len()));
            receiver.push(piece).await?;

            if receiver.missing() == 0 {
                let receiver = self.receiver.take().expect("value was just set");
                let file = Arc::new(receiver.finish().await?);
                let loader = self.loader.as_mut().expect("manifest should precede data files");
                loader.add(&file, None).await?;
                self.files.push(file);
            }
        }
        Ok(())
    }

    /// Consumes the bytes of the manifest from `data`, and leaves the rest there. Once the manifest
    /// is complete, returns the total length of its data files.
    fn take_head(
        &mut self,
        data: &mut Bytes,
        owner: &Checkpointer,
    ) -> Result<Option<u64>, FetchError> {
        self.head.extend_from_slice(data);
        data.clear();

        let Some(length) = self.head.first_chunk::<8>() else { return Ok(None) };
        let length = u64::from_le_bytes(*length);
        if length > MANIFEST_BYTES_MAX {
            return Err(FetchError::Transfer(format!(
                "sender announced a manifest of {length} bytes"
            )));
        }
        let length = usize::try_from(length).expect("length is bounded");
        if self.head.len() < 8 + length {
            return Ok(None);
        }

        let mut head = std::mem::take(&mut self.head).freeze();
        head.advance(8);
        let manifest = Manifest::decode(&head.split_to(length), &owner.dir.join("received"))?;
        *data = head;

        let bytes = manifest.files.iter().map(|file| file.bytes).fold(0, u64::saturating_add);
        let records = manifest.files.iter().map(|file| file.records).fold(0, u64::saturating_add);
        let budget = LoadBudget {
            value_bytes: owner.handles.checkpoints.options.resident_bytes,
            limit: owner.handles.context.settings.limits.memory(),
            old_key_bytes: owner.handles.state.read().key_memory_bytes(),
        };
        let Manifest { revision, compact_revision, .. } = manifest;
        let restored = Restored { revision, compact_revision };
        self.loader = Some(Loader::new(&owner.handles.files, restored, bytes, records, budget));
        self.manifest = Some(manifest);
        Ok(Some(bytes))
    }

    /// Checks that the received manifest continues this member's history.
    async fn check_lineage(&self, owner: &Checkpointer, source: Source) -> Result<(), FetchError> {
        let handles = &owner.handles;
        let manifest = self.manifest.as_ref().expect("manifest should be complete");
        // `into_state` rejects a checkpoint whose lineage can't be decoded.
        let Some(lineage) = recorded_lineage(&manifest.sections) else { return Ok(()) };

        let (reply, continuity) = oneshot::channel();
        let last = Position { index: manifest.applied_index, term: manifest.applied_term };
        let _stopping = handles.inbox.send(Event::CheckLineage { last, lineage, reply }).await;
        let mut continuity = continuity.await.map_err(|_| FetchError::Unwanted)?;
        if contradicts_unstamped_state(handles, manifest) {
            // The core can't see this fork, so no message would halt this member.
            if source.is_offered {
                let _stopping = handles.inbox.send(Event::ForkedLeader(source.from)).await;
            }
            continuity = Continuity::Forked;
        }

        match continuity {
            Continuity::Unknown if source.has_lineage => {
                set_aside_unverified(owner).await.map_err(FetchError::Storage)
            }
            Continuity::Continues | Continuity::Unknown => Ok(()),
            Continuity::Forked => {
                let sender = handles.state.describe_member(source.from);
                let finding =
                    format!("the snapshot of {sender} holds another one than this member");
                tracing::error!("{}", fork_message(&finding));
                Err(FetchError::Unwanted)
            }
        }
    }

    /// Starts to receive the next data file that the manifest lists.
    async fn begin_file(
        &mut self,
        owner: &Checkpointer,
    ) -> Result<&mut DataFileReceiver, FetchError> {
        let manifest = self.manifest.as_ref().expect("manifest should precede data files");
        let Some(meta) = manifest.files.get(self.files.len()) else {
            return Err(FetchError::Transfer(
                "received more data files than the manifest lists".to_string(),
            ));
        };
        let receiver = DataFileReceiver::new(owner.disk(), &owner.dir, *meta).await?;
        Ok(self.receiver.insert(receiver))
    }

    fn is_complete(&self) -> bool {
        self.manifest.as_ref().is_some_and(|manifest| manifest.files.len() == self.files.len())
    }
}

/// Receives the rest of the checkpoint, from where the last attempt stopped.
async fn fetch(
    owner: &Checkpointer,
    source: Source,
    transfer: &mut Transfer,
) -> Result<(), FetchError> {
    let sender = owner.handles.peers.get(source.from);
    let sender =
        sender.ok_or_else(|| FetchError::Transfer("sender is not a member".to_string()))?;

    // A transfer can be resumed once its manifest is known.
    let resumed_index = transfer.manifest.as_ref().map(|manifest| manifest.applied_index);
    let resume_offset = if resumed_index.is_some() { transfer.received } else { 0 };
    let request = FetchSnapshotRequest {
        header: Some(sender.header()),
        index: resumed_index.unwrap_or(source.index),
        index_min: source.index_min,
        offset: resume_offset,
    };

    // The sender first takes a new checkpoint, if none reaches the required index.
    let checkpoint_time = owner.handles.context.settings.request_timeout();
    let mut chunks = tokio::select! {
        biased;
        opened = source.request(owner, &sender, request) => opened?,
        () = source.sender_timeout(owner, &sender, checkpoint_time) => {
            return Err(FetchError::Transfer("sender did not respond".to_string()));
        }
    };

    loop {
        let timeout = source.sender_timeout(
            owner,
            &sender,
            2 * owner.handles.context.settings.election_timeout,
        );
        let piece = tokio::select! {
            biased;
            piece = chunks.next() => piece.transpose()?,
            () = timeout => return Err(FetchError::Transfer("sender timed out".to_string())),
        };
        let Some(SnapshotChunk { offset, data, crc32c, term, .. }) = piece else {
            return Err(FetchError::Transfer("the stream ended early".to_string()));
        };
        if crc32c::crc32c(&data) != crc32c {
            return Err(FetchError::Transfer(format!("bad chunk checksum at offset {offset}")));
        }
        if term == 0 {
            return Err(FetchError::Transfer(NO_TERM.to_string()));
        }

        // The sender starts over at offset 0 if it can't resume the same checkpoint.
        if offset == 0 && transfer.received > 0 {
            *transfer = Transfer::default();
        } else if offset > 0 && offset == resume_offset {
            owner.handles.context.recorder.record(&recorder::Event::Transfer(Step::Resumed));
        }
        if offset != transfer.received {
            let received_bytes = transfer.received;
            *transfer = Transfer::default();
            return Err(FetchError::Transfer(format!(
                "received a chunk at offset {offset}, but expected {received_bytes}"
            )));
        }

        // An empty chunk marks the end.
        if data.is_empty() {
            sender.transfer_succeeded();
            transfer.sender_term = term;
            if !transfer.is_complete() {
                return Err(FetchError::Transfer("sender ended the transfer early".to_string()));
            }
            return Ok(());
        }
        if let Err(broken) = transfer.take(owner, source, data).await {
            // Data that failed verification must be sent again.
            *transfer = Transfer::default();
            return Err(broken);
        }
    }
}

/// Opens the data files of a whole transfer, and returns its state. Returns `None` if the sender's
/// copy is corrupt, or after stopping the member if the snapshot needs a newer version.
async fn into_state(transfer: Transfer, handles: &CheckpointHandles) -> Option<StateMachine> {
    let received = transfer.manifest.expect("transfer should be complete");
    let supported = handles.context.settings.feature_version;
    if let Err(reason) = compatibility::check_sections(&received.sections, supported) {
        // Retrying is pointless, because every later snapshot would be unsupported too.
        handles.lifecycle.stop(StopReason::Failed(reason.to_string()));
        return None;
    }

    let loader = transfer.loader.expect("transfer should be complete").build_index().await;
    assert_eq!(
        transfer.files.len(),
        received.files.len(),
        "received files do not match the manifest"
    );
    for file in transfer.files {
        handles.files.open(file);
    }

    let store = loader.finish(&handles.files);
    let min_ttl = handles.context.settings.lease_ttl_secs_min;
    let state = match build_state(store, &received, min_ttl).await {
        Ok(state) => state,
        Err(bad) => {
            tracing::error!(error = %bad, "cannot load a received snapshot");
            return None;
        }
    };

    if recorded_hash(&received.sections).is_some_and(|hash| hash != state.state_hash()) {
        tracing::error!("received snapshot has a hash mismatch; the sender's state is corrupt");
        return None;
    }
    state.debug_assert_invariants();
    Some(state)
}

/// Replaces the current state by a verified one. No entries are applied meanwhile.
async fn replace_state(owner: &mut Checkpointer, received: Received) -> Result<(), StorageError> {
    let handles = owner.handles.clone();
    handles.context.metrics.snapshot_apply_in_progress_total.inc();
    let installed = finish_install(owner, received).await;
    handles.context.metrics.snapshot_apply_in_progress_total.dec();
    installed
}

/// Stores the manifest of the new state, hands the state to the applier, and cleans up.
async fn finish_install(owner: &mut Checkpointer, received: Received) -> Result<(), StorageError> {
    let Received { state, metas, sender_term } = received;
    let handles = owner.handles.clone();
    let image = state.image();
    let index = state.applied().index;

    // Once this manifest is durable, a restart completes the install.
    let manifest = Manifest { installed: true, files: metas.clone(), ..owner.manifest(&image) };
    if let Err(error) = owner.store(&manifest).await {
        let _stopping = handles.inbox.send(Event::AbortInstall).await;
        return Err(error);
    }

    // If the event or its reply is lost, the server is stopping.
    let (done, replaced) = oneshot::channel();
    let replacement = Replacement { state, files: metas, sender_term, done };
    let sent = handles.inbox.send(Event::Install(Box::new(replacement))).await.is_ok();
    if !sent || replaced.await.is_err() {
        return Ok(());
    }
    let applied = handles.status.view().applied;
    assert!(applied >= index, "the snapshot at {index} is installed, but applied is {applied}");
    tracing::info!(index, revision = image.revision, "snapshot installed");

    let bytes = handles.checkpoints.applied_bytes();
    // Any value of the new state may be in memory, so eviction starts over.
    owner.evicted = Revision::default();
    owner.installed = Some(index);
    owner.snapshot_failed_at = None;
    owner.record_stored_manifest(&manifest, bytes).await?;
    if handles.space.is_disk_full() {
        // Normally the next checkpoint releases the old log. On a full disk that checkpoint may
        // need the space of the log, so it is released now.
        let _stopping = handles.inbox.send(Event::Checkpointed { index, releasable: index }).await;
    }

    // The older of the two retained checkpoints is now unusable, because it is corrupt or there is
    // a gap between it and the log. Report its manifest as corrupt so that a new checkpoint
    // replaces it.
    handles.files.corruption.report_manifest();
    Ok(())
}
