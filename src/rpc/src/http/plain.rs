//! Plain HTTP requests: health, status, metrics, version and the flight recording.

use crate::api::metadata::Metadata;
use crate::api::table::RPCS;
use crate::http::health::{self, Check, Pages};
use crate::http::page_table::{self, Flight, Page};
use crate::http::process;
use detcd_env::escape::printable;
use detcd_env::flight::FlightReader;
use detcd_proto::ETCD_VERSION;
use detcd_proto::etcdserverpb::AlarmType;
use detcd_server::admission::Port;
use detcd_server::{AuthService, EmptyMember, MemberState, db_size, storage_version};
use detcd_state::auth::Identity;
use futures::stream;
use http_body_util::{Full, StreamBody};
use hyper::body::{Bytes, Frame};
use hyper::header::{
    ACCEPT, ALLOW, CONTENT_LENGTH, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE,
    X_CONTENT_TYPE_OPTIONS,
};
use hyper::{Method, Request, Response, StatusCode};
use std::convert::Infallible;
use std::fmt::Write;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tonic::body::Body;

const TEXT: &str = "text/plain; charset=utf-8";
/// The content type that etcd sends for `/health`, although the body is JSON.
const PLAIN: &str = "text/plain; charset=UTF-8";
const METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";
const JSON: &str = "application/json";
/// A client can request the metrics and never read the response, pinning it in memory. While this
/// many responses are unread, the metrics are rendered at most once per `THROTTLED_PERIOD`.
const UNREAD_RESPONSES_MAX: usize = 64;
const THROTTLED_PERIOD: Duration = Duration::from_secs(10);

/// The page that browsers see at `/`. Other clients get a 404, as in etcd.
const WELCOME: &str =
    "This is a member of a detcd cluster. It serves the etcd v3 API, not web pages.

To watch the cluster in your browser, run this with a member's client URL:

    detcdctl --endpoints URL timeline --live
";

/// Responds to a request that has arrived on `port`. Its body is ignored.
pub(crate) async fn respond(pages: &Pages, port: Port, request: &Request<()>) -> Response<Body> {
    if request.method() == Method::OPTIONS && port != Port::Members {
        return reply(StatusCode::OK, JSON, String::new());
    }

    let Some(page) = page_table::find(port, request.uri().path()) else { return not_found() };
    let query = Query(request.uri().query().unwrap_or(""));
    match page {
        Page::Welcome if is_from_browser(request) => {
            get(request, || reply(StatusCode::OK, TEXT, WELCOME))
        }
        // The listener serves the client metrics, and the flight recording if there is one.
        Page::Welcome | Page::ClientMetrics | Page::Flight(_) => not_found(),
        Page::Version => get(request, || reply(StatusCode::OK, JSON, version(pages))),
        Page::Metrics => {
            let text = metrics(pages).await;
            get(request, || reply(StatusCode::OK, METRICS, text))
        }
        Page::Status => get(request, || reply(StatusCode::OK, JSON, status(pages))),
        Page::Variables => get(request, || reply(StatusCode::OK, JSON, variables(pages))),
        Page::Health | Page::Probe(..) if request.method() != Method::GET => not_allowed(),
        Page::Health => health(pages, &query).await,
        Page::Probe(kind, checks) => {
            // As in etcd, `exclude` has no effect on the path of a single check.
            let is_whole_probe = request.uri().path().strip_prefix('/') == Some(kind);
            let excluded = if is_whole_probe { query.all("exclude").collect() } else { Vec::new() };
            probe(pages, kind, checks, excluded, &query).await
        }
        Page::Members => get(request, || reply(StatusCode::OK, JSON, members(pages))),
        Page::DowngradeEnabled => get(request, || {
            let is_enabled = pages.state.read().members.downgrade_target().is_some();
            reply(StatusCode::OK, TEXT, is_enabled.to_string())
        }),
    }
}

