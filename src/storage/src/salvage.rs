//! `Salvage`: what is left of a member whose log is damaged, and a new log that has just that.
//!
//! The new log continues the newest intact checkpoint up to the first gap. That is a log which the
//! member once had, so Raft's Log Matching holds for it. What the member had promised beyond it is
//! its `Loss`, which becomes durable before any file is changed.

mod backup;
mod readable_log;

pub use backup::SalvagedBackup;
pub use readable_log::ReadableLog;

use crate::checkpoint::Checkpoint;
use crate::data_dir::DataDir;
use crate::data_file_receiver::verify_file;
use crate::directory::{DAMAGED, has_damaged};
use crate::discard::{Expendable, discard};
use crate::error::{StorageError, is_bad_inode};
use crate::frame::Record;
use crate::manifest::{self, Manifest};
use crate::scan::{Part, Scan};
use crate::segment::{self, SegmentName, WalMetadata};
use crate::set_aside::SetAside;
use crate::vote::{Vote, VoteFiles};
use crate::wal::{Wal, WalBatch, WalOptions};
use detcd_env::Disk;
use detcd_raft::{ConfChange, ConfState, Entry, EntryKind, HardState, Index, Loss, Term};
use detcd_state::apply::request;
use std::path::{Path, PathBuf};

/// What is left in a data directory.
pub struct Salvage {
    /// The member that it belongs to.
    pub metadata: WalMetadata,
    /// The newest checkpoint whose files all verify.
    pub checkpoint: Option<Manifest>,
    /// The entries that continue it without a gap.
    pub entries: Vec<Entry>,
    /// What is lost by this damage. `Loss::None` if the checkpoint covers it.
    pub loss: Loss,
    /// The loss that the vote files had recorded before.
    pub earlier_loss: Loss,
    /// The highest index that the member is known to have had.
    pub last_index: Index,
    /// The members after all changes that can be read, also those after a gap.
    pub members: ConfState,
    /// Whether it is the only voter. None if that is not certain.
    pub is_alone: Option<bool>,
    /// The damage, as texts for the operator.
    pub damage: Vec<String>,
    /// The newer checkpoints with a corrupt data file, newest first.
    pub corrupt_checkpoints: Vec<Manifest>,
    /// Another checkpoint, which may have the records that `checkpoint` has lost.
    older: Option<Manifest>,
    hard_state: HardState,
    /// How far the log is known to have reached.
    end: (u64, u64),
    /// The old segments, and the manifests that are newer than `checkpoint`.
    replaced: Vec<PathBuf>,
}

impl Salvage {
    /// Reads and verifies a whole directory, and changes nothing. None if no file says whose it is,
    /// or the files are of several members.
    ///
    /// # Errors
    /// When a file has a later format, or can't be read for another reason than damage.
    pub async fn read(dir: &DataDir, votes: &VoteFiles) -> Result<Option<Salvage>, StorageError> {
        let (disk, wal_dir) = (&**dir.disk(), dir.wal_dir());
        let names = segment::names(disk, &wal_dir)?;
        let found = Checkpoints::read(disk, &dir.checkpoint_dir()).await?;
        let mut owners = segment::owners(disk, &wal_dir, &names)?;
        let manifests = found.newer.iter().chain(&found.intact);
        owners.extend(
            manifests.map(|it| WalMetadata { cluster_id: it.cluster_id, member_id: it.member_id }),
        );
        owners.dedup();
        let metadata = match (&owners[..], votes.get()) {
            (&[metadata], _) | (&[], Some(Vote { metadata, .. })) => metadata,
            _ => return Ok(None),
        };
        Salvage::of(dir, votes, metadata, &names, found).map(Some)
    }

