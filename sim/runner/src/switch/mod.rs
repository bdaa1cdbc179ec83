//! Simulates a migration (`docs/tutorials/switch.md`) between two clusters of three members: the
//! source, and a copy that follows it and forwards clients to it. An operator switches back and
//! forth while members crash, pause and are cut off.
//!
//! The faults are drawn from the seed, and are not in the plan. Most begin right after a command,
//! so that they hit it while it runs.

mod clients;
mod machines;
mod slow_way;

use detcd_proto::raftpb::MigrationCommand::{self, Back, Compare, Switch};
use detcd_proto::raftpb::MigrationPhase::{Following, Serving};
use detcd_proto::raftpb::migration_client::MigrationClient;
use detcd_proto::raftpb::{MigrateRequest, MigrationState};
use machines::{COPY, Machines};
use sim_check::api::across_clusters::{self, Observations};
use sim_check::guarantee::{Guarantee, Violation};
use sim_check::outcome::Outcome;
use sim_cluster::event_log::SharedEventLog;
use sim_cluster::network::{http, sockets};
use sim_machine::random::SimRng;
use sim_machine::time::MILLISECOND;
use sim_machine::timer::{sleep, timeout};
use sim_plan::Plan;
use sim_plan::clients::Workload;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The number of commands that the operator gives during the faults.
const COMMANDS: usize = 6;
/// The time limit for the final switch, the return to the source and their checks, after the
/// faults.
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

