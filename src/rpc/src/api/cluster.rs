//! Handlers for the Cluster service: listing, adding, removing, updating and promoting members.

use crate::api::handler::UnaryCall;
use detcd_config::url::Url;
use detcd_proto::{Error, etcdserverpb as pb, raftpb};

pub(super) async fn list(
    call: UnaryCall<'_>,
    request: pb::MemberListRequest,
) -> Result<pb::MemberListResponse, Error> {
    let (header, members) = call.api.cluster.list(call.caller, request.linearizable).await?;
    Ok(pb::MemberListResponse {
        header: Some(header),
        members: members.iter().map(to_api).collect(),
    })
}

/// Adds a voter or a learner. The response header has revision 0, as after all membership changes.
pub(super) async fn add(
    call: UnaryCall<'_>,
    request: pb::MemberAddRequest,
) -> Result<pb::MemberAddResponse, Error> {
    let urls = check_urls(&request.peer_ur_ls)?;
    let (added, members) = call.api.cluster.add(call.caller, urls, request.is_learner).await?;
    Ok(pb::MemberAddResponse {
        header: Some(call.api.status.header_at(0)),
        members: members.iter().map(to_api).collect(),
        member: Some(to_api(&added)),
    })
}

/// Removes a member, and returns the remaining ones. The response header has revision 0.
pub(super) async fn remove(
    call: UnaryCall<'_>,
    request: pb::MemberRemoveRequest,
) -> Result<pb::MemberRemoveResponse, Error> {
    let members = call.api.cluster.remove(call.caller, request.id).await?;
    Ok(pb::MemberRemoveResponse {
        header: Some(call.api.status.header_at(0)),
        members: members.iter().map(to_api).collect(),
    })
}

/// Updates a member's peer URLs. The response header has revision 0.
pub(super) async fn update(
    call: UnaryCall<'_>,
    request: pb::MemberUpdateRequest,
) -> Result<pb::MemberUpdateResponse, Error> {
    let cluster = &call.api.cluster;
    let urls = check_urls(&request.peer_ur_ls);
    // If both the ID and the URLs are wrong, etcd reports the ID.
    if urls.is_err() && !cluster.has_member(request.id) {
        return Err(Error::MemberNotFound);
    }

    let members = cluster.update(call.caller, request.id, urls?).await?;
    Ok(pb::MemberUpdateResponse {
        header: Some(call.api.status.header_at(0)),
        members: members.iter().map(to_api).collect(),
    })
}

/// Promotes a learner to voter. The response header has revision 0.
pub(super) async fn promote(
    call: UnaryCall<'_>,
    request: pb::MemberPromoteRequest,
) -> Result<pb::MemberPromoteResponse, Error> {
    let members = call.api.cluster.promote(call.caller, request.id).await?;
    Ok(pb::MemberPromoteResponse {
        header: Some(call.api.status.header_at(0)),
        members: members.iter().map(to_api).collect(),
    })
}

/// Converts a member from its Raft log representation to its API representation.
fn to_api(member: &raftpb::Member) -> pb::Member {
    pb::Member {
        id: member.id,
        name: member.name.clone(),
        peer_ur_ls: member.peer_urls.clone(),
        client_ur_ls: member.client_urls.clone(),
        is_learner: member.is_learner,
    }
}

/// Validates and trims a member's URLs. At least one is required.
fn check_urls(urls: &[String]) -> Result<Vec<String>, Error> {
    let parsed = urls.iter().map(|url| Url::parse(url).map(|url| url.text));
    let urls: Vec<String> = parsed.collect::<Result<_, _>>().map_err(|_| Error::MemberBadUrls)?;
    if urls.is_empty() { Err(Error::MemberBadUrls) } else { Ok(urls) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_urls_are_trimmed_and_validated() {
        let check =
            |urls: &[&str]| check_urls(&urls.iter().map(|url| url.to_string()).collect::<Vec<_>>());
        assert_eq!(check(&[" http://a:1 "]), Ok(vec!["http://a:1".to_string()]));
        let bad = Err(Error::MemberBadUrls);
        for urls in [&[][..], &["http://a b:1"], &["http://a:1", "http://a\0b:1"]] {
            assert_eq!(check(urls), bad, "{urls:?}");
        }
    }
}
