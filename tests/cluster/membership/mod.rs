//! Members that join, leave or change their address.
//!
//! - [`auto_join`]: members that add and promote themselves.
//! - [`changes`]: an operator adds, removes and restarts members.
//! - [`copies`]: processes that run on a copy of a member's data directory.
//! - [`moved_members`]: peer URLs that change or are wrong.

mod auto_join;
mod changes;
mod copies;
mod moved_members;
