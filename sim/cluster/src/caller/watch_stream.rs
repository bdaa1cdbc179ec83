//! A watch stream that is recorded in the history when closed.

use super::recording::complete;
use super::{Caller, with_metadata};
use crate::members::cluster::Cluster;
use crate::network::addresses::{any_channel, client_address};
use crate::network::http;
use detcd_proto::etcdserverpb::watch_client::WatchClient;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::etcdserverpb::{WatchRequest, WatchResponse};
use futures::stream::{BoxStream, StreamExt, TryStreamExt};
use sim_check::history::{Context, Stream, summary};
use sim_check::observation::Observation;
use sim_check::scope::ClientKind;
use sim_machine::timer;
use std::time::Duration;
use tokio::sync::mpsc;
use tonic::{Code, Status};

/// The client side of one Watch RPC. Its messages enter the history only when `close` is called.
pub struct WatchStream {
    cluster: Cluster,
    record: Stream,
    /// The gRPC code that belongs to `record.error`.
    code: Code,
    requests: mpsc::UnboundedSender<WatchRequest>,
    responses: BoxStream<'static, Result<WatchResponse, Status>>,
    /// The events of a response whose last fragment has not arrived.
    fragments: Vec<detcd_proto::mvccpb::Event>,
}

impl WatchStream {
    /// Creates a stream, which connects when it is first read. With `is_slow` it has a small HTTP/2
    /// window, so that a slow reader causes backpressure at the member.
    pub fn open(caller: &mut Caller, member: usize, is_slow: bool) -> WatchStream {
        let mut context = caller.context(member);
        if context.kind == ClientKind::Workload {
            context.requires_leader = caller.rng.chance(300);
        }

        let channel = if is_slow {
            http::narrow_channel(client_address(member), caller.rng.log_between(64, 1_024))
        } else {
            any_channel(member)
        };

        let (requests, mut outgoing) = mpsc::unbounded_channel();
        let outgoing = futures::stream::poll_fn(move |cx| outgoing.poll_recv(cx));
        let request = with_metadata(&context, outgoing);
        let opened = async move { WatchClient::new(channel).watch(request).await };
        let responses =
            futures::stream::once(opened).map_ok(tonic::Response::into_inner).try_flatten();

        WatchStream {
            cluster: caller.cluster.clone(),
            record: Stream { context, is_slow, ..Stream::default() },
            code: Code::Unavailable,
            requests,
            responses: responses.boxed(),
            fragments: Vec::new(),
        }
    }

    /// Records and queues a request. A broken stream is reported by `next`, not here.
    pub fn send(&mut self, request: RequestUnion) {
        if self.record.context.kind == ClientKind::Script {
            self.cluster.run_state().scripted_requests += 1;
            self.trace("->", &summary::watch_request(&request));
        }
        self.record.requests.push((self.cluster.event_log().now(), request.clone()));
        let _broken = self.requests.send(WatchRequest { request_union: Some(request) });
    }

    /// Records that the client stops reading for a while, so that its events may arrive late.
    pub fn mark_slow(&mut self) {
        self.record.is_slow = true;
    }

    /// Adds a line about this stream to a full trace. `arrow` is `->` or `<-`.
    pub fn trace(&self, arrow: &str, text: &str) {
        self.cluster.event_log().client_detail(&self.record.context, arrow, format_args!("{text}"));
    }

    pub fn has_ended(&self) -> bool {
        self.record.error.is_some()
    }

    /// The error that ended the stream, if any.
    pub fn status(&self) -> Option<Status> {
        self.record.error.as_ref().map(|message| Status::new(self.code, message))
    }

    /// The next response, with its fragments joined; `None` if the stream has ended, or is silent
    /// for `limit`.
    pub async fn next(&mut self, limit: Duration) -> Option<WatchResponse> {
        while !self.has_ended() {
            match timer::timeout(limit, self.responses.next()).await.ok()? {
                Some(Ok(mut response)) => {
                    self.fragments.append(&mut response.events);
                    if !response.fragment {
                        response.events = std::mem::take(&mut self.fragments);
                        if self.record.context.kind == ClientKind::Script {
                            self.trace("<-", &summary::watch_response(&response));
                        }
                        let now = self.cluster.event_log().now();
                        self.record.responses.push((now, response.clone()));
                        return Some(response);
                    }
                }
                Some(Err(status)) => {
                    self.trace("<-", &format!("Watch -> {}", status.message()));
                    self.code = status.code();
                    self.record.error = Some(status.message().to_string());
                }
                None => self.record.error = Some("the stream has ended".to_string()),
            }
        }
        None
    }

    /// Ends the stream, and adds it to the history.
    pub fn close(mut self) {
        complete(&self.cluster, &mut self.record.context);
        let Context { client, member, called_at, .. } = self.record.context;
        let count = self.record.responses.len();
        let event_log = self.cluster.event_log();
        event_log.line(format_args!("c{client} <- m{member} {count} watch responses"));

        // Events from a state that the simulator has corrupted can't be compared with the model.
        if !event_log.view().corruption[member].taints(called_at) {
            event_log.observe(Observation::Stream(self.record));
        }
    }
}
