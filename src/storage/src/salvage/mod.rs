//! `Salvage`: recovers the usable part of a damaged WAL and writes it to a new one.
//!
//! The new log runs from the newest intact checkpoint to the first gap. The member once had exactly
//! this log, so Raft's Log Matching property holds for it. Anything the member acknowledged beyond
//! that point is its `Loss`, which is made durable before any file is changed.

mod backup;
mod readable_log;
mod scan;

pub use backup::{SalvageError, SalvagedBackup};
pub use readable_log::ReadableLog;

use crate::checkpoint::Checkpoint;
use crate::checkpoint::manifest::{self, Manifest};
use crate::data_dir::DataDir;
use crate::data_file::receiver::verify_file;
use crate::directory::{DAMAGED, has_damaged, mark_damaged};
use crate::discard::{DiscardReason, discard};
use crate::error::{IoContext, StorageError};
use crate::salvage::scan::{Part, Scan, Scanned};
use crate::set_aside::SetAside;
use crate::vote::{Vote, VoteFiles};
use crate::wal::frame::Record;
use crate::wal::replay::check_terms;
use crate::wal::segment::{self, SegmentName, WalMetadata};
use crate::wal::{Wal, WalBatch, WalOptions};
use detcd_env::Disk;
use detcd_raft::{ConfChange, ConfState, Entry, EntryKind, HardState, Index, Loss, Term};
use detcd_state::apply::compatibility::check_sections;
use detcd_state::apply::operations::FEATURE_VERSION;
use detcd_state::apply::request;
use std::io;
use std::path::PathBuf;

/// The maximum number of passes over a directory. One burst of read errors can spoil three.
const PASSES_MAX: usize = 6;

/// The recoverable contents of a data directory.
pub struct Salvage {
    /// The member that owns the directory.
    pub metadata: WalMetadata,
    /// The newest checkpoint whose files are all intact.
    pub checkpoint: Option<Manifest>,
    /// The contiguous entries that follow the checkpoint.
    pub entries: Vec<Entry>,
    /// The part of the log that this damage has destroyed. `Loss::None` if the checkpoint covers
    /// it.
    pub loss: Loss,
    /// The loss already recorded in the vote files.
    pub earlier_loss: Loss,
    /// The highest index that the member is known to have had.
    pub last_index: Index,
    /// The membership after all readable changes, including those after a gap.
    pub members: ConfState,
    /// Whether this member is the only voter, or `None` if that is uncertain.
    pub is_alone: Option<bool>,
    /// Descriptions of the damage, for the operator.
    pub damage: Vec<String>,
    /// The newer checkpoints with a corrupt data file, newest first.
    pub corrupt_checkpoints: Vec<Manifest>,
    /// Another checkpoint, which may have the records that `checkpoint` has lost.
    older: Option<Manifest>,
    hard_state: HardState,
    /// The segment and the offset that the log is known to have reached, as in `Wal::end`.
    end: (u64, u64),
    /// The old segments, and the manifests that are newer than `checkpoint`.
    replaced: Vec<PathBuf>,
}

impl Salvage {
    /// Reads and verifies a whole directory without modifying it. Returns `None` if no file
    /// identifies the owner, or if the files belong to different members.
    ///
    /// # Errors
    ///
    /// Fails if a file requires another version, or can't be read for a reason other than damage.
    /// A read error may be temporary, so damage counts only if two consecutive passes find the
    /// same, and it is an error if they never do.
    pub async fn read(dir: &DataDir, votes: &VoteFiles) -> Result<Option<Salvage>, StorageError> {
        let mut earlier_damage = Vec::new();
        for _ in 0..PASSES_MAX {
            match Salvage::read_once(dir, votes).await? {
                Some(found) if !found.damage.is_empty() && found.damage != earlier_damage => {
                    earlier_damage = found.damage;
                }
                found => return Ok(found),
            }
        }
        let unstable = io::Error::other("each attempt finds different damage");
        Err(StorageError::io(dir.root(), "reading", unstable))
    }

