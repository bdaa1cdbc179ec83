//! The data that all tasks of one member share: its identity and limits, its state machine, its
//! view of the cluster, and the queues between its tasks.

/// The tokens, keys and passwords of users.
pub mod authenticator;
/// Memory limits that all callers share.
pub mod budget;
/// When the next checkpoint is due.
pub mod checkpointing;
/// The messages in the inbox of the consensus task.
pub mod event;
/// The file that keeps a member with an inconsistent log from starting.
pub mod halt_file;
/// The hashes of the state after the latest entries.
pub mod hash_history;
/// Changes the state of this member.
pub mod lifecycle;
/// Checks the order in which a thread takes locks.
pub mod lock_order;
/// Names members in log lines.
pub mod naming;
/// Requests that wait for their outcome.
pub mod pending;
pub mod quarantine;
/// The removal of compacted records, and the readers that hold it back.
pub mod removal;
pub mod replicated;
pub mod rng;
pub mod settings;
/// The quota, and the free space on the disk.
pub mod space;
/// The states of a member, and what it does in each.
pub mod state;
pub mod status;
/// Makes long transfers pause for the writes of clients.
pub mod throttle;
/// The tokens of users.
pub mod tokens;
/// The watchers of this member.
pub mod watchers;
