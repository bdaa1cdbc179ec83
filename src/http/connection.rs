//! Serves one connection from its first byte to its end.

use crate::api::audit::Address;
use crate::env::clock::Clock;
use crate::http::authority::Lenient;
use crate::http::gathered::Gathered;
use crate::http::library;
use crate::http::places::Place;
use crate::http::site::Site;
use crate::http::turn::Turn;
use crate::tls::listener::Accepted;
use crate::tls::stream::Stream;
use futures::FutureExt;
use hyper::Request;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::future::{Future, pending, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::watch;
use tonic::codegen::StdError;

/// How long open requests may take to finish after the server stops. Watches never finish.
pub const DRAIN: Duration = Duration::from_secs(1);
/// The time for the first request. An idle client can connect again when it needs to.
const FIRST_REQUEST: Duration = Duration::from_secs(60);
/// The time for the one request on a connection beyond the limit.
const LATE: Duration = Duration::from_secs(5);

/// Serves one connection to its end. Errors concern only its client: hyper answers malformed
/// requests and closes the connection.
pub async fn serve(
    accepted: Accepted,
    site: Arc<Site>,
    mut stopped: watch::Receiver<bool>,
    _place: Place,
) {
    let address = accepted.from.map(Address).filter(|_| site.options.audit.is_some());
    let opened = tokio::select! {
        biased;
        opened = site.door.open(accepted) => opened,
        () = until_told(&mut stopped) => None,
    };
    let Some((stream, name)) = opened else { return };
    let is_secure = matches!(stream, Stream::Secure(_));
    let clock = site.handle.shared().env.clock.clone();
    let builder = library::builder(&site);
    let turn = Turn::default();
    let socket = Gathered::new(Lenient::new(stream, turn.clone()));
    let asked = AtomicBool::new(false);
    let service = service_fn(|mut request: Request<Incoming>| {
        asked.store(true, Ordering::Relaxed);
        if let Some(name) = &name {
            request.extensions_mut().insert(name.clone());
        }
        if let Some(address) = address {
            request.extensions_mut().insert(address);
        }
        site.clone().answer(request, is_secure).map(Ok::<_, Infallible>)
    });
    let mut serving = pin!(builder.serve_connection(TokioIo::new(socket.clone()), service));
    let ended = tokio::select! {
        biased;
        ended = in_turns(&turn, &socket, serving.as_mut()) => ended,
        () = until_told(&mut stopped) => {
            serving.as_mut().graceful_shutdown();
            in_turns(&turn, &socket, serving).await
        }
        () = silence(&*clock, FIRST_REQUEST, &asked) => {
            // A request that is already on its way is still answered.
            serving.as_mut().graceful_shutdown();
            tokio::select! {
                biased;
                ended = in_turns(&turn, &socket, serving) => ended,
                () = silence(&*clock, DRAIN, &asked) => return,
            }
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection ended badly");
    }
}

/// Answers one plain HTTP request on a connection beyond the limit, such as `/metrics`, and closes
/// it.
pub async fn serve_late(accepted: Accepted, site: Arc<Site>, _place: Place) {
    let Some((stream, _)) = site.door.open(accepted).await else { return };
    let is_secure = matches!(stream, Stream::Secure(_));
    let service = service_fn(|request| {
        let site = site.clone();
        async move { Ok::<_, Infallible>(site.answer_page(None, request, is_secure).await) }
    });
    let answered = library::late_builder().serve_connection(TokioIo::new(stream), service);
    tokio::select! {
        biased;
        ended = answered => {
            if let Err(error) = ended {
                tracing::debug!(%error, "a connection beyond the limit asked for nothing plain");
            }
        }
        () = site.handle.shared().env.clock.sleep(LATE) => {}
    }
}

/// Polls a connection. Each poll is a turn for its socket, and at its end the answers are sent.
async fn in_turns(
    turn: &Turn,
    socket: &Gathered<Lenient>,
    mut serving: Pin<&mut impl Future<Output = Result<(), StdError>>>,
) -> Result<(), StdError> {
    poll_fn(|cx| {
        turn.begin();
        match (serving.as_mut().poll(cx), socket.poll_send(cx)) {
            (Poll::Pending, Poll::Ready(Err(error))) => Poll::Ready(Err(error.into())),
            (served, _) => served,
        }
    })
    .await
}

async fn until_told(stopped: &mut watch::Receiver<bool>) {
    // If the sender is gone, the server is stopping too.
    drop(stopped.wait_for(|stopped| *stopped).await);
}

/// Completes after `time` if there was no request by then. Otherwise it never completes.
async fn silence(clock: &dyn Clock, time: Duration, asked: &AtomicBool) {
    clock.sleep(time).await;
    if asked.load(Ordering::Relaxed) {
        pending().await
    }
}
