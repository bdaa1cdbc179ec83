//! Names the faults of a cluster from what its members have observed. It does no I/O.
//!
//! `doctor`, `top`, the hints, the timeline and the replay all take their causes from [`diagnose`].
//! `evidence` turns the lines of the recordings into periods, and `process`, `disk`, `network` and
//! `progress` hold the rules. `cargo sim diagnosis` scores them against known faults.

mod cause;
mod disk;
mod evidence;
mod network;
mod periods;
mod process;
mod progress;
mod roster;
#[cfg(test)]
mod tests;

pub use cause::{Cause, Kind};
pub use roster::Roster;

use crate::recording::{Observations, WallMicros};
use crate::timeline::length;
use evidence::{Evidence, LINE_GAP_US};
use periods::SECOND;

/// A shorter stall only delays writes, so its member still counts for the quorum.
const DISABLING_STALL_US: u64 = 3 * SECOND;

/// The faults of a cluster in a window of time, whether or not they have caused an outage.
#[derive(Clone, Debug, Default)]
pub struct Diagnosis {
    /// The members.
    pub roster: Roster,
    /// The faults, sorted by their start.
    pub causes: Vec<Cause>,
    /// The time of the first line of the recordings.
    pub start: WallMicros,
    /// The time of their last line.
    pub end: WallMicros,
    /// The members that still sync their logs. If one has a stall, it is of another file or disk.
    pub syncing: Vec<usize>,
}

/// Finds the faults. The recordings of some members are enough, but leave more causes uncertain.
pub fn diagnose(observations: &Observations) -> Diagnosis {
    let roster = Roster::of(observations);
    let evidence = Evidence::of(observations, &roster);

    let mut causes = Vec::new();
    for member in 0..roster.names.len() {
        causes.extend(process::causes(&evidence, member));
        causes.extend(disk::causes(&evidence, member));
    }
    causes.extend(network::causes(&evidence, &causes));

    let explained = causes.clone();
    for member in 0..roster.names.len() {
        causes.extend(progress::causes(&evidence, member, &explained));
    }

    let start = observations.start();
    for cause in &mut causes {
        cause.from = cause.from.max(start).min(cause.to);
    }
    causes.sort_by_key(|cause| (cause.from, cause.members[0], cause.kind));

    let since = evidence.end.saturating_sub(DISABLING_STALL_US);
    let syncing = disk::members_that_synced(&evidence, since);
    Diagnosis { causes, start, end: evidence.end, syncing, roster }
}

impl Diagnosis {
    /// The number of members, including learners, when the recordings end.
    pub fn cluster_size(&self, observations: &Observations) -> usize {
        let listed = observations.members();
        if !listed.is_empty() {
            return listed.len();
        }

        // Recordings of detcd 0.4 do not list the members, and may not mention all.
        let configured = observations.recordings.iter().map(|one| one.writer.members);
        configured.fold(self.roster.names.len(), usize::max)
    }

    /// The voters at a time, as ascending positions in `Roster::names`.
    pub fn voters_at(&self, observations: &Observations, at: WallMicros) -> Vec<usize> {
        let listed = observations.members_at(at);
        if listed.is_empty() {
            return self.roster.voters.clone();
        }

        let entries = listed.iter().filter(|entry| !entry.is_learner);
        let mut voters: Vec<_> =
            entries.filter_map(|entry| self.roster.position(&entry.id)).collect();
        voters.sort_unstable();
        voters
    }

    /// Whether a fault lasts until the recordings end.
    pub fn is_open(&self, cause: &Cause) -> bool {
        cause.to >= self.end
    }

    /// The faults that last until the recordings end.
    pub fn open(&self) -> impl Iterator<Item = &Cause> {
        self.causes.iter().filter(|cause| self.is_open(cause))
    }

    /// The title of a cause with its duration, such as `m1 is down for 6.20 s so far`.
    pub fn describe(&self, cause: &Cause) -> String {
        let title = cause.title(&self.roster);
        if matches!(cause.kind, Kind::ClockJump { .. }) {
            return title;
        }

        let at_least = if cause.from <= self.start + LINE_GAP_US { "at least " } else { "" };
        let so_far = if self.is_open(cause) { " so far" } else { "" };
        format!("{title} for {at_least}{}{so_far}", length(cause.to - cause.from))
    }

    /// Whether an open fault keeps this member from acknowledging writes.
    pub fn is_disabled(&self, member: usize) -> bool {
        self.open().filter(|cause| cause.members == [member]).any(|cause| match cause.kind {
            Kind::DiskStalled => {
                cause.to - cause.from >= DISABLING_STALL_US && !self.syncing.contains(&member)
            }
            kind => kind.is_absence() || kind == Kind::DiskFull,
        })
    }

    /// The most voters that any leader could write to, given the open faults. It includes itself.
    pub fn working_voters(&self) -> usize {
        let partitions = self.open().filter(|cause| cause.kind == Kind::Partition);
        let cuts: Vec<_> = partitions.flat_map(|cause| cause.links.clone()).collect();
        let mut voters = self.roster.voters.clone();
        voters.retain(|voter| !self.is_disabled(*voter));

        let reached = voters.iter().map(|leader| {
            let cut_off = cause::neighbours(&cuts, *leader);
            voters.iter().filter(|voter| !cut_off.contains(voter)).count()
        });
        reached.max().unwrap_or(0)
    }

    /// Whether the open faults leave no quorum among the members that can be observed.
    pub fn stops_writes(&self) -> bool {
        self.open().next().is_some() && self.working_voters() <= self.roster.voters.len() / 2
    }
}
