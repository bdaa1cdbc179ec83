//! The `exec` command: a sweep in which each seed runs the user's command against its own cluster.

use super::cluster_args::ClusterArgs;
use crate::command_run::{CommandRun, OUTPUT_DIR};
use crate::incident::program;
use crate::signals::is_hangup_ignored;
use crate::sweep::VERSION;
use anyhow::{Result, bail, ensure};
use clap::Args;
use detcd_env::escape::{printable_lines, shell_word};
use sim_bridge::setup::{Kind, fault_targets};
use sim_check::outcome::Totals;
use sim_plan::service_faults::Choice;
use sim_report::sweep::{DeferredSignals, Origin, Shard, Subject, Sweep};
use std::env;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const DEFAULT_TIMEOUT_SECS: u32 = 600;

#[derive(Args)]
pub(super) struct ExecArgs {
    /// Run only this seed, and keep its output and timeline even if it passes
    #[arg(long, conflicts_with_all = ["seeds", "first", "shard", "report"])]
    #[arg(value_parser = clap::value_parser!(u64).range(..1 << 62))]
    seed: Option<u64>,
    /// The number of seeds
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..1 << 40))]
    seeds: u64,
    /// The first seed
    #[arg(long, default_value_t, value_parser = clap::value_parser!(u64).range(..1 << 62))]
    first: u64,
    /// Number of copies that run in parallel (0: one per core)
    #[arg(long, default_value_t)]
    jobs: usize,
    /// Inject only these faults (comma-separated): groups such as partitions, crashes, pauses and
    /// network, or single classes such as lose-response
    #[arg(long, value_name = "NAMES")]
    faults: Option<Choice>,
    /// Inject only the faults that the command requests at $DETCD_SIM_CONTROL
    #[arg(long, conflicts_with = "faults")]
    no_faults: bool,
    /// Fail a seed whose command takes longer
    #[arg(long, value_name = "SECONDS", default_value_t = DEFAULT_TIMEOUT_SECS)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    timeout: u32,
    /// Run only part K of N of the seeds, to split a sweep across machines
    #[arg(long, value_name = "K/N")]
    shard: Option<Shard>,
    /// Append one JSON line per seed to this file, and skip the seeds that it already has
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// The command, which finds the cluster in $ETCDCTL_ENDPOINTS
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

pub(super) fn execute(args: ExecArgs) -> Result<()> {
    let members = args.cluster.members();
    let choice = args.faults.clone().unwrap_or_default();
    let is_possible = choice.is_possible(&fault_targets(members.into(), args.cluster.instances));
    ensure!(
        is_possible,
        "`--faults {choice}` selects no fault that `exec --members {members}` can inject"
    );
    check_program(&args.command[0])?;

    let faults = if args.no_faults { None } else { Some(choice.to_string()) };
    let run = Arc::new(CommandRun::new(
        args.command.clone(),
        Duration::from_secs(args.timeout.into()),
        args.cluster.settings()?,
        /* keeps_passed */ args.seed.is_some(),
    )?);
    let subject = Subject {
        origin: Origin {
            build: VERSION.into(),
            filters: filters(&args),
            repeat: format!("{} exec --seed {{seed}}", program()),
        },
        run: Arc::new({
            let run = run.clone();
            move |seed| run.run(seed, Kind::Command { seed, members, faults: faults.clone() })
        }),
    };

    let count = if args.seed.is_some() { 1 } else { args.seeds };
    let sweep = Sweep {
        shard: args.shard.unwrap_or(Shard::WHOLE),
        report_file: args.report,
        test_name: Some(args.command[0].clone()),
        ..Sweep::new(args.seed.unwrap_or(args.first), Some(count), args.jobs, subject)
    };

    // The copies are in process groups of their own, and would outlive this process if a closed
    // terminal or pipe ended it immediately.
    let signals = DeferredSignals::new();
    signals.include(libc::SIGPIPE);
    if !is_hangup_ignored() {
        signals.include(libc::SIGHUP);
    }
    let report = sweep.run(&|| signals.is_pending());
    let remarks = run.finish();
    let report = report?;

    let Totals { faults, operations, .. } = report.totals;
    let mut details = sweep.remarks(&report, signals.is_pending());
    details.push(format!("faults: {faults}, requests: {operations}"));
    let mut text = report.list_failures() + &report.verdict(&details);
    for remark in remarks {
        text += &format!("note: {}\n", printable_lines(&remark));
    }
    if report.check().is_err() {
        text += &format!(
            "A seed repeats its faults, but not your command's timing. `{} replay \
             {OUTPUT_DIR}/seed-N.tape` repeats the cluster's side exactly.\n",
            program()
        );
    }
    let _best_effort = io::stdout().write_all(text.as_bytes());
    drop(signals);
    report.check()
}

/// The arguments that, together with a seed, repeat a run.
fn filters(args: &ExecArgs) -> String {
    let mut words = args.cluster.arguments();
    if let Some(faults) = &args.faults {
        words.push(format!("--faults {faults}"));
    }
    if args.no_faults {
        words.push("--no-faults".into());
    }
    if args.timeout != DEFAULT_TIMEOUT_SECS {
        words.push(format!("--timeout {}", args.timeout));
    }

    words.push("--".into());
    words.extend(args.command.iter().map(|word| shell_word(word)));
    words.join(" ")
}

/// Fails unless `program` can be executed, so that a typo fails once and not in every seed.
fn check_program(program: &str) -> Result<()> {
    let mut candidates = vec![PathBuf::from(program)];
    if !program.contains('/') {
        // Without the variable, the C library searches directories of its own.
        let Some(path) = env::var_os("PATH") else { return Ok(()) };
        candidates = env::split_paths(&path).map(|dir| dir.join(program)).collect();
    }
    if candidates.iter().any(|path| is_executable(path)) {
        return Ok(());
    }

    match candidates.iter().find(|path| path.exists()) {
        Some(path) if path.is_dir() => bail!("{} is a directory, not a command", path.display()),
        Some(path) => bail!("{} is not executable; run `chmod +x` on it", path.display()),
        None => bail!("command not found: {program}"),
    }
}

fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}
