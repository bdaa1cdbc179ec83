//! The daemon's real host: sockets, TLS, files, signals, threads and the allocator. The simulator
//! replaces this part of the server.

mod directories;
mod kubernetes;
mod local_cluster;
mod machine;
mod memory;
mod outputs;
mod signals;
mod supervisor;

use crate::{Host, HostError, Logs, Ports, run};
use detcd_config::auth_token::AuthToken;
use detcd_config::log::{LogOutput, LogRotation};
use detcd_config::settings::{Automation, Config};
use detcd_config::yaml;
use detcd_env::escape::printable;
use detcd_env::locks::Mutex;
use detcd_env::log::{FileOutput, Lines, print_last};
use detcd_env::recorder::NoRecorder;
use detcd_env::{Clock, Env, ProcessSignals, RealClock, RealDisk, Resolver, SystemSecrets};
use detcd_env::{Signal, descriptors, platform, wakeups};
use detcd_jwt::Jwt;
use detcd_net::Listen;
use detcd_net::tls::monitor::{FileStatus, Monitor};
use detcd_net::tls::{self, Listener, SocketOptions};
use detcd_proto::HttpService;
use detcd_rpc::http::Threads;
use detcd_server::{
    Dialer, Limits, MemoryLimit, Server, ServerConfig, StatefulSet, peer_http_service,
};
use detcd_state::auth::Signer;
use directories::Directories;
use futures::future::BoxFuture;
use outputs::FLUSH;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

pub use mimalloc::MiMalloc as Allocator;

/// How long to wait for blocking work, mostly fsyncs, after the server has stopped.
const RUNTIME_STOP: Duration = Duration::from_secs(2);

/// Runs the daemon with the arguments and variables of this process, until it stops. `version`
/// names the build, as in `0.3.0+1a2b3c4d`.
pub fn main(version: &'static str) -> ExitCode {
    if let Err(error) = machine::check_encoding() {
        return fail(&error.to_string());
    }

    let args: Vec<String> = std::env::args().skip(1).collect();
    match &args[..] {
        [command, rest @ ..] if command == "local-cluster" => return local_cluster::main(rest),
        [help, command] if help == "help" && command == "local-cluster" => {
            return local_cluster::main(&args[..1]);
        }
        _ => {}
    }

    detcd_env::set_signal_defaults();
    platform::current().use_small_pages();
    let variables: Vec<(String, String)> = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect();

    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(&format!("cannot start: {error}")),
    };
    let host = System {
        version,
        clock: Arc::new(RealClock::new()),
        certificates: Mutex::default(),
        shares_ca: Mutex::default(),
        directories: Arc::default(),
        client_command: local_cluster::client_command(),
    };
    let exit = runtime.block_on(run(&args, &variables, &host));
    runtime.shutdown_timeout(RUNTIME_STOP);
    ExitCode::from(exit.report(&host))
}

fn fail(text: &str) -> ExitCode {
    print_last(&format!("detcd: {}", printable(text)), FLUSH);
    ExitCode::FAILURE
}

/// The [`Host`] of a real process.
struct System {
    version: &'static str,
    clock: Arc<dyn Clock>,
    /// The certificate files whose expiry is monitored once the server has started.
    certificates: Mutex<Monitor>,
    /// This and `client_command` need file I/O, so they are computed before the ports open.
    shares_ca: Mutex<Option<bool>>,
    client_command: String,
    /// Set shortly after the server has started.
    directories: Arc<Signal<Option<Arc<Directories>>>>,
}

