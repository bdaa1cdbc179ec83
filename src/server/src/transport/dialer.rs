//! Opens all outgoing connections to other members' peer ports.

use detcd_config::settings::REQUEST_BYTES_MAX;
use detcd_config::url::{Url, UrlError};
use detcd_env::{Clock, LookupError, Resolver};
use detcd_net::{Connect, Route};
use detcd_proto::Channel;
use detcd_proto::raftpb::peer_client::PeerClient;
use futures::future::{BoxFuture, select_all};
use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;
use tonic::transport::Endpoint;

/// The maximum size of a peer message. A batch holds up to 1 MiB plus one more message, which is no
/// larger than the largest request or another 1 MiB.
pub(crate) const MESSAGE_BYTES_MAX: usize = REQUEST_BYTES_MAX + (4 << 20);

/// An error resolving a URL to routes.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RoutesError {
    #[error(transparent)]
    Url(#[from] UrlError),
    #[error(transparent)]
    Lookup(#[from] LookupError),
    #[error("lookup {host}: no response yet")]
    Timeout { host: String },
}

/// Connects without TLS.
struct Plain;

impl Connect<Channel> for Plain {
    #[allow(clippy::useless_conversion, reason = "the simulated build has its own channel")]
    fn channel(&self, route: &Route, timeout: Duration) -> Option<Channel> {
        let endpoint = Endpoint::from_shared(format!("http://{}", route.address?)).ok()?;
        Some(endpoint.tcp_nodelay(true).connect_timeout(timeout).connect_lazy().into())
    }
}

/// Opens connections to other members; cheap to clone.
#[derive(Clone)]
pub struct Dialer {
    connect: Arc<dyn Connect<Channel>>,
    pub(crate) resolver: Resolver,
}

impl Dialer {
    /// A dialer that opens its channels with `connect`.
    pub fn new(connect: Arc<dyn Connect<Channel>>, resolver: Resolver) -> Dialer {
        Dialer { connect, resolver }
    }

    /// A dialer without TLS and Unix sockets.
    pub fn plain(resolver: Resolver) -> Dialer {
        Dialer::new(Arc::new(Plain), resolver)
    }

    /// Resolves a URL to routes. A lookup that exceeds `timeout` continues in the background, for
    /// use by a later call.
    pub(crate) async fn routes(
        &self,
        url: &str,
        timeout: Duration,
    ) -> Result<Vec<Route>, RoutesError> {
        let url = Url::parse(url)?;
        let lookup = self.resolver.clock().within(timeout, Route::all(&url, &self.resolver)).await;
        match lookup {
            Some(routes) => Ok(routes?),
            None => Err(RoutesError::Timeout { host: url.host }),
        }
    }

    /// A client for the member on this route; `None` if the URL is not valid. The connection is
    /// opened with the first call.
    pub(crate) fn dial(&self, route: &Route, timeout: Duration) -> Option<PeerClient<Channel>> {
        let client = PeerClient::new(self.connect.channel(route, timeout)?);
        let client = client.max_decoding_message_size(MESSAGE_BYTES_MAX);
        Some(client.max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// See [`Connect::failure`].
    pub(crate) fn failure(&self, route: &Route) -> Option<String> {
        self.connect.failure(route)
    }

    /// Returns the server's version if it is etcd rather than detcd. The caller must apply a
    /// timeout.
    pub(crate) async fn etcd_version(&self, route: &Route) -> Option<String> {
        let page = self.connect.version_page(route).await?;
        let page: serde_json::Value = serde_json::from_slice(&page).ok()?;
        if !page["detcd"].is_null() {
            return None;
        }

        // Sanitize the string, because it comes from an unknown server and will be logged.
        let version = page["etcdserver"].as_str()?;
        Some(version.escape_default().take(32).collect())
    }

    /// Queries the addresses of this URL, and returns the servers that have no data and are
    /// searching for a cluster (`startup/auto_join.rs`). `timeout` applies separately to the DNS
    /// lookup and the requests.
    pub(crate) async fn empty_members(
        &self,
        url: &str,
        clock: &dyn Clock,
        timeout: Duration,
    ) -> Vec<EmptyMember> {
        let routes = self.routes(url, timeout).await.unwrap_or_default();
        let requests = routes.iter().map(|route| async move {
            let page = clock.within(timeout, self.connect.version_page(route)).await??;
            serde_json::from_slice::<EmptyMember>(&page).ok()
        });
        futures::future::join_all(requests).await.into_iter().flatten().collect()
    }
}

/// The `/version` response on the peer port of a server that has no data.
#[derive(Clone, serde::Deserialize, serde::Serialize)]
pub struct EmptyMember {
    #[serde(rename = "empty_member")]
    pub(crate) name: String,
    /// A random string that distinguishes this process from others with the same configuration.
    pub(crate) process: String,
}

impl Default for Dialer {
    fn default() -> Dialer {
        Dialer::plain(Resolver::default())
    }
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Dialer")
    }
}

/// Runs all attempts concurrently. Returns the first success, or all of the errors.
pub(crate) async fn first_ok<T, E>(
    mut attempts: Vec<BoxFuture<'_, Result<T, Vec<E>>>>,
) -> Result<T, Vec<E>> {
    let mut errors = Vec::new();
    while !attempts.is_empty() {
        let (result, _, rest) = select_all(attempts).await;
        match result {
            Ok(success) => return Ok(success),
            Err(more) => errors.extend(more),
        }
        attempts = rest;
    }
    Err(errors)
}

/// The root cause of an RPC error. The outer errors say only that the transport failed.
pub(crate) fn cause(status: &Status) -> String {
    let sources = std::iter::successors(status.source(), |&error| error.source());
    sources.last().map_or_else(|| status.message().to_string(), |error| error.to_string())
}
