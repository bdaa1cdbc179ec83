//! Makes this member a voter once it has caught up as a learner (`--auto-promote`).

use crate::consensus::RaftStatus;
use crate::context::Context;
use crate::lifecycle::{Lifecycle, MemberState};
use crate::service::{Caller, ClusterService};
use detcd_env::RateLimiter;
use std::sync::Arc;
use std::time::Duration;

/// The interval between log lines about rejected promotions.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The task that asks the leader for promotion. The leader validates this like a client request.
pub(crate) struct AutoPromoter {
    pub(crate) context: Arc<Context>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) cluster: Arc<ClusterService>,
}

impl AutoPromoter {
    /// Runs until this member is a voter.
    pub(crate) async fn run(self) {
        let logged = RateLimiter::every(LOG_INTERVAL);
        loop {
            // In any other state, the member is lagging, has untrusted data or is leaving.
            self.lifecycle.await_state(|state| state == MemberState::Serving).await;
            if !self.status.view().is_learner {
                return;
            }

            match self.cluster.promote(&Caller::server(), self.context.settings.member_id).await {
                Ok(_) => return tracing::info!("this member was auto-promoted to voter"),
                Err(error) if logged.allows(self.context.clock.now()).is_some() => {
                    tracing::warn!(
                        %error,
                        "auto-promotion is pending; retrying. The leader also needs \
                         --auto-promote, and peer certificates if authentication is enabled"
                    );
                }
                Err(_) => {}
            }
            self.context.clock.sleep(self.context.settings.election_timeout).await;
        }
    }
}
