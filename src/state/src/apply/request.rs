//! Encodes requests as log entries, and decodes them.

use crate::auth::identity::Identity;
use bytes::Bytes;
use detcd_proto::etcdserverpb::{LeaseRevokeRequest, TxnRequest};
use detcd_proto::raftpb;
use detcd_proto::raftpb::ConfChangeKind;
use detcd_raft::ConfChange;
use prost::{DecodeError, Message};

pub use detcd_proto::raftpb::request::Op;

/// Encodes a request as the payload of a Normal log entry.
pub fn encode(id: u64, identity: &Identity, op: Op) -> Bytes {
    encode_with_nonce(id, 0, identity, op)
}

/// Like `encode`, with a nonce that makes the payload unique even if `id` is reused.
pub fn encode_with_nonce(id: u64, nonce: u64, identity: &Identity, op: Op) -> Bytes {
    let mut request = raftpb::Request { id, nonce, op: Some(op), ..Default::default() };
    match identity {
        Identity::Anonymous | Identity::BadToken => {}
        // An earlier entry that this member has not applied yet may enable authentication.
        Identity::User(user) | Identity::Unchecked(user) => {
            request.username = user.name.to_string();
            request.auth_revision = user.revision;
        }
        Identity::Member(_) | Identity::Server => request.by_server = true,
    }
    Bytes::from(request.encode_to_vec())
}

/// Returns the identity of a request's sender.
pub fn identity(request: &raftpb::Request) -> Identity {
    match request {
        raftpb::Request { by_server: true, .. } => Identity::Server,
        // Auth revisions start at 1, so 0 means that `encode` recorded no user.
        raftpb::Request { auth_revision: 0, .. } => Identity::Anonymous,
        request => Identity::user(&request.username, request.auth_revision),
    }
}

/// Decodes a Normal log entry that is known to be valid. Intended for tests.
///
/// # Panics
///
/// Panics if the bytes are invalid.
pub fn decode(data: &Bytes) -> raftpb::Request {
    try_decode(data).unwrap_or_else(|error| {
        panic!("a log entry of {} bytes does not decode: {error}", data.len())
    })
}

/// A request in the log, with its transaction left encoded.
#[derive(Clone, PartialEq, Message)]
struct Envelope {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, tag = "2")]
    username: String,
    #[prost(uint64, tag = "3")]
    auth_revision: u64,
    #[prost(bool, tag = "4")]
    by_server: bool,
    #[prost(fixed64, tag = "5")]
    nonce: u64,
    #[prost(bytes = "bytes", optional, tag = "12")]
    txn: Option<Bytes>,
}

/// The one field of a request that `revoked_lease` needs. The decoder skips the others.
#[derive(Clone, PartialEq, Message)]
struct RevokeOnly {
    #[prost(message, optional, tag = "15")]
    lease_revoke: Option<LeaseRevokeRequest>,
}

/// Returns the lease ID if this Normal log entry is a client's lease revocation. This is cheap
/// because other requests are not decoded.
pub fn revoked_lease(data: &[u8]) -> Option<i64> {
    Some(RevokeOnly::decode(data).ok()?.lease_revoke?.id)
}

/// Decodes a Normal log entry from untrusted bytes.
///
/// # Errors
///
/// Fails if the bytes are not an encoded request.
pub fn try_decode(data: &Bytes) -> Result<raftpb::Request, DecodeError> {
    let error = match raftpb::Request::decode(data.clone()) {
        Ok(request) => return Ok(request),
        Err(error) => error,
    };

    // The protobuf decoder limits nesting depth, and the enclosing request adds a level. Retry with
    // the transaction on its own, as the client sent it.
    let Envelope { id, username, auth_revision, by_server, nonce, txn } =
        Envelope::decode(data.clone())?;
    let Some(txn) = txn else { return Err(error) };
    let op = Some(Op::Txn(TxnRequest::decode(txn)?));
    Ok(raftpb::Request { id, username, auth_revision, by_server, nonce, op })
}

/// Encodes the payload of a ConfChange log entry.
pub fn encode_conf_change(change: &raftpb::ConfChange) -> Bytes {
    Bytes::from(change.encode_to_vec())
}

/// Decodes a ConfChange log entry, or returns `None` if the bytes or the kind are invalid.
pub fn try_decode_conf_change(data: &Bytes) -> Option<raftpb::ConfChange> {
    let change = raftpb::ConfChange::decode(data.clone()).ok()?;
    ConfChangeKind::is_valid(change.kind).then_some(change)
}

/// Converts a membership change to the corresponding Raft configuration change. Returns `None` for
/// a URL update, or if no member is specified.
pub fn core_change(change: &raftpb::ConfChange) -> Option<ConfChange> {
    let id = change.member.as_ref()?.id;
    match ConfChangeKind::try_from(change.kind).ok()? {
        ConfChangeKind::AddVoter => Some(ConfChange::AddVoter(id)),
        ConfChangeKind::AddLearner => Some(ConfChange::AddLearner(id)),
        ConfChangeKind::Promote => Some(ConfChange::Promote(id)),
        ConfChangeKind::Remove => Some(ConfChange::Remove(id)),
        ConfChangeKind::Update => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_proto::etcdserverpb::request_op::Request;
    use detcd_proto::etcdserverpb::{PutRequest, RequestOp};

    /// A chain of `depth` transactions, each nested in the previous one.
    fn nested(depth: usize) -> TxnRequest {
        let mut txn = TxnRequest::default();
        for _ in 1..depth {
            let op = RequestOp { request: Some(Request::RequestTxn(txn)) };
            txn = TxnRequest { success: vec![op], ..Default::default() };
        }
        txn
    }

    #[test]
    fn log_decodes_deepest_txn_that_client_port_decodes() {
        let readable = |depth| TxnRequest::decode(&nested(depth).encode_to_vec()[..]).is_ok();
        let deepest = (1..100).take_while(|depth| readable(*depth)).last().unwrap();
        let op = Op::Txn(nested(deepest));
        let data = encode(7, &Identity::Anonymous, op.clone());
        assert!(raftpb::Request::decode(data.clone()).is_err(), "as one message it is too deep");
        assert_eq!(decode(&data), raftpb::Request { id: 7, op: Some(op), ..Default::default() });
    }

    #[test]
    fn requests_without_a_transaction_keep_all_their_fields() {
        let put = PutRequest { key: "a".into(), value: "b".into(), ..Default::default() };
        let request = raftpb::Request {
            id: 7,
            username: "u".into(),
            auth_revision: 3,
            by_server: true,
            nonce: 9,
            op: Some(Op::Put(put)),
        };
        assert_eq!(decode(&request.encode_to_vec().into()), request);

        let txn = raftpb::Request { op: Some(Op::Txn(nested(2))), ..request };
        assert_eq!(decode(&txn.encode_to_vec().into()), txn);
    }
}
