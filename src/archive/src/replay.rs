//! Streams the records of a base and its subsequent segments.

use crate::archive::{Archive, Event};
use crate::error::{Error, Result};
use crate::format::{Changes, Segment};
use crate::locate::{RecoveryPoint, RestoreTarget};
use crate::name::{BaseName, Name, SegmentName};
use bytes::Bytes;
use detcd_proto::mvccpb::{self, event::EventType};
use detcd_state::mvcc::{JumpFinder, Record, Revision, Value};
use detcd_storage::BackupFile;
use futures::{StreamExt, stream};
use prost::Message;
use std::cmp::Reverse;
use std::path::Path;

/// The number of files fetched concurrently, to hide store latency.
const READ_AHEAD: usize = 4;
/// Progress is reported after this many records of a base.
const PROGRESS_RECORDS: usize = 4096;

/// Receives the records and segments of a replay.
pub(crate) trait Visitor: Send {
    /// Called for each record, in revision order.
    fn record(&mut self, record: Record) -> Result<()>;

    /// Called for each segment, after its records.
    fn segment(&mut self, _segment: &Segment) {}
}

/// The history up to one revision. It can be read more than once.
pub(crate) struct Replay<'a> {
    pub(crate) archive: &'a Archive,
    pub(crate) target: &'a RestoreTarget,
    pub(crate) base: BaseName,
    pub(crate) snapshot: BackupFile,
    pub(crate) segments: &'a [SegmentName],
}

impl<'a> Replay<'a> {
    /// Downloads the best intact base for `target`.
    pub(crate) async fn open(
        archive: &'a Archive,
        target: &'a RestoreTarget,
    ) -> Result<Replay<'a>> {
        let mut bases = candidate_bases(target);
        while let Some(base) = bases.pop() {
            match Replay::from_base(archive, target, base).await {
                Err(error @ (Error::Missing(_) | Error::Corrupt(_))) if !bases.is_empty() => {
                    archive.report(Event::BaseSkipped(&error));
                }
                result => return result,
            }
        }
        Err(Error::NoBase(target.generation.id.number))
    }

    /// Downloads `base` to a scratch file, because reading a snapshot requires random access.
    pub(crate) async fn from_base(
        archive: &'a Archive,
        target: &'a RestoreTarget,
        base: BaseName,
    ) -> Result<Replay<'a>> {
        let segments = target.generation.segments_between(base.revision, target.revision)?;

        let file = archive.scratch_file().await?;
        let reads = (0..base.part_count).map(|index| archive.read(Name::Part(base.id, index)));
        let mut parts = stream::iter(reads).buffered(READ_AHEAD);
        let mut offset = 0;
        while let Some(part) = parts.next().await.transpose()? {
            file.write_at(offset, &part).await.map_err(|error| archive.scratch_error(error))?;
            offset += part.len() as u64;
            archive.progress("base snapshot bytes fetched", offset as i64, base.size_bytes);
        }

        // Skip the SHA-256 check: the archiver verified it before uploading, and each part has its
        // own checksum.
        let name = Name::Base(base).to_string();
        let snapshot = BackupFile::from_file(file, Path::new(&name), true).await?;
        Ok(Replay { archive, target, base, snapshot, segments })
    }

    /// Passes the whole history to `visitor`. `unit` describes the revisions in progress reports.
    pub(crate) async fn run(&self, unit: &'static str, visitor: &mut dyn Visitor) -> Result<()> {
        let last = self.target.revision;
        let mut finder = JumpFinder::new(self.base.compact_revision);
        let mut stream = self.snapshot.records().enumerate();
        while let Some((index, record)) = stream.next().await {
            let record = record?;
            finder.push(record.revision.main);
            if record.revision.main > last {
                break;
            }
            if index % PROGRESS_RECORDS == 0 {
                self.archive.progress(unit, record.revision.main, last);
            }
            visitor.record(record)?;
        }

        let (_, jumps) = finder.finish(self.snapshot.marker());
        if jumps.skips(last) {
            return Err(Error::Skipped(last));
        }

        let indexes = 0..self.segments.len();
        let reads = indexes.map(|index| self.archive.read_covering(self.segments[index]));
        let mut segments = stream::iter(reads).buffered(READ_AHEAD);
        let mut reached = self.base.revision;
        while let Some((name, segment)) = segments.next().await.transpose()? {
            // A segment may overlap the base or, if it was just merged, the previous segment.
            for (revision, encoded) in (name.from.revision + 1..=last).zip(&segment.revisions) {
                if revision == reached + 1 {
                    visit_revision(name, revision, encoded, visitor)?;
                    reached = revision;
                }
            }
            visitor.segment(&segment);
            self.archive.progress(unit, reached, last);
        }

        if reached < last {
            let generation = self.target.generation.id.number;
            return Err(Error::MissingSegments { generation, after: reached, until: last });
        }
        Ok(())
    }
}

/// Returns the base snapshots from which `target` can be restored, ordered from least to most
/// preferred.
///
/// Auth changes create no revision, so several bases may share a revision. Bases taken after the
/// requested point may lack a user who was deleted in between.
fn candidate_bases(target: &RestoreTarget) -> Vec<BaseName> {
    let mut bases = target.generation.bases.clone();
    if bases.first().is_some_and(|oldest| oldest.revision > target.revision) {
        // The revision falls in the gap before this generation, so it can only be restored from a
        // base snapshot in which it is not yet compacted.
        bases.retain(|base| base.compact_revision <= target.revision);
        bases.reverse();
        return bases;
    }
    bases.retain(|base| base.revision <= target.revision);

    match target.point {
        RecoveryPoint::Latest => {}
        RecoveryPoint::Revision(revision) => {
            // Among the base snapshots at exactly this revision, prefer the oldest, which was taken
            // soonest after the revision was written.
            let earlier_count = bases.partition_point(|base| base.revision < revision);
            bases[earlier_count..].sort_by_key(|base| Reverse(base.id));
        }
        RecoveryPoint::Time(time) => {
            // Always keep the oldest candidate. Even if it was taken after the requested point, it
            // still yields the correct keys.
            while bases.len() > 1 && bases.last().is_some_and(|base| base.id.time > time) {
                bases.pop();
            }
        }
    }
    bases
}

/// Decodes one revision's events and passes them to `visitor`. Fails if any belongs to another
/// revision.
fn visit_revision(
    segment: SegmentName,
    revision: i64,
    encoded: &Bytes,
    visitor: &mut dyn Visitor,
) -> Result<()> {
    let changes = Changes::decode(encoded.clone()).map_err(|_| corrupt(segment))?;
    for (sub, event) in (0..).zip(changes.events) {
        let record = to_record(event, sub);
        if record.revision.main != revision {
            return Err(corrupt(segment));
        }
        visitor.record(record)?;
    }
    Ok(())
}

fn corrupt(segment: SegmentName) -> Error {
    Error::Corrupt(Name::Segment(segment).to_string())
}

/// Converts a watch event to a store record. `sub` is its position within its revision.
pub(crate) fn to_record(event: mvccpb::Event, sub: i64) -> Record {
    let tombstone = event.r#type() == EventType::Delete;
    let kv = event.kv.unwrap_or_default();
    Record {
        revision: Revision::new(kv.mod_revision, sub),
        tombstone,
        key: kv.key,
        create_revision: kv.create_revision,
        version: kv.version,
        lease: kv.lease,
        value: Value::Resident(kv.value),
    }
}

pub(crate) fn value_of(record: &Record) -> &[u8] {
    match &record.value {
        Value::Resident(value) => value,
        Value::Cold(_) => unreachable!("backup records always include their values"),
    }
}