/// Simulates a migration between two clusters, and checks the history of its clients.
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

    let simulated_ms = world.event_log.now() / MILLISECOND;
    let logs = world.machines.kill_all();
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

    let mut trace: Vec<String> = event_log.trace.kept().map(str::to_string).collect();
    if keep_trace {
        trace.extend(logs);
    }
    Outcome {
        violation: event_log.violation.clone().or(verdict.err()),
        trace_hash: event_log.trace.hash(),
        trace_lines: event_log.trace.line_count(),
        trace,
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

    /// Switches back and forth under faults, and then once more without any.
    async fn operate(self) {
        let mut rng = SimRng::new(self.seed, "switch/operator");
        let clients = clients::start(&self);
        let fault_per_mille = *rng.pick(&[0, 600, 900, 900]);
        let mut has_faults = false;

        for _ in 0..COMMANDS {
            if rng.chance(fault_per_mille / 2) {
                has_faults = true;
                self.machines.disturb(&mut rng).await;
            }

            sleep(Duration::from_millis(rng.log_between(100, 2_500))).await;
            let phase = self.newest_state().phase();
            self.ask(&mut rng, if phase == Following { Switch } else { Back }).await;

            if rng.chance(fault_per_mille) {
                has_faults = true;
                sleep(Duration::from_micros(rng.log_between(500, 300_000))).await;
                self.inject_overlapping_faults(&mut rng).await;
            }
            self.await_result().await;
        }

        if timeout(HEALED_MAX, self.finish(&mut rng, has_faults, clients)).await.is_err() {
            self.violated(
                Guarantee::Liveness,
                format!("stuck without faults: {:?}", self.newest_state()),
            );
        }
    }

    /// Injects one fault, or sometimes two at once, and waits until they are over.
    async fn inject_overlapping_faults(&self, rng: &mut SimRng) {
        let mut first_rng = SimRng::from_state(rng.next());
        let first = self.machines.disturb(&mut first_rng);
        let second = async {
            if rng.chance(300) {
                self.machines.disturb(rng).await;
            }
        };
        futures::future::join(first, second).await;
    }

    /// Repeats a command until it succeeds. Returns false if the source has diverged or does not
    /// catch up, so that only a restore leads back to it.
    async fn repeat_until_done(&self, rng: &mut SimRng, command: MigrationCommand) -> bool {
        loop {
            let epoch = self.newest_state().command_epoch;
            self.ask(rng, command).await;
            let state = self.await_result().await;
            let was_accepted = state.command_epoch > epoch;
            if was_accepted && state.result.as_ref().is_some_and(|result| !result.has_failed) {
                return true;
            }

            // `Back` is still waiting for the source to catch up, or has timed out on that.
            let is_too_slow = command == Back
                && was_accepted
                && state.result.is_none_or(|result| result.text.contains("does not catch up"));
            if is_too_slow || !state.divergence.is_empty() {
                return false;
            }
            sleep(Duration::from_millis(300)).await;
        }
    }

    /// Runs after the faults. The switch must work, and so must the return to the source, by `Back`
    /// or by a restore. Then the watcher must get all events.
    async fn finish(&self, rng: &mut SimRng, had_faults: bool, clients: Vec<clients::Task>) {
        let prefers_slow_way = rng.chance(200);
        let is_back = self.repeat_until_done(rng, Switch).await
            && !prefers_slow_way
            && self.repeat_until_done(rng, Back).await;
        if is_back {
            self.repeat_until_done(rng, Compare).await;
        }

        let state = self.newest_state();
        if !is_back {
            slow_way::go_back(self, rng).await;
        }

        // The clients must be served again.
        let calls = self.history().revisions().count();
        while self.history().revisions().count() < calls + 20 {
            sleep(Duration::from_millis(50)).await;
        }
        for client in &clients {
            client.abort();
        }

        // The watcher must reach the newest revision that any client has seen.
        let newest_revision = self.history().revisions().max();
        while Some(self.history().watched()) < newest_revision {
            sleep(Duration::from_millis(50)).await;
        }
        self.check_divergence(state, had_faults);
    }

    /// Checks that the copy has not stopped writing its changes back to the source without a cause.
    ///
    /// A fault is one: a delayed write can reach the source after the switch, or leases can expire
    /// there while the copy's leader is cut off. The other is a revision that changes a key twice,
    /// which etcd does not accept as plain puts and deletes.
    fn check_divergence(&self, state: MigrationState, had_faults: bool) {
        if state.divergence.is_empty() {
            return;
        }
        self.event_log.reach("write-back given up");

        let unwritable = self.history().revisions_with_repeated_key();
        let is_predicted = unwritable.iter().any(|revision| {
            state.divergence.starts_with(&format!("revision {revision} can't be written back"))
        });
        let has_cause = had_faults || is_predicted;
        if !has_cause || state.phase() != Serving || state.divergence.contains("hashes") {
            self.violated(Guarantee::ReplicasAgree, state.divergence);
        }
    }

    /// The migration state of the copy's member with the highest applied index. Reports a violation
    /// if it says that the hashes of the two clusters differ.
    fn newest_state(&self) -> MigrationState {
        let states = COPY.filter_map(|member| {
            let server = self.machines.server(member)?;
            let state = server.state.read();
            Some((state.applied().index, state.migration.get()?.clone()))
        });
        let (_, state) = states.max_by_key(|(index, _)| *index).unwrap_or_default();

        if state.comparison.is_some_and(|comparison| !comparison.is_equal) {
            self.violated(Guarantee::ReplicasAgree, format!("the hashes differ: {state:?}"));
        }
        state
    }

    /// Sends a command to a random member of the copy, without waiting until it is carried out.
    async fn ask(&self, rng: &mut SimRng, command: MigrationCommand) {
        let address = machines::own_address(COPY.start + rng.index(COPY.len()));
        let mut client = MigrationClient::new(http::channel(address, None));
        let call = client.migrate(MigrateRequest { command: command.into() });
        let is_accepted = matches!(timeout(Duration::from_secs(2), call).await, Ok(Ok(_)));
        self.event_log.line(format_args!("{command:?} at {address}: {is_accepted}"));
    }

    /// Waits up to eight seconds for the running command to end. Returns the state after that.
    async fn await_result(&self) -> MigrationState {
        for _ in 0..400 {
            if self.newest_state().command() == MigrationCommand::NoCommand {
                break;
            }
            sleep(Duration::from_millis(20)).await;
        }

        let state = self.newest_state();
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
