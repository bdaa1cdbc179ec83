//! Sends a checkpoint to a member whose log is too far behind.
//!
//! The transfer is a byte stream of the manifest length, the manifest and its data files, split
//! into checksummed chunks. The receiver resumes an interrupted transfer by sending the checkpoint
//! and a byte offset. The checkpoint's files and the log after it are retained during the transfer
//! (`transport/transfers.rs`).

use crate::consensus::{Event, RaftStatus};
use crate::context::Context;
use crate::data_files::table::DataFileTable;
use crate::lifecycle::Lifecycle;
use crate::metrics::hex;
use crate::pacing::{CheckpointSchedule, Pause, Throttle, Throttler};
use crate::space::Space;
use crate::transport::pushes::Chunks;
use crate::transport::streams::Peers;
use bytes::{BufMut, Bytes, BytesMut};
use detcd_env::{Disk, MonotonicTime};
use detcd_proto::raftpb::{FetchSnapshotRequest, SnapshotChunk};
use detcd_raft::{Index, NodeId};
use detcd_storage::checkpoint::Checkpoint;
use detcd_storage::manifest::Manifest;
use detcd_storage::{StorageError, data_file};
use std::sync::Arc;
use tokio::sync::mpsc;
use tonic::Status;

/// The maximum size of a chunk. The receiver sees progress only when a whole chunk has arrived, so
/// even a slow link must carry one well within the receiver's timeout of a few seconds.
const CHUNK_BYTES: usize = 32 << 10;

/// Serves this member's checkpoints to peers.
pub(crate) struct Snapshots {
    pub(crate) context: Arc<Context>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) inbox: mpsc::Sender<Event>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) space: Arc<Space>,
    pub(crate) checkpoints: Arc<CheckpointSchedule>,
    pub(crate) files: Arc<DataFileTable>,
    pub(crate) throttler: Arc<Throttler>,
    pub(crate) peers: Arc<Peers>,
}

impl Snapshots {
    /// Starts or resumes the transfer that a member has requested.
    ///
    /// # Errors
    /// See `await_checkpoint` and `Outgoing::open`.
    pub(crate) async fn open(
        self: &Arc<Snapshots>,
        to: NodeId,
        request: &FetchSnapshotRequest,
    ) -> Result<Chunks, Status> {
        self.await_checkpoint(request.index_min).await?;
        let outgoing = Outgoing::open(self, to, request).await?;
        Ok(Box::pin(futures::stream::unfold(outgoing, |mut outgoing| async {
            let chunk = outgoing.next_chunk().await?;
            Some((chunk, outgoing))
        })))
    }

    /// Waits for a checkpoint that includes the entry `index`; one is taken if necessary.
    ///
    /// # Errors
    /// Fails if this member's state is known to be corrupt, or has not reached `index` within the
    /// request timeout. The timeout is shorter if the disk is full.
    #[allow(clippy::result_large_err, reason = "the transport requires a Status")]
    async fn await_checkpoint(&self, index: Index) -> Result<(), Status> {
        if self.lifecycle.is_quarantined() {
            return Err(Status::unavailable("this member's state is corrupt"));
        }

        // The receiver applies no entries while it waits, so fail fast on a full disk, where the
        // checkpoint may never complete.
        let timeout = if self.space.is_disk_full() {
            self.context.settings.election_timeout / 4
        } else {
            self.context.settings.request_timeout()
        };
        tokio::select! {
            biased;
            () = self.checkpoints.wait_for(index) => Ok(()),
            () = self.context.clock.sleep(timeout) => {
                Err(Status::unavailable(format!("there is no checkpoint at {index} yet")))
            }
        }
    }

    /// The newest intact checkpoint; `None` if none was taken yet. It is an error if all are
    /// corrupt.
    async fn newest(&self) -> Result<Option<Checkpoint>, StorageError> {
        let disk = &*self.disk;
        let dir = &*self.checkpoints.checkpoint_dir;

        let mut first_corruption = None;
        for sequence in Manifest::sequences(disk, dir).await? {
            match Checkpoint::open(disk, dir, sequence).await {
                Ok(checkpoint) => return Ok(Some(checkpoint)),
                // This checkpoint was deleted after the file names were read, because a newer one
                // has replaced it.
                Err(_) if !Manifest::sequences(disk, dir).await?.contains(&sequence) => {}
                Err(error @ StorageError::Corrupt { .. }) => {
                    self.report(&error);
                    first_corruption.get_or_insert(error);
                }
                Err(error) => return Err(error),
            }
        }

        match first_corruption {
            Some(error) => Err(error),
            None => Ok(None),
        }
    }

    /// Reports corruption for repair. Otherwise the next receiver of this checkpoint would get the
    /// same error.
    fn report(&self, error: &StorageError) {
        let StorageError::Corrupt { path, .. } = error else { return };
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned());
        match name.as_deref().and_then(data_file::parse_name) {
            Some(file) => self.files.corruption.report(file),
            None => {
                self.files.corruption.report_manifest();
                self.checkpoints.wake();
            }
        }
    }
}

/// The transfer of a checkpoint to one member.
struct Outgoing {
    source: Arc<Snapshots>,
    to: NodeId,
    /// The number of this stream in `Transfers`, which holds the checkpoint. The stream itself must
    /// not hold it: a stream that is never read is not dropped in time, and would keep the files
    /// open.
    stream: u64,
    /// The length of the manifest, followed by the manifest.
    head: Bytes,
    /// The bytes at `offset` that have been read from disk, but not sent yet.
    unsent: Bytes,
    offset: u64,
    total: u64,
    ended: bool,
    started_at: MonotonicTime,
    throttle: Throttle,
}

