//! Decides which kind of plan a seed generates.

use anyhow::{Result, bail};
use sim_machine::random::SimRng;
use sim_plan::Plan;
use sim_plan::options::{Mode, Size};
use std::str::FromStr;

/// The share of seeds in which a majority loses data, which Raft does not survive.
const MAJORITY_DATA_LOSS_PER_MILLE: u64 = 50;
/// The share of the remaining seeds whose members are the pods of a StatefulSet.
const STATEFULSET_PER_MILLE: u64 = 40;
/// The share of dense plans among the seeds not selected for either mode above.
const DENSE_PER_MILLE: u64 = 680;
/// From this seed on, dense and store plans vary their data, because more runs with a few small
/// keys rarely find another bug.
const VARIED_DATA_SEED_MIN: u64 = 500;

/// How a seed becomes a plan. The default is that of `cargo test`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plans {
    pub(crate) modes: Modes,
    pub(crate) size: Size,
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
    pub(crate) const STORE: Plans = Plans { modes: Modes::Store, size: Size::Small };

    /// Generates the plan for a seed. Without an explicit mode, a few seeds simulate majority data
    /// loss or a StatefulSet, and two thirds of the rest get a dense plan.
    pub(crate) fn generate(self, seed: u64) -> Plan {
        let mut modes = self.modes;
        if modes == Modes::Any
            && SimRng::new(seed, "beyond-raft").chance(MAJORITY_DATA_LOSS_PER_MILLE)
        {
            modes = Modes::MajorityDataLoss;
        }
        if modes == Modes::Any && SimRng::new(seed, "has pods").chance(STATEFULSET_PER_MILLE) {
            modes = Modes::StatefulSet;
        }
        if modes == Modes::Any && SimRng::new(seed, "is dense").chance(DENSE_PER_MILLE) {
            modes = Modes::Dense;
        }

        let mut plan = match modes {
            Modes::Dense => Plan::dense(seed, self.size),
            Modes::Store => Plan::store(seed),
            Modes::Any => Plan::generate_sized(seed, None, self.size),
            Modes::Only(mode) => Plan::generate_sized(seed, Some(mode), self.size),
            Modes::MajorityDataLoss => Plan::majority_data_loss(seed),
            Modes::StatefulSet => Plan::statefulset(seed),
            Modes::Idle => Plan::idle(seed),
        };

        if seed >= VARIED_DATA_SEED_MIN && matches!(modes, Modes::Dense | Modes::Store) {
            plan.vary_data();
        }
        plan
    }

    /// The arguments that must follow `--seed N` to regenerate the same plan, such as ` --large`.
    pub(crate) fn arguments(self) -> String {
        let mut arguments = String::new();
        if self.modes != Modes::Any {
            arguments += &format!(" --mode {}", self.modes.name());
        }
        if self.size == Size::Large {
            arguments += " --large";
        }
        arguments
    }
}

impl Modes {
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
