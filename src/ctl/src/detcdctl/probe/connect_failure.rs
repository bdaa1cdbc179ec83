//! Classifies connection failures and suggests fixes.

use detcd_client::{DialError, DialErrorKind, Error, WireError};
use tonic::Code;

/// Why this client can't reach a member. The cluster may still be healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ConnectFailure {
    Refused,
    /// No connection, or no response in time.
    Silence,
    UnknownHost,
    /// The member was added, and has not published its client URLs yet.
    NotStarted,
    /// The member reports that it is not currently serving clients.
    NotServing,
    /// A different member responds at this member's client URL.
    OtherMember,
    ServerCertificate,
    ClientCertificate,
    NoTls,
    /// Something listens on the port, but does not serve the client API there.
    Protocol,
    Login,
    Permission,
    /// The member is a learner, and learners don't authenticate users.
    Learner,
}

impl ConnectFailure {
    /// Classifies a failed request or connection attempt.
    pub(crate) fn of(error: &Error) -> ConnectFailure {
        if let Some(error) = error.dial_error() {
            return ConnectFailure::of_dial_error(error);
        }
        if let Some(error) = error.wire_error() {
            return ConnectFailure::of_wire_error(&error);
        }

        // tonic returns these codes if the other end serves something else, or hangs up.
        match error.status().map(|status| status.code()) {
            Some(Code::Unimplemented | Code::Cancelled | Code::Internal) => {
                ConnectFailure::Protocol
            }
            _ => ConnectFailure::Silence,
        }
    }

    pub(crate) fn of_dial_error(error: &DialError) -> ConnectFailure {
        match error.kind {
            DialErrorKind::UnknownHost => ConnectFailure::UnknownHost,
            DialErrorKind::Refused => ConnectFailure::Refused,
            DialErrorKind::NoTls => ConnectFailure::NoTls,
            DialErrorKind::ServerCertificate => ConnectFailure::ServerCertificate,
            DialErrorKind::TlsAlert => ConnectFailure::ClientCertificate,
            DialErrorKind::Closed => ConnectFailure::Protocol,
            DialErrorKind::Timeout | DialErrorKind::Other => ConnectFailure::Silence,
        }
    }

    fn of_wire_error(error: &WireError) -> ConnectFailure {
        use detcd_proto::Error::{
            AuthFailed, InvalidAuthToken, NoPasswordUser, NotSupportedForLearner, PermissionDenied,
            UserEmpty,
        };
        match error {
            WireError::Api(UserEmpty | AuthFailed | NoPasswordUser | InvalidAuthToken) => {
                ConnectFailure::Login
            }
            WireError::Api(PermissionDenied) => ConnectFailure::Permission,
            WireError::Api(NotSupportedForLearner) => ConnectFailure::Learner,
            WireError::Transport => ConnectFailure::Protocol,
            _ => ConnectFailure::Silence,
        }
    }

    /// Whether this failure could mean that the member is down.
    pub(crate) fn may_be_down(self) -> bool {
        use ConnectFailure::{NotStarted, Refused, Silence, UnknownHost};
        [Refused, Silence, UnknownHost, NotStarted].contains(&self)
    }

    /// Whether this failure could be caused by a wrong port, scheme or certificate.
    pub(crate) fn is_mistake(self) -> bool {
        use ConnectFailure::{ClientCertificate, NoTls, Protocol, ServerCertificate};
        [ClientCertificate, NoTls, Protocol, ServerCertificate].contains(&self)
    }

    /// The suggested fix.
    pub(crate) fn remedy(self) -> &'static str {
        match self {
            ConnectFailure::Refused => {
                "Nothing listens there. Check the address, and whether that member runs. Name all \
                 members with --endpoints."
            }
            ConnectFailure::Silence => {
                "Check the address, the network, and whether that member runs. Name all members \
                 with --endpoints, or wait longer (--dial-timeout, --command-timeout)."
            }
            ConnectFailure::UnknownHost => "Check the host name, and the resolver here.",
            ConnectFailure::NotStarted => "Start the member that was added.",
            ConnectFailure::NotServing => "Name the other members with --endpoints.",
            ConnectFailure::OtherMember => {
                "Check its --advertise-client-urls, or name it with --endpoints."
            }
            ConnectFailure::ServerCertificate => {
                "The server's certificate is not accepted here. Name its CA with --cacert, and use \
                 a host name or an address that is in the certificate."
            }
            ConnectFailure::ClientCertificate => {
                "The server refuses the handshake. Pass a client certificate that it trusts, with \
                 --cert and --key."
            }
            ConnectFailure::NoTls => "This port does not respond in TLS. Try http://.",
            ConnectFailure::Protocol => {
                "Something listens there, but takes no calls. Check whether it needs https://, and \
                 that it is a client port and not one for peers or metrics."
            }
            ConnectFailure::Login => "Log in with --user NAME:PASSWORD.",
            ConnectFailure::Permission => "Log in as a user who has the role root.",
            ConnectFailure::Learner => {
                "A learner logs no users in. Name a voting member with --endpoints."
            }
        }
    }

    /// The documentation page for this failure.
    pub(crate) fn page(self) -> &'static str {
        use ConnectFailure::*;
        match self {
            Refused | Silence | UnknownHost | NotServing | OtherMember => {
                "docs/operations/diagnose.md"
            }
            NotStarted | Learner => "docs/operations/members.md",
            ServerCertificate | ClientCertificate | NoTls | Protocol => "docs/reference/tls.md",
            Login | Permission => "docs/reference/users.md",
        }
    }
}
