//! Adds the messages of one RPC from a user's own client to the history. A watch enters it as a
//! stream, and any other request as a call.

use super::Caller;
use super::recording::{OpenCall, complete};
use crate::event_log::SharedEventLog;
use detcd_proto::etcdserverpb::{RangeResponse, RangeStreamResponse, WatchRequest, WatchResponse};
use detcd_proto::mvccpb::{Event, KeyValue};
use detcd_rpc::http::DESCRIPTORS;
use hyper::HeaderMap;
use prost::Message;
use prost_reflect::{DynamicMessage, MethodDescriptor};
use sim_check::history::calls::{Request, Response};
use sim_check::history::rejections::rejection;
use sim_check::history::{Context, Stream, summary};
use sim_check::observation::{Observation, StreamChange};
use std::collections::VecDeque;
use std::sync::Arc;
use tonic::{Code, Status};

/// A message cannot be recorded, or bytes do not follow their protocol.
pub(super) struct Undecodable;

/// Why the history has no response to a request. The request may have taken effect in each case.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum Unanswered {
    /// Only the client knows whether it has timed out, lost interest or been killed.
    #[error("the client abandoned the request")]
    Abandoned,
    #[error("the member ended the stream without a response")]
    StreamEnded,
    #[error("the connection was reset before a response arrived")]
    ConnectionReset,
    #[error("the connection was closed before a response arrived")]
    ConnectionClosed,
    /// The client may have received one.
    #[error("the response was not recorded")]
    NotRecorded,
}

pub(super) struct RecordedRpc {
    caller: Arc<Caller>,
    member: usize,
    method: MethodDescriptor,
    token: Option<String>,
    /// The requests that have no response yet. Only a keep-alive stream has more than one.
    pending: VecDeque<OpenCall>,
    /// For a watch, its position in the history.
    stream: Option<usize>,
    /// The events of a watch response whose last fragment has not passed.
    fragments: Vec<Event>,
    /// The keys in the earlier chunks of a streamed range.
    chunks: Vec<KeyValue>,
}

impl RecordedRpc {
    pub(super) fn new(
        caller: Arc<Caller>,
        member: usize,
        method: MethodDescriptor,
        token: Option<String>,
    ) -> RecordedRpc {
        let mut rpc = RecordedRpc {
            caller,
            member,
            method,
            token,
            pending: VecDeque::new(),
            stream: None,
            fragments: Vec::new(),
            chunks: Vec::new(),
        };
        if rpc.method.name() == "Watch" {
            // The history may be checked while the stream is open, and can see any later entry.
            let mut context = rpc.context();
            context.window.last = u64::MAX;

            rpc.stream = Some(rpc.caller.event_log().view().history.streams.len());
            rpc.event_log().observe(Observation::Stream(Stream { context, ..Stream::default() }));
        }
        rpc
    }

    pub(super) fn sent(&mut self, message: &DynamicMessage) -> Result<(), Undecodable> {
        if self.stream.is_some() {
            if let WatchRequest { request_union: Some(request) } = typed(message)? {
                self.trace("->", &summary::watch_request(&request));
                self.update_stream(StreamChange::Sent(request));
            }
            return Ok(());
        }

        let request = match self.method.name() {
            "Observe" => Request::Observe(typed(message)?),
            "RangeStream" => Request::RangeStream(typed(message)?),
            "Snapshot" => Request::Stream("Snapshot"),
            name => Request::of(name, message).ok_or(Undecodable)?,
        };
        self.pending.push_back(self.caller.open_call(self.context(), request));
        Ok(())
    }

    pub(super) fn received(&mut self, message: &DynamicMessage) -> Result<(), Undecodable> {
        let response = match self.method.name() {
            "Watch" => return self.received_watch_response(typed(message)?),
            "RangeStream" => {
                let chunk = typed::<RangeStreamResponse>(message)?.range_response;
                let mut chunk = chunk.unwrap_or_default();
                self.chunks.append(&mut chunk.kvs);
                // Only the last chunk has a header.
                if chunk.header.is_none() {
                    return Ok(());
                }
                Response::Range(RangeResponse { kvs: std::mem::take(&mut self.chunks), ..chunk })
            }
            "Snapshot" => Response::Stream(None),
            name => Response::of(name, message).ok_or(Undecodable)?,
        };

        // A snapshot or an observer counts as answered by its first response.
        if let Some(call) = self.pending.pop_front() {
            call.finish(Ok(response));
        }
        Ok(())
    }

