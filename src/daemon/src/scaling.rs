//! Keeps the membership consistent with the replica count of the StatefulSet (`--statefulset`).
//!
//! **Beta.** This is an optional add-on that has never run on a multi-machine Kubernetes cluster.
//!
//! After a scale-down, the leader removes the surplus members whether or not they are running. A
//! running surplus member delays its shutdown until it has been removed, because the remaining
//! members may need it for a quorum. Scaling to zero only pauses the cluster and removes no
//! members.

use detcd_env::{Clock, Env, RateLimiter};
use detcd_server::{
    Caller, Handle, MemberState, PeerProbe, ServerConfig, StatefulSet, StatefulSetError,
    StopReason, quorum_applied_removal,
};
use detcd_storage::{FORCE_FILE, StorageError, move_aside};
use std::time::Duration;

/// The interval between Kubernetes API requests.
const INTERVAL: Duration = Duration::from_secs(3);
/// How long a member that is shutting down retries a failed Kubernetes API request. It delays every
/// restart while the API server is down, but a surplus pod that exits early can cost the quorum.
const RETRY_TIME: Duration = Duration::from_secs(10);
/// The delay between those attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How often the leader repeats the record of its cluster, in case the ConfigMap was replaced.
const RECORD_INTERVAL: Duration = Duration::from_secs(60);
/// The interval between log lines about failures.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// Why the membership can't be adjusted to the StatefulSet's replica count now.
#[derive(Debug, thiserror::Error)]
enum ScalingError {
    #[error(
        "the StatefulSet was scaled down, but {name} can't be removed from the cluster yet: {cause}"
    )]
    NotRemoved { name: String, cause: detcd_proto::Error },
    #[error(
        "this pod has data from cluster {own:x}, but others run cluster {other:x}. To join them, \
         retain its volume (docs/operations/helm.md#set-a-volume-aside), and delete the claim \
         data-{pod} and this pod"
    )]
    OtherCluster { own: u64, other: u64, pod: String },
    #[error(transparent)]
    StatefulSet(#[from] StatefulSetError),
}

/// Adjusts the membership when the StatefulSet of this pod is scaled.
pub(super) struct Scaling {
    set: StatefulSet,
    config: ServerConfig,
    env: Env,
}

impl Scaling {
    /// `None` without `--statefulset`.
    pub(super) fn new(config: &ServerConfig, env: &Env) -> Option<Scaling> {
        Some(Scaling { set: config.statefulset.clone()?, config: config.clone(), env: env.clone() })
    }

    /// Follows the StatefulSet while the member runs, and never completes.
    pub(super) async fn run(&self, handle: &Handle) {
        futures::future::join(self.reconcile(handle), self.record_cluster(handle)).await;
    }

    /// Keeps the cluster's ID recorded outside the volumes. Every member does so at startup,
    /// because clients may write as soon as there is a leader.
    async fn record_cluster(&self, handle: &Handle) {
        let logged = RateLimiter::every(LOG_INTERVAL);
        loop {
            while let Err(cause) = self.set.record_cluster(handle.settings.cluster_id).await {
                if logged.allows(handle.clock.now()).is_some() {
                    tracing::warn!("{cause}");
                }
                handle.clock.sleep(INTERVAL).await;
            }

            handle.clock.sleep(RECORD_INTERVAL).await;
            while !handle.status.view().is_leader {
                handle.clock.sleep(RECORD_INTERVAL).await;
            }
        }
    }

    /// Periodically reconciles the membership with the replica count. Only the leader, and members
    /// that are not serving or have no leader, query Kubernetes.
    async fn reconcile(&self, handle: &Handle) {
        let logged = RateLimiter::every(LOG_INTERVAL);
        loop {
            handle.clock.sleep(INTERVAL).await;
            // This file requests `--force-new-cluster`, which takes effect only at startup.
            if self.env.disk.exists(&self.config.data_dir.join(FORCE_FILE)).await.unwrap_or(false) {
                tracing::warn!("stopping this member to force a new cluster on restart");
                handle.lifecycle.stop(StopReason::Requested);
            }

            let view = handle.status.view();
            let done = match handle.lifecycle.member_state() {
                MemberState::Serving if view.is_leader => self.remove_surplus(handle).await,
                MemberState::Serving if view.leader.is_some() => Ok(()),
                _ => self.stop_if_removed(handle).await,
            };
            if let Err(cause) = done
                && logged.allows(handle.clock.now()).is_some()
            {
                tracing::warn!("{cause}");
            }
        }
    }

