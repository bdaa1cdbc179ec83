//! Checks the ids and the term in the headers of responses. Patroni, for example, refuses a member
//! whose term goes back, and starts afresh when the cluster id changes.

use crate::guarantee::{Guarantee, Violation};
use crate::history::History;
use crate::model::validation::as_op;

/// Checks that each response of the KV service names the called member, the one cluster, and a term
/// that is not older than the entries which that member had applied.
pub(super) fn check(history: &History) -> Result<(), Violation> {
    let mut cluster_id = None;
    for call in history.calls.iter().filter(|call| as_op(&call.request).is_some()) {
        let Some(mut response) = call.response().cloned() else { continue };
        let header = response.header().unwrap_or_default();

        if call.context.member_id.is_some_and(|id| id != header.member_id) {
            return Err(call.breaks(Guarantee::ApiModel, "wrong member ID in the response header"));
        }
        if header.cluster_id != *cluster_id.get_or_insert(header.cluster_id) {
            return Err(call.breaks(Guarantee::ApiModel, "wrong cluster ID in the response header"));
        }

        let applied = history.entries.get(&call.context.window.local);
        if applied.is_some_and(|entry| header.raft_term < entry.term) {
            return Err(call.breaks(Guarantee::ApiModel, "stale term in the response header"));
        }
    }
    Ok(())
}
