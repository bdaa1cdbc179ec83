//! Checksummed access to archive files.

use crate::catalog::Catalog;
use crate::error::{Error, Result};
use crate::format::{Segment, seal, unseal};
use crate::name::{BaseName, Name, SegmentName};
use crate::store::Store;
use bytes::Bytes;
use detcd_env::{Disk, File};
use prost::Message;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;

/// How often in a row a store must overwrite a claim to prove that it lacks conditional writes.
const OVERWRITE_PROBES: usize = 3;

/// An archive and the resources needed to work with it.
#[derive(Clone)]
pub struct Archive {
    /// The store that holds the archive's files.
    pub store: Arc<dyn Store>,
    /// The disk that holds `scratch_dir`.
    ///
    /// A trial restore writes from synchronous code, so every call must complete immediately. Use
    /// `RealDisk::blocking` or a `MemDisk`.
    pub disk: Arc<dyn Disk>,
    /// An existing directory for temporary files, with space for one snapshot. Taking a base
    /// snapshot or verifying the archive requires more than twice the snapshot size.
    pub scratch_dir: PathBuf,
    /// A callback that receives events. It must not block.
    pub observer: Arc<dyn Fn(Event<'_>) + Send + Sync>,
}

/// An event of interest to the operator.
#[derive(Debug)]
pub enum Event<'a> {
    /// Progress on a long-running step.
    Progress {
        /// What is counted, such as "revisions read".
        unit: &'static str,
        /// The number completed.
        done: i64,
        /// The total number.
        total: i64,
    },
    /// The archiver has connected to a member.
    Following {
        /// The member's endpoint.
        endpoint: &'a str,
        /// The generation number.
        generation: i64,
        /// The revision after which archiving resumes.
        revision: i64,
    },
    /// The generation can't be continued because of this error, so a new one starts.
    GenerationEnded(&'a Error),
    /// The generation continues after a restart, although this error prevented comparing more than
    /// its last revision with the cluster.
    ComparisonSkipped(&'a Error),
    /// A base snapshot has been fully written.
    BaseWritten(&'a BaseName),
    /// A base snapshot is damaged, so another one is used, which may have different users and
    /// roles.
    BaseSkipped(&'a Error),
    /// `latest` resolved to this generation, although older generations exist.
    NewestGenerationChosen(i64),
    /// Files are missing or damaged, so some revisions may not be restorable.
    DefectFound(&'a Error),
    /// Retention has deleted this many files.
    Expired(usize),
    /// An archiver step failed and will be retried.
    Failed(&'a Error),
}

impl Archive {
    /// Lists the archive. This is safe while an archiver runs.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Store`] if the store can't be listed.
    pub async fn catalog(&self) -> Result<Catalog> {
        let mut names = self.list().await?;
        let first = Catalog::new(&names);
        if first.generations.iter().all(|generation| generation.defects().is_empty()) {
            return Ok(first);
        }

        // Listings are not atomic, so one may include a new head file but miss the segment written
        // just before it. List again to find such segments. Ignore files past the end of each
        // generation, because the second listing may have missed their predecessors too.
        for name in self.list().await? {
            let Some(generation) = name.generation().and_then(|id| first.generation(id)) else {
                continue;
            };
            match name {
                Name::Segment(segment) if segment.from < generation.end => names.push(name),
                Name::Part(..) => names.push(name),
                Name::Segment(_) | Name::Writer(_) | Name::Base(_) | Name::Head(..) => {}
            }
        }
        Ok(Catalog::new(&names))
    }

    async fn list(&self) -> Result<Vec<Name>> {
        let listed = self.store.list().await;
        let names = listed.map_err(|error| store_error("list", "the archive", error))?;
        Ok(names.iter().filter_map(|name| Name::parse(name)).collect())
    }

    /// Reads a file, verifies its checksum and returns the payload.
    pub(crate) async fn read(&self, name: Name) -> Result<Bytes> {
        let name = name.to_string();
        match self.store.read(&name).await {
            Ok(contents) => unseal(&name, &contents),
            Err(error) if error.kind() == ErrorKind::NotFound => Err(Error::Missing(name)),
            Err(error) => Err(store_error("read", &name, error)),
        }
    }

    /// Reads and decodes a segment. It is corrupt unless it has the number of revisions that its
    /// name implies, at least one mark, and only numbers within range.
    pub(crate) async fn read_segment(&self, name: SegmentName) -> Result<Segment> {
        let count = name.to.revision - name.from.revision;
        if let Ok(segment) = Segment::decode(self.read(Name::Segment(name)).await?)
            && segment.revisions.len() as i64 == count
            && !segment.marks.is_empty()
            && segment.is_in_range()
        {
            return Ok(segment);
        }
        Err(Error::Corrupt(Name::Segment(name).to_string()))
    }

    /// Reads a segment. If it has been merged since the archive was listed, reads the merged
    /// segment instead.
    pub(crate) async fn read_covering(
        &self,
        mut name: SegmentName,
    ) -> Result<(SegmentName, Segment)> {
        loop {
            let missing = match self.read_segment(name).await {
                Err(missing @ Error::Missing(_)) => missing,
                result => return Ok((name, result?)),
            };

            let catalog = self.catalog().await?;
            match catalog
                .generation(name.generation)
                .and_then(|generation| generation.covering(&name))
            {
                Some(merged) if merged != name => name = merged,
                _ => return Err(missing),
            }
        }
    }

    /// Verifies the checksum of every part of a base.
    pub(crate) async fn check_base(&self, base: &BaseName) -> Result<()> {
        for index in 0..base.part_count {
            self.read(Name::Part(base.id, index)).await?;
            self.progress("base snapshot parts checked", index + 1, base.part_count);
        }
        Ok(())
    }

    /// Creates a file. Safe to retry, because an existing file with the same payload counts as
    /// success.
    pub(crate) async fn write(&self, name: Name, payload: Vec<u8>) -> Result<()> {
        let name = name.to_string();
        let contents = seal(&name, &payload);
        let Err(error) = self.store.create(&name, contents).await else { return Ok(()) };

        if error.kind() == ErrorKind::AlreadyExists
            && let Ok(existing) = self.store.read(&name).await
        {
            // Another version of the archiver may have compressed it differently.
            let is_equal = unseal(&name, &existing)? == payload;
            return if is_equal { Ok(()) } else { Err(Error::Corrupt(name)) };
        }
        Err(store_error("write", &name, error))
    }

    /// Claims a writer number. If several archivers race for the same number, at most one succeeds.
    pub(crate) async fn claim(&self, writer: i64) -> Result<()> {
        let name = Name::Writer(writer).to_string();
        let created = self.store.create(&name, seal(&name, &[])).await;
        created.map_err(|error| store_error("write", &name, error))?;

        // Some S3 servers, such as Garage, ignore the condition, and accept every further write.
        // One success proves nothing, because it also follows the loss of the claim.
        for _ in 0..OVERWRITE_PROBES {
            if self.store.create(&name, seal(&name, &[])).await.is_err() {
                return Ok(());
            }
        }
        Err(Error::NoConditionalWrites)
    }

    /// Fails with [`Error::Superseded`] if another archiver has started after `writer`.
    pub(crate) async fn check_claim(&self, writer: i64) -> Result<()> {
        match self.read(Name::Writer(writer + 1)).await {
            Err(Error::Missing(_)) => Ok(()),
            Err(error @ Error::Store { .. }) => Err(error),
            // Even an unreadable claim file proves that a successor has started.
            Ok(_) | Err(_) => Err(Error::Superseded),
        }
    }

    pub(crate) async fn delete(&self, name: Name) -> Result<()> {
        let name = name.to_string();
        match self.store.delete(&name).await {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result.map_err(|error| store_error("delete", &name, error)),
        }
    }

    /// Creates a file and unlinks it, so that even a killed process leaves no data behind.
    pub(crate) async fn scratch_file(&self) -> Result<Arc<dyn File>> {
        let mut number = 0_u64;
        loop {
            let path = self.scratch_dir.join(format!("detcd-scratch-{number}"));
            match self.disk.create(&path).await {
                Ok(file) => {
                    self.disk.remove(&path).await.map_err(|error| self.scratch_error(error))?;
                    return Ok(file);
                }
                Err(error) if error.kind() == ErrorKind::AlreadyExists => number += 1,
                Err(error) => return Err(self.scratch_error(error)),
            }
        }
    }

    /// Checks that the scratch directory has room to take a base snapshot or run a verification.
    /// Both make two copies of a snapshot. The directory is often also the archive target, so space
    /// must remain for new segments.
    pub(crate) async fn check_scratch_space(&self, snapshot_bytes: u64) -> Result<()> {
        let needed = 2 * snapshot_bytes + snapshot_bytes / 4;
        let free = self.disk.free_bytes(&self.scratch_dir).await;
        let free = free.map_err(|error| self.scratch_error(error))?;

        if free < needed {
            let text = format!("{needed} bytes are needed, but only {free} are free");
            return Err(self.scratch_error(io::Error::new(ErrorKind::StorageFull, text)));
        }
        Ok(())
    }

    pub(crate) fn scratch_error(&self, error: io::Error) -> Error {
        Error::Scratch { dir: self.scratch_dir.clone(), error }
    }

    pub(crate) fn report(&self, event: Event<'_>) {
        (self.observer)(event);
    }

    pub(crate) fn progress(&self, unit: &'static str, done: i64, total: i64) {
        self.report(Event::Progress { unit, done, total });
    }
}

fn store_error(verb: &str, object: &str, error: io::Error) -> Error {
    Error::Store { action: format!("{verb} {object}"), error }
}
