//! The Cluster service: lists, adds, removes, updates and promotes members.

use crate::api::interceptor::Interceptor;
use crate::handle::Handle;
use crate::metrics::Call;
use crate::service::{Caller, ClusterService};
use detcd_config::url::Url;
use detcd_proto::Error;
use detcd_proto::detcd::raft;
use detcd_proto::etcdserverpb::cluster_server::Cluster;
use detcd_proto::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use std::sync::Arc;
use tonic::{Request, Response, Status};

/// The gRPC adapter of [`ClusterService`].
pub struct ClusterApi {
    interceptor: Arc<Interceptor>,
    service: Arc<ClusterService>,
    list: Call,
    add: Call,
    remove: Call,
    update: Call,
    promote: Call,
}

impl ClusterApi {
    /// Takes its service from `handle`.
    pub fn new(interceptor: Arc<Interceptor>, handle: &Handle) -> ClusterApi {
        let call = |name| interceptor.call("etcdserverpb.Cluster", name);
        ClusterApi {
            list: call("MemberList"),
            add: call("MemberAdd"),
            remove: call("MemberRemove"),
            update: call("MemberUpdate"),
            promote: call("MemberPromote"),
            service: handle.cluster.clone(),
            interceptor,
        }
    }
}

/// A member in the form that clients get.
fn shown(member: &raft::Member) -> Member {
    Member {
        id: member.id,
        name: member.name.clone(),
        peer_ur_ls: member.peer_urls.clone(),
        client_ur_ls: member.client_urls.clone(),
        is_learner: member.is_learner,
    }
}

/// Checks the addresses of a member and trims them. There must be at least one.
fn check_urls(urls: &[String]) -> Result<Vec<String>, Error> {
    let parsed = urls.iter().map(|url| Url::parse(url).map(|url| url.text));
    let urls: Vec<String> = parsed.collect::<Result<_, _>>().map_err(|_| Error::MemberBadUrls)?;
    if urls.is_empty() { Err(Error::MemberBadUrls) } else { Ok(urls) }
}

#[tonic::async_trait]
impl Cluster for ClusterApi {
    async fn member_list(
        &self,
        request: Request<MemberListRequest>,
    ) -> Result<Response<MemberListResponse>, Status> {
        let work = |caller: Caller, request: MemberListRequest| async move {
            self.interceptor.status.check_voter()?;
            let (header, members) = self.service.list(&caller, request.linearizable).await?;
            let members = members.iter().map(shown).collect();
            Ok(MemberListResponse { header: Some(header), members })
        };
        self.interceptor.unary(&self.list, request, work).await
    }

    async fn member_add(
        &self,
        request: Request<MemberAddRequest>,
    ) -> Result<Response<MemberAddResponse>, Status> {
        let work = |caller: Caller, request: MemberAddRequest| async move {
            let urls = check_urls(&request.peer_ur_ls)?;
            let (member, members) = self.service.add(&caller, urls, request.is_learner).await?;
            let members = members.iter().map(shown).collect();
            let header = Some(self.interceptor.status.header_at(0));
            Ok(MemberAddResponse { header, member: Some(shown(&member)), members })
        };
        self.interceptor.unary(&self.add, request, work).await
    }

    async fn member_remove(
        &self,
        request: Request<MemberRemoveRequest>,
    ) -> Result<Response<MemberRemoveResponse>, Status> {
        let work = |caller: Caller, request: MemberRemoveRequest| async move {
            let members = self.service.remove(&caller, request.id).await?;
            let members = members.iter().map(shown).collect();
            Ok(MemberRemoveResponse { header: Some(self.interceptor.status.header_at(0)), members })
        };
        self.interceptor.unary(&self.remove, request, work).await
    }

    async fn member_update(
        &self,
        request: Request<MemberUpdateRequest>,
    ) -> Result<Response<MemberUpdateResponse>, Status> {
        let work = |caller: Caller, request: MemberUpdateRequest| async move {
            self.service.permissions.check_admin(&caller).await?;
            // etcd first checks whether the member exists.
            let is_known = || self.service.state.read().members.get(request.id).is_some();
            let urls = check_urls(&request.peer_ur_ls)
                .map_err(|bad| if is_known() { bad } else { Error::MemberNotFound })?;
            let members = self.service.update(&caller, request.id, urls).await?;
            let members = members.iter().map(shown).collect();
            Ok(MemberUpdateResponse { header: Some(self.interceptor.status.header_at(0)), members })
        };
        self.interceptor.unary(&self.update, request, work).await
    }

    async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> Result<Response<MemberPromoteResponse>, Status> {
        let work = |caller: Caller, request: MemberPromoteRequest| async move {
            let members = self.service.promote(&caller, request.id).await?;
            let members = members.iter().map(shown).collect();
            Ok(MemberPromoteResponse {
                header: Some(self.interceptor.status.header_at(0)),
                members,
            })
        };
        self.interceptor.unary(&self.promote, request, work).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_added_under_addresses_that_can_be_reached() {
        let check =
            |urls: &[&str]| check_urls(&urls.iter().map(|url| url.to_string()).collect::<Vec<_>>());
        assert_eq!(check(&[" http://a:1 "]), Ok(vec!["http://a:1".to_string()]));
        let bad = Err(Error::MemberBadUrls);
        for urls in [&[][..], &["http://a b:1"], &["http://a:1", "http://a\0b:1"]] {
            assert_eq!(check(urls), bad, "{urls:?}");
        }
    }
}
