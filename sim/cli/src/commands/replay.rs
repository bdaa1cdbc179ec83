//! The `replay` and `trace` commands.

use super::source::Source;
use crate::incident::Incident;
use crate::run;
use crate::served::Replay;
use crate::sweep::verdict;
use crate::what_if::{self, Change};
use anyhow::{Context, Result, ensure};
use clap::Args;
use detcd_timeline::PAGE_FILE;
use sim_check::outcome::Outcome;
use sim_plan::World;
use sim_report::trace_options::TraceOptions;
use std::path::{Path, PathBuf};

#[derive(Args)]
#[command(mut_group("TraceOptions", |group| group.conflicts_with("seeds")))]
pub(super) struct ReplayArgs {
    #[command(flatten)]
    source: Source,
    /// Output path for the HTML timeline
    #[arg(long, conflicts_with = "seeds")]
    page: Option<String>,
    /// Run this many seeds and print statistics instead of events (default with --set: 10)
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    seeds: Option<u64>,
    /// Compare against a different election_ms, fsync_us, heartbeat_ms, members, timeout_ms or
    /// server flag (repeatable), or against each value of a list such as election_ms=2000,3000. For
    /// recordings, a single timeout_ms instead states the real clients' timeout
    #[arg(long = "set", value_name = "NAME=VALUES")]
    changes: Vec<Change>,
    #[command(flatten)]
    trace: TraceOptions,
}

pub(super) fn execute(args: ReplayArgs) -> Result<()> {
    let ReplayArgs { source, page, seeds, mut changes, trace } = args;
    ensure!(trace.key.is_none(), "--key does not apply to a timeline; use the `trace` command");
    if let Some(page) = &page {
        let inputs = Vec::from_iter(source.file.iter().map(PathBuf::from));
        PAGE_FILE.check(Path::new(page), &inputs).with_context(|| page.clone())?;
    }

    if let Some(tape) = source.tape()
        && seeds.is_none()
        && changes.is_empty()
    {
        let replay = Replay::run(tape)?;
        show(&replay.incident, &replay.outcome, page.as_deref(), &trace)?;
        return replay.verify();
    }

    let incident = source.incident_with(&mut changes)?;
    if seeds.is_none() && changes.is_empty() {
        let outcome = run::run(&incident.plan, true);
        show(&incident, &outcome, page.as_deref(), &trace)?;
        return Ok(outcome.check()?);
    }

    let wants_page = page.is_some() || trace != TraceOptions::default();
    ensure!(!wants_page, "--page and the trace options do not apply to a comparison");
    let seeds = seeds.unwrap_or(what_if::DEFAULT_SEEDS);
    print!("{}", what_if::compare(&incident, &changes, seeds)?);
    Ok(())
}

/// Runs a plan with its whole trace kept, and prints the trace and the verdict.
pub(super) fn print_trace(source: &Source, options: &TraceOptions) -> Result<()> {
    let print = |outcome: &Outcome| {
        options.print_trace(outcome);
        println!("{}", verdict(outcome));
    };
    if let Some(tape) = source.tape() {
        let replay = Replay::run(tape)?;
        print(&replay.outcome);
        return replay.verify();
    }

    let outcome = run::run(&source.incident()?.plan, true);
    print(&outcome);
    Ok(outcome.check()?)
}

/// Prints the description of a run, and writes its timeline to `page`.
fn show(
    incident: &Incident,
    outcome: &Outcome,
    page: Option<&str>,
    options: &TraceOptions,
) -> Result<()> {
    if incident.plan.world == World::Store {
        options.print_trace(outcome);
        println!(
            "\nThis mode generates faults at run time, so the run has a trace but no timeline."
        );
        println!("{}", verdict(outcome));
    } else {
        let (description, page) = incident.render(outcome, page, options)?;
        print!("{description}");
        // The description already describes a violation.
        if outcome.violation.is_none() {
            println!("{}", verdict(outcome));
        }
        println!("\ntimeline: {}", page.display());
    }
    Ok(())
}
