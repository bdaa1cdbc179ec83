//! Load balancing as in tonic's `Channel::balance_channel`, which the `etcd-client` crate uses.
//!
//! Unlike grpc-go, tonic does not avoid an endpoint that refuses connections. Such an endpoint
//! counts as ready, and fails the next request that picks it. `examples/election/tests/channel.rs`
//! runs one script against this imitation and against tonic.

use crate::network::addresses::client_address;
use crate::network::http::{self, Sender};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared, select_all};
use hyper::{Request, Response};
use sim_machine::random::SimRng;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use tonic::Status;
use tonic::body::Body;

/// hyper's default stream window, which tonic keeps.
const WINDOW_BYTES: u32 = 2 << 20;

/// A connection attempt. It yields `None` if the connection is refused.
type Attempt = Shared<BoxFuture<'static, Option<Sender>>>;

pub(super) struct TonicBalancer {
    /// Each member, with its latest connection attempt unless a request has reported its failure.
    endpoints: Vec<(usize, Option<Attempt>)>,
    rng: SimRng,
}

/// The counterpart of `tonic::transport::Error`. A `Status` gets its code from the source.
#[derive(Debug, thiserror::Error)]
#[error("transport error")]
struct TransportError(#[source] hyper::Error);

impl TonicBalancer {
    pub(super) fn new(members: &[usize], rng: SimRng) -> TonicBalancer {
        TonicBalancer { endpoints: members.iter().map(|member| (*member, None)).collect(), rng }
    }

    /// Picks a random endpoint whose connection attempt is over, and waits if there is none.
    pub(super) async fn pick(&mut self) -> (usize, Option<Sender>) {
        loop {
            let mut ready = Vec::new();
            let mut pending = Vec::new();
            for (position, (member, attempt)) in self.endpoints.iter_mut().enumerate() {
                let attempt = attempt.get_or_insert_with(|| connect(*member));
                match attempt.clone().now_or_never() {
                    Some(sender) => ready.push((position, sender)),
                    None => pending.push(attempt.clone()),
                }
            }
            if ready.is_empty() {
                select_all(pending).await;
                continue;
            }

            // A closed connection is noticed, and redialed, only when it is picked.
            let (position, sender) = ready.swap_remove(self.rng.index(ready.len()));
            let (member, attempt) = &mut self.endpoints[position];
            match sender {
                Some(sender) if sender.is_closed() => *attempt = None,
                Some(sender) => return (*member, Some(sender)),
                None => {
                    *attempt = None;
                    return (*member, None);
                }
            }
        }
    }
}

/// Connects in the background, as the kernel does. tonic does not wait for the server's settings.
fn connect(member: usize) -> Attempt {
    let connecting = http::connect(client_address(member), false, WINDOW_BYTES);
    tokio::spawn(connecting).map(|joined| joined.ok().flatten()).boxed().shared()
}

/// Sends a request to the endpoint that was picked, and fails with tonic's codes and messages.
pub(super) async fn send(
    sender: Option<Sender>,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let Some(mut sender) = sender else {
        let mut status = Status::unavailable("tcp connect error");
        status.set_source(Arc::new(io::Error::from(ErrorKind::ConnectionRefused)));
        return Err(status);
    };

    match sender.send_request(http::with_authority(request)).await {
        Ok(response) => Ok(response.map(Body::new)),
        Err(error) => Err(Status::from_error(Box::new(TransportError(error)))),
    }
}
