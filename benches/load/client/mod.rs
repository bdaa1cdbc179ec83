//! Client code shared by all benchmarks: connections, keys, requests and scheduling.

pub(crate) mod auth;
mod connections;
mod data;
pub(crate) mod objects;
pub(crate) mod requests;
pub(crate) mod schedule;
mod timestamps;

pub(crate) use connections::{
    connect, connect_all, connect_leader_first, find_leader, kv, make_certificates,
};
pub(crate) use data::{key, mix, shuffle, text, value};
pub(crate) use timestamps::Timestamps;

/// A server flag that sets a quota no benchmark reaches.
pub(crate) const LARGE_QUOTA: &str = "--quota-backend-bytes=68719476736";