    /// Removes the members whose pod ordinal is outside the replica count, this member last.
    async fn remove_surplus(&self, handle: &Handle) -> Result<(), ScalingError> {
        // Read the member list before the replica count. Otherwise, a member that has just joined
        // could be checked against a stale count and wrongly removed.
        let mut members: Vec<_> = handle.state.read().members.iter().cloned().collect();
        members.sort_by_key(|member| member.id == handle.settings.member_id);
        let replicas = self.set.replicas().await?;
        members.retain(|member| {
            self.set
                .ordinal_at(&member.peer_urls)
                .is_some_and(|ordinal| is_scaled_away(ordinal, replicas))
        });

        let mut outcome = Ok(());
        // If a removal fails, continue with the next member: a running member may be needed for a
        // quorum until a member that is down has been removed.
        for member in members {
            let name = handle.state.describe_member(member.id);
            match handle.cluster.remove(&Caller::server(), member.id).await {
                Ok(_) => tracing::info!(replicas, "removed {name} after scale-down"),
                Err(cause) => outcome = Err(ScalingError::NotRemoved { name, cause }),
            }
        }
        outcome
    }

    /// Asks the other pods whether this member was removed from the cluster, and stops the member
    /// if so. After a long outage, its member list may contain none of the current members, so it
    /// would not otherwise learn of the removal.
    async fn stop_if_removed(&self, handle: &Handle) -> Result<(), ScalingError> {
        let urls = self.set.members().await?.into_iter().map(|(_, urls)| urls).collect();
        let timeout = handle.settings.election_timeout;
        let peers = PeerProbe::run(&self.config, &self.env, None, urls, timeout).await;
        let responses = peers.members.into_iter().map(|(_, info)| info);
        let (responses, foreign): (Vec<_>, Vec<_>) =
            responses.partition(|info| info.cluster_id == handle.settings.cluster_id);
        if quorum_applied_removal(&responses, handle.settings.member_id) {
            handle.lifecycle.stop(StopReason::Removed);
        }

        // This pod may belong to an older cluster and hold the last copy of its data, so only the
        // operator may delete it.
        let Some(other) = foreign.iter().find(|info| info.leader != 0) else { return Ok(()) };
        Err(ScalingError::OtherCluster {
            own: handle.settings.cluster_id,
            other: other.cluster_id,
            pod: self.config.name.clone(),
        })
    }

    /// Delays shutdown of a scaled-down pod, so that it stays up until the leader has removed it.
    /// For any other pod, returns as soon as Kubernetes has responded.
    pub(super) async fn delay_shutdown(&self) {
        await_scale_down(&self.set, &*self.env.clock).await;
    }

    /// Moves a removed, stopped member's data aside so that a new member can start in this pod. The
    /// data is preserved because, after a forced removal, it may be the only copy of the latest
    /// writes.
    pub(super) async fn move_data_aside(&self) -> Result<(), StorageError> {
        let moved = move_aside(&*self.env.disk, &self.config.data_dir, None).await?;
        tracing::warn!(
            to = %moved.data_dir.display(),
            "set aside the removed member's data; the pod will join as a new member on restart"
        );
        Ok(())
    }

    /// Whether this pod is known to be within the StatefulSet's replica count.
    pub(super) async fn is_within_replica_count(&self) -> bool {
        let replicas = replicas_with_retries(&self.set, &*self.env.clock).await;
        replicas.is_ok_and(|replicas| self.set.ordinal < replicas)
    }
}

