//! The channel of a user's application, which brings its own gRPC client. The channel passes bytes
//! through unchanged, and decodes a copy of each message for the trace and the timeline.

use super::recording::OpenCall;
use super::tonic_balancer::{TonicBalancer, send};
use super::{Caller, Metadata};
use crate::network::gateway::{PREFIX_BYTES, message_end};
use crate::network::http::Sender;
use bytes::{Bytes, BytesMut};
use detcd_env::locks::Mutex;
use detcd_proto::etcdserverpb::{WatchRequest, WatchResponse};
use detcd_proto::transport::Wire;
use detcd_rpc::http::DESCRIPTORS;
use futures::FutureExt;
use http_body_util::BodyExt;
use hyper::HeaderMap;
use hyper::body::Frame;
use prost_reflect::{DynamicMessage, MessageDescriptor, MethodDescriptor};
use sim_check::history::calls::{Request, Response};
use sim_check::history::{Stream, summary};
use sim_machine::random::SimRng;
use std::collections::VecDeque;
use std::sync::Arc;
use tonic::body::Body;
use tonic::{Code, Status};

impl Caller {
    /// A channel to all current members that behaves like tonic's. `rng` picks the endpoints.
    pub fn application_wire(self, rng: SimRng) -> Wire {
        let balancer = TonicBalancer::new(&self.cluster.current(), rng);
        let balancer = Arc::new(tokio::sync::Mutex::new(balancer));
        Arc::new(move |request| {
            let caller = self.scripted_balanced(&[], Metadata::default());
            let balancer = balancer.clone();
            Box::pin(async move {
                let (member, sender) = balancer.lock().await.pick().await;
                call(caller, member, sender, request).await
            })
        })
    }
}

async fn call(
    caller: Caller,
    member: usize,
    sender: Option<Sender>,
    request: hyper::Request<Body>,
) -> Result<hyper::Response<Body>, Status> {
    let Some(method) = method_at(request.uri().path()) else { return send(sender, request).await };

    let rpc = Arc::new(Mutex::new(RecordedRpc::new(caller, member, method)));
    let mut request = request.map(|body| tap(body, rpc.clone(), RecordedRpc::sent));
    if sender.is_none() {
        // Nothing will read the request, but the trace should show what has failed.
        request.body_mut().frame().now_or_never();
    }

    let response = send(sender, request).await;
    match &response {
        Ok(response) => rpc.lock().check_status(response.headers()),
        Err(status) => rpc.lock().fail(status),
    }
    Ok(response?.map(|body| tap(body, rpc, RecordedRpc::received)))
}

fn method_at(path: &str) -> Option<MethodDescriptor> {
    let (service, name) = path.strip_prefix('/')?.split_once('/')?;
    DESCRIPTORS.get_service_by_name(service)?.methods().find(|method| method.name() == name)
}

/// Shows `rpc` each complete message of `body` as it passes, and how the body ends.
fn tap(body: Body, rpc: Arc<Mutex<RecordedRpc>>, on_message: fn(&mut RecordedRpc, Bytes)) -> Body {
    let failed_rpc = rpc.clone();
    let mut buffer = BytesMut::new();
    let body = body.map_frame(move |frame: Frame<Bytes>| {
        if let Some(trailers) = frame.trailers_ref() {
            rpc.lock().check_status(trailers);
        }
        buffer.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
        while let Some(end) = message_end(&buffer) {
            on_message(&mut rpc.lock(), buffer.split_to(end).freeze().slice(PREFIX_BYTES..));
        }
        frame
    });

    Body::new(body.map_err(move |status| {
        failed_rpc.lock().fail(&status);
        status
    }))
}

/// One RPC. A watch stream enters the history as a stream, and any other request as a call.
struct RecordedRpc {
    caller: Caller,
    member: usize,
    method: MethodDescriptor,
    /// The requests that have no response yet. Only a keep-alive stream has more than one.
    pending: VecDeque<OpenCall>,
    /// For a watch stream, its position in the history.
    stream: Option<usize>,
}

impl RecordedRpc {
    fn new(caller: Caller, member: usize, method: MethodDescriptor) -> RecordedRpc {
        let mut stream = None;
        if method.name() == "Watch" {
            let context = caller.context(member);
            let streams = &mut caller.event_log().lock().history.streams;
            stream = Some(streams.len());
            streams.push(Stream { context, ..Stream::default() });
        }
        RecordedRpc { caller, member, method, pending: VecDeque::new(), stream }
    }

    fn sent(&mut self, bytes: Bytes) {
        let Some(message) = decode(self.method.input(), bytes) else { return };
        if self.stream.is_some() {
            let Ok(WatchRequest { request_union: Some(request) }) = message.transcode_to() else {
                return;
            };
            let now = self.caller.event_log().now();
            self.trace("->", &summary::watch_request(&request));
            return self.update_stream(|stream| stream.requests.push((now, request)));
        }

        let request = match self.method.name() {
            "Observe" => message.transcode_to().ok().map(Request::Observe),
            "RangeStream" => message.transcode_to().ok().map(Request::RangeStream),
            "Snapshot" => Some(Request::Stream("Snapshot")),
            name => Request::of(name, &message),
        };
        let context = self.caller.context(self.member);
        self.pending.extend(request.map(|request| self.caller.open_call(context, request)));
    }

    fn received(&mut self, bytes: Bytes) {
        let Some(message) = decode(self.method.output(), bytes) else { return };
        if self.stream.is_some() {
            let Ok(response) = message.transcode_to::<WatchResponse>() else { return };
            let now = self.caller.event_log().now();
            self.trace("<-", &summary::watch_response(&response));
            return self.update_stream(|stream| stream.responses.push((now, response)));
        }

        // A stream of responses counts as answered by the first.
        if let Some(mut call) = self.pending.pop_front() {
            let response = Response::of(self.method.name(), &message);
            call.outcome = Ok(response.unwrap_or(Response::Stream(None)));
        }
    }

    /// Fails the RPC if these headers or trailers have an error status.
    fn check_status(&mut self, headers: &HeaderMap) {
        if let Some(status) = Status::from_header_map(headers)
            && status.code() != Code::Ok
        {
            self.fail(&status);
        }
    }

    fn fail(&mut self, status: &Status) {
        if self.pending.is_empty() {
            self.trace("<-", &format!("{} -> {}", self.method.name(), status.message()));
        }
        for mut call in self.pending.drain(..) {
            call.outcome = Err(status.clone());
            drop(call);
        }
    }

    fn trace(&self, arrow: &str, text: &str) {
        let context = self.caller.context(self.member);
        self.caller.event_log().client_detail(&context, arrow, format_args!("{text}"));
    }

    /// Changes the record of a watch stream, which then lasts until now.
    fn update_stream(&self, change: impl FnOnce(&mut Stream)) {
        let mut event_log = self.caller.event_log().lock();
        if let Some(stream) = self.stream.and_then(|at| event_log.history.streams.get_mut(at)) {
            change(stream);
            stream.context.returned_at = Some(self.caller.event_log().now());
        }
    }
}

impl Drop for RecordedRpc {
    fn drop(&mut self) {
        // Nothing is recorded while the run is torn down.
        if madsim::runtime::Handle::try_current().is_ok() && !std::thread::panicking() {
            self.update_stream(|_| {});
        }
    }
}

/// Returns `None` for a message that the application has compressed or malformed.
fn decode(descriptor: MessageDescriptor, bytes: Bytes) -> Option<DynamicMessage> {
    DynamicMessage::decode(descriptor, bytes).ok()
}
