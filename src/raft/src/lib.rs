//! Raft consensus without input or output. The driver calls the methods of `RaftCore` and gets back
//! a `Ready`, which lists what to write, send and apply.
//!
//! This folder uses no socket, file, clock or runtime. Its only randomness comes from a seed.
//!
//! Read in this order:
//!
//! 1. `message`: the basic types (term, index, entry) and the messages between members.
//! 2. `quorum`: how majorities are counted.
//! 3. `log`: the entries in memory, and how far they are written, persisted, committed and applied.
//! 4. `progress`: what a leader knows of one follower, and how much it may have in flight to it.
//! 5. `confchange`: how membership changes, one server at a time.
//! 6. `read_index`: linearizable reads without a log entry.
//! 7. `ready`: what the driver must do, and the order in which it must do it. `violation`: the
//!    proofs of a broken guarantee that it may contain.
//! 8. `state`, then `follower`, `candidate`, `leader`: the rules of the Raft paper, role by role.
//! 9. `step`: which handler a message goes to, by its term and its content.
//! 10. `core`: `RaftCore`, the methods that the driver calls.
//!
//! `docs/raft.md` explains the same in prose, and says what differs from etcd/raft.

mod message;

mod log;
mod progress;
mod quorum;

mod confchange;
mod read_index;
mod ready;
mod violation;

mod state;

mod candidate;
mod follower;
mod leader;
mod step;

mod core;

#[cfg(test)]
mod golden;

pub use self::core::RaftCore;
pub use leader::ProposeRefused;
pub use message::{
    ConfChange, ConfState, Entry, EntryKind, HardState, Index, Message, NodeId, Payload,
    RejectHint, Term,
};
pub use quorum::majority;
pub use ready::{ReadState, Ready, RoleKind, SnapshotOffer, SoftState, Write};
pub use state::{Config, Recovered};
pub use violation::Violation;
