//! Lease renewal and revocation.

use crate::client::Client;
use crate::error::Result;
use detcd_proto::Error::LeaseNotFound;
use detcd_proto::etcdserverpb::lease_client::LeaseClient;
use detcd_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest,
};
use futures::stream;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::Status;

/// How long to wait for a member to revoke a lease before trying another.
const REVOKE_ATTEMPT: Duration = Duration::from_secs(1);

impl Client {
    /// Renews a lease once, without a timeout. Returns `None` if it has expired or was revoked.
    ///
    /// # Errors
    /// Returns `Error::Status` if the RPC fails or ends without a response.
    pub async fn renew_lease(&mut self, id: i64) -> Result<Option<LeaseKeepAliveResponse>> {
        loop {
            match self.send_renewal(id).await {
                Err(error) if self.fail_over_from_learner(&error).await => {}
                result => return result,
            }
        }
    }

    async fn send_renewal(&self, id: i64) -> Result<Option<LeaseKeepAliveResponse>> {
        let request = self.request(stream::iter([LeaseKeepAliveRequest { id }]));
        let mut stub = LeaseClient::new(self.channel());
        let response = stub.lease_keep_alive(request).await?.into_inner().message().await?;

        // Only a TTL of 0 means that the lease is gone. A proxy may end the stream at any time.
        let Some(response) = response else {
            return Err(Status::unavailable("keep-alive stream ended without a response").into());
        };
        Ok(if response.ttl > 0 { Some(response) } else { None })
    }

    /// Renews a lease three times per TTL, with failover, and calls `on_renewal` with every
    /// response. Retries indefinitely, warning once if a member rejects a renewal. Returns only
    /// when a member reports that the lease is gone, which may be long after it expired.
    pub async fn keep_alive(&mut self, id: i64, on_renewal: impl Fn(&LeaseKeepAliveResponse)) {
        let mut has_warned = false;
        loop {
            let error = match self.renew_lease(id).await {
                Ok(Some(response)) => {
                    on_renewal(&response);
                    sleep(Duration::from_secs(response.ttl.unsigned_abs()) / 3).await;
                    continue;
                }
                Ok(None) => return,
                Err(error) => error,
            };

            if !self.recover(&error).await {
                if !has_warned {
                    self.warn(&error);
                    has_warned = true;
                }
                self.reconnect().await;
            }
        }
    }

    /// Revokes a lease, with failover and without a timeout. A missing lease counts as revoked,
    /// which makes this write idempotent and safe to retry.
    ///
    /// # Errors
    /// Returns any error other than an outage or a missing lease, such as a permission error.
    pub async fn release_lease(&mut self, id: i64) -> Result<()> {
        loop {
            let attempt = self.call_without_timeout(LeaseRevokeRequest { id });
            match timeout(REVOKE_ATTEMPT, attempt).await {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(error)) if error.is(LeaseNotFound) => return Ok(()),
                Ok(Err(error)) if !error.is_outage() => return Err(error),
                Ok(Err(_)) | Err(_) => self.reconnect().await,
            }
        }
    }
}
