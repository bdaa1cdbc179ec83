//! Checks that no selection from the corpus leads to a false statement.

use super::corpus::{self, Case};
use crate::periods::{Periods, SECOND};
use crate::render_text;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const SEEDS: u64 = 100;
/// Seeds that failed in longer runs.
const RARE_SEEDS: [u64; 5] = [102, 175, 644, 830, 977];

/// Chooses the members whose logs are passed, and cuts the logs at the start, the end or both.
fn check_selection(case: &Case, seed: u64) -> Option<String> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut cut = || {
        let from = case.truth.at(rng.random_range(0..45_000));
        let to = from + rng.random_range(0..40 * SECOND);
        let window = [from..to, 0..to, from..u64::MAX, 0..u64::MAX][rng.random_range(0..4)].clone();
        (rng.random_bool(0.7), window)
    };
    let mut cuts = Vec::from_iter(case.logs.iter().map(|_| cut()));
    // `journalctl --since --until` cuts all logs at the same times, but rotation does not.
    if seed.is_multiple_of(2) {
        let shared = cuts[0].1.clone();
        cuts.iter_mut().for_each(|(_, window)| *window = shared.clone());
    }

    let clusters = case.analyze(|member, at| cuts[member].0 && cuts[member].1.contains(&at));
    clusters.iter().find_map(|logs| {
        let statements = case.truth.false_statements(logs);
        let statement = statements.first()?;
        Some(format!("{}, seed {seed}: {statement}\n{}", case.name, render_text(&logs.timeline)))
    })
}

#[test]
fn no_statement_is_false_for_any_subset_or_cut() {
    let mut failures = Vec::new();
    for case in corpus::all() {
        failures.extend((0..SEEDS).chain(RARE_SEEDS).find_map(|seed| check_selection(&case, seed)));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn complete_logs_show_the_cause_and_the_downtime() {
    let cases = corpus::all();
    let mut wrong_causes = Vec::new();
    for case in &cases {
        let [logs] = &case.analyze(|_, _| true)[..] else {
            panic!("{}: not one cluster", case.name)
        };
        let text = format!("{}:\n{}", case.name, render_text(&logs.timeline));
        assert_eq!(case.truth.false_statements(logs), [""; 0], "{text}");
        if !case.truth.is_first_cause_right(logs) {
            wrong_causes.push(text.clone());
        }

        let start = logs.diagnosis.start;
        let outages = logs.timeline.outages.iter().filter(|outage| !outage.is_partial);
        let reported = Periods::of(outages.map(|outage| start + outage.from..start + outage.to));
        let missed = case.truth.downtime().without(&reported);
        assert!(missed.iter().all(|part| part.end - part.start <= 5 * SECOND), "{missed:?} {text}");
    }
    assert!(20 * wrong_causes.len() <= cases.len(), "{}", wrong_causes.join("\n"));
}
