//! The daemon's interface to its machine, in addition to the server's `Env`.

use super::logs::Logs;
use detcd_config::log::{LogOutput, LogRotation};
use detcd_config::settings::Config;
use detcd_env::log::Lines;
use detcd_env::{Clock, Env, ProcessSignals};
use detcd_net::Listen;
use detcd_proto::HttpService;
use detcd_rpc::http::Threads;
use detcd_server::{Dialer, Server, ServerConfig, StartError};
use futures::future::BoxFuture;
use std::io;
use std::sync::Arc;

/// Why a host can't run the server. Each host has its own errors; the daemon only prints them.
pub type HostError = Box<dyn std::error::Error + Send + Sync>;

/// The machine that a daemon runs on, either real (`system`) or simulated. Methods are listed in
/// the order in which they are used.
pub trait Host: Send + Sync {
    /// The version and the commit of this build.
    fn version(&self) -> &'static str {
        env!("CARGO_PKG_VERSION")
    }

    /// Reads a file named in the configuration, such as `--config-file`.
    ///
    /// # Errors
    /// Fails if the file can't be read as UTF-8.
    fn read_file(&self, path: &str) -> io::Result<String>;

    /// Fills in the settings that come from the machine, such as its address and memory limit.
    fn complete(&self, config: Config) -> Config {
        config
    }

    /// The clock of [`Host::env`].
    fn clock(&self) -> Arc<dyn Clock>;

    /// Creates the server's environment, including its disk. Called after the logs are open,
    /// because it panics on a machine without entropy.
    fn env(&self, config: &Config) -> Env;

    /// Starts listening for process signals.
    ///
    /// # Errors
    /// Fails if the signal handlers can't be installed.
    fn signals(&self) -> io::Result<Box<dyn ProcessSignals>>;

    /// Routes this process's subsequent `tracing` events to `logs`.
    fn take_events(&self, logs: &Logs);

    /// Opens a log output and starts draining `lines` into it.
    ///
    /// # Errors
    /// Fails if the output can't be opened.
    fn open_output(
        &self,
        lines: &Arc<Lines>,
        output: &LogOutput,
        rotation: Option<LogRotation>,
    ) -> io::Result<()>;

    /// Opens the audit log and starts draining `lines` into it.
    ///
    /// # Errors
    /// Fails if the file can't be opened for writing.
    fn open_audit_log(&self, lines: &Arc<Lines>, path: &str) -> io::Result<()>;

    /// Adds machine-dependent settings to the server configuration.
    ///
    /// # Errors
    /// Fails if the machine can't support the configuration, for example if a JWT key is unusable
    /// or `--statefulset` is used outside a pod.
    fn adjust_config(&self, server: ServerConfig) -> Result<ServerConfig, HostError>;

    /// Binds all sockets. Methods called after this one must not block on disk I/O.
    ///
    /// # Errors
    /// Fails if a socket can't be bound or the TLS files can't be loaded.
    fn open_ports<'a>(&'a self, config: &'a Config) -> BoxFuture<'a, Result<Ports, HostError>>;

    /// Called if the server does not start. The daemon reports the error, and exits.
    fn start_failed(&self, _error: &StartError) {}

    /// Called once the server has started. Returns the service for its peer port.
    fn started(&self, server: &Server) -> HttpService;

    /// Starts the client connection threads, if any.
    fn connection_threads(&self, _config: &Config) -> Option<Arc<Threads>> {
        None
    }

    /// Notifies the process supervisor that the daemon is up.
    fn notify_supervisor(&self) {}

    /// Checks at shutdown that no other program has removed or replaced the server's files.
    fn check_files(&self, _server: &Server) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// The command that runs `detcdctl`.
    fn client_command(&self) -> String {
        "detcdctl".to_string()
    }

    /// Whether the peer CAs accept client certificates, or `None` if unknown.
    fn shares_ca(&self, _config: &Config) -> Option<bool> {
        Some(false)
    }

    /// Waits briefly for the outputs of `logs` to flush.
    fn flush(&self, logs: &Logs);

    /// Writes to standard output.
    ///
    /// # Errors
    /// Returns the I/O error if the write fails.
    fn print(&self, text: &str) -> io::Result<()>;

    /// Writes the process's final message to standard error, with a short timeout.
    fn print_last(&self, text: &str);
}

/// The sockets of one daemon.
pub struct Ports {
    /// The sockets of `--listen-client-urls` and `--listen-client-http-urls`.
    pub clients: Vec<Box<dyn Listen>>,
    /// The sockets of `--listen-peer-urls`.
    pub peers: Vec<Box<dyn Listen>>,
    /// The sockets of `--listen-metrics-urls`.
    pub probes: Vec<Box<dyn Listen>>,
    /// Opens connections to the other members.
    pub dialer: Dialer,
    /// The limit on open file descriptors.
    pub descriptors: u64,
    /// Whether `/metrics` includes process metrics.
    pub observes_process: bool,
}
