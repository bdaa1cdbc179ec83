//! Checks that every rejection was justified and that no invalid request succeeded.

use super::{Replay, describe};
use crate::operations::{Operation, Outcome, Rejection, ops, writes_twice};
use crate::violation::Violation;
use detcd_proto::etcdserverpb::request_op::Request as Op;
use kv_model::calls::Request;

impl Replay<'_> {
    /// Checks that every rejection is justified. A revision counts as future only if no client has
    /// seen it yet, and no revision is ever compacted.
    pub(super) fn check_rejections(&self) -> Result<(), Violation> {
        for (i, operation) in self.operations.iter().enumerate() {
            let rpc = match &operation.request {
                Request::Range(range) => range.revision,
                Request::Txn(txn) => ops(&txn.success).map(old_revision).max().unwrap_or(0),
                _ => 0,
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
                Outcome::Done(_) if is_invalid(&operation.request) => {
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
            Outcome::Done(reply) => o.returned_at < by.called_at && reply.revision() >= revision,
            Outcome::Rejected(_) | Outcome::Failed(_) | Outcome::Unknown(_) => false,
        };
        self.operations.iter().position(has_seen)
    }
}

/// The revision at which an operation of a transaction reads; 0 for the newest.
fn old_revision(op: &Op) -> i64 {
    if let Op::RequestRange(range) = op { range.revision } else { 0 }
}

fn is_invalid(request: &Request) -> bool {
    matches!(request, Request::Txn(txn) if writes_twice(txn))
}
