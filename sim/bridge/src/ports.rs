//! The real ports of a simulated cluster, all on 127.0.0.1.

use crate::message::Destination;
use sim_plan::Plan;
use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};

/// The default client ports, which are those of `detcd local-cluster`.
const CLIENT_PORTS: [u16; 6] = [2379, 22379, 32379, 42379, 52379, 62379];
const CONTROL_PORT: u16 = 2378;
const BACKLOG: i32 = 1024;

/// Which port numbers to use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Numbers {
    /// The well-known ones for the initial members of the first instance, and for the control port.
    Default,
    Free,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}: {error}")]
pub struct BindError {
    address: SocketAddr,
    pub error: io::Error,
}

/// A port for each member and instance, and the control port.
pub struct Ports {
    pub(crate) all: Vec<Port>,
    initial_members: usize,
}

/// A port that stays reserved while it refuses connections.
pub(crate) struct Port {
    pub(crate) destination: Destination,
    pub(crate) socket: Socket,
    address: SocketAddr,
}

impl Ports {
    /// Reserves the ports of all members that `plan` may ever have. None of them listens yet.
    pub fn reserve(plan: &Plan, instances: u8, numbers: Numbers) -> Result<Ports, BindError> {
        let initial_members = plan.options.members;
        let mut wanted = Vec::new();
        for instance in 0..instances {
            for member in 0..plan.replacement_slots().end {
                let is_well_known = instance == 0 && member < initial_members;
                let default = if is_well_known { CLIENT_PORTS.get(member).copied() } else { None };
                wanted.push((Destination::Member { instance, member: member as u8 }, default));
            }
        }
        wanted.push((Destination::Control, Some(CONTROL_PORT)));

        let mut all = Vec::new();
        for (destination, default) in wanted {
            let number = if numbers == Numbers::Default { default.unwrap_or(0) } else { 0 };
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, number));
            let port = Port::reserve(destination, address);
            all.push(port.map_err(|error| BindError { address, error })?);
        }
        Ok(Ports { all, initial_members })
    }

    /// The URL of each member for one instance, including the members that may be added later.
    pub fn urls(&self, instance: u8) -> Vec<String> {
        self.all.iter().filter(|port| port.belongs_to(instance)).map(Port::url).collect()
    }

    /// The URLs of the initial members for one instance.
    pub fn endpoints(&self, instance: u8) -> Vec<String> {
        self.urls(instance).into_iter().take(self.initial_members).collect()
    }

    pub fn control_url(&self) -> String {
        self.control().url()
    }

    pub fn control_number(&self) -> u16 {
        self.control().address.port()
    }

    fn control(&self) -> &Port {
        self.all.last().expect("the control port is the last one")
    }
}

impl Port {
    fn reserve(destination: Destination, address: SocketAddr) -> io::Result<Port> {
        let socket = new_socket()?;
        // Connections of an earlier run may still be in TIME_WAIT on a well-known port.
        socket.set_reuse_address(address.port() != 0)?;
        socket.bind(&address.into())?;
        // With this option, another server could bind the port until this socket listens.
        socket.set_reuse_address(false)?;

        let address = socket.local_addr()?.as_socket().expect("the socket has an IP address");
        Ok(Port { destination, socket, address })
    }

    pub(crate) fn listen(&self) -> io::Result<()> {
        self.socket.set_reuse_address(true)?;
        self.socket.listen(BACKLOG)
    }

    /// Makes the kernel refuse connections. A listening socket cannot be reverted to that, so a new
    /// one takes over the port before the old one is closed.
    pub(crate) fn stop_listening(&mut self) -> io::Result<()> {
        let successor = new_socket()?;
        self.socket.set_reuse_port(true)?;
        successor.set_reuse_port(true)?;
        successor.set_reuse_address(true)?;
        successor.bind(&self.address.into())?;

        self.socket = successor;
        self.socket.set_reuse_port(false)?;
        self.socket.set_reuse_address(false)
    }

    pub(crate) fn belongs_to(&self, instance: u8) -> bool {
        matches!(self.destination, Destination::Member { instance: own, .. } if own == instance)
    }

    pub(crate) fn number(&self) -> u16 {
        self.address.port()
    }

    fn url(&self) -> String {
        format!("http://{}", self.address)
    }
}

fn new_socket() -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::ErrorKind;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn port_of_a_dead_member_refuses_connections_and_stays_reserved() {
        let mut ports = Ports::reserve(&Plan::default(), 1, Numbers::Free).unwrap();
        let port = &mut ports.all[0];

        for _ in 0..2 {
            let refused = TcpStream::connect(port.address).unwrap_err();
            assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
            assert_eq!(TcpListener::bind(port.address).unwrap_err().kind(), ErrorKind::AddrInUse);

            // The server closes first, which leaves the connection on its port.
            port.listen().unwrap();
            let _client = TcpStream::connect(port.address).unwrap();
            port.socket.set_nonblocking(false).unwrap();
            drop(port.socket.accept().unwrap());
            port.stop_listening().unwrap();
        }
    }
}
