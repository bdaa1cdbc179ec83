//! Backups, as they were decoded.

use crate::model::KeyValue;
use crate::time::Nanos;
use std::collections::BTreeMap;

/// The versions of a key, each with its revision; `None` is a deletion.
pub type Versions = Vec<(i64, Option<KeyValue>)>;

/// A backup as it was decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    pub member: usize,
    /// The time at which it was read completely.
    pub at: Nanos,
    /// The revision that its member had reached when the backup began.
    pub begun: i64,
    pub revision: i64,
    /// -1 before the first compaction.
    pub compacted: i64,
    pub keys: BTreeMap<String, Versions>,
}
