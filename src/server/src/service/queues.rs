//! Work of calls that waits in the memory of one member.

use super::keep_alive_queue::KeepAlives;
use super::queue_key::Abandoned;
use detcd_env::signal::Signal;

/// Shared by all handles to one server.
#[derive(Default)]
pub struct Queues {
    /// Lease keep-alives that wait on this member.
    pub keep_alives: KeepAlives,
    /// Keys of locks and elections whose callers have disconnected.
    pub abandoned: Abandoned,
    /// How many backups are being made or hashed.
    pub backups: Signal<usize>,
}
