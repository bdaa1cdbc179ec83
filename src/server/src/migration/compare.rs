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
/// The most records hashed while the state lock is held once.
const STEP_RECORDS: usize = 2_000;

impl Session {
    /// Compares the copy with the source as it is now. Returns the revision if they are equal.
    pub(super) async fn compare_copy(&self, copier: &mut Copier) -> Outcome<i64> {
        // A linearizable read first: the member that computes the hash must have applied every
        // compaction that the copy has.
        copier.link.revision().await?;
        let theirs = self.source_hash(&mut copier.link, 0).await?;
        let what = "the copy does not catch up";
        self.within(HASH_TIMEOUT, what, self.catch_up(copier, theirs.hash_revision)).await?;
        self.expect_equal(theirs).await?.ok_or_else(|| mismatch_text(theirs, &copier.link).into())
    }

    /// Compares the hash of the source with this cluster's, after a switch. The source must still
    /// be at the revision `written`, which is returned. A hash depends on the compact revision, so
    /// the source is first compacted as far as this cluster.
    pub(super) async fn compare_written(&self, link: &mut Link, written: i64) -> Outcome<i64> {
        let mut theirs = self.source_hash(link, 0).await?;
        let revision = self.migrator.state.read().store.compact_revision();
        if theirs.compact_revision < revision {
            self.compact_source(link, revision).await?;
            theirs = self.source_hash(link, 0).await?;
        }

        // A lease may have expired there meanwhile. Different hashes would blame the copy for that;
        // the next session finds the true cause.
        if theirs.hash_revision != written {
            let found = theirs.hash_revision;
            return Err(format!("the source is at revision {found}, not {written}").into());
        }
        self.expect_equal(theirs)
            .await?
            .ok_or_else(|| Failure::Diverged(mismatch_text(theirs, link)))
    }

    /// Compacts the source at `revision`, unless it is already compacted that far.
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
        let history = self.migrator.history(revision, 1).await?;
        let Some((found, mut changes)) = history.revisions.into_iter().next() else {
            return Ok(());
        };
        let Some(change) = changes.pop() else { return Ok(()) };
        if found != revision || change.kv.key.is_empty() {
            return Ok(());
        }

        let key = change.kv.key.clone();
        let theirs = match link.call(RangeRequest { key, revision, ..Default::default() }).await {
            // If the source is a detcd, it refuses reads while it has the alarm CORRUPT.
            Err(failure) if failure.is(Error::Compacted) || failure.is(Error::Corrupt) => {
                return Ok(());
            }
            response => response?.kvs.pop(),
        };

        let expected = if change.deleted { None } else { Some(change.kv) };
        if theirs == expected {
            return Ok(());
        }
        let text = "differs from that of this cluster: it was restored, or another client has \
                    written to it";
        Err(Failure::Diverged(format!("revision {revision} of the source {text}")))
    }

    /// The hash of the source at a revision; 0 means its latest.
    async fn source_hash(&self, link: &mut Link, revision: i64) -> Outcome<HashResult> {
        let asked =
            async { Ok(link.client.call_without_timeout(HashKvRequest { revision }).await?) };
        let response =
            self.within(HASH_TIMEOUT, "the source did not return its hash in time", asked).await?;
        let latest = link.revision_of(response.header)?;

        let hash_revision = if revision > 0 {
            revision
        } else if response.hash_revision > 0 {
            response.hash_revision
        } else {
            // etcd 3.5 does not say which revision it has hashed.
            latest
        };
        Ok(HashResult {
            hash: response.hash,
            compact_revision: response.compact_revision,
            hash_revision,
        })
    }

    /// Compacts this cluster as far as the source, and compares their hashes. Returns the hashed
    /// revision if they are equal, and `None` if they differ.
    async fn expect_equal(&self, theirs: HashResult) -> Outcome<Option<i64>> {
        if self.migrator.state.read().store.compact_revision() < theirs.compact_revision {
            self.step(Step::Compaction(theirs.compact_revision)).await?;
        }

        let Some(is_equal) = self.compare(theirs).await? else {
            let text = "a compaction has interrupted the comparison; try again";
            return Err(text.to_string().into());
        };
        Ok(if is_equal { Some(theirs.hash_revision) } else { None })
    }

    /// Compares the source's hash with this cluster's, and records the result in the log. Returns
    /// whether they are equal; `None` if they can't be compared.
    async fn compare(&self, theirs: HashResult) -> Outcome<Option<bool>> {
        let Some(own) = self.own_hash(theirs).await? else { return Ok(None) };
        let revision = theirs.hash_revision;
        let is_equal = own == theirs;

        // A difference means nothing in an empty keyspace: there, etcd also hashes the records that
        // its compaction has not removed yet.
        if !is_equal && self.is_empty_at(revision).await? {
            return Ok(None);
        }
        if !is_equal {
            tracing::error!(revision, ?own, ?theirs, "the hash differs from that of the source");
        }

        let at_ms =
            u64::try_from(self.migrator.context.clock.wall().as_millis()).unwrap_or(u64::MAX);
        self.step(Step::Comparison(HashComparison { revision, is_equal, at_ms })).await?;
        Ok(Some(is_equal))
    }

    /// Whether this cluster has no keys at `revision`.
    async fn is_empty_at(&self, revision: i64) -> Outcome<bool> {
        let all = RangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            revision,
            serializable: true,
            count_only: true,
            ..Default::default()
        };
        Ok(self.migrator.kv.range(&Caller::server(), all).await?.count == 0)
    }

    /// This cluster's hash over the same revisions as `like`; `None` if it can't be known.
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

fn mismatch_text(theirs: HashResult, link: &Link) -> String {
    format!(
        "the hashes at revision {} differ; compare {} with the other members of the source \
         (endpoint hashkv --cluster)",
        theirs.hash_revision,
        link.client.connector().address()
    )
}
