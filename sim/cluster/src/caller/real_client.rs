//! Connects the production client, `detcd-client`, to the simulated network.

use super::{Caller, Metadata};
use crate::network::addresses::client_address;
use crate::network::http::{self, Sender};
use detcd_client::{Config, DialError, OpenChannel};
use detcd_env::locks::Mutex;
use detcd_proto::{Channel, decode};
use http_body_util::{BodyExt, Full};
use sim_check::history::CLIENT_TIMED_OUT;
use sim_check::history::calls::Request;
use sim_machine::timer;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;
use tonic::body::Body;

/// The length of the prefix before each gRPC message.
const FRAME_HEADER_BYTES: usize = 5;

/// One connection. Unlike tonic's channel, it sends no keepalive pings and never redials.
#[derive(Clone)]
struct Connection {
    caller: Arc<Mutex<Caller>>,
    member: usize,
    sender: Sender,
    response_delay: Duration,
}

impl Caller {
    /// The settings for a production client with these endpoints and the default timeouts. Each
    /// response is delayed by `response_delay`, and warnings go to the trace.
    pub fn real_client_config(self, endpoints: &[usize], response_delay: Duration) -> Config {
        let event_log = self.event_log().clone();
        let client = self.client;
        let caller = Arc::new(Mutex::new(self));

        let open_channel: OpenChannel = Arc::new(move |endpoint| {
            let member = endpoint[1..].parse().expect("an endpoint should look like m0");
            Box::pin(connect(caller.clone(), member, response_delay))
        });
        Config {
            endpoints: endpoints.iter().map(|member| format!("m{member}")).collect(),
            open_channel: Some(open_channel),
            on_warning: Arc::new(move |text| event_log.line(format_args!("c{client}: {text}"))),
            ..Config::default()
        }
    }
}

async fn connect(
    caller: Arc<Mutex<Caller>>,
    member: usize,
    response_delay: Duration,
) -> Result<Channel, DialError> {
    let address = client_address(member);
    let sender = http::connect(address, /* awaits_settings */ true, http::WINDOW_BYTES).await;
    let sender = sender.ok_or_else(|| DialError::other("connection refused"))?;

    let connection = Connection { caller, member, sender, response_delay };
    Ok(Channel::Wire(Arc::new(move |request| Box::pin(connection.clone().call(request)))))
}

impl Connection {
    /// Sends a request. Renewals and revocations also enter the history, with an unknown outcome,
    /// because the lease checker needs them to explain the lifetime of a lease.
    async fn call(self, request: hyper::Request<Body>) -> Result<hyper::Response<Body>, Status> {
        let parse: fn(_) -> Result<Request, Status> = match request.uri().path() {
            "/etcdserverpb.Lease/LeaseKeepAlive" => |it| decode(it).map(Request::LeaseKeepAlive),
            "/etcdserverpb.Lease/LeaseRevoke" => |it| decode(it).map(Request::LeaseRevoke),
            _ => return self.send(request).await,
        };
        let (head, body) = request.into_parts();
        let frame = body.collect().await?.to_bytes();
        let recorded = parse(frame.slice(FRAME_HEADER_BYTES..))?;
        let request = hyper::Request::from_parts(head, Body::new(Full::new(frame)));

        let mut caller = self.caller.lock().scripted(self.member, Metadata::default());
        caller.timeout = sim_plan::script::DURATION_MAX;
        let context = caller.context(self.member);

        let mut response = None;
        let sent = async {
            response = Some(self.send(request).await);
            Err(Status::unknown(CLIENT_TIMED_OUT))
        };
        drop(caller.record(context, recorded, sent).await);
        response.expect("the script should end before the timeout")
    }

    /// As in tonic, a transport error keeps its source, on which the retry policy depends.
    async fn send(
        mut self,
        request: hyper::Request<Body>,
    ) -> Result<hyper::Response<Body>, Status> {
        let response = self.sender.send_request(http::with_authority(request)).await;
        timer::sleep(self.response_delay).await;
        Ok(response.map_err(|error| Status::from_error(error.into()))?.map(Body::new))
    }
}
