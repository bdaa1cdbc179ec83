//! Backups, as they were decoded.

use crate::model::KeyValue;
use crate::time::Nanos;
use std::collections::BTreeMap;

/// The versions of a key, each with its revision; `None` is a deletion.
pub(crate) type Versions = Vec<(i64, Option<KeyValue>)>;

/// A backup as it was decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Backup {
    pub(crate) member: usize,
    /// The time at which it was read completely.
    pub(crate) at: Nanos,
    /// The revision that its member had reached when the backup began.
    pub(crate) begun: i64,
    pub(crate) revision: i64,
    /// -1 before the first compaction.
    pub(crate) compacted: i64,
    pub(crate) keys: BTreeMap<String, Versions>,
}
