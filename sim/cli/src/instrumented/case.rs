//! The test cases that a mutant runs against: simulator plans and batches of Raft fuzzer seeds.

use crate::incident::Incident;
use crate::run;
use anyhow::Result;
use sim_fuzzers::raft;
use sim_machine::random::fnv1a;
use sim_plan::Plan;
use std::ops::Range;

/// Starts the text form of [`Case::Raft`].
const RAFT_PREFIX: &str = "raft-fuzz ";

/// The unit for which coverage is recorded.
#[derive(Clone)]
pub(super) enum Case {
    Plan(Box<Plan>),
    /// Raft fuzzer seeds, which are batched because each takes only milliseconds.
    Raft(Range<u64>),
}

/// The result of running a [`Case`].
pub(super) enum CaseResult {
    /// The Raft fuzzer has no trace, so its hash covers the statistics of each run.
    Passed {
        trace_hash: u64,
    },
    Failed {
        guarantee: String,
    },
}

impl Case {
    /// Reads a file with the output of [`Case::to_text`].
    pub(super) fn read(file: &str) -> Result<Case> {
        let text = std::fs::read_to_string(file)?;
        if let Some(seeds) = text.strip_prefix(RAFT_PREFIX)
            && let Some((start, end)) = seeds.split_once("..")
        {
            return Ok(Case::Raft(start.parse()?..end.parse()?));
        }
        Ok(Case::Plan(Box::new(Incident::read(file)?.plan)))
    }

    pub(super) fn to_text(&self) -> String {
        match self {
            Case::Plan(plan) => plan.to_toml(),
            Case::Raft(seeds) => format!("{RAFT_PREFIX}{seeds:?}"),
        }
    }

    /// The case's first seed.
    pub(super) fn seed(&self) -> u64 {
        match self {
            Case::Plan(plan) => plan.seed,
            Case::Raft(seeds) => seeds.start,
        }
    }

    /// Runs the case on this thread, which must have been started by `isolated`.
    pub(super) fn run(&self) -> CaseResult {
        let outcome = match self {
            Case::Plan(plan) => run::simulate(plan, false),
            Case::Raft(seeds) => return fuzz_raft(seeds.clone()),
        };
        match outcome.violation {
            Some(violation) => {
                CaseResult::Failed { guarantee: format!("{:?}", violation.guarantee) }
            }
            None => CaseResult::Passed { trace_hash: outcome.trace_hash },
        }
    }
}

fn fuzz_raft(seeds: Range<u64>) -> CaseResult {
    let mut trace_hash = 0;
    for seed in seeds {
        match raft::run(seed, raft::STEPS) {
            Ok(stats) => trace_hash = fnv1a(trace_hash, format!("{stats:?}").as_bytes()),
            Err(violation) => return CaseResult::Failed { guarantee: violation.guarantee() },
        }
    }
    CaseResult::Passed { trace_hash }
}
