//! The replicated state machine: everything that a log entry may change.
//!
//! Every member applies the same entries in the same order, so apply must be deterministic: its
//! result may depend only on the entry and the preceding state, never on clocks, randomness or
//! local settings. Nondeterministic values (lease IDs, remaining TTLs, tokens) are chosen before
//! proposing and carried in the request. The only local input is the member's monotonic time, which
//! the lessor uses for deadlines. Deadlines are not replicated.
//!
//! - `validation`: the checks that a request must pass before it is proposed.
//! - `operations`: the name, cost, blocking alarms and required permission of each operation.
//! - `permission`: authorization checks.
//! - `request`: encodes requests as log entries and decodes them.
//! - `outcome`: an entry's response, watch events and membership change.
//! - `machine`: `StateMachine` itself.
//! - `membership_log`: the membership after entries that are not applied yet.
//! - `forced_jump`: the entry that jumps the revision after a forced start.
//! - `lineage`: the stamps and the origin, which tell two histories of a cluster apart.
//! - `compatibility`: decides whether this build can interpret a checkpoint or an entry.
//! - `snapshot`: converts the state machine to and from a checkpoint.
//! - `buckets`: converts the state machine to and from etcd's database format, for backups.
//!
//! A deterministic error, which every replica produces for the same request, is returned as the
//! response. Any other failure is a bug and panics before replicas can diverge.

pub mod buckets;
pub mod compatibility;
mod forced_jump;
pub mod lineage;
pub(crate) mod machine;
mod membership_log;
pub mod operations;
pub(crate) mod outcome;
pub(crate) mod permission;
pub mod request;
pub(crate) mod snapshot;
pub mod validation;

pub use forced_jump::forced_jump;
pub use machine::{ApplyingEntry, InvalidEntry, Position, StateMachine};
pub use membership_log::members_after;
pub use outcome::{AuthEvent, LeaseEvent, Outcome, Response, RevisionChanges};
pub use permission::Authorizer;
pub use snapshot::{
    BadSection, Image, encode_sections, jumps_section, recorded_hash, recorded_lineage,
    recorded_members,
};
