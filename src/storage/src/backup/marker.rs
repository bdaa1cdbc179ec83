//! The *marker* at the end of a backup: an empty item that stores the revision of a jump that no
//! write has followed. etcd's tools store a bumped revision in the same way.

use crate::backup::bbolt::reader::{Bucket, Database};
use crate::backup::error::BackupDefect;
use bytes::Bytes;
use detcd_state::apply::buckets::{self, Decoded, decode_record};
use futures::TryStreamExt;

/// The revision of the marker at the end of the `key` bucket, if a jump has left one.
///
/// etcd's tools always compact at their markers. etcd keeps and hashes any marker that it has
/// restored, so those, and all that a write has followed, are ordinary records.
pub(super) async fn find_marker(
    database: &Database,
    all: &[(Bytes, Bucket)],
) -> Result<Option<i64>, BackupDefect> {
    let find = |wanted: &str| all.iter().find(|(name, _)| name == wanted).map(|(_, it)| it);
    let keys = find(buckets::KEY).ok_or(BackupDefect::NoKeyBucket)?;
    let Some((key, value)) = database.last_item(keys).await? else { return Ok(None) };
    if !value.is_empty() {
        return Ok(None);
    }

    let mut decoded = Decoded::new();
    if let Some(meta) = find(buckets::META) {
        let mut items = database.items(meta);
        while let Some((key, value)) = items.try_next().await? {
            decoded.take(buckets::META.as_bytes(), key, value)?;
        }
    }

    let record = decode_record(&key, &value)?;
    let is_marker = !record.tombstone && record.revision.sub == 0;
    Ok((is_marker && record.revision.main > decoded.compact_revision)
        .then_some(record.revision.main))
}