impl Host for System {
    fn version(&self) -> &'static str {
        self.version
    }

    fn read_file(&self, path: &str) -> io::Result<String> {
        yaml::to_text(detcd_env::text::read_file(path, yaml::FILE_BYTES_MAX)?)
    }

    fn complete(&self, config: Config) -> Config {
        let config = machine::complete(config);
        memory::fit_to_limit(config.memory_limit_bytes.unwrap_or(usize::MAX));
        config
    }

    fn clock(&self) -> Arc<dyn Clock> {
        self.clock.clone()
    }

    fn env(&self, config: &Config) -> Env {
        // This seed determines all of the server's random numbers except secrets.
        #[expect(clippy::disallowed_methods)]
        let seed = rand::random();
        let disk = if config.flags.unsafe_no_fsync {
            Arc::new(RealDisk::without_syncs())
        } else {
            Arc::new(RealDisk::default())
        };
        let secrets = Arc::new(SystemSecrets);
        Env { clock: self.clock.clone(), disk, seed, secrets, recorder: Arc::new(NoRecorder) }
    }

    fn signals(&self) -> io::Result<Box<dyn ProcessSignals>> {
        Ok(Box::new(signals::UnixSignals::new()?))
    }

    fn take_events(&self, logs: &Logs) {
        outputs::take_events(logs.clone());
    }

    fn open_output(
        &self,
        lines: &Arc<Lines>,
        output: &LogOutput,
        rotation: Option<LogRotation>,
    ) -> io::Result<()> {
        outputs::open(lines, output, rotation)
    }

    fn open_audit_log(&self, lines: &Arc<Lines>, path: &str) -> io::Result<()> {
        lines.start(FileOutput::new(Path::new(path), 0o600))
    }

    fn open_ports<'a>(&'a self, config: &'a Config) -> BoxFuture<'a, Result<Ports, HostError>> {
        Box::pin(async {
            let tls = tls::Ports::open(config, self.clock.clone())?;
            *self.certificates.lock() = tls.monitor;

            // The daemon warns if the peer CAs also accept client certificates, or if that is
            // unknown (`None`). The files were just read, so an error means that one is being
            // replaced, and the warning is left to the next startup.
            let shares_ca = tls::shares_ca(&config.tls, self.clock.wall()).unwrap_or(Some(false));
            *self.shares_ca.lock() = shares_ca;

            let client_tls = tls.clients.as_ref();
            let peer_tls = tls.members.as_ref();

            let clients =
                [&config.listen_client_urls[..], &config.listen_client_http_urls].concat();
            let reuses_port = config.flags.socket_reuse_port;
            let common = SocketOptions { reuses_port, ..Default::default() };
            let write_timeout = Some(config.raft_write_timeout);
            let for_peers = SocketOptions { write_timeout, ..common };
            // Under cgroups v2, the sockets of many clients count against the memory limit.
            let unsent_bytes_max = Some(MemoryLimit::of(config).socket_bytes());
            let for_clients = SocketOptions { unsent_bytes_max, ..common };
            let peers = &config.listen_peer_urls;
            let probes = &config.listen_metrics_urls;

            Ok(Ports {
                descriptors: descriptors::raise_limit(),
                peers: boxed(Listener::bind_all(peers, peer_tls, for_peers, "members").await?),
                clients: boxed(
                    Listener::bind_all(&clients, client_tls, for_clients, "clients").await?,
                ),
                probes: boxed(
                    Listener::bind_all(probes, tls.probes.as_ref(), for_clients, "metrics").await?,
                ),
                dialer: Dialer::new(tls.dialer, Resolver::default()),
                observes_process: true,
            })
        })
    }

    /// Adds the JWT signer, the StatefulSet, the core count and the limits for a small volume to
    /// `server`. Also starts the task that returns freed memory to the system.
    fn adjust_config(&self, server: ServerConfig) -> Result<ServerConfig, HostError> {
        tokio::spawn(memory::release_freed_memory(self.clock.clone()));

        let signer = signer(&server)?;
        let statefulset = if server.automation == Automation::StatefulSet {
            let api = Arc::new(kubernetes::ApiServer::new(self.clock.clone())?);
            Some(StatefulSet::new(&server.name, &server.peer_urls(), api)?)
        } else {
            None
        };
        let limits = Limits { cores: detcd_env::cores(), ..server.limits };
        Ok(directories::fit_to_volume(ServerConfig { signer, statefulset, limits, ..server }))
    }

    fn started(&self, server: &Server) -> HttpService {
        if platform::is_portable() {
            tracing::info!("using portable system calls instead of Linux-specific ones");
        }

        watch_directories(server, self.directories.clone());
        let monitor = std::mem::take(&mut *self.certificates.lock());
        watch_certificates(server, monitor);
        peer_http_service(server.peer_service())
    }

    fn connection_threads(&self, config: &Config) -> Option<Arc<Threads>> {
        connection_threads(config, &self.clock)
    }

    fn notify_supervisor(&self) {
        // The call blocks if the supervisor's socket is full, so it runs on the blocking pool.
        tokio::spawn(detcd_env::spawn_blocking(supervisor::notify_ready));
    }

    fn client_command(&self) -> String {
        self.client_command.clone()
    }

    fn shares_ca(&self, _config: &Config) -> Option<bool> {
        *self.shares_ca.lock()
    }

    fn check_files(&self, server: &Server) -> BoxFuture<'_, ()> {
        let handle = server.handle();
        Box::pin(async move {
            if let Some(directories) = self.directories.get() {
                directories.check_at_shutdown(&handle).await;
            }
        })
    }

    fn flush(&self, logs: &Logs) {
        Lines::flush(&logs.queues(), FLUSH);
    }

    /// A closed pipe, as in `detcd --version | head -1`, is not an error.
    fn print(&self, text: &str) -> io::Result<()> {
        match io::stdout().write_all(text.as_bytes()) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            written => written,
        }
    }

    fn print_last(&self, text: &str) {
        print_last(text, FLUSH);
    }
}

