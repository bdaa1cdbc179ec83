//! Shares the `detcd-state` state machine among a member's tasks.
//!
//! `replicated` has the lock and the write capabilities. The other modules hold local, unreplicated
//! data: recent hashes, watchers and reader pins.

mod hash_history;
mod member_name;
mod replicated;
mod sweep_progress;
mod watchers;

pub use replicated::State;
pub(crate) use replicated::{
    FullAccess, LeaseDeadlines, ReadGuard, Records, Repairs, WriteGuard, Writer,
};
pub(crate) use sweep_progress::{SweepPin, SweepProgress};
pub(crate) use watchers::{HubGuard, Watchers};
