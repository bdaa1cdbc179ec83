//! Vote files: two copies of a member's term, vote and log loss, stored outside the WAL.
//!
//! The WAL also stores the term and vote, but these files preserve them when the WAL is damaged
//! (Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage", section 3.3.2). Each
//! copy fits in one sector and is overwritten in place, so a crash leaves either the old or the new
//! contents, and a copy that fails verification is corrupt.

use crate::directory::temporary_path;
use crate::error::{IoContext, StorageError, is_bad_inode, read_with_retry};
use crate::wal::replay::Replayed;
use crate::wal::segment::WalMetadata;
use detcd_env::{Disk, File};
use detcd_raft::{HardState, Loss};
use detcd_state::counter::is_counter;
use futures::future::join_all;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const NAMES: [&str; 2] = ["vote.0", "vote.1"];
const MAGIC: [u8; 8] = *b"detcdVOT";
const VERSION: u64 = 1;
/// The size of a vote file: the magic number, twelve integer fields and the checksum.
const FILE_BYTES: usize = 108;
const CRC_AT: usize = FILE_BYTES - 4;

/// The contents of a vote file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote {
    /// The member that owns the file.
    pub metadata: WalMetadata,
    /// The latest term.
    pub term: u64,
    /// The member voted for in that term.
    pub vote: Option<u64>,
    /// What the member has lost from its log, and has not yet recovered from a leader.
    pub loss: Loss,
    /// Whether this member is the only voter, and so can't recover a loss from a peer.
    pub is_alone: bool,
    /// The log has been durable at least up to this segment and offset (`Wal::end`).
    pub end: (u64, u64),
}

/// A vote and its sequence number, which increases with each write and identifies the newer copy.
#[derive(Clone, Copy, PartialEq, Eq)]
struct StoredVote {
    sequence: u64,
    vote: Vote,
}

impl Vote {
    /// The sequence number of the segment in `end`.
    fn last_segment(&self) -> u64 {
        self.end.0
    }

    /// Returns `state` with its term and vote replaced by those of `self`, if these are newer.
    pub fn merged_into(&self, state: HardState) -> HardState {
        // Within one term, having voted is newer than not having voted.
        let is_newer = (self.term, self.vote.is_some()) > (state.term, state.vote.is_some());
        if is_newer { HardState { term: self.term, vote: self.vote, ..state } } else { state }
    }

    fn encode(&self, sequence: u64) -> Vec<u8> {
        let (loss_kind, last_term, last_index) = match self.loss {
            Loss::None => (0, 0, 0),
            Loss::Entries { term, index } => (1, term, index),
            Loss::Unknown => (2, 0, 0),
        };
        let Vote { metadata: WalMetadata { cluster_id, member_id }, term, vote, end, .. } = *self;
        let (segment, offset) = end;
        let numbers = [
            VERSION,
            sequence,
            cluster_id,
            member_id,
            term,
            vote.unwrap_or(0),
            loss_kind,
            last_term,
            last_index,
            self.is_alone.into(),
            segment,
            offset,
        ];

        let mut bytes = MAGIC.to_vec();
        bytes.extend(numbers.into_iter().flat_map(u64::to_le_bytes));
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    /// Decodes a vote and its sequence number, or returns `None` if verification fails.
    fn decode(bytes: &[u8; FILE_BYTES], path: &Path) -> Result<Option<StoredVote>, StorageError> {
        let (covered, crc) = bytes.split_at(CRC_AT);
        if covered[..8] != MAGIC || crc32c::crc32c(covered).to_le_bytes() != crc {
            return Ok(None);
        }

        let (words, _) = covered[MAGIC.len()..].as_chunks();
        let numbers: [u64; 12] = std::array::from_fn(|i| u64::from_le_bytes(words[i]));
        let [version, sequence, cluster_id, member_id, term, vote, rest @ ..] = numbers;
        let [loss_kind, last_term, last_index, is_alone, segment, offset] = rest;
        if version > VERSION {
            let found = u32::try_from(version).unwrap_or(u32::MAX);
            return Err(StorageError::Newer {
                path: path.into(),
                found,
                supported: VERSION as u32,
            });
        }

        let counters = [sequence, term, last_term, last_index, segment, offset];
        if member_id == 0 || !counters.into_iter().all(is_counter) {
            return Ok(None);
        }

        let loss = match loss_kind {
            0 => Loss::None,
            1 => Loss::Entries { term: last_term, index: last_index },
            _ => Loss::Unknown,
        };
        let metadata = WalMetadata { cluster_id, member_id };
        let vote = (vote != 0).then_some(vote);
        let vote =
            Vote { metadata, term, vote, loss, is_alone: is_alone != 0, end: (segment, offset) };
        Ok(Some(StoredVote { sequence, vote }))
    }
}

/// The two vote files of a member.
pub struct VoteFiles {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// `None` for a copy that is missing or corrupt.
    files: [Option<Arc<dyn File>>; 2],
    /// The newest content, with its sequence number.
    newest: Option<StoredVote>,
    /// Whether this process has synced `newest` to both copies. It is false after opening, because
    /// the content that was read may exist only in the page cache.
    is_durable: bool,
    corruption: Option<PathBuf>,
}

impl VoteFiles {
    /// Reads the vote files in `dir` without modifying them. A new directory has none.
    ///
    /// # Errors
    ///
    /// Fails if a file has a later format version, or can't be opened for a reason other than
    /// damage.
    pub async fn open(disk: Arc<dyn Disk>, dir: &Path) -> Result<VoteFiles, StorageError> {
        let mut votes = VoteFiles {
            disk,
            dir: dir.to_path_buf(),
            files: [None, None],
            newest: None,
            is_durable: false,
            corruption: None,
        };

        for (copy, name) in NAMES.iter().enumerate() {
            let path = votes.dir.join(name);
            match read(&*votes.disk, &path).await {
                Ok(Some((file, stored))) => {
                    votes.files[copy] = Some(file);
                    if votes.newest.is_none_or(|newest| newest.sequence < stored.sequence) {
                        votes.newest = Some(stored);
                    }
                }
                Ok(None) => {}
                Err(StorageError::Corrupt { .. }) => votes.corruption = Some(path),
                Err(error) => return Err(error),
            }
        }
        Ok(votes)
    }

