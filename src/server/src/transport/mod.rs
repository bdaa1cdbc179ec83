//! Peer connections.
//!
//! `streams` holds a `peer` for every other member. Messages are queued in the peer's `outbox`, and
//! its `link` task keeps streams open for them over a route found by `peer_routes`. `incoming` is
//! the receiving end of such a stream.

pub(crate) mod batch;
pub(crate) mod copy_detector;
pub(crate) mod dialer;
pub(crate) mod incoming;
mod link;
mod outbox;
pub(crate) mod peer;
pub(crate) mod peer_log;
pub(crate) mod peer_routes;
pub(crate) mod prober;
pub(crate) mod pushes;
mod round_trip;
pub(crate) mod streams;
pub(crate) mod timeout;
pub(crate) mod transfers;
pub(crate) mod wire;
