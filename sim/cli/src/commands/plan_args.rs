//! The arguments that decide which plan a seed generates.

use crate::sweep::{Modes, Plans};
use anyhow::Result;
use clap::Args;
use sim_plan::Plan;
use sim_plan::options::Size;

#[derive(Args)]
pub(super) struct PlanArgs {
    /// safety, liveness, availability, crash-and-corrupt or majority-data-loss; idle (no faults);
    /// dense (busy clients, many faults); statefulset (auto-joining pods); store (the store
    /// fuzzer); or any (chosen by the seed)
    #[arg(long, default_value = "any")]
    mode: Modes,
    /// Generate large plans, as the deep search does
    #[arg(long)]
    large: bool,
}

impl PlanArgs {
    pub(super) fn plans(&self) -> Result<Plans> {
        Ok(Plans { modes: self.mode, size: if self.large { Size::Large } else { Size::Small } })
    }
}

#[derive(Args)]
pub(super) struct Seed {
    /// Seed to generate the plan from
    #[arg(long)]
    seed: u64,
    #[command(flatten)]
    plans: PlanArgs,
}

impl Seed {
    pub(super) fn plan(&self) -> Result<Plan> {
        Ok(self.plans.plans()?.generate(self.seed))
    }
}
