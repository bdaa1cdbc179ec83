//! The processes of one member: how each is started, and why it has exited.

use super::kubernetes::ApiServer;
use super::work::Worker;
use crate::event_log::SharedEventLog;
use crate::launcher::{Exit, Launch, Machine, Observer, founder};
use crate::network::addresses::{SECOND_PEER_PORT, client_url, peer_address, second_peer_url};
use crate::network::host_names::{self, peer_ports, peer_urls, pod_name, pod_url};
use crate::network::resets::{ResettablePeer, TrafficFaults};
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_env::recorder::Recorder;
use detcd_proto::HttpService;
use detcd_server::{Handle as ServerHandle, Server, StartError, StopReason};
use detcd_state::apply::operations::FEATURE_VERSION;
use detcd_storage::LOST_ENTRIES;
use detcd_timeline::record::EventKind;
use sim_check::causes::Cause;
use sim_check::observation::{ExitKind, Observation};
use sim_machine::disk::SimDisk;
use sim_machine::disk::faults::DiskCounters;
use sim_machine::random::SimRng;
use sim_machine::time::Nanos;
use sim_plan::options::Options;
use sim_plan::settings::TOKEN;
use sim_plan::{Plan, World};
use sim_settings::Start;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Everything that a member's process is started with. It outlives the process.
#[derive(Clone)]
pub(super) struct Slot {
    pub(super) member: usize,
    pub(super) plan: Arc<Plan>,
    pub(super) event_log: SharedEventLog,
    pub(super) machine: Machine,
    pub(super) state: Arc<Mutex<SlotState>>,
    pub(super) stops: mpsc::UnboundedSender<Stop>,
    pub(super) traffic_faults: TrafficFaults,
    pub(super) api_server: Arc<ApiServer>,
}

/// What the simulator tracks about a member across its restarts.
#[derive(Default)]
pub struct SlotState {
    /// The member is an initial member or was added since, so its process may run.
    pub is_added: bool,
    pub(super) server: Option<ServerHandle>,
    /// Which start of the member the latest process is, counted from 1.
    pub(super) boot: u64,
    /// The counters of the disk when the process began.
    pub(super) counters: DiskCounters,
    /// The number of active faults that keep the process from restarting.
    pub(super) holds: u32,
    /// How many faults pause the process.
    pub(super) pauses: u32,
    /// The plan corrupted its log.
    pub log_corrupt: bool,
    /// The plan corrupted its checkpoints.
    pub checkpoints_corrupt: bool,
    /// Whether to start with `--force-new-cluster`.
    pub(super) forces_new_cluster: bool,
    /// Whether an initial member starts with `--initial-cluster-state=existing`.
    pub joins: bool,
    /// The last fault that destroyed its data has restored a backup.
    pub is_restored: bool,
    /// A start with `--force-new-cluster` was accepted.
    pub is_forced: bool,
    /// The member has started successfully once, so its data directory records where the WAL is.
    pub has_started: bool,
    /// The number of tasks of the process when they were last counted.
    pub(super) tasks: usize,
    /// How long the member stays down after a disk fault has stopped it.
    pub(super) down_ms: u64,
    /// The page cache survives when a disk fault stops the member.
    pub(super) keeps_page_cache: bool,
    /// An earlier copy of the disk, to which the rollback check may revert it.
    pub copy: Option<SimDisk>,
    pub(crate) worker: Worker,
    /// Whether the next process runs the older build.
    pub is_old: bool,
    /// Whether the process has received a shutdown signal.
    pub is_terminated: bool,
    /// Why the current process's server failed to start, if it did.
    start_error: Option<StopKind>,
    /// Whether that error is a safety refusal, after which a supervisor must not restart it.
    has_refused_to_start: bool,
    /// The member listens for peers on `SECOND_PEER_PORT` instead of its original port.
    pub(super) has_moved: bool,
    /// The member's flags advertise `SECOND_PEER_PORT` instead of its original URLs.
    pub advertises_move: bool,
    /// When the simulator last corrupted one of the member's files.
    pub damaged_at: Nanos,
    /// The options of the current process. Only a scenario deviates from the plan's.
    pub(super) options: Arc<Options>,
    /// The options of the next process.
    pub(super) next_options: Arc<Options>,
    /// In a scenario, the offset in the member's log at which the current process begins.
    pub log_start: usize,
    /// A script is waiting for the process to exit, so the supervisor must leave it down.
    pub is_exit_expected: bool,
    /// Why the process exited, while the supervisor keeps it down.
    pub exit_reason: Option<String>,
}