    async fn read_once(dir: &DataDir, votes: &VoteFiles) -> Result<Option<Salvage>, StorageError> {
        let disk = &**dir.disk();
        let wal_dir = dir.wal_dir();
        let names = segment::names(disk, &wal_dir).await?;
        let found = Checkpoints::read(dir).await?;

        // All segments and manifests must belong to the same member. If there are none, use the
        // vote files.
        let mut owners = segment::owners(disk, &wal_dir, &names).await?;
        for &Manifest { cluster_id, member_id, .. } in found.corrupt.iter().chain(&found.intact) {
            owners.push(WalMetadata { cluster_id, member_id });
        }
        owners.dedup();
        let metadata = match (&owners[..], votes.get()) {
            ([owner], _) => *owner,
            ([], Some(vote)) => vote.metadata,
            _ => return Ok(None),
        };

        Salvage::of(dir, votes, metadata, &names, found).await.map(Some)
    }

    /// Scans the segments `names` after the intact checkpoint, and works out what is lost.
    async fn of(
        dir: &DataDir,
        votes: &VoteFiles,
        metadata: WalMetadata,
        names: &[SegmentName],
        found: Checkpoints,
    ) -> Result<Salvage, StorageError> {
        let Checkpoints { intact: checkpoint, corrupt, mut replaced, mut damage } = found;
        let disk = &**dir.disk();
        let wal_dir = dir.wal_dir();
        let vote = votes.get().filter(|vote| vote.metadata == metadata);

        let (mut log, Scanned { damage: gaps, end }) =
            scan_wal(dir, names, metadata, checkpoint.as_ref()).await?;
        damage.extend(gaps);
        replaced.extend(names.iter().map(|name| wal_dir.join(name.file_name())));
        log.drop_overwritten();
        let mut loss = log.loss();

        // Either of the two terms may be the wrong one, so drop both entries. The log's last term
        // is then no reliable measure of the loss.
        if let Err(error) = check_terms(log.base.term, &log.entries) {
            damage.push(error.to_string());
            log.entries.retain(|entry| entry.index + 1 < error.index);
            log.commit = log.commit.min(log.end().index);
            loss = Loss::Unknown;
        }

        // A manifest's membership is correct even if its data files are corrupt, but a gap in the
        // log may hide a later membership change.
        let newest = corrupt.first().or(checkpoint.as_ref());
        let members = newest.map(|manifest| manifest.conf_state.clone()).unwrap_or_default();
        let members =
            log.changes.iter().fold(members, |members, change| members.with_change(change));
        let is_known_sole_voter =
            loss == Loss::None && members.voters.iter().eq([&metadata.member_id]);

        // The vote files record how far the log once reached.
        let recorded_end = vote.map_or(end, |vote| vote.end);
        if names.is_empty() || end < recorded_end {
            damage.push(format!("the end of the log in {} is missing", wal_dir.display()));
            loss = Loss::Unknown;
        }

        // Without vote files, the vote must come from the log. If vote files once existed, they may
        // also have recorded an earlier loss. A log that a repair has cut short may list only one
        // voter because it lacks the others.
        damage.extend(votes.corruption().map(|error| error.summary()));
        let may_hide_a_loss = has_damaged(disk, &wal_dir).await
            || (votes.corruption().is_some() && !is_known_sole_voter);
        if vote.is_none() && (!log.has_vote || may_hide_a_loss) {
            loss = Loss::Unknown;
        }

        // Every entry that the member has committed or applied itself was once in its log.
        let own = corrupt.iter().chain(&checkpoint).filter(|manifest| !manifest.installed);
        let applied = own.map(|manifest| manifest.applied_index).max().unwrap_or(0);
        let reached = applied.max(log.hard_state.commit);
        let last_index = log.last.map_or(0, |last| last.index).max(log.end().index);
        if reached > last_index {
            damage.push(format!("entry {reached} was committed, but the log ends before it"));
            loss = Loss::Unknown;
        }

        let hard_state = log.salvaged_hard_state();
        let is_alone = vote.map(|vote| vote.is_alone).or(is_known_sole_voter.then_some(true));
        Ok(Salvage {
            is_alone,
            metadata,
            checkpoint,
            loss,
            earlier_loss: vote.map_or(Loss::None, |vote| vote.loss),
            last_index: log.highest.max(reached).max(last_index),
            entries: log.entries,
            members,
            damage,
            corrupt_checkpoints: corrupt,
            older: None,
            hard_state: vote.map_or(hard_state, |vote| vote.merged_into(hard_state)),
            end: end.max(recorded_end),
            replaced,
        })
    }

    /// The highest surviving index that is known to be committed.
    pub fn commit(&self) -> Index {
        self.hard_state.commit
    }

