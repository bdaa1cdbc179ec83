//! The detcd daemon, which reads the configuration, starts a server, listens on its ports and
//! handles signals. It accesses the machine only through a [`Host`], so the simulator can run it
//! too. [`run`] is the entry point, and `system` is the real host.
//!
//! The server's tasks share one thread, as they do in the simulator. On machines with more than two
//! cores, additional threads serve clients ([`http::Threads`]).

mod failure;
mod host;
mod log_format;
mod logs;
mod scaling;
mod stall_monitor;
#[cfg(not(madsim))]
pub mod system;

use detcd_config::settings::{Automation, Config, ConfigError, GATES, Start};
use detcd_config::{security_warnings, settings, url};
use detcd_env::escape::{printable, printable_lines};
use detcd_env::flight::line::Writer;
use detcd_env::flight::{Observe, Recording};
use detcd_env::recorder::Tee;
use detcd_env::{DiskMonitor, Env, ProcessSignal, ProcessSignals, Signal};
use detcd_proto::ETCD_VERSION;
use detcd_rpc::http;
use detcd_rpc::http::{HostPolicy, HttpListener, Options};
use detcd_server::audit::{Audit, Rules};
use detcd_server::metrics::{Metrics, hex};
use detcd_server::{
    Handle, Server, ServerConfig, StartError, StopReason, check_supported, empty_member,
    find_cluster,
};
use failure::DaemonError;
use futures::future::{BoxFuture, LocalBoxFuture, OptionFuture};
use scaling::Scaling;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

pub use host::{Host, HostError, Ports};
pub use logs::Logs;

/// How long to wait for the flight recorder to flush at shutdown.
const FLIGHT_STOP: Duration = Duration::from_secs(2);

/// How the daemon exited.
pub struct Exit(ExitReason);

enum ExitReason {
    /// The command line requested only this help or version text.
    Printed(String),
    /// The configuration is invalid.
    Rejected(ConfigError),
    /// The configuration is valid, and the server has stopped or has failed to start.
    Ran(Logs, Result<(), DaemonError>),
}

/// Runs the daemon until it stops. `args` excludes the program name.
pub fn run<'a>(
    args: &'a [String],
    variables: &'a [(String, String)],
    host: &'a dyn Host,
) -> LocalBoxFuture<'a, Exit> {
    Box::pin(async move {
        Exit(match settings::load(args, variables, |path| host.read_file(path)) {
            Ok(Start::Help) => ExitReason::Printed(detcd_config::flags::help()),
            Ok(Start::Version) => {
                let own = host.version();
                // Scripts search for "etcd Version", which "detcd Version" would also match.
                ExitReason::Printed(format!("etcd Version: {ETCD_VERSION}\ndetcd release: {own}\n"))
            }
            Ok(Start::Run(config)) => {
                let config = host.complete(*config);
                let logs = Logs::new(&config, host.clock());
                let outcome = run_logged(&config, &logs, host).await;
                ExitReason::Ran(logs, outcome)
            }
            Err(error) => ExitReason::Rejected(error),
        })
    })
}

impl Exit {
    /// Writes the final output and returns the exit code: 2 for a usage error, 6 for a
    /// safety refusal or a halt, and 1 for any other failure. This may block, so call it after the
    /// runtime has stopped.
    pub fn report(self, host: &dyn Host) -> u8 {
        let (code, reason) = match self.0 {
            ExitReason::Printed(text) => return u8::from(host.print(&text).is_err()),
            ExitReason::Rejected(ConfigError::Usage(text)) => {
                (2, format!("{}\nRun 'detcd --help' for usage.", printable(&text)))
            }
            ExitReason::Rejected(ConfigError::Invalid(text)) => (1, printable(&text)),
            ExitReason::Ran(logs, Ok(())) => {
                host.flush(&logs);
                return 0;
            }
            ExitReason::Ran(logs, Err(DaemonError { code, level, reason, has_lines })) => {
                logs.push_last(level, &reason);
                host.flush(&logs);
                (code, if has_lines { printable_lines(&reason) } else { printable(&reason) })
            }
        };
        host.print_last(&format!("detcd: {reason}"));
        code
    }
}

