//! The history of a run: every client operation with its call and return times.

use crate::Nanos;
use crate::streams::Stream;
use detcd_proto::etcdserverpb::request_op::Request as Op;
use detcd_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use kv_model::calls::{Request, Response};
use kv_model::generator::NO_LEASE;
use std::collections::BTreeSet;
use tonic::Status;

/// The outcome of an operation, as far as its client can know.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The request was acknowledged.
    Done(Response),
    /// The server rejected the request based on its contents and the current state. It had no
    /// effect.
    Rejected(Rejection),
    /// The request was never proposed, so it definitely had no effect.
    Failed(String),
    /// The request may have taken effect, may do so later, or may never.
    Unknown(String),
}

impl Outcome {
    /// Classifies an RPC error from the client's point of view. A request counts as failed only if
    /// it was definitely never proposed; otherwise its outcome is unknown.
    pub fn of_error(status: &Status) -> Outcome {
        let message = status.message();

        // Transport errors are excluded, since a request may arrive before its connection fails.
        let never_sent = [
            "etcdserver: no leader",
            "etcdserver: too many requests",
            "etcdserver: corrupt cluster",
            "etcdserver: this member does not serve clients now",
            "etcdserver: mvcc: database space exceeded",
        ];
        if message.contains("has been compacted") {
            Outcome::Rejected(Rejection::Compacted)
        } else if message.contains("is a future revision") {
            Outcome::Rejected(Rejection::FutureRevision)
        } else if message == "etcdserver: requested lease not found" {
            Outcome::Rejected(Rejection::LeaseNotFound)
        } else if never_sent.contains(&message) {
            Outcome::Failed(message.to_string())
        } else {
            Outcome::Unknown(format!("{:?} {message}", status.code()))
        }
    }
}

/// A rejection reason that the checker can verify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    Compacted,
    FutureRevision,
    LeaseNotFound,
}

/// A single client request and its outcome.
#[derive(Clone, Debug, PartialEq)]
pub struct Operation {
    /// The client ID.
    pub client: u64,
    /// The member that the request was sent to.
    pub member: usize,
    /// The request sent.
    pub request: Request,
    /// The time of the call, in nanoseconds since the run began.
    pub called_at: Nanos,
    /// The time at which the client learned the outcome. If that is unknown, the time at which the
    /// client gave up.
    pub returned_at: Nanos,
    /// The outcome observed by the client.
    pub outcome: Outcome,
}

impl Operation {
    /// Whether the request could create a revision. A put with a nonexistent lease is rejected,
    /// along with any enclosing transaction.
    pub fn may_write(&self) -> bool {
        match &self.request {
            Request::Put(put) => put.lease != NO_LEASE,
            Request::DeleteRange(_) => true,
            Request::Txn(txn) if writes_twice(txn) => false,
            Request::Txn(txn) if puts(txn).any(|put| put.lease == NO_LEASE) => false,
            Request::Txn(txn) => {
                let mut all = ops(&txn.success).chain(ops(&txn.failure));
                all.any(|op| !matches!(op, Op::RequestRange(_)))
            }
            _ => false,
        }
    }
}

/// Whether the success branch both puts and deletes a key, which is always rejected.
pub(crate) fn writes_twice(txn: &TxnRequest) -> bool {
    ops(&txn.success).any(|op| {
        let Op::RequestDeleteRange(delete) = op else { return false };
        puts(txn).any(|put| kv_model::contains(&delete.key, &delete.range_end, &put.key))
    })
}

/// The puts of the success branch.
fn puts(txn: &TxnRequest) -> impl Iterator<Item = &PutRequest> {
    ops(&txn.success).filter_map(|op| if let Op::RequestPut(put) = op { Some(put) } else { None })
}

pub(crate) fn ops(branch: &[RequestOp]) -> impl Iterator<Item = &Op> {
    branch.iter().filter_map(|op| op.request.as_ref())
}

/// Everything that clients saw in a run.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The operations, in completion order.
    pub operations: Vec<Operation>,
    /// The watch streams.
    pub streams: Vec<Stream>,
}

impl History {
    /// Adds an operation. Panics if it returned before it was called.
    pub fn push(&mut self, operation: Operation) {
        assert!(
            operation.called_at <= operation.returned_at,
            "an operation returned before it was called: {operation:?}"
        );
        self.operations.push(operation);
    }

    /// How many operations were acknowledged.
    pub fn acknowledged(&self) -> usize {
        self.operations.iter().filter(|o| matches!(o.outcome, Outcome::Done(_))).count()
    }

    /// The revisions that no acknowledged write created, up to the highest one that any client saw.
    pub fn unexplained_revisions(&self) -> Vec<i64> {
        let mut explained: BTreeSet<i64> = BTreeSet::new();
        let mut highest = 1;
        for operation in &self.operations {
            if let Outcome::Done(reply) = &operation.outcome {
                highest = highest.max(reply.revision());
                if reply.wrote() {
                    explained.insert(reply.revision());
                }
            }
        }

        let deliveries = self.streams.iter().flat_map(|stream| &stream.deliveries);
        let seen = deliveries.flat_map(|delivery| &delivery.events).map(|event| event.revision);
        // Each unexplained revision requires a write with an unknown outcome, so the operation
        // count is an upper bound.
        let revision_max = highest + self.operations.len() as i64;
        highest = seen.filter(|revision| *revision <= revision_max).fold(highest, i64::max);

        (2..=highest).filter(|r| !explained.contains(r)).collect()
    }
}