    /// The term and index of the last surviving entry.
    pub fn last_kept_entry(&self) -> (Term, Index) {
        let base = EntryId::of_checkpoint(self.checkpoint.as_ref());
        let last = self.entries.last().map_or(base, EntryId::of);
        (last.term, last.index)
    }

    /// Makes a set-aside copy, records `loss` in the vote files, and replaces the WAL. Returns the
    /// path of the copy. After a crash partway through, the next startup detects the damage again.
    ///
    /// The replaced files are kept as `*.damaged` until the member has recovered, as evidence of
    /// the loss in case the vote files disappear too.
    ///
    /// # Errors
    ///
    /// Fails if the copy, the vote files or the new WAL can't be written, or the old files can't be
    /// renamed.
    pub async fn write(
        self,
        dir: &DataDir,
        votes: &mut VoteFiles,
        loss: Loss,
        options: WalOptions,
    ) -> Result<PathBuf, StorageError> {
        let copy = SetAside::new(dir).save("its log was damaged").await?;

        let Salvage { metadata, hard_state, end, entries, .. } = self;
        let HardState { term, vote, .. } = hard_state;
        let is_alone = self.is_alone == Some(true);
        votes.store(Vote { metadata, term, vote, loss, is_alone, end }).await?;

        // Rename the damaged manifests first, because the new WAL would not be contiguous with
        // their checkpoints.
        let disk = dir.disk();
        let wal_dir = dir.wal_dir();
        let (segments, manifests): (Vec<_>, Vec<_>) =
            self.replaced.into_iter().partition(|path| path.starts_with(&wal_dir));
        mark_damaged(&**disk, &dir.checkpoint_dir(), &manifests).await?;

        let base = EntryId::of_checkpoint(self.checkpoint.as_ref());
        let reset_to = Some((base.index, base.term));
        let batch = WalBatch { reset_to, hard_state: Some(hard_state), entries };
        let (last_segment, _) = end;
        Wal::create_after(disk.clone(), &wal_dir, metadata, last_segment, options, batch).await?;
        mark_damaged(&**disk, &wal_dir, &segments).await?;
        Ok(copy)
    }

    /// Removes the files that `write` marked as damaged in these directories, once the member has
    /// recovered. The set-aside copies are kept.
    ///
    /// # Errors
    ///
    /// Fails if a directory can't be listed or a file can't be removed.
    pub async fn remove_damaged(disk: &dyn Disk, dirs: &[PathBuf]) -> Result<(), StorageError> {
        for dir in dirs {
            let names = disk.list(dir).await.context(dir, "removing damaged files in")?;
            for name in names.iter().filter(|name| name.ends_with(DAMAGED)) {
                discard(disk, &dir.join(name), DiscardReason::SetAside).await?;
            }
        }
        Ok(())
    }
}

/// Collects the contiguous entries after `checkpoint`. Fails if the WAL requires another version.
async fn scan_wal(
    dir: &DataDir,
    names: &[SegmentName],
    metadata: WalMetadata,
    checkpoint: Option<&Manifest>,
) -> Result<(Log, Scanned), StorageError> {
    let mut log = Log::after(checkpoint);
    let mut readable = ReadableLog::after(checkpoint);
    let add = |part: Part| {
        readable.add(part.clone());
        log.add(part);
    };
    let scanned = Scan::run(&**dir.disk(), &dir.wal_dir(), names, metadata, add).await?;

    // Entries after a gap are not kept, but they may show that a newer release wrote the WAL.
    dir.check_supported(&readable.entries)?;
    Ok((log, scanned))
}

/// The result of verifying checkpoints from newest to oldest until an intact one is found.
#[derive(Default)]
struct Checkpoints {
    intact: Option<Manifest>,
    /// Readable manifests with damaged data files, newest first.
    corrupt: Vec<Manifest>,
    /// All manifests that are newer than the intact one.
    replaced: Vec<PathBuf>,
    damage: Vec<String>,
}

