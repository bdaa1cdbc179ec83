//! The end of the current generation: the segment that is being filled.

use super::context::{Claim, Context};
use super::watch::RevisionEvents;
use crate::cluster;
use crate::error::{Error, Result};
use crate::format::{AuthMark, LeaseUse, Segment, TimeMark};
use crate::name::{GenerationId, Name, Position};
use crate::timestamp::{Timestamp, millis};
use detcd_client::Client;
use detcd_proto::etcdserverpb::LeaseTimeToLiveRequest;
use futures::future::join_all;
use prost::Message;
use std::collections::BTreeSet;

/// The maximum number of concurrent TTL lookups.
const LOOKUPS_MAX: usize = 30;
/// The maximum number of leases awaiting a TTL lookup. Beyond this the oldest are dropped, and a
/// restore reports them.
const PENDING_LEASES_MAX: usize = 50_000;

/// The revisions received since the last flush, and the position that they follow.
pub(super) struct Tail {
    pub(super) generation: GenerationId,
    /// The last position written to the store.
    pub(super) stored: Position,
    pub(super) segment: Segment,
    /// The size of the revisions in `segment`.
    pub(super) size_bytes: usize,
}

impl Tail {
    /// Begins a generation at the revision of `mark`.
    pub(super) fn begin(generation: GenerationId, mark: TimeMark) -> Tail {
        let stored = Position { revision: mark.revision, ..Position::default() };
        let segment = Segment { marks: vec![mark], ..Segment::default() };
        Tail { generation, stored, segment, size_bytes: 0 }
    }

    /// Continues a generation after its `last` segment, which ends at `stored`.
    pub(super) fn resume(generation: GenerationId, stored: Position, last: &Segment) -> Tail {
        Tail { generation, stored, segment: last.successor(), size_bytes: 0 }
    }

    /// The last revision that was received.
    pub(super) fn revision(&self) -> i64 {
        self.stored.revision + self.segment.revisions.len() as i64
    }

    /// Appends the next revision and queues its leases for a TTL lookup. Fails if it is out of
    /// order.
    pub(super) fn push(&mut self, received: RevisionEvents) -> Result<()> {
        let revision = self.revision() + 1;
        if received.revision != revision {
            return Err(Error::OutOfOrder { expected: revision, found: received.revision });
        }

        for &id in &received.leases {
            self.segment.pending_leases.push(LeaseUse { id, revision, ttl_secs: 0 });
        }
        self.size_bytes += received.encoded.len();
        self.segment.last_digest = Some(received.digest());
        self.segment.revisions.push(received.encoded.into_boxed_slice().into());
        Ok(())
    }

    /// Records the auth version that was seen at `revision`, and requests a flush if it is new.
    pub(super) fn mark_auth(&mut self, context: &Context, revision: i64, version: i64) {
        let mut shared = context.shared();
        shared.status.auth_version = Some(version);

        let marks = &mut self.segment.auth_marks;
        if marks.last().is_none_or(|last| last.version != version) {
            marks.push(AuthMark { time_ms: Timestamp::now(&*context.clock).0, revision, version });
            shared.wants_flush = true;
        }
    }

    /// Records that authentication is enabled, when its version can't be queried. Returns whether
    /// that is new.
    pub(super) fn mark_auth_enabled(&mut self, context: &Context) -> bool {
        if self.is_auth_enabled() {
            return false;
        }
        let last = self.segment.auth_marks.last().map_or(0, |mark| mark.version);
        self.mark_auth(context, self.revision(), last + 1);
        true
    }

    /// Whether authentication was enabled when the auth version was last seen.
    pub(super) fn is_auth_enabled(&self) -> bool {
        self.segment.auth_marks.last().is_some_and(|mark| cluster::is_auth_enabled(mark.version))
    }

