//! Connects the production client, `detcd-client`, to the simulated network.

use super::{Caller, Metadata};
use crate::network::addresses::client_address;
use crate::network::http::{self, Sender};
use bytes::Bytes;
use detcd_client::{Config, DialError, OpenChannel};
use detcd_env::locks::Mutex;
use detcd_proto::etcdserverpb::WatchResponse;
use detcd_proto::{Channel, decode};
use http_body_util::{BodyExt, Full};
use sim_check::history::CLIENT_TIMED_OUT;
use sim_check::history::calls::Request;
use sim_check::scope::ClientKind;
use sim_machine::timer;
use sim_plan::fault::trigger::TriggerEvent;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;
use tonic::body::Body;

/// The length of the prefix before each gRPC message.
const FRAME_HEADER_BYTES: usize = 5;

/// The transport of one production client. Clones refer to the same client.
#[derive(Clone)]
pub(crate) struct RealTransport {
    state: Arc<Mutex<State>>,
    response_delay: Duration,
}

struct State {
    caller: Caller,
    has_connected: bool,
    /// The responses that confirmed the creation of a watch, which `ResumingWatch` does not return.
    watch_creations: Vec<WatchResponse>,
}

/// One connection. Unlike tonic's channel, it sends no keepalive pings and never redials.
#[derive(Clone)]
struct Connection {
    transport: RealTransport,
    member: usize,
    sender: Sender,
}

impl Caller {
    /// The settings for a production client with these endpoints and the default timeouts. Each
    /// response is delayed by `response_delay`, and warnings go to the trace.
    pub fn real_client_config(self, endpoints: &[usize], response_delay: Duration) -> Config {
        RealTransport::new(self, response_delay).config(endpoints)
    }
}

/// The member behind an endpoint of [`RealTransport::config`].
pub(crate) fn member_at(endpoint: &str) -> usize {
    endpoint[1..].parse().expect("an endpoint should look like m0")
}

impl RealTransport {
    pub(crate) fn new(caller: Caller, response_delay: Duration) -> RealTransport {
        let state = State { caller, has_connected: false, watch_creations: Vec::new() };
        RealTransport { state: Arc::new(Mutex::new(state)), response_delay }
    }

    /// The default settings, with this transport and these endpoints.
    pub(crate) fn config(&self, endpoints: &[usize]) -> Config {
        let caller = &self.state.lock().caller;
        let event_log = caller.event_log().clone();
        let client = caller.client;

        let transport = self.clone();
        let open_channel: OpenChannel =
            Arc::new(move |endpoint| Box::pin(transport.clone().connect(member_at(endpoint))));
        Config {
            endpoints: endpoints.iter().map(|member| format!("m{member}")).collect(),
            open_channel: Some(open_channel),
            on_warning: Arc::new(move |text| event_log.line(format_args!("c{client}: {text}"))),
            ..Config::default()
        }
    }

    /// The confirmations of all watch streams that the client has opened, oldest first.
    pub(crate) fn watch_creations(&self) -> Vec<WatchResponse> {
        self.state.lock().watch_creations.clone()
    }

    /// Runs `work`, which sends `request`. The request enters the history with an unknown outcome,
    /// and the client's own timeouts apply instead of the checkers' limits on latency.
    pub(crate) async fn record<T>(
        &self,
        member: usize,
        request: Request,
        work: impl Future<Output = T>,
    ) -> T {
        let mut caller = self.state.lock().caller.scripted(member, Metadata::default());
        caller.kind = ClientKind::Script;
        caller.timeout = sim_plan::script::DURATION_MAX;
        let context = caller.context(member);

        let mut output = None;
        let sent = async {
            output = Some(work.await);
            Err(Status::unknown(CLIENT_TIMED_OUT))
        };
        drop(caller.record(context, request, sent).await);
        output.expect("the run should end before the timeout")
    }