impl Checkpoints {
    /// Verifies checkpoints, newest first, until one is intact, and records the damage found.
    async fn read(dir: &DataDir) -> Result<Checkpoints, StorageError> {
        let checkpoint_dir = dir.checkpoint_dir();
        let mut found = Checkpoints::default();
        for sequence in Manifest::sequences(&**dir.disk(), &checkpoint_dir).await? {
            match verify_checkpoint(dir, sequence).await {
                Ok(manifest) => return Ok(Checkpoints { intact: Some(manifest), ..found }),
                Err(error) if error.is_corruption() => found.damage.push(error.summary()),
                Err(error) => return Err(error),
            }

            // Two checkpoints may share the damaged file.
            found.damage.dedup();
            if let Ok(manifest) = load_manifest(dir, sequence).await {
                found.corrupt.push(manifest);
            }
            found.replaced.push(checkpoint_dir.join(manifest::file_name(sequence)));
        }
        Ok(found)
    }
}

/// Verifies every block of a checkpoint, and returns its manifest.
async fn verify_checkpoint(dir: &DataDir, sequence: u64) -> Result<Manifest, StorageError> {
    let manifest = load_manifest(dir, sequence).await?;
    let Checkpoint { manifest, files } =
        Checkpoint::open_files(&**dir.disk(), &dir.checkpoint_dir(), manifest).await?;
    for file in &files {
        verify_file(file).await?;
    }
    Ok(manifest)
}

/// Like `Manifest::load`, but honors `DataDir::accept_followed`.
async fn load_manifest(dir: &DataDir, sequence: u64) -> Result<Manifest, StorageError> {
    let checkpoint_dir = dir.checkpoint_dir();
    let manifest = Manifest::load_unchecked(&**dir.disk(), &checkpoint_dir, sequence).await?;
    if let Err(reason) = check_sections(&manifest.sections, FEATURE_VERSION) {
        dir.reject_unless_accepted(checkpoint_dir.join(manifest::file_name(sequence)), reason)?;
    }
    Ok(manifest)
}

/// Identifies a log entry.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct EntryId {
    term: Term,
    index: Index,
}

impl EntryId {
    fn of(entry: &Entry) -> EntryId {
        EntryId { term: entry.term, index: entry.index }
    }

    /// The last entry that a checkpoint includes. Both numbers are 0 without a checkpoint.
    fn of_checkpoint(checkpoint: Option<&Manifest>) -> EntryId {
        let Some(manifest) = checkpoint else { return EntryId::default() };
        EntryId { term: manifest.applied_term, index: manifest.applied_index }
    }
}

/// How the records that are being read relate to the checkpoint.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Continuity {
    /// No entry has been read yet.
    Beginning,
    /// The records continue `Log::entries`.
    Continues,
    /// The records precede the checkpoint's last entry, or follow a different entry at that index.
    Other,
    /// The records follow a gap.
    Broken,
}

/// Collects the entries that continue the checkpoint, from the parts of a damaged log.
struct Log {
    /// The term and index of the checkpoint.
    base: EntryId,
    is_installed: bool,
    continuity: Continuity,
    entries: Vec<Entry>,
    /// The highest index in the checkpoint or in `entries` that is known to be committed.
    commit: Index,
    /// The last entry or reset since the last gap.
    last: Option<EntryId>,
    /// The highest index of any entry after the checkpoint, including entries after a gap.
    highest: Index,
    hard_state: HardState,
    /// A HardState was read since the last gap.
    has_vote: bool,
    /// The membership changes in all entries after the checkpoint, including those after a gap.
    changes: Vec<ConfChange>,
}

impl Log {
    fn after(checkpoint: Option<&Manifest>) -> Log {
        let base = EntryId::of_checkpoint(checkpoint);
        Log {
            base,
            is_installed: checkpoint.is_some_and(|manifest| manifest.installed),
            continuity: Continuity::Beginning,
            entries: Vec::new(),
            commit: base.index,
            last: Some(EntryId::default()),
            highest: 0,
            hard_state: HardState::default(),
            has_vote: false,
            changes: Vec::new(),
        }
    }

    /// Returns the last entry that is contiguous with the checkpoint, or the checkpoint's own last
    /// entry if there is none.
    fn end(&self) -> EntryId {
        self.entries.last().map_or(self.base, EntryId::of)
    }

    /// The HardState for the new log. Its term is at least that of the last kept entry.
    fn salvaged_hard_state(&self) -> HardState {
        if self.hard_state.term < self.end().term {
            HardState { term: self.end().term, vote: None, commit: self.commit }
        } else {
            HardState { commit: self.commit, ..self.hard_state }
        }
    }

