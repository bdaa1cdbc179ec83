//! The channel of a user's application, which brings its own gRPC client. The channel passes bytes
//! through unchanged, and decodes a copy of each message for the trace and the timeline.

use super::recorded_rpc::{RecordedRpc, Undecodable, method_at};
use super::tonic_balancer::{TonicBalancer, send};
use super::{Caller, Metadata};
use crate::network::gateway::{PREFIX_BYTES, message_end};
use crate::network::http::Sender;
use bytes::{Bytes, BytesMut};
use detcd_env::locks::Mutex;
use detcd_proto::transport::Wire;
use futures::FutureExt;
use http_body_util::BodyExt;
use hyper::body::Frame;
use prost_reflect::{DynamicMessage, MessageDescriptor};
use sim_machine::random::SimRng;
use std::sync::Arc;
use tonic::Status;
use tonic::body::Body;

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

    let rpc = RecordedRpc::new(Arc::new(caller), member, method.clone(), /* token */ None);
    let rpc = Arc::new(Mutex::new(rpc));
    let mut request = request.map(|body| tap(body, method.input(), rpc.clone(), RecordedRpc::sent));
    if sender.is_none() {
        // Nothing will read the request, but the trace should show what has failed.
        request.body_mut().frame().now_or_never();
    }

    let response = send(sender, request).await;
    match &response {
        Ok(response) => rpc.lock().check_status(response.headers()),
        Err(status) => rpc.lock().fail(status),
    }
    Ok(response?.map(|body| tap(body, method.output(), rpc, RecordedRpc::received)))
}

/// Shows `rpc` each complete message of `body` as it passes, and how the body ends.
fn tap(
    body: Body,
    kind: MessageDescriptor,
    rpc: Arc<Mutex<RecordedRpc>>,
    on_message: fn(&mut RecordedRpc, &DynamicMessage) -> Result<(), Undecodable>,
) -> Body {
    let failed_rpc = rpc.clone();
    let mut buffer = BytesMut::new();
    let body = body.map_frame(move |frame: Frame<Bytes>| {
        if let Some(trailers) = frame.trailers_ref() {
            rpc.lock().check_status(trailers);
        }
        buffer.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
        while let Some(end) = message_end(&buffer) {
            // The trace omits a message that the application has compressed or malformed.
            let bytes = buffer.split_to(end).freeze().slice(PREFIX_BYTES..);
            if let Ok(message) = DynamicMessage::decode(kind.clone(), bytes) {
                _ = on_message(&mut rpc.lock(), &message);
            }
        }
        frame
    });

    Body::new(body.map_err(move |status| {
        failed_rpc.lock().fail(&status);
        status
    }))
}
