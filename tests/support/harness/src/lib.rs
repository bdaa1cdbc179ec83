//! Shared helpers for tests and benchmarks that run real processes.
//!
//! | to | use |
//! |---|---|
//! | start members on loopback | [`Cluster`] |
//! | run a continuous backup | [`Archiver`] |
//! | wait for a condition | [`eventually`], [`eventually_async`] |
//! | repeat an operation until it succeeds | [`retry`], [`retry_async`] |
//! | run a program | [`Run`], [`detcdctl`], [`detcdutl`] |
//! | run commands in one shell, and get the output of each | [`ShellSession`] |
//! | read a file of commands with their expected output | [`transcript`] |
//! | send an HTTP request | [`http`] |
//! | read a Prometheus metric | [`metrics`] |
//! | send and receive raw HTTP/2 frames | [`http2`] |
//! | send gRPC messages as raw bytes | [`grpc`] |
//! | cut, reset or refuse a client's request | [`faulty_proxy`] |
//! | give a program an unusable stdout or stderr | [`pipes`] |
//! | report that a test can't run on this machine | [`skip()`] |
//!
//! ```no_run
//! use harness::{Cluster, Run, binary, detcdctl, eventually, http};
//! use std::path::Path;
//! use std::time::Duration;
//!
//! let mut cluster = Cluster::start(Path::new(binary("detcd")), 3, &[])?;
//! let url = cluster.members[0].client_url.clone();
//! detcdctl(&url).args(["put", "key", "value"]).run_ok();
//!
//! cluster.kill(1)?;
//! cluster.kill(2)?;
//! eventually(Duration::from_secs(60), "the member is unhealthy", || {
//!     http::get(&url, "/health").status == 503
//! });
//! # Ok::<(), std::io::Error>(())
//! ```

pub mod certificates;
pub mod faults;
pub mod faulty_proxy;
pub mod forwarder;
pub mod grpc;
pub mod http;
pub mod http2;
pub mod metrics;
pub mod pipes;
pub mod simulator;
pub mod terminal;
pub mod test_run;
pub mod transcript;
pub mod usage;

mod archiver;
mod cargo;
mod cluster;
mod command;
mod connection_threads;
mod frozen;
mod scratch;
mod shell_session;
mod skip;
mod stable_names;
mod wait;

pub use archiver::Archiver;
pub use cargo::binary;
pub use cluster::{Cluster, Member};
pub use command::{Output, Run, assert_is_etcd, detcdctl, detcdutl, is_etcd, signal, wait_or_kill};
pub use frozen::FrozenFileSystem;
pub use scratch::{free_ports, scratch_dir};
pub use shell_session::ShellSession;
pub use skip::skip;
pub use stable_names::assert_stable;
pub use wait::{Wait, eventually, eventually_async, retry, retry_async};
