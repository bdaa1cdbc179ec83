//! Members that join, leave or change their address.
//!
//! - [`auto_join`]: members that add and promote themselves.
//! - [`changes`]: an operator adds, removes and restarts members.
//! - [`cloned_members`]: processes that run on a copy of a member's data directory.
//! - [`peer_urls`]: peer URLs that change or are wrong.
//! - [`rejoin`]: `detcdctl member rejoin`.

mod auto_join;
mod changes;
mod cloned_members;
mod peer_urls;
mod rejoin;
