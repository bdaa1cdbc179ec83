//! The argument that names a run: a plan file, an incident, flight recordings or a seed.

use super::plan_args::PlanArgs;
use crate::incident::Incident;
use crate::real_outage::RealOutage;
use crate::recorded;
use crate::what_if::Change;
use anyhow::{Result, ensure};
use clap::Args;
use sim_bridge::tape;
use std::path::Path;

#[derive(Args)]
pub(super) struct Source {
    /// A plan file, an incident such as no-leader-partition, a tape, flight recordings or etcd logs
    #[arg(required_unless_present = "seed", conflicts_with_all = ["seed", "PlanArgs"])]
    pub(super) file: Option<String>,
    /// Seed to generate the plan from
    #[arg(long)]
    seed: Option<u64>,
    #[command(flatten)]
    plans: PlanArgs,
}

impl Source {
    pub(super) fn incident(&self) -> Result<Incident> {
        self.incident_with(&mut Vec::new())
    }

    /// The path of the tape, if that is what the argument names.
    pub(super) fn tape(&self) -> Option<&Path> {
        self.file.as_deref().map(Path::new).filter(|path| tape::is_tape(path))
    }

    /// For recordings, this takes the settings that describe the original outage out of `changes`.
    pub(super) fn incident_with(&self, changes: &mut Vec<Change>) -> Result<Incident> {
        ensure!(self.tape().is_none(), "a tape holds one exact run: it cannot be varied or shrunk");
        match self.seed {
            Some(seed) => Ok(Incident::of_seed(self.plans.plans()?.generate(seed))),
            None => {
                let file = self.file.as_deref().expect("clap requires a file or a seed");
                let path = Path::new(file);
                if recorded::is_recording(path) {
                    let text = RealOutage::read(&[path.into()], changes)?.plan_text()?;
                    return Ok(Incident::parse(path, &text)?);
                }
                Ok(Incident::read(file)?)
            }
        }
    }
}
