//! The vote files: two copies of a member's term, vote and loss, outside of its log.
//!
//! The log has term and vote too. With the files, they are certain when the log is damaged
//! (Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage", section 3.3.2). A copy
//! is one sector, and is overwritten in place. So a crash leaves the old or the new content, and a
//! copy that does not verify is corrupt.

use crate::directory::temporary_path;
use crate::error::{StorageError, is_bad_inode};
use crate::segment::WalMetadata;
use crate::wal::Wal;
use detcd_env::{Disk, File};
use detcd_raft::{HardState, Loss};
use futures::future::join_all;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const NAMES: [&str; 2] = ["vote.0", "vote.1"];
const MAGIC: [u8; 8] = *b"detcdVOT";
const VERSION: u64 = 1;
/// The magic, twelve numbers and the checksum.
const FILE_BYTES: usize = 108;
const CRC_AT: usize = FILE_BYTES - 4;

/// The content of a vote file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote {
    /// The member that it belongs to.
    pub metadata: WalMetadata,
    /// The latest term.
    pub term: u64,
    /// The member that got the vote in that term, or 0.
    pub vote: u64,
    /// What the member has lost, and not made up for yet.
    pub loss: Loss,
    /// It is the only voter, so no other member can make up for a loss.
    pub is_alone: bool,
    /// The log has been durable at least up to here (`Wal::end`).
    pub end: (u64, u64),
}

impl Vote {
    /// `state`, with this term and vote if they are newer.
    pub fn merged_into(&self, state: HardState) -> HardState {
        let is_newer = (self.term, self.vote != 0) > (state.term, state.vote != 0);
        if is_newer { HardState { term: self.term, vote: self.vote, ..state } } else { state }
    }

    fn encode(&self, sequence: u64) -> Vec<u8> {
        let (kind, last_term, last_index) = match self.loss {
            Loss::None => (0, 0, 0),
            Loss::Entries { term, index } => (1, term, index),
            Loss::Unknown => (2, 0, 0),
        };
        let Vote { metadata: WalMetadata { cluster_id, member_id }, term, vote, end, .. } = *self;
        let numbers = [
            VERSION,
            sequence,
            cluster_id,
            member_id,
            term,
            vote,
            kind,
            last_term,
            last_index,
            self.is_alone.into(),
            end.0,
            end.1,
        ];
        let mut bytes = MAGIC.to_vec();
        bytes.extend(numbers.into_iter().flat_map(u64::to_le_bytes));
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    /// The sequence number and the content, or None if the bytes do not verify.
    fn decode(bytes: &[u8; FILE_BYTES], path: &Path) -> Result<Option<(u64, Vote)>, StorageError> {
        let (covered, crc) = bytes.split_at(CRC_AT);
        if covered[..8] != MAGIC || crc32c::crc32c(covered).to_le_bytes() != crc {
            return Ok(None);
        }
        let numbers: [u64; 12] =
            std::array::from_fn(|at| u64::from_le_bytes(covered.as_chunks().0[at + 1]));
        let [version, sequence, cluster_id, member_id, term, vote, rest @ ..] = numbers;
        let [kind, of_term, index, is_alone, segment, offset] = rest;
        if version > VERSION {
            let found = u32::try_from(version).unwrap_or(u32::MAX);
            return Err(StorageError::Newer {
                path: path.into(),
                found,
                supported: VERSION as u32,
            });
        }
        let loss = match kind {
            0 => Loss::None,
            1 => Loss::Entries { term: of_term, index },
            _ => Loss::Unknown,
        };
        let metadata = WalMetadata { cluster_id, member_id };
        Ok(Some((
            sequence,
            Vote { metadata, term, vote, loss, is_alone: is_alone != 0, end: (segment, offset) },
        )))
    }
}

/// The two vote files of a member.
pub struct VoteFiles {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// None for a copy that is missing or corrupt.
    files: [Option<Arc<dyn File>>; 2],
    /// The newest content, with its sequence number.
    newest: Option<(u64, Vote)>,
    /// This process has synced `newest` to both copies. What it has only read may be in the page
    /// cache alone.
    is_durable: bool,
    corruption: Option<PathBuf>,
}

impl VoteFiles {
    /// Reads the files in `dir`, and changes nothing. A directory of version 0.2 has none.
    ///
    /// # Errors
    /// When a file has a later format, or can't be opened for another reason than damage.
    pub async fn open(disk: Arc<dyn Disk>, dir: &Path) -> Result<VoteFiles, StorageError> {
        let (dir, files) = (dir.to_path_buf(), [None, None]);
        let mut votes =
            VoteFiles { disk, dir, files, newest: None, is_durable: false, corruption: None };
        for (copy, name) in NAMES.iter().enumerate() {
            let path = votes.dir.join(name);
            match read(&*votes.disk, &path).await {
                Ok(Some((file, sequence, vote))) => {
                    votes.files[copy] = Some(file);
                    if votes.newest.is_none_or(|(newest, _)| newest < sequence) {
                        votes.newest = Some((sequence, vote));
                    }
                }
                Ok(None) => {}
                Err(StorageError::Corrupt { .. }) => votes.corruption = Some(path),
                Err(error) => return Err(error),
            }
        }
        Ok(votes)
    }

    /// The newest content; None if no copy verifies.
    pub fn get(&self) -> Option<Vote> {
        self.newest.map(|(_, vote)| vote)
    }