fn is_from_browser<B>(request: &Request<B>) -> bool {
    request.headers().get(ACCEPT).is_some_and(|types| types.as_bytes().starts_with(b"text/html"))
}

/// Responds to `/metrics/clients`. It checks only the local state, so it works without a quorum.
pub(crate) fn serve_client_metrics(
    pages: &Pages,
    auth: &AuthService,
    request: &Request<()>,
) -> Response<Body> {
    let headers = request.headers().iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
    let identity = auth.identify(&Metadata::new(headers).credentials(request.extensions()));

    // A member that has not joined its cluster cannot tell whether authentication is enabled. A
    // certificate that names no user may belong to a proxy for anonymous clients.
    let has_joined = pages.state.read_if_joined().is_some();
    let is_allowed = has_joined
        && match &identity {
            Identity::User(user) => pages.state.read().auth.fingerprint_of(&user.name).is_some(),
            Identity::Anonymous | Identity::Unchecked(_) => !auth.is_enabled(),
            Identity::BadToken | Identity::Member(_) | Identity::Server => false,
        };
    if !is_allowed {
        let mut response = reply(StatusCode::UNAUTHORIZED, TEXT, "authentication required\n");
        response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        return response;
    }
    get(request, || reply(StatusCode::OK, METRICS, pages.admission.render_named_clients()))
}

/// Responds to `/flight`, `/flight/files` and `/flight/files/NUMBER/PIECE`.
pub(crate) async fn serve_flight(
    flight: &FlightReader,
    part: Flight,
    request: &Request<()>,
) -> Response<Body> {
    if request.method() != Method::GET {
        return not_allowed();
    }

    let text = match part {
        Flight::Recent => return recent_flight(flight, request),
        Flight::Files => flight.files().await,
        Flight::Piece => {
            let Some((number, piece)) = piece_at(request.uri().path()) else { return not_found() };
            flight.piece(number, piece).await
        }
    };
    match text {
        Ok(text) => reply(StatusCode::OK, TEXT, text),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => not_found(),
        Err(error) => reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{}\n", error.kind())),
    }
}

/// Parses the two numbers in `/flight/files/NUMBER/PIECE`.
fn piece_at(path: &str) -> Option<(u64, u32)> {
    let (number, piece) = path.strip_prefix("/flight/files/")?.split_once('/')?;
    Some((number.parse().ok()?, piece.parse().ok()?))
}

/// Responds to `/flight?seconds=N` from memory.
pub(crate) fn recent_flight<B>(flight: &FlightReader, request: &Request<B>) -> Response<Body> {
    let query = Query(request.uri().query().unwrap_or(""));
    let seconds = query.all("seconds").next().and_then(|seconds| seconds.parse().ok());
    let period = seconds.map_or(Duration::MAX, Duration::from_secs);

    get(request, || {
        // Send the parts separately, because concatenating them would copy the buffer that all
        // responses share.
        let parts = flight.recent(period);
        let length: usize = parts.iter().map(Bytes::len).sum();
        let frames = parts.into_iter().filter(|part| !part.is_empty()).map(Frame::data);
        let body = StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>)));

        let mut response = reply(StatusCode::OK, TEXT, "").map(|_| Body::new(body));
        response.headers_mut().insert(CONTENT_LENGTH, length.into());
        response
    })
}

/// Responds on behalf of member `name` before its server has started. `waits` holds the reason if
/// it has no data and is waiting to join a cluster; otherwise, it is loading its data.
pub(crate) fn serve_starting<B>(
    name: &str,
    waits: Option<String>,
    request: &Request<B>,
) -> Response<Body> {
    let state = if waits.is_some() { MemberState::Joining } else { MemberState::Starting };
    let reason = waits.unwrap_or_else(|| state.reason().to_string());
    let mut status = state_json(state, name);
    status["reason"] = reason.as_str().into();
    let reason = format!("{}: this member {reason}", state.name());

    let path = format!("/{}", request.uri().path().trim_start_matches('/'));
    get(request, || match page_table::find(Port::Probes, &path) {
        Some(Page::Status) => reply(StatusCode::OK, JSON, json_line(&status)),
        Some(Page::Metrics) => {
            let text = format!("detcd_member_state{{state=\"{}\"}} 1\n", state.name());
            reply(StatusCode::OK, METRICS, text)
        }
        Some(Page::Health) => unhealthy(&reason),
        Some(Page::Probe("livez", _)) => reply(StatusCode::OK, TEXT, "ok\n".to_string()),
        _ => reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, printable(&reason) + "\n"),
    })
}

