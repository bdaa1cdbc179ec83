//! One-line descriptions of requests, for traces and failure messages.

use crate::calls::Request;
use detcd_proto::etcdserverpb::TxnRequest;
use detcd_proto::etcdserverpb::request_op::Request as Op;
use std::fmt::{Display, Formatter, Result};

/// Long enough for a lock's key, which ends in a lease ID.
const KEY_BYTES_MAX: usize = 40;
const VALUE_BYTES_MAX: usize = 12;

/// Displays a lease ID in hexadecimal, as etcdctl and the keys of locks do.
#[derive(Clone, Copy)]
pub struct LeaseId(pub i64);

impl Display for LeaseId {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let sign = if self.0 < 0 { "-" } else { "" };
        write!(f, "{sign}{:x}", self.0.unsigned_abs())
    }
}

/// Displays at most this many bytes, escaped.
struct Excerpt<'a>(&'a [u8], usize);

impl Display for Excerpt<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let Excerpt(bytes, bytes_max) = *self;
        let ellipsis = if bytes.len() > bytes_max { ".." } else { "" };
        write!(f, "{}{ellipsis}", bytes[..bytes.len().min(bytes_max)].escape_ascii())
    }
}

/// Displays the start of a key, escaped.
pub fn key(bytes: &[u8]) -> impl Display {
    Excerpt(bytes, KEY_BYTES_MAX)
}

/// Formats the RPC and its main arguments, such as `Lock jobs, lease 7b`.
impl Display for Request {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(self.name())?;
        match self {
            Request::Range(range) | Request::RangeStream(range) => {
                write_range(f, &range.key, &range.range_end)?;
                if range.revision != 0 {
                    write!(f, " at revision {}", range.revision)?;
                }
                f.write_str(if range.serializable { ", serializable" } else { "" })
            }
            Request::Put(put) => {
                write!(f, " {} = {}", key(&put.key), Excerpt(&put.value, VALUE_BYTES_MAX))?;
                write_lease(f, put.lease)
            }
            Request::DeleteRange(delete) => write_range(f, &delete.key, &delete.range_end),
            Request::Txn(txn) => write!(f, " {}", key(first_key(txn))),
            Request::Compact(compact) => write!(f, " revision {}", compact.revision),
            Request::LeaseGrant(grant) => {
                write!(f, " TTL {}", grant.ttl)?;
                write_lease(f, grant.id)
            }
            Request::LeaseRevoke(revoke) => write!(f, " {}", LeaseId(revoke.id)),
            Request::LeaseKeepAlive(renew) => write!(f, " {}", LeaseId(renew.id)),
            Request::LeaseTimeToLive(query) => write!(f, " {}", LeaseId(query.id)),
            Request::Lock(lock) => {
                write!(f, " {}", key(&lock.name))?;
                write_lease(f, lock.lease)
            }
            Request::Unlock(unlock) => write!(f, " {}", key(&unlock.key)),
            Request::Campaign(campaign) => {
                write!(f, " {}", key(&campaign.name))?;
                write_lease(f, campaign.lease)
            }
            Request::Leader(query) | Request::Observe(query) => write!(f, " {}", key(&query.name)),
            Request::Authenticate(login) => write!(f, " {}", key(login.name.as_bytes())),
            Request::MemberRemove(remove) => write!(f, " {:x}", remove.id),
            Request::MemberPromote(promote) => write!(f, " {:x}", promote.id),
            Request::MoveLeader(transfer) => write!(f, " {:x}", transfer.target_id),
            _ => Ok(()),
        }
    }
}

/// Appends a key or key range.
///
/// # Errors
/// If the formatter fails.
pub fn write_range(f: &mut Formatter<'_>, start: &[u8], end: &[u8]) -> Result {
    write!(f, " {}", key(start))?;
    if end.is_empty() { Ok(()) } else { write!(f, " to {}", key(end)) }
}

/// Appends a lease ID, unless it is 0.
///
/// # Errors
/// If the formatter fails.
pub fn write_lease(f: &mut Formatter<'_>, id: i64) -> Result {
    if id == 0 { Ok(()) } else { write!(f, ", lease {}", LeaseId(id)) }
}

/// The key of a transaction's first comparison, or else of its first operation.
fn first_key(txn: &TxnRequest) -> &[u8] {
    if let Some(compare) = txn.compare.first() {
        return &compare.key;
    }
    match txn.success.first().and_then(|op| op.request.as_ref()) {
        Some(Op::RequestRange(range)) => &range.key,
        Some(Op::RequestPut(put)) => &put.key,
        Some(Op::RequestDeleteRange(delete)) => &delete.key,
        Some(Op::RequestTxn(nested)) => first_key(nested),
        None => &[],
    }
}
