//! Reads whole data files. Other threads verify the blocks and compute what depends on the values,
//! while the caller takes the records before them.

use detcd_env::spawn_blocking;
use detcd_state::mvcc::{BorrowedRecord, Location, Revision};
use detcd_storage::StorageError;
use detcd_storage::data_file::{DataFile, Stored};
use detcd_storage::record::{Record, RecordRevision};
use futures::{Stream, StreamExt, stream};
use std::ops::Range;
use std::sync::Arc;

type Result<T> = std::result::Result<T, StorageError>;

/// A record of a data file, with what depends on its value.
pub(crate) struct Loaded {
    /// Without its value, if it comes from a hint file.
    pub(crate) record: Record,
    /// None for an empty value. It takes no memory and is not moved by a rewrite, so it stays in
    /// memory.
    pub(crate) location: Option<Location>,
    /// The record's part of the state hash.
    pub(crate) digest: u64,
}

impl Loaded {
    pub(super) fn new(stored: Stored) -> Loaded {
        let (location, digest) = (location(&stored), to_borrowed(&stored.record).digest());
        Loaded { record: stored.record, location, digest }
    }
}

fn location(stored: &Stored) -> Option<Location> {
    let Stored { record, position } = stored;
    (position.length > 0).then(|| {
        let crc = crc32c::crc32c(&record.value);
        Location { file: position.file, offset: position.offset, len: position.length, crc }
    })
}

/// Where the values of a data file are, from a revision on, and perhaps of some records before it.
/// Empty values have no position.
pub(crate) fn positions(
    file: &Arc<DataFile>,
    from: RecordRevision,
) -> impl Stream<Item = Result<Vec<(Revision, Option<Location>)>>> {
    let position = |stored: Stored| {
        let revision = Revision::new(stored.record.main, stored.record.sub);
        Ok((revision, location(&stored)))
    };
    parts(file, from, 1, position)
}

/// Reads a data file from a revision on, and perhaps some records before it. `load` runs on other
/// threads, for up to `ahead` parts of the data file at the same time.
pub(super) fn parts<T: Send + 'static>(
    file: &Arc<DataFile>,
    from: RecordRevision,
    ahead: usize,
    load: impl Fn(Stored) -> Result<T> + Clone + Send + 'static,
) -> impl Stream<Item = Result<Vec<T>>> {
    let blocks: Vec<Range<usize>> = file.parts_from(from).collect();
    let file = file.clone();
    let read = move |blocks| {
        let (file, load) = (file.clone(), load.clone());
        async move {
            let part = file.part(blocks).await?;
            spawn_blocking(move || part.records()?.into_iter().map(load).collect()).await
        }
    };
    stream::iter(blocks).map(read).buffered(ahead)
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
