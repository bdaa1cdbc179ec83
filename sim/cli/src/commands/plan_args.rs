//! The arguments that decide which plan a seed generates.

use crate::sweep::{Modes, Plans};
use anyhow::Result;
use clap::Args;
use sim_plan::Plan;
use sim_plan::nemesis::FaultChoice;
use sim_plan::options::Size;

#[derive(Args)]
pub(super) struct PlanArgs {
    /// safety, liveness, availability, crash-and-corrupt or majority-data-loss; idle (no faults);
    /// dense (busy clients, many faults); statefulset (auto-joining pods); store (the store
    /// fuzzer); or any (chosen by the seed)
    #[arg(long, default_value = "any")]
    mode: Modes,
    /// Inject only these faults (comma-separated): partitions, crashes, slow-fsync, clock-skew,
    /// network, pauses, disk-errors, corruption, membership, operations, overload, or single
    /// classes such as power-cut
    #[arg(long, value_name = "NAMES")]
    faults: Option<FaultChoice>,
    /// Initial cluster size, from 1 to 9 (default: chosen by the seed)
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=9))]
    members: Option<u8>,
    /// Generate large plans, as the deep search does
    #[arg(long)]
    large: bool,
}

impl PlanArgs {
    pub(super) fn plans(&self) -> Result<Plans> {
        let size = if self.large { Size::Large } else { Size::Small };
        let members = self.members.map(usize::from);
        Plans { modes: self.mode, size, faults: self.faults, members }.validated()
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

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Command, FromArgMatches};

    fn plans(arguments: &str) -> Result<Plans> {
        let parser = PlanArgs::augment_args(Command::new("sim").no_binary_name(true));
        let matches = parser.try_get_matches_from(arguments.split_whitespace())?;
        PlanArgs::from_arg_matches(&matches)?.plans()
    }

    #[test]
    fn printed_arguments_regenerate_the_plan() {
        let chosen = plans("--large --members 5 --faults clock-skew,crash").unwrap();

        assert_eq!(chosen.arguments(), " --faults crashes,clock-skew --members 5 --large");
        assert_eq!(plans(&chosen.arguments()).unwrap(), chosen);
    }

    #[test]
    fn every_seed_gets_a_valid_plan_of_the_chosen_size() {
        for members in 1..=9 {
            let plans = plans(&format!("--members {members}")).unwrap();
            for seed in 0..60 {
                let plan = plans.generate(seed);

                assert!(plan.options.members == members && plan.world.is_cluster(), "{plan:?}");
                assert_eq!(Plan::from_toml(&plan.to_toml()), Ok(plan));
            }
        }
    }

    #[test]
    fn impossible_combinations_are_rejected() {
        for (arguments, reason) in [
            ("--faults crashes,corruption --members 2", "`--faults corruption` needs at least 3"),
            ("--faults isolate --members 1", "`--faults isolate` needs at least 2"),
            ("--mode liveness --members 2", "`--mode liveness` needs at least 3"),
            ("--mode store --members 3", "sets the cluster size"),
            ("--mode dense --faults crashes", "its own faults"),
            ("--members 0", "1..=9"),
        ] {
            let error = plans(arguments).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
