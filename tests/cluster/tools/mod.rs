//! `detcdctl` and `detcdutl` with real members.
//!
//! - [`failover`]: long-running commands whose member fails.
//! - [`learner_endpoints`]: endpoints that are learners.
//! - [`wal_dump`]: `detcdutl wal dump`.

mod failover;
mod learner_endpoints;
mod wal_dump;
