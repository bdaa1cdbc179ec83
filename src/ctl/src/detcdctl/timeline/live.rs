//! Serves the timeline's page on the loopback interface, and keeps its data up to date.
//!
//! Requests are served only from the cached result, so a browser can't trigger any use of the
//! user's certificate, and extra tabs add no load to the cluster. Every local user can connect to
//! the port, so all paths start with a random token that only the printed URL reveals.

use super::panel::{MetricHistory, Panel};
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::probe::recordings::LiveRecordings;
use bytes::Bytes;
use detcd_client::Config;
use detcd_env::{Secrets, SystemSecrets};
use detcd_timeline::diagnosis::diagnose;
use detcd_timeline::fetch::Depth;
use detcd_timeline::{build_timeline, live_page, merge};
use http_body_util::Full;
use hyper::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, X_CONTENT_TYPE_OPTIONS,
};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const UPDATE_PAUSE: Duration = Duration::from_secs(1);
/// The timeout for a connection, which serves a single request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The Content Security Policy, which lets the page load only its own data and prevents other pages
/// from embedding it.
const POLICY: &str = "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; \
                      connect-src 'self'; frame-ancestors 'none'";

/// The bodies of `/TOKEN/` and `/TOKEN/data`.
struct Content {
    page: Bytes,
    data: Bytes,
}

/// The secret first segment of every path.
#[derive(Clone, Copy)]
struct Token(u128);

impl Token {
    fn generate() -> Token {
        let mut bytes = [0; 16];
        SystemSecrets.fill(&mut bytes);
        Token(u128::from_be_bytes(bytes))
    }

    /// The part of `path` after `/TOKEN/`, or `None` if the token is missing or wrong.
    fn strip_from(self, path: &str) -> Option<&str> {
        let (given, rest) = path.strip_prefix('/')?.split_once('/')?;
        // Unlike a string comparison, this does not stop at the first wrong digit.
        (u128::from_str_radix(given, 16) == Ok(self.0)).then_some(rest)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        write!(formatter, "{:032x}", self.0)
    }
}

/// Serves a live timeline of the most recent `window` until the process exits. If `port` is 0, a
/// free port is chosen.
pub(super) async fn serve(config: &Config, port: u16, window: Duration) -> Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    let listener = listener
        .map_err(|error| Failure::usage(format!("cannot listen on port {port}: {error}")))?;

    let mut recordings = LiveRecordings::new(config, window, Depth::Files);
    let mut metrics = MetricHistory::default();
    let (updates, content) = watch::channel(update(&mut recordings, &mut metrics).await);
    let token = Token::generate();
    println!(
        "Serving the live dashboard at http://{}/{token}/ (press Ctrl-C to stop)",
        listener.local_addr()?
    );
    tokio::spawn(accept(listener, token, content));

    loop {
        sleep(UPDATE_PAUSE).await;
        updates.send_replace(update(&mut recordings, &mut metrics).await);
    }
}

async fn update(recordings: &mut LiveRecordings, metrics: &mut MetricHistory) -> Content {
    recordings.update().await;
    let fetched = &recordings.fetched;
    metrics.update(&recordings.ports, &fetched.addresses).await;

    let diagnosis = diagnose(&fetched.observations);
    let mut record = merge(&fetched.observations, &diagnosis);
    record.title = "detcd, live".to_string();
    let timeline = build_timeline(&record);

    let panel = Panel::new(fetched, &diagnosis, metrics);
    let data = serde_json::json!({ "timeline": timeline, "panel": panel });
    Content { page: live_page(&timeline).into(), data: data.to_string().into() }
}

async fn accept(listener: TcpListener, token: Token, content: watch::Receiver<Content>) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(tokio::spawn(serve_connection(stream, token, content.clone()))),
            // `accept` fails while file descriptors are exhausted.
            Err(_) => sleep(UPDATE_PAUSE).await,
        }
    }
}

async fn serve_connection(stream: TcpStream, token: Token, content: watch::Receiver<Content>) {
    let service = service_fn(|request| {
        std::future::ready(Ok::<_, Infallible>(respond(&request, token, &content.borrow())))
    });
    let served =
        http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
    // The page retries after a failure.
    let _failed = timeout(CONNECTION_TIMEOUT, served).await;
}

fn respond<B>(request: &Request<B>, token: Token, content: &Content) -> Response<Full<Bytes>> {
    if !is_for_loopback(request) {
        return reject(StatusCode::MISDIRECTED_REQUEST);
    }
    let Some(path) = token.strip_from(request.uri().path()) else {
        let text = "Open the full URL that `detcdctl timeline --live` printed.\n";
        return reply(StatusCode::FORBIDDEN, "text/plain", text.into());
    };
    if request.method() != Method::GET {
        return reject(StatusCode::METHOD_NOT_ALLOWED);
    }
    match path {
        "" => reply(StatusCode::OK, "text/html; charset=utf-8", content.page.clone()),
        "data" => reply(StatusCode::OK, "application/json", content.data.clone()),
        _ => reject(StatusCode::NOT_FOUND),
    }
}

/// Checks the `Host` header to prevent DNS rebinding: another site can point its name at 127.0.0.1,
/// but can't hide that name. Any port is accepted, because a tunnel may use a different one.
fn is_for_loopback<B>(request: &Request<B>) -> bool {
    let host = request.headers().get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name,
        _ => host,
    };
    ["127.0.0.1", "localhost", "[::1]"].contains(&name)
}

fn reject(status: StatusCode) -> Response<Full<Bytes>> {
    reply(status, "text/plain", format!("{status}\n").into())
}

fn reply(status: StatusCode, content_type: &str, body: Bytes) -> Response<Full<Bytes>> {
    Response::builder()
        .status(status)
        .header(CONTENT_TYPE, content_type)
        .header(CONTENT_SECURITY_POLICY, POLICY)
        .header(X_CONTENT_TYPE_OPTIONS, "nosniff")
        .header(CACHE_CONTROL, "no-store")
        .body(Full::new(body))
        .expect("the headers are constants")
}
