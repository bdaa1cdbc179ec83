//! Parses error messages from the wire into typed errors. No other client code inspects them.
//!
//! In etcd's protocol, errors are identified by message, because many share a gRPC code.

use Pattern::{Exact, Prefix};
use detcd_proto::Error as ApiError;
use detcd_proto::etcdserverpb::AlarmType;

/// An error from the server or the gRPC library, identified by its message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WireError {
    /// An etcd API error.
    Api(ApiError),
    /// The lease backing a lock or election has expired.
    SessionExpired,
    /// The request is larger than the client's `max_request_bytes`, and was not sent.
    OverSendLimit,
    /// The response is larger than the client's `max_recv_bytes`.
    OverReceiveLimit,
    /// The request is larger than the server's limit for a gRPC message.
    OverServerLimit,
    /// The connection broke, or the other end does not speak gRPC.
    Transport,
}

enum Pattern {
    Exact(&'static str),
    /// For messages that end with details, such as sizes.
    Prefix(&'static str),
}

/// The messages that [`detcd_proto::from_message`] does not recognize.
const TEXTS: &[(WireError, &[Pattern])] = &[
    // Some etcd RPCs return errors from its `auth` package untranslated.
    (WireError::Api(ApiError::AuthNotEnabled), &[Exact("auth: authentication is not enabled")]),
    (WireError::Api(ApiError::PermissionDenied), &[Exact("auth: permission denied")]),
    (WireError::Api(ApiError::UserEmpty), &[Exact("auth: user name is empty")]),
    (WireError::SessionExpired, &[Exact("mutex: session is expired")]),
    (WireError::OverServerLimit, &[Prefix("grpc: received message larger than max")]),
    // The remaining messages are generated locally, by the gRPC client.
    (WireError::OverSendLimit, &[Prefix("trying to send message larger than max")]),
    (WireError::OverReceiveLimit, &[Prefix("Error, decoded message length too large")]),
    (
        WireError::Transport,
        &[Exact("transport error"), Prefix("h2 protocol error"), Prefix("protocol error")],
    ),
];

impl WireError {
    /// Parses a gRPC status message or a watch's `cancel_reason`. Returns `None` if it is not
    /// recognized.
    pub fn parse(text: &str) -> Option<WireError> {
        let message = go_status_message(text).unwrap_or(text);
        if let Some(error) = detcd_proto::from_message(message) {
            return Some(WireError::Api(error));
        }

        for (error, patterns) in TEXTS {
            if patterns.iter().any(|pattern| pattern.matches(message)) {
                return Some(error.clone());
            }
        }
        None
    }
}

impl Pattern {
    fn matches(&self, message: &str) -> bool {
        match self {
            Exact(text) => message == *text,
            Prefix(text) => message.starts_with(text),
        }
    }
}

/// The MESSAGE of `rpc error: code = CODE desc = MESSAGE`, which is how Go prints a gRPC status.
fn go_status_message(text: &str) -> Option<&str> {
    let (_code, message) = text.strip_prefix("rpc error: code = ")?.split_once(" desc = ")?;
    Some(message)
}

/// A problem that a member lists in the `errors` of its `StatusResponse`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberProblem {
    /// An alarm is raised in the cluster.
    Alarm(AlarmType),
    /// The member's disk is full.
    DiskFull,
}

impl MemberProblem {
    /// Parses one element of `errors`. Returns `None` if it is not recognized.
    pub fn parse(text: &str) -> Option<MemberProblem> {
        match text {
            "the disk of this member is full" => Some(MemberProblem::DiskFull),
            _ => AlarmType::from_str_name(Self::alarm_name(text)?).map(MemberProblem::Alarm),
        }
    }

    /// Extracts the alarm name from one element of `errors`, even if it is from a newer version.
    pub fn alarm_name(text: &str) -> Option<&str> {
        // An alarm is in protobuf's text format: `memberID:7 alarm:NOSPACE`.
        text.split_whitespace().find_map(|field| field.strip_prefix("alarm:"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_does_not_match_substrings() {
        let no_leader = Some(WireError::Api(ApiError::NoLeader));
        assert_eq!(WireError::parse("etcdserver: no leader"), no_leader);
        assert_eq!(WireError::parse("the key \"etcdserver: no leader\" is invalid"), None);
    }

    #[test]
    fn parses_watch_cancel_reason() {
        let reason = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
        assert_eq!(WireError::parse(reason), Some(WireError::Api(ApiError::InvalidAuthToken)));
    }

    #[test]
    fn extracts_name_of_unknown_alarm() {
        assert_eq!(MemberProblem::alarm_name("memberID:7 alarm:FUTURE "), Some("FUTURE"));
        assert_eq!(MemberProblem::alarm_name("etcdserver: no leader"), None);
    }
}
