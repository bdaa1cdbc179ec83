//! The tasks that propose, write and apply log entries. They form a ring: `node` owns the consensus
//! core and hands entries to `log_writer`, which owns the log, and to `applier`, which changes the
//! state machine by them. Both report back to `node`.

/// Applies committed entries, and removes compacted records.
pub mod applier;
/// Updates the metrics for an applied entry.
pub mod apply_metrics;
pub mod compactor;
/// Proposes changes of the members.
pub mod conf_changes;
/// Stops a removed member.
pub mod leave;
/// Deletes old log segments.
pub mod log_remover;
/// Makes the log durable.
pub mod log_writer;
/// Runs the consensus core.
pub mod raft_node;
/// Linearizable reads that wait for their index.
pub mod reads;
/// Decides which membership changes a leader proposes.
pub mod reconfig_check;
/// Lets proposals share a round of replication.
pub mod rounds;
/// Turns the clock into ticks.
pub mod ticker;
/// Reports the broken guarantees that the core has found.
pub mod violations;
