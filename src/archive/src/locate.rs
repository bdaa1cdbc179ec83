//! Finds the timeline and the revision that an operator means.

use crate::archive::{Archive, Event};
use crate::catalog::Timeline;
use crate::error::{Error, Result};
use crate::format::Mark;
use crate::name::TimelineId;
use crate::timestamp::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// A mark stands for the times up to this long after it. Marks are normally a second apart.
pub(crate) const MARK_AGE_MS_MAX: i64 = 3000;

/// A moment in the history of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Point {
    /// The end of the newest timeline.
    Latest,
    /// Just after this revision.
    Revision(i64),
    /// The last revision that the archiver saw by this time. It includes no later write, and may
    /// lack those of the second before (at most of the three seconds before).
    Time(Timestamp),
}

/// A revision in an archive.
#[derive(Clone, Debug)]
pub struct Located {
    /// The timeline that has it.
    pub timeline: Timeline,
    /// The revision.
    pub revision: i64,
    /// What was asked for. It chooses among bases with different users.
    pub point: Point,
}

impl Archive {
    /// Finds `point` in the timeline with the number `timeline`, or in any.
    ///
    /// # Errors
    /// When the point is not in the archive, or has more than one meaning. A nearby point is never
    /// taken instead.
    pub async fn locate(&self, point: Point, timeline: Option<i64>) -> Result<Located> {
        let mut timelines = self.catalog().await?.timelines;
        let gaps = restorable_gaps(&timelines);
        if let Some(number) = timeline {
            timelines.retain(|timeline| timeline.id.number == number);
        }
        let newest = timelines.last().ok_or(timeline.map_or(Error::Empty, Error::NoTimeline))?;

        match point {
            Point::Latest => self.locate_latest(&timelines, newest),
            Point::Revision(revision) => locate_revision(timelines, &gaps, revision),
            Point::Time(time) => self.locate_time(timelines, time).await,
        }
    }

    fn locate_latest(&self, timelines: &[Timeline], newest: &Timeline) -> Result<Located> {
        // If revisions went back, the cluster may have lost the very data that is wanted.
        let revision = newest.last_revision();
        let further = timelines.iter().filter(|timeline| timeline.last_revision() > revision);
        check_unambiguous(further.chain([newest]))?;

        if timelines.len() > 1 {
            self.report(Event::NewestTimelineChosen(newest.id.number));
        }
        Ok(Located { timeline: newest.clone(), revision, point: Point::Latest })
    }

    async fn locate_time(&self, timelines: Vec<Timeline>, time: Timestamp) -> Result<Located> {
        let mut failure = Error::TimeOutside { time, available: describe(&timelines) };

        // The clock may have been set back, so all places with this time are collected.
        let mut found = BTreeSet::new();
        for (index, timeline) in timelines.iter().enumerate() {
            for (before, after) in self.marks_around(timeline, time).await? {
                if before.revision != after.revision && time.0 - before.time_ms > MARK_AGE_MS_MAX {
                    failure = Error::TimeUnknown {
                        before: (before.time(), before.revision),
                        after: (after.time(), after.revision),
                    };
                } else if let Some(revision) = restorable_revision(timeline, before, time) {
                    found.insert((index, revision));
                }
            }
        }

        if found.len() > 1 {
            return Err(Error::AmbiguousTime(
                found.iter().map(|(_, revision)| *revision).collect(),
            ));
        }
        let (index, revision) = found.pop_first().ok_or(failure)?;
        Ok(Located { timeline: timelines[index].clone(), revision, point: Point::Time(time) })
    }

    /// Each pair of consecutive marks that encloses `time`.
    async fn marks_around(
        &self,
        timeline: &Timeline,
        time: Timestamp,
    ) -> Result<Vec<(Mark, Mark)>> {
        let mut pairs = Vec::new();
        for name in &timeline.segments {
            if !(name.earliest..=name.latest).contains(&time) {
                continue;
            }

            let (_, segment) = self.read_covering(*name).await?;
            for (index, mark) in segment.marks.iter().enumerate() {
                let next = segment.marks.get(index + 1).unwrap_or(mark);
                if mark.time() == time || (mark.time()..next.time()).contains(&time) {
                    pairs.push((*mark, *next));
                }
            }
        }
        Ok(pairs)
    }
}

/// The revision of the last mark before `time`, or of the oldest base if that was taken in between.
fn restorable_revision(timeline: &Timeline, mark: Mark, time: Timestamp) -> Option<i64> {
    let oldest = timeline.bases.first()?;
    if oldest.revision <= mark.revision {
        Some(mark.revision)
    } else if (mark.time()..=time).contains(&oldest.id.time) {
        Some(oldest.revision)
    } else {
        None
    }
}

/// [`Timeline::restorable_gap`] for each timeline. One without a base is part of a gap.
fn restorable_gaps(timelines: &[Timeline]) -> BTreeMap<TimelineId, Range<i64>> {
    let usable: Vec<&Timeline> =
        timelines.iter().filter(|timeline| !timeline.bases.is_empty()).collect();
    usable.windows(2).map(|pair| (pair[1].id, pair[1].restorable_gap(pair[0]))).collect()
}

fn locate_revision(
    mut timelines: Vec<Timeline>,
    gaps: &BTreeMap<TimelineId, Range<i64>>,
    revision: i64,
) -> Result<Located> {
    let outside = Error::RevisionOutside { revision, available: describe(&timelines) };

    // A timeline counts even if it has lost files: another history must not silently stand in.
    timelines.retain(|timeline| {
        let has_base = timeline.bases.iter().any(|base| base.revision <= revision);
        let is_in_gap = gaps.get(&timeline.id).is_some_and(|gap| gap.contains(&revision));
        is_in_gap || (has_base && revision <= timeline.last_revision())
    });
    check_unambiguous(timelines.iter())?;

    let timeline = timelines.pop().ok_or(outside)?;
    Ok(Located { timeline, revision, point: Point::Revision(revision) })
}

/// Fails if the operator has to choose. During a takeover, both archivers may begin a timeline with
/// the same number. `--timeline` can't tell those apart, so they count as one.
fn check_unambiguous<'a>(candidates: impl Iterator<Item = &'a Timeline>) -> Result<()> {
    let numbers: BTreeSet<i64> = candidates.map(|timeline| timeline.id.number).collect();
    if numbers.len() > 1 {
        return Err(Error::AmbiguousTimeline(numbers.into_iter().collect()));
    }
    Ok(())
}

/// Lists what can be restored, for an error message.
fn describe(timelines: &[Timeline]) -> String {
    let mut ranges = Vec::new();
    for timeline in timelines {
        for range in timeline.restorable() {
            let (from, to) = timeline.times(&range).into_inner();
            ranges.push(format!("revisions {} to {} ({from} to {to})", range.start(), range.end()));
        }
    }
    if ranges.is_empty() { "nothing".to_string() } else { ranges.join(", and ") }
}
