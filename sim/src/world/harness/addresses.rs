//! The addresses of the members.

use std::net::SocketAddr;

/// Where a member serves its clients.
pub(crate) fn client_address(member: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, member as u8 + 1], 2379))
}

/// Where a member listens for its peers.
pub(crate) fn peer_address(member: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, member as u8 + 1], 2380))
}

pub(crate) fn peer_url(member: usize) -> String {
    format!("http://{}", peer_address(member))
}

/// A second address for a member, at which no process listens.
pub(crate) fn second_peer_url(member: usize) -> String {
    let mut address = peer_address(member);
    address.set_port(2381);
    format!("http://{address}")
}
