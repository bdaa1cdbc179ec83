//! What the decoders of one connection share.

use crate::caller::Caller;
use detcd_env::locks::Mutex;
use std::sync::Arc;

/// What has passed the tap on all connections.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    /// HTTP requests of any kind, including those for pages such as `/health`.
    pub requests: u64,
    /// Requests and responses.
    pub bytes: u64,
    /// The responses and connections that are missing from the history, such as WebSockets.
    pub undecoded: u64,
}

/// The two ends of a connection.
pub(super) struct Source {
    pub(super) caller: Arc<Caller>,
    pub(super) member: usize,
    pub(super) traffic: Arc<Mutex<Traffic>>,
}

/// Who has sent some bytes. It indexes arrays.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Client,
    Member,
}
