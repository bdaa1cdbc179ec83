//! Per-port request routing and connection settings.

use crate::api::interceptor::permit;
use crate::api::table::kind_of;
use crate::http::gateway::{Gateway, error_response};
use crate::http::grpc::{self, Services};
use crate::http::gzip;
use crate::http::handshake::TlsAcceptor;
use crate::http::health::Pages;
use crate::http::host_policy::HostPolicy;
use crate::http::page_table::{self, Page};
use crate::http::peer_call_body::PeerCallBody;
use crate::http::permits;
use crate::http::plain;
use crate::http::response_body::ResponseBody;
use crate::http::threads::Threads;
use detcd_env::flight::FlightReader;
use detcd_env::{Clock, DiskMonitor, MonotonicTime, Signal};
use detcd_proto::HttpService;
use detcd_server::admission::{Admission, Kind, Permit, Port, WorkKind};
use detcd_server::audit::{Audit, Origin};
use detcd_server::metrics::Metrics;
use detcd_server::{AuthService, DataFileTable, Handle, Lifecycle, RequestPolicy, Settings, State};
use detcd_state::auth::CertificateName;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, ORIGIN};
use hyper::{Request, Response, Version};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;
use tonic::body::Body;

/// How long shutdown waits for in-flight requests beyond the request timeout.
const DRAIN_MARGIN: Duration = Duration::from_secs(2);

/// Connection settings.
#[derive(Clone)]
pub struct Options {
    /// The process's file descriptor limit.
    pub descriptors: u64,
    /// The maximum number of concurrent streams per connection.
    pub max_concurrent_streams: u32,
    /// Whether the JSON gateway is enabled.
    pub gateway: bool,
    /// The allowed origins and host names.
    pub policy: HostPolicy,
    /// The audit log, if enabled.
    pub audit: Option<Arc<Audit>>,
    /// The threads that serve client connections. With `None`, the accepting thread serves them.
    pub threads: Option<Arc<Threads>>,
    /// How long a connection may be idle before it is pinged.
    pub keepalive_interval: Duration,
    /// How long to wait for the ping response.
    pub keepalive_timeout: Duration,
    /// Until this deadline, a member that is about to start serving delays requests instead of
    /// rejecting them (`--wait-cluster-ready-timeout`).
    pub ready_deadline: MonotonicTime,
    /// Whether `/metrics` includes process metrics.
    pub observes_process: bool,
    /// Tells `/metrics` how long the disk has been stalled.
    pub disk_monitor: Option<Arc<DiskMonitor>>,
    /// The flight recording, which only the client ports serve.
    pub flight: Option<Arc<FlightReader>>,
}

/// A port's services and settings.
pub struct HttpListener {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) state: Arc<State>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) files: Arc<DataFileTable>,
    admission: Arc<Admission>,
    auth: Arc<AuthService>,
    pages: Pages,
    pub(crate) role: Role,
    pub(crate) options: Options,
    /// Performs the handshakes for this port.
    pub(crate) acceptor: TlsAcceptor,
    /// The number of admitted gRPC connections and JSON requests. Shutdown waits for it to reach 0.
    busy: Signal<usize>,
}

/// A guard for an admitted connection or request. Graceful shutdown waits until it is dropped.
pub struct InFlightGuard<'a>(&'a Signal<usize>);

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        self.0.update(|busy| *busy -= 1);
    }
}

/// The kind of traffic a port serves.
pub(crate) enum Role {
    Clients(Box<Services>, Option<Gateway>),
    Peers(HttpService),
    /// Only health, metrics and version.
    Probes,
}

impl Role {
    fn port(&self) -> Port {
        match self {
            Role::Clients(..) => Port::Clients,
            Role::Peers(_) => Port::Members,
            Role::Probes => Port::Probes,
        }
    }
}

impl HttpListener {
    fn new(handle: &Handle, role: Role, options: Options) -> Arc<HttpListener> {
        let acceptor = TlsAcceptor::new(handle, role.port().name());
        let busy = Signal::new(0);
        let pages = Pages {
            clock: handle.clock.clone(),
            settings: handle.settings.clone(),
            metrics: handle.metrics.clone(),
            state: handle.state.clone(),
            status: handle.status.clone(),
            lifecycle: handle.lifecycle.clone(),
            admission: handle.admission.clone(),
            kv: handle.kv.clone(),
            watch: handle.watch.clone(),
            internals: handle.internals.clone(),
            observes_process: options.observes_process,
            disk_monitor: options.disk_monitor.clone(),
        };
        let files = handle.internals.files.clone();
        Arc::new(HttpListener {
            clock: handle.clock.clone(),
            settings: handle.settings.clone(),
            metrics: handle.metrics.clone(),
            state: handle.state.clone(),
            lifecycle: handle.lifecycle.clone(),
            admission: handle.admission.clone(),
            auth: handle.auth.clone(),
            files,
            pages,
            role,
            options,
            acceptor,
            busy,
        })
    }

