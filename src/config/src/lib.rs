//! Server configuration from flags, environment variables or a YAML file.
//!
//! [`settings::load`] applies etcd's defaults and validation (`server/embed/config.go`), and
//! returns a [`settings::Config`] or a [`settings::ConfigError`] with a message for the operator.
//! As in etcd, flags take precedence over the environment, and a configuration file replaces both.
//! [`flags::FLAGS`] lists all flags, and [`security_warnings()`] reports what the settings expose
//! to unauthenticated clients. This crate performs no I/O, so the caller supplies all inputs.

pub mod auth_token;
mod automation;
pub mod duration;
pub mod flags;
mod gates;
pub mod go_syntax;
pub mod log;
mod origins;
mod protections;
mod raw;
mod security_warnings;
pub mod settings;
pub mod sources;
mod suggestions;
mod tls;
pub mod url;
pub mod user_limits;
mod value;
pub mod yaml;

pub use origins::Origins;
pub use security_warnings::security_warnings;
pub use tls::{PortTls, SUITES, Tls, Version};