/// Responds on the peer port while the member has no data and is looking for a cluster.
pub(crate) fn serve_empty<B>(member: &EmptyMember, request: &Request<B>) -> Response<Body> {
    let page = serde_json::json!(member);
    match request.uri().path() {
        "/version" => get(request, || reply(StatusCode::OK, JSON, page.to_string())),
        _ => not_found(),
    }
}

/// Redirects a path with empty segments, as Go does. These come from endpoints with a trailing `/`.
pub(crate) fn without_double_slashes(uri: &hyper::Uri) -> Option<Response<Body>> {
    // A browser would read `/\name` as another host.
    if !uri.path().contains("//") || uri.path().contains('\\') {
        return None;
    }

    let segments: Vec<&str> = uri.path().split('/').filter(|part| !part.is_empty()).collect();
    let query = uri.query().map_or(String::new(), |query| format!("?{query}"));
    let response = Response::builder().status(StatusCode::TEMPORARY_REDIRECT);
    response.header("location", format!("/{}{query}", segments.join("/"))).body(Body::empty()).ok()
}

/// Rejects a request whose host name is not allowed.
pub(crate) fn misdirected(text: String) -> Response<Body> {
    reply(StatusCode::MISDIRECTED_REQUEST, TEXT, text)
}

/// Rejects a JSON request that is authenticated only by a certificate.
pub(crate) fn certificate_rejection() -> Response<Body> {
    reply(StatusCode::BAD_REQUEST, TEXT, format!("{CERTIFICATE_REJECTION}\n"))
}

/// The message for `certificate_rejection`, which matches etcd's.
pub(crate) const CERTIFICATE_REJECTION: &str = "CommonName of client sending a request against \
    gateway will be ignored and not used as expected";

fn not_found() -> Response<Body> {
    reply(StatusCode::NOT_FOUND, TEXT, "404 page not found\n".to_string())
}

/// Calls `response` for GET and HEAD requests, and rejects all other methods.
fn get<B>(request: &Request<B>, response: impl FnOnce() -> Response<Body>) -> Response<Body> {
    let allowed = [Method::GET, Method::HEAD].contains(request.method());
    if allowed { response() } else { not_allowed() }
}

fn not_allowed() -> Response<Body> {
    let text = "Method Not Allowed\n".to_string();
    let mut response = reply(StatusCode::METHOD_NOT_ALLOWED, TEXT, text);
    response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
    response
}

fn reply(status: StatusCode, kind: &'static str, text: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::<Bytes>::new(text.into())));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    if kind == TEXT {
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    }
    response
}

/// Renders `/version`. Clients parse the first three versions numerically, so detcd's own version
/// has a separate field.
fn version(pages: &Pages) -> String {
    let cluster = pages.state.read().members.cluster_version().to_string();
    let cluster = if cluster.is_empty() { "not_decided" } else { &cluster };
    let storage = storage_version(&pages.state.read().members).to_string();
    let own = pages.settings.version;
    format!(
        "{{\"etcdserver\":\"{ETCD_VERSION}\",\"etcdcluster\":\"{cluster}\",\
         \"storage\":\"{storage}\",\"detcd\":\"{own}\"}}"
    )
}

/// Formats JSON that contains names, which `curl` may print to a terminal.
fn json_line(value: &serde_json::Value) -> String {
    printable(&value.to_string()) + "\n"
}

