//! Raft consensus without input or output; its only randomness comes from a seed.
//!
//! The driver creates a [`RaftCore`] from a [`Config`] and the [`Recovered`] content of its disk,
//! and feeds it ticks, [`Message`]s and proposals. Each [`Ready`] then says what to write, send and
//! apply, and in which order. Time is counted in ticks, sizes in bytes.
//!
//! A request that can't be served now returns [`ProposeRefused`] or [`TransferRefused`]. Proof of a
//! broken guarantee is a [`Violation`]. A driver that breaks its contract causes a panic.
//!
//! The sources are the Raft paper, Ongaro's thesis and etcd/raft. `README.md` has the driver's
//! contract and an example; `docs/raft.md` explains the files in the order in which to read them.

mod candidate;
mod confchange;
mod core;
mod follower;
mod leader;
mod log;
mod message;
mod progress;
mod quorum;
mod read_index;
mod ready;
mod recovery;
mod state;
mod step;
mod violation;

#[cfg(test)]
mod golden;

pub use self::core::RaftCore;
pub use leader::{ProposeRefused, TransferRefused};
pub use message::{
    ConfChange, ConfState, Entry, EntryKind, HardState, Index, Loss, Message, NodeId, Payload,
    RejectHint, Term,
};
pub use progress::{ProgressState, ProgressView};
pub use quorum::majority;
pub use ready::{ReadState, Ready, RoleKind, SnapshotOffer, SoftState, Write};
pub use state::{Config, Recovered};
pub use violation::Violation;
