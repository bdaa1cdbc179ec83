//! The page `/status` of a member (`docs/member-states.md`). It needs no login, and is there when
//! the member takes no gRPC connections. etcd and earlier versions of detcd have none.

use crate::connector::Connector;
use serde::Deserialize;

/// The page is much shorter.
const BYTES_MAX: usize = 1 << 16;

/// What a member says of itself. While it starts, it knows only its state and its name.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct StatusPage {
    pub state: String,
    /// Continues the words "This member".
    pub reason: String,
    pub name: String,
    /// The ids are hexadecimal.
    pub member_id: String,
    pub cluster_id: String,
    pub leader: String,
    pub voters: usize,
    /// The voters that it hears from, including itself.
    pub connected_voters: usize,
}

impl StatusPage {
    /// `None` if the server has no such page, or does not answer. The caller limits the time.
    pub async fn read(connector: &Connector) -> Option<StatusPage> {
        let response = connector.get("/status", BYTES_MAX).await.ok()?;
        let page: StatusPage = serde_json::from_slice(response.body()).ok()?;
        (!page.state.is_empty() && !page.reason.is_empty()).then_some(page)
    }

    pub fn serves(&self) -> bool {
        self.state == "serving"
    }

    /// Why the member takes no calls, for the place of an error.
    pub fn excuse(&self) -> String {
        format!("this member serves no clients: it {}", self.reason)
    }
}

/// An id of the page; `None` if it is missing.
pub fn id(hex: &str) -> Option<u64> {
    u64::from_str_radix(hex, 16).ok()
}
