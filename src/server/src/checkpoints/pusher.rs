//! Sends snapshots to followers that cannot dial the leader (see `transport/pushes.rs`).

use super::snapshots::Snapshots;
use crate::transport::peer::Peer;
use crate::transport::pushes::to_wire;
use detcd_proto::raftpb::{FetchSnapshotRequest, PushedChunk};
use detcd_raft::NodeId;
use futures::channel::mpsc;
use futures::{SinkExt, StreamExt, stream};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::task::JoinHandle;
use tonic::Status;

/// The task of one `PushSnapshot` call, which is aborted on drop.
struct Call(JoinHandle<()>);

impl Drop for Call {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Calls `PushSnapshot` when such a follower is offered a snapshot, unless the previous call to it
/// is still open. Runs until it is aborted.
pub(crate) async fn run(snapshots: Arc<Snapshots>) {
    let mut calls: BTreeMap<NodeId, Call> = BTreeMap::new();
    loop {
        let due = snapshots.peers.pushes.take_due().await;
        calls.retain(|_, call| !call.0.is_finished());
        for to in due {
            calls.entry(to).or_insert_with(|| Call(tokio::spawn(push(snapshots.clone(), to))));
        }
    }
}

/// Makes one call, which lasts no longer than the connection. After a failure, the next offer
/// causes another call.
async fn push(snapshots: Arc<Snapshots>, to: NodeId) {
    let Some(peer) = snapshots.peers.get(to) else { return };
    tokio::select! {
        biased;
        () = peer.disconnected() => {}
        ended = call(&snapshots, to, &peer) => {
            if let Err(status) = ended {
                tracing::debug!(%status, "snapshot push failed");
            }
        }
    }
}

async fn call(snapshots: &Arc<Snapshots>, to: NodeId, peer: &Peer) -> Result<(), Status> {
    let header = PushedChunk { header: Some(peer.header()), ..PushedChunk::default() };
    let (sender, chunks) = mpsc::channel(0);
    let mut client = peer.connected().await;
    let response = client.push_snapshot(stream::iter([header]).chain(chunks)).await?;

    let mut requests = response.into_inner();
    let Some(request) = requests.message().await? else { return Ok(()) };

    // The follower ends the call once it has read the last chunk, or to abort the transfer.
    tokio::select! {
        biased;
        ended = requests.message() => ended.map(drop),
        never = send_chunks(snapshots, to, &request, sender) => match never {},
    }
}

/// Sends the requested chunks, waiting for the transport to take each one.
async fn send_chunks(
    snapshots: &Arc<Snapshots>,
    to: NodeId,
    request: &FetchSnapshotRequest,
    mut sender: mpsc::Sender<PushedChunk>,
) -> Infallible {
    let opened = snapshots.open(to, request).await;
    let mut chunks = opened.unwrap_or_else(|status| stream::iter([Err(status)]).boxed());

    // The receiver may be removed during the transfer.
    while let Some(chunk) = chunks.next().await
        && snapshots.peers.get(to).is_some()
        && sender.send(to_wire(chunk)).await.is_ok()
    {}

    drop((chunks, sender));
    std::future::pending().await
}
