//! The two servers under comparison. Responses are normalized to remove fields that may differ.

use crate::support::grpc;
use anyhow::Result;
use detcd_proto::etcdserverpb as pb;
use harness::Cluster;
use kv_model::calls::{self, Request};
use kv_model::generator::EDGE_CASE_LEASES;
use pb::request_op::Request as Op;
use std::path::Path;
use tonic::Code;
use tonic::transport::Channel;

pub(super) struct Servers {
    pub(super) etcd: Server,
    pub(super) detcd: Server,
}

/// A running server and a connection to it.
pub(super) struct Server {
    pub(super) channel: Channel,
    /// Kills the process on drop.
    _cluster: Cluster,
}

/// A response or an error, in a form that can be compared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Response {
    /// The revision in the header, or 0 without one.
    pub(super) revision: i64,
    pub(super) code: Code,
    /// The full response or the error message.
    pub(super) text: String,
}

impl Servers {
    /// Sends a request to both servers concurrently and returns `(etcd, detcd)` responses.
    pub(super) async fn send(&self, request: &Request) -> (Response, Response) {
        let mut request = request.clone();
        if let Request::Txn(txn) = &mut request {
            remove_open_ended_deletions(txn);
        }
        futures::join!(self.etcd.send(&request), self.detcd.send(&request))
    }
}

/// etcd treats a zero-byte `range_end` literally when checking a transaction for overlaps, and may
/// then crash on one that it accepted.
fn remove_open_ended_deletions(txn: &mut pb::TxnRequest) {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut op.request {
            Some(Op::RequestDeleteRange(delete)) if delete.range_end == "\0" => {
                delete.range_end.clear()
            }
            Some(Op::RequestTxn(nested)) => remove_open_ended_deletions(nested),
            _ => {}
        }
    }
}

impl Server {
    /// Starts one member with fresh data.
    pub(super) async fn start(binary: &Path) -> Result<Server> {
        let cluster = Cluster::start(binary, 1, &[])?;
        let channel = grpc::connect(&cluster.members[0].client_url).await?;
        Ok(Server { channel, _cluster: cluster })
    }

    /// Sends one request and waits for its response.
    pub(super) async fn send(&self, request: &Request) -> Response {
        match calls::send(self.channel.clone(), tonic::Request::new(request.clone())).await {
            Ok(mut response) => {
                normalize(request, &mut response);
                let text = format!("{response:?}");
                Response { revision: response.revision(), code: Code::Ok, text }
            }
            Err(status) => {
                Response { revision: 0, code: status.code(), text: status.message().to_string() }
            }
        }
    }
}

fn normalize(request: &Request, response: &mut calls::Response) {
    response.edit_headers(normalize_header);

    match (request, response) {
        // Each server chooses a different ID.
        (Request::LeaseGrant(grant), calls::Response::LeaseGrant(granted)) if grant.id == 0 => {
            granted.id = 0;
        }
        (_, calls::Response::LeaseLeases(list)) => {
            list.leases.retain(|lease| EDGE_CASE_LEASES.contains(&lease.id));
            list.leases.sort_by_key(|lease| lease.id);
        }
        (_, calls::Response::LeaseTimeToLive(lease)) => {
            // The remaining TTL depends on timing, so compare only its sign.
            lease.ttl = lease.ttl.signum();
            // etcd lists these keys in any order, because they come from a map.
            lease.keys.sort();
        }
        (_, _) => {}
    }
}

/// Removes the IDs and the term, which differ between clusters.
pub(super) fn normalize_header(header: &mut Option<pb::ResponseHeader>) {
    if let Some(header) = header {
        header.cluster_id = 0;
        header.member_id = 0;
        header.raft_term = 0;
    }
}
