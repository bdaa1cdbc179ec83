//! The handles that the tasks of one member share. Each covers one subject, and `wiring` gives a
//! task only those that it uses.

mod authenticator;
mod checkpointing;
mod event;
mod halt_file;
mod hash_history;
mod lifecycle;
mod lock_order;
mod memory_limit;
mod naming;
mod pending;
mod removal;
mod replicated;
mod rng;
mod settings;
mod state;
mod status;
mod throttle;
mod tokens;
mod watchers;

pub(crate) use authenticator::Authenticator;
pub use checkpointing::CheckpointOptions;
pub(crate) use checkpointing::{Backlog, Checkpointing};
pub(crate) use event::Event;
pub(crate) use event::{Installed, MemberChange, Swap};
pub(crate) use halt_file::HaltFile;
pub(crate) use lifecycle::Lifecycle;
pub use lifecycle::StopReason;
pub(crate) use lock_order::Ordered;
pub(crate) use memory_limit::{KeysDoNotFit, MemoryLimit};
pub(crate) use pending::PendingTable;
pub(crate) use removal::{Removal, RemovalPin};
pub(crate) use replicated::{
    Everything, LeaseDeadlines, Records, Repairs, State, WriteGuard, Writer,
};
pub(crate) use rng::SharedRng;
pub use settings::Limits;
pub(crate) use settings::Settings;
pub(crate) use state::{Calls, Change, Findings, MemberState};
pub(crate) use status::RaftStatus;
pub(crate) use throttle::{Pause, Throttle, Throttler};
pub(crate) use tokens::Tokens;
pub(crate) use watchers::Watchers;