fn boxed(listeners: Vec<Listener>) -> Vec<Box<dyn Listen>> {
    listeners.into_iter().map(|listener| Box::new(listener) as _).collect()
}

/// Spawns the task that stops the member if its data directories are removed.
fn watch_directories(server: &Server, shared: Arc<Signal<Option<Arc<Directories>>>>) {
    let opened = Directories::open(server.data_dir());
    let handle = server.handle();
    tokio::spawn(async move {
        match opened.await {
            Ok(directories) => {
                let directories = Arc::new(directories);
                shared.set(Some(directories.clone()));
                directories.watch(&handle).await;
            }
            Err(error) => {
                tracing::warn!(
                    %error,
                    "cannot monitor the data directory; its removal will not be detected"
                );
            }
        }
    });
}

/// Spawns the task that follows changes to the TLS files, and exports their metrics.
fn watch_certificates(server: &Server, monitor: Monitor) {
    let handle = server.handle();
    tokio::spawn(async move {
        let ends = &handle.metrics.certificate_expiry_timestamp_seconds;
        let failed = &handle.metrics.tls_reload_failed;
        let export = |file: FileStatus| {
            failed.with_label_values(&[file.flag]).set(file.reload_failed.into());
            if let Some(end) = file.expires_at {
                ends.with_label_values(&[file.flag]).set(end);
            }
        };
        monitor.run(export, &*handle.clock).await;
    });
}

/// Starts the client connection threads.
fn connection_threads(config: &Config, clock: &Arc<dyn Clock>) -> Option<Arc<Threads>> {
    let count = config.connection_threads.unwrap_or_else(Threads::default_count);
    if count == 0 {
        return None;
    }
    match Threads::start(count) {
        Ok(threads) => {
            // This thread also needs the task that passes batched wake-ups between threads.
            tokio::spawn(wakeups::relay());
            // The allocator has per-thread caches, so every thread needs its own task to release
            // memory. `run` assigns tasks to the threads round-robin.
            for _ in 0..count {
                let clock = clock.clone();
                threads.run(move || drop(tokio::spawn(memory::release_freed_memory(clock))));
            }
            Some(Arc::new(threads))
        }
        Err(error) => {
            tracing::warn!(%error, count, "cannot start connection threads; using the main thread");
            None
        }
    }
}

/// The signer of JSON Web Tokens; `None` with simple tokens.
fn signer(config: &Config) -> Result<Option<Arc<dyn Signer>>, HostError> {
    let AuthToken::Jwt(jwt) = &config.auth_token else { return Ok(None) };
    let (signer, warning) = Jwt::open(jwt).map_err(|error| error.to_string())?;
    if let Some(warning) = warning {
        tracing::warn!("{warning}");
    }
    Ok(Some(Arc::new(signer)))
}
