//! What happens to a StatefulSet: it is scaled, pods lose their volumes, and the API server fails.

use crate::{Effect, data_loss, ms};
use detcd_env::ProcessSignal;
use sim_check::observation::{Goal, Observation};
use sim_cluster::members::cluster::Cluster;
use sim_cluster::members::waiting::wait_until;
use sim_machine::time::{Nanos, SECOND};
use sim_plan::fault::Fault;
use sim_plan::{PODS_MAX, faults_of};

/// Time limit for all pods to become voters after the faults end. Join requests time out after 30
/// s, and a pod may need one to remove its former member and one to add itself.
const SETTLING_MAX: Nanos = 75 * SECOND;

pub(crate) fn start<'a>(cluster: &'a Cluster, fault: &'a Fault) -> Effect<'a> {
    match *fault {
        Fault::ReplaceVolume { target, down_ms } => {
            let is_safe = is_complete(cluster) && replicas(cluster) >= 3;
            let replaced = (0..PODS_MAX).find(|pod| cluster.is_log_corrupt(*pod));
            match if is_safe { Some(cluster.resolve(target)) } else { replaced } {
                Some(pod) if pod < replicas(cluster) => {
                    if pod != cluster.resolve(target) {
                        let text = format!("m{pod} loses its volume instead: it is not back yet");
                        cluster.event_log().note(&text);
                    }
                    Effect::reversible(data_loss::wipe(cluster, pod), down_ms)
                }
                _ => skip(cluster),
            }
        }
        Fault::Scale { replicas: wanted } if wanted > replicas(cluster) || is_complete(cluster) => {
            scale(cluster, wanted);
            Effect::done()
        }
        Fault::Scale { .. } => skip(cluster),
        Fault::ApiServerOutage { for_ms } => {
            cluster.api_server().objects().outages += 1;
            let undo = cluster.undo(|cluster| cluster.api_server().objects().outages -= 1);
            Effect::reversible(undo, for_ms)
        }
        faults_of!(
            Partition Network Crash Pause SlowSteps SlowDisk DiskError Corruption Clock Membership
            Operation Overload Instance DataLoss
        ) => unreachable!("{fault:?} is of another kind"),
    }
}

fn skip(cluster: &Cluster) -> Effect<'_> {
    cluster.event_log().note("the fault is skipped: it risks the quorum, or its pod is missing");
    Effect::done()
}

/// Sets the number of pods. Those beyond it get SIGTERM, and are not started again.
fn scale(cluster: &Cluster, wanted: usize) {
    let mut objects = cluster.api_server().objects();
    let before = std::mem::replace(&mut objects.replicas, wanted);
    objects.claims = objects.claims.max(wanted);
    drop(objects);

    for pod in before..wanted {
        cluster.start_added(pod);
    }
    for pod in wanted..before {
        cluster.state(pod).is_added = false;
        cluster.signal(pod, ProcessSignal::Terminate);
        cluster.event_log().reach("StatefulSet scaled down");
    }
}

/// The number of pods that should run.
pub fn replicas(cluster: &Cluster) -> usize {
    cluster.api_server().objects().replicas
}

/// Whether the members are exactly the wanted pods, all are voters, and none is being replaced.
fn is_complete(cluster: &Cluster) -> bool {
    let replicas = replicas(cluster);
    let configuration = cluster.event_log().view().log.configuration().unwrap_or_default();
    configuration.voters == (1 << replicas) - 1
        && configuration.learners == 0
        && !(0..replicas).any(|pod| cluster.is_log_corrupt(pod))
}

/// Waits until the cluster is complete, which it must become once the faults have ended.
pub(crate) async fn settle(cluster: &Cluster) {
    let since = cluster.event_log().now();
    if wait_until(cluster, since + SETTLING_MAX, ms(100), || is_complete(cluster)).await.is_none() {
        let goal = Goal::Recovery("match the pods");
        cluster.event_log().observe(Observation::TimedOut { goal, since });
    }
}
