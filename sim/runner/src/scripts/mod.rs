//! End-of-run checks that need more time, more data or a more precise sequence than random faults
//! provide.

pub(crate) mod catch_up;
pub(crate) mod copies;
pub(crate) mod disaster;
pub(crate) mod large_keyspace;
pub(crate) mod lease_failover;
mod operations;
pub(crate) mod space;
pub(crate) mod wrong_urls;
