//! Seeded random faults on a cluster and its applications.

use crate::cluster::Cluster;
use sim_machine::time::MILLISECOND;
use sim_plan::service_faults::{self, Choice, Setup};
use std::time::Duration;

/// # Random faults
impl Cluster {
    /// Injects faults that the seed chooses, for `time`, and ends them. Call [`heal`](Self::heal)
    /// afterwards to wait until the cluster has recovered.
    ///
    /// None of them destroys data. Members crash, lose power, shut down, pause, are partitioned,
    /// transfer leadership, or get a slow network, a slow or hung disk, or a clock that jumps or is
    /// up to 25% off. For [applications](Self::start_app) there are also the faults from
    /// [`DelayRequest`](crate::Fault::DelayRequest) to [`Compact`](crate::Fault::Compact).
    ///
    /// If the scenario fails, it is repeated with fewer of these faults, to find those that matter.
    pub async fn random_faults(&self, time: Duration) {
        let instances = self.apps.borrow().iter().map(|app| app.name.clone()).collect();
        let setup = Setup { members: self.members().len(), instances, can_kill: true };
        let now = self.sim.event_log().now();

        let actions = service_faults::generate(self.rng().next(), setup, &Choice::default());
        let mut actions = Vec::from_iter(
            actions.take_while(|action| u128::from(action.at_ms) < time.as_millis()),
        );
        if let Some(selection) = self.fault_selection.get() {
            actions.retain(|action| selection.offer(now + action.at_ms * MILLISECOND));
        }
        self.faults.run(actions, time).await;
    }
}