    /// Fails the RPC if these headers or trailers have an error status.
    pub(super) fn check_status(&mut self, headers: &HeaderMap) {
        if let Some(status) = Status::from_header_map(headers)
            && status.code() != Code::Ok
        {
            self.fail(&status);
        }
    }

    pub(super) fn fail(&mut self, status: &Status) {
        if self.pending.is_empty() {
            self.trace("<-", &format!("{} -> {}", self.method.name(), status.message()));
        }

        // A rejection concerns only the oldest request.
        while let Some(call) = self.pending.pop_front() {
            call.finish(Err(status.clone()));
            if rejection(status.message()).is_some() {
                return;
            }
        }
    }

    /// Ends the requests that have no response yet.
    pub(super) fn abort(&mut self, reason: Unanswered) {
        for call in &mut self.pending {
            call.outcome = Err(Status::unknown(reason.to_string()));
        }
        self.pending.clear();
    }

    fn received_watch_response(&mut self, mut response: WatchResponse) -> Result<(), Undecodable> {
        let called_at = self.stream_context().map_or(0, |context| context.called_at);

        // Events from a state that the simulator has corrupted can't be compared with the model.
        if self.event_log().view().corruption[self.member].taints(called_at) {
            return Err(Undecodable);
        }

        // A watcher that has chosen the ID -1 cannot be told apart from its stream.
        if response.created && !response.canceled && response.watch_id == -1 {
            return Err(Undecodable);
        }

        self.fragments.append(&mut response.events);
        if !response.fragment {
            response.events = std::mem::take(&mut self.fragments);
            self.trace("<-", &summary::watch_response(&response));
            self.update_stream(StreamChange::Received(response));
        }
        Ok(())
    }

    fn event_log(&self) -> &SharedEventLog {
        self.caller.event_log()
    }

    /// The context of a call that begins now.
    fn context(&self) -> Context {
        let context = self.caller.context(self.member);
        Context { token: self.token.clone(), logged_in_at: 0, ..context }
    }

    /// Adds a hashed line, so that a replay also verifies the messages that are not calls.
    fn trace(&self, arrow: &str, text: &str) {
        self.event_log().client_line(&self.context(), arrow, text);
    }

    /// Changes the record of a watch, which then lasts until now.
    fn update_stream(&self, change: StreamChange) {
        if let Some(number) = self.stream {
            self.event_log().observe(Observation::StreamChanged { number, change });
        }
    }

    /// The context in the record of a watch.
    fn stream_context(&self) -> Option<Context> {
        Some(self.event_log().view().history.streams.get(self.stream?)?.context.clone())
    }
}

impl Drop for RecordedRpc {
    fn drop(&mut self) {
        // Nothing is recorded while the run is torn down.
        if madsim::runtime::Handle::try_current().is_err() || std::thread::panicking() {
            return;
        }

        self.abort(Unanswered::Abandoned);

        if let Some(mut context) = self.stream_context() {
            complete(&self.caller.cluster, &mut context);
            self.update_stream(StreamChange::Context(context));
        }
    }
}

fn typed<T: Message + Default>(message: &DynamicMessage) -> Result<T, Undecodable> {
    message.transcode_to().map_err(|_| Undecodable)
}

/// The RPC of the etcd API at a gRPC path.
pub(super) fn method_at(path: &str) -> Option<MethodDescriptor> {
    let (service, name) = path.strip_prefix('/')?.split_once('/')?;
    if service.starts_with("grpc.") {
        return None;
    }
    DESCRIPTORS.get_service_by_name(service)?.methods().find(|method| method.name() == name)
}