/// Installs the signal handlers, opens the logs and runs the server.
async fn run_logged(config: &Config, logs: &Logs, host: &dyn Host) -> Result<(), DaemonError> {
    let source = host
        .signals()
        .map_err(|error| DaemonError::fatal(format!("cannot wait for signals: {error}")))?;
    host.take_events(logs);
    logs.open(
        config,
        |lines, output| host.open_output(lines, output, config.log.rotation),
        |lines| host.open_audit_log(lines, &config.flags.audit_log),
    )
    .map_err(DaemonError::fatal)?;

    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    log_settings(config, host.version());

    let mut env = host.env(config);
    let clock = env.clock.clone();
    let disk_monitor = DiskMonitor::new(clock.clone());
    env.disk = disk_monitor.wrap(env.disk);

    let serving = Box::pin(serve(config, env, &disk_monitor, Signals { source, logs }, host));
    tokio::select! {
        biased;
        ended = serving => ended,
        never = stall_monitor::log_disk_stalls(&disk_monitor, &*clock) => match never {},
    }
}

/// The signals of the process. They are only handled while `stop` is awaited.
struct Signals<'a> {
    source: Box<dyn ProcessSignals>,
    logs: &'a Logs,
}

impl Signals<'_> {
    /// Completes at the next SIGINT or SIGTERM. Meanwhile, SIGHUP reopens the logs.
    async fn stop(&mut self) {
        let signal = loop {
            match self.source.next().await {
                ProcessSignal::Hangup => self.logs.reopen(),
                ProcessSignal::Interrupt => break "interrupt",
                ProcessSignal::Terminate => break "terminated",
            }
        };
        // These strings match etcd's.
        tracing::info!(signal, "received signal; shutting down");
    }
}

/// Binds the ports, starts the server, and serves until it stops.
async fn serve(
    config: &Config,
    mut env: Env,
    disk_monitor: &Arc<DiskMonitor>,
    mut signals: Signals<'_>,
    host: &dyn Host,
) -> Result<(), DaemonError> {
    let logs = signals.logs;
    let clock = env.clock.clone();

    let server_config = prepare(config, &env, disk_monitor, host).await?;

    // Bind the ports first, so that a port conflict is detected before the data directory is
    // modified.
    let ports = host.open_ports(config).await.map_err(DaemonError::fatal)?;
    let audit = match &logs.audit {
        Some(file) => {
            let rules = Rules::parse(&config.flags.audit_rules).map_err(DaemonError::fatal)?;
            Some((rules, file.clone()))
        }
        None => None,
    };

    let flight = record_flight(config, &mut env, disk_monitor);
    let reader = flight.as_ref().map(|flight| flight.reader.clone());

    let server_config = ServerConfig { dialer: ports.dialer.clone(), ..server_config };
    let scaling = Scaling::new(&server_config, &env);

    // While the server starts, its ports already respond to probes and to other members.
    let policy = host_policy(config);
    let Ports { clients, probes, peers, .. } = &ports;
    let empty = empty_member(&server_config, &env);
    let waits = Signal::new(None);
    let serve_empty = http::starting::serve_empty(peers, &empty, &policy, &clock);
    let member = (config.name.as_str(), &waits);
    let serve_starting =
        http::starting::serve(clients, probes, member, reader.as_deref(), &policy, &clock);
    let start = start(server_config, env, serve_empty, &waits);
    let started = tokio::select! {
        biased;
        // Startup is crash-safe, so it can be canceled at any point.
        () = signals.stop() => None,
        started = start => Some(started),
        () = serve_starting => unreachable!("future never completes"),
    };

    let ended = match started {
        Some(Ok(server)) => {
            let _observer = flight.as_ref().map(|flight| observe(flight, &server));
            set_up_metrics(config, logs, &server.handle().metrics);
            let audit = audit.map(|(rules, file)| Audit::new(rules, file, &server.handle()));
            let options = Options {
                descriptors: ports.descriptors,
                max_concurrent_streams: config.max_concurrent_streams,
                gateway: config.flags.enable_grpc_gateway,
                policy,
                audit,
                threads: None,
                keepalive_interval: config.grpc_keepalive_interval,
                keepalive_timeout: config.grpc_keepalive_timeout,
                ready_deadline: clock.now() + config.flags.wait_cluster_ready_timeout,
                observes_process: ports.observes_process,
                disk_monitor: Some(disk_monitor.clone()),
                flight: reader,
            };
            let ports = OpenPorts::open(&server, ports, options, config, host);
            run_until_signal(server, ports, config, signals, scaling, host).await
        }
        Some(Err(error)) => {
            host.start_failed(&error);
            Err(DaemonError::from(error))
        }
        None => Ok(()),
    };

    if let Some(flight) = flight {
        flight.finish(ended.as_ref().err().map(|failure| &failure.reason), FLIGHT_STOP).await;
    }
    ended
}

