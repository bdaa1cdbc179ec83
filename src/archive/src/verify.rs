//! Verifies an archive by its checksums and by trial restores.

use crate::archive::Archive;
use crate::catalog::Timeline;
use crate::error::{Error, Result};
use crate::format::CompactionHash;
use crate::locate::Located;
use crate::name::{BaseName, Name};
use crate::replay::Replay;
use crate::restore::write_snapshot;
use detcd_storage::BackupFile;
use std::path::Path;

/// Which files of a timeline to verify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The newest base, and the segments since.
    Latest,
    /// All that any restore may need.
    All,
}

/// The result of a successful verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verified {
    /// The last revision of the timeline, which was restored.
    pub revision: i64,
    /// The revision at which a restore had the cluster's own hash. `None` if no usable hash was
    /// recorded, so that nothing was compared with the cluster.
    pub hash_revision: Option<i64>,
}

impl Archive {
    /// Reads the files in `scope`, and restores the last revision into a scratch file. Then
    /// restores the last compaction whose hash was recorded, and compares the hashes.
    ///
    /// # Errors
    /// The first defect ([`Error::is_damage`]), [`Error::NoBase`], or a failure of I/O.
    pub async fn verify(&self, timeline: &Timeline, scope: Scope) -> Result<Verified> {
        let (newest, older) =
            timeline.bases.split_last().ok_or(Error::NoBase(timeline.id.number))?;
        let bases = match scope {
            Scope::Latest => &timeline.bases[older.len()..],
            Scope::All => &timeline.bases[..],
        };
        let revision = timeline.last_revision();
        timeline.segments_between(bases[0].revision, revision)?;

        for base in bases {
            self.read(Name::Base(*base)).await?;
            if base != newest {
                self.check_base(base).await?;
            }
        }
        let mut hashes = self.check_segments(timeline, &bases[0]).await?;
        self.trial_restore(timeline, *newest, revision, revision).await?;

        // The base must still have all the history that the hash covers.
        while let Some(CompactionHash { revision: hashed, compact_revision, hash }) = hashes.pop() {
            let base = bases.iter().rfind(|base| base.compact_revision <= compact_revision);
            if let Some(base) = base
                && hashed <= revision
            {
                let restored =
                    self.trial_restore(timeline, *base, hashed, compact_revision).await?;
                if restored != hash {
                    return Err(Error::HashMismatch { revision: hashed, restored, recorded: hash });
                }
                return Ok(Verified { revision, hash_revision: Some(hashed) });
            }
        }
        Ok(Verified { revision, hash_revision: None })
    }

    /// Reads the segments since `base`, and returns the hashes in them.
    async fn check_segments(
        &self,
        timeline: &Timeline,
        base: &BaseName,
    ) -> Result<Vec<CompactionHash>> {
        let mut hashes = Vec::new();
        for (done, name) in (1..).zip(&timeline.segments) {
            if name.to.revision > base.revision || name.to.uptime_ms >= base.id.uptime_ms {
                let (_, segment) = self.read_covering(*name).await?;
                hashes.extend(segment.hashes);
            }
            self.progress("segments checked", done, timeline.segments.len() as i64);
        }
        Ok(hashes)
    }

    /// Writes a snapshot, reads it back as `snapshot restore` would, and returns its HashKV.
    async fn trial_restore(
        &self,
        timeline: &Timeline,
        base: BaseName,
        revision: i64,
        compact_revision: i64,
    ) -> Result<u32> {
        let target = Located { timeline: timeline.clone(), revision, time: None };
        let replay = Replay::from_base(self, &target, base).await?;

        let file = self.scratch_file()?;
        write_snapshot(&replay, compact_revision, &mut |bytes| file.write_at(file.len()?, bytes))
            .await?;

        let snapshot = BackupFile::from_file(file, Path::new("the trial restore"), false)?;
        Ok(snapshot.hash_kv(revision)?.hash)
    }
}
