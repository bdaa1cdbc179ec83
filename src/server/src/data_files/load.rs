//! Reads whole data files in parts. The blocking pool verifies and hashes the next parts while the
//! caller processes the current one.

use detcd_env::spawn_blocking;
use detcd_state::mvcc::{BorrowedRecord, Location, Revision};
use detcd_storage::StorageError;
use detcd_storage::data_file::{DataFile, Stored};
use detcd_storage::record::{Record, RecordRevision};
use futures::{Stream, StreamExt, stream};
use std::ops::Range;
use std::sync::Arc;

type Result<T> = std::result::Result<T, StorageError>;

/// A record of a data file, with the location of its value and its digest.
pub(crate) struct Loaded {
    /// The record. Its value is omitted if it was loaded from a hint file.
    pub(crate) record: Record,
    /// `None` for an empty value, which is never evicted.
    pub(crate) location: Option<Location>,
    /// The record's contribution to the state hash.
    pub(crate) digest: u64,
}

impl Loaded {
    pub(super) fn new(stored: Stored) -> Loaded {
        let location = location(&stored);
        let digest = to_borrowed(&stored.record).digest();
        Loaded { record: stored.record, location, digest }
    }
}

/// Where the value of a record is on disk, with its checksum; `None` for an empty value.
fn location(stored: &Stored) -> Option<Location> {
    let Stored { record, position } = stored;
    if position.length == 0 {
        return None;
    }
    let crc = crc32c::crc32c(&record.value);
    Some(Location { file: position.file, offset: position.offset, len: position.length, crc })
}

/// The location of each value of a data file, from a revision on; `None` for an empty value. Whole
/// blocks are read, so some earlier records may be included.
pub(crate) fn positions(
    file: &Arc<DataFile>,
    from: RecordRevision,
) -> impl Stream<Item = Result<Vec<(Revision, Option<Location>)>>> {
    parts(file, from, 1, |stored| {
        let revision = Revision::new(stored.record.main, stored.record.sub);
        Ok((revision, location(&stored)))
    })
}

/// Reads a data file starting at a revision, possibly including some earlier records. `load` runs
/// on other threads, for up to `ahead` parts concurrently.
pub(super) fn parts<T: Send + 'static>(
    file: &Arc<DataFile>,
    from: RecordRevision,
    ahead: usize,
    load: impl Fn(Stored) -> Result<T> + Clone + Send + 'static,
) -> impl Stream<Item = Result<Vec<T>>> {
    let blocks: Vec<Range<usize>> = file.parts_from(from).collect();
    let file = file.clone();
    let reads = stream::iter(blocks).map(move |blocks| {
        let file = file.clone();
        let load = load.clone();
        async move {
            let part = file.part(blocks).await?;
            spawn_blocking(move || part.records()?.into_iter().map(load).collect()).await
        }
    });
    reads.buffered(ahead)
}

pub(super) fn to_borrowed(record: &Record) -> BorrowedRecord<'_> {
    BorrowedRecord {
        revision: Revision::new(record.main, record.sub),
        tombstone: record.tombstone,
        key: &record.key,
        create_revision: record.create_revision,
        version: record.version,
        lease: record.lease,
        value: &record.value,
    }
}
