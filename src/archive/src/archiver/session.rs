//! Follows a single member until an error occurs.

use super::compactions::Compactions;
use super::comparison;
use super::context::{Claim, Context};
use super::tail::Tail;
use super::watch::RevisionWatch;
use crate::archive::Event;
use crate::cluster;
use crate::error::{Error, Result};
use crate::format::TimeMark;
use crate::timestamp::Timestamp;
use detcd_client::Client;
use detcd_env::MonotonicTime;
use detcd_proto::etcdserverpb::StatusRequest;
use std::collections::{BTreeSet, VecDeque};

/// The maximum number of timestamped revisions (`TimeMark`s) to queue while the watch is lagging.
/// Further ones are dropped.
const WAITING_MARKS_MAX: usize = 100_000;
/// The number of poll intervals between auth checks. In etcd, each check is a Raft entry.
const AUTH_POLL_INTERVALS: u32 = 5;

/// One connection to a member, whose revisions are appended to `tail`.
pub(super) struct Session<'a> {
    context: &'a Context,
    tail: &'a mut Tail,
    client: Client,
    watch: RevisionWatch,
    /// The generation's last revision when the watch was opened. The watch delivers this revision
    /// again, so that it can be compared with the archive.
    overlap: i64,
    /// Whether the cluster was compared with the archive when this session opened.
    is_compared: bool,
    /// Voters that were listed at this revision. See [`Session::poll_voters`].
    listed_voters: Option<(BTreeSet<u64>, i64)>,
    compactions: Compactions,
    next_auth_poll: MonotonicTime,
    /// The marks that the watch has not reached yet, each with the time it was requested.
    waiting_marks: VecDeque<(TimeMark, MonotonicTime)>,
    /// All writes that were acknowledged before this moment are in the store or in `tail`.
    complete_at: Option<MonotonicTime>,
}

impl<'a> Session<'a> {
    /// Opens a watch and checks that the member's history continues the generation. With
    /// `skips_overlap`, which only a new generation may set, the watch does not repeat the last
    /// revision.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Diverged`] if the history does not continue it, and [`Error::Compacted`] or
    /// [`Error::Unverifiable`] if that is unknown. Returns [`Error::Skipped`] if it continues after
    /// a revision jump, because the revisions of a generation are consecutive.
    pub(super) async fn open(
        context: &'a Context,
        tail: &'a mut Tail,
        client: Client,
        skips_overlap: bool,
    ) -> Result<Session<'a>> {
        let overlap = tail.revision();
        let start = if skips_overlap { overlap + 1 } else { overlap };
        let watch =
            RevisionWatch::connect(context, &client, tail.generation.cluster_id, start).await?;

