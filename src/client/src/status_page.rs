//! A member's `/status` endpoint (`docs/reference/member-states.md`).

use crate::connector::Connector;
use serde::Deserialize;
use std::collections::BTreeMap;

/// The response size limit. A real status page is much smaller.
const BYTES_MAX: usize = 1 << 16;

/// A member's self-reported status, available without authentication even while the member rejects
/// gRPC connections. During startup, only the state and name are known. etcd has no equivalent.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct StatusPage {
    /// The member state, such as `serving`.
    pub state: String,
    /// The reason for the state, phrased to follow the words "This member".
    pub reason: String,
    /// The member's name.
    pub name: String,
    /// The member's ID, in hexadecimal.
    pub member_id: String,
    /// The cluster's ID, in hexadecimal.
    pub cluster_id: String,
    /// The leader's ID, in hexadecimal; 0 if there is none.
    pub leader: String,
    /// The number of voters in the cluster.
    pub voters: usize,
    /// The number of voters that the member is in contact with, including itself.
    pub connected_voters: usize,
    /// The member's commit index.
    pub commit: u64,
    /// How the member's history began, in the format of `detcd_raft::Origin`, if that is known.
    pub origin: Option<String>,
    /// The hexadecimal IDs of the members that hold another history, with their commit indexes.
    pub forked_peers: BTreeMap<String, u64>,
}

impl StatusPage {
    /// Fetches the status, without a timeout. Returns `None` on error or if the server has no such
    /// endpoint.
    pub async fn read(connector: &Connector) -> Option<StatusPage> {
        let response = connector.get("/status", BYTES_MAX).await.ok()?;
        let page: StatusPage = serde_json::from_slice(response.body()).ok()?;

        // Any JSON object parses, because all fields have defaults.
        if page.state.is_empty() || page.reason.is_empty() {
            return None;
        }
        Some(page)
    }

    /// Returns an error message explaining why the member is not serving, or `None` if it is.
    pub fn not_serving_message(&self) -> Option<String> {
        if self.state == "serving" {
            return None;
        }
        Some(format!("this member is not serving clients: it {}", self.reason))
    }
}
