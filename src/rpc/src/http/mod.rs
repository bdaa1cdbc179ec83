//! The ports of the server: gRPC and plain HTTP, in versions 1 and 2, on the same socket.
//!
//! After a TLS handshake, if the port has TLS, the first bytes show the HTTP version. HTTP/1 is
//! served by a library, HTTP/2 by `http2`. A request of type `application/grpc` goes to the gRPC
//! services (`grpc`), which the simulator uses too. A request below `/v3/` is a JSON call
//! (`gateway`), also over a `websocket`. Any other is plain HTTP (`plain`), such as `/health`.
//! There is no router and no middleware, because every request would pay for them.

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
mod process;
mod request_body;
mod response_body;
mod resumed;
mod settings;
pub mod starting;
mod threads;
mod unary;
mod websocket;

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

/// The pause after accepting a connection failed, usually because no file descriptor was free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Serves connections until `shutdown` completes, then gives open requests a moment to finish.
pub fn serve(
    listener: Box<dyn Listen>,
    port: Arc<HttpListener>,
    mut shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let stopped = Arc::new(Signal::new(false));
        // Nothing is sent. Every connection holds a sender, so the channel closes with the last.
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
                    // A connection without a permit is closed at once, so that its client can try
                    // another member.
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
                    if let Some(others) = failures.allows(port.clock.now()) {
                        tracing::warn!(%error, others, "cannot accept a connection");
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

/// Serves a connection in a task of its own, on a connection thread if there are any. The task
/// holds `open` until the connection ends or is evicted.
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
