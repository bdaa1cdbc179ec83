//! Keeps the members in step with the replicas of their StatefulSet (`--statefulset`).
//!
//! The leader removes the members that were scaled away, whether they run or not. Those that run
//! put off their stop until then, because the others may have no quorum without them. Zero replicas
//! are a pause: nobody is removed.

use crate::handle::Handle;
use crate::member::{MemberState, StopReason};
use crate::node::leave::quorum_knows;
use crate::service::Caller;
use crate::startup::neighbors::Neighbors;
use crate::startup::server_config::ServerConfig;
use crate::startup::statefulset::StatefulSet;
use detcd_env::{Env, RateLimiter};
use detcd_storage::{FORCE_FILE, StorageError, move_aside};
use std::time::Duration;

/// The time between two requests to Kubernetes.
const INTERVAL: Duration = Duration::from_secs(3);
/// The time between two log lines about failures.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// What a pod does about the size of its StatefulSet.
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

    /// Never completes. A follower that serves asks nobody.
    pub(super) async fn run(&self, handle: &Handle) {
        let logged = RateLimiter::every(LOG_INTERVAL);
        loop {
            handle.clock.sleep(INTERVAL).await;
            if self.env.disk.exists(&self.config.data_dir.join(FORCE_FILE)).unwrap_or(false) {
                tracing::warn!("a new cluster is to be forced: this member stops for its restart");
                handle.lifecycle.stop(StopReason::Requested);
            }
            let view = handle.status.view();
            let done = match handle.lifecycle.member_state() {
                MemberState::Serving if view.is_leader => self.remove_surplus(handle).await,
                MemberState::Serving if view.leader != 0 => Ok(()),
                _ => self.stop_if_removed(handle).await,
            };
            if let Err(why) = done
                && logged.allows(handle.clock.now()).is_some()
            {
                tracing::warn!("{why}");
            }
        }
    }

    /// Removes the members beyond the replicas, this one last.
    async fn remove_surplus(&self, handle: &Handle) -> Result<(), String> {
        // The members are read first: one that joins later may be wanted by a later count.
        let mut members: Vec<_> = handle.state.read().members.iter().cloned().collect();
        members.sort_by_key(|member| member.id == handle.settings.member_id);
        let replicas = self.set.replicas().await?;
        members.retain(|member| {
            self.set.ordinal_at(&member.peer_urls).is_some_and(|n| is_scaled_away(n, replicas))
        });
        let mut outcome = Ok(());
        // A member that is up may be needed until one that is down has been removed.
        for member in members {
            let name = handle.state.named(member.id);
            match handle.cluster.remove(&Caller::server(), member.id).await {
                Ok(_) => tracing::info!(replicas, "removed {name}, which was scaled away"),
                Err(why) => outcome = Err(format!("{name} is scaled away, and not removed: {why}")),
            }
        }
        outcome
    }

    /// A pod that comes back may know none of today's members, so nobody would tell it of its
    /// removal. It asks the pods.
    async fn stop_if_removed(&self, handle: &Handle) -> Result<(), String> {
        let urls = self.set.members().await?.into_iter().map(|(_, urls)| urls).collect();
        let timeout = handle.settings.election_timeout;
        let neighbors = Neighbors::ask(&self.config, &self.env, None, urls, timeout).await;
        let responses = neighbors.members.into_iter().map(|(_, info)| info);
        let (responses, foreign): (Vec<_>, Vec<_>) =
            responses.partition(|info| info.cluster_id == handle.settings.cluster_id);
        if quorum_knows(&responses, handle.settings.member_id) {
            handle.lifecycle.stop(StopReason::Removed);
        }
        // Its data may be the last copy, so only the operator deletes it.
        let Some(other) = foreign.iter().find(|info| info.leader != 0) else { return Ok(()) };
        Err(format!(
            "this pod has data of cluster {:x}, but others run cluster {:x}. To join them, retain \
             its volume (docs/helm.md#set-a-volume-aside), and \
             delete the claim data-{} and this pod",
            handle.settings.cluster_id, other.cluster_id, self.config.name
        ))
    }

    /// After a signal to stop: completes unless this pod is scaled away. Its removal stops it then.
    pub(super) async fn put_off_stop(&self) {
        let is_away = |replicas| is_scaled_away(self.set.ordinal, replicas);
        let replicas = self.set.replicas().await.inspect_err(|why| tracing::warn!("{why}"));
        if !replicas.is_ok_and(is_away) {
            return;
        }
        tracing::info!("this member was scaled away, and runs until the leader has removed it");
        while self.set.replicas().await.map_or(true, is_away) {
            self.env.clock.sleep(INTERVAL).await;
        }
    }

    /// Makes room for a new member after this one was removed and has stopped. Its data is kept: if
    /// the removal was forced, no other member may have its last writes.
    pub(super) async fn move_data_aside(&self) -> Result<(), StorageError> {
        let moved = move_aside(&*self.env.disk, &self.config.data_dir, None).await?;
        tracing::warn!(
            to = %moved.data_dir.display(),
            "moved the data of the removed member aside: its pod joins anew at its restart"
        );
        Ok(())
    }

    /// Whether the StatefulSet certainly wants this pod.
    pub(super) async fn is_wanted(&self) -> bool {
        self.set.replicas().await.is_ok_and(|replicas| self.set.ordinal < replicas)
    }
}

fn is_scaled_away(ordinal: usize, replicas: usize) -> bool {
    replicas > 0 && ordinal >= replicas
}
