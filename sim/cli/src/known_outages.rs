//! Checks that the incidents `known-*` still end as `docs/reference/known-outages.md` says, and
//! `stalls-*` as `docs/reference/availability.md` does.

use crate::incident::Incident;
use crate::run;
use crate::what_if::RunStats;
use anyhow::{Context, Result, bail};
use detcd_timeline::build_timeline;
use std::ops::Range;

/// What an incident must show.
#[derive(Debug)]
struct Expected {
    /// The number of new leaders.
    elections: u64,
    /// The longest time without a leader.
    leaderless_secs: Range<u64>,
    /// The time in which writes failed, hung or could not commit.
    outage_secs: Range<u64>,
}

const EXPECTED: [(&str, Expected); 10] = [
    ("known-constrained-election", expected(1, 17..25, 18..25)),
    ("known-cut-link", expected(1, 0..1, 0..4)),
    ("known-flapping-leader", expected(1, 0..2, 0..4)),
    ("known-quorum-loss", expected(1, 0..4, 1..6)),
    ("known-returning-follower", expected(0, 0..1, 0..4)),
    ("known-slow-election", expected(1, 3..12, 3..28)),
    ("known-slow-majority", expected(0, 0..1, 15..28)),
    ("known-stalled-leader", expected(1, 0..1, 0..3)),
    ("stalls-and-cut-links", expected(2, 0..1, 0..4)),
    ("stalls-in-turn", expected(1, 0..1, 0..4)),
];

const fn expected(
    elections: u64,
    leaderless_secs: Range<u64>,
    outage_secs: Range<u64>,
) -> Expected {
    Expected { elections, leaderless_secs, outage_secs }
}

/// Runs each known outage, and compares it with [`EXPECTED`].
pub(crate) fn check() -> Result<()> {
    for (name, expected) in EXPECTED {
        let plan = Incident::read(name)?.plan;
        let record = run::run(&plan, true).record.with_context(|| format!("{name} panics"))?;

        let RunStats { elections, outage, .. } = RunStats::of(&record);
        let leaderless = build_timeline(&record).longest_gap().map_or(0, |(from, to)| to - from);
        if elections != expected.elections
            || !expected.leaderless_secs.contains(&(leaderless / 1_000_000))
            || !expected.outage_secs.contains(&(outage / 1_000_000))
        {
            let program = crate::incident::program();
            bail!("{name} does not end as {expected:?}\n  reproduce: {program} replay {name}");
        }
    }
    println!("{} known outages behave as documented", EXPECTED.len());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::incident;
    use std::path::Path;

    #[test]
    fn each_known_outage_is_checked_and_documented() {
        let page = include_str!("../../../docs/reference/known-outages.md");
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../incidents");
        let mut incidents = incident::read_all(&dir).unwrap();
        incidents
            .retain(|incident| incident.is_documented() && incident.name.starts_with("known-"));

        let names: Vec<_> = incidents.iter().map(|incident| &incident.name).collect();
        let mut checked = Vec::from(EXPECTED.map(|(name, ..)| name));
        checked.retain(|name| name.starts_with("known-"));
        assert_eq!(names, checked);
        for name in names {
            assert!(page.contains(&format!("detcd-sim replay {name}`")), "{name}");
        }
    }
}
