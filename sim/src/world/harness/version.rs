//! The version of the binary that a member runs. Some members begin with an older one, which does
//! not know the operations on users, and are upgraded when they start again.

use crate::options::Options;
use detcd_server::ServerConfig;
use detcd_state::apply::operations;
use std::time::Duration;

/// The feature version of the operations that this process knows.
pub(crate) fn feature_version(options: &Options, member: usize, boot: u64) -> u32 {
    let is_old = boot == 1 && member < options.old_members;
    if is_old { 1 } else { operations::FEATURE_VERSION }
}

/// The settings of this process that no plan changes.
pub(crate) fn settings(options: &Options, member: usize, boot: u64) -> ServerConfig {
    let feature_version = feature_version(options, member, boot);
    let rollback_time = Duration::from_secs(3);
    // Passwords are hashed on the only thread here.
    ServerConfig { feature_version, rollback_time, bcrypt_cost: 4, ..ServerConfig::default() }
}
