//! Linearizability: operations take effect once, between call and return, in revision order.
//!
//! Revisions totally order the writes and every response carries one, so there is no need to search
//! for an order. Writes are replayed against the model in revision order, reads must match the
//! model at their revision, and no operation may precede one that returned before it was called.
//!
//! A search is needed only to assign writes with unknown outcomes to the revisions that no
//! acknowledged write explains. If it exceeds its step limit, the result is inconclusive rather
//! than a pass.

mod rejections;

use crate::Nanos;
use crate::model::Model;
use crate::operations::{History, Operation, Outcome};
use crate::streams::Stream;
use crate::violation::{Guarantee, Violation};
use bytes::Bytes;
use detcd_proto::mvccpb::KeyValue;
use kv_model::calls::{Request, Response};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum total number of attempts to place writes with unknown outcomes.
const STEPS_MAX: u64 = 400_000;
/// The number of deviations from call order allowed in each pass of the search. Without this
/// iterative deepening, the search would permute the last writes first and never reach an early
/// deviation whose effect shows up late.
const EXCEPTIONS_MAX: [usize; 4] = [1, 2, 3, usize::MAX];
/// The number of observed versions kept per revision to identify the write that created it.
const OBSERVED_PER_REVISION_MAX: usize = 8;

/// The result for a history in which no violation was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The history is linearizable.
    Consistent,
    /// The search ran out of steps.
    Inconclusive,
}

/// Checks `history` for linearizability.
///
/// # Errors
/// Returns the violation if the history is not linearizable or contains an unjustified rejection.
pub fn check(history: &History) -> Result<Verdict, Violation> {
    replay(history).map(|(verdict, _)| verdict)
}

/// Checks `history` and returns the replayed model, which is accurate if the verdict is
/// `Consistent`.
///
/// # Errors
/// Same as `check`.
pub fn replay(history: &History) -> Result<(Verdict, Model), Violation> {
    run(history).map(|(verdict, replay)| (verdict, replay.model))
}

fn run(history: &History) -> Result<(Verdict, Replay<'_>), Violation> {
    let mut replay = Replay::new(&history.operations)?;
    replay.observe_streams(&history.streams);
    replay.check_rejections()?;

    let verdict = replay.run()?;
    if verdict == Verdict::Consistent {
        replay.check_real_time()?;
    }
    Ok((verdict, replay))
}

/// Resolves all unknown outcomes, for checkers whose search is less constrained than this one.
/// Writes that explain a revision are marked as completed at the very end of the history. The rest
/// are dropped, as if they never took effect.
///
/// If the result is linearizable, so is the original. Returns `None` if the search exceeded its
/// step limit.
///
/// # Errors
/// Same as `check`.
pub fn settle(history: &History) -> Result<Option<History>, Violation> {
    let (verdict, mut replay) = run(history)?;
    if verdict == Verdict::Inconclusive {
        return Ok(None);
    }

    let mut settled = history.clone();
    let end = history.operations.iter().map(|o| o.returned_at).max().unwrap_or(0);
    for (revision, i) in replay.filled.iter().rev() {
        let operation = &mut settled.operations[*i];
        replay.model.undo_to(revision - 1);
        operation.outcome = Outcome::Done(replay.model.apply(&operation.request));
        operation.returned_at = end;
    }

    settled.operations.retain(|o| !matches!(o.outcome, Outcome::Unknown(_)));
    Ok(Some(settled))
}

/// A revision that no acknowledged write explains, and the attempts to explain it.
struct Gap {
    revision: i64,
    /// The writes with unknown outcomes that could have created this revision, in call order.
    candidates: Vec<usize>,
    /// The number of candidates tried.
    tried: usize,
    /// The number of candidates that fit here but caused a violation at a later revision.
    exceptions: usize,
}

/// An operation's call or return, ordered by time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Moment {
    at: Nanos,
    place: Place,
}

/// An operation's position in the linearization. A revision's write precedes its reads.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    revision: i64,
    is_read: bool,
    /// The index of the operation in the history.
    operation: usize,
}

impl Place {
    /// Ignores the index, since reads at the same revision may take effect in any order.
    fn is_after(self, other: Place) -> bool {
        (self.revision, self.is_read) > (other.revision, other.is_read)
    }
}