        let mut session = Session {
            context,
            tail,
            client,
            watch,
            overlap,
            is_compared: false,
            listed_voters: None,
            compactions: Compactions::default(),
            next_auth_poll: MonotonicTime::ZERO,
            waiting_marks: VecDeque::new(),
            complete_at: None,
        };
        let current = session.check_raft_index().await?;
        if !skips_overlap {
            session.check_overlap().await?;
        }
        session.check_voters().await?;
        session.check_jump(current).await?;
        Ok(session)
    }

    /// Fails if a jump has skipped the next revision. Only a jump makes a revision unreadable while
    /// the previous one can still be read.
    async fn check_jump(&mut self, current: i64) -> Result<()> {
        let next = self.overlap + 1;
        if next < current
            && cluster::is_compacted(&mut self.client, next).await?
            && cluster::is_still_readable(&mut self.client, self.overlap).await?
        {
            return Err(Error::Skipped(next));
        }
        Ok(())
    }

    /// Whether a jump has skipped the unreadable `overlap` revision, so that archived writes are
    /// lost. A compaction would also have made all earlier revisions unreadable.
    async fn is_overlap_skipped(&mut self) -> Result<bool> {
        if cluster::is_still_readable(&mut self.client, 1).await? {
            return Ok(true);
        }

        // The cancellation of a watch is the only cheap response with the compact revision. Behind
        // a proxy, it may come from a member that lags, so a read must confirm it.
        let cluster_id = self.tail.generation.cluster_id;
        let mut watch = RevisionWatch::connect(self.context, &self.client, cluster_id, 1).await?;
        match self.context.clock.within(self.context.watch_timeout(), watch.next()).await {
            Some(Err(Error::Compacted(last))) if last < self.overlap => {
                cluster::is_still_readable(&mut self.client, last + 1).await
            }
            Some(Err(Error::Compacted(_)) | Ok(_)) => Ok(false),
            Some(Err(error)) => Err(error),
            None => Err(self.context.watch_stalled()),
        }
    }

    /// Compares the cluster with the archive, unless the voters show that no history was lost.
    ///
    /// Raft preserves committed writes through elections and restarts. `--force-new-cluster` does
    /// not, but it removes all other members, whose IDs are never used again. A sole voter can lose
    /// writes without a trace, by starting on an older copy of its disk.
    async fn check_voters(&mut self) -> Result<()> {
        let voters = cluster::voters(&mut self.client).await?;
        let known = self.context.shared().voters.clone();
        let has_lost_voter = !known.is_subset(&voters);

        let is_archived = self.tail.stored.sequence > 0;
        if is_archived && !self.is_compared && (has_lost_voter || known.len() <= 1) {
            match self.compare().await {
                // Nothing suggests more than a restart, which must not end the generation.
                Err(Error::Unverifiable(cause)) if !has_lost_voter => {
                    self.context.archive.report(Event::ComparisonSkipped(&cause));
                }
                result => result?,
            }
        }
        self.context.shared().voters = voters;
        Ok(())
    }

    /// Keeps the known voters up to date, so that a planned removal causes no comparison later.
    ///
    /// Behind a load balancer, a forced cluster may send the list while the watch hangs. A list
    /// therefore counts only once the watch has delivered a later revision.
    async fn poll_voters(&mut self, current: i64) -> Result<()> {
        let reached = self.tail.revision();
        if let Some((voters, _)) = self.listed_voters.take_if(|(_, listed)| reached > *listed) {
            self.context.shared().voters = voters;
        }
        if self.listed_voters.is_none() {
            self.listed_voters = Some((cluster::voters(&mut self.client).await?, current));
        }
        Ok(())
    }

    async fn compare(&mut self) -> Result<()> {
        comparison::compare(self.context, &mut self.client, self.tail.generation, self.overlap)
            .await?;
        self.is_compared = true;
        Ok(())
    }

    /// Checks that the cluster's Raft log has not become shorter, and records its length. Returns
    /// the cluster's revision.
    ///
    /// A cluster that was restored or wiped starts a new Raft log. This check detects such a
    /// cluster even if its revision was bumped, or if its events happen to match the archived ones.
    async fn check_raft_index(&mut self) -> Result<i64> {
        let header = cluster::current(&mut self.client).await?;
        cluster::check_id(self.tail.generation.cluster_id, header.cluster_id)?;
        let status = self.client.call_without_failover(StatusRequest {}).await?;

        // Behind a proxy, the status may come from a member that lags.
        if status.header.unwrap_or_default().member_id != header.member_id {
            return Ok(header.revision);
        }
        if status.raft_index < self.tail.segment.raft_index {
            return Err(Error::Diverged(self.tail.revision()));
        }
        self.tail.segment.raft_index = status.raft_applied_index;
        Ok(header.revision)
    }

    /// Verifies that the member has the generation's last revision, with identical events.
    ///
    /// Comparing revision numbers is not enough: clusters restored from different snapshots can be
    /// bumped to the same revision, and etcd keeps its cluster ID across a restore.
    async fn check_overlap(&mut self) -> Result<()> {
        let revision = self.overlap;
        if cluster::is_compacted(&mut self.client, revision).await? {
            if self.is_overlap_skipped().await? {
                return Err(Error::Diverged(revision));
            }
            return Err(Error::Compacted(revision));
        }

        // Revision 1 is empty in every cluster.
        if revision == 1 {
            return Ok(());
        }

        // Without a digest, only a generation that has no segment yet may continue. Any other
        // cannot be verified, and `Compacted` makes the recorder begin a new one.
        match self.tail.segment.last_digest {
            Some(expected) => self.compare_overlap(expected).await,
            None if self.tail.stored.sequence == 0 => self.record_overlap_digest().await,
            None => Err(Error::Compacted(revision)),
        }
    }

    /// Compares the watch's first revision with the archived digest. A mismatch proves divergence
    /// only if compaction cannot have removed some of the revision's events.
    async fn compare_overlap(&mut self, expected: u32) -> Result<()> {
        let found = self.first_digest().await?;
        if found == Some(expected) {
            Ok(())
        } else if self.may_lack_overlap().await? {
            self.compare_compacted_overlap().await
        } else if found.is_none() {
            Err(self.context.watch_stalled())
        } else {
            Err(Error::Diverged(self.overlap))
        }
    }

    /// Verifies an `overlap` revision whose events were compacted by the keys that it left.
    async fn compare_compacted_overlap(&mut self) -> Result<()> {
        if self.tail.stored.sequence == 0 {
            return Err(Error::Compacted(self.overlap));
        }
        self.compare().await?;

        // The revision that the watch has already delivered may be a later one.
        let cluster_id = self.tail.generation.cluster_id;
        self.watch =
            RevisionWatch::connect(self.context, &self.client, cluster_id, self.overlap + 1)
                .await?;
        Ok(())
    }

    /// Records the digest of the watch's first revision for the next session to verify. Used for a
    /// new generation, which has no digest to compare against yet.
    async fn record_overlap_digest(&mut self) -> Result<()> {
        // If compaction removed the revision's events, the watch may send nothing, so do not wait.
        // If the revision does arrive, `receive` records its digest.
        if self.may_lack_overlap().await? {
            return Ok(());
        }

        let digest = self.first_digest().await?.ok_or_else(|| self.context.watch_stalled())?;
        self.tail.segment.last_digest = Some(digest);
        Ok(())
    }

    /// Whether the member may lack events of the `overlap` revision. Compacting at a revision can
    /// remove some or all of that revision's events.
    async fn may_lack_overlap(&mut self) -> Result<bool> {
        cluster::is_compacted(&mut self.client, self.overlap - 1).await
    }

    /// Returns the digest of the first revision that the watch delivers, or `None` if it delivers
    /// nothing in time.
    async fn first_digest(&mut self) -> Result<Option<u32>> {
        let received =
            self.context.clock.within(self.context.watch_timeout(), self.watch.next()).await;
        Ok(received.transpose()?.map(|received| received.digest()))
    }

    /// In each poll interval, reads the cluster's revision, receives events up to it, and writes a
    /// segment if one is due. Returns once the archiver has been asked to stop and has caught up.
    pub(super) async fn run(mut self, claim: Claim) -> Result<()> {
        let Context { clock, settings, .. } = self.context;
        let mut progress_at = clock.now();
        let mut reached = self.tail.revision();
        loop {
            let started_at = clock.now();
            let is_stopping = self.context.shared().is_stopping;
            let current = self.take_mark().await?;
            self.receive(current, clock.now() + settings.poll_interval / 4).await?;

            // A watch can stall without an error while the cluster keeps advancing.
            let has_caught_up = self.tail.revision() >= current;
            if has_caught_up {
                self.context.shared().stall_count = 0;
            }
            if has_caught_up || self.tail.revision() > reached {
                progress_at = clock.now();
                reached = self.tail.revision();
            } else if clock.now() - progress_at > self.context.watch_timeout() {
                return Err(self.context.watch_stalled());
            }

            if is_stopping || clock.now() >= self.next_auth_poll {
                self.check_raft_index().await?;
                self.poll_voters(current).await?;
                self.poll_auth(current).await;
            } else if self.may_have_missed_auth_enable() {
                self.poll_auth(current).await;
            }

            self.store(claim, is_stopping).await?;
            if has_caught_up && is_stopping {
                return Ok(());
            }

            self.compactions.poll(&mut self.client, current, clock.now()).await?;
            let hash = self.compactions.hash(&mut self.client, clock.now(), settings.hash_delay);
            self.tail.segment.hashes.extend(hash.await?);

            // Keep receiving events for the rest of the poll interval.
            self.receive(i64::MAX, started_at + settings.poll_interval).await?;
        }
    }

    /// Reads the cluster's revision and records it with a timestamp.
    async fn take_mark(&mut self) -> Result<i64> {
        let requested_at = self.context.clock.now();
        let header = cluster::current(&mut self.client).await?;
        let time_ms = Timestamp::now(&*self.context.clock).0;

        // The client reconnects automatically, so a different cluster may have responded.
        cluster::check_id(self.tail.generation.cluster_id, header.cluster_id)?;
        if header.revision < self.tail.revision() {
            return Err(Error::Diverged(self.tail.revision()));
        }

        if self.waiting_marks.len() < WAITING_MARKS_MAX {
            self.waiting_marks
                .push_back((TimeMark { time_ms, revision: header.revision }, requested_at));
        }
        let mut shared = self.context.shared();
        shared.status.cluster_revision = header.revision;
        shared.client = Some(self.client.clone());
        Ok(header.revision)
    }

    /// Polls for user and role changes, which produce no watch event. A failure here must not stop
    /// revisions from being archived.
    async fn poll_auth(&mut self, revision: i64) {
        let Context { clock, settings, .. } = self.context;
        self.next_auth_poll = clock.now() + settings.poll_interval * AUTH_POLL_INTERVALS;

        let request = cluster::auth_version(&mut self.client);
        let response = clock.within(settings.poll_interval, request).await;
        let version = match response.unwrap_or(Err(Error::Stalled("auth revision check"))) {
            Ok(version) => version,
            Err(error) => return self.context.report_failure(&error),
        };

        self.tail.mark_auth(self.context, revision, version);
    }

    /// Whether to poll the auth version early, because a restore must know that authentication was
    /// enabled. It is polled before new revisions are stored, and once the client has a token.
    fn may_have_missed_auth_enable(&self) -> bool {
        let has_token = self.client.request(()).metadata().contains_key("token");
        !self.tail.is_auth_enabled() && (has_token || !self.tail.segment.revisions.is_empty())
    }

    /// Reads the watch until it reaches `revision`, the deadline passes, or the segment is full.
    async fn receive(&mut self, revision: i64, deadline: MonotonicTime) -> Result<()> {
        let Context { clock, settings, .. } = self.context;
        let mut timer = clock.sleep_until(deadline);
        while self.tail.revision() < revision && self.tail.size_bytes < settings.file_bytes {
            let received = tokio::select! {
                biased;
                () = &mut timer => break,
                received = self.watch.next() => received?,
            };

            // The `overlap` revision is already part of the generation, so only its digest is new.
            if received.revision != self.overlap {
                self.tail.push(received)?;
            } else if self.tail.segment.last_digest.is_none() {
                self.tail.segment.last_digest = Some(received.digest());
                self.context.shared().wants_flush = true;
            }
        }
        Ok(())
    }

    /// Completes the segment, and writes it if it is due.
    async fn store(&mut self, claim: Claim, is_stopping: bool) -> Result<()> {
        // A mark enters the segment only once the watch has reached its revision.
        while let Some(&(mark, requested_at)) = self.waiting_marks.front()
            && mark.revision <= self.tail.revision()
        {
            self.tail.segment.push_mark(mark);
            self.complete_at = Some(requested_at);
            self.waiting_marks.pop_front();
        }
        self.tail.look_up_leases(self.context, &self.client).await?;

        let is_requested = std::mem::take(&mut self.context.shared().wants_flush);
        if is_stopping || is_requested || self.tail.is_due(self.context, claim) {
            self.tail.flush(self.context, claim).await?;
        }

        // Publish `complete_at` only when nothing is left to flush.
        if self.complete_at.is_some() && !self.tail.has_useful_data() {
            self.context.shared().status.complete_at = self.complete_at;
        }
        Ok(())
    }
}
