//! Checks that every rejection was justified and that no invalid request succeeded.

use super::{Replay, describe};
use crate::messages::Request;
use crate::operations::{Operation, Outcome, Rejection};
use crate::violation::Violation;

impl Replay<'_> {
    /// Checks that every rejection is justified. A revision counts as future only if no client has
    /// seen it yet, and no revision is ever compacted.
    pub(super) fn check_rejections(&self) -> Result<(), Violation> {
        for (i, operation) in self.operations.iter().enumerate() {
            let rpc = match &operation.request {
                Request::Range(range) => range.revision,
                Request::Txn(txn) => txn.success.iter().map(old_revision).max().unwrap_or(0),
                Request::Put(_) | Request::Delete(_) => 0,
            };

            match operation.outcome {
                Outcome::Rejected(Rejection::Compacted) => {
                    return Err(self.violation(i, "no client asked for a compaction"));
                }
                Outcome::Rejected(Rejection::FutureRevision) => {
                    if let Some(j) = self.seen_before(rpc, operation) {
                        let text = format!("was seen before: {}", describe(j, &self.operations[j]));
                        return Err(self.violation(i, &text));
                    }
                }
                Outcome::Done(_) if writes_twice(&operation.request) => {
                    return Err(self.violation(i, "done although it writes a key twice"));
                }
                // The only lease that requests ever use does not exist.
                Outcome::Rejected(Rejection::LeaseNotFound)
                | Outcome::Done(_)
                | Outcome::Failed(_)
                | Outcome::Unknown(_) => {}
            }
        }
        Ok(())
    }

    /// Finds an operation that observed `revision` or later before `by` was called.
    fn seen_before(&self, revision: i64, by: &Operation) -> Option<usize> {
        if matches!(&by.request, Request::Range(range) if range.serializable) {
            return None;
        }

        let has_seen = |o: &Operation| match &o.outcome {
            Outcome::Done(reply) => o.returned_at < by.called_at && reply.revision >= revision,
            Outcome::Rejected(_) | Outcome::Failed(_) | Outcome::Unknown(_) => false,
        };
        self.operations.iter().position(has_seen)
    }
}

/// The revision at which an operation of a transaction reads; 0 for the newest.
fn old_revision(operation: &Request) -> i64 {
    match operation {
        Request::Range(range) => range.revision,
        Request::Put(_) | Request::Delete(_) | Request::Txn(_) => 0,
    }
}

fn writes_twice(request: &Request) -> bool {
    matches!(request, Request::Txn(txn) if txn.writes_twice())
}
