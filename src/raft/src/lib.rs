//! A deterministic, sans-I/O implementation of Raft. All randomness derives from a seed.
//!
//! The driver creates a [`RaftCore`] from a [`Config`] and the state [`Recovered`] from disk, and
//! feeds it ticks, [`Message`]s and proposals. Each [`Ready`] specifies what to write, send and
//! apply, and in which order. Time is measured in ticks and sizes in bytes.
//!
//! Requests that cannot currently be served fail with [`ProposeRejected`] or [`TransferRejected`].
//! A broken Raft guarantee is reported as a [`Violation`]. The core panics if it detects that the
//! driver has violated its contract.
//!
//! The design follows the Raft paper, Ongaro's thesis and etcd/raft. See `README.md` for the
//! driver's contract and an example, and `docs/internals/raft.md` for the rules and their
//! rationale.
//!
//! # Example
//!
//! A single node elects itself and commits a command. `examples/three_nodes.rs` adds a network.
//!
//! ```
//! use detcd_raft::{ConfState, Config, Entry, RaftCore, Recovered};
//!
//! /// Does what the core asks for, and returns the entries that were committed.
//! fn drive(core: &mut RaftCore) -> Vec<Entry> {
//!     let mut applied = Vec::new();
//!     while core.has_ready() {
//!         let ready = core.ready();
//!         // With peers, send `ready.messages` here.
//!
//!         if let Some(write) = ready.write {
//!             // Sync `write` to the disk here, and then send `write.messages`.
//!             core.persisted(write.seq);
//!         }
//!
//!         for entry in ready.committed {
//!             let index = entry.index;
//!             applied.push(entry);
//!             core.applied(index);
//!         }
//!     }
//!     applied
//! }
//!
//! let seed = 42; // In production, generate a random seed on every start.
//! let config = Config::new(1, seed);
//! let conf_state = ConfState { voters: [1].into(), learners: [].into() };
//! let mut core = RaftCore::new(config, Recovered { conf_state, ..Recovered::default() });
//!
//! // The only voter campaigns at its first tick, and wins once its vote is durable.
//! core.tick();
//! drive(&mut core);
//! assert!(core.is_leader());
//!
//! core.propose(vec!["x = 1".into()])?;
//! let committed = drive(&mut core);
//! assert_eq!(committed[0].data, "x = 1");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod candidate;
mod confchange;
mod config;
mod core;
mod election_restriction;
mod election_timer;
mod errors;
mod follower;
mod fork;
mod invariants;
mod leader;
mod lineage;
mod log;
mod message;
mod progress;
mod quorum;
mod random;
mod ready;
mod recovery;
mod role;
mod sole_voter;
mod stamp;
mod state;
mod step;
mod transition;
mod violation;
mod voting;
mod writes;

#[cfg(test)]
mod golden;

pub use self::core::RaftCore;
pub use config::{Config, Recovered};
pub use errors::{ProposeRejected, TransferRejected};
pub use lineage::{Continuity, Lineage, TermStart};
pub use message::{
    Anchor, ConfChange, ConfState, Entry, EntryKind, HardState, Index, Loss, Message, NodeId,
    Payload, Provenance, RejectHint, Term,
};
pub use progress::{ProgressState, ProgressView};
pub use quorum::majority;
pub use ready::{ReadState, Ready, RoleKind, SnapshotOffer, SoftState, Write};
pub use stamp::{Origin, Stamp, stamp_of};
pub use violation::Violation;