impl SlotState {
    pub(crate) fn peer_port(&self) -> u16 {
        if self.has_moved { SECOND_PEER_PORT } else { peer_address(0).port() }
    }
}

/// A process that ended by itself.
pub struct Stop {
    pub member: usize,
    /// Which start of the member this was, counted from 1.
    pub boot: u64,
    pub kind: StopKind,
    /// A human-readable exit reason.
    pub reason: String,
    /// The process ended before its server had started.
    pub(crate) at_start: bool,
}

/// The exit reasons that the supervisor distinguishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopKind {
    /// The process received a signal.
    Requested,
    /// Its member was removed from the cluster.
    Removed,
    /// A new member received no member list, or one missing the latest change.
    NoMemberList,
    /// A new member received responses from several clusters.
    SeveralClusters,
    /// A member without any log found that its configured peers belong to another cluster.
    OtherCluster,
    /// Startup failed because of damaged files, or the leader proved that the log has lost entries.
    Damage,
    /// A failure that only a disk fault can explain.
    Failure,
}

impl From<&StopReason> for StopKind {
    fn from(reason: &StopReason) -> StopKind {
        match reason {
            StopReason::Requested => StopKind::Requested,
            StopReason::Removed => StopKind::Removed,
            StopReason::Halted(text) if text.starts_with(LOST_ENTRIES) => StopKind::Damage,
            StopReason::Disk(_) | StopReason::Failed(_) | StopReason::Halted(_) => {
                StopKind::Failure
            }
        }
    }
}

impl From<&StartError> for StopKind {
    fn from(error: &StartError) -> StopKind {
        match error {
            StartError::Removed(_) => StopKind::Removed,
            StartError::NoMemberList(_) | StartError::OtherMemberList { .. } => {
                StopKind::NoMemberList
            }
            StartError::SeveralClusters(_) => StopKind::SeveralClusters,
            StartError::OtherCluster(_) => StopKind::OtherCluster,
            StartError::Storage(error) if error.is_corruption() => StopKind::Damage,
            StartError::DataLost(_) | StartError::Halted(_) => StopKind::Damage,
            _ => StopKind::Failure,
        }
    }
}

impl Slot {
    pub(super) fn state(&self) -> MutexGuard<'_, SlotState> {
        self.state.lock()
    }

    /// Notifies the supervisor when an armed disk crash fires.
    pub(super) fn report_crashes(&self) {
        let member = self.member;
        let stops = self.stops.clone();
        let state = self.state.clone();
        let event_log = self.event_log.clone();

        self.machine.disk.on_crash(move || {
            let boot = state.lock().boot;
            event_log.reach("crash at a disk operation");
            event_log.add_cause(Cause::Crash, 1 << member);
            let reason = "the power failed at a disk operation".to_string();
            let kind = StopKind::Failure;
            // If there is no receiver, the run is over.
            let _over = stops.send(Stop { member, boot, kind, reason, at_start: false });
        });
    }

    /// The settings for the next start of this member.
    pub(super) fn start(&self) -> Start {
        let boot = self.machine.boots() + 1;
        let options = &self.state().options.clone();
        let member = self.member;
        // The chart's flags list no other members.
        if self.plan.world == World::StatefulSet {
            let peer_urls = vec![pod_url(member)];
            let cluster = vec![(pod_name(member), peer_urls.clone())];
            return Start { name: pod_name(member), peer_urls, cluster, ..founder(member, &[]) };
        }

        // `--initial-cluster` lists the original members, or for an added member the current ones.
        let mut members = if self.is_initial_member() {
            (0..options.members).collect()
        } else {
            self.event_log.view().current()
        };
        if !members.contains(&member) {
            members.push(member);
        }
        let cluster =
            members.into_iter().map(|peer| (format!("m{peer}"), self.urls_of(peer))).collect();

        // Half of the restarts omit `--wal-dir`, because the member must remember it.
        let label = format!("wal-dir/{member}/{boot}");
        let omits_wal_dir =
            self.state().has_started && SimRng::new(self.plan.seed, &label).chance(500);

        let peer_ports = peer_ports(options, self.state().peer_port());
        let joins = !self.is_initial_member() || self.state().joins;
        Start {
            name: format!("m{member}"),
            client_url: client_url(member),
            peer_urls: self.urls_of(member),
            peer_ports,
            cluster,
            token: TOKEN,
            joins,
            forces_new_cluster: self.state().forces_new_cluster,
            names_wal_dir: options.separate_wal_dir && !omits_wal_dir,
            quota_bytes: options.quotas.get(member).copied().unwrap_or(0),
            checks_values: self.plan.hides_corruption(),
        }
    }

    /// Whether this is one of the initial members.
    fn is_initial_member(&self) -> bool {
        self.member < self.plan.options.members
    }

    /// The URLs of `peer` in this member's `--initial-cluster`. An initial member has the original
    /// URLs. An added member has the current ones, as `member list` shows them.
    fn urls_of(&self, peer: usize) -> Vec<String> {
        if peer == self.member && self.state().advertises_move {
            return vec![second_peer_url(peer)];
        }
        if !self.is_initial_member()
            && let Some(urls) = self.event_log.view().urls.get(&peer)
        {
            return urls.clone();
        }
        peer_urls(&self.plan.options, peer)
    }

    /// Starts a process of the member, unless it has not been added to the cluster yet.
    pub(super) fn launch(&self) {
        if !self.state().is_added {
            return;
        }

        let mut state = self.state();
        let options = state.next_options.clone();
        let is_old = state.is_old;
        state.options = options.clone();
        state.boot += 1;
        state.start_error = None;
        state.has_refused_to_start = false;
        state.counters = self.machine.disk.counters();
        if self.plan.is_scripted {
            state.log_start = self.machine.outputs[0].text().len();
        }
        drop(state);

        let version = if is_old { options.old_feature_version } else { FEATURE_VERSION };
        self.event_log.started(self.member, version, &options);

        let observer = Box::new(self.clone());
        let keeps_logs = !self.plan.is_endless;
        let mut launch = Launch::new(options, &self.start());
        if self.plan.world == World::StatefulSet {
            launch.flags.remove("max-learners");
            launch.kubernetes = Some(self.api_server.clone());
        }
        self.machine.launch(Launch { is_old, observer, keeps_logs, ..launch });
    }
}