    /// Looks up the TTLs of recently used leases. If there are many, some remain pending.
    pub(super) async fn look_up_leases(
        &mut self,
        context: &Context,
        client: &Client,
    ) -> Result<()> {
        let pending = &mut self.segment.pending_leases;
        let mut seen = BTreeSet::new();
        pending.retain(|lease| seen.insert(lease.id));
        pending.drain(..pending.len().saturating_sub(PENDING_LEASES_MAX));

        // Limit how long the lookups can delay archiving.
        let deadline = context.clock.now() + context.settings.poll_interval / 4;
        while !pending.is_empty() && context.clock.now() < deadline {
            let count = pending.len().min(LOOKUPS_MAX);
            let lookups = (0..count).map(|index| look_up(client.clone(), pending[index]));
            let found = join_all(lookups).await.into_iter().collect::<Result<Vec<_>>>()?;

            // An expired or revoked lease has no TTL.
            self.segment.leases.extend(found.into_iter().filter(|lease| lease.ttl_secs > 0));
            pending.drain(..count);
        }
        Ok(())
    }

    /// Whether the segment has anything that a restore or a verification can use.
    pub(super) fn has_useful_data(&self) -> bool {
        let Segment { revisions, marks, leases, hashes, .. } = &self.segment;

        // The first mark is carried over from the previous segment, or is the generation's start.
        let has_new_mark = marks.iter().any(|mark| mark.revision != marks[0].revision);
        has_new_mark || !revisions.is_empty() || !leases.is_empty() || !hashes.is_empty()
    }

    /// Whether the segment should be written now. Even an empty segment shows that the archiver is
    /// running.
    pub(super) fn is_due(&self, context: &Context, claim: Claim) -> bool {
        let settings = &context.settings;

        // Flush immediately if this archiver has not written to the generation yet, or if the
        // segment is full.
        if self.stored.writer != claim.writer || self.size_bytes >= settings.file_bytes {
            return true;
        }

        let interval = if self.has_useful_data() {
            settings.flush_interval
        } else {
            settings.flush_interval.max(settings.idle_interval)
        };

        // This is checked once per poll, so round to the nearest poll.
        let waited_ms = claim.uptime_ms(context.clock.now()) - self.stored.uptime_ms;
        waited_ms + millis(settings.poll_interval / 2) >= millis(interval)
    }

    /// Writes the segment, retrying for as long as the store fails. The watch is not read in the
    /// meantime, so the backlog stays in the cluster's history instead of in memory.
    pub(super) async fn flush(&mut self, context: &Context, claim: Claim) -> Result<()> {
        let to = Position {
            writer: claim.writer,
            sequence: self.stored.sequence + 1,
            revision: self.revision(),
            uptime_ms: claim.uptime_ms(context.clock.now()),
        };

        // A failed write may still take effect, so each attempt must write the very same file.
        loop {
            match self.write(context, to).await {
                Ok(()) => break,
                Err(error @ Error::Store { .. }) => context.pause_after(&error).await,
                Err(error) => return Err(error),
            }
        }
        *self = Tail::resume(self.generation, to, &self.segment);

        let status = &mut context.shared().status;
        status.generation = Some(self.generation);
        status.archived_revision = to.revision;
        Ok(())
    }

    /// Writes the segment and then a head file, which makes the loss of that segment detectable.
    async fn write(&self, context: &Context, to: Position) -> Result<()> {
        let name = self.segment.name(self.generation, self.stored, to);
        context.archive.write(Name::Segment(name), self.segment.encode_to_vec()).await?;
        context.archive.write(Name::Head(self.generation, to), Vec::new()).await?;

        // Check that no other archiver has taken over. Any that starts after this check will see
        // this segment and resume after it.
        context.archive.check_claim(to.writer).await
    }
}

async fn look_up(mut client: Client, lease: LeaseUse) -> Result<LeaseUse> {
    let request = LeaseTimeToLiveRequest { id: lease.id, keys: false };
    Ok(LeaseUse { ttl_secs: client.call_without_failover(request).await?.granted_ttl, ..lease })
}
