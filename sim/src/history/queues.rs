//! The holders of locks and elections, as their clients were told.

use crate::model::{KeyValue, Span};
use crate::time::Nanos;

/// A client was told that it has the lock or was elected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Acquisition {
    pub(crate) client: u64,
    pub(crate) queue: Span,
    pub(crate) key: String,
    /// The revision of the response.
    pub(crate) revision: i64,
    pub(crate) at: Nanos,
}

/// A client found that its lock key is gone, although it had not released the lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LostLock {
    pub(crate) client: u64,
    pub(crate) key: String,
    /// The revision at which it had the lock, and the one at which the key was gone.
    pub(crate) taken: i64,
    pub(crate) seen: i64,
    pub(crate) at: Nanos,
}

/// The announcements that one observer of an election received.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Observed {
    pub(crate) client: u64,
    pub(crate) leaders: Vec<(Nanos, KeyValue)>,
}

/// Everything about locks and elections.
#[derive(Clone, Debug, Default)]
pub(crate) struct Queues {
    pub(crate) acquisitions: Vec<Acquisition>,
    pub(crate) losses: Vec<LostLock>,
    pub(crate) observed: Vec<Observed>,
}