/// Waits for as long as this pod is surplus.
async fn await_scale_down(set: &StatefulSet, clock: &dyn Clock) {
    // No replica count makes pod 0 surplus.
    if set.ordinal == 0 {
        return;
    }
    match replicas_with_retries(set, clock).await {
        Ok(replicas) if is_scaled_away(set.ordinal, replicas) => {}
        Ok(_) => return,
        Err(cause) => {
            tracing::warn!("{cause}");
            return;
        }
    }

    tracing::info!("StatefulSet was scaled down; waiting for the leader to remove this member");
    // Keep waiting if Kubernetes can't be reached. Stop if the set is scaled up again.
    while set.replicas().await.ok().is_none_or(|replicas| is_scaled_away(set.ordinal, replicas)) {
        clock.sleep(INTERVAL).await;
    }
}

/// Reads the replica count for a decision that is made only once, retrying for `RETRY_TIME`.
async fn replicas_with_retries(
    set: &StatefulSet,
    clock: &dyn Clock,
) -> Result<usize, StatefulSetError> {
    let deadline = clock.now() + RETRY_TIME;
    loop {
        let replicas = set.replicas().await;
        if replicas.is_ok() || clock.now() >= deadline {
            return replicas;
        }
        clock.sleep(RETRY_PAUSE).await;
    }
}

/// Whether a scale-down has made this pod surplus. Scaling to zero replicas does not count, because
/// it only pauses the cluster.
fn is_scaled_away(ordinal: usize, replicas: usize) -> bool {
    replicas > 0 && ordinal >= replicas
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_env::{ManualClock, MonotonicTime};
    use detcd_server::{Kubernetes, KubernetesError};
    use futures::FutureExt;
    use futures::future::BoxFuture;
    use std::pin::pin;
    use std::sync::Arc;

    /// An API server that rejects all requests until `recovers_at`.
    struct Overloaded {
        clock: Arc<ManualClock>,
        recovers_at: MonotonicTime,
        replicas: usize,
    }

    impl std::fmt::Debug for Overloaded {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("Overloaded")
        }
    }

    impl Kubernetes for Overloaded {
        fn replicas<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<usize, KubernetesError>> {
            Box::pin(async {
                if self.clock.now() < self.recovers_at {
                    return Err(KubernetesError::Rejected("Too many requests".into()));
                }
                Ok(self.replicas)
            })
        }

        fn has_claim<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<bool, KubernetesError>> {
            unreachable!("shutdown does not depend on claims")
        }

        fn recorded_cluster<'a>(
            &'a self,
            _: &'a str,
        ) -> BoxFuture<'a, Result<String, KubernetesError>> {
            unreachable!("shutdown does not depend on the record")
        }

        fn record_cluster<'a>(
            &'a self,
            _: &'a str,
            _: &'a str,
        ) -> BoxFuture<'a, Result<(), KubernetesError>> {
            unreachable!("shutdown does not depend on the record")
        }
    }

    /// For how many seconds a pod delays its shutdown, or `None` if it still does after a minute.
    fn shutdown_delay(ordinal: usize, replicas: usize, outage_secs: u64) -> Option<u64> {
        let clock = Arc::new(ManualClock::new());
        let recovers_at = clock.now() + Duration::from_secs(outage_secs);
        let api = Arc::new(Overloaded { clock: clock.clone(), recovers_at, replicas });
        let pod = format!("db-{ordinal}");
        let set = StatefulSet::new(&pod, &[format!("http://{pod}.db:2380")], api).unwrap();

        let mut waiting = pin!(await_scale_down(&set, &*clock));
        for seconds in 0..60 {
            if waiting.as_mut().now_or_never().is_some() {
                return Some(seconds);
            }
            clock.advance(Duration::from_secs(1));
        }
        None
    }

    #[test]
    fn surplus_pod_awaits_its_removal_despite_a_brief_api_outage() {
        for outage_secs in [0, 1, 9] {
            assert_eq!(shutdown_delay(2, 1, outage_secs), None, "outage of {outage_secs} s");
        }
    }

    #[test]
    fn api_outage_delays_other_shutdowns_by_at_most_ten_seconds() {
        assert_eq!(shutdown_delay(2, 3, 0), Some(0));
        assert_eq!(shutdown_delay(2, 3, 4), Some(4));
        assert_eq!(shutdown_delay(2, 3, 3600), Some(10));
        assert_eq!(shutdown_delay(0, 3, 3600), Some(0));
    }
}
