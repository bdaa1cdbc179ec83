//! The history of a run: every operation of a client, with the times of its call and its return.

use crate::Nanos;
use crate::model::{Reply, Request};
use crate::streams::Stream;
use std::collections::BTreeSet;

/// The outcome of an operation, as far as its client can know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request was acknowledged.
    Done(Reply),
    /// The server refused the request because of its contents and the state. It had no effect.
    Refused(Refusal),
    /// It certainly had no effect: it was never proposed.
    Failed(String),
    /// It may have taken effect, may still do so, or never.
    Unknown(String),
}

/// A refusal whose truth can be checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    Compacted,
    FutureRevision,
    LeaseNotFound,
}

/// One call of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The number of the client.
    pub client: u64,
    /// The member that was asked.
    pub member: usize,
    /// What was sent.
    pub request: Request,
    /// The time of the call, in nanoseconds since the run began.
    pub called: Nanos,
    /// The time at which the client learned the outcome. If that is unknown, the time at which the
    /// client gave up.
    pub returned: Nanos,
    /// What the client learned.
    pub outcome: Outcome,
}

/// Everything that clients saw in a run.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// In the order in which they returned.
    pub operations: Vec<Operation>,
    /// The watch streams.
    pub streams: Vec<Stream>,
}

impl History {
    /// Adds an operation. Panics if it returned before it was called.
    pub fn push(&mut self, operation: Operation) {
        assert!(
            operation.called <= operation.returned,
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
        // Each of them needs a write of unknown outcome, so there can't be more than operations.
        let most = highest + self.operations.len() as i64;
        highest = seen.filter(|revision| *revision <= most).fold(highest, i64::max);

        (2..=highest).filter(|r| !explained.contains(r)).collect()
    }
}
