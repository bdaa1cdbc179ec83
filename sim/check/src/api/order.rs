//! Checks request ordering from client observations alone, without the log.
//!
//! Revisions order all KV requests, so a history is linearizable if each response matches the model
//! at its revision and no request has a lower revision than one that completed before it.

use crate::coverage::Coverage;
use crate::guarantee::{Guarantee, Violation};
use crate::history::Call;
use crate::history::calls::Response;
use crate::model::is_local;
use crate::model::validation::as_op;
use detcd_proto::etcdserverpb::{TxnResponse, response_op};
use std::collections::BTreeMap;

/// Checks that revisions respect the real-time order of calls, and that no two writes share a
/// revision. `calls` must be sorted by start time.
pub(super) fn check(calls: &[Call], coverage: &mut Coverage) -> Result<(), Violation> {
    let succeeded: Vec<(&Call, &Response)> =
        calls.iter().filter_map(|call| Some((call, call.response()?))).collect();
    let mut by_return = succeeded.clone();
    by_return.sort_by_key(|(call, _)| call.context.time().end);
    let mut by_return = by_return.into_iter().peekable();

    let mut seen_revision = 0;
    let mut seen_by = None;
    let mut made_revisions = BTreeMap::new();
    for (call, response) in succeeded {
        // Find the highest revision of all calls that returned before this one began.
        let called_at = call.context.called_at;
        while let Some((earlier, seen)) =
            by_return.next_if(|(other, _)| other.context.time().end < called_at)
        {
            if seen.revision() > seen_revision {
                seen_revision = seen.revision();
                seen_by = Some(earlier);
            }
        }

        // Only linearizable KV requests promise an order.
        if as_op(&call.request).is_none() || is_local(&call.request) {
            continue;
        }

        // A read must see at least that revision, and a write must create a higher one.
        let has_written = has_written(response);
        if response.revision() < seen_revision + i64::from(has_written) {
            let reason = match seen_by {
                Some(earlier) => format!("it began after {}", earlier.label()),
                None => "the revision is too low".into(),
            };
            return Err(call.violation(Guarantee::Linearizability, &reason));
        }
        if has_written && let Some(other) = made_revisions.insert(response.revision(), call) {
            let reason = format!("another write has the same revision: {}", other.label());
            return Err(call.violation(Guarantee::Linearizability, &reason));
        }
        coverage.mark_exercised(Guarantee::Linearizability);
    }
    Ok(())
}

/// Whether the call has changed a key, and so created the revision in its response.
fn has_written(response: &Response) -> bool {
    match response {
        Response::Put(_) => true,
        Response::DeleteRange(delete) => delete.deleted > 0,
        Response::Txn(txn) => has_txn_written(txn),
        _ => false,
    }
}

fn has_txn_written(txn: &TxnResponse) -> bool {
    txn.responses.iter().any(|op| match &op.response {
        Some(response_op::Response::ResponsePut(_)) => true,
        Some(response_op::Response::ResponseDeleteRange(delete)) => delete.deleted > 0,
        Some(response_op::Response::ResponseTxn(nested)) => has_txn_written(nested),
        Some(response_op::Response::ResponseRange(_)) | None => false,
    })
}
