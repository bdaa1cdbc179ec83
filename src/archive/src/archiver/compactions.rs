//! Detects compactions, which produce no watch event, and fetches their hashes from the member's
//! cache.

use crate::cluster::oldest_readable;
use crate::error::Result;
use crate::format::CompactionHash;
use detcd_client::Client;
use detcd_env::MonotonicTime;
use detcd_proto::etcdserverpb::HashKvRequest;
use std::time::Duration;

/// Tracks a member's compactions during one connection. Earlier compactions are not hashed, because
/// a member that has restarted since would have to read all its data.
#[derive(Default)]
pub(super) struct Compactions {
    /// The oldest readable revision at the last poll.
    oldest: Option<i64>,
    /// A compaction whose hash has not been fetched yet, and when it was detected.
    unhashed: Option<(i64, MonotonicTime)>,
}

impl Compactions {
    /// Checks for a new compaction. `current` is a revision that the member has reached.
    pub(super) async fn poll(
        &mut self,
        client: &mut Client,
        current: i64,
        now: MonotonicTime,
    ) -> Result<()> {
        let known = self.oldest.unwrap_or(1);
        let readable = oldest_readable(client, known, current).await?;

        // A compaction found by the first poll predates this connection, so it is not hashed.
        if readable > known && self.oldest.is_some() && self.unhashed.is_none() {
            self.unhashed = Some((readable, now));
        }
        self.oldest = Some(readable);
        Ok(())
    }

    /// Fetches the hash of a compaction that is at least `delay` old. Each is tried only once.
    pub(super) async fn hash(
        &mut self,
        client: &mut Client,
        now: MonotonicTime,
        delay: Duration,
    ) -> Result<Option<CompactionHash>> {
        let due = self.unhashed.take_if(|(_, noticed_at)| now - *noticed_at >= delay);
        let Some((revision, _)) = due else { return Ok(None) };

        match client.call_without_failover(HashKvRequest { revision }).await {
            Ok(response) => {
                let compact_revision = response.compact_revision.max(0);
                Ok(Some(CompactionHash { revision, compact_revision, hash: response.hash }))
            }
            // Later compactions have evicted the hash from the cache.
            Err(error) if error.is(detcd_proto::Error::Compacted) => Ok(None),
            // A timeout only means that the member is still hashing a large store, so keep the
            // connection.
            Err(detcd_client::Error::Timeout) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}
