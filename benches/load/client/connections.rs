//! Connections to the members of a cluster, with or without TLS.

use anyhow::{Context, Result, anyhow, bail, ensure};
use detcd_client::{Config, Connector};
use detcd_proto::etcdserverpb as pb;
use futures::future::try_join_all;
use harness::certificates::Certificates;
use harness::{Cluster, Wait, retry_async};
use pb::kv_client::KvClient;
use pb::maintenance_client::MaintenanceClient;
use std::sync::OnceLock;
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};

const LEADER_WAIT: Wait = Wait::up_to(Duration::from_secs(60)).pause_ms(10);

/// The settings for URLs that begin with `https`.
static TLS: OnceLock<Config> = OnceLock::new();

/// Generates the certificates for all subsequent TLS connections. Fails if called twice.
pub(crate) fn make_certificates() -> Result<Certificates> {
    let certificates =
        Certificates::new().map_err(|error| anyhow!("cannot make certificates: {error}"))?;

    let config = Config {
        cacert: certificates.ca(),
        cert: certificates.certificate(),
        key: certificates.key(),
        dial_timeout: Duration::from_secs(10),
        // No pings: an overloaded or frozen member must keep its connections.
        keepalive_time: Duration::from_hours(24),
        ..Config::default()
    };
    ensure!(TLS.set(config).is_ok(), "certificates were already generated");
    Ok(certificates)
}

/// Opens a new connection.
pub(crate) async fn connect(url: &str) -> Result<Channel> {
    let failure = format!("cannot connect to {url}");
    if url.starts_with("https:") {
        let config = TLS.get().context("TLS needs `make_certificates` first")?;
        Connector::new(url, config)?.channel(config).await.context(failure)
    } else {
        endpoint(url)?.connect().await.context(failure)
    }
}

/// Opens `count` connections, round-robin across the URLs.
pub(crate) async fn connect_all(urls: &[String], count: usize) -> Result<Vec<Channel>> {
    try_join_all(urls.iter().cycle().take(count).map(|url| connect(url))).await
}

/// Opens `count` connections, round-robin across the members, starting with the leader.
pub(crate) async fn connect_leader_first(cluster: &Cluster, count: usize) -> Result<Vec<Channel>> {
    connect_all(&urls_leader_first(cluster).await?, count).await
}

/// The client URLs, with the leader's first.
async fn urls_leader_first(cluster: &Cluster) -> Result<Vec<String>> {
    let mut urls = cluster.endpoints();
    urls.rotate_left(find_leader(cluster).await?);
    Ok(urls)
}

/// Waits until a member says that it is the leader, and returns its index.
pub(crate) async fn find_leader(cluster: &Cluster) -> Result<usize> {
    let search = retry_async(LEADER_WAIT, async || {
        for (index, member) in cluster.members.iter().enumerate() {
            let mut client = MaintenanceClient::new(connect(&member.client_url).await?);
            if let Ok(status) = client.status(pb::StatusRequest {}).await
                && let Some(header) = &status.get_ref().header
                && header.member_id == status.get_ref().leader
            {
                return Ok(index);
            }
        }
        bail!("there is no leader")
    });
    search.await
}

/// The settings of a connection without TLS, with the HTTP/2 window of `detcdctl`.
fn endpoint(url: &str) -> Result<Endpoint> {
    let endpoint = Endpoint::from_shared(url.to_string())?;
    Ok(detcd_net::with_window(endpoint, detcd_net::CLIENT_WINDOW))
}

/// Creates a KV client with no response size limit.
pub(crate) fn kv(channel: &Channel) -> KvClient<Channel> {
    KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX)
}
