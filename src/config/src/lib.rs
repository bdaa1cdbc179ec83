//! The configuration of a server, from flags, environment variables or a file.
//!
//! `flags` contains the table of all flags and reads the command line and the environment. `yaml`
//! reads a file. Both return texts by flag name, which `settings` turns into a `settings::Config`
//! with etcd's defaults and checks. As in etcd, a flag has priority over the environment, and a
//! configuration file replaces both. `security_warnings` says what the settings leave open to
//! unauthenticated clients. This module does no input or output; the caller passes the texts.

pub mod auth_token;
pub mod duration;
pub mod flags;
mod raw;
mod security_warnings;
pub mod settings;
mod similar;
mod tls;
pub mod url;
pub mod yaml;

pub use security_warnings::security_warnings;
pub use tls::{PortTls, SUITES, Tls, Version};
