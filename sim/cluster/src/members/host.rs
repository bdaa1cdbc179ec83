//! A simulated machine that runs the production daemon from argument parsing to exit.

use crate::event_log::SharedEventLog;
use crate::event_log::tracer::Tracer;
use crate::network::addresses::peer_address;
use crate::network::sockets::{self, SimListener};
use crate::network::{host_names, http};
use detcd_config::log::{LogOutput, LogRotation};
use detcd_config::settings::Config;
use detcd_config::url::Url;
use detcd_daemon::{self as daemon, Host, HostError, Logs, Ports};
use detcd_env::locks::Mutex;
use detcd_env::log::{Lines, MemOutput};
use detcd_env::recorder::{NoRecorder, Tee};
use detcd_env::{Clock, Env, MemDisk, ProcessSignal, ProcessSignals};
use detcd_net::{Connect, Listen, Route};
use detcd_proto::{Channel, HttpService};
use detcd_server::{
    Dialer, Kubernetes, Server, ServerConfig, StartError, StatefulSet, peer_http_service,
    serve_peers_for_tests,
};
use futures::future::BoxFuture;
use madsim::runtime::NodeHandle;
use madsim::task::NodeId;
use sim_machine::secrets::SimSecrets;
use sim_plan::options::Options;
use sim_plan::settings::Flags;
use sim_settings::{CONFIG_FILE, CommandLine};
use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

/// The limit on open files and sockets.
const DESCRIPTORS: u64 = 4096;

/// The machine of one process.
pub struct Machine {
    member: usize,
    options: Options,
    env: Env,
    event_log: SharedEventLog,
    /// The process acts as an older build, with the plan's `old_feature_version`.
    pub is_old: bool,
    /// Where the process writes its log (first) and its audit log (second).
    pub outputs: [MemOutput; 2],
    /// Called once the server has started.
    pub on_start: Box<dyn Fn(&Server) + Send + Sync>,
    /// Called if the server does not start.
    pub(crate) on_start_error: Box<dyn Fn(&StartError) + Send + Sync>,
    /// Returns the service of the peer port. If members do not communicate over TCP, it also serves
    /// it through madsim's tonic.
    pub(crate) serve_peers: Box<dyn Fn(&Server) -> HttpService + Send + Sync>,
    /// The API server, if the process runs in a pod.
    pub kubernetes: Option<Arc<dyn Kubernetes>>,
    /// Sends signals to the process.
    pub kill: mpsc::Sender<ProcessSignal>,
    signals: Mutex<Option<mpsc::Receiver<ProcessSignal>>>,
    config_file: String,
    last_line: Mutex<String>,
}

/// The environment of a process whose events no checker sees.
pub fn unobserved(clock: Arc<dyn Clock>, disk: MemDisk, seed: u64) -> Env {
    let secrets = Arc::new(SimSecrets::new(!seed));
    Env { clock, disk: Arc::new(disk), seed, secrets, recorder: Arc::new(NoRecorder) }
}

impl Machine {
    /// The machine at the address of `member`.
    pub fn new(member: usize, options: &Options, env: Env, event_log: SharedEventLog) -> Machine {
        let (kill, signals) = mpsc::channel(8);
        Machine {
            member,
            options: options.clone(),
            env,
            event_log,
            is_old: false,
            outputs: Default::default(),
            on_start: Box::new(|_| {}),
            on_start_error: Box::new(|_| {}),
            serve_peers: Box::new(move |server| serve_plain_peer_port(server, member)),
            kubernetes: None,
            kill,
            signals: Mutex::new(Some(signals)),
            config_file: String::new(),
            last_line: Mutex::default(),
        }
    }

    /// Runs the daemon on the current node. Returns its exit code, and its last line on stderr.
    pub async fn run(mut self, flags: Flags) -> (u8, String) {
        let CommandLine { args, variables, file } = CommandLine::new(self.options.source, flags);
        self.config_file = file;
        let code = daemon::run(&args, &variables, &self).await.report(&self);
        (code, self.last_line.into_inner())
    }

    /// Listens on the port of each URL at this machine's address. The URLs' hosts are ignored.
    async fn bind(&self, urls: &[Url]) -> io::Result<Vec<Box<dyn Listen>>> {
        let mut listeners: Vec<Box<dyn Listen>> = Vec::new();
        for url in urls {
            let address = SocketAddr::new(peer_address(self.member).ip(), url.port);
            listeners.push(Box::new(SimListener::bind(address).await?));
        }
        Ok(listeners)
    }
}