    fn of(
        dir: &DataDir,
        votes: &VoteFiles,
        metadata: WalMetadata,
        names: &[SegmentName],
        found: Checkpoints,
    ) -> Result<Salvage, StorageError> {
        let Checkpoints { intact: checkpoint, newer, mut replaced, mut damage } = found;
        let (wal_dir, mut log) = (dir.wal_dir(), Log::after(checkpoint.as_ref()));
        let (gaps, end) =
            Scan::run(&**dir.disk(), &wal_dir, names, metadata, |part| log.add(part))?;
        damage.extend(gaps);
        replaced.extend(names.iter().map(|name| wal_dir.join(name.file_name())));
        let vote = votes.get().filter(|vote| vote.metadata == metadata);
        let (had, mut loss) = (vote.map_or(end, |vote| vote.end), log.loss());
        // Even a manifest with corrupt data files knows the members.
        let newest = newer.iter().chain(&checkpoint).next();
        let members = newest.map(|manifest| manifest.conf_state.clone()).unwrap_or_default();
        let members = log.changes.iter().fold(members, |members, change| members.changed(change));
        // A gap may hide changes of the members.
        let is_whole_and_alone =
            loss == Loss::None && members.voters.iter().eq([&metadata.member_id]);
        if names.is_empty() || end < had {
            damage.push(format!("the end of the log in {} is gone", wal_dir.display()));
            loss = Loss::Unknown;
        }
        damage.extend(votes.corruption().map(|error| error.summary()));
        // The vote files may have recorded an earlier loss.
        let had_files = votes.corruption().is_some() || has_damaged(&**dir.disk(), &wal_dir);
        if vote.is_none() && (!log.has_vote || (had_files && !is_whole_and_alone)) {
            loss = Loss::Unknown;
        }
        // The member has applied and committed only entries that were in its log.
        let own = newer.iter().chain(&checkpoint).filter(|manifest| !manifest.installed);
        let reached =
            own.map(|manifest| manifest.applied_index).fold(log.hard_state.commit, u64::max);
        let last_index = log.last.map_or(0, |(_, index)| index).max(log.end().1);
        if reached > last_index {
            damage.push(format!("entry {reached} was committed, and the log ends before it"));
            loss = Loss::Unknown;
        }
        let mut hard_state = HardState { commit: log.commit, ..log.hard_state };
        if hard_state.term < log.end().0 {
            (hard_state.term, hard_state.vote) = (log.end().0, 0);
        }
        Ok(Salvage {
            is_alone: vote.map(|vote| vote.is_alone).or(is_whole_and_alone.then_some(true)),
            metadata,
            checkpoint,
            loss,
            earlier_loss: vote.map_or(Loss::None, |vote| vote.loss),
            last_index: log.highest.max(reached).max(last_index),
            entries: log.entries,
            members,
            damage,
            corrupt_checkpoints: newer,
            older: None,
            hard_state: vote.map_or(hard_state, |vote| vote.merged_into(hard_state)),
            end: end.max(had),
            replaced,
        })
    }

    /// The highest index that is left and known to be committed.
    pub fn commit(&self) -> Index {
        self.hard_state.commit
    }

    /// The term and the index of the last entry that is left.
    pub fn kept(&self) -> (Term, Index) {
        let checkpoint =
            self.checkpoint.as_ref().map_or((0, 0), |it| (it.applied_term, it.applied_index));
        self.entries.last().map_or(checkpoint, |entry| (entry.term, entry.index))
    }

    /// Sets all files aside, records `loss` in the vote files, and replaces the log. Returns where
    /// the old files are kept. After a crash on the way, the next start finds the damage again.
    ///
    /// The replaced files stay as `*.damaged` until the member has recovered. They are the evidence
    /// of the loss if the vote files vanish too.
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
        let (disk, wal_dir) = (dir.disk(), dir.wal_dir());
        // The new log does not reach the newer manifests, so they go first.
        let (segments, manifests): (Vec<_>, Vec<_>) =
            self.replaced.into_iter().partition(|path| path.starts_with(&wal_dir));
        mark_damaged(&**disk, &dir.checkpoint_dir(), &manifests).await?;
        let base = self.checkpoint.map_or((0, 0), |it| (it.applied_index, it.applied_term));
        let batch = WalBatch { restart: Some(base), hard_state: Some(hard_state), entries };
        Wal::create_after(disk.clone(), &wal_dir, (metadata, end.0), options, batch).await?;
        mark_damaged(&**disk, &wal_dir, &segments).await?;
        Ok(copy)
    }

    /// Removes the files that `write` has marked as damaged in these directories, once the member
    /// has recovered. Their copies stay.
    pub async fn remove_damaged(disk: &dyn Disk, dirs: &[PathBuf]) -> Result<(), StorageError> {
        for dir in dirs {
            let failed = |error| StorageError::io(dir, "removing damaged files in", error);
            for name in disk.list(dir).map_err(failed)?.iter().filter(|it| it.ends_with(DAMAGED)) {
                discard(disk, &dir.join(name), Expendable::SetAside).await?;
            }
        }
        Ok(())
    }
}

async fn mark_damaged(disk: &dyn Disk, dir: &Path, paths: &[PathBuf]) -> Result<(), StorageError> {
    for path in paths {
        let mut target = path.clone().into_os_string();
        target.push(DAMAGED);
        let renamed = disk.rename(path, Path::new(&target));
        let renamed =
            renamed.or_else(|error| if is_bad_inode(&error) { Ok(()) } else { Err(error) });
        renamed.map_err(|error| StorageError::io(path, "renaming", error))?;
    }
    disk.sync_dir(dir).await.map_err(|error| StorageError::io(dir, "syncing", error))
}

/// The checkpoints, down to the newest intact one.
#[derive(Default)]
struct Checkpoints {
    intact: Option<Manifest>,
    /// Readable manifests with damaged data files, newest first.
    newer: Vec<Manifest>,
    /// All manifests that are newer than the intact one.
    replaced: Vec<PathBuf>,
    damage: Vec<String>,
}

