//! What operators and clients do to a cluster: stops, upgrades, leadership transfers and overload.

use crate::{Effect, ms, sleep_ms};
use detcd_env::ProcessSignal::{Interrupt, Terminate};
use detcd_proto::etcdserverpb::CompactionRequest;
use detcd_server::Caller;
use sim_cluster::clients::{burst, greedy, operator};
use sim_cluster::members::cluster::Cluster;
use sim_machine::time::SECOND;
use sim_machine::timer;
use sim_plan::fault::{Fault, Target};
use sim_plan::faults_of;

/// The leader may be paused, or lack a quorum.
const COMPACTION_TIMEOUT_MS: u64 = 5_000;

pub(crate) fn start<'a>(cluster: &'a Cluster, fault: &'a Fault) -> Effect<'a> {
    match *fault {
        Fault::Terminate { target, signals, down_ms } => {
            Effect::steps(terminate(cluster, cluster.resolve(target), signals, down_ms))
        }
        Fault::Upgrade { gap_ms, rolls_back } => Effect::steps(async move {
            change_build(cluster, /* is_old */ false, gap_ms).await;
            if rolls_back && may_roll_back(cluster) {
                cluster.event_log().reach("upgrade rolled back");
                change_build(cluster, /* is_old */ true, gap_ms).await;
            }
        }),
        Fault::TransferLeader { to } => {
            cluster.spawn_client(|caller| operator::move_leader(caller, cluster.resolve(to)));
            Effect::done()
        }
        Fault::Compact {} => Effect::steps(compact(cluster)),
        Fault::Burst { target, requests } => {
            cluster.spawn_client(|caller| burst::run(caller, cluster.resolve(target), requests));
            Effect::done()
        }
        Fault::Greedy { target, for_ms } => {
            cluster.spawn_client(|caller| greedy::run(caller, cluster.resolve(target), for_ms));
            Effect::steps(sleep_ms(for_ms))
        }
        faults_of!(
            Partition Network Crash Pause SlowSteps SlowDisk DiskError Corruption Clock Membership
            Instance DataLoss Kubernetes
        ) => unreachable!("{fault:?} is of another kind"),
    }
}

/// Compacts from within the leader, as `--auto-compaction-retention` does, which needs no login.
async fn compact(cluster: &Cluster) {
    let compaction = cluster.spawn_in_process(cluster.resolve(Target::Leader), async |server| {
        let revision = server.state.read().store.revision();
        let request = CompactionRequest { revision, physical: false };
        server.kv.compact(&Caller::server(), request).await.map(|_| revision)
    });

    let Some(compaction) = compaction else { return };
    if let Ok(Some(Ok(revision))) = timer::timeout(ms(COMPACTION_TIMEOUT_MS), compaction).await {
        cluster.event_log().note(&format!("compacted at revision {revision}"));
    }
}

/// The first signal begins a graceful shutdown, and a second one cuts it short. The supervisor
/// restarts the member `down_ms` after its exit.
async fn terminate(cluster: &Cluster, member: usize, signals: u64, down_ms: u64) {
    cluster.set_down_ms(member, down_ms);
    for signal in [Terminate, Interrupt].into_iter().take(signals as usize) {
        cluster.signal(member, signal);
        sleep_ms(down_ms / 20).await;
    }
}

/// Performs a rolling restart onto the old or current build.
async fn change_build(cluster: &Cluster, is_old: bool, gap_ms: u64) {
    for member in cluster.current() {
        if is_old && !may_roll_back(cluster) {
            return;
        }
        cluster.state(member).is_old = is_old;
        cluster.set_down_ms(member, 0);

        // A rollback kills the process. During an orderly shutdown, it could still report the new
        // feature version, and the cluster could adopt that.
        if is_old {
            drop(cluster.hold_down(member, /* power_cut */ false));
        } else {
            cluster.signal(member, Terminate);
        }
        sleep_ms(gap_ms).await;
    }
}

/// Whether a rollback is safe, which it is only until the cluster's feature version rises. A new
/// cluster or a fuzzed request can raise the version immediately. Otherwise it rises some seconds
/// after the last member was upgraded.
fn may_roll_back(cluster: &Cluster) -> bool {
    let plan = cluster.plan();
    let now = cluster.event_log().now();
    let is_recent = cluster.event_log().lock().upgraded_at.is_none_or(|at| now - at < SECOND);
    let is_old = cluster.event_log().view().cluster_feature_version
        == Some(plan.options.old_feature_version);
    is_old && is_recent && plan.workload.fuzz_clients == 0 && !plan.changes_members()
}
