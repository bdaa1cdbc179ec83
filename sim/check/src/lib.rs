//! Checks simulation runs for guarantee violations.
//!
//! A run sends [observations](observation) to the [`oracle`], which passes them to the checkers.
//! These need no runtime or server, and are tested with invalid inputs that they must reject.
//!
//! | module | contents |
//! |---|---|
//! | [`checkers`], [`scope`] | the checkers, and the table of where each guarantee applies |
//! | [`view`] | what the observations have shown so far |
//! | [`guarantee`] | the checked guarantees |
//! | [`history`] | what the clients sent and received |
//! | [`model`], [`generator`] | the reference model and the request generator |
//! | [`api`] | the functions that compare a history with the model |
//! | [`causes`] | which failures each injected fault explains |
//! | [`availability`] | whether a cluster serves under a persistent degradation |
//! | [`diagnosis`] | whether the tools name the injected faults |
//! | [`explanation`] | what the log entries of a trace did, and which lines concern a key |
//! | [`trace`], [`coverage`], [`errors`], [`outcome`] | the results of a run |

// This crate is internal to the simulator and tests, so obvious items need no docs.
#![allow(missing_docs)]

pub mod api;
pub mod availability;
pub mod causes;
mod checker;
pub mod checkers;
pub mod coverage;
pub mod diagnosis;
pub mod errors;
pub mod expectation;
pub mod explanation;
pub mod guarantee;
pub mod history;
pub mod member_set;
pub mod model;
pub mod observation;
pub mod oracle;
pub mod outcome;
pub mod scope;
pub mod trace;
pub mod view;

pub use kv_model::generator;
