//! What the clients of all benchmarks share: connections, keys, requests, and when to send them.

mod connections;
mod data;
pub(crate) mod objects;
pub(crate) mod requests;
pub(crate) mod schedule;
mod stamps;
mod tickets;

pub(crate) use connections::{
    connect, connect_all, connect_leader_first, endpoint, find_leader, kv, make_certificates,
    urls_leader_first,
};
pub(crate) use data::{key, mix, shuffle, value};
pub(crate) use stamps::Stamps;
pub(crate) use tickets::Tickets;

/// The flag of a member for a quota that no benchmark reaches.
pub(crate) const LARGE_QUOTA: &str = "--quota-backend-bytes=68719476736";
