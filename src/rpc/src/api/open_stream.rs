//! Behavior shared by all response streams: metrics, and termination on leader loss if the client
//! requested it.
//!
//! A member that is partitioned from its peers may still be reachable by clients, which would miss
//! events and lose their leases if they stayed. To avoid this, a client sends the `hasleader`
//! metadata and fails over when its stream ends with `no leader`.

use detcd_env::Clock;
use detcd_proto::{Error, to_status};
use detcd_server::RaftStatus;
use detcd_server::metrics::OpenCall;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, Stream, StreamExt};
use prost::Message;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;
use tonic::Status;

/// The number of consecutive leaderless checks after which the leader is considered lost, so that a
/// normal election does not terminate streams (etcd, `v3rpc/interceptor.go`, `maxNoLeaderCnt`).
const LEADERLESS_CHECKS_MAX: u32 = 3;

/// An accepted streaming RPC.
pub(crate) struct OpenStream {
    pub(super) call: OpenCall,
    /// See [`leader_lost`]. `None` if the client does not require a leader.
    pub(super) leader_lost: Option<BoxFuture<'static, ()>>,
}

impl OpenStream {
    /// Sends these responses until they end, or until a required leader is lost.
    pub(crate) fn respond<M: Message + 'static>(
        mut self,
        responses: impl Stream<Item = Result<M, Status>> + Send + 'static,
    ) -> BoxStream<'static, Result<M, Status>> {
        let mut responses = responses.boxed();
        let counted_responses = stream::poll_fn(move |cx| {
            if let Some(leader_lost) = &mut self.leader_lost
                && leader_lost.poll_unpin(cx).is_ready()
            {
                // This also cancels the work in progress, such as renewals that wait for a leader.
                responses = stream::iter([Err(to_status(Error::NoLeader))]).boxed();
                self.leader_lost = None;
            }

            let next = ready!(responses.poll_next_unpin(cx));
            self.call.count(&next);
            Poll::Ready(next)
        });
        counted_responses.boxed()
    }
}

/// Checks for a leader once per election timeout, and completes when it is considered lost.
pub(super) async fn leader_lost(
    clock: Arc<dyn Clock>,
    status: Arc<RaftStatus>,
    election_timeout: Duration,
) {
    let mut leaderless_checks = 0;
    while leaderless_checks < LEADERLESS_CHECKS_MAX {
        clock.sleep(election_timeout).await;
        if status.has_leader() {
            leaderless_checks = 0;
        } else {
            leaderless_checks += 1;
        }
    }
}
