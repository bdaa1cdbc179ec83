//! A watch that survives the failure of its stream.

use crate::client::Client;
use crate::error::{Error, Result};
use crate::retry::{ATTEMPT_TIMEOUT, Retry};
use crate::watch::{Watch, WithoutLeader};
use detcd_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use std::sync::Arc;
use tokio::sync::Notify;
use tonic::Status;

/// A watch that resumes on another member after an outage, without skipping or repeating an event.
pub struct ResumingWatch {
    client: Client,
    /// The request for the next stream. It starts at the first revision that was not delivered.
    create: WatchCreateRequest,
    without_leader: WithoutLeader,
    stream: Option<Watch>,
    progress_requests: Arc<Notify>,
}

impl ResumingWatch {
    /// Creates a watch, which is opened by the first call to [`ResumingWatch::next`].
    pub fn new(client: Client, create: WatchCreateRequest) -> ResumingWatch {
        ResumingWatch {
            client,
            create,
            without_leader: WithoutLeader::Fail,
            stream: None,
            progress_requests: Arc::default(),
        }
    }

    /// Keeps the stream open while its member has no leader, instead of failing over.
    pub(crate) fn waiting_for_leader(self) -> ResumingWatch {
        ResumingWatch { without_leader: WithoutLeader::Wait, ..self }
    }

    /// A handle whose `notify_one` requests a progress notification, even while `next` is waiting.
    pub fn progress_requests(&self) -> Arc<Notify> {
        self.progress_requests.clone()
    }

    /// Waits for events, a progress notification or a cancellation, for as long as the cluster is
    /// unavailable. A response with `canceled` set ends the watch; see [`cancel_reason`].
    ///
    /// # Errors
    /// Returns `Error::Status` if a member rejects the stream, and `Error::Login` if
    /// reauthentication fails.
    pub async fn next(&mut self) -> Result<WatchResponse> {
        let mut retry = Retry::persistent(ATTEMPT_TIMEOUT);
        loop {
            let response = match self.receive(&mut retry).await {
                Ok(response) => response,
                Err(error) => {
                    self.stream = None;
                    self.client.recover(&mut retry, error).await?;
                    continue;
                }
            };

            // A member reports a stale token by canceling the watch, so the retry policy examines
            // the reason. If it has no remedy, the cancellation is final.
            if response.canceled {
                self.stream = None;
                let error = Status::unknown(&response.cancel_reason).into();
                match self.client.recover(&mut retry, error).await {
                    Ok(()) => continue,
                    Err(error @ Error::Login(_)) => return Err(error),
                    Err(_) => return Ok(response),
                }
            }

            self.advance(&response);
            if !response.created || !response.events.is_empty() {
                return Ok(response);
            }

            // The outage is over, although the next event may be a long time away.
            retry = Retry::persistent(ATTEMPT_TIMEOUT);
        }
    }

    /// Closes the watch, and returns a client for the member that served it last.
    pub(crate) fn into_client(self) -> Client {
        self.client
    }

    /// Receives one response, opening a stream if there is none.
    async fn receive(&mut self, retry: &mut Retry) -> Result<WatchResponse> {
        let Some(stream) = &mut self.stream else {
            let opening = async {
                let create = self.create.clone();
                let mut stream = self.client.open_watch(create, self.without_leader).await?;
                let response = stream.message().await?.ok_or_else(stream_ended)?;
                Ok((stream, response))
            };
            let (stream, response) = retry.attempt(opening).await?;
            self.stream = Some(stream);
            return Ok(response);
        };

        loop {
            tokio::select! {
                biased;
                () = self.progress_requests.notified() => stream.request_progress(),
                // Whatever breaks an established stream is an outage. If the cause is permanent,
                // the member also rejects the next stream.
                received = stream.message() => return match received {
                    Ok(response) => response.ok_or_else(stream_ended),
                    Err(error) if error.is_outage() => Err(error),
                    Err(error) => Err(Status::unavailable(error.to_string()).into()),
                },
            }
        }
    }

    /// Moves the start revision past everything that `response` covers.
    fn advance(&mut self, response: &WatchResponse) {
        let revision = response.header.map_or(0, |header| header.revision);
        let start = &mut self.create.start_revision;

        if let Some(last) = response.events.last().and_then(|event| event.kv.as_ref()) {
            *start = last.mod_revision + 1;
        } else if !response.created || *start == 0 {
            // A progress notification covers its revision, and a watch "from now" begins after it.
            *start = (*start).max(revision + 1);
        }
    }
}

fn stream_ended() -> Error {
    Status::unavailable("the member closed the watch stream").into()
}

/// Why the server canceled a watch, in the words of clientv3's `WatchResponse.Err`.
pub fn cancel_reason(response: &WatchResponse) -> String {
    if !response.cancel_reason.is_empty() {
        return response.cancel_reason.clone();
    }

    // Without a reason, etcd's client derives the error from the compact revision.
    let error = if response.compact_revision == 0 {
        detcd_proto::Error::FutureRevision
    } else {
        detcd_proto::Error::Compacted
    };
    detcd_proto::to_status(error).message().to_string()
}