impl Checkpoints {
    async fn read(disk: &dyn Disk, dir: &Path) -> Result<Checkpoints, StorageError> {
        let mut found = Checkpoints::default();
        for sequence in Manifest::sequences(disk, dir)? {
            let verified = async {
                let Checkpoint { manifest, files } = Checkpoint::open(disk, dir, sequence).await?;
                for file in &files {
                    verify_file(file).await?;
                }
                Ok::<_, StorageError>(manifest)
            };
            match verified.await {
                Ok(manifest) => return Ok(Checkpoints { intact: Some(manifest), ..found }),
                Err(error) if error.is_damage() => found.damage.push(error.summary()),
                Err(error) => return Err(error),
            }
            found.damage.dedup();
            found.newer.extend(Manifest::load(disk, dir, sequence).await);
            found.replaced.push(dir.join(manifest::file_name(sequence)));
        }
        Ok(found)
    }
}

/// How the records that are being read relate to the checkpoint.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Link {
    /// No entry was read yet.
    Beginning,
    /// They continue `Log::entries`.
    Continues,
    /// They are before the checkpoint's last entry, or follow another entry with its index.
    Other,
    /// They come after a gap.
    Broken,
}

/// The parts of a log, put together.
struct Log {
    /// The term and the index of the checkpoint.
    base: (Term, Index),
    is_installed: bool,
    link: Link,
    entries: Vec<Entry>,
    /// The commit index, as far as it is about `entries`.
    commit: Index,
    /// The last entry or reset since the last gap.
    last: Option<(Term, Index)>,
    highest: Index,
    hard_state: HardState,
    /// A HardState was read since the last gap.
    has_vote: bool,
    changes: Vec<ConfChange>,
}

impl Log {
    fn after(checkpoint: Option<&Manifest>) -> Log {
        let base = checkpoint.map_or((0, 0), |it| (it.applied_term, it.applied_index));
        Log {
            base,
            is_installed: checkpoint.is_some_and(|manifest| manifest.installed),
            link: Link::Beginning,
            entries: Vec::new(),
            commit: base.1,
            last: Some((0, 0)),
            highest: 0,
            hard_state: HardState::default(),
            has_vote: false,
            changes: Vec::new(),
        }
    }

    fn end(&self) -> (Term, Index) {
        self.entries.last().map_or(self.base, |entry| (entry.term, entry.index))
    }

    fn add(&mut self, part: Part) {
        match part {
            Part::Gap => (self.link, self.last, self.has_vote) = (Link::Broken, None, false),
            Part::Record(Record::HardState(state)) => {
                (self.hard_state, self.has_vote) = (state, true);
                if self.link == Link::Continues {
                    self.commit = self.commit.max(state.commit.min(self.end().1));
                }
            }
            Part::Record(Record::Reset { index, term }) if index > self.base.1 => {
                (self.link, self.last) = (Link::Broken, Some((term, index)));
            }
            Part::Record(Record::Reset { index, term }) => self.covered((term, index)),
            Part::Record(Record::Entry(entry)) if entry.index <= self.base.1 => {
                self.covered((entry.term, entry.index));
            }
            Part::Record(Record::Entry(entry)) => self.push(entry),
        }
    }

    /// The log ends at or before the checkpoint now, so all that came before does not matter.
    fn covered(&mut self, last: (Term, Index)) {
        self.link = if last == self.base { Link::Continues } else { Link::Other };
        (self.last, self.commit) = (Some(last), self.base.1);
        self.entries.clear();
    }

    fn push(&mut self, entry: Entry) {
        // An installed checkpoint may have replaced a log with another entry at its index.
        let may_begin =
            self.link == Link::Beginning || (self.link == Link::Broken && !self.is_installed);
        if may_begin && entry.index == self.base.1 + 1 {
            self.covered(self.base);
        }
        (self.last, self.highest) =
            (Some((entry.term, entry.index)), self.highest.max(entry.index));
        if entry.kind == EntryKind::ConfChange {
            let change = request::try_decode_conf_change(&entry.data);
            self.changes.extend(change.as_ref().and_then(request::core_change));
        }
        match self.link {
            Link::Continues if entry.index <= self.end().1 + 1 => {
                self.entries.truncate((entry.index - self.base.1 - 1) as usize);
                self.entries.push(entry);
            }
            Link::Other => {}
            Link::Beginning | Link::Continues | Link::Broken => self.link = Link::Broken,
        }
    }

    fn loss(&self) -> Loss {
        match (self.last, self.link) {
            (None, _) => Loss::Unknown,
            (Some(last), _) if last == self.end() => Loss::None,
            // A crash came between an install and its reset of the log.
            (_, Link::Beginning | Link::Other) if self.is_installed => Loss::None,
            (_, Link::Beginning | Link::Other) => Loss::Unknown,
            (Some((term, index)), Link::Continues | Link::Broken) => Loss::Entries { term, index },
        }
    }
}
