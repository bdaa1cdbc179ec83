//! Result types for writes, history reads and range requests.

use detcd_proto::mvccpb::KeyValue;

/// A single put or delete, with the details needed to notify watchers and update leases.
#[derive(Clone, PartialEq, Debug)]
pub struct Change {
    /// The version that was written; a delete has only `key` and `mod_revision`.
    pub kv: KeyValue,
    /// Set if the value of `kv` is on disk and was left empty, which happens only in the history.
    pub cold_value: Option<ColdValue>,
    /// The version that this change replaced or deleted, if there was one.
    pub prev: Option<KeyValue>,
    /// Set if the value of `prev` is on disk and was left empty, so that writes avoid unnecessary
    /// disk reads.
    pub cold_prev: Option<ColdValue>,
    /// True for a delete.
    pub deleted: bool,
    /// The position of this change among those of its revision.
    pub sub: i64,
}

/// Identifies a value on disk, together with the `mod_revision` of its `KeyValue`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ColdValue {
    /// The position of its record among the changes of that revision.
    pub sub: u32,
    /// In bytes.
    pub len: u32,
}

impl Change {
    /// The lease that the key was attached to before this change; 0 for none.
    pub(crate) fn prev_lease(&self) -> i64 {
        self.prev.as_ref().map_or(0, |prev| prev.lease)
    }
}

/// A chunk of history, consisting of complete revisions in ascending order.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct HistoryChunk {
    /// Each revision that has selected changes, with those changes in `sub` order.
    pub revisions: Vec<(i64, Vec<Change>)>,
    /// The revision from which to continue.
    pub next: i64,
    /// The read has reached its last revision, or the end of the history.
    pub done: bool,
}

/// The result of a range request.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct RangeResult {
    /// In the requested order.
    pub kvs: Vec<KeyValue>,
    /// Whether the limit truncated the result.
    pub more: bool,
    /// The number of keys in the range at that revision, before limit and filters.
    pub count: i64,
}
