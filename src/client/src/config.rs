//! Client configuration.

use crate::error::DialError;
use detcd_proto::Channel;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;

/// Receives a line for the user. It is called between lease renewals, so it must not block while
/// the client has a [`Session`](crate::Session).
pub type Callback = Arc<dyn Fn(&str) + Send + Sync>;

/// Connects to an endpoint.
pub type OpenChannel =
    Arc<dyn Fn(&str) -> BoxFuture<'static, Result<Channel, DialError>> + Send + Sync>;

/// A client's endpoints, credentials and limits. An empty string means "not set".
///
/// Fields and defaults mirror etcdctl's flags, and error messages refer to fields by flag name.
#[derive(Clone)]
pub struct Config {
    /// The endpoints, each either `host:port` or an `http`, `https`, `unix` or `unixs` URL.
    pub endpoints: Vec<String>,
    /// The user to authenticate as.
    pub user: String,
    /// The user's password.
    pub password: String,
    /// A token (JWT) to send instead of authenticating with a password.
    pub token: String,
    /// The path to a PEM file of trusted CAs. Defaults to the system's CAs.
    pub cacert: String,
    /// The path to the client certificate's PEM file.
    pub cert: String,
    /// The path to the PEM file with the private key for `cert`.
    pub key: String,
    /// Accepts any server certificate.
    pub insecure_skip_tls_verify: bool,
    /// Whether `host:port` and `unix` endpoints use plaintext. Ignored if `cacert`, `cert` or
    /// `insecure_skip_tls_verify` is set, or if the first endpoint requires TLS.
    pub insecure_transport: bool,
    /// The timeout for connecting, for authenticating and for each request, including retries.
    pub command_timeout: Duration,
    /// The timeout for a single connection attempt.
    pub dial_timeout: Duration,
    /// The idle time after which a connection is pinged. A value below 10 s is raised to 10 s.
    pub keepalive_time: Duration,
    /// How long to wait for a ping response before closing the connection.
    pub keepalive_timeout: Duration,
    /// The maximum size of a KV request.
    pub max_request_bytes: usize,
    /// The maximum size of a KV response.
    pub max_recv_bytes: usize,
    /// Called with `endpoint: reason` for failures that a retry or a timeout would hide.
    pub on_warning: Callback,
    /// Called with `endpoint: outcome` for each connection attempt.
    pub on_dial: Callback,
    /// Opens a channel to an endpoint over a custom transport. Used only in simulation builds.
    pub open_channel: Option<OpenChannel>,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            endpoints: vec!["127.0.0.1:2379".to_string()],
            user: String::new(),
            password: String::new(),
            token: String::new(),
            cacert: String::new(),
            cert: String::new(),
            key: String::new(),
            insecure_skip_tls_verify: false,
            insecure_transport: true,
            command_timeout: Duration::from_secs(5),
            dial_timeout: Duration::from_secs(2),
            keepalive_time: Duration::from_secs(2),
            keepalive_timeout: Duration::from_secs(6),
            max_request_bytes: 2 << 20,
            max_recv_bytes: i32::MAX as usize,
            on_warning: Arc::new(|_| {}),
            on_dial: Arc::new(|_| {}),
            open_channel: None,
        }
    }
}

impl Config {
    /// Returns a copy of this configuration with a single endpoint.
    pub fn with_endpoint(&self, endpoint: &str) -> Config {
        Config { endpoints: vec![endpoint.to_string()], ..self.clone() }
    }
}
