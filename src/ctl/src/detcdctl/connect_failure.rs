//! Why this program gets no response from an endpoint, and what to try.

/// What stands between this program and a member. None of these says anything about its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ConnectFailure {
    Refused,
    /// No connection, or no response in time.
    Silence,
    UnknownHost,
    /// The member was added, and has not published its client URLs yet.
    NotStarted,
    /// The member says that it serves no clients now.
    NotServing,
    /// Another member responds at its client URL.
    OtherMember,
    ServerCertificate,
    ClientCertificate,
    NoTls,
    /// The server does not speak the client API in this way.
    Protocol,
    Login,
    Permission,
}

/// Parts of the errors of the libraries and of the server. The first that fits counts.
const SIGNS: [(&str, ConnectFailure); 18] = [
    ("user name is empty", ConnectFailure::Login),
    ("authentication failed", ConnectFailure::Login),
    ("invalid auth token", ConnectFailure::Login),
    ("etcdserver: permission denied", ConnectFailure::Permission),
    ("invalid peer certificate", ConnectFailure::ServerCertificate),
    ("received fatal alert", ConnectFailure::ClientCertificate),
    ("received corrupt message", ConnectFailure::NoTls),
    ("tls handshake eof", ConnectFailure::NoTls),
    ("Connection refused", ConnectFailure::Refused),
    ("No such file", ConnectFailure::Refused),
    ("lookup ", ConnectFailure::UnknownHost),
    ("closed the connection", ConnectFailure::Protocol),
    ("Connection reset", ConnectFailure::Protocol),
    ("protocol error", ConnectFailure::Protocol),
    ("transport error", ConnectFailure::Protocol),
    ("code = Unimplemented", ConnectFailure::Protocol),
    ("code = Cancelled", ConnectFailure::Protocol),
    ("code = Internal", ConnectFailure::Protocol),
];

impl ConnectFailure {
    /// The failure that the text of an error shows.
    pub(crate) fn of(error: &str) -> ConnectFailure {
        let found = SIGNS.iter().find(|(sign, _)| error.contains(sign));
        found.map_or(ConnectFailure::Silence, |(_, failure)| *failure)
    }

    /// Whether a member that is down would look like this.
    pub(crate) fn may_be_down(self) -> bool {
        use ConnectFailure::{NotStarted, Refused, Silence, UnknownHost};
        [Refused, Silence, UnknownHost, NotStarted].contains(&self)
    }

    /// Whether a wrong port, scheme or certificate would look like this.
    pub(crate) fn is_mistake(self) -> bool {
        use ConnectFailure::{ClientCertificate, NoTls, Protocol, ServerCertificate};
        [ClientCertificate, NoTls, Protocol, ServerCertificate].contains(&self)
    }

    /// What the user can try.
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
                "The server refuses the handshake. Show a certificate that it trusts, with --cert \
                 and --key."
            }
            ConnectFailure::NoTls => "This port does not respond in TLS. Try http://.",
            ConnectFailure::Protocol => {
                "Something listens there, but takes no calls. Check whether it needs https://, and \
                 that it is a client port and not one for peers or metrics."
            }
            ConnectFailure::Login => "Log in with --user NAME:PASSWORD.",
            ConnectFailure::Permission => "Log in as a user who has the role root.",
        }
    }

    /// The page of the documentation about this failure.
    pub(crate) fn page(self) -> &'static str {
        use ConnectFailure::*;
        match self {
            Refused | Silence | UnknownHost | NotServing | OtherMember => "docs/diagnose.md",
            NotStarted => "docs/members.md",
            ServerCertificate | ClientCertificate | NoTls | Protocol => "docs/tls.md",
            Login | Permission => "docs/users.md",
        }
    }
}
