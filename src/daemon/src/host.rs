//! What the daemon needs of its machine, beside the `Env` of its server.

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

/// The machine of one daemon: the real one (`system`), or one of the simulator. The methods are
/// listed in the order of their use.
pub trait Host: Send + Sync {
    /// The version and the commit of this build.
    fn version(&self) -> &'static str {
        env!("CARGO_PKG_VERSION")
    }

    /// Reads a file that the settings name, such as that of `--config-file`.
    fn read_file(&self, path: &str) -> io::Result<String>;

    /// Fills in the settings that come from the machine, such as its address and memory limit.
    fn complete(&self, config: Config) -> Config {
        config
    }

    /// The clock of [`Host::env`].
    fn clock(&self) -> Arc<dyn Clock>;

    /// The disk and the rest of what the server uses. It is called once the logs are open, because
    /// it panics on a machine without entropy.
    fn env(&self, config: &Config) -> Env;

    /// Begins to receive the signals of this process.
    fn signals(&self) -> io::Result<Box<dyn ProcessSignals>>;

    /// From now on, passes the `tracing` events of this process to `logs`.
    fn take_events(&self, logs: &Logs);

    /// Opens an output of the log, and drains `lines` into it from now on.
    fn open_output(
        &self,
        lines: &Arc<Lines>,
        output: &LogOutput,
        rotation: Option<LogRotation>,
    ) -> io::Result<()>;

    /// Opens the audit log, and drains `lines` into it from now on.
    fn open_audit_log(&self, lines: &Arc<Lines>, path: &str) -> io::Result<()>;

    /// Adds the settings of the server that depend on the machine.
    fn fit(&self, config: &Config, server: ServerConfig) -> Result<ServerConfig, HostError>;

    /// Binds all sockets. No method that is called later may wait for a disk.
    fn open_ports<'a>(&'a self, config: &'a Config) -> BoxFuture<'a, Result<Ports, HostError>>;

    /// Called if the server does not start. The daemon reports the error, and exits.
    fn refused(&self, _error: &StartError) {}

    /// Called once the server has started. Returns the service for its peer port.
    fn started(&self, server: &Server) -> HttpService;

    /// Starts the threads for the connections of clients, if there are any.
    fn connection_threads(&self, _config: &Config) -> Option<Arc<Threads>> {
        None
    }

    /// Tells the supervisor of this process that it has come up.
    fn notify_supervisor(&self) {}

    /// The command that runs `detcdctl`.
    fn client_command(&self) -> String {
        "detcdctl".to_string()
    }

    /// Whether the CAs of members accept the certificates of clients; `None` if that is unknown.
    fn shares_ca(&self, _config: &Config) -> Option<bool> {
        Some(false)
    }

    /// Gives the outputs of `logs` a moment for their last lines.
    fn flush(&self, logs: &Logs);

    /// Writes to the standard output.
    fn print(&self, text: &str) -> io::Result<()>;

    /// Writes the last line of this process to the standard error, or gives up soon.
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
    /// The most files and sockets that may be open.
    pub descriptors: u64,
    /// Whether `/metrics` shows the figures of this process.
    pub observes_process: bool,
}
