//! Short benchmarks that print detcd's figures beside those of etcd, or of an older detcd.

mod closed_loop;
pub(crate) mod flood;
mod quiet_client;
mod rounds;
pub(crate) mod size;
mod watchers;
pub(crate) mod workloads;
