//! Members that join, leave or change their address.
//!
//! - [`auto_join`]: members that add and promote themselves.
//! - [`changes`]: an operator adds, removes and restarts members.
//! - [`moved_members`]: peer URLs that change or are wrong.

mod auto_join;
mod changes;
mod moved_members;
