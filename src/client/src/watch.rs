//! A watch stream with a single watcher.

use crate::client::Client;
use crate::error::Result;
use detcd_proto::etcdserverpb::watch_client::WatchClient;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use futures::{StreamExt, stream};
use tokio::sync::mpsc;
use tonic::Streaming;

/// An open watch, which is canceled on drop.
pub struct Watch {
    progress_requests: mpsc::UnboundedSender<()>,
    responses: Streaming<WatchResponse>,
}

/// What a watch stream does while its member has no leader.
#[derive(Clone, Copy)]
pub(crate) enum WithoutLeader {
    /// The stream fails, so that the client can try another member.
    Fail,
    /// The stream stays open. The member keeps the watcher's position, so a compaction of revisions
    /// without matching events does not cancel the watch.
    Wait,
}

impl Client {
    /// Opens a watch, which fails when the member has no leader. For a watch that survives
    /// outages, use [`ResumingWatch`](crate::ResumingWatch).
    ///
    /// # Errors
    /// Returns `Error::Status` if the stream cannot be opened.
    pub async fn watch(&self, create: WatchCreateRequest) -> Result<Watch> {
        self.open_watch(create, WithoutLeader::Fail).await
    }

    pub(crate) async fn open_watch(
        &self,
        create: WatchCreateRequest,
        without_leader: WithoutLeader,
    ) -> Result<Watch> {
        // The request stream first creates the watch, then carries progress requests.
        let (progress_requests, mut receiver) = mpsc::unbounded_channel();
        let progress = stream::poll_fn(move |cx| receiver.poll_recv(cx))
            .map(|()| RequestUnion::ProgressRequest(WatchProgressRequest {}));
        let requests = stream::iter([RequestUnion::CreateRequest(create)]).chain(progress);

        let requests = requests.map(|request| WatchRequest { request_union: Some(request) });
        let request = match without_leader {
            WithoutLeader::Fail => self.request_requiring_leader(requests),
            WithoutLeader::Wait => self.request(requests),
        };

        let mut stub = WatchClient::new(self.channel()).max_decoding_message_size(usize::MAX);
        Ok(Watch { progress_requests, responses: stub.watch(request).await?.into_inner() })
    }
}

impl Watch {
    /// The next response, or `None` at the end of the stream. The first one has `created` set.
    ///
    /// # Errors
    /// Returns `Error::Status` if the stream fails, for example because the connection or the
    /// leader is lost.
    pub async fn message(&mut self) -> Result<Option<WatchResponse>> {
        Ok(self.responses.message().await?)
    }

    /// Asks for a progress notification: a response without events, with the current revision.
    pub fn request_progress(&self) {
        // If the stream has ended, `message` will report it.
        let _ended = self.progress_requests.send(());
    }
}
