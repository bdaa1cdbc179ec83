//! Reads whole runs. Other threads verify the blocks and compute what depends on the values, while
//! the caller takes the records before them.

use detcd_env::aside;
use detcd_state::mvcc::record::Location;
use detcd_state::mvcc::restore::Lent;
use detcd_state::mvcc::revision::Revision;
use detcd_storage::error::StorageError;
use detcd_storage::record::{Record, RecordRevision};
use detcd_storage::run::{Run, Stored};
use futures::{Stream, StreamExt, stream};
use std::ops::Range;
use std::sync::Arc;

type Result<T> = std::result::Result<T, StorageError>;

/// A record of a run, with what depends on its value.
pub struct Loaded {
    /// Without its value, if it comes from an outline.
    pub record: Record,
    /// None for an empty value. It takes no memory and is not moved by a rewrite, so it stays in
    /// memory.
    pub location: Option<Location>,
    /// The record's part of the state hash.
    pub digest: u64,
}

impl Loaded {
    pub(super) fn new(stored: Stored) -> Loaded {
        let (location, digest) = (location(&stored), to_lent(&stored.record).digest());
        Loaded { record: stored.record, location, digest }
    }
}

fn location(stored: &Stored) -> Option<Location> {
    let Stored { record, place } = stored;
    (place.length > 0).then(|| {
        let crc = crc32c::crc32c(&record.value);
        Location { run: place.run, offset: place.offset, len: place.length, crc }
    })
}

/// Where the values of a run are, from a revision on, and perhaps of some records before it. Empty
/// values have no place.
pub fn places(
    run: &Arc<Run>,
    from: RecordRevision,
) -> impl Stream<Item = Result<Vec<(Revision, Option<Location>)>>> {
    let place = |stored: Stored| {
        let revision = Revision::new(stored.record.main, stored.record.sub);
        Ok((revision, location(&stored)))
    };
    parts(run, from, 1, place)
}

/// Reads a run from a revision on, and perhaps some records before it. `load` runs on other
/// threads, for up to `ahead` parts of the run at the same time.
pub(super) fn parts<T: Send + 'static>(
    run: &Arc<Run>,
    from: RecordRevision,
    ahead: usize,
    load: impl Fn(Stored) -> Result<T> + Clone + Send + 'static,
) -> impl Stream<Item = Result<Vec<T>>> {
    let blocks: Vec<Range<usize>> = run.parts_from(from).collect();
    let run = run.clone();
    let read = move |blocks| {
        let (run, load) = (run.clone(), load.clone());
        async move {
            let part = run.part(blocks).await?;
            aside(move || part.records()?.into_iter().map(load).collect()).await
        }
    };
    stream::iter(blocks).map(read).buffered(ahead)
}

pub(super) fn to_lent(record: &Record) -> Lent<'_> {
    Lent {
        revision: Revision::new(record.main, record.sub),
        tombstone: record.tombstone,
        key: &record.key,
        create_revision: record.create_revision,
        version: record.version,
        lease: record.lease,
        value: &record.value,
    }
}
