//! The page `/status` of a member (`docs/reference/member-states.md`).

use crate::connector::Connector;
use serde::Deserialize;

/// The most that is read from a server. A real status page is much shorter.
const BYTES_MAX: usize = 1 << 16;

/// What a member reports about itself, without a login, and also while it refuses gRPC connections.
/// While it starts, it knows only its state and its name. etcd has no such page.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct StatusPage {
    /// The member state, such as `serving`.
    pub state: String,
    /// The reason for the state. It continues the words "This member".
    pub reason: String,
    /// The member's name.
    pub name: String,
    /// The member's id, in hexadecimal.
    pub member_id: String,
    /// The cluster's id, in hexadecimal.
    pub cluster_id: String,
    /// The leader's id, in hexadecimal; 0 if there is none.
    pub leader: String,
    /// The number of voters in the cluster.
    pub voters: usize,
    /// The number of voters that the member hears from, including itself.
    pub connected_voters: usize,
}

impl StatusPage {
    /// Returns `None` if the server has no such page, or on an error. It has no timeout.
    pub async fn read(connector: &Connector) -> Option<StatusPage> {
        let response = connector.get("/status", BYTES_MAX).await.ok()?;
        let page: StatusPage = serde_json::from_slice(response.body()).ok()?;

        // Any JSON object parses, because all fields have defaults.
        if page.state.is_empty() || page.reason.is_empty() {
            return None;
        }
        Some(page)
    }

    /// Why the member serves no clients, as the text of an error; `None` if it serves them.
    pub fn refusal(&self) -> Option<String> {
        if self.state == "serving" {
            return None;
        }
        Some(format!("this member serves no clients: it {}", self.reason))
    }
}
