//! The operating system as a simulated daemon sees it: files, signals, ports and log outputs.

use super::{Exit, Launch, Machine, logs};
use crate::event_log::tracer::Tracer;
use crate::network::addresses::peer_address;
use crate::network::sockets::{self, SimListener};
use crate::network::{host_names, http};
use detcd_config::log::{LogOutput, LogRotation};
use detcd_config::settings::Config;
use detcd_config::url::Url;
use detcd_daemon::{self as daemon, Host, HostError, Logs, Ports};
use detcd_env::locks::Mutex;
use detcd_env::log::{Lines, MemOutput, Output};
use detcd_env::recorder::Tee;
use detcd_env::{Clock, Env, ProcessSignal, ProcessSignals};
use detcd_net::{Connect, Listen, Route};
use detcd_proto::{Channel, HttpService};
use detcd_server::{
    Dialer, Server, ServerConfig, StartError, StatefulSet, peer_http_service, serve_peers_for_tests,
};
use futures::future::BoxFuture;
use sim_machine::secrets::SimSecrets;
use sim_settings::{CONFIG_FILE, CommandLine};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The limit on open files and sockets.
const DESCRIPTORS: u64 = 4096;

/// One process of the daemon.
struct Process {
    machine: Machine,
    launch: Launch,
    seed: u64,
    signals: Mutex<Option<mpsc::Receiver<ProcessSignal>>>,
    config_file: String,
    last_line: Mutex<String>,
}

/// Runs the daemon on the current node, from argument parsing to its exit.
pub(super) async fn run(
    machine: Machine,
    launch: Launch,
    seed: u64,
    signals: mpsc::Receiver<ProcessSignal>,
) {
    let CommandLine { args, variables, file } =
        CommandLine::new(launch.options.source, launch.flags.clone());
    let signals = Mutex::new(Some(signals));
    let process =
        Process { machine, launch, seed, signals, config_file: file, last_line: Mutex::default() };

    let code = daemon::run(&args, &variables, &process).await.report(&process);
    let exit = Exit { code, last_line: process.last_line.into_inner() };
    process.machine.record_exit(exit.clone());
    process.launch.observer.exited(&exit);
}

impl Process {
    fn tracer(&self) -> Option<Tracer> {
        Tracer::new(&self.machine.event_log, self.machine.number)
    }

    /// Spawns a task that writes the queued log lines to `output`.
    fn drain(&self, lines: Arc<Lines>, output: MemOutput) {
        if self.launch.keeps_logs {
            tokio::spawn(async move { lines.drain(output).await });
        } else {
            tokio::spawn(async move { lines.drain(Discarding(output)).await });
        }
    }

    /// Listens on the port of each URL at this machine's address. The URLs' hosts are ignored.
    async fn bind(&self, urls: &[Url]) -> io::Result<Vec<Box<dyn Listen>>> {
        let mut listeners: Vec<Box<dyn Listen>> = Vec::new();
        for url in urls {
            let address = SocketAddr::new(peer_address(self.machine.number).ip(), url.port);
            listeners.push(Box::new(SimListener::bind(address).await?));
        }
        Ok(listeners)
    }
}

impl Host for Process {
    fn read_file(&self, path: &str) -> io::Result<String> {
        if path != CONFIG_FILE {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(self.config_file.clone())
    }

    fn clock(&self) -> Arc<dyn Clock> {
        Arc::new(self.machine.clock.clone())
    }

    fn env(&self, _: &Config) -> Env {
        let mut recorder = self.launch.observer.recorder(self.seed);
        if let Some(tracer) = self.tracer() {
            recorder = Arc::new(Tee(recorder, Arc::new(tracer)));
        }
        Env {
            clock: self.clock(),
            disk: Arc::new(self.machine.disk.clone()),
            seed: self.seed,
            secrets: Arc::new(SimSecrets::new(!self.seed)),
            recorder,
        }
    }

    fn signals(&self) -> io::Result<Box<dyn ProcessSignals>> {
        let signals = self.signals.lock().take();
        Ok(Box::new(signals.expect("the daemon asks for its signals once")))
    }

    fn take_events(&self, logs: &Logs) {
        logs::route_to(logs, self.tracer());
    }

    fn open_output(
        &self,
        lines: &Arc<Lines>,
        _: &LogOutput,
        _: Option<LogRotation>,
    ) -> io::Result<()> {
        self.drain(lines.clone(), self.machine.outputs[0].clone());
        Ok(())
    }

    fn open_audit_log(&self, lines: &Arc<Lines>, _: &str) -> io::Result<()> {
        self.drain(lines.clone(), self.machine.outputs[1].clone());
        Ok(())
    }

    /// Binds simulated listeners for all URLs of `config`, and creates the dialer for peers.
    fn open_ports<'a>(&'a self, config: &'a Config) -> BoxFuture<'a, Result<Ports, HostError>> {
        Box::pin(async {
            let resolver =
                host_names::resolver(&self.launch.options, &self.clock(), &self.machine.event_log);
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
        if let Some(api) = self.launch.kubernetes.clone() {
            let set = StatefulSet::new(&server.name, &server.peer_urls(), api)?;
            server.statefulset = Some(set);
        }
        Ok(sim_settings::adjust_config(&self.launch.options, self.launch.is_old, server))
    }

    fn start_failed(&self, error: &StartError) {
        self.launch.observer.start_failed(error);
    }

    /// Returns the service of the peer port.
    fn started(&self, server: &Server) -> HttpService {
        self.launch.observer.started(server);
        let observed = self.launch.observer.peer_service(server);
        observed.unwrap_or_else(|| serve_plain_peer_port(server, self.machine.number))
    }

    fn flush(&self, _: &Logs) {}

    fn print(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn print_last(&self, text: &str) {
        *self.last_line.lock() = text.to_string();
    }
}

/// The server's own peer service, without faults or checks.
fn serve_plain_peer_port(server: &Server, member: usize) -> HttpService {
    if !sockets::carry_grpc() {
        tokio::spawn(serve_peers_for_tests(server.peer_service(), peer_address(member)));
    }
    peer_http_service(server.peer_service())
}

/// Stalls and fails as its output does, but stores no line in it.
struct Discarding(MemOutput);

impl Output for Discarding {
    fn open(&mut self) -> BoxFuture<'_, io::Result<()>> {
        self.0.open()
    }

    fn write<'a>(&'a mut self, _: &'a str) -> BoxFuture<'a, io::Result<()>> {
        self.0.write("")
    }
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
