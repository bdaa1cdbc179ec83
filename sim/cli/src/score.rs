//! `cargo sim diagnosis`: scores the diagnosis on outages whose causes are known.

use crate::run;
use anyhow::{Context, Result, ensure};
use sim_check::diagnosis::{Assessment, assess};
use sim_plan::outage::{Outage, TrueCause};
use sim_report::isolation::isolated;
use sim_report::threads::{self, WorkQueue};
use std::collections::BTreeMap;
use std::ops::Range;

/// Minimum percentage of correct diagnoses.
const CORRECT_PERCENT_MIN: f64 = 95.0;
const MOMENTS: [&str; 2] = ["during", "after"];

/// Scores the diagnoses of the outages generated from `seeds`. Prints the score as Markdown,
/// and each wrong diagnosis on stderr.
///
/// # Errors
/// Returns an error if too few diagnoses are correct, a wrong cause was reported as certain, or a
/// run panicked.
pub(crate) fn run(seeds: Range<u64>) -> Result<()> {
    let all: Vec<u64> = seeds.clone().collect();
    let queue = WorkQueue::new(&all);
    let results = threads::run(/* jobs */ 0, || {
        let seeds = std::iter::from_fn(|| queue.pop().copied());
        seeds.map(run_seed).collect::<Vec<_>>()
    });

    let mut scores = [Score::default(), Score::default()];
    for verdicts in results.into_iter().flatten() {
        for (score, verdict) in scores.iter_mut().zip(verdicts?) {
            score.add(&verdict);
        }
    }

    println!(
        "`{} diagnosis --seeds {} --first {}`:\n",
        crate::incident::program(),
        all.len(),
        seeds.start
    );
    print_tables(&scores);

    for score in scores {
        ensure!(score.wrong_and_certain == 0, "a wrong cause was stated as certain");
        let correct = percent(score.correct, score.diagnoses);
        ensure!(correct >= CORRECT_PERCENT_MIN, "only {correct:.1} % of the diagnoses are correct");
    }
    Ok(())
}

fn run_seed(seed: u64) -> Result<[Assessment; 2]> {
    let outage = Outage::generate(seed);
    let faults = outage.faults.clone();
    let verdicts = isolated(seed, move || assess(&outage, &run::runner::examine(&outage)));
    let verdicts = verdicts.with_context(|| format!("seed {seed}"))?;

    for (moment, verdict) in MOMENTS.iter().zip(&verdicts) {
        if !verdict.is_correct() {
            eprintln!("seed {seed}, {moment}:\n  {faults:?}\n  {verdict:?}");
        }
    }
    Ok(verdicts)
}

/// Aggregate results for one diagnosis time.
#[derive(Default)]
struct Score {
    diagnoses: usize,
    correct: usize,
    faults: usize,
    uncertain: usize,
    without_effect: usize,
    wrong_and_certain: usize,
    /// The confusion matrix: how often each injected cause received each diagnosis.
    names: BTreeMap<TrueCause, BTreeMap<&'static str, usize>>,
}

impl Score {
    fn add(&mut self, verdict: &Assessment) {
        // An empty diagnosis of an unaffected cluster earns no credit.
        if !verdict.diagnosed.is_empty() || !verdict.is_correct() {
            self.diagnoses += 1;
            self.correct += usize::from(verdict.is_correct());
        }
        self.without_effect += verdict.without_effect;
        self.wrong_and_certain +=
            verdict.false_positives.iter().filter(|kind| kind.is_certain()).count();

        for (truth, diagnosed) in &verdict.diagnosed {
            self.faults += 1;
            self.uncertain += usize::from(diagnosed.is_some_and(|kind| !kind.is_certain()));
            let name = diagnosed.map_or("**missed**", |kind| kind.name());
            *self.names.entry(*truth).or_default().entry(name).or_default() += 1;
        }
    }

    fn names_of(&self, truth: TrueCause) -> String {
        let names = self.names.get(&truth).into_iter().flatten();
        names.map(|(name, count)| format!("{name} {count}")).collect::<Vec<_>>().join(", ")
    }
}

fn print_tables(scores: &[Score; 2]) {
    println!("| | during the faults | after them |\n|---|--:|--:|");
    print_row("Diagnoses with all true causes and members, and no other", scores, |score| {
        share(score.correct, score.diagnoses)
    });
    print_row("Wrong causes stated as certain", scores, |score| {
        score.wrong_and_certain.to_string()
    });
    print_row("Faults named as one of several (\"can't tell\")", scores, |score| {
        share(score.uncertain, score.faults)
    });
    print_row("Faults without an effect, not scored", scores, |score| {
        score.without_effect.to_string()
    });

    println!("\n| true cause | named during it | named after it |\n|---|---|---|");
    let mut causes: Vec<_> = scores.iter().flat_map(|score| score.names.keys()).collect();
    causes.sort();
    causes.dedup();
    for truth in causes {
        print_row(&format!("{truth:?}"), scores, |score| score.names_of(*truth));
    }
}

fn print_row(title: &str, [during, after]: &[Score; 2], cell: impl Fn(&Score) -> String) {
    println!("| {title} | {} | {} |", cell(during), cell(after));
}

fn share(part: usize, all: usize) -> String {
    format!("{part} of {all} ({:.1} %)", percent(part, all))
}

fn percent(part: usize, all: usize) -> f64 {
    100.0 * part as f64 / all.max(1) as f64
}