    async fn connect(self, member: usize) -> Result<Channel, DialError> {
        let address = client_address(member);
        let sender = http::connect(address, /* awaits_settings */ true, http::WINDOW_BYTES).await;
        let sender = sender.ok_or_else(|| DialError::other("connection refused"))?;
        self.note_connection(member);

        let connection = Connection { transport: self, member, sender };
        Ok(Channel::Wire(Arc::new(move |request| Box::pin(connection.clone().call(request)))))
    }

    fn note_connection(&self, member: usize) {
        let State { caller, has_connected, .. } = &mut *self.state.lock();
        caller.event_log().line(format_args!("c{} connects to m{member}", caller.client));
        if std::mem::replace(has_connected, true) {
            caller.event_log().fire_triggers(member, TriggerEvent::ClientReconnected);
        }
    }

    /// Wraps the responses of a watch stream, to note the first one at the moment when the client
    /// reads it.
    fn observe_creation(self, member: usize, responses: Body) -> Body {
        let mut received = Some(Vec::new());
        Body::new(responses.map_frame(move |frame| {
            if let Some(bytes) = &mut received
                && let Some(data) = frame.data_ref()
            {
                bytes.extend_from_slice(data);
                if let Some(message) = first_message(bytes) {
                    self.note_creation(member, decode(message).expect("response should decode"));
                    received = None;
                }
            }
            frame
        }))
    }

    fn note_creation(&self, member: usize, response: WatchResponse) {
        if response.canceled {
            return;
        }

        let State { caller, watch_creations, .. } = &mut *self.state.lock();
        watch_creations.push(response);
        caller.cluster.run_state().scripted_requests += 1;
        caller.event_log().fire_triggers(member, TriggerEvent::WatchCreated);
    }
}

/// The first gRPC message in `bytes`, or `None` if it is incomplete.
fn first_message(bytes: &[u8]) -> Option<Bytes> {
    let ([_, length @ ..], rest) = bytes.split_first_chunk::<FRAME_HEADER_BYTES>()?;
    rest.get(..u32::from_be_bytes(*length) as usize).map(Bytes::copy_from_slice)
}

impl Connection {
    /// Sends a request. Those that a session, a lock or a login sends also enter the history,
    /// because the checkers need them to explain the lifetime of a lease and the load on a member.
    async fn call(self, request: hyper::Request<Body>) -> Result<hyper::Response<Body>, Status> {
        let transport = self.transport.clone();
        let member = self.member;
        let parse: fn(_) -> Result<Request, Status> = match request.uri().path() {
            "/etcdserverpb.Auth/Authenticate" => |it| decode(it).map(Request::Authenticate),
            "/etcdserverpb.KV/Txn" => |it| decode(it).map(Request::Txn),
            "/etcdserverpb.Lease/LeaseGrant" => |it| decode(it).map(Request::LeaseGrant),
            "/etcdserverpb.Lease/LeaseKeepAlive" => |it| decode(it).map(Request::LeaseKeepAlive),
            "/etcdserverpb.Lease/LeaseRevoke" => |it| decode(it).map(Request::LeaseRevoke),
            "/etcdserverpb.Watch/Watch" => {
                let response = self.send(request).await?;
                return Ok(response.map(|body| transport.observe_creation(member, body)));
            }
            _ => return self.send(request).await,
        };
        let (head, body) = request.into_parts();
        let frame = body.collect().await?.to_bytes();
        let recorded = parse(frame.slice(FRAME_HEADER_BYTES..))?;
        let request = hyper::Request::from_parts(head, Body::new(Full::new(frame)));

        transport.record(member, recorded, self.send(request)).await
    }

    /// As in tonic, a transport error keeps its source, on which the retry policy depends.
    async fn send(
        mut self,
        request: hyper::Request<Body>,
    ) -> Result<hyper::Response<Body>, Status> {
        let response = self.sender.send_request(http::with_authority(request)).await;
        timer::sleep(self.transport.response_delay).await;
        Ok(response.map_err(|error| Status::from_error(error.into()))?.map(Body::new))
    }
}
