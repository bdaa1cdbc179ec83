//! Everything that happens before the tasks start: recovering from disk, bootstrapping or joining a
//! cluster, and converting a directory restored by etcd's tools.

pub(crate) mod adopt;
pub(crate) mod auto_join;
pub(crate) mod compatibility;
mod damaged_log;
mod etcd_leftovers;
pub(crate) mod first_state;
pub(crate) mod identity;
pub(crate) mod import_advice;
pub(crate) mod join;
pub(crate) mod lost_state;
pub(crate) mod neighbors;
mod other_volumes;
pub(crate) mod recovery;
pub(crate) mod server_config;
pub(crate) mod start_error;
pub(crate) mod statefulset;