impl Host for Machine {
    fn read_file(&self, path: &str) -> io::Result<String> {
        if path != CONFIG_FILE {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(self.config_file.clone())
    }

    fn clock(&self) -> Arc<dyn Clock> {
        self.env.clock.clone()
    }

    fn env(&self, _: &Config) -> Env {
        let mut env = self.env.clone();
        if let Some(tracer) = Tracer::new(&self.event_log, self.member) {
            env.recorder = Arc::new(Tee(env.recorder, Arc::new(tracer)));
        }
        env
    }

    fn signals(&self) -> io::Result<Box<dyn ProcessSignals>> {
        let signals = self.signals.lock().take();
        Ok(Box::new(signals.expect("a machine runs one process")))
    }

    /// Routes the `tracing` events of the current node to `logs`.
    fn take_events(&self, logs: &Logs) {
        let node = madsim::plugin::node();
        LOGS.with_borrow_mut(|all| {
            // Replace the logs of the node's previous process.
            all.retain(|(other, ..)| *other != node);
            all.push((node, logs.clone(), Tracer::new(&self.event_log, self.member)));
        });
    }

    fn open_output(
        &self,
        lines: &Arc<Lines>,
        _: &LogOutput,
        _: Option<LogRotation>,
    ) -> io::Result<()> {
        drain(lines.clone(), self.outputs[0].clone());
        Ok(())
    }

    fn open_audit_log(&self, lines: &Arc<Lines>, _: &str) -> io::Result<()> {
        drain(lines.clone(), self.outputs[1].clone());
        Ok(())
    }

    /// Binds simulated listeners for all URLs of `config`, and creates the dialer for peers.
    fn open_ports<'a>(&'a self, config: &'a Config) -> BoxFuture<'a, Result<Ports, HostError>> {
        Box::pin(async {
            let resolver = host_names::resolver(&self.options, &self.env.clock, &self.event_log);
            let clients =
                [&config.listen_client_urls[..], &config.listen_client_http_urls].concat();
            Ok(Ports {
                peers: self.bind(&config.listen_peer_urls).await?,
                clients: self.bind(&clients).await?,
                probes: self.bind(&config.listen_metrics_urls).await?,
                dialer: if sockets::carry_grpc() {
                    Dialer::new(Arc::new(OverTcp), resolver)
                } else {
                    Dialer::plain(resolver)
                },
                descriptors: DESCRIPTORS,
                observes_process: false,
            })
        })
    }

    /// Adjusts the server's configuration to the plan.
    fn adjust_config(&self, mut server: ServerConfig) -> Result<ServerConfig, HostError> {
        if let Some(api) = self.kubernetes.clone() {
            let set = StatefulSet::new(&server.name, &server.peer_urls(), api)?;
            server.statefulset = Some(set);
        }
        Ok(sim_settings::adjust_config(&self.options, self.is_old, server))
    }

    fn start_failed(&self, error: &StartError) {
        (self.on_start_error)(error);
    }

    /// Runs `on_start`, and returns the service of the peer port.
    fn started(&self, server: &Server) -> HttpService {
        (self.on_start)(server);
        (self.serve_peers)(server)
    }

    fn flush(&self, _: &Logs) {}

    fn print(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn print_last(&self, text: &str) {
        *self.last_line.lock() = text.to_string();
    }
}

/// The default of `Machine::serve_peers`: the server's own peer service, without faults or checks.
fn serve_plain_peer_port(server: &Server, member: usize) -> HttpService {
    if !sockets::carry_grpc() {
        tokio::spawn(serve_peers_for_tests(server.peer_service(), peer_address(member)));
    }
    peer_http_service(server.peer_service())
}

/// Spawns a task on a node, even if its future is not `Send`.
pub fn spawn_on<F: Future + 'static>(node: &NodeHandle, task: impl FnOnce() -> F + Send + 'static) {
    node.spawn(async move { drop(madsim::task::spawn_local(task())) });
}

/// Spawns a task that writes the queued log lines to `output`.
fn drain(lines: Arc<Lines>, output: MemOutput) {
    tokio::spawn(async move { lines.drain(output).await });
}

/// Connects to other members over simulated sockets.
struct OverTcp;

impl Connect<Channel> for OverTcp {
    fn channel(&self, route: &Route, timeout: Duration) -> Option<Channel> {
        Some(http::channel(route.address?, Some(timeout)))
    }

    fn version_page(&self, route: &Route) -> BoxFuture<'static, Option<Vec<u8>>> {
        let wire = route.address.map(http::http1);
        Box::pin(async move {
            let page = http::get(&wire?, "/version").await.ok()?;
            Some(page.body().to_vec())
        })
    }
}

thread_local! {
    /// The logs of the processes of the run on this thread.
    static LOGS: RefCell<Vec<(NodeId, Logs, Option<Tracer>)>> = const { RefCell::new(Vec::new()) };
}

/// Passes each event of the server to the log of its process.
pub(crate) struct ProcessLogs;

impl Subscriber for ProcessLogs {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && metadata.target().starts_with("detcd")
    }

    fn event(&self, event: &Event<'_>) {
        let node = madsim::plugin::node();
        LOGS.with_borrow(|all| {
            for (owner, logs, tracer) in all {
                if *owner == node && *event.metadata().level() <= logs.level() {
                    logs.push(event);
                    if let Some(tracer) = tracer {
                        tracer.log(event);
                    }
                }
            }
        });
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
