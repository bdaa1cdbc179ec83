//! Opens connections to the peer ports of other members. Nothing else does.

use detcd_config::settings::REQUEST_BYTES_MAX;
use detcd_net::Connect;
use detcd_proto::raftpb::peer_client::PeerClient;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};

/// The longest message between members. A batch holds up to 1 MiB and then one more message, which
/// is at most as long as the longest request, or another 1 MiB.
pub(crate) const MESSAGE_BYTES_MAX: usize = REQUEST_BYTES_MAX + (4 << 20);

/// Connects without TLS.
struct Plain;

impl Connect for Plain {
    fn channel(&self, url: &str, timeout: Duration) -> Option<Channel> {
        let endpoint = Endpoint::from_shared(url.to_string()).ok()?;
        Some(endpoint.tcp_nodelay(true).connect_timeout(timeout).connect_lazy())
    }
}

/// Opens connections to other members; cheap to clone.
#[derive(Clone)]
pub struct Dialer {
    connect: Arc<dyn Connect>,
}

impl Dialer {
    pub fn new(connect: Arc<dyn Connect>) -> Dialer {
        Dialer { connect }
    }

    /// A client for the member at this address; `None` if the address is not valid. The connection
    /// is opened with the first call.
    pub(crate) fn dial(&self, url: &str, timeout: Duration) -> Option<PeerClient<Channel>> {
        let client = PeerClient::new(self.connect.channel(url, timeout)?);
        Some(client.max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// The version of the server at this address if it is etcd, and not detcd. The caller limits
    /// the time.
    pub(crate) async fn etcd_version(&self, url: &str) -> Option<String> {
        let page = self.connect.version_page(url).await?;
        let page: serde_json::Value = serde_json::from_slice(&page).ok()?;
        let version = page["etcdserver"].as_str().filter(|_| page["detcd"].is_null())?;
        Some(version.escape_default().take(32).collect())
    }
}

impl Default for Dialer {
    fn default() -> Dialer {
        Dialer::new(Arc::new(Plain))
    }
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Dialer")
    }
}
