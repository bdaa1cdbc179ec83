//! The real connections. They turn bytes into [`Input`]s, and [`Event`]s into bytes.

use crate::message::{CHUNK_BYTES, ConnectionId, Destination, Event, Input, WINDOW_BYTES};
use crate::ports::Ports;
use mio::net::TcpStream;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use socket2::SockRef;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::fd::AsRawFd;
use std::time::Duration;

/// Written bytes are acknowledged in batches of this size, because each input is recorded.
const ACKNOWLEDGED_BYTES_MIN: usize = WINDOW_BYTES / 4;

/// All ports and their connections. A port's token is its index, and a connection's is its ID.
pub(crate) struct Sockets {
    poll: Poll,
    events: Events,
    ports: Ports,
    /// The indexes of the ports that may have a connection to accept.
    acceptable: BTreeSet<usize>,
    connections: BTreeMap<ConnectionId, Connection>,
    next_id: ConnectionId,
}

struct Connection {
    stream: TcpStream,
    /// Whether a read may make progress. The kernel reports only the changes.
    is_readable: bool,
    has_failed: bool,
    /// The bytes that were read, and that the simulation has not acknowledged.
    unacknowledged: usize,
    has_read_all: bool,
    unsent: VecDeque<u8>,
    /// The bytes that were written since the last acknowledgment.
    written: usize,
    output: OutputState,
}

#[derive(PartialEq, Eq)]
enum OutputState {
    Open,
    /// The simulation has sent its last byte.
    Draining,
    ShutDown,
}

impl Sockets {
    /// Opens the control port. The others refuse connections until their members listen.
    pub(crate) fn new(ports: Ports) -> io::Result<Sockets> {
        let control = ports.all.len() - 1;
        let sockets = Sockets {
            poll: Poll::new()?,
            events: Events::with_capacity(1024),
            acceptable: BTreeSet::new(),
            connections: BTreeMap::new(),
            next_id: ports.all.len() as ConnectionId,
            ports,
        };
        sockets.listen(control)?;
        Ok(sockets)
    }

    /// Opens or closes the ports of a member for all instances.
    pub(crate) fn set_listening(&mut self, member: u8, is_listening: bool) -> io::Result<()> {
        for index in 0..self.ports.all.len() {
            let port = &mut self.ports.all[index];
            if !matches!(port.destination, Destination::Member { member: own, .. } if own == member)
            {
                continue;
            }

            if is_listening {
                self.listen(index)?;
            } else {
                self.poll.registry().deregister(&mut SourceFd(&port.socket.as_raw_fd()))?;
                self.acceptable.remove(&index);
                port.stop_listening()?;
            }
        }
        Ok(())
    }

    /// The port numbers of one instance.
    pub(crate) fn port_numbers(&self, instance: u8) -> Vec<u16> {
        let ports = self.ports.all.iter().filter(|port| port.belongs_to(instance));
        ports.map(|port| port.number()).collect()
    }

    /// Applies an event from the simulation. Its bytes are written by the next `transfer`.
    pub(crate) fn deliver(&mut self, id: ConnectionId, event: Event) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        match event {
            Event::Bytes(bytes) => connection.unsent.extend(bytes),
            Event::Acknowledged(bytes) => connection.unacknowledged -= bytes as usize,
            Event::Shutdown => connection.output = OutputState::Draining,
            Event::Reset => {
                // Errors do not matter, because the connection is dropped either way.
                _ = connection.write();
                _ = SockRef::from(&connection.stream).set_linger(Some(Duration::ZERO));
                self.connections.remove(&id);
            }
        }
    }

    /// Accepts, writes and reads as much as possible without blocking.
    pub(crate) fn transfer(&mut self, inputs: &mut Vec<Input>) -> io::Result<()> {
        match self.poll.poll(&mut self.events, Some(Duration::ZERO)) {
            Err(error) if error.kind() != ErrorKind::Interrupted => return Err(error),
            _ => {}
        }
        for event in &self.events {
            let Token(token) = event.token();
            if token < self.ports.all.len() {
                self.acceptable.insert(token);
            } else if let Some(connection) = self.connections.get_mut(&(token as ConnectionId)) {
                connection.is_readable = true;
                connection.has_failed |= event.is_error();
            }
        }
        for index in self.acceptable.clone() {
            self.accept(index, inputs)?;
        }

        self.connections.retain(|id, connection| {
            let mut emit = |event| inputs.push(Input::Connection(*id, event));
            if connection.transfer(&mut emit).is_err() {
                emit(Event::Reset);
                return false;
            }
            !connection.has_read_all || connection.output != OutputState::ShutDown
        });
        Ok(())
    }

    fn listen(&self, index: usize) -> io::Result<()> {
        let port = &self.ports.all[index];
        port.listen()?;
        let mut source = SourceFd(&port.socket.as_raw_fd());
        self.poll.registry().register(&mut source, Token(index), Interest::READABLE)
    }

    fn accept(&mut self, index: usize, inputs: &mut Vec<Input>) -> io::Result<()> {
        let port = &self.ports.all[index];
        loop {
            let socket = match port.socket.accept() {
                Ok((socket, _)) => socket,
                Err(error) => {
                    // After any other error, such as a lack of descriptors, the next tick retries.
                    if error.kind() == ErrorKind::WouldBlock {
                        self.acceptable.remove(&index);
                    }
                    return Ok(());
                }
            };
            socket.set_nonblocking(true)?;
            // This fails on macOS if the client has already reset the connection.
            _ = socket.set_tcp_nodelay(true);

            let id = self.next_id;
            self.next_id += 1;
            let mut stream = TcpStream::from_std(socket.into());
            self.poll.registry().register(&mut stream, Token(id as usize), Interest::READABLE)?;
            self.connections.insert(id, Connection::new(stream));
            inputs.push(Input::Opened(id, port.destination));
        }
    }
}

