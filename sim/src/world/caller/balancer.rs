//! Chooses members in turn, as grpc-go does. A connection is ready once its server has sent its
//! settings, and until it has gone away.

use crate::api::refusals::NOT_SENT;
use crate::world::harness::addresses::client_address;
use crate::world::harness::http;
use crate::world::harness::http::Sender;
use crate::world::harness::owned::Owned;
use detcd_proto::Channel;
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, OnceLock};
use tonic::Status;
use tonic::body::Body;

/// A connection, or the attempt to open one.
struct Connection {
    /// It is set when the attempt has ended.
    sender: Arc<OnceLock<Option<Sender>>>,
    _connecting: Owned,
}

#[derive(Default)]
pub(super) struct Balancer {
    connections: BTreeMap<usize, Connection>,
    turn: usize,
}

impl Balancer {
    /// The next ready member, with its channel. Begins to connect to those without a connection.
    pub(super) fn pick(&mut self, members: &[usize]) -> Option<(usize, Channel)> {
        let mut ready = Vec::new();
        for member in members.iter().copied() {
            let connection = self.connections.entry(member).or_insert_with(|| connect(member));
            match connection.sender.get() {
                Some(Some(sender)) if !sender.is_closed() => ready.push((member, sender.clone())),
                Some(_) => *connection = connect(member),
                None => {}
            }
        }

        self.turn += 1;
        let (member, sender) = ready.swap_remove(self.turn.checked_rem(ready.len())?);
        Some((
            member,
            Channel::Wire(Arc::new(move |request| Box::pin(send(sender.clone(), request)))),
        ))
    }

    pub(super) fn close(&mut self, member: usize) {
        self.connections.remove(&member);
    }
}

fn connect(member: usize) -> Connection {
    let sender = Arc::new(OnceLock::new());
    let result = sender.clone();
    let task = tokio::spawn(async move {
        let connected = http::connect(client_address(member), true, http::WINDOW_BYTES).await;
        result.get_or_init(|| connected);
    });
    Connection { sender, _connecting: Owned(task) }
}

async fn send(
    mut sender: Sender,
    request: hyper::Request<Body>,
) -> Result<hyper::Response<Body>, Status> {
    let mut failure = match sender.try_send_request(http::addressed(request)).await {
        Ok(response) => return Ok(response.map(Body::new)),
        Err(failure) => failure,
    };
    let is_returned = failure.take_message().is_some();
    let error = failure.into_error();

    // A call may wait in hyper for a stream. After a GOAWAY, hyper drops it with an error of the
    // user. If it had been sent all the same, the model would see a refused write in the log.
    let cause = error.source().and_then(|cause| cause.downcast_ref::<h2::Error>());
    let is_refused =
        cause.is_some_and(|it| it.is_go_away() || it.reason() == Some(h2::Reason::REFUSED_STREAM));
    if is_returned || error.is_user() || is_refused {
        return Err(Status::unavailable(NOT_SENT));
    }
    Err(Status::unknown(format!("the connection broke: {error:?}")))
}
