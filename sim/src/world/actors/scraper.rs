//! Reads the pages of the members, as probes, Prometheus and people do.

use crate::checker::{Guarantee, Violation};
use crate::random::SimRng;
use crate::settings::{HTTP_PORT, METRICS_PORT};
use crate::timer;
use crate::world::caller::Caller;
use crate::world::harness::addresses::{client_address, peer_address};
use crate::world::harness::cluster::Cluster;
use crate::world::harness::http;
use serde_json::Value;
use std::net::SocketAddr;
use std::time::Duration;

/// How long a page of a calm member may take. Short reads split a long one into ever smaller
/// segments, and madsim takes a millisecond for each.
pub(crate) const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Each page with a text that it has on a healthy member. `/metrics` takes long, so it comes once.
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
        let member = caller.some_member();
        read(&caller.cluster, member, &mut caller.rng, false).await;
    }
}

/// Reads some page of a member, and checks it. That of a calm member must say that all is well.
pub(crate) async fn read(cluster: &Cluster, member: usize, rng: &mut SimRng, is_calm: bool) {
    let (event_log, (path, healthy)) = (cluster.event_log(), *rng.pick(PAGES));
    let mut ports = vec![client_address(member).port()];
    let flags = &cluster.plan().options.flags;
    ports.extend(flags.contains_key("listen-metrics-urls").then_some(METRICS_PORT));
    ports.extend(flags.contains_key("listen-client-http-urls").then_some(HTTP_PORT));
    ports.extend((path == "/version").then_some(cluster.state(member).peer_port()));
    let address = SocketAddr::new(peer_address(member).ip(), *rng.pick(&ports));
    let wire = if rng.chance(300) { http::http2(address, None) } else { http::http1(address) };
    let called = event_log.now();
    let limit = if is_calm { PAGE_TIMEOUT } else { Duration::from_secs(2) };
    let page = timer::timeout(limit, http::get(&wire, path)).await;
    let page = page.ok().and_then(Result::ok);
    let code = page.as_ref().map_or(0, |page| page.status().as_u16());
    let text = page.map_or(String::new(), |page| String::from_utf8_lossy(page.body()).into_owned());
    event_log.line(format_args!("scraper <- m{member} {path} at {}: {code}", address.port()));
    let view = event_log.lock().members[member].clone();
    let is_leaderless = view.up && view.leader.is_none() && view.role_since < called;
    let needs_leader = path == "/health" || path.starts_with("/readyz");
    let wrong = match code {
        200 if is_leaderless && needs_leader => "says that all is well, but there is no leader",
        200 if healthy.starts_with('"') && serde_json::from_str::<Value>(&text).is_err() => {
            "is no JSON"
        }
        200 if text.contains(healthy) => return event_log.reach("page read"),
        _ if is_calm => "does not say that all is well",
        0 | 200 | 503 => return,
        _ => "has an unknown status",
    };
    let shown: String = text.chars().take(300).collect();
    let text = format!("{path} at {address} {wrong}: {code} {shown}");
    event_log.violated(Violation::new(Guarantee::Observable, Some(called), text));
}
