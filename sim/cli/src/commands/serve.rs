//! The `serve` command. Standard output gets one JSON line for scripts, and all else goes to
//! standard error.

use super::cluster_args::ClusterArgs;
use crate::incident::{Incident, program};
use crate::served::{self, Served};
use crate::signals::is_hangup_ignored;
use crate::sweep::verdict;
use anyhow::{Result, anyhow, ensure};
use clap::Args;
use detcd_env::escape::{printable, printable_lines, shell_word};
use signal_hook::consts::{SIGHUP, SIGINT, SIGPIPE, SIGTERM};
use sim_bridge::live::User;
use sim_bridge::message::Input;
use sim_bridge::ports::{Numbers, Ports};
use sim_bridge::setup::Kind;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const EXAMPLE_FAULT: &str = r#"{"fault":"kill","target":"leader","down_ms":5000}"#;

#[derive(Args)]
pub(super) struct ServeArgs {
    /// A plan file, or an incident such as no-leader-partition (default: an idle cluster)
    #[arg(conflicts_with_all = ["members", "seed", "backup"])]
    plan: Option<String>,
    /// Seed of the idle cluster
    #[arg(long, default_value_t)]
    seed: u64,
    /// Use free ports instead of 2379, 22379, 32379 and the control port 2378
    #[arg(long)]
    free_ports: bool,
    /// Record to this file (default: target/tapes/serve-CONTROL_PORT.tape)
    #[arg(long, value_name = "FILE")]
    tape: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(super) fn execute(args: ServeArgs) -> Result<()> {
    let kind = kind(&args)?;
    let numbers = if args.free_ports { Numbers::Free } else { Numbers::Default };
    let ports =
        Ports::reserve(&kind.plan()?, args.cluster.instances, numbers).map_err(|error| {
            let is_in_use = error.error.kind() == ErrorKind::AddrInUse;
            anyhow!(
                "{error}{}",
                if is_in_use { "; stop that server, or use --free-ports" } else { "" }
            )
        })?;

    let default_tape = || format!("target/tapes/serve-{}.tape", ports.control_number()).into();
    let tape_path = args.tape.unwrap_or_else(default_tape);
    let (setup, tape) = args.cluster.settings()?.prepare(kind, &ports, &tape_path)?;

    let mut terminal = Terminal::new(&ports, setup.instances, &tape_path)?;
    let Served { outcome, lag, remarks } = served::run_live(&setup, ports, tape, &mut terminal)?;

    let requests = outcome.totals.operations;
    let seconds = outcome.totals.simulated_ms / 1000;
    report(&format!("\n{requests} requests in {seconds} s: {}", verdict(&outcome)));
    for remark in remarks {
        report(&format!("note: {remark}"));
    }
    if lag.is_notable() {
        report(&format!("note: {lag}"));
    }
    report(&format!("timeline: {} replay {}", program(), shell_word(&tape_path.to_string_lossy())));
    Ok(outcome.check()?)
}

/// Prints to standard error. A script may close that once it has the endpoints, and still needs the
/// cluster.
fn report(text: &str) {
    let _best_effort = writeln!(io::stderr(), "{}", printable_lines(text));
}

fn kind(args: &ServeArgs) -> Result<Kind> {
    let Some(name) = &args.plan else {
        return Ok(Kind::Idle { seed: args.seed, members: args.cluster.members() });
    };

    let plan = Incident::read(name)?.plan;
    ensure!(plan.world.is_cluster(), "{name} has a `world` that cannot be served");
    Ok(Kind::Plan(plan.to_toml()))
}

/// The person or the script that has started `serve`.
struct Terminal {
    json: String,
    greeting: String,
    is_interrupted: Arc<AtomicBool>,
}

impl Terminal {
    fn new(ports: &Ports, instances: u8, tape: &Path) -> Result<Terminal> {
        let is_interrupted = Arc::<AtomicBool>::default();
        for signal in [SIGINT, SIGTERM] {
            signal_hook::flag::register(signal, is_interrupted.clone())?;
        }
        if !is_hangup_ignored() {
            signal_hook::flag::register(SIGHUP, is_interrupted.clone())?;
        }
        // With any handler, a write to a closed pipe fails instead of ending the process.
        signal_hook::flag::register(SIGPIPE, Arc::default())?;

        let control = ports.control_url();
        let sets = Vec::from_iter((0..instances).map(|instance| ports.endpoints(instance)));
        let greeting = format!(
            "The simulated cluster is ready. Ctrl-C stops it.\n  \
             export ETCDCTL_ENDPOINTS={}\n  \
             curl {control}/fault -d '{EXAMPLE_FAULT}'\n  \
             curl -X POST {control}/heal\n",
            sets[0].join(",")
        );
        let json = serde_json::json!({
            "endpoints": sets[0],
            "instances": sets,
            "control": control,
            "tape": tape.to_string_lossy(),
        });
        Ok(Terminal { json: json.to_string(), greeting, is_interrupted })
    }
}

impl User for Terminal {
    fn ready(&mut self) {
        let _best_effort = writeln!(io::stdout(), "{}", self.json);
        report(&self.greeting);
    }

    fn narrate(&mut self, line: &str) {
        report(&printable(line));
    }

    fn end(&mut self) -> Option<Input> {
        self.is_interrupted.load(Ordering::Relaxed).then_some(Input::End(None))
    }
}
