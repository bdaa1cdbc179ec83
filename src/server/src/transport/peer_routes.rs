//! Tracks a peer's addresses and finds one that works.
//!
//! A member may have several peer URLs, and each host several addresses. A route is a URL paired
//! with one of its addresses. To connect, this member requests the peer's status on all routes
//! concurrently and keeps the first connection that responds.
//!
//! `member update` may list a URL that the peer is not listening on yet, so the last working route
//! is also tried until a listed URL works. A peer may also have moved without an update, so the
//! URLs that it advertises are tried as well while it is pulling its messages.

use super::dialer::{Dialer, cause, first_ok};
use super::timeout::AdaptiveTimeout;
use detcd_config::url::Url;
use detcd_env::{Clock, Signal};
use detcd_net::Route;
use detcd_proto::Channel;
use detcd_proto::raftpb::peer_client::PeerClient;
use detcd_proto::raftpb::{InfoRequest, InfoResponse, PeerHeader};
use futures::FutureExt;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Code, Status};

/// The error that a member returns to its peers when it has lost its state.
pub(crate) const NO_STATE: &str = "this member has no state yet";

/// The maximum status requests per address and attempt, if connections keep breaking.
const REQUESTS_MAX: u32 = 5;

/// Rejection messages are truncated, because they may come from an unknown server and are recorded
/// every second.
const REJECTION_CHARS_MAX: usize = 160;

/// How to reach one member.
pub(super) struct PeerRoutes {
    clock: Arc<dyn Clock>,
    dialer: Dialer,
    /// Identifies this member and the peer.
    header: PeerHeader,
    /// The timeout for each lookup and request in a search, initially the election timeout.
    timeout: AdaptiveTimeout,
    /// The peer URLs in the member list.
    pub(super) urls: Signal<Vec<String>>,
    /// The URLs that the peer reports for itself. Set only while this member can't dial the peer
    /// and is sending over a connection that the peer opened.
    pub(super) advertised_urls: Signal<Vec<String>>,
    /// The route on which the peer last responded.
    last_route: Signal<Option<Route>>,
    /// The error from the last connection attempt, if it reached a server but was rejected.
    pub(super) rejection: Signal<Option<String>>,
}

/// The routes (pairs of a peer URL and one of its addresses) to try when connecting.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Candidates {
    /// Routes for the URLs in the member list.
    Listed,
    /// Also the last working route, regardless of its URL, and routes for the advertised URLs.
    All,
}

/// A connection on which the member has responded.
pub(super) struct Connection {
    pub(super) route: Route,
    pub(super) client: PeerClient<Channel>,
    /// The response says that this member was removed.
    pub(super) reports_removal: bool,
}

/// Why a route or a URL does not work.
pub(super) struct RouteFailure {
    /// The route or the URL.
    pub(super) at: String,
    pub(super) cause: Cause,
    pub(super) error: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// Nothing is listening at the address.
    Unavailable,
    /// The server rejected this member.
    Rejected,
    /// The server accepted the connection, but the TLS or HTTP/2 handshake failed.
    Handshake,
    /// No response arrived in time, for an unknown reason.
    Timeout,
    Other,
}

/// A connection, or the failure of each route.
pub(super) type SearchResult = Result<Connection, Vec<RouteFailure>>;

impl PeerRoutes {
    pub(super) fn new(
        clock: Arc<dyn Clock>,
        dialer: Dialer,
        header: PeerHeader,
        election_timeout: Duration,
    ) -> PeerRoutes {
        PeerRoutes {
            clock,
            dialer,
            header,
            timeout: AdaptiveTimeout::new(election_timeout),
            urls: Signal::default(),
            advertised_urls: Signal::default(),
            last_route: Signal::default(),
            rejection: Signal::default(),
        }
    }

    /// The route that is most likely to work. `None` if the member has only host names, and has not
    /// responded at any of them.
    pub(super) fn route(&self) -> Option<Route> {
        self.last_route.get().or_else(|| self.urls.get().iter().find_map(|url| fixed_route(url)))
    }