/// The host names and origins that the client ports accept.
fn host_policy(config: &Config) -> HostPolicy {
    HostPolicy::new(&config.cors, &config.host_whitelist).advertising(&config.advertise_client_urls)
}

/// Completes the server configuration, and rejects a data directory that must not be modified, even
/// by the flight recorder. This does blocking file I/O, so it must run before the ports open.
async fn prepare(
    config: &Config,
    env: &Env,
    disk_monitor: &Arc<DiskMonitor>,
    host: &dyn Host,
) -> Result<ServerConfig, DaemonError> {
    let server_config = ServerConfig {
        version: host.version(),
        disk_monitor: Some(disk_monitor.clone()),
        ..ServerConfig::new(config)
    };
    let server_config = host.adjust_config(server_config).map_err(DaemonError::fatal)?;

    check_supported(&*env.disk, &server_config.data_dir).await?;
    Ok(server_config)
}

/// Starts the server. With `--auto-join`, a member without data first searches for a cluster to
/// join. During the search, `serve_empty` tells peers that this member has no data, and `waits`
/// holds the status message that the health probes report.
async fn start(
    mut config: ServerConfig,
    env: Env,
    serve_empty: BoxFuture<'_, ()>,
    waits: &Signal<Option<String>>,
) -> Result<Server, StartError> {
    if config.automation >= Automation::Join {
        config = find_cluster(config, &env, serve_empty, waits).await?;
    }
    Server::start(config, env).await
}

/// Logs the settings most useful for diagnosing incidents, under their flag names.
fn log_settings(config: &Config, version: &str) {
    let mut initial_members = Vec::new();
    for (name, urls) in &config.initial_cluster {
        initial_members.extend(urls.iter().map(|url| format!("{name}={url}")));
    }

    tracing::info!(
        "etcd-version" = ETCD_VERSION,
        "detcd-version" = version,
        "name" = config.name,
        "data-dir" = &*config.data_dir.to_string_lossy(),
        "wal-dir" = &*config.wal_dir.clone().unwrap_or_default().to_string_lossy(),
        "listen-peer-urls" = join_urls(&config.listen_peer_urls),
        "listen-client-urls" = join_urls(&config.listen_client_urls),
        "listen-metrics-urls" = join_urls(&config.listen_metrics_urls),
        "initial-advertise-peer-urls" = join_urls(&config.initial_advertise_peer_urls),
        "advertise-client-urls" = join_urls(&config.advertise_client_urls),
        "initial-cluster" = initial_members.join(","),
        "initial-cluster-token" = config.flags.initial_cluster_token,
        "force-new-cluster" = config.force_new_cluster,
        "heartbeat-interval" = config.heartbeat_ms,
        "election-timeout" = config.election_ms,
        "pre-vote" = config.flags.pre_vote,
        "snapshot-count" = config.flags.snapshot_count,
        "snapshot-catchup-entries" = config.flags.snapshot_catchup_entries,
        "quota-backend-bytes" = config.quota_backend_bytes,
        "memory-limit-bytes" = config.memory_limit_bytes,
        "max-request-bytes" = config.max_request_bytes,
        "max-txn-ops" = config.flags.max_txn_ops,
        "auto-compaction" = ?config.auto_compaction,
        // etcd's value for a member without a v2 store.
        "v2-deprecation" = "write-only",
        "starting"
    );
}

fn join_urls(urls: &[url::Url]) -> String {
    url::texts(urls).join(",")
}

/// Sets up the daemon-level metrics.
fn set_up_metrics(config: &Config, logs: &Logs, metrics: &Metrics) {
    logs.show_losses(metrics);
    if config.has_extensive_metrics {
        metrics.time_calls();
    }
    for (gate, stage) in GATES {
        // Beta features are on by default. `AllBeta` is a switch for all of them, not a feature.
        let is_default = stage == "BETA" && gate != "AllBeta";
        let is_on = i64::from(config.feature_gates.get(gate).copied().unwrap_or(is_default));
        metrics.feature_enabled.with_label_values(&[gate, stage]).set(is_on);
    }
}