    /// The newest vote, or `None` if no copy is intact.
    pub fn get(&self) -> Option<Vote> {
        self.newest.map(|stored| stored.vote)
    }

    /// Checks that `log` extends at least to the end position recorded in the vote files.
    ///
    /// # Errors
    ///
    /// Returns `Missing` if the WAL ends before the recorded position.
    pub fn check_end(&self, log: &Replayed) -> Result<(), StorageError> {
        if let Some(vote) = self.get()
            && vote.metadata == log.metadata
            && vote.end > log.end()
        {
            let (segment, offset) = vote.end;
            let detail = format!(
                "the log ends before byte {offset} of segment {segment:x}, which was durable"
            );
            return Err(StorageError::missing(&self.dir, detail));
        }
        Ok(())
    }

    /// The error for a vote file that was corrupt when it was opened, if there was one.
    pub fn corruption(&self) -> Option<StorageError> {
        self.corruption.as_deref().map(corrupt)
    }

    /// Makes `vote` durable in both copies, which are synced concurrently.
    ///
    /// `vote.end` is only a lower bound and may lag, so nothing is written if only its offset has
    /// changed. A new segment is always recorded, because its loss would otherwise be undetectable.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error. The caller may retry if the error is transient (`is_transient`).
    pub async fn store(&mut self, vote: Vote) -> Result<(), StorageError> {
        if self.is_durable
            && let Some(durable) = self.get()
            && durable.last_segment() == vote.last_segment()
            && (Vote { end: vote.end, ..durable }) == vote
        {
            return Ok(());
        }

        let sequence = self.newest.map_or(0, |newest| newest.sequence + 1);
        self.newest = Some(StoredVote { sequence, vote });
        self.is_durable = false;

        let bytes = vote.encode(sequence);
        let mut writes = Vec::with_capacity(NAMES.len());
        for (file, name) in self.files.iter_mut().zip(NAMES) {
            writes.push(write_copy(&*self.disk, &self.dir, name, file, &bytes));
        }
        let mut errors: Vec<_> =
            join_all(writes).await.into_iter().filter_map(Result::err).collect();

        // A copy with a corrupt inode can't be replaced until `fsck` has run. One copy suffices.
        if matches!(&errors[..], [StorageError::Io { source, .. }] if is_bad_inode(source)) {
            errors.clear();
        }
        if errors.is_empty() {
            self.is_durable = true;
            return Ok(());
        }

        // A permanent error takes precedence over a transient one.
        let worst = errors.iter().position(|error| !error.is_transient()).unwrap_or(0);
        Err(errors.swap_remove(worst))
    }

    /// Reads both copies again, and compares them with the last stored vote. Pass any damage to
    /// `mark_damaged`. The future does not borrow `self`, so a stalled read blocks no write.
    pub fn check(&self) -> impl Future<Output = Option<CorruptVote>> + Send + use<> {
        let disk = self.disk.clone();
        let dir = self.dir.clone();
        let expected = if self.is_durable { self.newest } else { None };

        async move {
            let expected = expected?;
            let mut is_damaged = [false; 2];
            for copy in 0..NAMES.len() {
                is_damaged[copy] = match read(&*disk, &dir.join(NAMES[copy])).await {
                    Ok(Some((_, found))) => found != expected,
                    Ok(None) => true,
                    Err(error) => !error.is_transient(),
                };
            }

            if !is_damaged.contains(&true) {
                return None;
            }
            Some(CorruptVote { sequence: expected.sequence, is_damaged })
        }
    }

