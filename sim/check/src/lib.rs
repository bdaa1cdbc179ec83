//! Checks simulation runs for guarantee violations.
//!
//! Checkers are functions of recorded data and need no runtime or server. They are tested with
//! mutants, and with invalid histories that they must reject.
//!
//! | module | contents |
//! |---|---|
//! | [`guarantee`] | the checked guarantees |
//! | [`history`] | what the clients sent and received |
//! | [`model`], [`generator`] | the reference model and the request generator |
//! | [`api`] | the checkers that compare a history with the model |
//! | [`invariants`] | checkers for internal state, such as votes and queues |
//! | [`causes`] | which failures each injected fault explains |
//! | [`availability`] | whether a cluster serves under a persistent degradation |
//! | [`diagnosis`] | whether the tools name the injected faults |
//! | [`explanation`] | what the log entries of a trace did, and which lines concern a key |
//! | [`trace`], [`coverage`], [`outcome`] | the results of a run |

// This crate is internal to the simulator and tests, so obvious items need no docs.
#![allow(missing_docs)]

pub mod api;
pub mod availability;
pub mod causes;
pub mod coverage;
pub mod diagnosis;
pub mod expectation;
pub mod explanation;
pub mod guarantee;
pub mod history;
pub mod invariants;
pub mod model;
pub mod outcome;
pub mod trace;

pub use kv_model::generator;
