//! Responds to probes while a member loads its data, before there is a server to ask.

use crate::http::gateway::paths::behind_prefix;

use crate::http::host_policy::HostPolicy;
use crate::http::{plain, settings};
use crate::transport::dialer::EmptyMember;
use detcd_env::{Clock, Signal};
use detcd_net::{Accepted, Listen, Opened};
use futures::StreamExt;
use futures::future::{AbortHandle, abortable, join_all};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use std::collections::VecDeque;
use std::future::{pending, ready};
use std::sync::Arc;
use tonic::body::Body;

use std::time::Duration;

/// Most starts are over by then. Their early clients wait in the listen queue, and are served.
const DELAY: Duration = Duration::from_secs(1);
/// The time for the handshake and the one request of a connection.
const TIME: Duration = Duration::from_secs(2);
/// A connection is closed when so many have come after it. So silent ones delay no probe.
const CONNECTIONS_MAX: usize = 128;

/// Responds to plain HTTP/1 requests for the member `name`, and closes the connections of all
/// calls. It never completes; the caller drops it when the server has started. `waits` has the
/// reason while the member has no data.
pub(crate) async fn serve(
    clients: &[Box<dyn Listen>],
    probes: &[Box<dyn Listen>],
    (name, waits): (&str, &Signal<Option<String>>),
    policy: &HostPolicy,
    clock: &Arc<dyn Clock>,
) {
    clock.sleep(DELAY).await;
    let page = |request: &Request<Incoming>| plain::serve_starting(name, waits.get(), request);
    serve_ports(&[(clients, Port::Clients), (probes, Port::Probes)], &page, policy, clock).await;
}

/// Tells the other members that this one has no data (`startup/auto_join.rs`). It never completes.
pub(crate) async fn serve_empty(
    peers: &[Box<dyn Listen>],
    member: &EmptyMember,
    policy: &HostPolicy,
    clock: &Arc<dyn Clock>,
) {
    let page = |request: &Request<Incoming>| plain::serve_empty(member, request);
    serve_ports(&[(peers, Port::Peers)], &page, policy, clock).await;
}

/// Makes the response to a request.
type Page<'a> = dyn Fn(&Request<Incoming>) -> Response<Body> + Sync + 'a;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Port {
    Clients,
    Probes,
    Peers,
}

async fn serve_ports<'a>(
    ports: &[(&'a [Box<dyn Listen>], Port)],
    page: &Page<'_>,
    policy: &HostPolicy,
    clock: &Arc<dyn Clock>,
) {
    let serve_one = |accepted: Accepted, port| async move {
        tokio::select! {
            biased;
            () = respond(accepted, page, policy, port, clock) => {}
            () = clock.sleep(TIME) => {}
        }
    };
    let serve_all = |listener: &'a dyn Listen, port| {
        let accept = move |listener: &'a dyn Listen| async move {
            loop {
                match listener.accept().await {
                    Ok(accepted) => return Some((accepted, listener)),
                    // Accepting fails while no file descriptor is free.
                    Err(_) => clock.sleep(TIME / 20).await,
                }
            }
        };
        let mut open = VecDeque::<AbortHandle>::new();
        futures::stream::unfold(listener, accept).for_each_concurrent(None, move |accepted| {
            let (served, handle) = abortable(serve_one(accepted, port));
            open.push_back(handle);
            open.drain(..open.len().saturating_sub(CONNECTIONS_MAX)).for_each(|old| old.abort());
            async { served.await.unwrap_or_default() }
        })
    };
    let mut all = Vec::new();
    for (listeners, port) in ports.iter().copied() {
        for listener in listeners {
            all.push(serve_all(&**listener, port));
        }
    }
    join_all(all).await;
    pending().await
}

async fn respond(
    accepted: Accepted,
    page: &Page<'_>,
    policy: &HostPolicy,
    port: Port,
    clock: &Arc<dyn Clock>,
) {
    let Ok(Opened { socket: stream, is_secure, .. }) = (accepted.open)(false).await else { return };
    let service = service_fn(|request: Request<Incoming>| {
        // The caller names no host. It learns only the name of a member that has no data.
        if port == Port::Peers {
            return ready(Ok(page(&request)));
        }
        let refusal =
            if port == Port::Probes { HostPolicy::refusal_of_name } else { HostPolicy::refusal };
        ready(match refusal(policy, &request).filter(|_| !is_secure) {
            Some(refusal) => Ok(plain::misdirected(refusal)),
            None if behind_prefix(request.uri().path()).is_some() => Err("no calls are served yet"),
            None => Ok(page(&request)),
        })
    });
    let mut builder = settings::http1(clock);
    let served = builder.keep_alive(false).serve_connection(TokioIo::new(stream), service).await;
    if let Err(error) = served {
        tracing::debug!(%error, "closed a connection to a member that is starting");
    }
}
