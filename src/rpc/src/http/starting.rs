//! Responds to probes while a member is loading its data, before the server has started.

use crate::http::gateway::paths::strip_gateway_prefix;
use crate::http::host_policy::HostPolicy;
use crate::http::{plain, settings};
use detcd_env::flight::FlightReader;
use detcd_env::{Clock, Signal};
use detcd_net::{Accepted, Listen, Opened};
use detcd_server::EmptyMember;
use futures::StreamExt;
use futures::future::{AbortHandle, BoxFuture, abortable, join_all};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use std::collections::VecDeque;
use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;
use tonic::body::Body;

/// How long a starting member delays accepting connections. Startup usually takes less, so early
/// clients wait in the listen backlog and are then served normally.
const DELAY: Duration = Duration::from_secs(1);
/// The timeout for a connection's handshake and its single request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);
/// A connection is closed once this many newer ones were accepted, so that idle connections cannot
/// lock out a probe.
const CONNECTIONS_MAX: usize = 128;

/// Serves plain HTTP/1 requests for member `name`, and closes any connection that attempts an RPC.
/// Never completes; the caller drops the future once the server has started. `waits` holds the
/// reason for waiting while the member has no data.
pub fn serve<'a>(
    clients: &'a [Box<dyn Listen>],
    probes: &'a [Box<dyn Listen>],
    (name, waits): (&'a str, &'a Signal<Option<String>>),
    flight: Option<&'a FlightReader>,
    policy: &'a HostPolicy,
    clock: &'a Arc<dyn Clock>,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        clock.sleep(DELAY).await;
        let ports = [(clients, Port::Clients), (probes, Port::Probes)];
        serve_ports(
            &ports,
            &|request, port| match flight {
                Some(flight) if port == Port::Clients && request.uri().path() == "/flight" => {
                    plain::recent_flight(flight, request)
                }
                _ => plain::serve_starting(name, waits.get(), request),
            },
            policy,
            clock,
        )
        .await;
    })
}

/// Tells peers that this member has no data (`startup/auto_join.rs`). Never completes.
pub fn serve_empty<'a>(
    peers: &'a [Box<dyn Listen>],
    member: &'a EmptyMember,
    policy: &'a HostPolicy,
    clock: &'a Arc<dyn Clock>,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let ports = [(peers, Port::Peers)];
        serve_ports(&ports, &|request, _| plain::serve_empty(member, request), policy, clock).await;
    })
}

/// Builds the response to a request.
type Page<'a> = dyn Fn(&Request<Incoming>, Port) -> Response<Body> + Sync + 'a;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Port {
    Clients,
    Probes,
    Peers,
}

/// Serves all listeners within the current task. It never completes.
async fn serve_ports(
    ports: &[(&[Box<dyn Listen>], Port)],
    page: &Page<'_>,
    policy: &HostPolicy,
    clock: &Arc<dyn Clock>,
) {
    let mut all = Vec::new();
    for (listeners, port) in ports.iter().copied() {
        for listener in listeners {
            all.push(serve_listener(&**listener, page, policy, port, clock));
        }
    }
    join_all(all).await;
    pending().await
}

/// Serves a listener's connections concurrently, closing the oldest when over the limit.
async fn serve_listener(
    listener: &dyn Listen,
    page: &Page<'_>,
    policy: &HostPolicy,
    port: Port,
    clock: &Arc<dyn Clock>,
) {
    let connections = futures::stream::repeat(()).then(|()| accept(listener, &**clock));
    let mut open = VecDeque::<AbortHandle>::new();
    let serving = connections.for_each_concurrent(None, move |accepted| {
        let (served, handle) = abortable(async move {
            tokio::select! {
                biased;
                () = respond(accepted, page, policy, port) => {}
                () = clock.sleep(CONNECTION_TIMEOUT) => {}
            }
        });

        open.push_back(handle);
        if open.len() > CONNECTIONS_MAX
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
        }
        async { served.await.unwrap_or_default() }
    });
    serving.await;
}

/// Waits for the next connection, retrying after errors.
async fn accept(listener: &dyn Listen, clock: &dyn Clock) -> Accepted {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            // Accepting fails while no file descriptor is free.
            Err(_) => clock.sleep(CONNECTION_TIMEOUT / 20).await,
        }
    }
}

/// Serves one HTTP/1 request, and closes the connection.
async fn respond(accepted: Accepted, page: &Page<'_>, policy: &HostPolicy, port: Port) {
    // `false`: the TLS handshake prefers HTTP/1, the only version that is served here.
    let Ok(Opened { socket: stream, is_secure, .. }) = (accepted.open)(false).await else { return };

    let service = service_fn(|request: Request<Incoming>| {
        // Other members send no host name, so the host policy cannot apply. The page reveals only
        // the name of a member that has no data.
        if port == Port::Peers {
            return ready(Ok(page(&request, port)));
        }

        let rejection = if is_secure {
            None
        } else if port == Port::Probes {
            policy.rejection_by_name(&request)
        } else {
            policy.rejection(&request)
        };
        ready(match rejection {
            Some(rejection) => Ok(plain::misdirected(rejection)),
            // A JSON request. On error, hyper closes the connection without a response.
            None if strip_gateway_prefix(request.uri().path()).is_some() => {
                Err("not serving requests yet")
            }
            None => Ok(page(&request, port)),
        })
    });

    let mut builder = settings::http1();
    let served = builder.keep_alive(false).serve_connection(TokioIo::new(stream), service).await;
    if let Err(error) = served {
        tracing::debug!(%error, "closed a connection during startup");
    }
}
