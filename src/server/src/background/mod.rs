//! The work that a member does by itself while it runs. Each file is one task, which sends ordinary
//! requests.

pub(crate) mod auto_compactor;
pub(crate) mod auto_promote;
pub(crate) mod publish;
pub(crate) mod quorum;
pub(crate) mod space_alarm;
pub(crate) mod state_check;
pub(crate) mod versions;
