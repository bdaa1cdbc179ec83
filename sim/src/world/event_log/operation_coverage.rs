//! Finds the coverage point that an operation of a client reaches with its response.

use crate::history::{Operation, Outcome, Refusal};
use crate::model::{ReplyBody, Request};

/// The coverage points for error texts.
const REFUSED: [(&str, &str); 3] = [
    ("space exceeded", "refused without space"),
    ("does not serve clients", "refused by a member that does not serve"),
    ("no leader", "refused without a leader"),
];

/// The coverage point of this operation, when `newest` is the newest revision that any client knew
/// of.
pub(crate) fn point(operation: &Operation, newest: i64) -> Option<&'static str> {
    match (&operation.request, &operation.outcome) {
        (request, Outcome::Done(reply)) => match (request, &reply.body) {
            (Request::Range(range), _) if range.serializable && reply.revision < newest => {
                Some("stale serializable read")
            }
            (Request::Range(range), _) if range.revision > 0 && range.revision < reply.revision => {
                Some("read of an old revision")
            }
            (_, ReplyBody::Txn { succeeded: false, .. }) => Some("swap refused"),
            (_, ReplyBody::Compact) => Some("compacted"),
            (_, _) => None,
        },
        (Request::Range(_), Outcome::Refused(Refusal::Compacted)) => Some("refused as compacted"),
        (_, Outcome::Failed(text)) => {
            let known = REFUSED.iter().find(|(words, _)| text.contains(words));
            known.map(|(_, point)| *point)
        }
        (_, Outcome::Refused(_) | Outcome::Unknown(_)) => None,
    }
}
