//! Intentional or insignificant differences between etcd's and detcd's responses.

use super::generate::{Form, Fuzzed};

/// The limits in docs/reference/compatibility.md, with the default `--max-txn-ops`.
const TXN_DEPTH_MAX: usize = 32;
const TXN_OPS_MAX: usize = 4 * 128;
const LIST_LENGTH_MAX: usize = 1024;

/// The errors that depend on the stored data, of which one transaction may cause several.
const TXN_STATE_ERRORS: [&str; 4] = [
    "InvalidArgument etcdserver: key not found",
    "NotFound etcdserver: requested lease not found",
    "OutOfRange etcdserver: mvcc: required revision has been compacted",
    "OutOfRange etcdserver: mvcc: required revision is a future revision",
];

struct Difference {
    /// The method name, or `ANY`.
    call: &'static str,
    /// A prefix of etcd's response, or `ANY`.
    etcd: &'static str,
    /// A prefix of detcd's response, or `ANY`.
    detcd: &'static str,
    reason: &'static str,
}

const ANY: &str = "";
const NO_JSON: &str = "what is no JSON: the text is that of the JSON library";
const NO_JSON_IN_STREAM: &str = "a stream whose first object is no JSON";
const UNKNOWN_ENUM: &str = "a number outside its enum (docs/reference/compatibility.md)";

const INTENDED: &[Difference] = &[
    Difference {
        call: ANY,
        etcd: "Internal grpc: ",
        detcd: "Internal failed to decode Protobuf message: ",
        reason: "malformed message: the error text comes from the protobuf library",
    },
    Difference {
        call: ANY,
        etcd: "InvalidArgument unexpected EOF",
        detcd: "InvalidArgument ",
        reason: NO_JSON,
    },
    Difference {
        call: ANY,
        etcd: "InvalidArgument proto:",
        detcd: "InvalidArgument ",
        reason: NO_JSON,
    },
    Difference {
        call: ANY,
        etcd: "InvalidArgument proto:",
        detcd: ANY,
        reason: "JSON with a field twice, or with nonsense in one that no message has",
    },
    Difference {
        call: "Watch",
        etcd: "Internal grpc: ",
        detcd: "Ok",
        reason: "etcd 3.5 breaks a filter below zero on its own way",
    },
    Difference {
        call: "LeaseKeepAlive",
        etcd: "Ok",
        detcd: "Ok at another revision",
        reason: "a stream in JSON without an object",
    },
    Difference {
        call: "Watch",
        etcd: "waits",
        detcd: "InvalidArgument ",
        reason: NO_JSON_IN_STREAM,
    },
    Difference {
        call: "LeaseKeepAlive",
        etcd: "Ok",
        detcd: "InvalidArgument ",
        reason: NO_JSON_IN_STREAM,
    },
    Difference {
        call: ANY,
        etcd: ANY,
        detcd: "InvalidArgument etcdserver: invalid sort option",
        reason: UNKNOWN_ENUM,
    },
    Difference {
        call: ANY,
        etcd: ANY,
        detcd: "InvalidArgument etcdserver: unknown value of ",
        reason: UNKNOWN_ENUM,
    },
    Difference {
        call: "RangeStream",
        etcd: "Unimplemented unknown method",
        detcd: ANY,
        reason: "etcd has the call since 3.7",
    },
    Difference {
        call: "Downgrade",
        etcd: "FailedPrecondition etcdserver: no inflight downgrade job",
        detcd: "Ok",
        reason: "etcd 3.5 refuses to cancel a downgrade that nobody began, later releases do not",
    },
];

/// Returns the reason why this pair of responses is acceptable, or `None` if it is not.
pub(super) fn reason(request: &Fuzzed, etcd: &str, detcd: &str) -> Option<&'static str> {
    if is_rejected_for_its_size(request, detcd) {
        return Some("a very large request (docs/reference/compatibility.md)");
    }

    // `differential::requests_and_watches` checks detcd's choice against an older etcd.
    let call = request.method.name();
    if call == "Txn" && TXN_STATE_ERRORS.contains(&etcd) && TXN_STATE_ERRORS.contains(&detcd) {
        return Some("a transaction with several errors (docs/reference/compatibility.md)");
    }

    let difference = INTENDED.iter().find(|difference| {
        (difference.call == ANY || difference.call == call)
            && etcd.starts_with(difference.etcd)
            && detcd.starts_with(difference.detcd)
    })?;
    Some(difference.reason)
}

/// Whether detcd's response is the error for a limit that the request exceeds.
fn is_rejected_for_its_size(request: &Fuzzed, detcd: &str) -> bool {
    let size = request.size;
    let is_too_deep = size.txn_depth > TXN_DEPTH_MAX;
    match detcd {
        "InvalidArgument etcdserver: too many operations in txn request" => {
            is_too_deep || size.txn_ops > TXN_OPS_MAX
        }
        "InvalidArgument recursion limit exceeded at line 0 column 0" => {
            is_too_deep && matches!(request.form, Form::Json { .. })
        }
        "InvalidArgument etcdserver: request is too large" => size.list_length > LIST_LENGTH_MAX,
        _ => false,
    }
}
