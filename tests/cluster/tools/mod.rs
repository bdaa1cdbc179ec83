//! `detcdctl` and `detcdutl` with real members.
//!
//! - [`failover`]: long-running commands whose member fails.
//! - [`keep_alive`]: lease renewals that get no response.
//! - [`learner_endpoints`]: endpoints that are learners.
//! - [`logins`]: a first login that gets no response.
//! - [`lost_locks`]: jobs whose lock is lost.
//! - [`restarts`]: writes during graceful restarts.
//! - [`scripts`]: exit codes, standard streams and mutual exclusion when something fails.
//! - [`wal_dump`]: `detcdutl wal dump`.

mod failover;
mod keep_alive;
mod learner_endpoints;
mod logins;
mod lost_locks;
mod restarts;
mod scripts;
mod wal_dump;