fn state_json(state: MemberState, name: &str) -> serde_json::Value {
    serde_json::json!({ "state": state.name(), "reason": state.reason(), "name": name })
}

/// Renders the member's state and its view of consensus. The endpoint is unauthenticated, so apart
/// from the name and version, it exposes nothing beyond the metrics and `/debug/vars`.
fn status(pages: &Pages) -> String {
    let view = pages.status.view();
    let voters = pages.state.read_if_joined().map(|state| state.voters()).unwrap_or_default();

    let mut status = state_json(pages.lifecycle.member_state(), &pages.settings.name);
    for (name, id) in [
        ("member_id", pages.settings.member_id),
        ("cluster_id", pages.settings.cluster_id),
        ("leader", view.leader.unwrap_or(0)),
    ] {
        status[name] = format!("{id:x}").into();
    }
    status["version"] = pages.settings.version.into();
    status["feature_version"] = pages.state.read().members.feature_version().into();
    let rollback_remaining = pages.internals.peers.rollback_remaining();
    status["rollback_remaining_seconds"] = rollback_remaining.map(|time| time.as_secs()).into();
    status["term"] = view.term.into();
    status["commit"] = view.commit.into();
    status["applied"] = view.applied.into();
    status["voters"] = voters.len().into();

    let connected = voters
        .iter()
        .filter(|&&id| id == pages.settings.member_id || pages.internals.peers.is_in_contact(id));
    status["connected_voters"] = connected.count().into();

    let origin = pages.state.read().lineage.origin;
    status["origin"] = origin.map(|origin| origin.to_string()).into();
    let forked = pages.status.forked_peers().into_iter();
    status["forked_peers"] = forked.map(|(id, commit)| (format!("{id:x}"), commit)).collect();
    json_line(&status)
}

/// Renders the peer port's `/members` endpoint in etcd's format.
fn members(pages: &Pages) -> String {
    let state = pages.state.read();
    let members = state.members.iter().map(|member| {
        let mut member_json = serde_json::json!({ "id": member.id, "peerURLs": member.peer_urls });
        if member.is_learner {
            member_json["isLearner"] = true.into();
        }
        if !member.name.is_empty() {
            member_json["name"] = member.name.clone().into();
            member_json["clientURLs"] = member.client_urls.clone().into();
        }
        member_json
    });
    json_line(&members.collect())
}

/// Renders `/debug/vars` with etcd's Raft status, omitting the Go runtime variables.
fn variables(pages: &Pages) -> String {
    let view = pages.status.view();
    let status = serde_json::json!({
        "id": format!("{:x}", pages.settings.member_id),
        "term": view.term,
        "commit": view.commit,
        "applied": view.applied,
        "lead": format!("{:x}", view.leader.unwrap_or(0)),
        "raftState": if view.is_leader { "StateLeader" } else { "StateFollower" },
    });
    serde_json::json!({ "raft.status": status }).to_string()
}

/// Renders `/metrics`. This takes milliseconds, or longer with many open files, so it runs on the
/// blocking pool, one rendering at a time. Waiting requests share the next result.
async fn metrics(pages: &Pages) -> Bytes {
    let page = &pages.metrics.page;
    let renderings_before = page.renderings.load(Ordering::SeqCst);
    let mut texts = page.texts.clone().lock_owned().await;

    // A result is fresh enough if its rendering started after this request arrived.
    let now = pages.clock.now();
    let is_throttled =
        texts.unread.len() >= UNREAD_RESPONSES_MAX && now - texts.rendered_at < THROTTLED_PERIOD;
    if texts.number > renderings_before || is_throttled {
        return texts.newest.clone();
    }

    let number = page.renderings.fetch_add(1, Ordering::SeqCst) + 1;
    let metrics = pages.metrics.clone();
    observe(pages);
    let observes_process = pages.observes_process;
    detcd_env::spawn_blocking(move || {
        if observes_process {
            process::observe(&metrics);
        }
        // Create the per-RPC series here rather than at startup, because most simulated servers
        // never need them.
        for rpc in RPCS {
            metrics.create_series(rpc.labels());
        }

        // Track older results that responses still reference; see `UNREAD_RESPONSES_MAX`.
        let older = std::mem::replace(&mut texts.newest, metrics.render().into());
        texts.unread.push(older);
        texts.unread.retain(|text| !text.is_empty() && !text.is_unique());
        texts.number = number;
        texts.rendered_at = now;
        texts.newest.clone()
    })
    .await
}

