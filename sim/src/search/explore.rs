//! A search that keeps the plans which reach rare branches of the server, and varies them.

use super::variation::{SEEDS, vary};
use super::{CORPUS, Probed, become_instrumented, read_corpus, run_probed};
use super::{MARK_EQUAL, MARK_FALSE, MARK_TRUE};
use crate::checker::Violation;
use crate::incident::FAILURES;
use crate::plan::Plan;
use crate::random::SimRng;
use crate::{files, threads};
use anyhow::{Context, Result, bail};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime};

/// The highest number of plans in the corpus.
const CORPUS_MAX: usize = 25;
/// The share of runs with a fresh seed. These runs measure how rare each branch is by chance.
const FRESH_PER_MILLE: u64 = 400;
/// The weight of a branch that only one run has reached. It falls with the square of the runs.
const WEIGHT_MAX: u64 = 1 << 30;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The time limit; it may be a fraction
    #[arg(long)]
    minutes: f64,
    /// The number of threads; 0 is one for each core
    #[arg(long, default_value_t)]
    jobs: usize,
    /// The seed of the search; by default it comes from the time
    #[arg(long)]
    seed: Option<u64>,
    /// At the end, replace sim/corpus with the plans that cover the rarest branches
    #[arg(long)]
    write: bool,
}

/// An instrumented code location (`site`) and one of its outcomes (`mark`), such as "condition 17
/// was false".
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct BranchId {
    site: u16,
    mark: u8,
}

/// A plan that passed, with the branches that it reached.
struct PassedPlan {
    plan: Plan,
    branches: Vec<BranchId>,
    cpu_ms: u64,
}

struct Branch {
    /// The number of runs that reached the branch.
    runs: u64,
    /// How many of those runs had a plan from a fresh seed.
    fresh_runs: u64,
    /// The plan that reached the branch with the least CPU time.
    cheapest: Arc<PassedPlan>,
}

/// Where a plan comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Corpus,
    FreshSeed,
    Variation,
}

struct Search {
    rng: SimRng,
    /// The plans of the corpus that have not run yet.
    waiting: Vec<Plan>,
    branches: BTreeMap<BranchId, Branch>,
    runs: u64,
    failures: u64,
    minutes_reported: u64,
}

/// Searches until the time is over. Fails if a plan has failed.
pub(crate) fn run(args: &Args) -> Result<()> {
    become_instrumented(false)?;

    let seed = args.seed.unwrap_or_else(unix_seconds);
    let time_limit = Duration::try_from_secs_f64(args.minutes * 60.0)?;
    let corpus: Vec<Plan> = read_corpus()?.into_iter().map(|incident| incident.plan).collect();
    println!("search {seed} begins with {} plans of {CORPUS}", corpus.len());

    let search = Mutex::new(Search::new(seed, corpus));
    let began = Instant::now();
    for result in threads::run(args.jobs, || work(&search, began, time_limit)) {
        result?;
    }

    let search = lock(&search);
    println!("in the end: {}", search.progress());
    if args.write {
        search.write_corpus()?;
    }
    if search.failures > 0 {
        bail!("{} plans failed", search.failures);
    }
    Ok(())
}

/// The loop of one thread: runs plans until the time is over and the whole corpus has run.
fn work(search: &Mutex<Search>, began: Instant, time_limit: Duration) -> Result<()> {
    while began.elapsed() < time_limit || !lock(search).waiting.is_empty() {
        let (plan, origin) = lock(search).next_plan();
        let probed = run_probed(&plan);

        let mut search = lock(search);
        search.record(probed, origin)?;

        let minutes = began.elapsed().as_secs() / 60;
        if minutes > search.minutes_reported {
            search.minutes_reported = minutes;
            println!("minute {minutes}: {}", search.progress());
        }
    }
    Ok(())
}

impl Search {
    fn new(seed: u64, corpus: Vec<Plan>) -> Search {
        Search {
            rng: SimRng::new(seed, "explore"),
            waiting: corpus,
            branches: BTreeMap::new(),
            runs: 0,
            failures: 0,
            minutes_reported: 0,
        }
    }

    /// Chooses the next plan: first those of the corpus, then new seeds and variations of earlier
    /// plans.
    fn next_plan(&mut self) -> (Plan, Origin) {
        if let Some(plan) = self.waiting.pop() {
            return (plan, Origin::Corpus);
        }
        if self.branches.is_empty() || self.rng.chance(FRESH_PER_MILLE) {
            return (Plan::draw(self.rng.below(SEEDS), None), Origin::FreshSeed);
        }

        // Pick a branch, most likely a rare one, and vary the cheapest plan that reaches it.
        let branches: Vec<&Branch> = self.branches.values().collect();
        let weights: Vec<u64> =
            branches.iter().map(|branch| WEIGHT_MAX / branch.runs.pow(2) + 1).collect();
        let chosen = branches[self.rng.weighted(&weights)];
        (vary(&chosen.cheapest.plan, &mut self.rng), Origin::Variation)
    }