/// Serves until a signal arrives or the server stops by itself, then drains in-flight requests
/// unless a second signal arrives.
async fn run_until_signal(
    server: Server,
    ports: OpenPorts,
    config: &Config,
    mut signals: Signals<'_>,
    scaling: Option<Scaling>,
    host: &dyn Host,
) -> Result<(), DaemonError> {
    let handle = server.handle();
    // A scaled-down pod delays shutdown until it is removed or gets a second signal.
    let signalled = async {
        signals.stop().await;
        let Some(scaling) = &scaling else { return };
        tokio::select! {
            biased;
            () = signals.stop() => {}
            () = scaling.delay_shutdown() => {}
        }
    };
    let scales = OptionFuture::from(scaling.as_ref().map(|scaling| scaling.run(&handle)));
    tokio::select! {
        biased;
        () = signalled => {}
        _ = server.stopped() => {}
        () = announce(&server, config, host) => {}
        Some(()) = scales => {}
    }

    // Shut down gracefully. A second signal skips the remaining steps.
    tracing::info!("stopping");
    let drained = async {
        server.begin_shutdown().await;
        ports.clients.drained().await;
        host.check_files(&server).await;
        server.checkpoint_before_shutdown().await;
    };
    tokio::select! {
        biased;
        () = signals.stop() => {}
        () = drained => {}
    }

    let reason = handle.lifecycle.stop_reason();
    server.stop();
    ports.close().await;

    // If the StatefulSet still includes a removed member's pod, the pod restarts without its data
    // and rejoins the cluster.
    if reason == Some(StopReason::Removed)
        && let Some(scaling) = &scaling
        && scaling.is_within_replica_count().await
    {
        let moved = scaling.move_data_aside().await;
        moved.map_err(|error| {
            DaemonError::fatal(format!("cannot move the removed member's data: {error}"))
        })?;
    }
    reason.map_or(Ok(()), failure::after_stop)
}

/// Starts the flight recorder in the data directory, unless it is turned off, and adds it to `env`.
fn record_flight(config: &Config, env: &mut Env, monitor: &Arc<DiskMonitor>) -> Option<Recording> {
    let bytes = config.flags.flight_recorder_bytes;
    if bytes == 0 {
        return None;
    }
    let writer = Writer {
        name: config.name.clone(),
        members: config.initial_cluster.len(),
        heartbeat_ms: config.heartbeat_ms,
        election_ms: config.election_ms,
        ..Writer::default()
    };
    let dir = config.data_dir.join("flight");
    let flight =
        Recording::start(env.disk.clone(), monitor.clone(), env.clock.clone(), writer, dir, bytes);
    env.recorder = Arc::new(Tee(env.recorder.clone(), flight.recorder.clone()));
    Some(flight)
}

/// Lets the flight recorder sample the server's status until the returned guard is dropped.
fn observe(flight: &Recording, server: &Server) -> Arc<dyn Observe> {
    let observer: Arc<dyn Observe> = Arc::new(stall_monitor::ServerObserver(server.handle()));
    flight.recorder.observe(&observer);
    observer
}

/// The tasks that serve all ports. What they serve depends on the state of the member.
struct OpenPorts {
    clients: Arc<HttpListener>,
    is_closed: Arc<Signal<bool>>,
    tasks: Vec<JoinHandle<()>>,
}

impl OpenPorts {
    /// Spawns a task that serves each probe, peer and client listener.
    fn open(
        server: &Server,
        listeners: Ports,
        options: Options,
        config: &Config,
        host: &dyn Host,
    ) -> OpenPorts {
        let handle = server.handle();
        let probes = HttpListener::probes(&handle, options.clone());
        let peers = HttpListener::peers(&handle, host.started(server), options.clone());
        let threads = host.connection_threads(config);
        let clients = HttpListener::clients(&handle, Options { threads, ..options });

        let is_closed = Arc::new(Signal::new(false));
        let mut tasks = Vec::new();
        for (listeners, port) in
            [(listeners.probes, &probes), (listeners.peers, &peers), (listeners.clients, &clients)]
        {
            for listener in listeners {
                let is_closed = is_closed.clone();
                let shutdown = async move { _ = is_closed.wait_for(|is_closed| *is_closed).await };
                let task = tokio::spawn(http::serve(listener, port.clone(), Box::pin(shutdown)));
                // `close` does not wait for the peer port, because its streams never end.
                if !Arc::ptr_eq(port, &peers) {
                    tasks.push(task);
                }
            }
        }
        tokio::spawn(server.log_missing_members());
        OpenPorts { clients, is_closed, tasks }
    }

