//! Compares this cluster with its source: by HashKV, or by one record.

use super::copy::Copier;
use super::session::Session;
use crate::service::Caller;
use crate::transport::source::{Failure, Link, Outcome};
use detcd_env::yield_now;
use detcd_proto::Error;
use detcd_proto::etcdserverpb::{CompactionRequest, HashKvRequest, RangeRequest};
use detcd_proto::raftpb::HashComparison;
use detcd_proto::raftpb::migration_step::Step;
use detcd_state::mvcc::HashResult;
use std::time::Duration;

/// How long the source may take for a hash or a compaction, and the copy to reach its revision.
const HASH_TIMEOUT: Duration = Duration::from_secs(60);
/// Records hashed in one step, while the state is locked.
const STEP_RECORDS: usize = 2_000;

impl Session {
    /// Compares the copy with the source as it is now. Returns the revision if they are equal.
    pub(super) async fn compare_copy(&self, copier: &mut Copier) -> Outcome<i64> {
        // The asked member must have every compaction that the copy has.
        copier.link.revision().await?;
        let theirs = self.source_hash(&mut copier.link, 0).await?;
        let what = "the copy does not catch up";
        self.within(HASH_TIMEOUT, what, self.catch_up(copier, theirs.hash_revision)).await?;
        self.expect_equal(theirs).await?.ok_or_else(|| differ(theirs, &copier.link).into())
    }

    /// Compares the source with the revision that was written back to it, and returns that.
    pub(super) async fn compare_written(&self, link: &mut Link) -> Outcome<i64> {
        let mut theirs = self.source_hash(link, 0).await?;
        let revision = self.migrator.state.read().store.compact_revision();
        if theirs.compact_revision < revision {
            self.compact_source(link, revision).await?;
            theirs = self.source_hash(link, 0).await?;
        }
        self.expect_equal(theirs).await?.ok_or_else(|| Failure::Diverged(differ(theirs, link)))
    }

    pub(super) async fn compact_source(&self, link: &mut Link, revision: i64) -> Outcome {
        match link.call(CompactionRequest { revision, physical: false }).await {
            Err(failure) if !failure.is(Error::Compacted) => Err(failure),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Compares the hashes that both clusters have computed for a compaction, if they cover the
    /// same records.
    pub(super) async fn compare_compaction(&self, link: &mut Link, revision: i64) -> Outcome {
        match self.source_hash(link, revision).await {
            Err(failure) if failure.is(Error::Compacted) => Ok(()),
            theirs => self.compare(theirs?).await.map(drop),
        }
    }

    /// Makes sure that the source has the last change of a revision, unless it is compacted. This
    /// costs one read, and finds most sources that were restored or written to by others.
    pub(super) async fn compare_last_change(&self, link: &mut Link, revision: i64) -> Outcome {
        let found = self.migrator.history(revision, 1).await?.revisions.into_iter().next();
        let last = found.filter(|(main, _)| *main == revision).and_then(|(_, mut all)| all.pop());
        let Some(change) = last.filter(|change| !change.kv.key.is_empty()) else { return Ok(()) };
        let key = change.kv.key.clone();
        let theirs = match link.call(RangeRequest { key, revision, ..Default::default() }).await {
            // A detcd refuses reads under the alarm.
            Err(failure) if failure.is(Error::Compacted) || failure.is(Error::Corrupt) => {
                return Ok(());
            }
            response => response?.kvs.pop(),
        };
        if theirs == (!change.deleted).then_some(change.kv) {
            return Ok(());
        }
        let text =
            "differs from that of this cluster: it was restored, or another has written to it";
        Err(Failure::Diverged(format!("revision {revision} of the source {text}")))
    }

    /// The hash of the source at a revision; 0 means its latest.
    async fn source_hash(&self, link: &mut Link, revision: i64) -> Outcome<HashResult> {
        let asked =
            async { Ok(link.client.call_without_timeout(HashKvRequest { revision }).await?) };
        let response = self.within(HASH_TIMEOUT, "the source computes no hash", asked).await?;
        let latest = link.revision_of(response.header)?;
        // etcd 3.5 does not name the revision.
        let named = [revision, response.hash_revision].into_iter().find(|named| *named > 0);
        let (hash, compact_revision) = (response.hash, response.compact_revision);
        Ok(HashResult { hash, compact_revision, hash_revision: named.unwrap_or(latest) })
    }

    /// Compacts as the source has, and compares. Returns the revision if the hashes are equal.
    async fn expect_equal(&self, theirs: HashResult) -> Outcome<Option<i64>> {
        if self.migrator.state.read().store.compact_revision() < theirs.compact_revision {
            self.step(Step::Compaction(theirs.compact_revision)).await?;
        }
        let is_equal = self.compare(theirs).await?;
        let unknown = || "a compaction is in the way of the comparison; try again".to_string();
        Ok(is_equal.ok_or_else(unknown)?.then_some(theirs.hash_revision))
    }

    /// Compares, and notes the result. `None` if there is no hash with the same compact revision.
    async fn compare(&self, theirs: HashResult) -> Outcome<Option<bool>> {
        let Some(own) = self.own_hash(theirs).await? else { return Ok(None) };
        let (revision, is_equal) = (theirs.hash_revision, own == theirs);
        // Without a live key, etcd also hashes what its compaction has not removed yet.
        if !is_equal && self.is_empty_at(revision).await? {
            return Ok(None);
        }
        if !is_equal {
            tracing::error!(revision, ?own, ?theirs, "the hash differs from that of the source");
        }
        let at_ms = u64::try_from(self.migrator.clock.wall().as_millis()).unwrap_or(u64::MAX);
        self.step(Step::Comparison(HashComparison { revision, is_equal, at_ms })).await?;
        Ok(Some(is_equal))
    }

    async fn is_empty_at(&self, revision: i64) -> Outcome<bool> {
        let (key, range_end) = ("\0".into(), "\0".into());
        let all = RangeRequest {
            key,
            range_end,
            revision,
            serializable: true,
            count_only: true,
            ..Default::default()
        };
        Ok(self.migrator.kv.range(&Caller::server(), all).await?.count == 0)
    }

    async fn own_hash(&self, like: HashResult) -> Outcome<Option<HashResult>> {
        let state = &self.migrator.state;
        let mut cursor = {
            let store = &state.read().store;
            if store.compact_revision() != like.compact_revision {
                let kept = store.hash_before_compaction(like.hash_revision);
                return Ok(kept.filter(|kept| kept.compact_revision == like.compact_revision));
            }
            store.open_hash(like.hash_revision)?
        };
        loop {
            let step = state.read().store.hash_step(&mut cursor, STEP_RECORDS)?;
            if step.is_some() {
                return Ok(step);
            }
            yield_now().await;
        }
    }
}

fn differ(theirs: HashResult, link: &Link) -> String {
    format!(
        "the hashes at revision {} differ; compare {} with the other members of the source \
         (endpoint hashkv --cluster)",
        theirs.hash_revision,
        link.client.connector().address()
    )
}
