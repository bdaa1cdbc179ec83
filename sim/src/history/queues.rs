//! The holders of locks and elections, as their clients were told.

use crate::model::{KeyValue, Span};
use crate::time::Nanos;

/// A client was told that it has the lock or was elected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acquisition {
    pub client: u64,
    pub queue: Span,
    pub key: String,
    /// The revision of the response.
    pub revision: i64,
    pub at: Nanos,
}

/// A client found that its lock key is gone, although it had not released the lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostLock {
    pub client: u64,
    pub key: String,
    /// The revision at which it had the lock, and the one at which the key was gone.
    pub taken: i64,
    pub seen: i64,
    pub at: Nanos,
}

/// The announcements that one observer of an election received.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observed {
    pub client: u64,
    pub leaders: Vec<(Nanos, KeyValue)>,
}

/// Everything about locks and elections.
#[derive(Clone, Debug, Default)]
pub struct Queues {
    pub acquisitions: Vec<Acquisition>,
    pub losses: Vec<LostLock>,
    pub observed: Vec<Observed>,
}
