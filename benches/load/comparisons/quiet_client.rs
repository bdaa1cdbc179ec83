//! The client that a flood must not disturb. It puts short values, and keeps leases alive.

use crate::client::{Tickets, key, kv, requests, value};
use crate::report::{Sample, Summary};
use anyhow::Result;
use detcd_proto::etcdserverpb as pb;
use futures::future::{join_all, try_join_all};
use futures::{StreamExt, stream};
use pb::lease_client::LeaseClient;
use std::convert::Infallible;
use std::time::{Duration, Instant};
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Status};

const PUTS_PER_SECOND: u64 = 500;
/// The most puts in flight. Waiting for a free writer counts as latency.
const WRITERS: usize = 100;
const KEYS: u64 = 100;
const VALUE_BYTES: usize = 256;
/// Puts that are left after this time count as failed, with the time that they have waited.
const RUN_MAX: Duration = Duration::from_secs(20);
const LEASE_TTL: Duration = Duration::from_secs(6);

pub(super) struct QuietClient {
    channel: Channel,
    token: Option<AsciiMetadataValue>,
    lease_ids: Vec<i64>,
}

impl QuietClient {
    /// Grants the leases. The token is needed if authentication is on.
    pub(super) async fn new(
        channel: Channel,
        token: Option<AsciiMetadataValue>,
        leases: u64,
    ) -> Result<QuietClient> {
        let mut client = QuietClient { channel, token, lease_ids: Vec::new() };
        client.lease_ids = try_join_all((0..leases).map(|_| client.grant_lease())).await?;
        Ok(client)
    }

    /// Sends so many puts, and keeps the leases alive meanwhile.
    pub(super) async fn run(&self, puts: u64) -> Summary {
        let tickets = Tickets::new(puts, Some(PUTS_PER_SECOND));
        let begin = Instant::now();
        let writers = join_all((0..WRITERS).map(|_| self.write(&tickets, begin + RUN_MAX)));

        tokio::select! {
            biased;
            samples = writers => Sample::from_iter(samples).summarize(begin.elapsed()),
            never = self.keep_leases_alive() => match never {},
        }
    }

    /// Renews all leases, and returns the number of those that are lost.
    pub(super) async fn renew_leases(&self) -> Result<usize> {
        let ids = stream::iter(self.lease_ids.clone());
        let renewals = self.with_token(ids.map(|id| pb::LeaseKeepAliveRequest { id }));
        let response = LeaseClient::new(self.channel.clone()).lease_keep_alive(renewals).await?;

        let mut leases = response.into_inner().take(self.lease_ids.len());
        let mut alive = 0;
        while let Some(lease) = leases.next().await {
            if lease?.ttl > 0 {
                alive += 1;
            }
        }
        Ok(self.lease_ids.len() - alive)
    }

    async fn grant_lease(&self) -> Result<i64> {
        let grant = pb::LeaseGrantRequest { ttl: LEASE_TTL.as_secs() as i64, id: 0 };
        let mut client = LeaseClient::new(self.channel.clone());
        Ok(client.lease_grant(self.with_token(grant)).await?.into_inner().id)
    }

    /// Renews after a third of the TTL, as etcd's client does, even if the last attempt has failed.
    async fn keep_leases_alive(&self) -> Infallible {
        loop {
            let _outcome = tokio::join!(self.renew_leases(), tokio::time::sleep(LEASE_TTL / 3));
        }
    }

    async fn write(&self, tickets: &Tickets, deadline: Instant) -> Sample {
        let mut client = kv(&self.channel);
        let mut sample = Sample::default();
        while let Some((number, due)) = tickets.take().await {
            let put = self.with_token(requests::put(key(number % KEYS), value(VALUE_BYTES)));
            let time_left = deadline.saturating_duration_since(Instant::now());

            if let Ok(outcome) = tokio::time::timeout(time_left, client.put(put)).await {
                sample.add(due, outcome.map(drop));
            } else {
                sample.add_latency(due.elapsed());
                sample.add_error(&Status::deadline_exceeded("the run is over"));
            }
        }
        sample
    }

    fn with_token<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }
}
