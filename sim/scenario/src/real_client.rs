//! Runs the production client, which `detcdctl` uses, in a scenario.

use crate::client::Client;
use crate::cluster::Task;
use detcd_client::Config;
use std::time::Duration;

/// # The production client
impl Client {
    /// Runs `work` on this client's machine until it completes or the script returns. It receives
    /// the settings for a `detcd_client::Client` with the same endpoints, whose responses are
    /// delayed by `response_delay`.
    ///
    /// The reference model does not check these responses, so the script must assert on them.
    pub fn spawn_real<F>(
        &self,
        response_delay: Duration,
        work: impl FnOnce(Config) -> F,
    ) -> Task<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let work = work(self.caller().real_client_config(&self.endpoints(), response_delay));
        let machine = self.machine.clone();
        self.cluster.spawn_background(async move { machine.run(work).await })
    }
}
