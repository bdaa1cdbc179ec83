//! Runs faults for the durations in their fields, as a plan lists them, and announces them in the
//! trace and the timeline.

use crate::{instances, ms, sleep_ms};
use detcd_env::locks::Mutex;
use detcd_timeline::record::EventKind;
use sim_cluster::members::cluster::Cluster;
use sim_cluster::network::instances::Hit;
use sim_cluster::owned::{AbortOnDrop, Undo};
use sim_plan::fault::trigger::Trigger;
use sim_plan::fault::{Action, Fault, describe};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::time::{Instant, sleep_until};

/// The running faults of a phase that have replaced a setting, each as its class and its members.
pub(crate) type Overrides = Arc<Mutex<BTreeSet<(&'static str, Vec<usize>)>>>;

/// Whether a fault replaces a setting, such as a latency, and puts the usual value back at its end.
pub(crate) fn overrides_setting(fault: &Fault) -> bool {
    matches!(
        fault,
        Fault::Delay { .. }
            | Fault::Loss { .. }
            | Fault::FailPeerCalls { .. }
            | Fault::FsyncSlow { .. }
            | Fault::NoSpace { .. }
            | Fault::ClockRate { .. }
            | Fault::SlowSteps { .. }
    )
}

/// Starts each action when it is due, and ends the unfinished ones after `duration_ms`. The
/// timeline numbers the actions starting at `first_number`.
///
/// Every task consumes random numbers of the scheduler, so spawning the tasks up front would let
/// a late action change the run from its start.
pub async fn run_actions(
    cluster: &Cluster,
    actions: &[Action],
    first_number: usize,
    duration_ms: u64,
) {
    let start = Instant::now();
    let mut schedule: Vec<_> = (first_number..).zip(actions).collect();
    schedule.retain(|(_, action)| action.at_ms < duration_ms);
    schedule.sort_by_key(|(_, action)| action.at_ms);

    let mut running = Vec::new();
    let overrides = Overrides::default();
    for (number, action) in schedule {
        // madsim sleeps for at least a millisecond, which would separate simultaneous actions.
        let due = start + ms(action.at_ms);
        if Instant::now() < due {
            sleep_until(due).await;
        }

        let task = execute(cluster.clone(), number, action.clone(), overrides.clone());
        running.push(AbortOnDrop(tokio::spawn(task)));
    }
    sleep_until(start + ms(duration_ms)).await;

    // An aborted task drops its fault, which undoes it.
    for AbortOnDrop(task) in &running {
        task.abort();
    }
    for AbortOnDrop(task) in &mut running {
        let _canceled = task.await;
    }
}

/// Executes an action that is due, after waiting for its trigger if it has one.
pub(crate) async fn execute(
    cluster: Cluster,
    number: usize,
    mut action: Action,
    overrides: Overrides,
) {
    if let Some(Trigger { event, nth }) = action.after {
        // The event may never come, so the timeline notes that the fault is waiting for it.
        let note = format!("{} waits for event {nth} of the kind {event:?}", action.fault.class());
        cluster.event_log().add_to_timeline(None, || EventKind::Note(note));

        let member = cluster.event_log().wait_for(event, nth).await;
        action.fault = describe::with_trigger(&action.fault, member);
        cluster.event_log().line(format_args!("m{member} sets a fault off: {event:?}"));
        cluster.event_log().reach("event-triggered fault");
    }
    let Ok(hit) = instances::aim(&cluster, &mut action.fault).await else { return };
    if !overrides_setting(&action.fault) {
        return inject(cluster, number, action, hit).await;
    }

    // Serialize such faults, or the end of the shorter one would cancel both.
    let setting = loop {
        let members = describe::affected_members(&action.fault, |target| cluster.resolve(target));
        let setting = (action.fault.class(), members);
        if overrides.lock().insert(setting.clone()) {
            break setting;
        }
        sleep_ms(10).await;
    };
    let _turn = Undo::new(move || drop(overrides.lock().take(&setting)));
    inject(cluster, number, action, hit).await;
}

/// Begins the fault of `action`, and returns when it is over. `number` names it in the timeline.
async fn inject(cluster: Cluster, number: usize, action: Action, hit: Option<Hit>) {
    let fault = &action.fault;
    // The target is resolved here only for the timeline. The fault resolves it again.
    let members = describe::affected_members(fault, |target| cluster.resolve(target));
    let description = describe::describe(fault, &members);

    // A script does not spell out the fields of a fault, so they would mean little to its author.
    if cluster.plan().is_scripted {
        cluster.event_log().line(format_args!("nemesis {description}"));
    } else {
        cluster.event_log().line(format_args!("nemesis {} {}", fault.class(), detail(fault)));
    }
    announce(&cluster, number, fault, description, members);

    let effect = match fault.on_instance() {
        Some((effect, settings)) => instances::start(&cluster, effect, settings, hit),
        None => crate::start(&cluster, &action),
    };
    effect.finish().await;
    announce_end(&cluster, number, fault.class());
}

/// Records that a fault has ended.
pub(crate) fn announce_end(cluster: &Cluster, number: usize, name: &str) {
    cluster.event_log().line(format_args!("nemesis {name} is over"));
    cluster.event_log().add_to_timeline(None, || EventKind::FaultEnded { number });
}

/// Adds the beginning of a fault to the timeline and the totals.
pub(crate) fn announce(
    cluster: &Cluster,
    number: usize,
    fault: &Fault,
    description: String,
    members: Vec<usize>,
) {
    let class = fault.class();
    cluster.event_log().add_to_timeline(None, || EventKind::Fault {
        number,
        class,
        description,
        evidence: None,
        members,
    });

    let at = cluster.event_log().now();
    let mut event_log = cluster.event_log().lock();
    event_log.totals.note_fault(fault);
    event_log.first_fault.get_or_insert(at);
}

/// The fields of a fault for the trace: its `Debug` text without the name of the variant.
fn detail(fault: &Fault) -> String {
    let text = format!("{fault:?}");
    // A variant that wraps a struct is printed as `Name(Name { .. })`.
    text.split_once(' ').map(|(_, rest)| rest.trim_end_matches(')').to_string()).unwrap_or_default()
}
