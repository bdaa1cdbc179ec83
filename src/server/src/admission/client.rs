//! Who counts as one client, and what kind of call it makes.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

/// The most bytes of a name in the log and in metrics.
const SHOWN_BYTES_MAX: usize = 64;

/// A client. One on a Unix socket has no address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClientId {
    /// It has not proved who it is.
    Unauthenticated(Option<IpAddr>),
    /// It is known by its address, because no login is needed.
    Address(Option<IpAddr>),
    /// The common name of its certificate.
    Certificate(Arc<str>),
    /// The name with which it has logged in.
    User(Arc<str>),
    /// Another member. Nothing limits it.
    Member,
    /// A pseudo-client that owns evicted connections and calls until their memory is freed.
    Evicted,
}

impl ClientId {
    /// Whether the client is identified: as a user, by a certificate, or by its address where no
    /// login is needed.
    pub(super) fn is_proven(&self) -> bool {
        matches!(self, ClientId::Address(_) | ClientId::Certificate(_) | ClientId::User(_))
    }

    pub(super) fn is_unauthenticated(&self) -> bool {
        matches!(self, ClientId::Unauthenticated(_))
    }

    /// Whether it may have to wait, or be evicted.
    pub(super) fn is_limited(&self) -> bool {
        self.is_proven() || self.is_unauthenticated()
    }

    /// The name that `--user-limits` knows.
    pub(super) fn name(&self) -> Option<&Arc<str>> {
        if let ClientId::Certificate(name) | ClientId::User(name) = self {
            Some(name)
        } else {
            None
        }
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClientId::Unauthenticated(from) => write!(f, "stranger:{}", shown_address(*from)),
            ClientId::Address(from) => write!(f, "address:{}", shown_address(*from)),
            ClientId::Certificate(name) => write!(f, "certificate:{}", shown_name(name)),
            ClientId::User(name) => write!(f, "user:{}", shown_name(name)),
            ClientId::Member => f.write_str("member"),
            ClientId::Evicted => f.write_str("evicted"),
        }
    }
}

fn shown_address(address: Option<IpAddr>) -> String {
    match address {
        Some(address) => address.to_string(),
        None => "unix".to_string(),
    }
}

/// Makes a name safe for logs and metrics: short, and without quotes or control characters.
fn shown_name(name: &str) -> String {
    let name = &name[..name.floor_char_boundary(SHOWN_BYTES_MAX)];
    name.replace(|letter: char| letter.is_control() || letter == '"' || letter == '\\', "?")
}

/// The owner of an account. The urgent calls of a client have an account of their own, so they do
/// not wait for its other calls, and still have a bound.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Flow {
    pub(super) client: ClientId,
    pub(super) is_urgent: bool,
}

impl Flow {
    pub(super) fn of(client: ClientId) -> Flow {
        Flow { client, is_urgent: false }
    }

    /// Only a client that has proved who it is can make an urgent call.
    pub(super) fn of_call(client: ClientId, kind: Kind) -> Flow {
        Flow { is_urgent: kind.is_urgent && client.is_proven(), client }
    }
}

/// What admission knows of a call from its path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Kind {
    /// It renews leases, asks for health, or repairs the cluster.
    pub is_urgent: bool,
    /// The call may stay open for hours, so other calls can't wait for it to free its memory.
    pub is_long: bool,
    /// It came through the gateway.
    pub is_json: bool,
}

impl Kind {
    /// An ordinary call: it has no priority, and ends soon.
    pub const NORMAL: Kind = Kind { is_urgent: false, is_long: false, is_json: false };
    /// A call that does not wait for the other calls of its client, such as Status.
    pub const URGENT: Kind = Kind { is_urgent: true, ..Kind::NORMAL };
    /// A call that may stay open for hours, such as Lock.
    pub const LONG: Kind = Kind { is_long: true, ..Kind::NORMAL };
    /// An urgent call that may stay open for hours, such as LeaseKeepAlive.
    pub const URGENT_AND_LONG: Kind = Kind { is_long: true, ..Kind::URGENT };
}

/// A group of listening sockets with one limit on connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// The ports for clients.
    Clients,
    /// The ports for the other members.
    Members,
    /// The ports that serve only health and metrics.
    Probes,
}

impl Port {
    /// Every kind of port.
    pub const ALL: [Port; 3] = [Port::Clients, Port::Members, Port::Probes];

    /// Its name in metrics and in the log.
    pub fn name(self) -> &'static str {
        match self {
            Port::Clients => "clients",
            Port::Members => "members",
            Port::Probes => "probes",
        }
    }
}