impl Connection {
    fn new(stream: TcpStream) -> Connection {
        Connection {
            stream,
            is_readable: true,
            has_failed: false,
            unacknowledged: 0,
            has_read_all: false,
            unsent: VecDeque::new(),
            written: 0,
            output: OutputState::Open,
        }
    }

    fn transfer(&mut self, emit: &mut impl FnMut(Event)) -> io::Result<()> {
        self.read(emit)?;
        if self.has_failed {
            return Err(ErrorKind::ConnectionReset.into());
        }

        self.write()?;
        if self.written >= ACKNOWLEDGED_BYTES_MIN {
            emit(Event::Acknowledged(std::mem::take(&mut self.written) as u32));
        }
        if self.output == OutputState::Draining && self.unsent.is_empty() {
            self.output = OutputState::ShutDown;
            self.stream.shutdown(Shutdown::Write)?;
        }
        Ok(())
    }

    fn read(&mut self, emit: &mut impl FnMut(Event)) -> io::Result<()> {
        while self.is_readable && !self.has_read_all && self.unacknowledged < WINDOW_BYTES {
            let mut buffer = [0; CHUNK_BYTES];
            match self.stream.read(&mut buffer) {
                Ok(0) => {
                    self.has_read_all = true;
                    emit(Event::Shutdown);
                }
                Ok(length) => {
                    self.unacknowledged += length;
                    emit(Event::Bytes(buffer[..length].to_vec()));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.is_readable = false,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn write(&mut self) -> io::Result<()> {
        while !self.unsent.is_empty() {
            match self.stream.write(self.unsent.as_slices().0) {
                Ok(length) => {
                    self.unsent.drain(..length);
                    self.written += length;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ports::Numbers;
    use sim_plan::Plan;
    use std::net::TcpStream as Client;
    use std::time::Instant;

    fn connect() -> (Sockets, Client, ConnectionId) {
        let ports = Ports::reserve(&Plan::default(), 1, Numbers::Free).unwrap();
        let address = ports.control_url().replace("http://", "");
        let mut sockets = Sockets::new(ports).unwrap();
        let client = Client::connect(address).unwrap();

        let [Input::Opened(id, Destination::Control)] = next_inputs(&mut sockets)[..] else {
            panic!("the connection should be reported");
        };
        (sockets, client, id)
    }

    fn next_inputs(sockets: &mut Sockets) -> Vec<Input> {
        let began = Instant::now();
        let mut inputs = Vec::new();
        while inputs.is_empty() {
            assert!(began.elapsed() < Duration::from_secs(30));
            sockets.transfer(&mut inputs).unwrap();
        }
        inputs
    }

    #[test]
    fn half_closed_connection_still_gets_its_response() {
        let (mut sockets, mut client, id) = connect();
        client.shutdown(Shutdown::Write).unwrap();
        assert_eq!(next_inputs(&mut sockets), [Input::Connection(id, Event::Shutdown)]);

        sockets.deliver(id, Event::Bytes(b"response".into()));
        sockets.deliver(id, Event::Shutdown);
        sockets.transfer(&mut Vec::new()).unwrap();

        assert_eq!(io::read_to_string(&mut client).unwrap(), "response");
        assert!(sockets.connections.is_empty());
    }

    #[test]
    fn reset_reaches_the_client_as_a_reset() {
        let (mut sockets, mut client, id) = connect();
        sockets.deliver(id, Event::Reset);

        assert_eq!(client.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
    }

    #[test]
    fn reading_stops_until_the_simulation_acknowledges() {
        let (mut sockets, mut client, id) = connect();
        client.set_nonblocking(true).unwrap();

        let mut inputs = Vec::new();
        for _ in 0..1_000 {
            _ = client.write(&[0; CHUNK_BYTES]);
            sockets.transfer(&mut inputs).unwrap();
        }
        assert!(sockets.connections[&id].unacknowledged < WINDOW_BYTES + CHUNK_BYTES);

        sockets.deliver(id, Event::Acknowledged(CHUNK_BYTES as u32));
        assert!(matches!(next_inputs(&mut sockets)[0], Input::Connection(_, Event::Bytes(_))));
    }
}