/// Updates the metrics that are computed at scrape time.
fn observe(pages: &Pages) {
    pages.watch.update_gauges();

    let metrics = &pages.metrics;
    metrics.foreign_members.set(pages.internals.peers.foreign_count() as i64);
    metrics.misaddressed_members.set(pages.internals.peers.misaddressed_count() as i64);
    let rollback_remaining = pages.internals.peers.rollback_remaining().unwrap_or_default();
    metrics.rollback_remaining_seconds.set(rollback_remaining.as_secs() as i64);
    observe_state(pages);

    let oldest = pages.disk_monitor.as_ref().and_then(|monitor| monitor.oldest());
    metrics.disk_stall_seconds.set(oldest.map_or(0, |oldest| oldest.age.as_secs() as i64));

    let cluster = pages.state.read().members.cluster_version().to_string();
    if !cluster.is_empty() {
        metrics.cluster_version.reset();

        // The label omits the patch version: `3.5.0` becomes `3.5`.
        let minor = cluster.rsplit_once('.').map_or(&*cluster, |(minor, _)| minor);
        metrics.cluster_version.with_label_values(&[minor]).set(1);
    }
    metrics.id.with_label_values(&[&format!("{:x}", pages.settings.member_id)]).set(1);
    metrics.version.with_label_values(&[ETCD_VERSION]).set(1);

    let pins = i64::try_from(pages.internals.sweep_progress.pins()).unwrap_or(i64::MAX);
    metrics.mvcc_db_open_read_transactions.set(pins);
    pages.admission.observe(metrics);
    let limit = pages.settings.limits.memory_bytes;
    metrics.memory_limit_bytes.set(i64::try_from(limit).unwrap_or(i64::MAX));
    metrics.is_learner.set(i64::from(pages.status.view().is_learner));
}

/// Updates the store, data file, membership and alarm metrics under a single lock.
fn observe_state(pages: &Pages) {
    let metrics = &pages.metrics;
    let state = pages.state.read();

    let size = db_size(state.store.live_bytes());
    metrics.mvcc_db_total_size_in_bytes.set(size);
    metrics.mvcc_db_total_size_in_use_in_bytes.set(size);
    metrics.mvcc_current_revision.set(state.store.revision());
    let reads = i64::try_from(pages.internals.files.reads()).unwrap_or(i64::MAX);
    metrics.value_reads_total.set(reads);
    let corrupt = pages.internals.files.corruption.files();
    metrics.corrupt_data_files.set(i64::try_from(corrupt).unwrap_or(i64::MAX));
    metrics.mvcc_compact_revision.set(state.store.compact_revision());
    metrics.mvcc_keys_total.set(i64::try_from(state.store.key_count()).unwrap_or(i64::MAX));
    metrics.feature_version.set(state.members.feature_version().into());
    metrics.auth_revision.set(i64::try_from(state.auth.revision()).unwrap_or(i64::MAX));

    metrics.known_peers.reset();
    let own_id = format!("{:x}", pages.settings.member_id);
    for member in state.members.iter() {
        metrics.known_peers.with_label_values(&[&own_id, &format!("{:x}", member.id)]).set(1);
    }

    metrics.alarms.reset();
    for alarm in state.alarms.list(AlarmType::None) {
        let member = format!("{:x}", alarm.member_id);
        metrics.alarms.with_label_values(&[&member, alarm.alarm().as_str_name()]).set(1);
    }
}

