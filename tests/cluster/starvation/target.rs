//! The member being flooded, and the well-behaved ("quiet") client that it must keep serving.

use crate::binary;
use crate::support::client::{channel, get_request, kv, leader, put_request, with_timeout};
use crate::support::timeouts::TIMEOUT;
use detcd_proto::etcdserverpb as pb;
use detcd_proto::etcdserverpb::lease_client::LeaseClient;
use futures::stream;
use harness::{Cluster, Wait, eventually_async, free_ports, http, metrics, usage};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::Request;

/// How long a test waits for an effect of a flood.
pub(super) const WAIT: Wait = Wait::up_to(TIMEOUT).pause_ms(100);
/// The time limit for a flood. Without it, a stuck flood would run until the quiet client filled
/// the storage quota.
const FLOOD_TIMEOUT: Duration = Duration::from_secs(300);
/// The memory limit of each member. A member without a limit must also stay below it.
const MEMORY_MIB: usize = 256;

/// The cluster leader, which receives the floods.
pub(super) struct Target {
    pub(super) cluster: Cluster,
    /// The index of the leader in `cluster`.
    pub(super) member: usize,
    pub(super) url: String,
    /// The URL for probes and metrics.
    pub(super) metrics_url: String,
    /// The root token, once authentication is enabled.
    pub(super) token: Option<String>,
}

impl Target {
    /// Starts three members with a memory limit and these additional flags.
    pub(super) async fn start(more: &[&str]) -> Target {
        let memory = format!("--memory-limit-bytes={}", MEMORY_MIB << 20);
        Target::start_without_memory_limit(&[&[&*memory], more].concat()).await
    }

    /// Starts three members that may use all of the machine's memory, so that eviction does not
    /// mask the cost of a flood.
    pub(super) async fn start_without_memory_limit(flags: &[&str]) -> Target {
        // A single member would remain the leader however long it stalled.
        let count = 3;
        let mut cluster = Cluster::prepare(&binary(), count, flags).unwrap();

        let ports = free_ports(count).unwrap();
        let metrics_url = |member: usize| format!("http://127.0.0.1:{}", ports[member]);
        for member in 0..count {
            let flag = format!("--listen-metrics-urls={}", metrics_url(member));
            cluster.members[member].launcher = with_few_descriptors();
            cluster.spawn_with(member, &[&flag]).unwrap();
        }
        for member in 0..count {
            cluster.wait_ready(member, TIMEOUT).unwrap();
        }

        let member = leader(&cluster.endpoints(), TIMEOUT).await.unwrap();
        let url = cluster.endpoints().remove(member);
        Target { cluster, member, url, metrics_url: metrics_url(member), token: None }
    }

    fn with_token<T>(&self, message: T) -> Request<T> {
        with_token(self.token.as_deref(), message)
    }

    /// Runs the quiet client's workload once over new connections. Every request must succeed.
    async fn run_quiet_client(&self) {
        let mut kv = kv(&self.url);
        for value in ["short".to_string(), "v".repeat(200_000)] {
            with_timeout(kv.put(self.with_token(put_request("quiet", &value)))).await.unwrap();
            with_timeout(kv.range(self.with_token(get_request("quiet")))).await.unwrap();
        }

        let mut leases = LeaseClient::new(channel(&self.url));
        let grant = self.with_token(pb::LeaseGrantRequest { ttl: 600, id: 0 });
        let id = with_timeout(leases.lease_grant(grant)).await.unwrap().id;
        let renewals = self.with_token(stream::iter([pb::LeaseKeepAliveRequest { id }]));
        let mut renewed = with_timeout(leases.lease_keep_alive(renewals)).await.unwrap();
        assert_eq!(renewed.message().await.unwrap().map(|it| it.ttl), Some(600));

        for (url, path) in [(&self.metrics_url, "/livez"), (&self.url, "/readyz")] {
            assert_eq!(http::get_async(url, path).await.status, 200, "{path}");
        }

        let json = http::Request::post(&self.url, "/v3/auth/status").send_async().await.unwrap();
        assert!(json.status == 200 || self.token.is_some(), "{json:?}");
    }

    /// Runs the quiet client during a flood, and again while the flood's connections remain open.
    pub(super) async fn serves_during<T>(&self, flood: impl Future<Output = T>) -> T {
        let term_before = self.term().await;

        let is_done = std::cell::Cell::new(false);
        let flood = async {
            let left = timeout(FLOOD_TIMEOUT, flood).await.expect("flood timed out");
            is_done.set(true);
            left
        };
        let quiet = async {
            while !is_done.get() {
                self.run_quiet_client().await;
                sleep(Duration::from_millis(50)).await;
            }
            self.run_quiet_client().await;
        };
        let (left, ()) = tokio::join!(flood, quiet);

        assert_eq!(self.term().await, term_before, "the leader has changed");
        let peak = usage::peak_rss_mib(&self.cluster.pids()[self.member..=self.member]);
        println!("the peak of memory was {peak:.0} MiB");
        assert!(peak < MEMORY_MIB as f64, "{peak} MiB");
        left
    }

    /// The Raft term in the response to a read.
    async fn term(&self) -> Option<u64> {
        let read = with_timeout(kv(&self.url).range(self.with_token(get_request("k")))).await;
        read.unwrap().header.map(|header| header.raft_term)
    }

    /// Waits until a series matches `selector` and is positive.
    pub(super) async fn wait_for_metric(&self, selector: &str) {
        eventually_async(WAIT, &format!("{selector} is positive"), async || {
            let page = metrics::scrape_async(&self.metrics_url).await.unwrap();
            page.value(selector).is_ok_and(|value| value > 0.0)
        })
        .await;
    }
}

/// A launcher that leaves a member 128 connections for its peer port, 32 for probes, and 1,700 for
/// clients.
pub(super) fn with_few_descriptors() -> Vec<String> {
    detcd_env::descriptors::raise_limit();
    ["sh", "-c", "ulimit -n 2048 && exec \"$0\" \"$@\""].map(String::from).to_vec()
}

/// A request with this token, if there is one.
pub(super) fn with_token<T>(token: Option<&str>, message: T) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.parse().unwrap());
    }
    request
}
