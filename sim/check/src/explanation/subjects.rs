//! The keys and leases that a request names.

use crate::history::calls::{Request, as_op};
use crate::model::flatten;
use detcd_proto::etcdserverpb::request_op::Request as Op;

/// A key or a range of keys, in etcd's notation; see [`kv_model::contains`].
pub(super) struct KeyRange {
    start: Vec<u8>,
    end: Vec<u8>,
}

impl KeyRange {
    pub(super) fn new(start: &[u8], end: &[u8]) -> KeyRange {
        KeyRange { start: start.into(), end: end.into() }
    }

    /// The queue of a lock or an election: all keys below `NAME/`. (`0` is the byte after `/`.)
    fn queue(name: &[u8]) -> KeyRange {
        KeyRange { start: [name, b"/"].concat(), end: [name, b"0"].concat() }
    }

    /// Whether any key in this range begins with `prefix`.
    pub(super) fn overlaps(&self, prefix: &[u8]) -> bool {
        self.start.starts_with(prefix) || kv_model::contains(&self.start, &self.end, prefix)
    }
}

/// All keys that a request may read or write, in both branches of a transaction.
pub(super) fn key_ranges(request: &Request) -> Vec<KeyRange> {
    if let Some(op) = as_op(request) {
        let mut ranges = Vec::new();
        for op in flatten(&op) {
            match op {
                Op::RequestRange(range) => ranges.push(KeyRange::new(&range.key, &range.range_end)),
                Op::RequestPut(put) => ranges.push(KeyRange::new(&put.key, &[])),
                Op::RequestDeleteRange(delete) => {
                    ranges.push(KeyRange::new(&delete.key, &delete.range_end));
                }
                Op::RequestTxn(txn) => {
                    ranges
                        .extend(txn.compare.iter().map(|it| KeyRange::new(&it.key, &it.range_end)));
                }
            }
        }
        return ranges;
    }

    let range = match request {
        Request::Lock(lock) => Some(KeyRange::queue(&lock.name)),
        Request::Campaign(campaign) => Some(KeyRange::queue(&campaign.name)),
        Request::Leader(query) | Request::Observe(query) => Some(KeyRange::queue(&query.name)),
        Request::Unlock(unlock) => Some(KeyRange::new(&unlock.key, &[])),
        Request::Proclaim(proclaim) => {
            proclaim.leader.as_ref().map(|it| KeyRange::new(&it.key, &[]))
        }
        Request::Resign(resign) => resign.leader.as_ref().map(|it| KeyRange::new(&it.key, &[])),
        _ => None,
    };
    Vec::from_iter(range)
}

/// The lease that a request of the Lease service is about.
pub(super) fn lease(request: &Request) -> Option<i64> {
    match request {
        Request::LeaseGrant(grant) => Some(grant.id),
        Request::LeaseRevoke(revoke) => Some(revoke.id),
        Request::LeaseKeepAlive(renew) => Some(renew.id),
        Request::LeaseTimeToLive(query) => Some(query.id),
        _ => None,
    }
}
