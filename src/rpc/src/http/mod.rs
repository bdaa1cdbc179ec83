//! The server's listeners, which serve gRPC, HTTP/1 and HTTP/2 on the same socket.
//!
//! After the TLS handshake, if any, the HTTP version is detected from the first bytes. hyper serves
//! HTTP/1, and `http2` serves HTTP/2. Requests with content type `application/grpc` go to the gRPC
//! services (`grpc`), which the simulator also uses. Requests under `/v3/` go to the JSON
//! `gateway`, optionally over a `websocket`. Everything else, such as `/health`, is plain HTTP
//! (`plain`). There is no router or middleware, to avoid their per-request overhead.

mod calls;
mod charged_socket;
mod connection;
mod deadline;
mod gateway;
mod grpc;
mod gzip;
mod handshake;
mod health;
mod host_policy;
mod listener;
mod page_table;
mod peer_call_body;
mod permits;
mod plain;
mod prefixed_body;
mod process;
mod request_body;
mod response_body;
mod settings;
mod smuggling;
pub mod starting;
mod threads;
mod unary;
mod websocket;

pub use gateway::DESCRIPTORS;
pub use gateway::paths::gateway_path;
pub use grpc::{Services, respond};
pub use host_policy::HostPolicy;
pub use listener::{HttpListener, Options};
pub use page_table::{page_paths, rpc_paths};
pub use threads::Threads;

use crate::http::connection::DRAIN;
use detcd_env::Signal;
use detcd_net::{Accepted, Listen};
use detcd_server::admission::Permit;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The backoff after a failed accept, which usually means that file descriptors ran out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Serves connections until `shutdown` completes, then gives open requests a moment to finish.
pub fn serve(
    listener: Box<dyn Listen>,
    port: Arc<HttpListener>,
    mut shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let stopped = Arc::new(Signal::new(false));
        // This channel carries no messages. Each connection holds a sender, so the channel closes
        // once all connections have closed.
        let (open, mut all_closed) = mpsc::channel::<()>(1);
        let failures = detcd_env::RateLimiter::default();

        loop {
            let accepted = tokio::select! {
                biased;
                () = &mut shutdown => break,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok(accepted) => {
                    // A connection without a permit is closed immediately, so that its client can
                    // try another member.
                    let (permit, was_full) = port.permit(accepted.from);
                    if let Some(permit) = permit {
                        spawn_connection(accepted, permit, &port, stopped.clone(), open.clone());
                    }
                    if was_full {
                        // Let evicted connections close their sockets, and new ones start, before
                        // the next is accepted.
                        detcd_env::yield_now().await;
                    }
                }
                // The client has disconnected before it was accepted.
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    if let Some(suppressed) = failures.allows(port.clock.now()) {
                        tracing::warn!(%error, suppressed, "cannot accept a connection");
                    }
                    port.clock.sleep(ACCEPT_PAUSE).await;
                }
            }
        }

        drop((listener, open));
        stopped.set(true);
        port.clock.within(DRAIN, all_closed.recv()).await;
    })
}

/// Serves a connection in its own task, on a connection thread if there are any. The task holds
/// `open` until the connection closes or is evicted.
fn spawn_connection(
    accepted: Accepted,
    permit: Permit,
    port: &Arc<HttpListener>,
    stopped: Arc<Signal<bool>>,
    open: mpsc::Sender<()>,
) {
    let listener = port.clone();
    let task = async move {
        tokio::select! {
            biased;
            () = permit.evicted() => {}
            () = connection::serve(accepted, listener, stopped, &permit) => {}
        }
        drop(open);
    };

    match &port.options.threads {
        Some(threads) => threads.run(move || drop(tokio::spawn(task))),
        None => drop(tokio::spawn(task)),
    }
}
