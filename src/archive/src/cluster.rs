//! Queries to one member. Except for [`scan`], they never fail over, so all responses come from the
//! same member.

use crate::error::{Error, Result};
use detcd_client::{Client, WireError};
use detcd_proto::Error as ApiError;
use detcd_proto::etcdserverpb::{
    AuthStatusRequest, MemberListRequest, RangeRequest, ResponseHeader,
};
use detcd_proto::mvccpb::KeyValue;
use prost::Message;
use std::collections::BTreeSet;

/// The number of keys in the first page of a [`scan`]. Later pages aim at `PAGE_BYTES`.
const FIRST_PAGE_KEYS: i64 = 32;
const PAGE_KEYS_MAX: i64 = 4096;
const PAGE_BYTES: usize = 4 << 20;

/// Gets the cluster ID and revision with a linearizable read, which fails on a partitioned member.
pub(crate) async fn current(client: &mut Client) -> Result<ResponseHeader> {
    Ok(client.call_without_failover(probe()).await?.header.unwrap_or_default())
}

/// Whether a compaction has made `revision` unreadable.
pub(crate) async fn is_compacted(client: &mut Client, revision: i64) -> Result<bool> {
    is_rejected_as_compacted(client, RangeRequest { revision, serializable: true, ..probe() }).await
}

/// Whether `revision` can be read despite all compactions that any member has applied so far.
pub(crate) async fn is_still_readable(client: &mut Client, revision: i64) -> Result<bool> {
    Ok(!is_rejected_as_compacted(client, RangeRequest { revision, ..probe() }).await?)
}

async fn is_rejected_as_compacted(client: &mut Client, request: RangeRequest) -> Result<bool> {
    match client.call_without_failover(request).await {
        Ok(_) => Ok(false),
        Err(error) if error.is(ApiError::Compacted) => Ok(true),
        Err(error) => Err(error.into()),
    }
}

/// Finds the oldest readable revision from `lowest` up to `highest`, which must be readable.
pub(crate) async fn oldest_readable(client: &mut Client, lowest: i64, highest: i64) -> Result<i64> {
    if !is_compacted(client, lowest).await? {
        return Ok(lowest);
    }

    // No cheap RPC returns the compact revision, so find it by binary search.
    let mut compacted = lowest;
    let mut readable = highest;
    while readable - compacted > 1 {
        let middle = compacted.midpoint(readable);
        if is_compacted(client, middle).await? {
            compacted = middle;
        } else {
            readable = middle;
        }
    }
    Ok(readable)
}

/// Lists the IDs of the voting members. The list is as recent as the last call to [`current`].
pub(crate) async fn voters(client: &mut Client) -> Result<BTreeSet<u64>> {
    let members = client.call_without_failover(MemberListRequest::default()).await?.members;
    Ok(members.iter().filter(|member| !member.is_learner).map(|member| member.id).collect())
}

/// Passes each key of a range to `visit`, in pages that are read at one revision. Returns that
/// revision, which is the current one if the request has none.
pub(crate) async fn scan(
    client: &mut Client,
    mut request: RangeRequest,
    visit: &mut (dyn FnMut(KeyValue) + Send),
) -> Result<i64> {
    request.limit = FIRST_PAGE_KEYS;
    loop {
        let page = match client.call(request.clone()).await {
            Ok(page) => page,
            Err(error) if error.is(ApiError::Compacted) => {
                return Err(Error::Compacted(request.revision));
            }
            Err(error) if is_too_large(&error) && request.limit > 1 => {
                request.limit /= 2;
                continue;
            }
            Err(error) => return Err(error.into()),
        };

        if request.revision == 0 {
            request.revision = page.header.unwrap_or_default().revision;
        }
        if let Some(last) = page.kvs.last() {
            // Continue at the smallest key after the last one.
            request.key = [&last.key[..], b"\0"].concat().into();
            let fitting = (PAGE_BYTES * page.kvs.len() / page.encoded_len()) as i64;
            request.limit = fitting.clamp(1, PAGE_KEYS_MAX.min(2 * request.limit));
        }
        page.kvs.into_iter().for_each(&mut *visit);
        if !page.more {
            return Ok(request.revision);
        }
    }
}

/// Gets the value for `BaseName::auth_version`. It includes the enabled flag, because enabling
/// authentication does not increment the auth revision.
pub(crate) async fn auth_version(client: &mut Client) -> Result<i64> {
    let status = client.call_without_failover(AuthStatusRequest {}).await?;
    Ok(status.auth_revision as i64 * 2 + i64::from(status.enabled))
}

/// Whether authentication is enabled at a version that [`auth_version`] returned.
pub(crate) fn is_auth_enabled(version: i64) -> bool {
    version % 2 == 1
}

/// Whether a request or its response exceeded a size limit.
pub(crate) fn is_too_large(error: &detcd_client::Error) -> bool {
    matches!(
        error.wire_error(),
        Some(
            WireError::OverSendLimit
                | WireError::OverServerLimit
                | WireError::OverReceiveLimit
                | WireError::Api(
                    ApiError::TooManyOps
                        | ApiError::RequestTooLarge
                        | ApiError::WriteTooLarge(_)
                        | ApiError::ResponseTooLarge(_)
                )
        )
    )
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
