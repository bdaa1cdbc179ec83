//! Verifies an archive by its checksums and by trial restores.

use crate::archive::Archive;
use crate::catalog::Generation;
use crate::error::{Error, Result};
use crate::format::CompactionHash;
use crate::locate::{RecoveryPoint, RestoreTarget};
use crate::name::{BaseName, Name};
use crate::replay::Replay;
use crate::restore::write_snapshot;
use detcd_storage::BackupFile;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::path::Path;

/// Which files of a generation to verify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The newest base and the segments after it.
    Latest,
    /// Every file that a restore could need.
    All,
}

/// The result of a successful verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verified {
    /// The last revision of the generation, which was restored.
    pub revision: i64,
    /// The revision at which a trial restore matched the cluster's hash. `None` if no usable hash
    /// was recorded, in which case nothing was compared with the cluster.
    pub hash_revision: Option<i64>,
}

/// The result of a trial restore.
struct Trial {
    /// HashKV at its revision.
    hash: u32,
    /// The number of keys at its compact revision.
    key_count: usize,
}

impl Archive {
    /// Reads the files in `scope`, and restores the last revision into a scratch file. Then
    /// restores the last compaction whose hash was recorded, and compares the hashes.
    ///
    /// # Errors
    ///
    /// Returns the first defect ([`Error::is_corruption`]), [`Error::NoBase`], or an I/O error.
    pub fn verify<'a>(
        &'a self,
        generation: &'a Generation,
        scope: Scope,
    ) -> BoxFuture<'a, Result<Verified>> {
        Box::pin(async move {
            let (newest, older) =
                generation.bases.split_last().ok_or(Error::NoBase(generation.id.number))?;
            let bases = match scope {
                Scope::Latest => &generation.bases[older.len()..],
                Scope::All => &generation.bases[..],
            };
            let revision = generation.last_revision();
            generation.segments_between(bases[0].revision, revision)?;

            for base in bases {
                self.read(Name::Base(*base)).await?;

                // The trial restore below reads the parts of the newest base.
                if base != newest {
                    self.check_base(base).await?;
                }
            }
            let hashes = self.check_segments(generation, &bases[0]).await?;
            self.trial_restore(generation, *newest, revision, revision).await?;

            let hash_revision = self.compare_latest_hash(generation, bases, &hashes).await?;
            Ok(Verified { revision, hash_revision })
        })
    }

    /// Compares the latest usable one of the recorded `hashes` with that of a trial restore.
    /// Returns its revision, or `None` if no hash is usable.
    async fn compare_latest_hash(
        &self,
        generation: &Generation,
        bases: &[BaseName],
        hashes: &[CompactionHash],
    ) -> Result<Option<i64>> {
        for &CompactionHash { revision, compact_revision, hash: recorded } in hashes.iter().rev() {
            if revision > generation.last_revision() {
                continue;
            }
            // The base must still have all the history that the hash covers.
            let base = bases.iter().rfind(|base| base.compact_revision <= compact_revision);
            let Some(&base) = base else { continue };

            let trial = self.trial_restore(generation, base, revision, compact_revision).await?;
            if trial.hash == recorded {
                return Ok(Some(revision));
            }

            // If a compaction leaves no keys, etcd's cached hash differs from the one computed
            // from the same data, so a mismatch proves nothing.
            let compacted = self.trial_restore(generation, base, revision, revision).await?;
            if compacted.key_count > 0 {
                return Err(Error::HashMismatch { revision, restored: trial.hash, recorded });
            }
        }
        Ok(None)
    }

    /// Reads the segments since `base`, and returns the hashes in them.
    async fn check_segments(
        &self,
        generation: &Generation,
        base: &BaseName,
    ) -> Result<Vec<CompactionHash>> {
        let mut hashes = Vec::new();
        for (done, name) in (1..).zip(&generation.segments) {
            // On an idle cluster, a segment written after the base has the base's revision.
            if name.to.revision > base.revision || name.to.uptime_ms >= base.id.uptime_ms {
                let (_, segment) = self.read_covering(*name).await?;
                hashes.extend(segment.hashes);
            }
            self.progress("segments checked", done, generation.segments.len() as i64);
        }
        Ok(hashes)
    }

    /// Writes a snapshot, and reads it back as `snapshot restore` would.
    async fn trial_restore(
        &self,
        generation: &Generation,
        base: BaseName,
        revision: i64,
        compact_revision: i64,
    ) -> Result<Trial> {
        let target = RestoreTarget {
            generation: generation.clone(),
            revision,
            point: RecoveryPoint::Revision(revision),
        };
        self.check_scratch_space(base.size_bytes as u64).await?;
        let replay = Replay::from_base(self, &target, base).await?;

        let file = self.scratch_file().await?;
        let restored = write_snapshot(&replay, compact_revision, &mut |bytes| {
            let append = async { file.write_at(file.len().await?, bytes).await };
            append.now_or_never().expect("scratch disk calls complete immediately")
        })
        .await?;

        let snapshot = BackupFile::from_file(file, Path::new("the test restore"), false).await?;
        // The snapshot ends at `revision`, or at the last write if that is the revision of a jump.
        Ok(Trial { hash: snapshot.hash_kv(0).await?.hash, key_count: restored.key_count })
    }
}