    /// Creates the listener for `--listen-client-urls`.
    pub fn clients(handle: &Handle, options: Options) -> Arc<HttpListener> {
        let gateway = if options.gateway { Some(Gateway::new(handle)) } else { None };
        let services = Services::new(handle, options.audit.clone());
        let role = Role::Clients(Box::new(services), gateway);
        HttpListener::new(handle, role, options)
    }

    /// Creates the listener for `--listen-peer-urls`.
    pub fn peers(handle: &Handle, service: HttpService, options: Options) -> Arc<HttpListener> {
        HttpListener::new(handle, Role::Peers(service), options)
    }

    /// Creates the listener for `--listen-metrics-urls`.
    pub fn probes(handle: &Handle, options: Options) -> Arc<HttpListener> {
        HttpListener::new(handle, Role::Probes, options)
    }

    /// How requests on this port are currently handled. Peers and probes are served in every state.
    pub fn calls(&self) -> RequestPolicy {
        match self.role {
            Role::Clients(..) => self.lifecycle.member_state().rules().calls,
            Role::Peers(_) | Role::Probes => RequestPolicy::Served,
        }
    }

    /// Admits a gRPC connection or JSON request, or returns `None` if the member is not serving
    /// clients. In that case, close the connection without responding: clients fail over on a
    /// closed connection, but many do not on an error response.
    pub async fn admit(&self) -> Option<InFlightGuard<'_>> {
        if self.calls() == RequestPolicy::Delayed {
            let delay_ended =
                self.lifecycle.await_state(|state| state.rules().calls != RequestPolicy::Delayed);
            tokio::select! {
                biased;
                _ = delay_ended => {}
                () = self.clock.sleep_until(self.options.ready_deadline) => {}
            }
        }

