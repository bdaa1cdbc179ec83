//! Small queries to one member. They never fail over, so all responses come from the same member.

use crate::error::{Error, Result};
use detcd_client::Client;
use detcd_proto::etcdserverpb::{AuthStatusRequest, RangeRequest, ResponseHeader};

/// Gets the cluster ID and revision with a linearizable read, which fails on a partitioned member.
pub(crate) async fn current(client: &mut Client) -> Result<ResponseHeader> {
    Ok(client.call_without_failover(probe()).await?.header.unwrap_or_default())
}

/// Whether a compaction has made `revision` unreadable.
pub(crate) async fn is_compacted(client: &mut Client, revision: i64) -> Result<bool> {
    let request = RangeRequest { revision, serializable: true, ..probe() };
    match client.call_without_failover(request).await {
        Ok(_) => Ok(false),
        Err(error) if error.is(detcd_proto::Error::Compacted) => Ok(true),
        Err(error) => Err(error.into()),
    }
}

/// Gets the value for `BaseName::auth_version`. It includes the enabled flag, because enabling
/// authentication does not increment the auth revision.
pub(crate) async fn auth_version(client: &mut Client) -> Result<i64> {
    let status = client.call_without_failover(AuthStatusRequest {}).await?;
    Ok(status.auth_revision as i64 * 2 + i64::from(status.enabled))
}

pub(crate) fn check_id(archived: u64, found: u64) -> Result<()> {
    if archived != found {
        return Err(Error::OtherCluster { archived, found });
    }
    Ok(())
}

/// The cheapest read: it counts a single key.
fn probe() -> RangeRequest {
    RangeRequest { key: "\0".into(), count_only: true, ..RangeRequest::default() }
}
