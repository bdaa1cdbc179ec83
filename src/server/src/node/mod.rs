//! The tasks that propose, write and apply log entries. They form a ring: `node` owns the consensus
//! core and hands entries to `log_writer`, which owns the log, and to `applier`, which changes the
//! state machine by them. Both report back to `node`.

pub mod applier;
pub mod apply_metrics;
pub mod compactor;
pub mod conf_changes;
pub mod leave;
pub mod log_remover;
pub mod log_writer;
pub mod raft_node;
pub mod reads;
pub mod reconfig_check;
pub mod rounds;
pub mod ticker;
pub mod violations;
