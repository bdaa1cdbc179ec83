//! The `test` command, which is the simulator's part of `cargo test`, and its fuzzers.

use super::sweep::{Seeds, SweepArgs, run_sweep};
use crate::determinism::{check_determinism, check_trace_hashes};
use crate::incident::{self, INCIDENTS};
use crate::sweep::{Plans, store_seeds};
use crate::{run, test_seeds, trace_checks, what_if};
use anyhow::{Result, bail};
use sim_fuzzers::raft;
use sim_report::isolation::isolated;
use sim_report::sweep::Sweep;
use sim_report::threads;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The number of runs of the store fuzzer in `cargo test`.
const TEST_STORE_SEEDS: u64 = 500;
/// The hashes of the traces of a few seeds.
const TRACE_HASHES: &str = "sim/trace-hashes.toml";

/// Runs the Raft fuzzer on consecutive seeds, until one fails or the seeds or the time run out.
pub(super) fn fuzz_raft(seeds: &Seeds, jobs: usize) -> Result<()> {
    let count = seeds.count().unwrap_or(u64::MAX);
    let time = seeds.minutes.unwrap_or(Duration::MAX);
    let began = Instant::now();
    let begun_seeds = AtomicU64::new(0);
    let has_failed = AtomicBool::new(false);

    let results = threads::run(jobs, || {
        let mut passed = 0;
        while !has_failed.load(Ordering::SeqCst) && began.elapsed() < time {
            let number = begun_seeds.fetch_add(1, Ordering::SeqCst);
            if number >= count {
                break;
            }

            let seed = seeds.first + number;
            if let Err(error) = raft::run(seed, raft::STEPS) {
                has_failed.store(true, Ordering::SeqCst);
                let command = format!("{} raft-fuzz --first {seed} --seeds 1", incident::program());
                bail!("seed {seed}: {error}\n  reproduce: {command}");
            }
            passed += 1;
        }
        Ok(passed)
    });

    println!("{} seeds passed", results.into_iter().sum::<Result<u64>>()?);
    Ok(())
}

/// The simulator's part of `cargo test`.
pub(super) fn test(args: &SweepArgs) -> Result<()> {
    let variable = |name: &str| std::env::var(name).ok();
    let sweep = test_seeds::sweep(&variable, args.jobs)?;
    if !test_seeds::are_selected(&variable) {
        run_fixed_tests(Plans::default(), sweep.jobs)?;
    }

    println!("sweeping from seed {}", sweep.first);
    let report = run_sweep(&sweep, Plans::default(), args)?;
    if test_seeds::must_reach_coverage(&sweep) {
        report.check_coverage()?;
    }

    println!("\n== SIMULATION PASSED: every guarantee held in {} seeds ==\n", report.totals.runs);
    Ok(())
}

/// The tests that do not depend on the selected seeds: determinism, incidents and fuzzers.
fn run_fixed_tests(plans: Plans, jobs: usize) -> Result<()> {
    check_trace_hashes(TRACE_HASHES)?;
    for seed in [2, 3, 4] {
        check_determinism(&plans.generate(seed))?;
    }
    trace_checks::check_appended_fault()?;
    trace_checks::check_details()?;

    incident::replay_all(Path::new(INCIDENTS), jobs)?;
    incident::check_no_leader_incidents(Path::new(INCIDENTS))?;
    what_if::check_five_members()?;
    what_if::check_total_partition()?;

    println!("fuzzing Raft with {} seeds", raft::TEST_SEEDS);
    fuzz_raft(&Seeds { count: Some(raft::TEST_SEEDS), first: 0, minutes: None }, jobs)?;

    check_determinism(&Plans::STORE.generate(1))?;
    println!("fuzzing the store with {TEST_STORE_SEEDS} seeds");
    let first = store_seeds(TEST_STORE_SEEDS).start;
    let sweep = Sweep::new(first, Some(TEST_STORE_SEEDS), jobs, Plans::STORE.subject());
    sweep.run(&|| false)?.check()?;

    check_aging(0)?;
    Ok(())
}

/// Runs the aging test, and returns its measurements.
pub(super) fn check_aging(seed: u64) -> Result<String> {
    println!("aging a store with seed {seed}");
    Ok(isolated(seed, move || run::runner::check_aging(seed))?)
}