impl Observer for Slot {
    fn recorder(&self, seed: u64) -> Arc<dyn Recorder> {
        self.event_log.recorder(self.member, self.machine.disk.clone(), seed)
    }

    fn started(&self, server: &Server) {
        self.state().has_started = true;
        self.state().server = Some(server.handle());

        let settings = server.handle().settings;
        self.event_log.observe(Observation::Identified {
            member: self.member,
            cluster_id: settings.cluster_id,
            member_id: settings.member_id,
        });
    }

    fn peer_service(&self, server: &Server) -> Option<HttpService> {
        let faults = self.traffic_faults.clone();
        let service = ResettablePeer::new(server, self.event_log.clone(), self.member, faults);
        Some(host_names::serve(&self.plan.options, self.member, self.state().peer_port(), service))
    }

    fn start_failed(&self, error: &StartError) {
        use StartError::{Config, Halted, OtherCluster, Removed, SeveralClusters};
        let mut state = self.state();
        state.start_error = Some(error.into());
        state.has_refused_to_start = matches!(
            error,
            Config(_) | Halted(_) | OtherCluster(_) | Removed(_) | SeveralClusters(_)
        );
    }

    /// Tells the oracle and the supervisor about the exit.
    fn exited(&self, &Exit { code, ref last_line }: &Exit) {
        let boot = self.state().boot;
        let member = self.member;
        // `None` if the server never started, and `Some(None)` if it gave no reason for its stop.
        let stopped = self.state().server.as_ref().map(|server| server.lifecycle.stop_reason());
        let text = last_line.trim_start_matches("detcd: ").to_string();
        // An exit is orderly after a signal or a removal. A signal may also interrupt startup.
        let is_orderly = match &stopped {
            Some(reason) => matches!(reason, Some(StopReason::Requested | StopReason::Removed)),
            None => self.state().is_terminated && text.is_empty(),
        };

        let has_halted = matches!(stopped, Some(Some(StopReason::Halted(_))));
        let kind = if is_orderly {
            ExitKind::Orderly
        } else if has_halted || self.state().has_refused_to_start {
            ExitKind::Halt
        } else {
            ExitKind::Failure
        };
        let reason = &format!("{stopped:?}");
        self.event_log.observe(Observation::Exited { member, code, message: &text, kind, reason });

        let (kind, reason) = match &stopped {
            Some(Some(reason)) => (reason.into(), format!("{reason:?}")),
            _ if is_orderly => (StopKind::Requested, format!("{:?}", StopReason::Requested)),
            _ => {
                self.event_log.line(format_args!("m{member} does not start: {text}"));
                self.event_log
                    .add_to_timeline(Some(member), || EventKind::StartFailed(text.clone()));
                (self.state().start_error.unwrap_or(StopKind::Failure), text)
            }
        };
        let _over =
            self.stops.send(Stop { member, boot, kind, reason, at_start: stopped.is_none() });
    }
}
