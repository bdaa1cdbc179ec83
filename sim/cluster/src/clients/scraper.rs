//! Reads the HTTP status pages of the members, as Kubernetes probes, Prometheus and people do.

use crate::caller::Caller;
use crate::members::cluster::Cluster;
use crate::network::addresses::{client_address, peer_address};
use crate::network::http;
use sim_check::observation::Observation;
use sim_check::observation::samples::StatusPage;
use sim_machine::random::SimRng;
use sim_machine::timer;
use sim_plan::settings::{HTTP_PORT, METRICS_PORT};
use std::net::SocketAddr;
use std::time::Duration;

/// The time limit for reading a page of a member that no fault affects. It is long because short
/// reads split a large page into many segments, and madsim takes a millisecond for each.
pub(crate) const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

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

/// Reads a random page of a member for the oracle. With `must_be_healthy`, no fault affects the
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
    let status = page.as_ref().map(|page| page.status().as_u16());
    let body = &page.map_or(String::new(), |page| String::from_utf8_lossy(page.body()).into());
    event_log.line(format_args!("scraper <- m{member} {path} at {port}: {}", status.unwrap_or(0)));

    let page = StatusPage {
        member,
        address,
        path,
        called_at,
        status,
        body,
        healthy_text,
        must_be_healthy,
    };
    event_log.observe(Observation::StatusPage(page));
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
