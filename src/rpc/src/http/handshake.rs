//! Performs TLS handshakes for new connections, with bounded time and memory.
//!
//! Each handshake runs in its connection's task, so a slow one does not delay others. It has a
//! timeout and is charged to the budget for unauthenticated clients. Failures are counted, and
//! logged with rate limiting.

use detcd_env::{Clock, RateLimiter};
use detcd_net::{Accepted, Opened, Rejection, Socket};
use detcd_server::metrics::Metrics;
use detcd_server::{Handle, PEER_LOG_INTERVAL};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;

/// The time limit for a TLS handshake, as in etcd.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a rejected client to close its connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Performs the handshakes for one port.
pub(crate) struct TlsAcceptor {
    clock: Arc<dyn Clock>,
    metrics: Arc<Metrics>,
    port: &'static str,
    /// The log message for a failed handshake, which matches etcd's.
    rejection: &'static str,
    logged: RateLimiter,
}

impl TlsAcceptor {
    pub(crate) fn new(handle: &Handle, port: &'static str) -> TlsAcceptor {
        let rejection = match port {
            "members" => "rejected connection on peer endpoint",
            _ => "rejected connection on client endpoint",
        };
        // A misconfigured member retries forever, so its failures are logged less often.
        let logged = match port {
            "members" => RateLimiter::every(PEER_LOG_INTERVAL),
            _ => RateLimiter::default(),
        };
        TlsAcceptor {
            clock: handle.clock.clone(),
            metrics: handle.metrics.clone(),
            port,
            rejection,
            logged,
        }
    }

    /// Prepares a connection for requests, or returns `None` if it must be closed. Unless
    /// `prefers_http2` is set, a client that offers both HTTP versions gets HTTP/1.
    pub(crate) async fn open(&self, accepted: Accepted, prefers_http2: bool) -> Option<Opened> {
        // Without TLS there is no handshake, so no timeout is needed.
        if !accepted.may_have_tls {
            let opened = (accepted.open)(prefers_http2).await;
            if let Err(rejection) = &opened {
                tracing::debug!(rejection.reason, "client disconnected");
            }
            return opened.ok();
        }

        let from = accepted.from;
        let opened = tokio::select! {
            biased;
            opened = (accepted.open)(prefers_http2) => opened,
            () = self.clock.sleep(HANDSHAKE_TIMEOUT) => {
                Err(format!("timed out after {HANDSHAKE_TIMEOUT:?}").into())
            }
        };

        match opened {
            Ok(opened) => Some(opened),
            Err(Rejection { reason, held }) => {
                self.count_failure(from, &reason);

                // Closing immediately could reset the connection before the client reads the
                // reason.
                if let Some(socket) = held {
                    tokio::select! {
                        biased;
                        () = until_closed(socket) => {}
                        () = self.clock.sleep(CLOSE_TIMEOUT) => {}
                    }
                }
                None
            }
        }
    }

    /// Counts a TLS failure and logs it, subject to rate limiting.
    pub(crate) fn count_failure(&self, from: Option<IpAddr>, reason: &str) {
        self.metrics.failed_handshakes_total.with_label_values(&[self.port]).inc();

        let now = self.clock.now();
        let Some(suppressed) = self.logged.allows(now) else { return };
        let advice = if self.port == "members" { Some(detcd_net::advice(reason)) } else { None };
        tracing::warn!(
            remote_addr = format_address(from),
            error = reason,
            advice,
            suppressed,
            "{}",
            self.rejection
        );
    }
}

/// Formats a client address for logging.
fn format_address(from: Option<IpAddr>) -> String {
    from.map_or("a unix socket".to_string(), |from| from.to_string())
}

/// Discards input until the remote end closes the connection.
async fn until_closed(mut socket: Box<dyn Socket>) {
    let mut bytes = [0; 1024];
    while socket.read(&mut bytes).await.is_ok_and(|read| read > 0) {}
}