/// Replays a history against the model. Operations are identified by their index in the history.
///
/// Invariant: `filled` holds one operation for each gap below the revision of the model.
struct Replay<'a> {
    operations: &'a [Operation],
    model: Model,
    /// The acknowledged write of each revision.
    writes: BTreeMap<i64, usize>,
    /// The acknowledged operations that saw the state of each revision without writing.
    reads: BTreeMap<i64, Vec<usize>>,
    /// Writes with an unknown outcome, in call order.
    unknown: Vec<usize>,
    /// The key versions seen in responses, keyed by the revision that created them.
    observed: BTreeMap<i64, Vec<KeyValue>>,
    /// The deletions seen by watchers.
    deleted: BTreeMap<i64, Vec<&'a Bytes>>,
    /// Which write of unknown outcome explains which revision.
    filled: BTreeMap<i64, usize>,
    /// The earliest return of an operation at or after each revision.
    deadlines: BTreeMap<i64, Nanos>,
    /// The highest revision that any client saw.
    highest: i64,
    /// The attempts so far to place a write of unknown outcome.
    steps: u64,
    /// The `EXCEPTIONS_MAX` limit for the current pass.
    exceptions_max: usize,
    /// Whether a candidate was skipped because of `exceptions_max`.
    is_truncated: bool,
}

