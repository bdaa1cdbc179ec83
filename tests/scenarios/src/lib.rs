//! Scenarios: short, deterministic tests that script a simulated cluster.
//!
//! `cargo sim scenario NAME` runs one, and `docs/tutorials/scenarios.md` explains how to write
//! one. Start reading at `faults.rs`.

#![cfg(all(test, madsim))]

mod api;
mod checkers;
mod etcd_bugs;
mod faults;
mod guide;
mod long_runs;
mod plan_faults;
