//! Scenarios: short, deterministic tests that script a simulated cluster.
//!
//! `cargo sim scenario NAME` runs one, and `docs/tutorials/scenarios.md` explains how to write
//! one. Start reading at `faults.rs`.

#![cfg(all(test, madsim))]

mod api;
mod applications;
mod cardinality;
mod catch_up;
mod checkers;
mod checkpoint_corruption;
mod clients;
mod clones;
mod cold_reads;
mod debugging;
mod etcd_bugs;
mod faults;
mod feature_versions;
mod firewalls;
mod guide;
mod hung_disks;
mod instance_faults;
mod leader_transfer;
mod leader_transfer_rules;
mod leases;
mod links;
mod long_runs;
mod member_states;
mod membership;
mod metrics;
mod plan_faults;
mod quorum;
mod reachable_memory;
mod real_client;
mod restarts;
mod reverts;
mod revision_jumps;
mod served;
mod slow_disks;
mod space;
mod support;
mod timeouts;
mod wal_corruption;

// Runs make many small allocations, at which mimalloc is fast.
#[global_allocator]
static ALLOCATOR: sim_machine::heap::CountingAllocator = sim_machine::heap::CountingAllocator;
