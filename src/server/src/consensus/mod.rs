//! How calls and other tasks reach the consensus task, `node/raft_node`.
//!
//! `requests` puts an `event` into its inbox. The caller of a write then waits in `pending` until
//! its entry is applied. `status` shows the role of this member and the progress of its log.

mod event;
mod pending;
mod requests;
mod revocations;
mod status;

pub(crate) use event::{Event, Installed, MemberChange, ReadWait, Swap};
pub(crate) use pending::PendingTable;
pub(crate) use pending::is_id_of;
pub(crate) use requests::Consensus;
pub use status::RaftStatus;
