//! The requests, reference model and request generator that the tests share with the simulator.
//!
//! | item | contents |
//! |---|---|
//! | [`calls`] | the requests and responses of all RPCs, and how to send them |
//! | [`requests`] | constructors for common requests |
//! | [`summary`] | one-line descriptions of requests |
//! | [`Keys`] | the reference model of etcd's KV semantics |
//! | [`generator`] | random requests |
//! | [`porcupine`] | exports calls for an independent checker |

// This crate is internal to the simulator and tests, so obvious items need no docs.
#![allow(missing_docs)]

pub mod calls;
pub mod generator;
mod keys;
pub mod porcupine;
pub mod requests;
mod responses;
pub mod summary;

pub use keys::{Keys, Revisions, contains, revision_of};
