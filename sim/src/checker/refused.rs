//! Refusals: a write that was refused as never proposed is not applied. Its client may repeat it.

use super::{Guarantee, Violation};
use crate::history::{Operation, Outcome};
use crate::model::Request;
use crate::wire;
use detcd_state::apply::request::Op;

/// Checks the puts among `operations` against `applied`: the revisions that no acknowledged write
/// explains, each with the operation in the log that made it. Clients may send equal requests, so
/// one that was also sent with another outcome proves nothing.
pub(crate) fn check(operations: &[Operation], applied: &[(i64, Op)]) -> Result<(), Violation> {
    for operation in operations.iter().filter(|_| !applied.is_empty()) {
        let (Request::Put(_), Outcome::Failed(error)) = (&operation.request, &operation.outcome)
        else {
            continue;
        };
        let op = wire::op(&operation.request);
        let Some((revision, _)) = applied.iter().find(|(_, made)| Some(made) == op.as_ref()) else {
            continue;
        };
        let explains = |other: &Operation| {
            other.request == operation.request && !matches!(other.outcome, Outcome::Failed(_))
        };
        if !operations.iter().any(explains) {
            let text = format!(
                "member {} refused {:?} with {error:?}, and it made revision {revision}",
                operation.member, operation.request
            );
            let at = Some(operation.returned);
            return Err(Violation::new(Guarantee::RefusedIsNotApplied, at, text));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Put;

    #[test]
    fn a_refused_put_in_the_log_is_seen() {
        let put = |value, outcome| {
            let request = Request::Put(Put::of("k", value));
            Operation { client: 1, member: 0, request, called: 1, returned: 2, outcome }
        };
        let refused = |value| put(value, Outcome::Failed("no leader".into()));
        let applied = [(7, wire::op(&refused("a").request).expect("a write"))];
        check(&[refused("b")], &applied).expect("another put was applied");
        check(&[refused("a")], &applied).expect_err("it was applied");
        let repeated = put("a", Outcome::Unknown("timed out".into()));
        check(&[refused("a"), repeated], &applied).expect("the second one may have been");
    }
}
