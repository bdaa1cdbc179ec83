//! What the simulation and the real world exchange at each tick.

use std::time::Duration;

/// The most bytes that may be in transit in each direction of a connection. The sender then waits,
/// so a slow reader on either side causes backpressure on the other.
pub const WINDOW_BYTES: usize = 256 << 10;
/// The most bytes in one [`Event::Bytes`].
pub const CHUNK_BYTES: usize = 16 << 10;

/// Identifies a connection. Numbers are never reused.
pub type ConnectionId = u32;

/// The real clients, or a recording of them.
pub trait Outside: Send {
    /// Delivers `outputs`, and returns what has arrived by the simulated time `now`.
    fn exchange(&mut self, now: Duration, outputs: Vec<Output>) -> Vec<Input>;
}

/// A real port, by what it leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Destination {
    /// A member's client port, in the set of endpoints of one instance.
    Member {
        instance: u8,
        member: u8,
    },
    Control,
}

/// What one end of a connection tells the other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Bytes(Vec<u8>),
    /// This many of the other end's bytes have left the window.
    Acknowledged(u32),
    /// No more bytes follow, as with a TCP FIN.
    Shutdown,
    Reset,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    Opened(ConnectionId, Destination),
    Connection(ConnectionId, Event),
    /// The simulation is this many milliseconds behind the wall clock. It catches up with one long
    /// tick, because on a busy machine each exchange may take longer than a short one.
    Late(u8),
    /// The run is over, possibly because the user's command has failed for this reason.
    End(Option<String>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// The cluster has started. Simulated time follows the wall clock from now on.
    Ready,
    /// A member has opened or closed its client port.
    Listening {
        member: u8,
        is_listening: bool,
    },
    Connection(ConnectionId, Event),
    /// The processes of this instance must stop running, until the matching `Resume`.
    Pause(u8),
    Resume(u8),
    /// A line that describes a fault or an election.
    Narration(String),
}
