//! Implements the two command-line tools. The binaries in `bin/` only call their `main` functions.
//!
//! [`detcdctl`] talks to a running cluster, like etcdctl. [`detcdutl`] works on files, like
//! etcdutl. The other modules are shared by both.

// This comes first, because its macros replace `println!` and the like in the modules below.
#[macro_use]
mod stdio;
mod version;

mod backups;
mod command_line;
pub mod detcdctl;
pub mod detcdutl;
mod help;
mod local_error;
mod local_hint;

use workspace_hack as _;
