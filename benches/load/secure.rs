//! Members with TLS and users, and clients with certificates, made for one comparison.

use crate::workload::open;
use detcd_client::{Config, Connector};
use detcd_proto::etcdserverpb as pb;
use detcd_proto::etcdserverpb::auth_client::AuthClient;
use harness::Cluster;
use harness::certificates::Certificates;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;
use tonic::transport::Channel;

/// How much of the security of a cluster is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Security {
    None,
    /// TLS on all ports, with certificates of clients and members.
    Tls,
    /// Every client also needs a permission; its certificate says that it is `root`.
    Users,
}

/// The TLS settings for URLs that begin with `https`.
static CONFIG: OnceLock<Config> = OnceLock::new();

/// Opens a connection to a member with TLS.
pub(crate) async fn channel(url: &str) -> Result<Channel, String> {
    let config = CONFIG.get().ok_or("no certificates: only `compare --secure tls` makes them")?;
    let opened = async { Connector::new(url, config)?.channel(config).await };
    opened.await.map_err(|error| format!("{url}: {error}"))
}

/// Makes certificates, which all clients use from now on.
pub(crate) fn prepare() -> Result<Certificates, String> {
    let certificates = Certificates::new().map_err(|error| error.to_string())?;
    let config = Config {
        cacert: certificates.ca(),
        cert: certificates.certificate(),
        key: certificates.key(),
        dial_timeout: Duration::from_secs(10),
        // No pings: an overloaded or frozen member must keep its connections.
        keepalive_time: Duration::from_hours(24),
        ..Config::default()
    };
    CONFIG.set(config).map_err(|_| "there are certificates already")?;
    Ok(certificates)
}

/// Starts a cluster, with TLS if there are certificates, and with users if these are wanted.
pub(crate) async fn start(
    binary: &Path,
    members: usize,
    certificates: Option<&Certificates>,
    security: Security,
) -> Result<Cluster, String> {
    let started = match certificates {
        Some(certificates) => certificates.start(binary, members, true),
        None => Cluster::start(binary, members, &[]),
    };
    let cluster = started.map_err(|error| format!("{}: {error}", binary.display()))?;
    if security == Security::Users {
        let url = &cluster.members[0].client_url;
        add_root(open(url).await?).await.map_err(|status| format!("{url}: {status}"))?;
    }
    Ok(cluster)
}

/// Makes the user `root`, and turns the check of permissions on.
pub(crate) async fn add_root(channel: Channel) -> Result<(), tonic::Status> {
    let mut auth = AuthClient::new(channel);
    let name = "root".to_string();
    let password = name.clone();
    let user = pb::AuthUserAddRequest { name: name.clone(), password, ..Default::default() };
    auth.user_add(user).await?;
    auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.clone(), role: name }).await?;
    auth.auth_enable(pb::AuthEnableRequest {}).await?;
    Ok(())
}
