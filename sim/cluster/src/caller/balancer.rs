//! Round-robin load balancing, as in grpc-go. A connection is ready from the server's SETTINGS
//! frame until it is closed or gets a GOAWAY.

use crate::network::addresses::client_address;
use crate::network::http;
use crate::network::http::Sender;
use crate::owned::AbortOnDrop;
use detcd_proto::Channel;
use sim_check::history::rejections::NOT_SENT;
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, OnceLock};
use tonic::Status;
use tonic::body::Body;

/// A connection, or the attempt to open one.
struct Connection {
    /// Unset while connecting. Then it holds the sender, or `None` if connecting failed.
    sender: Arc<OnceLock<Option<Sender>>>,
    _connecting: AbortOnDrop,
}

#[derive(Default)]
pub(super) struct Balancer {
    connections: BTreeMap<usize, Connection>,
    /// The number of picks so far.
    picks: usize,
}

impl Balancer {
    /// The next ready member, with its channel. Begins to connect to those without a connection.
    pub(super) fn pick(&mut self, members: &[usize]) -> Option<(usize, Channel)> {
        let mut ready = Vec::new();
        for member in members.iter().copied() {
            let connection = self.connections.entry(member).or_insert_with(|| connect(member));
            match connection.sender.get() {
                Some(Some(sender)) if !sender.is_closed() => ready.push((member, sender.clone())),
                // Connecting has failed, or the connection has closed since.
                Some(_) => *connection = connect(member),
                None => {} // Still connecting.
            }
        }

        self.picks += 1;
        if ready.is_empty() {
            return None;
        }
        let (member, sender) = ready.swap_remove(self.picks % ready.len());
        let channel =
            Channel::Wire(Arc::new(move |request| Box::pin(send(sender.clone(), request))));
        Some((member, channel))
    }

    /// Drops the connection to `member`. The next `pick` reconnects.
    pub(super) fn close(&mut self, member: usize) {
        self.connections.remove(&member);
    }
}

/// Begins to connect to the member's client port in the background.
fn connect(member: usize) -> Connection {
    let sender = Arc::new(OnceLock::new());
    let result = sender.clone();
    let task = tokio::spawn(async move {
        let connected = http::connect(
            client_address(member),
            /* awaits_settings */ true,
            http::WINDOW_BYTES,
        )
        .await;
        result.get_or_init(|| connected);
    });
    Connection { sender, _connecting: AbortOnDrop(task) }
}

/// Sends a request. Fails with [`NOT_SENT`] if the server has certainly not processed it.
async fn send(
    mut sender: Sender,
    request: hyper::Request<Body>,
) -> Result<hyper::Response<Body>, Status> {
    let mut failure = match sender.try_send_request(http::with_authority(request)).await {
        Ok(response) => return Ok(response.map(Body::new)),
        Err(failure) => failure,
    };
    let is_unsent = failure.take_message().is_some();
    let error = failure.into_error();

    // A call may be queued in hyper until a stream is free. After a GOAWAY, hyper drops it with a
    // "user" error, so that counts as not sent. If this were wrong, the model would find a rejected
    // write in the log.
    let cause = error.source().and_then(|cause| cause.downcast_ref::<h2::Error>());
    let is_rejected = cause.is_some_and(|cause| {
        cause.is_go_away() || cause.reason() == Some(h2::Reason::REFUSED_STREAM)
    });
    if is_unsent || error.is_user() || is_rejected {
        return Err(Status::unavailable(NOT_SENT));
    }
    Err(Status::unknown(format!("the connection broke: {error:?}")))
}
