//! Two clusters of three: a source, and a copy that stands in front of it (`docs/switch.md`). An
//! operator switches back and forth while members crash, pause and are cut off.
//!
//! The faults follow from the seed, and are not in the plan. Most begin right after a command, so
//! that they meet its steps.

mod clients;
mod machines;
mod slow_way;

use super::event_log::SharedEventLog;
use super::harness::{http, sockets};
use crate::api::across_clusters::{self, Observations};
use crate::checker::{Guarantee, Violation};
use crate::clients::Workload;
use crate::outcome::Outcome;
use crate::plan::Plan;
use crate::random::SimRng;
use crate::timer::{sleep, timeout};
use detcd_proto::raftpb::MigrationCommand::{self, Back, Compare, Switch};
use detcd_proto::raftpb::MigrationPhase::{Following, Serving};
use detcd_proto::raftpb::migration_client::MigrationClient;
use detcd_proto::raftpb::{MigrateRequest, MigrationState};
use machines::{COPY, Machines, SOURCE};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

const COMMANDS: usize = 6;
/// The time for everything that must work once the faults are over.
const HEALED_MAX: Duration = Duration::from_secs(90);

/// What the tasks of a run share.
#[derive(Clone)]
struct World {
    seed: u64,
    workload: Workload,
    event_log: SharedEventLog,
    machines: Arc<Machines>,
    history: Arc<Mutex<Observations>>,
}

/// Carries out a plan with `switches`.
pub(crate) async fn simulate(plan: Plan, keep_trace: bool) -> Outcome {
    let event_log = SharedEventLog::new(Default::default(), 0, keep_trace);
    sockets::begin(plan.seed, Some(plan.options.wire.unwrap_or_default()));
    let machines = Machines::start(&plan, &event_log);
    let world = World {
        seed: plan.seed,
        workload: plan.workload.clone(),
        event_log,
        machines,
        history: Arc::default(),
    };
    let operator = world.machines.client_node(0).spawn(world.clone().operate());
    tokio::select! {
        biased;
        () = world.event_log.broken() => {}
        done = operator => done.expect("the operator does not panic"),
    }
    let (simulated_ms, logs) = (world.event_log.now() / 1_000_000, world.machines.kill_all());
    // The runtime drops the tasks of a dead node only at the time when they would have run.
    tokio::time::sleep(Duration::from_secs(1)).await;

    let mut event_log = world.event_log.lock();
    let history = world.history();
    let verdict = across_clusters::check(&history, &mut event_log.coverage);

    let mut totals = event_log.totals.clone();
    totals.simulated_ms = simulated_ms;
    totals.operations = history.calls.len() as u64;
    totals.acknowledged = history.revisions().count() as u64;
    totals.switch_runs = 1;
    let lines = event_log.trace.kept().map(str::to_string);
    Outcome {
        violation: event_log.violation.clone().or(verdict.err()),
        trace_hash: event_log.trace.hash(),
        trace_lines: event_log.trace.len(),
        trace: lines.chain(logs.into_iter().filter(|_| keep_trace)).collect(),
        coverage: event_log.coverage.clone(),
        totals,
        record: None,
        history: None,
        plan,
    }
}

