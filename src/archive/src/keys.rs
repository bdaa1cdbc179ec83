//! Reads the keys at a past revision without a server, and diffs two sets of keys.

use crate::archive::Archive;
use crate::error::{Error, Result};
use crate::key_set::KeySet;
use crate::locate::RestoreTarget;
use crate::replay::{Replay, Visitor, value_of};
use bytes::Bytes;
use detcd_proto::mvccpb::KeyValue;
use detcd_state::mvcc::{JumpFinder, Record};
use detcd_storage::BackupFile;
use futures::StreamExt;
use std::collections::BTreeMap;

/// Keys with their values, in memory.
pub type Keys = BTreeMap<Bytes, KeyValue>;

/// A key whose value or lease differs between two states.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// The key.
    pub key: Bytes,
    /// `None` if the change creates it.
    pub before: Option<KeyValue>,
    /// `None` if the change deletes it.
    pub after: Option<KeyValue>,
}

impl Archive {
    /// The keys in `set` as they were at `target`.
    ///
    /// # Errors
    ///
    /// See [`Archive::restore`].
    pub async fn read_keys(&self, target: &RestoreTarget, set: &KeySet) -> Result<Keys> {
        let mut collector = Collector { set, keys: Keys::new() };
        Replay::open(self, target).await?.run("revisions read", &mut collector).await?;
        Ok(collector.keys)
    }
}

/// Reads the keys in `set` at `revision`, which defaults to the snapshot's revision. Also returns
/// the revision used.
///
/// # Errors
///
/// Fails if the snapshot is corrupt, or the revision is compacted, skipped or newer than the
/// snapshot.
pub async fn read_snapshot(
    snapshot: &BackupFile,
    revision: Option<i64>,
    set: &KeySet,
) -> Result<(i64, Keys)> {
    let first = snapshot.decode().await?.compact_revision.max(1);
    let mut finder = JumpFinder::new(first);
    let mut collector = Collector { set, keys: Keys::new() };
    let mut stream = snapshot.records();
    while let Some(record) = stream.next().await {
        let record = record?;
        finder.push(record.revision.main);
        if revision.is_none_or(|revision| record.revision.main <= revision) {
            collector.record(record)?;
        }
    }

    let (last, jumps) = finder.finish(snapshot.marker());
    let revision = revision.unwrap_or(last);
    if jumps.skips(revision) {
        return Err(Error::Skipped(revision));
    }
    if !(first..=last).contains(&revision) {
        return Err(Error::RevisionOutsideBackup { revision, first, last });
    }
    Ok((revision, collector.keys))
}

/// The changes that turn `before` into `after`, by key. Revisions and versions are not compared.
pub fn diff(before: Keys, mut after: Keys) -> Vec<Change> {
    let mut changes = Vec::new();
    for (key, old) in before {
        let new = after.remove(&key);
        if new.as_ref().is_none_or(|new| new.value != old.value || new.lease != old.lease) {
            changes.push(Change { key, before: Some(old), after: new });
        }
    }
    for (key, new) in after {
        changes.push(Change { key, before: None, after: Some(new) });
    }

    changes.sort_by(|one, other| one.key.cmp(&other.key));
    changes
}

struct Collector<'a> {
    set: &'a KeySet,
    keys: Keys,
}

impl Visitor for Collector<'_> {
    fn record(&mut self, record: Record) -> Result<()> {
        if !self.set.contains(&record.key) {
            return Ok(());
        }
        if record.tombstone {
            self.keys.remove(&record.key);
            return Ok(());
        }

        let kv = to_key_value(&record);
        self.keys.insert(kv.key.clone(), kv);
        Ok(())
    }
}

pub(crate) fn to_key_value(record: &Record) -> KeyValue {
    // Copy the bytes, because slices would keep the whole segment in memory.
    KeyValue {
        key: Bytes::copy_from_slice(&record.key),
        value: Bytes::copy_from_slice(value_of(record)),
        create_revision: record.create_revision,
        mod_revision: record.revision.main,
        version: record.version,
        lease: record.lease,
    }
}
