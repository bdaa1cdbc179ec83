//! Leaves out some of a scenario's random faults, to find those that a failure needs.

use crate::shrink::drop_chunks;
use detcd_env::locks::Mutex;
use sim_check::guarantee::Violation;
use sim_machine::time::Nanos;
use std::time::{Duration, Instant};

/// The random faults of one run, numbered from 0 in the order in which they are generated.
#[derive(Default)]
pub struct FaultSelection {
    /// The faults to inject; `None` for all.
    kept: Option<Vec<usize>>,
    /// When each fault is due.
    offered: Mutex<Vec<Nanos>>,
}

impl FaultSelection {
    pub(super) fn new(kept: Option<&[usize]>) -> FaultSelection {
        FaultSelection { kept: kept.map(<[usize]>::to_vec), offered: Mutex::default() }
    }

    /// Numbers the next fault, which is due at `at`. Returns whether to inject it.
    pub fn offer(&self, at: Nanos) -> bool {
        let mut offered = self.offered.lock();
        offered.push(at);
        self.kept.as_ref().is_none_or(|kept| kept.contains(&(offered.len() - 1)))
    }

    /// The numbers of the faults that were due before `violation`.
    pub(super) fn before(&self, violation: &Violation) -> Vec<usize> {
        let offered = self.offered.lock();
        let is_early = |number: &usize| violation.at.is_none_or(|at| offered[*number] <= at);
        (0..offered.len()).filter(is_early).collect()
    }
}

/// The result of [`shrink`].
pub(super) struct Shrunk {
    /// `None` if no smaller selection has failed in the same way.
    pub(super) kept: Option<Vec<usize>>,
    pub(super) timed_out: bool,
}

/// Drops as many of `faults` as it can within `limit`, while `run` still fails like `violation`.
pub(super) fn shrink(
    faults: Vec<usize>,
    violation: &Violation,
    limit: Duration,
    run: impl Fn(&[usize]) -> Option<Violation>,
) -> Shrunk {
    let until = Instant::now() + limit;
    let mut shrunk = Shrunk { kept: None, timed_out: false };
    drop_chunks(faults, |rest| {
        shrunk.timed_out = Instant::now() >= until;
        let fails = !shrunk.timed_out && run(rest).is_some_and(|it| is_same_bug(&it, violation));
        if fails {
            shrunk.kept = Some(rest.to_vec());
        }
        fails
    });
    shrunk
}

/// All assertions of a test break one guarantee, so their source locations have to match too.
fn is_same_bug(one: &Violation, other: &Violation) -> bool {
    one.guarantee == other.guarantee && locations(one).eq(locations(other))
}

fn locations(violation: &Violation) -> impl Iterator<Item = &str> {
    // The indented lines quote the errors of the instances.
    let lines = violation.text.lines().filter(|line| !line.contains("'s last error (of "));
    lines.flat_map(str::split_whitespace).filter(|word| word.contains(".rs:"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use sim_check::guarantee::Guarantee;

    #[test]
    fn shrinking_does_not_slip_to_another_assertion() {
        let fail = |text: &str| Violation::new(Guarantee::Assertion, None, text);
        let run = |kept: &[usize]| match (kept.contains(&2), kept.contains(&6)) {
            (true, true) => Some(fail(&format!("{} faults (a.rs:1)", kept.len()))),
            _ => Some(fail("timed out (a.rs:9)")),
        };

        let shrunk = shrink((0..9).collect(), &fail("(a.rs:1)"), Duration::from_secs(600), run);

        assert_eq!((shrunk.kept, shrunk.timed_out), (Some(vec![2, 6]), false));
    }
}
