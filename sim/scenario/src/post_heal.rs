//! Labels the checks after healing, so that a reader of the timeline can tell their faults from
//! those before.

use detcd_timeline::record::EventKind;
use sim_cluster::members::cluster::Cluster;

/// The ID of the band that shows a check in the timeline. It must differ from the faults' IDs,
/// which count from 0. Checks never overlap, so they share one ID.
const BAND: usize = usize::MAX;

/// Executes `work` under a label in the trace and the timeline, and counts it for the summary.
pub async fn run_labeled<T>(
    cluster: &Cluster,
    name: &'static str,
    action: &str,
    work: impl Future<Output = T>,
) -> T {
    let event_log = cluster.event_log();
    let description = format!("check {name}: {action}");
    let began = event_log.now();
    event_log.line(format_args!("{description}"));
    event_log.add_to_timeline(None, || EventKind::Fault {
        number: BAND,
        class: "check",
        description,
        evidence: None,
        members: vec![],
    });

    let result = work.await;

    event_log.add_to_timeline(None, || EventKind::FaultEnded { number: BAND });
    // A check that finds nothing to do returns immediately.
    if event_log.now() > began {
        event_log.lock().totals.post_heal_checks.insert(name, 1);
    } else {
        let description = format!("check {name} is skipped: it has nothing to do in this run");
        event_log.line(format_args!("{description}"));
        event_log.add_to_timeline(None, || EventKind::Note(description));
    }
    result
}
