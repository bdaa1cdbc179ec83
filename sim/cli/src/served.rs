//! Runs a cluster that serves real clients, either live or from a tape.

use crate::incident::Incident;
use crate::run::runner;
use crate::sweep::VERSION;
use anyhow::{Context, Result, bail};
use detcd_env::escape::printable;
use sim_bridge::live::{self, User};
use sim_bridge::message::{Input, Output, Outside};
use sim_bridge::pace::Lag;
use sim_bridge::ports::Ports;
use sim_bridge::setup::{Kind, Setup};
use sim_bridge::tape::{Ending, Player, Recorder};
use sim_check::outcome::Outcome;
use sim_plan::Plan;
use sim_report::isolation::isolated;
use std::path::Path;
use std::time::Duration;

/// What a user chooses for a served cluster, besides its plan.
pub(crate) struct ClusterSettings {
    pub(crate) instances: u8,
    pub(crate) backup: Option<Vec<u8>>,
    pub(crate) tape_bytes_max: u64,
}

impl ClusterSettings {
    /// Describes a run on these ports, and creates its tape.
    pub(crate) fn prepare(
        &self,
        kind: Kind,
        ports: &Ports,
        tape: &Path,
    ) -> Result<(Setup, Recorder)> {
        let setup = Setup {
            build: VERSION.into(),
            kind,
            instances: self.instances,
            client_urls: ports.urls(0),
            backup: self.backup.clone(),
        };
        let recorder = Recorder::create(tape, &setup, self.tape_bytes_max);
        Ok((setup, recorder.with_context(|| tape.display().to_string())?))
    }
}

/// The result of a run with real clients.
pub(crate) struct Served {
    pub(crate) outcome: Outcome,
    pub(crate) lag: Lag,
    /// What the verdict does not cover, and whether the tape is incomplete.
    pub(crate) remarks: Vec<String>,
}

/// Serves `user` on `ports` until it ends the run or a guarantee is violated, and records a tape.
pub(crate) fn run_live(
    setup: &Setup,
    ports: Ports,
    mut tape: Recorder,
    user: &mut dyn User,
) -> Result<Served> {
    let plan = setup.plan()?;
    let simulation = |outside: &mut dyn Outside| simulate(setup, &plan, false, outside);
    let ((outcome, mut remarks), lag) =
        live::run(ports, &mut tape, user, simulation).context("cannot serve the real sockets")?;

    if let Err(stopped) = tape.finish(outcome.trace_hash) {
        remarks.push(stopped.to_string());
    }
    Ok(Served { outcome, lag, remarks })
}

/// Starts a member from `backup` and ends the run, so that a bad file fails before any seed.
pub(crate) fn check_backup(backup: &[u8]) -> Result<()> {
    struct NoClients;

    impl Outside for NoClients {
        fn exchange(&mut self, _: Duration, _: Vec<Output>) -> Vec<Input> {
            vec![Input::End(None)]
        }
    }

    let setup =
        Setup { backup: Some(backup.into()), ..Setup::new(Kind::Idle { seed: 0, members: 1 }) };
    match simulate(&setup, &setup.plan()?, false, &mut NoClients).0.violation {
        Some(violation) => bail!(violation.text),
        None => Ok(()),
    }
}

fn simulate(
    setup: &Setup,
    plan: &Plan,
    keep_trace: bool,
    outside: &mut dyn Outside,
) -> (Outcome, Vec<String>) {
    isolated(plan.seed, || runner::serve(setup, plan, keep_trace, outside))
        .unwrap_or_else(|panic| (Outcome::panicked(plan, panic.to_string()), Vec::new()))
}

/// A run that was repeated from its tape, with its whole trace.
pub(crate) struct Replay {
    pub(crate) incident: Incident,
    pub(crate) outcome: Outcome,
    remarks: Vec<String>,
    /// The build that recorded the tape.
    build: String,
    ending: Ending,
}

impl Replay {
    pub(crate) fn run(path: &Path) -> Result<Replay> {
        let name = || path.display().to_string();
        let (setup, mut player) = Player::open(path).with_context(name)?;
        let plan = setup.plan().with_context(name)?;
        let (mut outcome, remarks) = simulate(&setup, &plan, true, &mut player);
        if let Some(record) = &mut outcome.record {
            record.title = format!("Replay of {}", printable(&name()));
        }

        let mut incident = Incident::of_seed(plan);
        incident.name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        Ok(Replay { incident, outcome, remarks, build: setup.build, ending: player.ending() })
    }

    /// Says how much of the recorded run was repeated. Fails if the replay differs from that run.
    pub(crate) fn fidelity(&self) -> Result<&'static str> {
        Ok(match self.ending {
            Ending::Complete { trace_hash } if trace_hash == self.outcome.trace_hash => {
                "The replay is identical to the recorded run."
            }
            Ending::Complete { .. } => bail!(
                "the replay differs from the recorded run, so its verdict is unreliable: the tape \
                 is from build {}, and this is {VERSION}",
                printable(&self.build)
            ),
            Ending::Full => "The run continued, but the tape stops at its size limit.",
            Ending::CutShort => "The tape is cut short, so the run may have continued.",
        })
    }

    /// Prints the remarks and the fidelity. Fails if the replay differs, or the run has failed.
    pub(crate) fn verify(self) -> Result<()> {
        for remark in &self.remarks {
            println!("note: {remark}");
        }
        println!("{}", self.fidelity()?);
        Ok(self.outcome.check()?)
    }
}
