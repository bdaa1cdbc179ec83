//! Everything that happens before the tasks start: recovering from disk, bootstrapping or joining a
//! cluster, and converting a directory restored by etcd's tools.

pub(crate) mod auto_join;
pub(crate) mod compatibility;
mod corrupt_wal;
pub(crate) mod etcd_import;
mod etcd_leftovers;
pub(crate) mod identity;
pub(crate) mod import_advice;
pub(crate) mod initial_state;
pub(crate) mod join;
pub(crate) mod lost_state;
mod open;
mod other_volumes;
pub(crate) mod peer_probe;
pub(crate) mod recovery;
pub(crate) mod server_config;
pub(crate) mod start_error;
pub(crate) mod statefulset;
mod unstamped_history;
