//! The work that a member does by itself while it runs. Each file is one task, which sends ordinary
//! requests.

pub mod auto_compactor;
pub mod publish;
pub mod quorum;
pub mod space_driver;
pub mod state_check;
pub mod versions;
