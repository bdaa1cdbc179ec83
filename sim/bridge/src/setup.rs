//! Everything besides the inputs that determines a run.

use serde::{Deserialize, Serialize};
use sim_plan::options::Transport;
use sim_plan::{InvalidPlan, Plan, service_faults};

/// The number of members that `add-member` can add to an idle cluster.
const SPARE_MEMBERS: usize = 2;

/// The flags that simulated members otherwise change. Simulated disks are in memory, so the flight
/// recording holds about half an hour instead of production's ten hours.
const FLAGS: [(&str, &str); 2] =
    [("watch-progress-notify-interval", "10m"), ("flight-recorder-bytes", "1048576")];

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setup {
    /// The version and commit of the simulator.
    pub build: String,
    pub kind: Kind,
    /// The number of sets of endpoints. Each is a separate machine in the simulation.
    pub instances: u8,
    /// The real URL that each member advertises to clients.
    pub client_urls: Vec<String>,
    /// The backup that the cluster starts from. A tape stores it after the other fields.
    #[serde(skip)]
    pub backup: Option<Vec<u8>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// `serve` without a plan.
    Idle { seed: u64, members: u8 },
    /// `serve` with the plan in this TOML text.
    Plan(String),
    /// `exec`, with the value of `--faults` (empty for all), or `None` for no random faults.
    Command { seed: u64, members: u8, faults: Option<String> },
}

impl Kind {
    /// The plan of the cluster, apart from its real addresses.
    pub fn plan(&self) -> Result<Plan, InvalidPlan> {
        let mut plan = match *self {
            Kind::Idle { seed, members } => {
                Plan { spare_members: SPARE_MEMBERS, ..production(seed, members) }
            }
            Kind::Command { seed, members, .. } => production(seed, members),
            Kind::Plan(ref text) => Plan::from_toml(text)?,
        };
        plan.is_endless = true;

        // The plan's description holds only for its own clients, and for its own end.
        plan.expect = None;
        plan.required_coverage.clear();

        // The control port accepts faults on single links, which only TCP has.
        plan.options.transport = Transport::Http2;
        Ok(plan)
    }
}

impl Setup {
    /// A run with one instance and an empty store, whose members advertise no real addresses.
    pub fn new(kind: Kind) -> Setup {
        Setup { build: String::new(), kind, instances: 1, client_urls: Vec::new(), backup: None }
    }

    pub fn plan(&self) -> Result<Plan, InvalidPlan> {
        let mut plan = self.kind.plan()?;
        for url in &self.client_urls {
            let mut options = plan.options.clone();
            options.flags.insert("advertise-client-urls".into(), url.clone());
            plan.member_options.push(options);
        }
        Ok(plan)
    }
}

/// The name of an instance in faults and timelines.
pub fn instance_name(instance: u8) -> String {
    format!("i{instance}")
}

/// What the random faults of `exec` can hit. Only the user could restart a killed command.
pub fn fault_targets(members: usize, instances: u8) -> service_faults::Setup {
    let instances = (0..instances).map(instance_name).collect();
    service_faults::Setup { members, instances, can_kill: false }
}

/// A cluster with production settings, and without clients or faults.
fn production(seed: u64, members: u8) -> Plan {
    let mut plan = Plan { seed, ..Plan::scripted() };
    plan.options.set_members(members.into());
    plan.options.flags.extend(FLAGS.map(|(name, value)| (name.into(), value.into())));
    plan
}
