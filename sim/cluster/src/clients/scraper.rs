//! Reads the HTTP status pages of the members, as Kubernetes probes, Prometheus and people do.

use crate::caller::Caller;
use crate::members::cluster::Cluster;
use crate::network::addresses::{client_address, peer_address};
use crate::network::http;
use serde_json::Value;
use sim_check::guarantee::{Guarantee, Violation};
use sim_machine::random::SimRng;
use sim_machine::timer;
use sim_plan::settings::{HTTP_PORT, METRICS_PORT};
use std::net::SocketAddr;
use std::time::Duration;

/// The time limit for reading a page of a member that no fault affects. It is long because short
/// reads split a large page into many segments, and madsim takes a millisecond for each.
pub(crate) const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Placeholder HTTP status for a request without a response.
const NO_RESPONSE: u16 = 0;

/// Each path, with a text that its page contains on a healthy member.
const PAGES: &[(&str, &str)] = &[
    ("/health", r#""health":"true""#),
    ("/health?serializable=true&exclude=NOSPACE", r#""health":"true""#),
    ("/livez", "ok"),
    ("/livez/serializable_read", "ok"),
    ("/readyz?verbose", "[+]linearizable_read ok"),
    ("/readyz?exclude=non_learner", "ok"),
    ("/status", r#""state":"serving""#),
    ("/version", r#""etcdserver":"3."#),
    ("/metrics", "\netcd_server_has_leader 1\n"),
];

/// Reads pages of any member at random times.
pub(crate) async fn run(mut caller: Caller) {
    while caller.pause(100..=2_000).await {
        let member = caller.random_member();
        read(&caller.cluster, member, &mut caller.rng, /* must_be_healthy */ false).await;
    }
}

/// Reads a random page of a member, and checks it. With `must_be_healthy`, no fault affects the
/// member, so the page must report it as healthy.
pub(crate) async fn read(
    cluster: &Cluster,
    member: usize,
    rng: &mut SimRng,
    must_be_healthy: bool,
) {
    let event_log = cluster.event_log();
    let (path, healthy_text) = *rng.pick(PAGES);
    let port = *rng.pick(&ports_serving(cluster, member, path));
    let address = SocketAddr::new(peer_address(member).ip(), port);
    let wire = if rng.chance(300) { http::http2(address, None) } else { http::http1(address) };

    let called_at = event_log.now();
    let limit = if must_be_healthy { PAGE_TIMEOUT } else { Duration::from_secs(2) };
    let page = timer::timeout(limit, http::get(&wire, path)).await;
    let page = page.ok().and_then(Result::ok);
    let code = page.as_ref().map_or(NO_RESPONSE, |page| page.status().as_u16());
    let text = page.map_or(String::new(), |page| String::from_utf8_lossy(page.body()).into_owned());
    event_log.line(format_args!("scraper <- m{member} {path} at {port}: {code}"));

    let view = event_log.lock().members[member].clone();
    // This holds only if the member has had no leader for the whole request.
    let is_leaderless = view.up && view.leader.is_none() && view.role_since < called_at;
    let needs_leader = path == "/health" || path.starts_with("/readyz");
    let expects_json = healthy_text.starts_with('"');

    // The first matching arm decides. A page that is missing or unhealthy is acceptable unless
    // `must_be_healthy` is set, but a false or malformed 200 never is.
    let problem = match code {
        200 if is_leaderless && needs_leader => "reports healthy without a leader",
        200 if expects_json && serde_json::from_str::<Value>(&text).is_err() => "is not valid JSON",
        200 if text.contains(healthy_text) => {
            event_log.reach("HTTP status page served");
            return;
        }
        _ if must_be_healthy => "does not report healthy",
        NO_RESPONSE | 200 | 503 => return,
        _ => "has an unknown status",
    };

    let excerpt: String = text.chars().take(300).collect();
    let text = format!("{path} at {address} {problem}: {code} {excerpt}");
    event_log.record_violation(Violation::new(Guarantee::Observable, Some(called_at), text));
}

/// The ports on which a member serves this path.
fn ports_serving(cluster: &Cluster, member: usize, path: &str) -> Vec<u16> {
    let flags = &cluster.plan().options.flags;
    let mut ports = vec![client_address(member).port()];
    if flags.contains_key("listen-metrics-urls") {
        ports.push(METRICS_PORT);
    }
    if flags.contains_key("listen-client-http-urls") {
        ports.push(HTTP_PORT);
    }
    if path == "/version" {
        ports.push(cluster.state(member).peer_port());
    }
    ports
}
