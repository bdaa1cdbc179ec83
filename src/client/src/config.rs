//! The settings of a client.

use std::time::Duration;

/// Which cluster to call, as whom, and with which limits. An empty text means "not set".
///
/// Fields and defaults follow the flags of etcdctl, and errors name a field by its flag.
#[derive(Clone)]
pub struct Config {
    /// Each is `host:port`, or a URL with the scheme `http`, `https`, `unix` or `unixs`.
    pub endpoints: Vec<String>,
    /// The user to log in as.
    pub user: String,
    /// The password of `user`.
    pub password: String,
    /// A token (JWT) that is sent in place of a login.
    pub token: String,
    /// The path of a PEM file with the trusted CAs. Without it, those of the system are trusted.
    pub cacert: String,
    /// The path of a PEM file with the client certificate.
    pub cert: String,
    /// The path of a PEM file with the private key of `cert`.
    pub key: String,
    /// Accepts any server certificate.
    pub insecure_skip_tls_verify: bool,
    /// If set, an endpoint without a scheme uses no TLS, unless `cacert` or `cert` is set.
    pub insecure_transport: bool,
    /// The limit for connecting, for logging in, and for a call, each with all its retries.
    pub command_timeout: Duration,
    /// The limit for one attempt to connect.
    pub dial_timeout: Duration,
    /// The idle time after which a connection is pinged. A value below 10 s is raised to 10 s.
    pub keepalive_time: Duration,
    /// The connection is closed if the ping has no response within this time.
    pub keepalive_timeout: Duration,
    /// The size limit of a request of the KV service.
    pub max_request_bytes: usize,
    /// The size limit of a response of the KV service.
    pub max_recv_bytes: usize,
    /// Called with `endpoint: reason` for failures that a retry or a timeout would hide.
    pub on_warning: fn(&str),
    /// Called with `endpoint: outcome` for each attempt to connect.
    pub on_dial: fn(&str),
    /// Only for the simulated build: makes the channel to an endpoint, with another transport.
    pub open_channel: Option<fn(&str) -> detcd_proto::Channel>,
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
            on_warning: |_| {},
            on_dial: |_| {},
            open_channel: None,
        }
    }
}

impl Config {
    /// The same settings with a single endpoint.
    pub fn with_endpoint(&self, endpoint: &str) -> Config {
        Config { endpoints: vec![endpoint.to_string()], ..self.clone() }
    }
}
