//! `Outcome`: the result of applying one entry.

use crate::mvcc::change::Change;
use crate::mvcc::response::PendingResponse;
use detcd_proto::{Result, etcdserverpb as api, raftpb};
use std::sync::Arc;

/// The response to a request. The header carries only the revision at which the request was
/// applied; the member that received the request fills in the rest.
#[derive(Debug)]
pub enum Response {
    /// Keys were put or deleted. The member that received the request reads the rest of the
    /// response from the store.
    Written(Box<PendingResponse>),
    /// The history was compacted.
    Compaction(api::CompactionResponse),
    /// A lease was granted.
    LeaseGrant(api::LeaseGrantResponse),
    /// A lease was revoked.
    LeaseRevoke(api::LeaseRevokeResponse),
    /// The result of an alarm request.
    Alarms(api::AlarmResponse),
    /// The members after a membership change.
    Members(Vec<raftpb::Member>),
    /// The token issued after successful password authentication.
    Token(String),
    /// The entry was applied, and there is nothing to return.
    Done,
}

/// The changes in one revision, shared by all watchers that receive them.
#[derive(Clone, Debug)]
pub struct RevisionChanges {
    /// The main revision.
    pub revision: i64,
    /// The changes, in sub-revision order.
    pub changes: Arc<Vec<Change>>,
}

/// A lease grant, expiry or revocation, as reported to the recorder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // Each variant explains its fields.
pub enum LeaseEvent {
    /// Lease `id` was granted for `ttl` seconds.
    Granted { id: i64, ttl: i64 },
    /// Lease `id` expired or was revoked. `keys` is the number of attached keys, which (if any)
    /// were deleted at `revision`.
    Ended { id: i64, keys: usize, revision: i64, expired: bool },
}

/// An entry's effect on users, permissions or tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthEvent {
    /// Users, roles or permissions have changed, and a caller may have lost access.
    Changed,
    /// Authentication was disabled, which revokes all tokens.
    Disabled,
    /// A user has authenticated.
    TokenIssued {
        /// The user's name.
        user: String,
        /// The token that was issued.
        token: String,
        /// Milliseconds since the Unix epoch, or 0 if unknown.
        issued_at_ms: u64,
    },
    /// A user was deleted or their password changed, which revokes their tokens.
    TokensRevoked(String),
}

/// The outcome of one entry.
#[derive(Debug)]
pub struct Outcome {
    /// The request's ID; 0 for an entry without a waiting caller.
    pub request_id: u64,
    /// etcd's name for the operation. Empty for the first entry of a term and for ConfChange
    /// entries.
    pub op: &'static str,
    /// The request read or wrote keys or leases, so its response depends on them.
    pub touches_data: bool,
    /// The result returned to the caller. Errors are identical on every replica.
    pub result: Result<Response>,
    /// The changes for watchers, one element for each new revision, in order.
    pub revisions: Vec<RevisionChanges>,
    /// Lease grants, expiries and revocations, in order.
    pub leases: Vec<LeaseEvent>,
    /// Set if users, permissions or tokens have changed.
    pub auth: Option<AuthEvent>,
    /// Whether the compact revision changed, so that physical compaction needs to run.
    pub compacted: bool,
    /// Whether the revision jumped, which creates no change for watchers.
    pub jumped: bool,
    /// An accepted membership change, to be passed to the Raft core and the transport.
    pub conf_change: Option<raftpb::ConfChange>,
}

impl Outcome {
    /// The outcome of an entry that changes nothing.
    pub fn of(request_id: u64) -> Outcome {
        Outcome {
            request_id,
            op: "",
            touches_data: false,
            result: Ok(Response::Done),
            revisions: Vec::new(),
            leases: Vec::new(),
            auth: None,
            compacted: false,
            jumped: false,
            conf_change: None,
        }
    }
}
