//! Resolves a point in time to a generation and revision.

use crate::archive::{Archive, Event};
use crate::catalog::Generation;
use crate::error::{Error, Result};
use crate::format::TimeMark;
use crate::name::GenerationId;
use crate::timestamp::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The maximum age of a timestamped revision (`TimeMark`) that may be used to resolve a point in
/// time. They are normally recorded once per second.
pub(crate) const MARK_AGE_MS_MAX: i64 = 3000;

/// A point in a cluster's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryPoint {
    /// The end of the newest generation.
    Latest,
    /// Just after this revision.
    Revision(i64),
    /// The last revision that the archiver had seen by this time. It includes no later write, but
    /// may miss writes from the preceding second (at most three seconds).
    Time(Timestamp),
}

/// A revision in an archive.
#[derive(Clone, Debug)]
pub struct RestoreTarget {
    /// The generation that contains the revision.
    pub generation: Generation,
    /// The revision.
    pub revision: i64,
    /// The requested point, used to choose among bases with different users.
    pub point: RecoveryPoint,
}

impl Archive {
    /// Finds `point` in the given generation, or in any generation if `None`.
    ///
    /// # Errors
    ///
    /// Fails if the point is not in the archive or is ambiguous. A nearby point is never
    /// substituted.
    pub async fn locate(
        &self,
        point: RecoveryPoint,
        generation: Option<i64>,
    ) -> Result<RestoreTarget> {
        let mut generations = self.catalog().await?.generations;
        let gaps = restorable_gaps(&generations);
        if let Some(number) = generation {
            generations.retain(|generation| generation.id.number == number);
        }
        let newest =
            generations.last().ok_or(generation.map_or(Error::Empty, Error::NoGeneration))?;

        match point {
            RecoveryPoint::Latest => self.locate_latest(&generations, newest),
            RecoveryPoint::Revision(revision) => locate_revision(generations, &gaps, revision),
            RecoveryPoint::Time(time) => self.locate_time(generations, time).await,
        }
    }

    fn locate_latest(
        &self,
        generations: &[Generation],
        newest: &Generation,
    ) -> Result<RestoreTarget> {
        // If the revision went backward, the cluster may have lost the data that the operator
        // wants.
        let revision = newest.last_revision();
        let reaching_further =
            generations.iter().filter(|generation| generation.last_revision() > revision);
        check_unambiguous(reaching_further.chain([newest]))?;

        if generations.len() > 1 {
            self.report(Event::NewestGenerationChosen(newest.id.number));
        }
        Ok(RestoreTarget { generation: newest.clone(), revision, point: RecoveryPoint::Latest })
    }

    /// Resolves `time` to the revision of the last mark at or before it. Fails if no generation
    /// covers that time, or if it maps to several revisions.
    async fn locate_time(
        &self,
        generations: Vec<Generation>,
        time: Timestamp,
    ) -> Result<RestoreTarget> {
        let mut failure = Error::TimeOutside { time, available: describe(&generations) };

        // The clock may have been set back, so collect every match for this time.
        let mut found = BTreeSet::new();
        for (index, generation) in generations.iter().enumerate() {
            for (before, after) in self.marks_around(generation, time).await? {
                // An old mark is usable only if the revision stayed the same until the next one.
                if before.revision != after.revision && time.0 - before.time_ms > MARK_AGE_MS_MAX {
                    failure = Error::TimeUnknown {
                        before: (before.time(), before.revision),
                        after: (after.time(), after.revision),
                    };
                } else if let Some(revision) = restorable_revision(generation, before, time) {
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
        Ok(RestoreTarget {
            generation: generations[index].clone(),
            revision,
            point: RecoveryPoint::Time(time),
        })
    }

    /// Each pair of consecutive marks that encloses `time`.
    async fn marks_around(
        &self,
        generation: &Generation,
        time: Timestamp,
    ) -> Result<Vec<(TimeMark, TimeMark)>> {
        let mut pairs = Vec::new();
        for name in &generation.segments {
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

/// Returns the last revision recorded before `time`. If the oldest base snapshot was taken between
/// that record and `time`, returns the snapshot's revision instead.
fn restorable_revision(generation: &Generation, mark: TimeMark, time: Timestamp) -> Option<i64> {
    let oldest = generation.bases.first()?;
    if oldest.revision <= mark.revision {
        Some(mark.revision)
    } else if (mark.time()..=time).contains(&oldest.id.time) {
        Some(oldest.revision)
    } else {
        None
    }
}

/// Returns [`Generation::restorable_gap`] for each generation. A generation without a base snapshot
/// counts as part of a gap.
fn restorable_gaps(generations: &[Generation]) -> BTreeMap<GenerationId, Range<i64>> {
    let usable: Vec<&Generation> =
        generations.iter().filter(|generation| !generation.bases.is_empty()).collect();
    usable.windows(2).map(|pair| (pair[1].id, pair[1].restorable_gap(pair[0]))).collect()
}

/// Finds the one generation that can restore `revision`, either from a base and its segments or
/// from the history inside a later base (`gaps`).
fn locate_revision(
    mut generations: Vec<Generation>,
    gaps: &BTreeMap<GenerationId, Range<i64>>,
    revision: i64,
) -> Result<RestoreTarget> {
    let outside = Error::RevisionOutside { revision, available: describe(&generations) };

    // Include generations that have lost files, so that another history is never silently
    // substituted.
    generations.retain(|generation| {
        let has_base = generation.bases.iter().any(|base| base.revision <= revision);
        let is_in_gap = gaps.get(&generation.id).is_some_and(|gap| gap.contains(&revision));
        is_in_gap || (has_base && revision <= generation.last_revision())
    });
    check_unambiguous(generations.iter())?;

    let generation = generations.pop().ok_or(outside)?;
    Ok(RestoreTarget { generation, revision, point: RecoveryPoint::Revision(revision) })
}

/// Fails if several generations match, so that the operator has to choose one. During a takeover,
/// both archivers may start a generation with the same number. `--generation` cannot distinguish
/// those, so they count as one.
fn check_unambiguous<'a>(candidates: impl Iterator<Item = &'a Generation>) -> Result<()> {
    let numbers: BTreeSet<i64> = candidates.map(|generation| generation.id.number).collect();
    if numbers.len() > 1 {
        return Err(Error::AmbiguousGeneration(numbers.into_iter().collect()));
    }
    Ok(())
}

/// Lists what can be restored, for an error message.
fn describe(generations: &[Generation]) -> String {
    let mut ranges = Vec::new();
    for generation in generations {
        for range in generation.restorable() {
            let (from, to) = generation.times(&range).into_inner();
            ranges.push(format!("revisions {} to {} ({from} to {to})", range.start(), range.end()));
        }
    }
    if ranges.is_empty() { "nothing".to_string() } else { ranges.join(", and ") }
}
