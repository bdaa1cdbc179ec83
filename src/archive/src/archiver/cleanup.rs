//! Merging and retention.
//!
//! Data is deleted only after the files that make it unnecessary have been read back from the
//! store, and only if no other archiver has started by then.

use super::settings::Settings;
use crate::archive::{Archive, Event};
use crate::catalog::{Catalog, Timeline};
use crate::error::Result;
use crate::format::Segment;
use crate::name::{BaseName, Name, SegmentName};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};

/// Deletes files on behalf of one writer.
pub(crate) struct Cleanup<'a> {
    archive: &'a Archive,
    writer: i64,
    /// The segments and bases that could not be read back. They are left alone from then on.
    pub(crate) damaged: BTreeSet<Name>,
}

impl<'a> Cleanup<'a> {
    pub(crate) fn new(archive: &'a Archive, writer: i64) -> Cleanup<'a> {
        Cleanup { archive, writer, damaged: BTreeSet::new() }
    }

    /// Replaces runs of small segments by larger ones.
    pub(crate) async fn merge(&mut self, timeline: &Timeline, settings: &Settings) -> Result<()> {
        for run in merge_runs(timeline, settings) {
            if run.iter().any(|name| self.damaged.contains(&Name::Segment(*name))) {
                continue;
            }

            let mut merged = Segment::default();
            for name in run {
                merged.append(self.read_segment(*name).await?);
            }
            let name = merged.name(timeline.id, run[0].from, run[run.len() - 1].to);
            self.archive.write(Name::Segment(name), merged.encode_to_vec()).await?;
            drop(merged);

            self.read_segment(name).await?;
            self.delete(run.iter().copied().map(Name::Segment).collect()).await?;
        }
        Ok(())
    }

    /// Deletes old heads, and what interrupted merges and uploads have left.
    pub(crate) async fn sweep(&mut self, timeline: &Timeline) -> Result<()> {
        let mut unneeded = Vec::new();
        let mut heads = Vec::new();
        let mut replaced: BTreeMap<SegmentName, Vec<Name>> = BTreeMap::new();
        for name in &timeline.files {
            match name {
                Name::Head(..) => heads.push(*name),
                Name::Segment(segment) => {
                    if let Some(covering) = timeline.covering(segment)
                        && covering != *segment
                    {
                        replaced.entry(covering).or_default().push(*name);
                    }
                }
                Name::Part(id, _) => {
                    // Only a later base shows that this upload will never be completed.
                    let next = timeline.bases.iter().find(|base| base.id >= *id);
                    if next.is_some_and(|base| base.id != *id) {
                        unneeded.push(*name);
                    }
                }
                Name::Base(_) | Name::Writer(_) => {}
            }
        }

        heads.pop();
        unneeded.extend(heads);
        for (covering, inputs) in replaced {
            if !self.damaged.contains(&Name::Segment(covering)) {
                self.read_segment(covering).await?;
                unneeded.extend(inputs);
            }
        }
        self.delete(unneeded).await
    }

    /// Deletes what no restore to the uptime `cutoff_ms` or later needs.
    ///
    /// A base replaces only older files of its own lineage. So the last state of a cluster that was
    /// restored or replaced is never deleted: it may be the only copy of its data.
    pub(crate) async fn expire(&mut self, catalog: &Catalog, cutoff_ms: i64) -> Result<()> {
        let mut done_lineages = BTreeSet::new();
        for (index, timeline) in catalog.timelines.iter().enumerate().rev() {
            let base = timeline.bases.iter().rfind(|base| {
                base.id.uptime_ms <= cutoff_ms && !self.damaged.contains(&Name::Base(**base))
            });
            let Some(base) = base else { continue };
            if !done_lineages.insert(timeline.id.lineage) {
                continue;
            }

            let mut expired = Vec::new();
            for older in &catalog.timelines[..index] {
                if older.id.lineage == timeline.id.lineage {
                    expired.extend(&older.files);
                }
            }
            expired.extend(timeline.files.iter().filter(|name| precedes(name, base, timeline)));
            if expired.is_empty() {
                continue;
            }

            let checked = self.archive.check_base(base).await;
            self.record_damage(Name::Base(*base), checked)?;

            // Bases sort first, so an interruption leaves none that lacks its parts or segments.
            let count = expired.len();
            self.delete(expired).await?;
            self.archive.report(Event::Expired(count));
        }
        Ok(())
    }

    async fn read_segment(&mut self, name: SegmentName) -> Result<Segment> {
        let segment = self.archive.read_segment(name).await;
        self.record_damage(Name::Segment(name), segment)
    }

    fn record_damage<T>(&mut self, name: Name, result: Result<T>) -> Result<T> {
        if result.as_ref().is_err_and(|error| error.is_damage()) {
            self.damaged.insert(name);
        }
        result
    }

    async fn delete(&self, names: Vec<Name>) -> Result<()> {
        if !names.is_empty() {
            self.archive.check_claim(self.writer).await?;
        }
        for name in names {
            self.archive.delete(name).await?;
        }
        Ok(())
    }
}

/// Whether a file is only needed to restore a state before `base`.
fn precedes(name: &Name, base: &BaseName, timeline: &Timeline) -> bool {
    match name {
        Name::Base(BaseName { id, .. }) | Name::Part(id, _) => *id < base.id,
        Name::Segment(segment) => {
            // On an idle cluster, later segments have the base's revision too. They hold the times.
            let is_older = segment.to.revision < base.revision
                || (segment.to.revision == base.revision
                    && segment.to.uptime_ms < base.id.uptime_ms
                    && segment.latest < base.id.time);
            is_older && segment.to != timeline.end
        }
        Name::Head(..) | Name::Writer(_) => false,
    }
}

/// The runs of segments that should each become one.
///
/// A run always fills an aligned block of sequence numbers whose size is a power of two. So two
/// segments never overlap in part, even if an interrupted merge takes effect late.
fn merge_runs<'a>(timeline: &'a Timeline, settings: &Settings) -> Vec<&'a [SegmentName]> {
    let mut runs = Vec::new();
    let mut rest = &timeline.segments[..];
    while let Some(first) = rest.first() {
        // Waiting for a whole block of a level keeps data from being rewritten at each doubling.
        let start = first.from.sequence;
        let mut counts = settings.merge_counts.into_iter();
        let complete = counts.rfind(|count| start / count < timeline.end.sequence / count);
        let span_max = complete.unwrap_or(1);

        let mut length = 1;
        let mut size_bytes = 0;
        let mut position = first.from;
        for (index, segment) in rest.iter().enumerate() {
            let span = segment.to.sequence - start;
            size_bytes += segment.size_bytes as usize;
            if segment.from != position || span > span_max || size_bytes > settings.file_bytes {
                break;
            }
            if span.count_ones() == 1 && start % span == 0 {
                length = index + 1;
            }
            position = segment.to;
        }

        if length > 1 {
            runs.push(&rest[..length]);
        }
        rest = &rest[length..];
    }
    runs
}