        // Increment before checking the state, so that a shutdown starting in between waits for
        // this request.
        self.busy.update(|busy| *busy += 1);
        let busy = InFlightGuard(&self.busy);
        if self.calls() == RequestPolicy::Served { Some(busy) } else { None }
    }

    /// Completes when the member stops serving clients, and returns how their requests are now
    /// handled. Never completes on other ports.
    pub(crate) async fn closing(&self) -> RequestPolicy {
        if !matches!(self.role, Role::Clients(..)) {
            return std::future::pending().await;
        }
        let state =
            self.lifecycle.await_state(|state| state.rules().calls != RequestPolicy::Served);
        state.await.rules().calls
    }

    /// Completes when all admitted connections and requests have finished, or after a timeout.
    pub async fn drained(&self) {
        tokio::select! {
            biased;
            _ = self.busy.wait_for(|busy| *busy == 0) => {}
            _ = self.lifecycle.stopped() => {}
            () = self.clock.sleep(self.settings.request_timeout() + DRAIN_MARGIN) => {}
        }
    }

    /// Admits a new connection. Returns its permit and whether the port was at its connection
    /// limit. At the limit, an unauthenticated connection is evicted to make room. If there is none
    /// to evict, no permit is returned.
    pub(crate) fn permit(&self, from: Option<IpAddr>) -> (Option<Permit>, bool) {
        let port = self.role.port();
        let limit =
            permits::connections_max(port, self.options.descriptors, self.files.open_count());
        let was_full = self.admission.is_full(port, limit);
        if was_full {
            self.metrics.rejected_connections_total.with_label_values(&[port.name()]).inc();
        }
        (Permit::connect(&self.admission, port, from, limit), was_full)
    }

    /// Whether this kind of port has more than `count` open connections.
    pub(crate) fn has_more_connections_than(&self, count: usize) -> bool {
        // `is_full` means that the port has at least this many connections.
        self.admission.is_full(self.role.port(), count + 1)
    }

    /// Classifies a gRPC, JSON or plain request for admission control, by its path.
    pub(crate) fn kind(&self, path: &[u8]) -> Kind {
        // Parse the path as routing does, so that both identify the same RPC.
        let Ok(uri) = hyper::Uri::try_from(path) else { return Kind::default() };
        let path = uri.path();
        match &self.role {
            Role::Clients(_, Some(gateway)) if let Some(call) = gateway.call_at(path) => {
                Kind { is_json: true, ..kind_of(&call) }
            }
            Role::Clients(..) if path.starts_with("/flight") => Kind::default(),
            // Only gRPC paths contain a dot. Probes and scrapes are urgent, because they may share
            // a connection with a busy client.
            Role::Clients(..) if !path.contains('.') => Kind::URGENT,
            Role::Clients(..) => kind_of(path.trim_start_matches('/')),
            Role::Peers(_) | Role::Probes => Kind::default(),
        }
    }

    /// Routes a request to gRPC, the JSON gateway or a plain HTTP endpoint. `is_secure` is whether
    /// the connection uses TLS.
    pub async fn respond(&self, request: Request<Body>, is_secure: bool) -> Response<Body> {
        // gRPC skips the host policy, so it must be HTTP/2. A web page can send any content type in
        // HTTP/1, but cannot speak HTTP/2 without TLS.
        let is_call = is_grpc(request.headers()) && request.version() == Version::HTTP_2;
        let permit = permit(request.extensions());

        // A single socket read can yield a thousand unauthenticated HTTP requests. Pace them so
        // that consensus can run in between.
        if !is_call && page_table::find(self.role.port(), request.uri().path()).is_some() {
            permit.pace(WorkKind::Input).await;
        }

        // Boxing the other branches keeps the future small for gRPC requests.
        let response = match &self.role {
            Role::Clients(services, _) if is_call => {
                match gzip::with_decompression(request, &permit, services.bytes_max) {
                    Ok(request) => grpc::respond(services, request).await,
                    Err(rejection) => rejection.into_http(),
                }
            }
            Role::Peers(service) if is_call => {
                let mut request = PeerCallBody::wrap(request, permit);
                if let Some(audit) = &self.options.audit {
                    request.extensions_mut().insert(audit.clone());
                }
                let Ok(response) = service.call(request).await;
                return response;
            }
            Role::Peers(_) | Role::Probes
                if !is_secure
                    && let Some(text) = self.options.policy.rejection_by_name(&request) =>
            {
                plain::misdirected(text)
            }
            Role::Clients(services, gateway) => {
                let calls = gateway.as_ref().map(|gateway| (&**services, gateway));
                Box::pin(self.serve_page(calls, request, is_secure)).await
            }
            Role::Peers(_) | Role::Probes => {
                Box::pin(plain::respond(&self.pages, self.role.port(), &request.map(drop))).await
            }
        };
        charged_response(response, permit)
    }

    /// Serves a request that may come from a browser: either a JSON request, if `json_api` is
    /// given, or a plain HTTP request.
    async fn serve_page(
        &self,
        json_api: Option<(&Services, &Gateway)>,
        request: Request<Body>,
        is_secure: bool,
    ) -> Response<Body> {
        let policy = &self.options.policy;
        // With TLS, DNS rebinding fails anyway, because the browser checks the certificate.
        if !is_secure && let Some(rejection) = policy.rejection(&request) {
            return plain::misdirected(rejection);
        }
        if let Some(redirect) = plain::without_double_slashes(request.uri()) {
            return redirect;
        }

        // A browser sends a simple POST from any page without asking, so omitting the CORS headers
        // would hide only the response.
        if let Some((_, gateway)) = json_api
            && gateway.method_at(request.uri().path()).is_some()
            && let Some(rejection) = policy.origin_rejection(&request, is_secure)
        {
            return error_response(&rejection);
        }

        if let Some((_, gateway)) = json_api
            && self.relies_on_certificate(&request)
        {
            if let Some(audit) = &self.options.audit
                && let Some(method) = gateway.call_at(request.uri().path())
            {
                let rejection = Status::invalid_argument(plain::CERTIFICATE_REJECTION);
                audit.deny(method, Origin::new(request.extensions()), &rejection);
            }
            return plain::certificate_rejection();
        }

        // No CORS headers are added here, so cross-origin scripts cannot read these pages.
        match (page_table::find(Port::Clients, request.uri().path()), &self.options.flight) {
            (Some(Page::Flight(part)), Some(flight)) => {
                return plain::serve_flight(flight, part, &request.map(drop)).await;
            }
            (Some(Page::ClientMetrics), _) => {
                return plain::serve_client_metrics(&self.pages, &self.auth, &request.map(drop));
            }
            _ => {}
        }

        // The gateway hands back any request it does not handle.
        let origin = request.headers().get(ORIGIN).cloned();
        let json_response = match json_api {
            Some((services, gateway)) => gateway.respond(services, request).await,
            None => Err(request),
        };
        let mut response = match json_response {
            Ok(response) => response,
            Err(request) => plain::respond(&self.pages, Port::Clients, &request.map(drop)).await,
        };
        policy.add_cors_headers(origin.as_ref(), response.headers_mut());
        response
    }

    /// Whether a JSON request is authenticated only by a client certificate. Such requests are
    /// rejected because the certificate may belong to a proxy. etcd is stricter: it also rejects a
    /// login or token that comes with a certificate.
    fn relies_on_certificate(&self, request: &Request<Body>) -> bool {
        let name = request.extensions().get::<CertificateName>();
        let path = request.uri().path();
        name.is_some_and(|name| !name.common_name.is_empty())
            && path.starts_with("/v3")
            && !path.ends_with("/auth/authenticate")
            && !request.headers().contains_key(AUTHORIZATION)
            && self.state.read().auth.is_enabled()
    }
}

/// Charges a response's memory to `permit` until the client has read it.
pub(crate) fn charged_response(response: Response<Body>, permit: Permit) -> Response<Body> {
    response.map(|body| Body::new(ResponseBody::new(body, permit)))
}

pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|kind| is_grpc_type(kind.as_bytes()))
}

pub(crate) fn is_grpc_type(content_type: &[u8]) -> bool {
    // `application/grpc-web` is a different protocol.
    matches!(content_type.strip_prefix(b"application/grpc"), Some([] | [b'+' | b';', ..]))
}
