//! Prevents a StatefulSet from running two clusters behind one Service.
//!
//! Bootstrapping, restoring or forcing a new cluster requires proof that no other volume in the set
//! has data: either its claim does not exist, or its pod reports that it is empty. An unresponsive
//! pod proves nothing.

use super::server_config::ServerConfig;
use super::statefulset::{StatefulSet, StatefulSetError};
use detcd_env::Env;
use detcd_state::membership::Members;
use futures::future::join_all;
use std::time::Duration;

/// How long a name lookup or a request may take.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Succeeds if no other pod can have data, apart from the `members` of the new cluster.
pub(crate) async fn check_empty(
    set: &StatefulSet,
    members: &Members,
    config: &ServerConfig,
    env: &Env,
) -> Result<(), StatefulSetError> {
    let mut others = set.others_with_volumes().await?;
    others.retain(|(_, urls)| !members.iter().any(|member| member.peer_urls == *urls));

    // Query all pods concurrently, and collect the claims of those not confirmed to be empty.
    let unknown = others.iter().map(|(name, urls)| async move {
        for url in urls {
            let found = config.dialer.empty_members(url, &*env.clock, TIMEOUT).await;
            if found.iter().any(|member| member.name == *name) {
                return None;
            }
        }
        Some(format!("data-{name}"))
    });
    let unknown: Vec<String> = join_all(unknown).await.into_iter().flatten().collect();
    if unknown.is_empty() {
        return Ok(());
    }
    Err(StatefulSetError::MayHoldData(unknown))
}