impl World {
    fn history(&self) -> MutexGuard<'_, Observations> {
        self.history.lock().expect("no holder of this lock panics")
    }

    fn violated(&self, guarantee: Guarantee, text: String) {
        self.event_log.violated(Violation::new(guarantee, Some(self.event_log.now()), text));
    }

    async fn operate(self) {
        let mut rng = SimRng::new(self.seed, "switch/operator");
        let clients = clients::start(&self);
        let (fault_per_mille, mut has_faults) = (*rng.pick(&[0, 600, 900, 900]), false);
        for _ in 0..COMMANDS {
            if rng.chance(fault_per_mille / 2) {
                has_faults = true;
                self.machines.disturb(&mut rng).await;
            }
            sleep(Duration::from_millis(rng.log_between(100, 2_500))).await;
            let phase = self.newest().phase();
            self.ask(&mut rng, if phase == Following { Switch } else { Back }).await;
            if rng.chance(fault_per_mille) {
                has_faults = true;
                sleep(Duration::from_micros(rng.log_between(500, 300_000))).await;
                futures::future::join(
                    self.machines.disturb(&mut SimRng::from_state(rng.next())),
                    async {
                        if rng.chance(300) {
                            self.machines.disturb(&mut rng).await;
                        }
                    },
                )
                .await;
            }
            self.await_result().await;
        }
        if timeout(HEALED_MAX, self.finish(&mut rng, has_faults, clients)).await.is_err() {
            self.violated(
                Guarantee::Liveness,
                format!("stuck without faults: {:?}", self.newest()),
            );
        }
    }

    /// Repeats a command until it succeeds. Returns false if the quick way back is lost first.
    async fn insist(&self, rng: &mut SimRng, command: MigrationCommand) -> bool {
        loop {
            let epoch = self.newest().command_epoch;
            self.ask(rng, command).await;
            let state = self.await_result().await;
            if state.command_epoch > epoch && state.result.as_ref().is_some_and(|it| !it.has_failed)
            {
                return true;
            }

            // It is still waiting for the source to catch up, or has given that up.
            let is_too_slow = command == Back
                && state.command_epoch > epoch
                && state.result.is_none_or(|it| it.text.contains("does not catch up"));
            if is_too_slow || !state.divergence.is_empty() {
                return false;
            }
            sleep(Duration::from_millis(300)).await;
        }
    }

    /// Without faults, the switch and one of the ways back must work, and the watcher must get
    /// everything.
    async fn finish(&self, rng: &mut SimRng, had_faults: bool, clients: Vec<clients::Task>) {
        let prefers_slow_way = rng.chance(200);
        let is_back =
            self.insist(rng, Switch).await && !prefers_slow_way && self.insist(rng, Back).await;
        if is_back {
            self.insist(rng, Compare).await;
        }

        // Only a fault can end the write-back: a write that the source got before the switch may
        // arrive after it, and its leases may run out while no leader reaches it.
        let state = self.newest();
        if !state.divergence.is_empty() {
            self.event_log.reach("write-back given up");
            if !had_faults || state.phase() != Serving || state.divergence.contains("hashes") {
                self.violated(Guarantee::ReplicasAgree, state.divergence);
            }
        }
        if !is_back {
            slow_way::go_back(self, rng).await;
        }

        let calls = self.history().revisions().count();
        while self.history().revisions().count() < calls + 20 {
            sleep(Duration::from_millis(50)).await;
        }
        clients.iter().for_each(clients::Task::abort);
        let owed = self.history().revisions().max();
        while Some(self.history().watched()) < owed {
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// The state of the member that has come farthest.
    fn newest(&self) -> MigrationState {
        let states = COPY.filter_map(|member| {
            let server = self.machines.server(member)?;
            let state = server.state.read();
            Some((state.applied().index, state.migration.get()?.clone()))
        });
        let state = states.max_by_key(|(index, _)| *index).unwrap_or_default().1;
        if state.comparison.is_some_and(|comparison| !comparison.is_equal) {
            self.violated(Guarantee::ReplicasAgree, format!("the hashes differ: {state:?}"));
        }
        state
    }

    async fn ask(&self, rng: &mut SimRng, command: MigrationCommand) {
        let address = machines::own_address(SOURCE.end + rng.index(COPY.len()));
        let mut client = MigrationClient::new(http::channel(address, None));
        let asked = client.migrate(MigrateRequest { command: command.into() });
        let asked = timeout(Duration::from_secs(2), asked).await.is_ok_and(|asked| asked.is_ok());
        self.event_log.line(format_args!("{command:?} at {address}: {asked}"));
    }

    /// Waits a while for the command that is under way.
    async fn await_result(&self) -> MigrationState {
        for _ in 0..400 {
            if self.newest().command() == MigrationCommand::NoCommand {
                break;
            }
            sleep(Duration::from_millis(20)).await;
        }
        let state = self.newest();
        self.event_log.line(format_args!("{state:?}"));
        match &state.result {
            Some(result) if result.has_failed => self.event_log.reach("switch or way back failed"),
            Some(result) if result.text.contains("source serves from") => {
                self.event_log.reach("switched and went back");
            }
            Some(_) | None => {}
        }
        state
    }
}
