//! The interface between the consensus task (`node/raft_node`) and RPC handlers or other tasks.
//!
//! `requests` sends an `event` to the task's inbox. A write then waits in `pending` until its entry
//! is applied. `status` exposes this member's role and log progress.

mod event;
mod pending;
mod requests;
mod revocations;
mod status;

pub(crate) use event::{Event, FileCheck, Installed, MemberChange, ReadWait, Replacement};
pub(crate) use pending::PendingTable;
pub(crate) use pending::is_id_of;
pub(crate) use requests::Consensus;
pub use status::RaftStatus;
