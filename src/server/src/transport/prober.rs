//! Polls each peer's status every two seconds, to measure round-trip times and learn peer versions.

use super::streams::Peers;
use crate::context::Context;
use crate::lifecycle::Lifecycle;
use crate::metrics::hex;
use crate::state::State;
use detcd_env::recorder::Event;
use detcd_raft::NodeId;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(2);

/// The task that probes the other members.
pub(crate) struct Prober {
    pub(crate) context: Arc<Context>,
    pub(crate) state: Arc<State>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) peers: Arc<Peers>,
}

impl Prober {
    /// Sends the requests; runs until the server stops.
    pub(crate) async fn run(self) {
        let mut responded_before = BTreeSet::new();
        while self.lifecycle.stop_reason().is_none() {
            let members: Vec<NodeId> =
                self.state.read().members.iter().map(|member| member.id).collect();

            let mut responded = BTreeSet::new();
            for id in members.into_iter().filter(|id| *id != self.context.settings.member_id) {
                let was_connected = responded_before.contains(&id);
                if self.probe_once(id, was_connected).await {
                    responded.insert(id);
                }
                self.update_metrics(id, was_connected, responded.contains(&id));
            }

            responded_before = responded;
            self.forget_removed_members();
            self.context.clock.sleep(INTERVAL).await;
        }
    }

    /// Deletes the metrics and last responses of removed members. This runs in every round, because
    /// a request or snapshot transfer that ends after the removal creates them again.
    fn forget_removed_members(&self) {
        let removed: Vec<NodeId> = self.state.read().members.removed().collect();
        for id in removed {
            self.context.metrics.remove_peer(self.context.settings.member_id, id);
            self.peers.forget_info(id);
        }
    }

    /// Sends one request. Returns whether the member has responded.
    async fn probe_once(&self, id: NodeId, was_connected: bool) -> bool {
        let started = self.context.clock.now();
        let Some(Ok(info)) = self.peers.info(id).await else { return false };
        // The address may have been reassigned to another member.
        if info.member_id != id {
            return false;
        }

        self.peers.record_info(info);
        // The first request may also open the connection, so its time does not count.
        if was_connected {
            let took = self.context.clock.now() - started;
            self.context.recorder.record(&Event::RoundTrip { peer: id, took });
            self.context
                .metrics
                .peer_round_trip_time_seconds
                .with_label_values(&[&hex(id)])
                .observe(took.as_secs_f64());
        }
        true
    }

    fn update_metrics(&self, id: NodeId, was_connected: bool, responded: bool) {
        let local = hex(self.context.settings.member_id);
        let remote = hex(id);
        let names = [local.as_str(), remote.as_str()];
        self.context.metrics.active_peers.with_label_values(&names).set(i64::from(responded));

        // The lookup also creates the counter, so that it is exported before the first loss.
        let lost = self.context.metrics.disconnected_peers_total.with_label_values(&names);
        if was_connected && !responded {
            lost.inc();
        }
    }
}
