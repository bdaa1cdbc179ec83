//! Background membership tasks: publishing this member's URLs, automatic promotion, updating the
//! cluster version, and logging missing members.
//!
//! Membership change requests go through `service/cluster` and then `node/conf_changes`.

pub(crate) mod auto_promote;
pub(crate) mod publish;
pub(crate) mod quorum;
pub(crate) mod versions;
