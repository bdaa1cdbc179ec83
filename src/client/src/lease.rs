//! The renewal of leases.

use crate::client::Client;
use crate::error::Result;
use detcd_proto::etcdserverpb::lease_client::LeaseClient;
use detcd_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use futures::stream;
use std::time::Duration;

impl Client {
    /// Renews a lease once, without a timeout. Returns `None` if it has expired or was revoked.
    pub async fn renew_lease(&mut self, id: i64) -> Result<Option<LeaseKeepAliveResponse>> {
        loop {
            match self.send_renewal(id).await {
                Err(error) if self.leave_learner(&error).await => {}
                result => return result,
            }
        }
    }

    async fn send_renewal(&self, id: i64) -> Result<Option<LeaseKeepAliveResponse>> {
        let request = self.request(stream::iter([LeaseKeepAliveRequest { id }]));
        let mut stub = LeaseClient::new(self.channel());
        let response = stub.lease_keep_alive(request).await?.into_inner().message().await?;
        Ok(response.filter(|response| response.ttl > 0))
    }

    /// Renews a lease three times in each TTL, with failover, and calls `each` with the responses.
    /// Returns when a member says that the lease is gone, which may be long after it expired.
    pub async fn keep_alive(&mut self, id: i64, each: impl Fn(&LeaseKeepAliveResponse)) {
        loop {
            match self.renew_lease(id).await {
                Ok(Some(response)) => {
                    each(&response);
                    tokio::time::sleep(Duration::from_secs(response.ttl.unsigned_abs()) / 3).await;
                }
                Ok(None) => return,
                Err(error) => {
                    if !self.renew_token(error.wire_error()).await {
                        self.reconnect().await;
                    }
                }
            }
        }
    }
}
