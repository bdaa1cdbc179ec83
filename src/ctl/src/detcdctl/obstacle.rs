//! Why this program gets no answer from an endpoint, and what to try.

/// What stands between this program and a member. None of these says anything about its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    Refused,
    /// No connection, or no answer in time.
    Silence,
    UnknownHost,
    /// The member was added, and has not published its client URLs yet.
    NotStarted,
    /// The member says that it serves no clients now.
    NotServing,
    /// Another member answers at its client URL.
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
const SIGNS: [(&str, Obstacle); 18] = [
    ("user name is empty", Obstacle::Login),
    ("authentication failed", Obstacle::Login),
    ("invalid auth token", Obstacle::Login),
    ("etcdserver: permission denied", Obstacle::Permission),
    ("invalid peer certificate", Obstacle::ServerCertificate),
    ("received fatal alert", Obstacle::ClientCertificate),
    ("received corrupt message", Obstacle::NoTls),
    ("tls handshake eof", Obstacle::NoTls),
    ("Connection refused", Obstacle::Refused),
    ("No such file", Obstacle::Refused),
    ("failed to lookup address", Obstacle::UnknownHost),
    ("closed the connection", Obstacle::Protocol),
    ("Connection reset", Obstacle::Protocol),
    ("protocol error", Obstacle::Protocol),
    ("transport error", Obstacle::Protocol),
    ("code = Unimplemented", Obstacle::Protocol),
    ("code = Cancelled", Obstacle::Protocol),
    ("code = Internal", Obstacle::Protocol),
];

impl Obstacle {
    /// The obstacle that the text of an error shows.
    pub fn of(error: &str) -> Obstacle {
        let found = SIGNS.iter().find(|(sign, _)| error.contains(sign));
        found.map_or(Obstacle::Silence, |(_, obstacle)| *obstacle)
    }

    /// Whether a member that is down would look like this.
    pub fn may_be_down(self) -> bool {
        use Obstacle::{NotStarted, Refused, Silence, UnknownHost};
        [Refused, Silence, UnknownHost, NotStarted].contains(&self)
    }

    /// What to try, and the page of the documentation about it.
    pub fn advice(self) -> (&'static str, &'static str) {
        let (diagnose, tls, users) = ("docs/diagnose.md", "docs/tls.md", "docs/users.md");
        match self {
            Obstacle::Refused => (
                "Nothing listens there. Check the address, and whether that member runs. Name all \
                 members with --endpoints.",
                diagnose,
            ),
            Obstacle::Silence => (
                "Check the address, the network, and whether that member runs. Name all members \
                 with --endpoints, or wait longer (--dial-timeout, --command-timeout).",
                diagnose,
            ),
            Obstacle::UnknownHost => ("Check the host name, and the resolver here.", diagnose),
            Obstacle::NotStarted => ("Start the member that was added.", "docs/members.md"),
            Obstacle::NotServing => ("Name the other members with --endpoints.", diagnose),
            Obstacle::OtherMember => {
                ("Check its --advertise-client-urls, or name it with --endpoints.", diagnose)
            }
            Obstacle::ServerCertificate => (
                "The server's certificate is not accepted here. Name its CA with --cacert, and use \
                 a host name or an address that is in the certificate.",
                tls,
            ),
            Obstacle::ClientCertificate => (
                "The server refuses the handshake. Show a certificate that it trusts, with --cert \
                 and --key.",
                tls,
            ),
            Obstacle::NoTls => ("This port does not answer in TLS. Try http://.", tls),
            Obstacle::Protocol => (
                "Something listens there, but takes no calls. Check whether it needs https://, and \
                 that it is a client port and not one for peers or metrics.",
                tls,
            ),
            Obstacle::Login => ("Log in with --user NAME:PASSWORD.", users),
            Obstacle::Permission => ("Log in as a user who has the role root.", users),
        }
    }
}
