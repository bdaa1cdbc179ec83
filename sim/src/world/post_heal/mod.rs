//! Scripts for the end of a run. Each needs more time, more data or a narrower order of steps than
//! a drawn plan has.

pub(crate) mod large_keyspace;
pub(crate) mod lease_failover;
pub(crate) mod planned;
pub(crate) mod rollback;
pub(crate) mod space;
pub(crate) mod wrong_urls;