    /// Finds an open copy that another program has deleted or replaced. The future does not borrow
    /// `self`.
    pub fn find_replaced(&self) -> impl Future<Output = Option<PathBuf>> + Send + use<> {
        let files = self.files.clone();
        let paths = NAMES.map(|name| self.dir.join(name));
        async move {
            for (file, path) in files.into_iter().zip(paths) {
                if let Some(file) = file
                    && file.is_detached_from(&path).await
                {
                    return Some(path);
                }
            }
            None
        }
    }

    /// Closes both copies, so that the next `store` recreates them.
    pub fn close(&mut self) {
        self.files = [None, None];
        self.is_durable = false;
    }

    /// Marks the damaged copies, so that the next `store` replaces them, and returns the damage.
    /// `None` if a `store` ran during the check, which makes its result stale.
    pub fn mark_damaged(&mut self, damaged: CorruptVote) -> Option<StorageError> {
        if self.newest?.sequence != damaged.sequence {
            return None;
        }

        let mut damage = None;
        for (copy, name) in NAMES.iter().enumerate() {
            if damaged.is_damaged[copy] {
                self.files[copy] = None;
                self.is_durable = false;
                damage = Some(corrupt(&self.dir.join(name)));
            }
        }
        damage
    }
}

/// The copies that `VoteFiles::check` has found damaged.
pub struct CorruptVote {
    sequence: u64,
    is_damaged: [bool; 2],
}

fn corrupt(path: &Path) -> StorageError {
    StorageError::corrupt(path, 0, "its contents differ from what was written")
}

/// Opens and decodes one copy, or returns `None` if it does not exist.
async fn read(
    disk: &dyn Disk,
    path: &Path,
) -> Result<Option<(Arc<dyn File>, StoredVote)>, StorageError> {
    if !disk.exists(path).await.read_context(path, 0)? {
        return Ok(None);
    }
    let file = disk.open(path).await.read_context(path, 0)?;
    let bytes = read_with_retry(|| file.read(0, FILE_BYTES)).await.read_context(path, 0)?;
    let bytes = bytes.first_chunk().expect("a read returns all bytes or fails");
    let stored = Vote::decode(bytes, path)?.ok_or_else(|| corrupt(path))?;
    Ok(Some((file, stored)))
}

/// Overwrites one copy. If `file` is `None`, the copy is created, and `file` is set.
async fn write_copy(
    disk: &dyn Disk,
    dir: &Path,
    name: &str,
    file: &mut Option<Arc<dyn File>>,
    bytes: &[u8],
) -> Result<(), StorageError> {
    let written = match file {
        Some(file) => overwrite(&**file, bytes).await,
        None => create(disk, dir, name, bytes).await.map(|created| *file = Some(created)),
    };
    written.map_err(|error| StorageError::io(&dir.join(name), "writing", error))
}

async fn overwrite(file: &dyn File, bytes: &[u8]) -> io::Result<()> {
    file.write_at(0, bytes).await?;
    file.sync().await
}

/// Creates a copy atomically, by renaming it once it is complete.
async fn create(
    disk: &dyn Disk,
    dir: &Path,
    name: &str,
    bytes: &[u8],
) -> io::Result<Arc<dyn File>> {
    let temporary = temporary_path(disk, dir, name).await;
    if disk.exists(&temporary).await? {
        disk.remove(&temporary).await?;
    }
    let file = disk.create(&temporary).await?;
    // Preallocate the file, so that it can be overwritten even when the disk is full.
    file.allocate(FILE_BYTES as u64).await?;
    overwrite(&*file, bytes).await?;
    disk.rename(&temporary, &dir.join(name)).await?;
    disk.sync_dir(dir).await?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_state::counter::COUNTER_MAX;

    /// Whether a vote is accepted when it is decoded from an intact file.
    fn is_accepted(sequence: u64, vote: Vote) -> bool {
        let bytes = vote.encode(sequence).try_into().unwrap();
        Vote::decode(&bytes, Path::new("vote.0")).unwrap().is_some()
    }

    #[test]
    fn out_of_range_counter_is_corrupt_despite_valid_checksum() {
        let highest = COUNTER_MAX.unsigned_abs();
        // IDs are hashes, so any value is valid.
        let valid = Vote {
            metadata: WalMetadata { cluster_id: u64::MAX, member_id: u64::MAX },
            term: highest,
            vote: Some(u64::MAX),
            loss: Loss::Entries { term: highest, index: highest },
            is_alone: false,
            end: (highest, highest),
        };
        assert!(is_accepted(highest, valid));

        let beyond = highest + 1;
        assert!(!is_accepted(beyond, valid));
        for vote in [
            Vote { term: beyond, ..valid },
            Vote { loss: Loss::Entries { term: beyond, index: 1 }, ..valid },
            Vote { loss: Loss::Entries { term: 1, index: beyond }, ..valid },
            Vote { end: (beyond, 0), ..valid },
            Vote { end: (0, beyond), ..valid },
        ] {
            assert!(!is_accepted(0, vote), "{vote:?}");
        }
    }
}
