//! The circumstances that decide whether a guarantee is checked.

use sim_plan::{Plan, World};

/// What drives a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunKind {
    /// A plan with its own clients and faults.
    Plan,
    /// A test's script.
    Scenario,
    /// A scenario that has started a user's application, or a cluster whose data the model lacks.
    Application,
    /// A cluster that serves real clients, whose traffic is recorded.
    Served,
    /// The store fuzzer.
    Store,
    /// The pods of a StatefulSet.
    StatefulSet,
    /// A cluster in which a majority loses data.
    MajorityDataLoss,
}

impl RunKind {
    /// The kind with which the run of `plan` begins.
    pub(crate) fn of(plan: &Plan) -> RunKind {
        match plan.world {
            World::Cluster if plan.is_scripted => RunKind::Scenario,
            World::Cluster => RunKind::Plan,
            World::MajorityDataLoss => RunKind::MajorityDataLoss,
            World::StatefulSet => RunKind::StatefulSet,
            World::Store => RunKind::Store,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The history is being recorded.
    Recording,
    /// The history has been checked or is full. The scripts that follow check their own results.
    AfterHistory,
}

/// Who sent a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientKind {
    #[default]
    Workload,
    /// A script, which may provoke errors and delays on purpose, and asserts on them itself.
    Script,
}

/// Where a guarantee is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Scope {
    pub(crate) runs: &'static [RunKind],
    /// `None` for all phases.
    pub(crate) phase: Option<Phase>,
    /// `None` for all clients.
    pub(crate) client: Option<ClientKind>,
}

impl Scope {
    /// All phases and clients of these runs.
    pub(crate) const fn of(runs: &'static [RunKind]) -> Scope {
        Scope { runs, phase: None, client: None }
    }

    pub(crate) const fn while_recording(self) -> Scope {
        Scope { phase: Some(Phase::Recording), ..self }
    }

    pub(crate) const fn without_scripts(self) -> Scope {
        Scope { client: Some(ClientKind::Workload), ..self }
    }

    pub(crate) fn includes(&self, run: RunKind, phase: Phase) -> bool {
        self.runs.contains(&run) && self.phase.is_none_or(|only| only == phase)
    }
}
