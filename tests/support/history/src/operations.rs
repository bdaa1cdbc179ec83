//! The history of a run: every client operation with its call and return times.

use crate::Nanos;
use crate::messages::{Reply, Request};
use crate::streams::Stream;
use std::collections::BTreeSet;

/// The outcome of an operation, as far as its client can know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request was acknowledged.
    Done(Reply),
    /// The server rejected the request based on its contents and the current state. It had no
    /// effect.
    Rejected(Rejection),
    /// The request was never proposed, so it definitely had no effect.
    Failed(String),
    /// The request may have taken effect, may do so later, or may never.
    Unknown(String),
}

/// A rejection reason that the checker can verify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    Compacted,
    FutureRevision,
    LeaseNotFound,
}

/// A single client request and its outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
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
                highest = highest.max(reply.revision);
                if reply.body.wrote() {
                    explained.insert(reply.revision);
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
