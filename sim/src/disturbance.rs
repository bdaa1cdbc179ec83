//! The faults of a [`crate::Simulation`], as data: they are drawn before they begin, so that a run
//! can be repeated with some of them left out.

use crate::random::SimRng;
use std::fmt;
use std::time::Duration;

/// What happens to a node for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disturbance {
    /// Its process ends at once, as by `kill -9`, and starts again afterwards.
    Kill,
    /// Like `Kill`, and any part of the data that was not synced is lost.
    PowerCut,
    /// All its links are cut. It goes on running.
    CutOff,
    /// Its process stands still, as after SIGSTOP. Its clock goes on.
    Pause,
    /// Its clock advances by this many milliseconds in each true second. Drawn from 800 to 1,250.
    ClockRate(u64),
    /// Its wall clock is ahead by this many seconds, or behind if negative. Drawn up to an hour.
    WallJump(i64),
    /// Each sync of its disk takes 50 to 500 ms.
    SlowDisk,
    /// No sync of its disk returns.
    StalledDisk,
    /// Half of the writes and syncs of its disk fail. Only for services: a member would stop.
    FailingDisk,
}

impl Disturbance {
    fn draw(rng: &mut SimRng, is_member: bool) -> Disturbance {
        let all = [
            Disturbance::Kill,
            Disturbance::PowerCut,
            Disturbance::CutOff,
            Disturbance::Pause,
            Disturbance::ClockRate(rng.between(800, 1_250)),
            Disturbance::WallJump(rng.log_between(1, 3_600) as i64 * rng.pick(&[-1, 1])),
            Disturbance::SlowDisk,
            Disturbance::StalledDisk,
            Disturbance::FailingDisk,
        ];

        // A member never gets the last one, because it stops when its disk fails.
        let choices = if is_member { all.len() - 1 } else { all.len() };
        *rng.pick(&all[..choices])
    }

    /// The name of the most similar class of [`Fault`](crate::fault::Fault), for the timeline.
    pub(crate) fn class(self) -> &'static str {
        match self {
            Disturbance::Kill => "kill",
            Disturbance::PowerCut => "power-cut",
            Disturbance::CutOff => "isolate",
            Disturbance::Pause => "pause",
            Disturbance::ClockRate(_) => "clock-rate",
            Disturbance::WallJump(_) => "wall-jump",
            Disturbance::SlowDisk => "fsync-slow",
            Disturbance::StalledDisk => "fsync-stall",
            Disturbance::FailingDisk => "fsync-error",
        }
    }
}

/// Completes a sentence that begins with the name of the node: "m0 is paused".
impl fmt::Display for Disturbance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Disturbance::Kill => write!(f, "is killed, and down"),
            Disturbance::PowerCut => write!(f, "has no power"),
            Disturbance::CutOff => write!(f, "is cut off"),
            Disturbance::Pause => write!(f, "is paused"),
            Disturbance::ClockRate(ms) => write!(f, "counts {ms} ms in a second"),
            Disturbance::WallJump(secs) => write!(f, "has its wall clock off by {secs} s"),
            Disturbance::SlowDisk => write!(f, "has a slow disk"),
            Disturbance::StalledDisk => write!(f, "has a stalled disk"),
            Disturbance::FailingDisk => write!(f, "has a failing disk"),
        }
    }
}

/// A disturbance with its node and its time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Drawn {
    pub(crate) after: Duration,
    pub(crate) lasts: Duration,
    pub(crate) node: usize,
    pub(crate) disturbance: Disturbance,
}

/// Draws disturbances for a period of `time`, sorted by their start. At most two overlap, and never
/// on the same node. The nodes numbered below `members` are members.
pub(crate) fn draw(mut rng: SimRng, time: Duration, members: usize, nodes: usize) -> Vec<Drawn> {
    let mut all: Vec<Drawn> = Vec::new();
    let mut after = Duration::ZERO;
    loop {
        after += Duration::from_millis(rng.between(100, 4_000));
        if after >= time {
            return all;
        }

        let node = rng.index(nodes);
        let disturbance = Disturbance::draw(&mut rng, node < members);
        let mostly_short_ms = rng.log_between(100, 10_000);
        let uniform_ms = rng.between(100, 10_000);
        let lasts_ms = *rng.pick(&[mostly_short_ms, uniform_ms]);
        let lasts = Duration::from_millis(lasts_ms).min(time - after);

        let active: Vec<&Drawn> =
            all.iter().filter(|other| other.after + other.lasts >= after).collect();
        if active.len() < 2 && active.iter().all(|other| other.node != node) {
            all.push(Drawn { after, lasts, node, disturbance });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn all_kinds_are_drawn_and_end_in_time() {
        let time = Duration::from_secs(1_000);
        let all = draw(SimRng::new(1, "test"), time, 3, 5);
        let classes: BTreeSet<_> = all.iter().map(|one| one.disturbance.class()).collect();
        assert_eq!(classes.len(), 9);
        assert!(all.iter().all(|one| one.after + one.lasts <= time));
        assert!(all.iter().all(|one| one.node >= 3 || one.disturbance != Disturbance::FailingDisk));
    }
}
