//! One of the two servers that are compared. Its responses lack the parts that may differ.

use crate::generate::Call;
use detcd_proto::etcdserverpb as pb;
use harness::Cluster;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::response_op::Response;
use std::fmt::Debug;
use std::path::Path;
use tonic::transport::{Channel, Endpoint};
use tonic::{Response as Responded, Status};

/// A running server, with clients that are connected to it.
pub(crate) struct Side {
    pub(crate) name: String,
    pub(crate) channel: Channel,
    kv: KvClient<Channel>,
    lease: LeaseClient<Channel>,
    /// Its drop ends the process.
    _cluster: Cluster,
}

/// A response as text, with the revision in its header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reply {
    pub(crate) revision: i64,
    /// The status code, or "Ok".
    pub(crate) code: String,
    pub(crate) text: String,
}

impl Side {
    /// Starts one member with fresh data.
    pub(crate) async fn start(name: &str, binary: &Path) -> Result<Side, String> {
        let cluster = Cluster::start(binary, 1, &[]).map_err(|error| error.to_string())?;
        let url = cluster.endpoints().remove(0);
        let endpoint = Endpoint::from_shared(url).map_err(|error| error.to_string())?;
        let channel = endpoint.connect().await.map_err(|error| error.to_string())?;
        let kv = KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
        let lease = LeaseClient::new(channel.clone());
        Ok(Side { name: name.to_string(), channel, kv, lease, _cluster: cluster })
    }

    /// Sends one call and waits for its response.
    pub(crate) async fn send(&mut self, call: &Call) -> Reply {
        match call.clone() {
            Call::Range(request) => to_response(self.kv.range(request).await),
            Call::Put(request) => to_response(self.kv.put(request).await),
            Call::DeleteRange(request) => to_response(self.kv.delete_range(request).await),
            Call::Txn(request) => to_response(self.kv.txn(request).await),
            Call::Compact(request) => to_response(self.kv.compact(request).await),
            Call::LeaseGrant(request) => {
                let chosen = request.id != 0;
                let responded = self.lease.lease_grant(request).await.map(|mut response| {
                    // An id that the server chose may differ.
                    if !chosen {
                        response.get_mut().id = 0;
                    }
                    response
                });
                to_response(responded)
            }
            Call::LeaseRevoke(request) => to_response(self.lease.lease_revoke(request).await),
            Call::LeaseTimeToLive(request) => {
                let responded = self.lease.lease_time_to_live(request).await.map(|mut response| {
                    // Compare only whether time is left, because the seconds pass.
                    let lease = response.get_mut();
                    lease.ttl = lease.ttl.signum();
                    // etcd lists these keys in any order, because they come from a map.
                    lease.keys.sort();
                    response
                });
                to_response(responded)
            }
        }
    }
}

/// Responses that have a header.
pub(crate) trait Headed: Debug {
    fn header(&mut self) -> &mut Option<pb::ResponseHeader>;

    /// Clears the parts that may differ below the first header.
    fn clear_inner(&mut self) {}
}

macro_rules! headed {
    ($($name:ident),*) => { $(
        impl Headed for pb::$name {
            fn header(&mut self) -> &mut Option<pb::ResponseHeader> {
                &mut self.header
            }
        }
    )* };
}
headed!(RangeResponse, PutResponse, DeleteRangeResponse, CompactionResponse);
headed!(LeaseGrantResponse, LeaseRevokeResponse, LeaseTimeToLiveResponse, WatchResponse);

impl Headed for pb::TxnResponse {
    fn header(&mut self) -> &mut Option<pb::ResponseHeader> {
        &mut self.header
    }

    fn clear_inner(&mut self) {
        for op in &mut self.responses {
            match op.response.as_mut() {
                Some(Response::ResponseRange(range)) => drop(clear(range)),
                Some(Response::ResponsePut(put)) => drop(clear(put)),
                Some(Response::ResponseDeleteRange(delete)) => drop(clear(delete)),
                Some(Response::ResponseTxn(txn)) => drop(clear(txn)),
                None => {}
            }
        }
    }
}

/// Removes ids and term, which differ between clusters. Returns the revision.
pub(crate) fn clear(response: &mut impl Headed) -> Option<i64> {
    response.clear_inner();
    let header = response.header().as_mut()?;
    header.cluster_id = 0;
    header.member_id = 0;
    header.raft_term = 0;
    Some(header.revision)
}

fn to_response<R: Headed>(responded: Result<Responded<R>, Status>) -> Reply {
    match responded {
        Ok(response) => {
            let mut response = response.into_inner();
            let revision = clear(&mut response).unwrap_or(0);
            Reply { revision, code: "Ok".to_string(), text: format!("{response:?}") }
        }
        Err(status) => Reply {
            revision: 0,
            code: format!("{:?}", status.code()),
            text: status.message().to_string(),
        },
    }
}
