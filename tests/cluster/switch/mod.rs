//! A cluster follows another, takes its clients over, and gives them back
//! (`docs/tutorials/switch.md`).
//!
//! The source is a detcd, unless `DETCD_SOURCE` names an etcd that has its `etcdutl` beside it.
//!
//! - [`calls`]: the requests that these tests send.
//! - [`edge_cases`]: unusual requests, leases and topologies.
//! - [`faults`]: faults around a switch.
//! - [`pair`]: the two clusters.
//! - [`round_trips`]: a switch and the way back.

mod calls;
mod edge_cases;
mod faults;
mod pair;
mod round_trips;
