//! Coordinates snapshot transfers to a follower that cannot dial the leader.
//!
//! A follower normally calls `FetchSnapshot` on its bulk connection. If it has none, the leader
//! opens the stream by calling `PushSnapshot` with each snapshot offer (`checkpoints/pusher.rs`).
//! The follower still drives the transfer: it responds with the request that it would have sent,
//! and receives the same chunks. Retrying and resuming therefore work alike in both directions.

use detcd_env::Signal;
use detcd_env::locks::Mutex;
use detcd_proto::raftpb::{FetchSnapshotRequest, PushedChunk, SnapshotChunk};
use detcd_raft::NodeId;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use std::collections::BTreeSet;
use tokio::sync::oneshot;
use tonic::{Code, Status, Streaming};

/// The chunks of a snapshot transfer. An error ends the transfer.
pub(crate) type Chunks = BoxStream<'static, Result<SnapshotChunk, Status>>;

/// The `PushSnapshot` calls that this member must make, and the one that it is waiting for.
#[derive(Default)]
pub(crate) struct Pushes {
    /// The followers that were offered a snapshot and have not been called since.
    due: Signal<BTreeSet<NodeId>>,
    /// A member receives only one snapshot at a time.
    awaited: Mutex<Option<AwaitedPush>>,
}

struct AwaitedPush {
    from: NodeId,
    request: FetchSnapshotRequest,
    chunks: oneshot::Sender<Chunks>,
}

impl Pushes {
    /// Records that a follower without a connection to this member was offered a snapshot.
    pub(super) fn schedule(&self, to: NodeId) {
        self.due.update(|due| _ = due.insert(to));
    }

    /// Waits for followers that must be called.
    pub(crate) async fn take_due(&self) -> BTreeSet<NodeId> {
        let due = self.due.wait_for(|due| !due.is_empty()).await;
        self.due.update(|all| all.retain(|id| !due.contains(id)));
        due
    }

    /// Waits for the next `PushSnapshot` call of a peer, and responds to it with `request`.
    /// Dropping the chunks ends the call.
    pub(crate) async fn receive(&self, from: NodeId, request: FetchSnapshotRequest) -> Chunks {
        let (chunks, accepted) = oneshot::channel();
        *self.awaited.lock() = Some(AwaitedPush { from, request, chunks });
        accepted.await.unwrap_or_else(|_| stream::empty().boxed())
    }

    /// Accepts a `PushSnapshot` call whose header has been read, and returns its response stream.
    /// The stream is empty unless `receive` is waiting for this peer.
    pub(crate) fn accept(
        &self,
        from: NodeId,
        pushed: Streaming<PushedChunk>,
    ) -> BoxStream<'static, FetchSnapshotRequest> {
        let Some(awaited) = self.awaited.lock().take_if(|awaited| awaited.from == from) else {
            return stream::empty().boxed();
        };

        // Ending the response would cancel the call, so it stays open for as long as the chunks,
        // which own `reading`, exist.
        let (reading, dropped) = oneshot::channel::<()>();
        let chunks = pushed.map(move |pushed| {
            let _owned = &reading;
            from_wire(pushed?)
        });
        if awaited.chunks.send(chunks.boxed()).is_err() {
            return stream::empty().boxed();
        }

        let end = dropped.map(|_| stream::empty()).flatten_stream();
        stream::iter([awaited.request]).chain(end).boxed()
    }
}

/// Encodes an item of [`Chunks`]. A gRPC client has no other way to end its stream with a status.
pub(crate) fn to_wire(chunk: Result<SnapshotChunk, Status>) -> PushedChunk {
    match chunk {
        Ok(chunk) => PushedChunk { chunk: Some(chunk), ..PushedChunk::default() },
        Err(status) => PushedChunk {
            error_code: status.code() as i32,
            error_message: status.message().to_string(),
            ..PushedChunk::default()
        },
    }
}

fn from_wire(pushed: PushedChunk) -> Result<SnapshotChunk, Status> {
    let PushedChunk { chunk, error_code, error_message, .. } = pushed;
    chunk.ok_or_else(|| Status::new(Code::from_i32(error_code), error_message))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `DataLoss` tells the receiver not to resume the transfer.
    #[test]
    fn sender_error_keeps_its_code() {
        let status = from_wire(to_wire(Err(Status::data_loss("corrupt")))).unwrap_err();
        assert_eq!((status.code(), status.message()), (Code::DataLoss, "corrupt"));
    }
}