    /// Closes the ports and waits until the last client responses have been sent.
    async fn close(self) {
        self.is_closed.set(true);
        futures::future::join_all(self.tasks).await;
    }
}

/// Logs readiness and notifies the supervisor. Never completes.
async fn announce(server: &Server, config: &Config, host: &dyn Host) {
    let handle = server.handle();
    let cluster = hex(handle.settings.cluster_id);
    let local = hex(handle.settings.member_id);

    // Tools wait for these etcd messages (docs/reference/compatibility.md).
    tracing::info!("cluster-id" = cluster, "local-member-id" = local, "starting local member");
    tracing::info!("local-member-id" = local, "now serving peer/client/metrics");
    tokio::select! {
        biased;
        () = server.ready() => {}
        () = handle.clock.sleep(config.flags.wait_cluster_ready_timeout) => {
            let state = handle.lifecycle.member_state();
            tracing::warn!(
                state = state.name(),
                "this member {}; until it is ready, it rejects clients and serves only /status, \
                 /metrics and the probes",
                state.reason()
            );
        }
    }

    // The supervisor is notified even without a quorum. Otherwise systemd would kill this member,
    // or never start the members that are ordered after it.
    host.notify_supervisor();
    server.ready().await;

    let published = "published local member to cluster through raft";
    tracing::info!("cluster-id" = cluster, "local-member-id" = local, "{published}");
    tracing::info!(service = "", status = "SERVING", "grpc service status changed");
    for url in config.listen_client_urls.iter().chain(&config.listen_client_http_urls) {
        if url.is_secure() {
            tracing::info!(address = url.text, "serving client traffic securely");
        } else {
            tracing::info!(
                address = url.text,
                "serving client traffic insecurely; this is strongly discouraged!"
            );
        }
    }

    let endpoints = url::texts(&config.advertise_client_urls).join(",");
    tracing::info!(endpoints, "ready to serve client requests");
    // With TLS, the command would need the client's TLS files, which the member does not know.
    if !config.advertise_client_urls.iter().any(|url| url.is_secure()) {
        tracing::info!("try it: {} --endpoints={endpoints} put hello world", host.client_command());
    }
    log_security(&handle, config, host);
    std::future::pending().await
}

/// Logs whether authentication is enabled, and warns about unauthenticated access.
fn log_security(handle: &Handle, config: &Config, host: &dyn Host) {
    let has_auth = handle.state.read().auth.is_enabled();
    tracing::info!(authentication = if has_auth { "on" } else { "off" }, "authentication status");

    for warning in security_warnings(config, Some(has_auth), host.shares_ca(config)) {
        tracing::warn!("{warning}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_config::settings::load;
    use detcd_env::ManualClock;
    use detcd_env::log::{Condition, MemOutput};
    use futures::FutureExt;

    #[test]
    fn sighup_reopens_logs_and_a_stalled_log_does_not_delay_shutdown() {
        let loaded = load(&["--audit-log=a".to_string()], &[], |_| Ok(String::new()));
        let Ok(Start::Run(config)) = loaded else { panic!("{loaded:?}") };
        let logs = Logs::new(&config, Arc::new(ManualClock::new()));
        let audit = logs.audit.clone().unwrap();
        let output = MemOutput::default();
        let mut drain = Box::pin(audit.drain(output.clone()));
        let (send, source) = tokio::sync::mpsc::channel(1);
        let mut signals = Signals { source: Box::new(source), logs: &logs };

        for condition in [Condition::Working, Condition::Stalled] {
            output.set(condition);
            send.try_send(ProcessSignal::Hangup).unwrap();
            assert_eq!(signals.stop().now_or_never(), None);
            assert_eq!(((&mut drain).now_or_never(), output.opens()), (None, 1));
        }

        send.try_send(ProcessSignal::Terminate).unwrap();
        assert_eq!(signals.stop().now_or_never(), Some(()));
    }
}