/// Responds to `/health`, the oldest probe.
async fn health(pages: &Pages, query: &Query<'_>) -> Response<Body> {
    let excluded: Vec<String> = query.all("exclude").collect();
    let serializable = query.all("serializable").next().as_deref() == Some("true");
    let metrics = &pages.metrics;

    // A check that the client abandons counts as failed.
    let mut counter = scopeguard::guard(&metrics.health_failures, |counter| counter.inc());
    match health::unhealthy(pages, &excluded, serializable).await {
        None => {
            *counter = &metrics.health_success;
            let text = "{\"health\":\"true\",\"reason\":\"\"}".to_string();
            reply(StatusCode::OK, PLAIN, text)
        }
        Some(reason) => unhealthy(&reason),
    }
}

fn unhealthy(reason: &str) -> Response<Body> {
    let text = json_line(&serde_json::json!({ "health": "false", "reason": reason }));
    reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, text)
}

/// Responds to `/livez`, `/readyz` and their individual checks.
async fn probe(
    pages: &Pages,
    kind: &'static str,
    checks: &'static [Check],
    excluded: Vec<String>,
    query: &Query<'_>,
) -> Response<Body> {
    let mut text = String::new();
    let mut unhealthy = false;
    for check in checks {
        let name = check.name();
        if excluded.iter().any(|excluded| excluded == name) {
            continue;
        }

        // A check that the client abandons counts as failed.
        let record = |has_passed| health::record(&pages.metrics, kind, name, has_passed);
        let mut has_passed = scopeguard::guard(false, record);
        let failure = check.run(kind, pages).await;
        *has_passed = failure.is_none();

        let line = match failure {
            None => writeln!(text, "[+]{name} ok"),
            Some(error) => {
                unhealthy = true;
                writeln!(text, "[-]{name} failed: {error}")
            }
        };
        line.expect("writing to a String should not fail");
    }

    if unhealthy {
        return reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, text + "\n");
    }
    let report = if query.has("verbose") { text } else { String::new() };
    reply(StatusCode::OK, TEXT, report + "ok\n")
}

/// A request's query string.
struct Query<'a>(&'a str);

impl Query<'_> {
    fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        let parts = self.0.split('&').filter(|part| !part.is_empty());
        parts.map(|part| part.split_once('=').unwrap_or((part, "")))
    }

    fn has(&self, name: &str) -> bool {
        self.pairs().any(|(found, _)| found == name)
    }

    /// The decoded, non-empty values of the parameter `name`.
    fn all(&self, name: &str) -> impl Iterator<Item = String> {
        let values = self.pairs().filter(move |(found, _)| *found == name);
        values.map(|(_, value)| unescape(value)).filter(|value| !value.is_empty())
    }
}

/// Decodes `%XX` and `+`. Malformed escapes are left as is, so they match no name.
fn unescape(value: &str) -> String {
    let mut bytes = Vec::with_capacity(value.len());
    let mut rest = value.as_bytes();
    while let [first, tail @ ..] = rest {
        let escaped = if *first == b'%' { tail.get(..2) } else { None };
        let hex = escaped.and_then(|hex| std::str::from_utf8(hex).ok());
        match hex.and_then(|hex| u8::from_str_radix(hex, 16).ok()) {
            Some(byte) => {
                bytes.push(byte);
                rest = &tail[2..];
            }
            None => {
                bytes.push(if *first == b'+' { b' ' } else { *first });
                rest = tail;
            }
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_supports_repeated_and_escaped_parameters() {
        let query = Query("exclude=NOSPACE&verbose&exclude=a%20b+c&exclude=&x=%zz%4");
        let excluded: Vec<String> = query.all("exclude").collect();
        assert_eq!(excluded, ["NOSPACE", "a b c"]);
        assert!(query.has("verbose"));
        assert!(!query.has("verb"));
        assert_eq!(query.all("x").next().as_deref(), Some("%zz%4"));
        assert_eq!(Query("").pairs().count(), 0);
    }
}