impl<'a> Replay<'a> {
    fn new(operations: &'a [Operation]) -> Result<Replay<'a>, Violation> {
        let mut replay = Replay {
            operations,
            model: Model::default(),
            writes: BTreeMap::new(),
            reads: BTreeMap::new(),
            unknown: Vec::new(),
            observed: BTreeMap::new(),
            deleted: BTreeMap::new(),
            filled: BTreeMap::new(),
            deadlines: BTreeMap::new(),
            highest: 1,
            steps: 0,
            exceptions_max: 0,
            is_truncated: false,
        };

        for (i, operation) in operations.iter().enumerate() {
            match &operation.outcome {
                Outcome::Done(reply) => replay.add_acknowledged(i, reply)?,
                Outcome::Unknown(_) if operation.may_write() => replay.unknown.push(i),
                Outcome::Unknown(_) | Outcome::Rejected(_) | Outcome::Failed(_) => {}
            }
        }

        replay.unknown.sort_by_key(|i| (operations[*i].called_at, *i));
        replay.set_deadlines();
        Ok(replay)
    }

    /// Records an acknowledged operation under its revision, as a write or as a read.
    fn add_acknowledged(&mut self, i: usize, reply: &Response) -> Result<(), Violation> {
        let revision = reply.revision();
        if revision < 1 {
            return Err(self.violation(i, "a response has no revision"));
        }
        self.highest = self.highest.max(revision);
        self.observe_versions(i, reply)?;

        if !reply.wrote() {
            return self.add_read(i, revision);
        }
        if let Some(other) = self.writes.insert(revision, i) {
            let other = describe(other, &self.operations[other]);
            let text =
                format!("two acknowledged writes have revision {revision}; the other is {other}");
            return Err(self.violation(i, &text));
        }
        Ok(())
    }

    /// Records the versions that a response shows. None may be newer than its header.
    fn observe_versions(&mut self, i: usize, reply: &Response) -> Result<(), Violation> {
        for kv in reply.key_values() {
            let revision = kv.mod_revision;
            if revision > reply.revision() {
                let text =
                    format!("shows revision {revision} under a header of {}", reply.revision());
                return Err(self.violation(i, &text));
            }

            let seen = self.observed.entry(revision).or_default();
            if seen.len() < OBSERVED_PER_REVISION_MAX {
                seen.push(kv);
            }
        }
        Ok(())
    }

    /// Records a historical read under the revision that it read, so that it is checked as soon as
    /// the replay gets there. Such reads help disambiguate writes with unknown outcomes.
    fn add_read(&mut self, i: usize, header_revision: i64) -> Result<(), Violation> {
        let seen = match &self.operations[i].request {
            Request::Range(range) if range.revision > header_revision => {
                return Err(self.violation(i, "a future revision was answered"));
            }
            Request::Range(range) if range.revision > 0 => range.revision,
            _ => header_revision,
        };
        self.reads.entry(seen).or_default().push(i);
        Ok(())
    }

    /// Like reads, watch events help identify writes with unknown outcomes. The events themselves
    /// are validated by the watch checker.
    fn observe_streams(&mut self, streams: &'a [Stream]) {
        let deliveries = streams.iter().flat_map(|s| &s.deliveries);

        // The last writes may have been seen only by watchers. Each of these must be a write of
        // unknown outcome.
        let revision_max = self.highest + self.unknown.len() as i64;
        for event in deliveries.flat_map(|d| &d.events) {
            if event.revision <= revision_max {
                self.highest = self.highest.max(event.revision);
            }
            if self.writes.contains_key(&event.revision) {
                continue;
            }
            match &event.kv {
                Some(kv) => self.observed.entry(event.revision).or_default().push(kv.clone()),
                None => self.deleted.entry(event.revision).or_default().push(&event.key),
            }
        }

        self.set_deadlines();
    }

    fn set_deadlines(&mut self) {
        let mut earliest = Nanos::MAX;
        for revision in (1..=self.highest).rev() {
            let write = self.writes.get(&revision).into_iter();
            let reads = self.reads.get(&revision).into_iter().flatten();
            for i in write.chain(reads) {
                earliest = earliest.min(self.operations[*i].returned_at);
            }
            self.deadlines.insert(revision, earliest);
        }
    }

    /// Replays every revision, allowing more deviations from call order on each pass.
    fn run(&mut self) -> Result<Verdict, Violation> {
        let mut verdict = Ok(Verdict::Inconclusive);
        for exceptions_max in EXCEPTIONS_MAX {
            self.exceptions_max = exceptions_max;
            self.is_truncated = false;
            self.forget_from(2);

            verdict = self.replay_all();
            if verdict.is_ok() || !self.is_truncated {
                break;
            }
        }
        verdict
    }

    /// Replays every revision, backtracking to an earlier gap when no candidate fits.
    fn replay_all(&mut self) -> Result<Verdict, Violation> {
        let mut gaps: Vec<Gap> = Vec::new();
        let mut furthest_failure: Option<(i64, Violation)> = None;
        self.check_reads(1)?;

        while self.model.revision() < self.highest {
            let next = self.model.revision() + 1;
            let step = match self.writes.get(&next) {
                Some(i) => self.replay_write(next, *i),
                None => {
                    let candidates = self.candidates(next);
                    gaps.push(Gap { revision: next, candidates, tried: 0, exceptions: 0 });
                    self.fill(&mut gaps)
                }
            };
            let Err(violation) = step else { continue };

            // If no ordering is valid, report the violation from the attempt that reached the
            // highest revision.
            if furthest_failure.as_ref().is_none_or(|(revision, _)| *revision < next) {
                furthest_failure = Some((next, violation));
            }

            // Backtrack to the last gap with an untried candidate.
            loop {
                if self.steps > STEPS_MAX {
                    return Ok(Verdict::Inconclusive);
                }
                if gaps.is_empty() {
                    let (_, violation) = furthest_failure.expect("a step failed");
                    return Err(violation);
                }
                if self.fill(&mut gaps).is_ok() {
                    break;
                }
            }
        }
        Ok(Verdict::Consistent)
    }

    /// Tries the next candidates of the last gap; drops the gap when none fits.
    fn fill(&mut self, gaps: &mut Vec<Gap>) -> Result<(), Violation> {
        let earlier_exceptions: usize = gaps.iter().rev().skip(1).map(|gap| gap.exceptions).sum();
        let gap = gaps.last_mut().expect("called with a gap");
        let revision = gap.revision;

        // If the gap is filled already, that candidate has led to a violation.
        if self.filled.contains_key(&revision) {
            gap.exceptions += 1;
        }
        self.forget_from(revision);

        let mut reason = format!("no write with an unknown outcome explains revision {revision}");
        while gap.tried < gap.candidates.len() {
            if earlier_exceptions + gap.exceptions > self.exceptions_max {
                self.is_truncated = true;
                break;
            }

            let i = gap.candidates[gap.tried];
            gap.tried += 1;
            self.steps += 1;
            self.model.apply(&self.operations[i].request);
            if self.model.revision() == revision {
                let fits = self.shows_observed(revision).and_then(|()| self.check_reads(revision));
                match fits {
                    Ok(()) => {
                        self.filled.insert(revision, i);
                        return Ok(());
                    }
                    Err(violation) => reason = violation.text,
                }
                self.model.undo_to(revision - 1);
            }
        }

        gaps.pop();
        let at = self.deadlines.get(&revision).copied().filter(|at| *at != Nanos::MAX);
        Err(Violation::new(Guarantee::Linearizability, at, reason))
    }

    fn forget_from(&mut self, revision: i64) {
        self.model.undo_to((revision - 1).min(self.model.revision()));
        self.filled.split_off(&revision);
    }

    /// Returns the writes with unknown outcomes that could have created `revision`.
    ///
    /// Only the first of several identical writes is needed. The others remain eligible for later
    /// revisions because revision deadlines never decrease.
    fn candidates(&self, revision: i64) -> Vec<usize> {
        let used: BTreeSet<usize> = self.filled.values().copied().collect();
        let deadline = self.deadlines.get(&revision).copied().unwrap_or(Nanos::MAX);

        let mut candidates: Vec<usize> = Vec::new();
        for i in &self.unknown {
            let operation = &self.operations[*i];
            if operation.called_at > deadline || used.contains(i) {
                continue;
            }

            // Put values are unique, so such writes are never equal and need not be compared.
            let is_duplicate = !matches!(operation.request, Request::Put(_))
                && candidates.iter().any(|j| self.operations[*j].request == operation.request);
            if !is_duplicate {
                candidates.push(*i);
            }
        }
        candidates
    }

    /// Whether the model holds every version of `revision` that some response showed.
    fn shows_observed(&self, revision: i64) -> Result<(), Violation> {
        for kv in self.observed.get(&revision).into_iter().flatten() {
            let made = self.model.get(&kv.key, revision);
            let same = made.is_some_and(|m| {
                m.mod_revision == revision
                    && m.create_revision == kv.create_revision
                    && m.version == kv.version
                    // A keys-only read returns no value.
                    && (m.value == kv.value || kv.value.is_empty())
            });
            if !same {
                let text = format!("a response showed {kv:?}, which no write explains");
                return Err(Violation::new(Guarantee::Linearizability, None, text));
            }
        }

        for key in self.deleted.get(&revision).into_iter().flatten() {
            if !self.model.deletes(key, revision) {
                let text =
                    format!("a watcher saw {key:?} deleted at {revision}, which no write explains");
                return Err(Violation::new(Guarantee::Linearizability, None, text));
            }
        }
        Ok(())
    }

    fn replay_write(&mut self, revision: i64, i: usize) -> Result<(), Violation> {
        let expected = self.model.apply(&self.operations[i].request);
        self.expect(i, &expected)?;
        if expected.revision() != revision {
            return Err(self.violation(i, "the model writes nothing here"));
        }

        self.shows_observed(revision)?;
        self.check_reads(revision)
    }

    /// Everything that was read at `revision` must match the model there.
    fn check_reads(&mut self, revision: i64) -> Result<(), Violation> {
        let Some(reads) = self.reads.get(&revision) else { return Ok(()) };
        for i in reads.clone() {
            let expected = self.model.apply(&self.operations[i].request);
            if self.model.revision() != revision {
                self.model.undo_to(revision);
                return Err(self.violation(i, "the model would have written here"));
            }
            self.expect(i, &expected)?;
        }
        Ok(())
    }

    /// Ignores headers, because a historical read is replayed at the revision that it read.
    fn expect(&self, i: usize, expected: &Response) -> Result<(), Violation> {
        let Outcome::Done(reply) = &self.operations[i].outcome else {
            unreachable!("only acknowledged operations are compared");
        };
        if without_headers(reply) == without_headers(expected) {
            return Ok(());
        }
        Err(self.violation(i, &format!("the model answers {expected:?}")))
    }

    /// No operation may take effect before one that had returned before it was called.
    fn check_real_time(&self) -> Result<(), Violation> {
        let mut calls = Vec::new();
        let mut returns = Vec::new();
        for (i, operation) in self.operations.iter().enumerate() {
            let Outcome::Done(reply) = &operation.outcome else { continue };
            let place = Place { revision: reply.revision(), is_read: !reply.wrote(), operation: i };
            returns.push(Moment { at: operation.returned_at, place });

            // A serializable read may see an older state, but none from the future.
            if !matches!(&operation.request, Request::Range(range) if range.serializable) {
                calls.push(Moment { at: operation.called_at, place });
            }
        }

        // A write of unknown outcome has a call, but no return.
        for (&revision, &i) in &self.filled {
            let place = Place { revision, is_read: false, operation: i };
            calls.push(Moment { at: self.operations[i].called_at, place });
        }
        calls.sort_unstable();
        returns.sort_unstable();

        let mut returns = returns.iter().peekable();
        let mut highest_returned: Option<Place> = None;
        for call in calls {
            while let Some(earlier) = returns.next_if(|earlier| earlier.at < call.at) {
                highest_returned = highest_returned.max(Some(earlier.place));
            }

            if let Some(other) = highest_returned
                && other.is_after(call.place)
            {
                let text = format!(
                    "takes effect at revision {}, but an operation that had returned saw or made \
                     revision {}: {}",
                    call.place.revision,
                    other.revision,
                    describe(other.operation, &self.operations[other.operation])
                );
                return Err(self.violation(call.place.operation, &text));
            }
        }
        Ok(())
    }

    fn violation(&self, i: usize, text: &str) -> Violation {
        let operation = &self.operations[i];
        let text = format!("{}: {text}", describe(i, operation));
        Violation::new(Guarantee::Linearizability, Some(operation.returned_at), text)
    }
}

fn without_headers(response: &Response) -> Response {
    let mut response = response.clone();
    response.edit_headers(|header| *header = None);
    response
}

fn describe(i: usize, operation: &Operation) -> String {
    format!(
        "operation {i} of client {} at member {} ({:?} to {:?}) {:?} -> {:?}",
        operation.client,
        operation.member,
        Duration::from_nanos(operation.called_at),
        Duration::from_nanos(operation.returned_at),
        operation.request,
        operation.outcome
    )
}

#[cfg(test)]
mod tests;
