//! The handles that the tasks of one member share. Each covers one subject, and `wiring` gives a
//! task only those that it uses.

mod authenticator;
mod budget;
mod checkpointing;
mod event;
mod halt_file;
mod hash_history;
mod lifecycle;
mod lock_order;
mod naming;
mod pending;
mod quarantine;
mod removal;
mod replicated;
mod rng;
mod settings;
mod space;
mod state;
mod status;
mod throttle;
mod tokens;
mod watchers;

pub use authenticator::Authenticator;
pub use budget::{Budget, Budgets, Share};
pub use checkpointing::{CheckpointOptions, Checkpointing};
pub use event::{Event, Installed, MemberChange, Swap};
pub use halt_file::HaltFile;
pub use lifecycle::{Lifecycle, StopReason};
pub use lock_order::Ordered;
pub use pending::PendingTable;
pub use quarantine::Quarantine;
pub use removal::{Removal, RemovalPin};
pub use replicated::{Everything, LeaseDeadlines, Records, Repairs, State, WriteGuard, Writer};
pub use rng::SharedRng;
pub(crate) use settings::{Limits, Settings};
pub use space::{Space, SpaceParts};
pub use state::{Calls, Change, Findings, MemberState};
pub use status::RaftStatus;
pub use throttle::{Pause, Throttle, Throttler};
pub use tokens::Tokens;
pub(crate) use watchers::Watchers;