    pub(super) fn is_listed(&self, route: &Route) -> bool {
        self.urls.get().contains(&route.url.text)
    }

    /// Whether a search could find any other route than this one.
    pub(super) fn may_have_other_route(&self, route: &Route) -> bool {
        self.urls.get().iter().any(|url| fixed_route(url).as_ref() != Some(route))
    }

    /// Returns a client with its own connection, which the first RPC opens within `timeout`.
    pub(super) fn dial(&self, timeout: Duration) -> Option<PeerClient<Channel>> {
        self.dialer.dial(&self.route()?, timeout)
    }

    /// Opens a connection on which the member responds.
    ///
    /// A timeout may mean that the peer is slow, which calls for a longer attempt, or that packets
    /// are being dropped, in which case a fresh attempt detects recovery soonest. The timeout
    /// therefore doubles from call to call, while short attempts run alongside the long one.
    pub(super) async fn connect(&self, candidates: Candidates) -> SearchResult {
        let result = tokio::select! {
            biased;
            result = self.search(candidates, self.timeout.get()) => result,
            result = self.repeat_short_searches(candidates) => result,
        };

        self.rejection.set(rejection(&result));
        if has_timed_out(&result) {
            self.timeout.double();
        }
        if let Ok(connection) = &result {
            self.timeout.reset();
            self.last_route.set(Some(connection.route.clone()));
        }
        result
    }

    /// Repeats searches with the initial timeout, until one succeeds or fails for another reason
    /// than a timeout.
    async fn repeat_short_searches(&self, candidates: Candidates) -> SearchResult {
        self.clock.sleep(self.timeout.initial()).await;
        loop {
            let result = self.search(candidates, self.timeout.initial()).await;
            if !has_timed_out(&result) {
                return result;
            }
        }
    }

    /// Tries all candidate routes concurrently, and returns the first connection that works.
    async fn search(&self, candidates: Candidates, timeout: Duration) -> SearchResult {
        let search = Search {
            routes: self,
            timeout,
            preferred: self.route(),
            has_preferred_failed: Signal::new(false),
        };

        // The route that worked last needs no lookup, which may be slow.
        let mut attempts = Vec::new();
        if let Some(route) = &search.preferred
            && (candidates == Candidates::All || self.is_listed(route))
        {
            attempts.push(search.try_preferred(route.clone()).boxed());
        }

        let mut urls = self.urls.get();
        if candidates == Candidates::All {
            let mut advertised = self.advertised_urls.get();
            advertised.retain(|url| !urls.contains(url));
            urls.extend(advertised);
        }
        for url in urls {
            attempts.push(search.try_url(url).boxed());
        }
        first_ok(attempts).await
    }
}

/// A concurrent connection attempt on every route.
struct Search<'a> {
    routes: &'a PeerRoutes,
    timeout: Duration,
    /// This route has a head start, so that it stays in use as long as it works.
    preferred: Option<Route>,
    has_preferred_failed: Signal<bool>,
}

