//! A single lease renewal, with failover.

use crate::client::Client;
use crate::error::{Error, Result};
use crate::retry::{ATTEMPT_TIMEOUT, Retry};
use detcd_proto::etcdserverpb::lease_client::LeaseClient;
use detcd_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use futures::stream;
use tokio::time::{Instant, timeout};
use tonic::Status;

/// A member's response to a renewal. A TTL of 0 means that the lease is gone.
pub(crate) struct Renewal {
    pub(crate) response: LeaseKeepAliveResponse,
    /// When the successful attempt was sent. The leader restarted the TTL no earlier than this.
    pub(crate) sent_at: Instant,
}

impl Client {
    /// Renews a lease once, with failover and the command timeout. Returns `None` if it has expired
    /// or was revoked. To keep a lease alive, use a [`Session`](crate::Session).
    ///
    /// # Errors
    /// Returns the same errors as [`Client::call`].
    pub async fn renew_lease(&mut self, id: i64) -> Result<Option<LeaseKeepAliveResponse>> {
        let limit = self.command_timeout();
        let mut retry = Retry::persistent(ATTEMPT_TIMEOUT);
        let renewal = timeout(limit, self.renew_with(&mut retry, id)).await;

        let Renewal { response, .. } = renewal.unwrap_or(Err(Error::Timeout))?;
        Ok(if response.ttl > 0 { Some(response) } else { None })
    }

    /// Repeats a renewal until a member responds or `retry` declares its error final.
    pub(crate) async fn renew_with(&mut self, retry: &mut Retry, id: i64) -> Result<Renewal> {
        loop {
            let sent_at = Instant::now();
            match retry.attempt(self.send_renewal(id)).await {
                Ok(response) => return Ok(Renewal { response, sent_at }),
                Err(error) => self.recover(retry, error).await?,
            }
        }
    }

    async fn send_renewal(&self, id: i64) -> Result<LeaseKeepAliveResponse> {
        let request = self.request_requiring_leader(stream::iter([LeaseKeepAliveRequest { id }]));
        let mut stub = LeaseClient::new(self.channel());
        let response = stub.lease_keep_alive(request).await?.into_inner().message().await?;

        // Only a TTL of 0 means that the lease is gone. A proxy may end the stream at any time.
        let ended = || Status::unavailable("keep-alive stream ended without a response").into();
        response.ok_or_else(ended)
    }
}