    /// Checks that `wal` reaches as far as it did when the files were written.
    pub fn check_end(&self, wal: &Wal) -> Result<(), StorageError> {
        match self.get().filter(|vote| vote.metadata == wal.metadata() && vote.end > wal.end()) {
            Some(vote) => Err(StorageError::missing(
                &self.dir,
                format!(
                    "the log ends before byte {} of segment {:x}, which was durable",
                    vote.end.1, vote.end.0
                ),
            )),
            None => Ok(()),
        }
    }

    /// A copy that was corrupt when it was opened.
    pub fn corruption(&self) -> Option<StorageError> {
        self.corruption.as_deref().map(corrupt)
    }

    /// Makes `vote` durable in both copies, with one sync of each at the same time. `end` promises
    /// nothing: a new offset alone is not written, and a new segment alone is not synced.
    ///
    /// # Errors
    /// After one that `may_pass`, the caller may try again, because each attempt writes all anew.
    pub async fn store(&mut self, vote: Vote) -> Result<(), StorageError> {
        let known = self.get().filter(|_| self.is_durable);
        let must_sync = known.is_none_or(|known| Vote { end: vote.end, ..known } != vote);
        if !must_sync && known.is_some_and(|known| known.end.0 == vote.end.0) {
            return Ok(());
        }
        let sequence = self.newest.map_or(0, |(sequence, _)| sequence + 1);
        (self.newest, self.is_durable) = (Some((sequence, vote)), false);
        let (bytes, disk, dir) = (&vote.encode(sequence), &*self.disk, &self.dir);
        let copies = self.files.iter_mut().zip(NAMES).map(|(file, name)| async move {
            let stored = match file {
                Some(file) => overwrite(&**file, bytes, must_sync).await,
                None => create(disk, dir, name, bytes).await.map(|made| *file = Some(made)),
            };
            stored.map_err(|error| StorageError::io(&dir.join(name), "writing", error))
        });
        let mut errors: Vec<_> =
            join_all(copies).await.into_iter().filter_map(Result::err).collect();
        // Only `fsck` can free the name of a bad inode. Until then, the other copy must do.
        if matches!(&errors[..], [StorageError::Io { source, .. }] if is_bad_inode(source)) {
            errors.clear();
        }
        let (passing, failed): (Vec<_>, Vec<_>) =
            errors.into_iter().partition(StorageError::may_pass);
        self.is_durable = passing.is_empty() && failed.is_empty();
        failed.into_iter().chain(passing).next().map_or(Ok(()), Err)
    }

    /// A check that both copies have what was stored last. It needs no access to these files, so a
    /// read that stalls holds up no write. Its result is for `distrust`.
    pub fn check(&self) -> impl Future<Output = Option<DamagedVote>> + Send + use<> {
        let (disk, dir) = (self.disk.clone(), self.dir.clone());
        let stored = self.newest.filter(|_| self.is_durable);
        async move {
            let (stored, mut copies) = (stored?, [false; 2]);
            for (is_damaged, name) in copies.iter_mut().zip(NAMES) {
                *is_damaged = match read(&*disk, &dir.join(name)).await {
                    Ok(found) => found.is_none_or(|(_, sequence, vote)| (sequence, vote) != stored),
                    Err(error) => !error.may_pass(),
                };
            }
            copies.contains(&true).then_some(DamagedVote { sequence: stored.0, copies })
        }
    }

    /// Has the next `store` replace the damaged copies, and returns the damage. `None` if they were
    /// written during the check.
    pub fn distrust(&mut self, damaged: DamagedVote) -> Option<StorageError> {
        self.newest.filter(|(sequence, _)| *sequence == damaged.sequence)?;
        let mut damage = None;
        for copy in (0..NAMES.len()).filter(|copy| damaged.copies[*copy]) {
            (self.files[copy], self.is_durable) = (None, false);
            damage = Some(corrupt(&self.dir.join(NAMES[copy])));
        }
        damage
    }
}

/// The copies that `VoteFiles::check` has found damaged.
pub struct DamagedVote {
    sequence: u64,
    copies: [bool; 2],
}

fn corrupt(path: &Path) -> StorageError {
    StorageError::corrupt(path, 0, "it is not what was written")
}

/// A copy with its sequence number and content. None if it does not exist.
async fn read(
    disk: &dyn Disk,
    path: &Path,
) -> Result<Option<(Arc<dyn File>, u64, Vote)>, StorageError> {
    let failed = |error| StorageError::reading(path, 0, error);
    if !disk.exists(path).map_err(failed)? {
        return Ok(None);
    }
    let file = disk.open(path).map_err(failed)?;
    let bytes = file.read(0, FILE_BYTES).await.map_err(failed)?;
    let bytes = bytes.first_chunk().expect("a read returns all bytes or fails");
    let (sequence, vote) = Vote::decode(bytes, path)?.ok_or_else(|| corrupt(path))?;
    Ok(Some((file, sequence, vote)))
}

async fn overwrite(file: &dyn File, bytes: &[u8], must_sync: bool) -> io::Result<()> {
    file.write_at(0, bytes)?;
    if must_sync { file.sync().await } else { Ok(()) }
}

/// Creates a copy, which gets its name only when it is complete.
async fn create(
    disk: &dyn Disk,
    dir: &Path,
    name: &str,
    bytes: &[u8],
) -> io::Result<Arc<dyn File>> {
    let temporary = temporary_path(disk, dir, name);
    if disk.exists(&temporary)? {
        disk.remove(&temporary)?;
    }
    let file = disk.create(&temporary)?;
    // So it can be overwritten on a full disk.
    file.allocate(FILE_BYTES as u64)?;
    overwrite(&*file, bytes, true).await?;
    disk.rename(&temporary, &dir.join(name))?;
    disk.sync_dir(dir).await?;
    Ok(file)
}
