//! Everything that happens before the tasks run: a member reads its disk, founds or joins a
//! cluster, or converts a directory of etcd's tools.

pub mod adopt;
pub mod first_state;
pub mod identity;
pub mod import_advice;
pub mod join;
pub mod lost_state;
pub mod neighbors;
pub mod recovery;
pub mod server_config;
pub mod start_error;