impl Search<'_> {
    /// Tries the preferred route. If it fails, the other routes stop waiting for it.
    async fn try_preferred(&self, route: Route) -> SearchResult {
        let result = self.try_route(route).await;
        self.has_preferred_failed.set(result.is_err());
        result
    }

    /// Tries the routes of a URL, except the preferred one.
    async fn try_url(&self, url: String) -> SearchResult {
        let PeerRoutes { clock, dialer, timeout, .. } = self.routes;
        let mut routes = match dialer.routes(&url, timeout.initial()).await {
            Ok(routes) => routes,
            Err(error) => {
                let error = error.to_string();
                return Err(vec![RouteFailure { at: url, cause: Cause::Other, error }]);
            }
        };

        // Give the preferred route its head start.
        if let Some(preferred) = &self.preferred {
            routes.retain(|route| route != preferred);
            let failed = self.has_preferred_failed.wait_for(|has_failed| *has_failed);
            clock.within(timeout.initial() / 10, failed).await;
        }

        let mut attempts = Vec::new();
        for route in routes {
            attempts.push(self.try_route(route).boxed());
        }
        first_ok(attempts).await
    }

    /// Connects on one route, and checks that the expected member responds there.
    async fn try_route(&self, route: Route) -> SearchResult {
        let PeerRoutes { clock, dialer, header, .. } = self.routes;
        // The dialer's own timeout looks like a refused connection, so it must not fire first.
        let Some(mut client) = dialer.dial(&route, 2 * self.timeout) else {
            return self.fail(&route, Cause::Other, "the URL is not valid".to_string());
        };

        let Some(response) = clock.within(self.timeout, self.request_info(&mut client)).await
        else {
            let error = format!("no response within {:?}", self.timeout);
            return self.fail(&route, Cause::Timeout, error);
        };
        let info = match response {
            Ok(info) => info,
            // The member is reachable, but has no state from which to report its status.
            Err(status) if status.message() == NO_STATE => {
                return Ok(Connection { route, client, reports_removal: false });
            }
            Err(status) => return self.fail(&route, cause_of(&status), cause(&status)),
        };

        // The address may have been reassigned to another member.
        let is_same_cluster = info.cluster_id == header.cluster_id;
        let reports_removal = is_same_cluster && info.removed.contains(&header.from);
        if reports_removal || (is_same_cluster && info.member_id == header.to) {
            return Ok(Connection { route, client, reports_removal });
        }
        self.fail(
            &route,
            Cause::Other,
            format!("member {:x} responded at this address", info.member_id),
        )
    }

    /// Requests the peer's status. A process that is shutting down may accept a connection and then
    /// reset it, so retry in that case to detect that it is no longer listening.
    async fn request_info(&self, client: &mut PeerClient<Channel>) -> Result<InfoResponse, Status> {
        let PeerRoutes { clock, header, timeout, .. } = self.routes;
        let mut requests = 0;
        loop {
            requests += 1;
            match client.info(InfoRequest { header: Some(header.clone()), process: None }).await {
                Err(status) if cause_of(&status) == Cause::Other && requests < REQUESTS_MAX => {
                    clock.sleep(timeout.initial() / 40).await;
                }
                response => return Ok(response?.into_inner()),
            }
        }
    }

    /// Builds the failed result for one route.
    fn fail(&self, route: &Route, cause: Cause, error: String) -> SearchResult {
        let at = route.to_string();
        // The dialer may have a more specific error, such as an invalid certificate.
        if matches!(cause, Cause::Timeout | Cause::Other)
            && let Some(error) = self.routes.dialer.failure(route)
        {
            return Err(vec![RouteFailure { at, cause: Cause::Handshake, error }]);
        }
        Err(vec![RouteFailure { at, cause, error }])
    }
}

/// The only route of a URL; `None` if it has a host name.
fn fixed_route(url: &str) -> Option<Route> {
    Route::fixed(&Url::parse(url).ok()?)
}

fn cause_of(status: &Status) -> Cause {
    match status.code() {
        Code::Unavailable => Cause::Unavailable,
        Code::FailedPrecondition => Cause::Rejected,
        _ => Cause::Other,
    }
}

/// Returns the error message if a connection attempt reached a server, but either side rejected the
/// other.
fn rejection(result: &SearchResult) -> Option<String> {
    let mut failures = result.as_ref().err()?.iter();
    let rejected = failures.find(|one| matches!(one.cause, Cause::Rejected | Cause::Handshake))?;
    Some(rejected.error.chars().take(REJECTION_CHARS_MAX).collect())
}

/// Whether a search might have succeeded with more time.
fn has_timed_out(result: &SearchResult) -> bool {
    let Err(failures) = result else { return false };
    failures.iter().any(|failure| failure.cause == Cause::Timeout)
}
