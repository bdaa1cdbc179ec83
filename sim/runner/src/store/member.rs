//! Starts the store fuzzer's member and records its log in the history.

use detcd_env::Env;
use detcd_env::recorder::{Event, Recorder};
use detcd_proto::raftpb;
use detcd_server::{Handle, Server, ServerConfig, StartError, StopReason};
use detcd_state::apply::operations::FEATURE_VERSION;
use madsim::runtime::NodeHandle;
use prost::Message;
use sim_check::guarantee::{Finding, Guarantee};
use sim_check::history::{Context, Limits, Window};
use sim_check::observation::Observation;
use sim_cluster::directories::DATA_DIR;
use sim_cluster::event_log::SharedEventLog;
use sim_cluster::launcher::EPOCH;
use sim_machine::clock::SimClock;
use sim_machine::disk::SimDisk;
use sim_machine::secrets::SimSecrets;
use sim_machine::timer::timeout;
use sim_plan::Plan;
use std::sync::Arc;
use std::time::Duration;

/// The startup timeout.
const START_MAX: Duration = Duration::from_secs(30);

/// Why a member failed to start serving.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotServing {
    #[error(transparent)]
    StartFailed(#[from] StartError),
    #[error("it has stopped: {0:?}")]
    Stopped(StopReason),
    #[error("it is not ready after {START_MAX:?}")]
    NotReady,
}

/// A simulated machine. Dropping it kills all of its tasks.
struct Machine(NodeHandle);

impl Drop for Machine {
    fn drop(&mut self) {
        if let Ok(runtime) = madsim::runtime::Handle::try_current() {
            runtime.kill(self.0.id());
        }
    }
}

/// A running member. Dropping it simulates a crash.
pub(super) struct Process {
    machine: Machine,
    pub(super) server: Server,
}

impl Process {
    /// Starts a member on `disk`, and waits until it serves.
    pub(super) async fn start(
        plan: &Plan,
        disk: &SimDisk,
        recorder: Arc<dyn Recorder>,
    ) -> Result<Process, NotServing> {
        let mut config = sim_settings::adjust_config(
            &plan.options,
            /* is_old */ false,
            ServerConfig::default(),
        );
        config.election_ms = plan.options.election_ms;
        config.watch_progress_notify_interval = Duration::from_millis(100);
        config.first_segment_bytes = config.segment_bytes;
        config.limits.max_request_bytes = Limits::of(&plan.options).request_bytes;
        config.checkpoints.entries = plan.options.checkpoint_entries;
        config.checkpoints.keep_entries = 0;
        config.checkpoints.resident_bytes = plan.options.checkpoints.resident_bytes;

        // Use a different seed for each start, or the member would reuse earlier request IDs.
        let seed = plan.seed ^ (disk.counters().operations << 32);
        Process::start_with(config, seed, SimClock::new(EPOCH), disk, recorder).await
    }

    /// Like `start`, with explicit settings instead of a plan.
    pub(super) async fn start_with(
        mut config: ServerConfig,
        seed: u64,
        clock: SimClock,
        disk: &SimDisk,
        recorder: Arc<dyn Recorder>,
    ) -> Result<Process, NotServing> {
        config.data_dir = DATA_DIR.into();
        let env = Env {
            clock: Arc::new(clock),
            disk: Arc::new(disk.clone()),
            seed,
            secrets: Arc::new(SimSecrets::new(seed)),
            recorder,
        };

        let machine = Machine(madsim::runtime::Handle::current().create_node().build());
        let started =
            machine.0.spawn(Server::start(config, env)).await.expect("machine should be running");
        let server = started?;
        tokio::select! {
            biased;
            reason = server.stopped() => return Err(NotServing::Stopped(reason)),
            ready = timeout(START_MAX, server.ready()) => ready.map_err(|_| NotServing::NotReady)?,
        }
        Ok(Process { machine, server })
    }

    /// Like `start`, on a disk without damage, so that a failure is a violation.
    pub(super) async fn start_intact(
        plan: &Plan,
        disk: &SimDisk,
        recorder: Arc<HistoryRecorder>,
    ) -> Result<Process, Finding> {
        recorder.event_log.started(0, FEATURE_VERSION, &plan.options);
        let started = Process::start(plan, disk, recorder).await;
        started.map_err(|error| Finding {
            guarantee: Guarantee::NoSpuriousExit,
            reason: error.to_string(),
        })
    }

    /// Runs `work` on the member's machine, so that the tasks which it spawns crash with it.
    pub(super) async fn run<F>(&self, work: impl FnOnce(Handle) -> F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        self.machine.0.spawn(work(self.server.handle())).await.expect("machine should be running")
    }
}

/// Records the member's events across restarts.
pub(super) struct HistoryRecorder {
    pub(super) event_log: SharedEventLog,
}

impl HistoryRecorder {
    pub(super) fn new(event_log: SharedEventLog) -> HistoryRecorder {
        HistoryRecorder { event_log }
    }

    /// The highest committed index.
    pub(super) fn committed(&self) -> u64 {
        self.event_log.view().log.commit_index
    }

    /// The context of a call that begins now.
    pub(super) fn begin(&self) -> Context {
        let now = self.event_log.now();
        let committed = self.committed();
        let local = self.event_log.view().members[0].applied;
        let window = Window { local, first: committed, last: committed };
        Context { called_at: now, clocks: vec![now], window, ..Context::default() }
    }

    /// The context of a call that returns now.
    pub(super) fn end(&self, begun: &Context) -> Context {
        let window = Window { last: self.committed(), ..begun.window };
        Context { returned_at: Some(self.event_log.now()), window, ..begun.clone() }
    }
}

impl Recorder for HistoryRecorder {
    fn record(&self, event: &Event) {
        match event {
            Event::Recovered { .. } | Event::Checkpointed { .. } | Event::Rewritten { .. } => {
                self.event_log.line(format_args!("{event:?}"));
            }
            // The clients ask for these rewrites of an intact log.
            Event::LogRepaired => return,
            _ => {}
        }
        self.event_log.observe(Observation::Reported { member: 0, event });
    }

    fn applying(&self, index: u64, data: &[u8]) {
        let request = raftpb::Request::decode(data).ok();
        let data_bytes = data.len();
        self.event_log.observe(Observation::Applying { member: 0, index, data_bytes, request });
    }
}
