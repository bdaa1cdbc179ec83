//! An etcd v3 API client that works with both detcd and etcd, modeled on etcd's `client/v3`.
//!
//! A [`Client`] dials all endpoints in its [`Config`] concurrently, keeps the first connection to a
//! serving member, and authenticates. One retry policy, in `retry.rs`, decides when a request is
//! sent again. A put, delete, transaction or other write that may have been applied is never
//! resent, unless clientv3 resends it too.
//!
//! ```no_run
//! use detcd_client::{Client, Config};
//! use detcd_proto::etcdserverpb::{PutRequest, RangeRequest};
//!
//! # async fn example() -> detcd_client::Result<()> {
//! let endpoints = vec!["10.0.0.1:2379".to_string(), "10.0.0.2:2379".to_string()];
//! let mut client = Client::connect(Config { endpoints, ..Config::default() }).await?;
//! let put = PutRequest { key: "color".into(), value: "blue".into(), ..PutRequest::default() };
//! client.call(put).await?;
//! let found = client.call(RangeRequest { key: "color".into(), ..Default::default() }).await?;
//! assert_eq!(found.kvs[0].value, "blue");
//! # Ok(())
//! # }
//! ```
//!
//! Errors are typed, so callers never need to match on messages. [`Error::is`] tests for an etcd
//! API error, and [`Error::dial_error`] explains a connection failure:
//!
//! ```
//! use detcd_client::{Client, Config, DialErrorKind};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() {
//! let config = Config::default().with_endpoint("127.0.0.1:1");
//! let Err(error) = Client::connect_once(config).await else { panic!("port 1 is in use") };
//! assert_eq!(error.dial_error().map(|dial| dial.kind), Some(DialErrorKind::Refused));
//! assert!(!error.is(detcd_proto::Error::NoLeader));
//! # }
//! ```
//!
//! | Task | API |
//! |---|---|
//! | send a unary request | [`Client::call`], with any [`Rpc`] |
//! | watch keys | [`ResumingWatch`], or [`Client::watch`] for a single stream |
//! | keep a lease alive | [`Session`] |
//! | hold a lock or win an election | [`KeyQueue`] |
//! | copy keys to another cluster | [`Mirror`] |
//! | retry a call on a generated stub | [`Client::recover`] |
//! | use a generated stub | [`Client::channel`] and [`Client::request`] |
//! | reach one endpoint, without authentication or retries | [`Connector`], [`StatusPage`] |

mod client;
mod config;
#[cfg_attr(madsim, path = "simulated_connector.rs")]
mod connector;
mod dial;
mod error;
mod key_queue;
mod lease;
mod mirror;
#[cfg(not(madsim))]
mod preface;
mod prefix;
mod resuming_watch;
mod retry;
mod rpc;
mod session;
mod status_page;
mod watch;
mod wire_error;

pub use client::Client;
pub use config::{Callback, Config, OpenChannel};
pub use connector::Connector;
pub use error::{ConfigError, DialError, DialErrorKind, Error, Result};
pub use key_queue::KeyQueue;
pub use mirror::{Mirror, MirrorError};
pub use prefix::prefix_range;
pub use resuming_watch::{ResumingWatch, cancel_reason};
pub use retry::Retry;
pub use rpc::Rpc;
pub use session::Session;
pub use status_page::StatusPage;
pub use watch::Watch;
pub use wire_error::{MemberProblem, WireError};
