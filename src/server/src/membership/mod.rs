//! The tasks that look after this member's place in the cluster: its published URLs, its promotion,
//! the cluster version, and the log of missing members.
//!
//! Requests to change the members pass `service/cluster`, and then `node/conf_changes`.

pub(crate) mod auto_promote;
pub(crate) mod publish;
pub(crate) mod quorum;
pub(crate) mod versions;
