//! The simulator: runs the whole server, as it ships, under faults that are drawn from a seed.
//!
//! A seed draws a plan. A plan is data; running it gives a trace and a verdict. See
//! `docs/simulation.md`. Only `world` and what it uses need the simulated runtime; everything else
//! is ordinary code and is tested in both builds.

/// What `scenario` needs of the simulated runtime.
mod backend;
/// The checkers, each under the name of its guarantee.
pub mod checker;
mod cli;
/// The clock of one simulated node.
pub mod clock;
/// Coverage points: named states that a sweep should reach.
pub mod coverage;
/// The directories of one member.
pub mod directories;
/// The disk of one simulated node.
pub mod disk;
/// The faults that a plan can have, and their targets.
pub mod fault;
/// Fuzzed requests, with boundary values.
pub mod fuzzed;
/// Writes what clients saw as JSON, for an independent linearizability checker.
pub mod histories;
/// The records of what the clients asked and were answered.
pub mod history;
/// Incident files: plans that are kept with their stories.
pub mod incident;
/// A sequential model of the key-value service.
pub mod model;
/// Puts known bugs back and measures which checkers catch them.
pub mod mutants;
/// The nemesis: draws the faults of a plan.
pub mod nemesis;
/// How a simulated cluster is set up.
pub mod options;
/// The result of a run.
pub mod outcome;
/// A plan: everything that a run depends on.
pub mod plan;
/// Many consensus cores in one loop, with unreliable messages and disks.
pub mod raft_fuzz;
/// Random streams that are seeded by name.
pub mod random;
/// Makes a plan with the faults of a real cluster's flight recordings.
pub mod replan;
/// Runs one plan, and turns a panic into a verdict.
pub mod run;
/// Runs your own service beside a simulated cluster. This module is made for other projects, and
/// stays stable.
pub mod scenario;
/// Shrinks a failing plan.
pub mod shrink;
/// Runs many seeds.
pub mod sweep;
/// The type of simulated time.
pub mod time;
/// Timers that set only one timer of the runtime.
pub mod timer;
/// The trace: one line for each event, and a hash over all lines.
pub mod trace;
/// Translates between the model's requests and the messages of the API.
pub mod wire;
/// Draws the requests of the clients.
pub mod workload;
/// A cluster of real servers in the simulated runtime.
#[cfg(madsim)]
pub mod world;
#[cfg(not(madsim))]
#[path = "no_world.rs"]
mod world;

pub use cli::main;
