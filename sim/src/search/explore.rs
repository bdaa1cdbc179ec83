//! A search that keeps the plans which reach rare branches of the server, and varies them.

use super::variation::{SEEDS, vary};
use super::{CORPUS, Probed, become_instrumented, on_threads, read_corpus, run_probed, write};
use crate::incident::FAILURES;
use crate::plan::Plan;
use crate::random::SimRng;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

/// The highest number of plans in the corpus.
const CORPUS_MAX: usize = 25;
/// The share of runs with a fresh seed. They tell what is rare.
const FRESH_PER_MILLE: u64 = 400;
/// The weight of a branch that one run has reached.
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

/// A site, and one of its marks.
type BranchId = (u16, u8);

/// A plan that passed.
struct Kept {
    plan: Plan,
    branches: Vec<BranchId>,
    cpu_ms: u64,
}

struct Branch {
    runs: u64,
    fresh_runs: u64,
    cheapest: Arc<Kept>,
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
pub(crate) fn run(args: &Args) -> Result<(), String> {
    become_instrumented(false)?;
    let now = || SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs());
    let seed = args.seed.unwrap_or_else(now);
    let time = Duration::try_from_secs_f64(args.minutes * 60.0).map_err(|e| e.to_string())?;
    let waiting: Vec<Plan> = read_corpus()?.into_iter().map(|incident| incident.plan).collect();
    println!("search {seed} begins with {} plans of {CORPUS}", waiting.len());
    let (rng, branches) = (SimRng::new(seed, "explore"), BTreeMap::new());
    let search = Search { rng, waiting, branches, runs: 0, failures: 0, minutes_reported: 0 };
    let (search, began) = (Mutex::new(search), Instant::now());
    let lock = || search.lock().expect("no worker panics with the search in hand");
    on_threads::<()>(args.jobs, || {
        while began.elapsed() < time || !lock().waiting.is_empty() {
            let (plan, is_fresh) = lock().next_plan();
            let probed = run_probed(&plan);
            let mut search = lock();
            search.take(probed, is_fresh)?;
            let minutes = began.elapsed().as_secs() / 60;
            if minutes > search.minutes_reported {
                search.minutes_reported = minutes;
                println!("minute {minutes}: {}", search.progress());
            }
        }
        Ok(Vec::new())
    })?;
    let search = lock();
    println!("in the end: {}", search.progress());
    if args.write {
        search.write_corpus()?;
    }
    if search.failures > 0 { Err(format!("{} plans failed", search.failures)) } else { Ok(()) }
}

impl Search {
    /// The next plan, and whether it is that of a fresh seed.
    fn next_plan(&mut self) -> (Plan, bool) {
        if let Some(plan) = self.waiting.pop() {
            return (plan, false);
        }
        if self.branches.is_empty() || self.rng.chance(FRESH_PER_MILLE) {
            return (Plan::draw(self.rng.below(SEEDS), None), true);
        }
        let branches: Vec<&Branch> = self.branches.values().collect();
        let weights: Vec<u64> = branches.iter().map(|b| WEIGHT_MAX / b.runs.pow(2) + 1).collect();
        let chosen = branches[self.rng.weighted(&weights)];
        (vary(&chosen.cheapest.plan, &mut self.rng), false)
    }

    fn take(&mut self, probed: Probed, is_fresh: bool) -> Result<(), String> {
        let Probed { outcome, marks, cpu_ms } = probed;
        let plan = outcome.plan;
        self.runs += 1;
        if let Some(violation) = outcome.violation {
            self.failures += 1;
            let path = Path::new(FAILURES).join(format!("explored-{}.toml", plan.seed));
            let what = format!("{:.400}", violation.to_string().replace('\n', " "));
            println!("FAILED {what}\n  see it: cargo sim replay {}", path.display());
            return write(&path, format!("# Found by a search. {what}\n\n{}", plan.to_toml()));
        }
        let of_site = |(site, marks): (usize, u8)| {
            [1, 2, 4].into_iter().filter(move |m| marks & m != 0).map(move |m| (site as u16, m))
        };
        let branches = marks.into_iter().enumerate().flat_map(of_site).collect();
        let kept = Arc::new(Kept { plan, branches, cpu_ms });
        for id in &kept.branches {
            let new = || Branch { runs: 0, fresh_runs: 0, cheapest: kept.clone() };
            let branch = self.branches.entry(*id).or_insert_with(new);
            branch.runs += 1;
            branch.fresh_runs += u64::from(is_fresh);
            if cpu_ms < branch.cheapest.cpu_ms {
                branch.cheapest = kept.clone();
            }
        }
        Ok(())
    }

    fn progress(&self) -> String {
        let (runs, failures, all) = (self.runs, self.failures, self.branches.len());
        let rare = self.branches.values().filter(|branch| branch.fresh_runs == 0).count();
        format!("{runs} runs, {failures} failed; {all} branches, {rare} of them by no fresh seed")
    }

    /// Takes the plan that adds the most rare branches for its cost, again and again.
    fn write_corpus(&self) -> Result<(), String> {
        let by_seed = self.branches.values().map(|b| (b.cheapest.plan.seed, &*b.cheapest));
        let plans: BTreeMap<u64, &Kept> = by_seed.collect();
        let mut covered: BTreeSet<BranchId> = BTreeSet::new();
        if Path::new(CORPUS).exists() {
            std::fs::remove_dir_all(CORPUS).map_err(|e| format!("{CORPUS}: {e}"))?;
        }
        for _ in 0..CORPUS_MAX {
            let gain = |kept: &Kept| {
                let new = kept.branches.iter().filter(|id| !covered.contains(*id));
                let weights = new.map(|id| WEIGHT_MAX / (self.branches[id].fresh_runs + 1).pow(2));
                weights.sum::<u64>() / (kept.cpu_ms + 300)
            };
            let best = plans.values().map(|kept| (gain(kept), *kept)).max_by_key(|best| best.0);
            let Some((1.., kept)) = best else { break };
            covered.extend(&kept.branches);
            let path = Path::new(CORPUS).join(format!("{}.toml", kept.plan.seed));
            write(&path, kept.plan.to_toml())?;
        }
        println!("{CORPUS} covers {} of {} branches", covered.len(), self.branches.len());
        Ok(())
    }
}