impl Outgoing {
    /// Opens the newest checkpoint or, when resuming a transfer, the checkpoint that the receiver
    /// has partially fetched.
    ///
    /// # Errors
    /// `NotFound` before the first checkpoint, `DataLoss` when all checkpoints are corrupt,
    /// `Internal` when they can't be read.
    async fn open(
        source: &Arc<Snapshots>,
        to: NodeId,
        request: &FetchSnapshotRequest,
    ) -> Result<Outgoing, Status> {
        // Opening many data files takes time. A checkpoint that is stored meanwhile must not
        // release the log that the receiver will need, or it would need a second snapshot.
        let _hold = source.peers.transfers.hold_log(source.checkpoints.newest());

        // A transfer that can't be resumed starts over with the newest checkpoint.
        let transfers = &source.peers.transfers;
        let resumed =
            if request.offset > 0 { transfers.in_progress(to, request.index) } else { None };
        let offset = if resumed.is_some() { request.offset } else { 0 };
        let checkpoint = match resumed {
            Some(checkpoint) => checkpoint,
            None => match source.newest().await {
                Ok(Some(newest)) => Arc::new(newest),
                Ok(None) => return Err(Status::not_found("there is no checkpoint yet")),
                Err(error) => return Err(rejection(&error)),
            },
        };

        let manifest = checkpoint.manifest.encode();
        let mut head = BytesMut::with_capacity(8 + manifest.len());
        head.put_u64_le(manifest.len() as u64);
        head.extend_from_slice(&manifest);
        let files: u64 = checkpoint.manifest.files.iter().map(|file| file.bytes).sum();
        let total = head.len() as u64 + files;

        let started_at = source.context.clock.now();
        let stream =
            transfers.register(to, checkpoint, started_at, source.checkpoints.applied_bytes());
        source.context.metrics.snapshot_send_inflights_total.with_label_values(&[&hex(to)]).inc();
        Ok(Outgoing {
            source: source.clone(),
            to,
            stream,
            head: head.freeze(),
            unsent: Bytes::new(),
            offset: offset.min(total),
            total,
            ended: false,
            started_at,
            throttle: Throttle::new(&source.throttler, Pause::Full),
        })
    }

    /// The next chunk; `None` at the end.
    async fn next_chunk(&mut self) -> Option<Result<SnapshotChunk, Status>> {
        if self.ended {
            return None;
        }

        let now = self.source.context.clock.now();
        let taken = self.source.peers.transfers.take(self.to, self.stream, self.offset, now);
        let Some(checkpoint) = taken else {
            self.ended = true;
            return Some(Err(Status::aborted(
                "sender aborted the snapshot transfer; it must be restarted",
            )));
        };

        // An empty chunk marks the end of the transfer.
        self.ended = self.offset == self.total;
        if self.ended {
            self.source.peers.transfers.finish(self.to, self.stream);
        }

        if self.unsent.is_empty() {
            self.unsent = match self.read(&checkpoint).await {
                Ok(data) => data,
                Err(error) => {
                    self.ended = true;
                    self.source.report(&error);
                    return Some(Err(rejection(&error)));
                }
            };
            self.throttle.pace(self.unsent.len(), &self.source.throttler).await;
        }

        let data = self.unsent.split_to(self.unsent.len().min(CHUNK_BYTES));
        let offset = self.offset;
        let crc32c = crc32c::crc32c(&data);
        self.offset += data.len() as u64;
        let term = self.source.status.view().term;
        Some(Ok(SnapshotChunk { offset, data, crc32c, total_bytes: self.total, term }))
    }

    /// Reads the next bytes of the stream at `self.offset`, from either the header or a single data
    /// file. Returns an empty buffer at the end of the stream.
    async fn read(&self, checkpoint: &Checkpoint) -> Result<Bytes, StorageError> {
        let head_bytes = self.head.len() as u64;
        let piece_bytes = self.source.checkpoints.options.piece_bytes;
        if self.offset < head_bytes {
            let start = self.offset as usize;
            return Ok(self.head.slice(start..self.head.len().min(start + piece_bytes)));
        }

        let mut start = head_bytes;
        for file in &checkpoint.files {
            let end = start + file.meta().bytes;
            if self.offset < end {
                // This verifies the checksums, so corruption is found here and is never sent.
                return file.piece(self.offset - start, piece_bytes).await;
            }
            start = end;
        }
        Ok(Bytes::new())
    }
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        let peer = self.to;
        let ok = self.offset == self.total;

        let metrics = &self.source.context.metrics;
        let to = hex(peer);
        metrics.snapshot_send_inflights_total.with_label_values(&[&to]).dec();
        if ok {
            let took = (self.source.context.clock.now() - self.started_at).as_secs_f64();
            metrics.snapshot_send_success.with_label_values(&[&to]).inc();
            metrics.snapshot_send_total_duration_seconds.with_label_values(&[&to]).observe(took);
        } else {
            metrics.snapshot_send_failures.with_label_values(&[&to]).inc();
        }

        // If the inbox is full, the core retries after an election timeout.
        let _full = self.source.inbox.try_send(Event::SnapshotSent { peer, ok });
    }
}

/// Converts a storage error to the status sent to the receiver. `DataLoss` makes the receiver
/// restart the transfer from the beginning.
fn rejection(error: &StorageError) -> Status {
    match error {
        StorageError::Corrupt { .. } => Status::data_loss(error.to_string()),
        _ => Status::internal(error.to_string()),
    }
}
