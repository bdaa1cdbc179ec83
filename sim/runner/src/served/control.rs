//! The control port: `POST /fault` injects a fault, and `POST /heal` ends all faults.
//!
//! It runs inside the simulation, so the tape records its requests like any other bytes.

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HOST, ORIGIN};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use sim_cluster::members::cluster::Cluster;
use sim_faults::controlled::ControlledFaults;
use sim_plan::fault::Fault;
use std::convert::Infallible;
use std::rc::Rc;
use tokio::io::DuplexStream;

const BODY_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, thiserror::Error)]
enum Rejection {
    #[error(
        "the control port accepts no requests from browsers, or for hosts other than localhost"
    )]
    Browser,
    #[error("the control port accepts only POST /fault and POST /heal")]
    NotFound,
    #[error(
        "invalid fault: {0}; send an action of a plan file as JSON, without at_ms, such as {{\
         \"fault\": \"kill\", \"target\": \"leader\", \"down_ms\": 5000}}"
    )]
    Invalid(Box<dyn std::error::Error>),
}

/// Serves one connection.
pub(super) async fn serve(cluster: Cluster, faults: Rc<ControlledFaults>, socket: DuplexStream) {
    let service = service_fn(|request| async {
        let (status, body) = match execute(&cluster, &faults, request).await {
            Ok(body) => (StatusCode::OK, body),
            Err(rejection) => (rejection.status(), json!({ "error": rejection.to_string() })),
        };
        let response = Response::builder().status(status).header(CONTENT_TYPE, "application/json");
        let body = Full::new(Bytes::from(format!("{body}\n")));
        Ok::<_, Infallible>(response.body(body).expect("the header is valid"))
    });

    let mut builder = http1::Builder::new();
    builder.half_close(true).auto_date_header(false);
    // An error concerns only the client that has caused it.
    _ = builder.serve_connection(TokioIo::new(socket), service).await;
}

async fn execute(
    cluster: &Cluster,
    faults: &ControlledFaults,
    request: Request<Incoming>,
) -> Result<Value, Rejection> {
    if may_be_from_browser(request.headers()) {
        return Err(Rejection::Browser);
    }

    match (request.method(), request.uri().path()) {
        (&Method::POST, "/heal") => {
            cluster.event_log().note("heal: all faults end");
            faults.heal().await;
            Ok(json!({ "healed": true }))
        }
        (&Method::POST, "/fault") => {
            let fault =
                read_fault(cluster, request.into_body()).await.map_err(Rejection::Invalid)?;
            Ok(json!({ "injected": faults.inject(fault) }))
        }
        _ => Err(Rejection::NotFound),
    }
}

async fn read_fault(
    cluster: &Cluster,
    body: Incoming,
) -> Result<Fault, Box<dyn std::error::Error>> {
    let body = Limited::new(body, BODY_BYTES_MAX).collect().await.map_err(|it| it.to_string())?;
    let fault = serde_json::from_slice(&body.to_bytes())?;
    cluster.plan().validate_scripted_fault(&fault)?;
    cluster.check_instance(&fault)?;

    let has_processes = cluster.instances().select(None).iter().all(|it| it.process.is_some());
    match fault {
        Fault::KillInstance(_) => Err("the simulator cannot restart a real process".into()),
        Fault::PauseInstance(_) if !has_processes => Err("only `exec` can pause a client".into()),
        _ => Ok(fault),
    }
}

/// Any web page can make a browser post to a local port. Browsers mark such requests with these
/// headers, and after DNS rebinding they name the page's host.
fn may_be_from_browser(headers: &HeaderMap) -> bool {
    let is_local = |host: &str| matches!(host.split(':').next(), Some("127.0.0.1" | "localhost"));
    headers.contains_key(ORIGIN)
        || headers.contains_key("sec-fetch-site")
        || headers.get(HOST).is_some_and(|host| !host.to_str().is_ok_and(is_local))
}

impl Rejection {
    fn status(&self) -> StatusCode {
        match self {
            Rejection::Browser => StatusCode::FORBIDDEN,
            Rejection::NotFound => StatusCode::NOT_FOUND,
            Rejection::Invalid(_) => StatusCode::BAD_REQUEST,
        }
    }
}