    /// Handles the next record or gap found by the scan.
    fn add(&mut self, part: Part) {
        match part {
            Part::Gap => {
                self.continuity = Continuity::Broken;
                self.last = None;
                self.has_vote = false;
            }
            Part::Record(Record::HardState(state)) => {
                self.hard_state = state;
                self.has_vote = true;
                // A commit index says nothing about the kept entries unless they are part of the
                // same log.
                if self.continuity == Continuity::Continues {
                    self.commit = self.commit.max(state.commit.min(self.end().index));
                }
            }
            Part::Record(Record::Reset { index, term }) if index > self.base.index => {
                // The log resumes from a later checkpoint, which has been lost.
                self.continuity = Continuity::Broken;
                self.last = Some(EntryId { term, index });
            }
            Part::Record(Record::Reset { index, term }) => self.rewind_to(EntryId { term, index }),
            Part::Record(Record::Entry(entry)) if entry.index <= self.base.index => {
                self.rewind_to(EntryId::of(&entry));
            }
            Part::Record(Record::Entry(entry)) => self.push(entry),
        }
    }

    /// Handles an entry or reset at or before the checkpoint. It overwrites all collected entries.
    fn rewind_to(&mut self, last: EntryId) {
        self.continuity = if last == self.base { Continuity::Continues } else { Continuity::Other };
        self.last = Some(last);
        self.commit = self.base.index;
        self.entries.clear();
    }

    /// Handles an entry after the checkpoint. It is kept only if no gap separates it from the
    /// checkpoint, but a membership change in it is noted in any case.
    fn push(&mut self, entry: Entry) {
        // The entry immediately after the checkpoint continues it, even after a gap. The exception
        // is an installed snapshot, where the entry may belong to the conflicting log that the
        // snapshot replaced.
        let may_begin = self.continuity == Continuity::Beginning
            || (self.continuity == Continuity::Broken && !self.is_installed);
        if may_begin && entry.index == self.base.index + 1 {
            self.rewind_to(self.base);
        }

        self.last = Some(EntryId::of(&entry));
        self.highest = self.highest.max(entry.index);
        if entry.kind == EntryKind::ConfChange {
            let change = request::try_decode_conf_change(&entry.data);
            self.changes.extend(change.as_ref().and_then(request::core_change));
        }

        match self.continuity {
            Continuity::Continues if entry.index <= self.end().index + 1 => {
                self.entries.truncate((entry.index - self.base.index - 1) as usize);
                self.entries.push(entry);
            }
            Continuity::Other => {}
            Continuity::Beginning | Continuity::Continues | Continuity::Broken => {
                self.continuity = Continuity::Broken
            }
        }
    }

    /// Drops entries of a later term than the log's last one, which a gap must have overwritten.
    /// They would make the log look more up to date than it was.
    fn drop_overwritten(&mut self) {
        if let Some(last) = self.last
            && self.continuity == Continuity::Broken
        {
            let kept = self.entries.iter().take_while(|entry| entry.term <= last.term).count();
            self.entries.truncate(kept);
            self.commit = self.commit.min(self.end().index);
        }
    }

    /// The part of the member's former log that lies beyond the retained entries.
    fn loss(&self) -> Loss {
        // If the end of the log is unreadable, there is no way to tell how many entries were lost.
        let Some(last) = self.last else { return Loss::Unknown };
        if last == self.end() {
            return Loss::None;
        }

        match self.continuity {
            // The member crashed after it had installed a snapshot, and before it reset the log.
            Continuity::Beginning | Continuity::Other if self.is_installed => Loss::None,
            Continuity::Beginning | Continuity::Other => Loss::Unknown,
            Continuity::Continues | Continuity::Broken => {
                Loss::Entries { term: last.term, index: last.index }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(term: Term, index: Index) -> Part {
        let data = bytes::Bytes::new();
        Part::Record(Record::Entry(Entry { term, index, kind: EntryKind::Normal, data }))
    }

    /// Raft never writes a decreasing term, but a forged WAL can have one with valid checksums.
    #[test]
    fn dropping_an_overwritten_entry_leaves_no_gap() {
        let mut log = Log::after(None);
        for part in [entry(1, 1), entry(9, 2), entry(2, 3), Part::Gap, entry(2, 5)] {
            log.add(part);
        }

        log.drop_overwritten();
        assert_eq!(Vec::from_iter(log.entries.iter().map(|entry| entry.index)), [1]);
    }
}