    /// Counts the branches that a run has reached. If it failed, its plan is saved instead.
    fn record(&mut self, probed: Probed, origin: Origin) -> Result<()> {
        let Probed { outcome, marks, cpu_ms } = probed;
        self.runs += 1;
        if let Some(violation) = &outcome.violation {
            self.failures += 1;
            return save_failure(&outcome.plan, violation);
        }

        let branches = reached_branches(&marks);
        let passed = Arc::new(PassedPlan { plan: outcome.plan, branches, cpu_ms });
        for id in &passed.branches {
            let branch = self.branches.entry(*id).or_insert_with(|| Branch {
                runs: 0,
                fresh_runs: 0,
                cheapest: passed.clone(),
            });
            branch.runs += 1;
            if origin == Origin::FreshSeed {
                branch.fresh_runs += 1;
            }
            if cpu_ms < branch.cheapest.cpu_ms {
                branch.cheapest = passed.clone();
            }
        }
        Ok(())
    }

    fn progress(&self) -> String {
        let Search { runs, failures, .. } = self;
        let all = self.branches.len();
        let rare = self.branches.values().filter(|branch| branch.fresh_runs == 0).count();
        format!("{runs} runs, {failures} failed; {all} branches, {rare} of them by no fresh seed")
    }

    /// Replaces the corpus. This is a greedy set cover: each round adds the plan with the highest
    /// [`Search::gain`].
    fn write_corpus(&self) -> Result<()> {
        let mut candidates: BTreeMap<u64, &PassedPlan> = BTreeMap::new();
        for branch in self.branches.values() {
            candidates.insert(branch.cheapest.plan.seed, &branch.cheapest);
        }

        if Path::new(CORPUS).exists() {
            std::fs::remove_dir_all(CORPUS).context(CORPUS)?;
        }

        let mut covered: BTreeSet<BranchId> = BTreeSet::new();
        for _ in 0..CORPUS_MAX {
            let best = candidates.values().max_by_key(|passed| self.gain(passed, &covered));
            let Some(best) = best else { break };
            if self.gain(best, &covered) == 0 {
                break;
            }

            covered.extend(&best.branches);
            let path = Path::new(CORPUS).join(format!("{}.toml", best.plan.seed));
            files::write(&path, best.plan.to_toml())?;
        }
        println!("{CORPUS} covers {} of {} branches", covered.len(), self.branches.len());
        Ok(())
    }

    /// The weight of the branches that a plan adds to `covered`, divided by its cost. Branches that
    /// fresh seeds seldom reach weigh the most.
    fn gain(&self, passed: &PassedPlan, covered: &BTreeSet<BranchId>) -> u64 {
        let added = passed.branches.iter().filter(|id| !covered.contains(*id));
        let weights = added.map(|id| WEIGHT_MAX / (self.branches[id].fresh_runs + 1).pow(2));
        // The added 300 ms keep very short runs from dominating.
        weights.sum::<u64>() / (passed.cpu_ms + 300)
    }
}

/// Converts the coverage bits of each instrumented code location to a list of reached branches.
fn reached_branches(marks_by_site: &[u8]) -> Vec<BranchId> {
    let mut branches = Vec::new();
    for (site, marks) in marks_by_site.iter().enumerate() {
        for mark in [MARK_TRUE, MARK_FALSE, MARK_EQUAL] {
            if marks & mark != 0 {
                branches.push(BranchId { site: site as u16, mark });
            }
        }
    }
    branches
}

/// Prints a failure, and writes its plan to a file that can be replayed.
fn save_failure(plan: &Plan, violation: &Violation) -> Result<()> {
    let path = Path::new(FAILURES).join(format!("explored-{}.toml", plan.seed));
    let summary = format!("{:.400}", violation.to_string().replace('\n', " "));
    println!("FAILED {summary}\n  see it: cargo sim replay {}", path.display());

    files::write(&path, format!("# Found by a search. {summary}\n\n{}", plan.to_toml()))?;
    Ok(())
}

fn unix_seconds() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs())
}

fn lock(search: &Mutex<Search>) -> MutexGuard<'_, Search> {
    search.lock().expect("no worker panics with the search in hand")
}
