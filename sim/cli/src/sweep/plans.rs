//! Decides which kind of plan a seed generates.

use crate::run;
use anyhow::{Result, bail, ensure};
use sim_machine::random::SimRng;
use sim_plan::Plan;
use sim_plan::nemesis::FaultChoice;
use sim_plan::options::{Mode, Size};
use sim_report::sweep::{Origin, Subject};
use std::ops::Range;
use std::str::FromStr;
use std::sync::Arc;

/// The share of seeds in which a majority loses data, which Raft does not survive.
const MAJORITY_DATA_LOSS_PER_MILLE: u64 = 50;
/// The share of the remaining seeds whose members are the pods of a StatefulSet.
const STATEFULSET_PER_MILLE: u64 = 40;
/// The share of dense plans among the seeds not selected for either mode above.
const DENSE_PER_MILLE: u64 = 680;
/// From this seed on, dense and store plans vary their data, because more runs with a few small
/// keys rarely find another bug.
const VARIED_DATA_SEED_MIN: u64 = 500;

/// The seeds of a test of the store fuzzer with `count` runs, half of which vary their data.
pub(crate) fn store_seeds(count: u64) -> Range<u64> {
    let first = VARIED_DATA_SEED_MIN.saturating_sub(count / 2);
    first..first + count
}

/// How a seed becomes a plan. The default is that of `cargo test`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plans {
    pub(crate) modes: Modes,
    pub(crate) size: Size,
    /// The only faults to inject.
    pub(crate) faults: Option<FaultChoice>,
    /// The initial cluster size.
    pub(crate) members: Option<usize>,
}

/// The value of `--mode`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Modes {
    /// The seed also selects the mode.
    #[default]
    Any,
    Only(Mode),
    /// Busy clients, and a fault about every election timeout.
    Dense,
    /// The store fuzzer: one member without a network. It is never selected at random.
    Store,
    /// Two or all of three disks are damaged, rolled back or wiped.
    MajorityDataLoss,
    /// Pods that bootstrap, join and leave a cluster automatically, as in the Helm chart.
    StatefulSet,
    /// A nearly idle cluster without faults, to measure what that costs.
    Idle,
}

impl Plans {
    /// The runs of the store fuzzer.
    pub(crate) const STORE: Plans =
        Plans { modes: Modes::Store, size: Size::Small, faults: None, members: None };

    /// Rejects the combinations for which no plan can be generated.
    pub(crate) fn validated(self) -> Result<Plans> {
        let mode = self.modes.name();
        if self.faults.is_some() {
            ensure!(
                matches!(self.modes, Modes::Any | Modes::Only(Mode::Safety)),
                "--faults cannot be used with `--mode {mode}`, which decides on its own faults"
            );
        }

        let Some(members) = self.members else { return Ok(self) };
        let Some(members_min) = self.modes.members_min() else {
            bail!("--members cannot be used with `--mode {mode}`, which sets the cluster size");
        };
        ensure!(members >= members_min, "`--mode {mode}` needs at least {members_min} members");
        if let Some((members_min, name)) = self.faults.map(FaultChoice::members_min) {
            ensure!(
                members >= members_min,
                "`--faults {name}` needs at least {members_min} members"
            );
        }
        Ok(self)
    }

    /// What a sweep of these plans runs.
    pub(crate) fn subject(self) -> Subject<'static> {
        let origin = Origin {
            build: super::VERSION.into(),
            filters: self.arguments().trim().into(),
            repeat: format!("{} replay --seed {{seed}}", crate::incident::program()),
        };
        Subject { origin, run: Arc::new(move |seed| run::run(&self.generate(seed), false)) }
    }

    /// Generates the plan for a seed.
    pub(crate) fn generate(self, seed: u64) -> Plan {
        let Plans { size, members, .. } = self;
        if let Some(faults) = self.faults {
            return Plan::aimed(seed, size, faults, members);
        }

        let modes = self.modes_of(seed);
        let mut plan = match modes {
            Modes::Dense => Plan::dense(seed, size, members),
            Modes::Store => Plan::store(seed),
            Modes::Any => unreachable!("the seed has selected a mode"),
            Modes::Only(mode) => Plan::ordinary(seed, mode, size, members),
            Modes::MajorityDataLoss => Plan::majority_data_loss(seed),
            Modes::StatefulSet => Plan::statefulset(seed),
            Modes::Idle => Plan::idle(seed),
        };

        if seed >= VARIED_DATA_SEED_MIN && matches!(modes, Modes::Dense | Modes::Store) {
            plan.vary_data();
        }
        plan
    }

    /// The mode of a seed. Without an explicit mode, a few seeds simulate majority data loss or a
    /// StatefulSet, and two thirds of the rest get a dense plan, if the cluster size allows it.
    fn modes_of(self, seed: u64) -> Modes {
        if self.modes != Modes::Any {
            return self.modes;
        }

        let candidates = [
            (Modes::MajorityDataLoss, "beyond-raft", MAJORITY_DATA_LOSS_PER_MILLE),
            (Modes::StatefulSet, "has pods", STATEFULSET_PER_MILLE),
            (Modes::Dense, "is dense", DENSE_PER_MILLE),
        ];
        for (modes, label, per_mille) in candidates {
            if self.fits(modes) && SimRng::new(seed, label).chance(per_mille) {
                return modes;
            }
        }

        let ordinary = Modes::Only(Mode::generate(seed, self.size));
        if self.fits(ordinary) { ordinary } else { Modes::Only(Mode::Safety) }
    }

    /// Whether a mode can generate a cluster of the chosen size.
    fn fits(self, modes: Modes) -> bool {
        self.members.is_none_or(|members| modes.members_min().is_some_and(|min| members >= min))
    }

    /// The arguments that must follow `--seed N` to regenerate the same plan, such as ` --large`.
    pub(crate) fn arguments(self) -> String {
        let mut arguments = String::new();
        if self.modes != Modes::Any {
            arguments += &format!(" --mode {}", self.modes.name());
        }
        if let Some(faults) = self.faults {
            arguments += &format!(" --faults {faults}");
        }
        if let Some(members) = self.members {
            arguments += &format!(" --members {members}");
        }
        if self.size == Size::Large {
            arguments += " --large";
        }
        arguments
    }
}

impl Modes {
    /// The smallest cluster that can be chosen, or `None` if the mode sets the size itself.
    fn members_min(self) -> Option<usize> {
        match self {
            Modes::Any => Some(1),
            Modes::Only(mode) => Some(mode.members_min()),
            Modes::Dense => Some(3),
            Modes::Store | Modes::MajorityDataLoss | Modes::StatefulSet | Modes::Idle => None,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Modes::Any => "any",
            Modes::Only(mode) => mode.name(),
            Modes::Dense => "dense",
            Modes::Store => "store",
            Modes::MajorityDataLoss => "majority-data-loss",
            Modes::StatefulSet => "statefulset",
            Modes::Idle => "idle",
        }
    }
}

impl FromStr for Modes {
    type Err = anyhow::Error;

    fn from_str(name: &str) -> Result<Modes> {
        let mut all = Mode::ALL.map(Modes::Only).to_vec();
        all.extend([Modes::Dense, Modes::Store, Modes::MajorityDataLoss, Modes::StatefulSet]);
        all.extend([Modes::Idle, Modes::Any]);
        if let Some(modes) = all.iter().find(|modes| modes.name() == name) {
            return Ok(*modes);
        }

        let names: Vec<&str> = all.iter().map(|modes| modes.name()).collect();
        bail!("valid modes are {}", names.join(", "))
    }
}
