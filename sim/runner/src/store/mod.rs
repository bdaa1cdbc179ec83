//! The store fuzzer: drives the state and the storage of one member, without a network.
//!
//! A simulated cluster spends most of its time on HTTP and heartbeats. Here clients call the
//! services directly, so a run covers far more operations. Steps are small and slow, so that reads,
//! watches and backups overlap with apply, compaction and checkpoints.
//!
//! The member crashes and restarts several times, after which the cluster's history checkers
//! validate everything the `clients` observed. Finally, `copies` restores a backup and starts
//! members on corrupted copies of the disk.

pub(crate) mod aging;
mod clients;
mod copies;
mod member;

use member::{HistoryRecorder, Process};
use sim_check::guarantee::{Guarantee, Verdict, fail};
use sim_check::outcome::Outcome;
use sim_cluster::event_log::{SharedEventLog, images};
use sim_cluster::members::cluster::healthy_disk;
use sim_machine::disk::SimDisk;
use sim_machine::random::SimRng;
use sim_machine::slow_steps::SlowSteps;
use sim_machine::timer::timeout;
use sim_plan::Plan;
use sim_scenario::internals::Assertions;
use std::sync::Arc;
use std::time::Duration;

/// Executes a plan whose world is `store`.
pub(crate) async fn simulate(plan: Plan, keep_trace: bool) -> Outcome {
    let event_log = SharedEventLog::new(&plan, Default::default(), keep_trace);

    if let Err(finding) = run_incarnations(&Arc::new(plan.clone()), &event_log).await {
        event_log.fail(finding.guarantee, finding.reason);
    }
    event_log.check_history();

    // madsim frees a killed task only when it is next due to run, so let some time pass.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let mut outcome = event_log.outcome(plan);
    let calls = &event_log.view().history.calls;
    outcome.totals.operations = calls.len() as u64;
    outcome.totals.acknowledged = calls.iter().filter_map(|call| call.response()).count() as u64;
    outcome
}

/// Runs and crashes the member repeatedly for the plan's duration, and then checks its disk and
/// copies of it. An incarnation is one process of the member, from its start to its crash.
async fn run_incarnations(plan: &Arc<Plan>, event_log: &SharedEventLog) -> Verdict {
    let mut rng = SimRng::new(plan.seed, "store/lives");
    let disk = SimDisk::new(plan.seed, "disk", healthy_disk(&plan.options));
    let recorder = Arc::new(HistoryRecorder::new(event_log.clone()));

    let mut left_ms = plan.duration_ms;
    while left_ms > 0 {
        let life_ms = rng.log_between(100, plan.duration_ms).min(left_ms);
        left_ms -= life_ms;

        // The crash may also come earlier, in the middle of some work on the disk.
        if rng.chance(300) {
            disk.arm_crash(rng.log_between(1, 1_000));
        }
        let slow_steps = SlowSteps::begin(rng.next(), *rng.pick(&[4, 16, 64]));
        run_incarnation(plan, &disk, &recorder, Duration::from_millis(life_ms)).await?;
        drop(slow_steps);

        let is_power_cut = rng.chance(700);
        event_log.line(format_args!("the member crashes; power cut: {is_power_cut}"));
        disk.disarm_crash();
        if is_power_cut {
            disk.power_cut();
        } else {
            disk.kill();
        }

        // After a crash in the first start, there may be no log yet.
        if recorder.committed() > 0 {
            images::read_back(event_log, 0, &disk);
        }
    }

    // A last process, without clients, provides the contents that the copies are compared with.
    let process = Process::start_intact(plan, &disk, recorder.clone()).await?;
    let original = process.run(|server| clients::read_everything(server, recorder)).await?;
    drop(process);
    disk.power_cut();

    if !copies::passes_verification(&disk.durable_image()).await {
        return fail(Guarantee::NoSpuriousRepair, "`verify` finds damage on an intact disk");
    }
    copies::check(plan, event_log, &disk, &original).await
}

/// Starts the member, and lets the clients work for `time` or until its disk crashes.
async fn run_incarnation(
    plan: &Arc<Plan>,
    disk: &SimDisk,
    recorder: &Arc<HistoryRecorder>,
    time: Duration,
) -> Verdict {
    let process = match Process::start_intact(plan, disk, recorder.clone()).await {
        Err(_) if disk.has_crashed() => return Ok(()),
        started => started?,
    };
    process.run(|server| clients::spawn(server, plan.clone(), recorder.clone())).await;

    // Only an injected disk crash may stop the member early. Returning drops and so kills it.
    match timeout(time, process.server.stopped()).await {
        Ok(reason) if !disk.has_crashed() => fail(Guarantee::NoSpuriousExit, format!("{reason:?}")),
        _ => Ok(()),
    }
}
