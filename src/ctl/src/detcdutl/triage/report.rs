//! `Report`: what triage needs to know about one data directory.

use super::history::History;
use crate::detcdutl::stopped_member::{Access, OpenError, StoppedMember};
use crate::detcdutl::wal_dir::WalDirFlag;
use detcd_env::escape::{printable, shell_word};
use detcd_raft::{EntryKind, Index, Loss, Term};
use detcd_state::apply::recorded_members;
use detcd_state::apply::request::{self, Op};
use detcd_storage::{HALT_FILE, LOST_ENTRIES, ReadableLog, Salvage};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Report {
    /// The absolute path on the member's machine.
    pub(super) data_dir: String,
    /// The WAL directory, if it had to be specified.
    pub(super) wal_dir: Option<String>,
    pub(super) cluster_id: u64,
    pub(super) member_id: u64,
    /// Member names, where known.
    pub(super) names: BTreeMap<u64, String>,
    pub(super) voters: BTreeSet<u64>,
    pub(super) learners: BTreeSet<u64>,
    /// The last entry before any damage, from which the member can resume.
    pub(super) intact: Position,
    /// The last entry that a salvaged backup would have.
    pub(super) readable: Position,
    /// The number of readable entries up to `readable`, excluding any gaps in the log.
    pub(super) readable_count: u64,
    /// The committed entries, up to `intact`. A report saved by 1.0.0 has none.
    #[serde(default)]
    pub(super) history: History,
    /// The highest index that the member is known to have had.
    pub(super) last_index: Index,
    pub(super) condition: Condition,
    /// Whether `readable` relies on a checkpoint with corrupt data files, so that some keys are
    /// lost.
    pub(super) has_corrupt_data_files: bool,
    /// Whether the member halted because it detected a conflicting history.
    pub(super) has_halted: bool,
    pub(super) damage: Vec<String>,
}

/// The position of a log entry. As in Raft's elections, positions compare by term, then by index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) term: Term,
    pub(super) index: Index,
}

/// Whether a member still has every entry it acknowledged, ordered from worst to best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Condition {
    /// The member lost entries and needs `detcdutl salvage --write` to start alone.
    Damaged,
    /// The member lost entries and has already replaced its log.
    Recovering,
    #[default]
    Complete,
}

impl Report {
    /// Examines the data directory `root` without modifying it. Determines both the intact prefix
    /// of the log and everything that a salvage could recover beyond it.
    pub(super) async fn read(root: &Path, wal: &WalDirFlag) -> Result<Report, OpenError> {
        let StoppedMember { dir, votes, found } =
            StoppedMember::open(root, wal, Access::Read).await?;
        let intact = found.last_kept_entry();
        let history = History::of(&found);
        let halt_file = dir.vote_dir().join(HALT_FILE);
        let is_outdated =
            std::fs::read(&halt_file).is_ok_and(|text| text.starts_with(LOST_ENTRIES.as_bytes()));
        let condition = match (found.loss, found.earlier_loss) {
            (Loss::None, _) if is_outdated => Condition::Recovering,
            (Loss::None, Loss::None) => Condition::Complete,
            (Loss::None, Loss::Entries { .. } | Loss::Unknown) => Condition::Recovering,
            (Loss::Entries { .. } | Loss::Unknown, _) => Condition::Damaged,
        };

        let readable = found.with_corrupt_files(&dir, &votes).await?;
        let log = ReadableLog::read(&dir, &readable).await?;
        let mut last_index = readable.last_index.max(log.last().1);
        if let Loss::Entries { index, .. } = readable.earlier_loss {
            last_index = last_index.max(index);
        }

        Ok(Report {
            data_dir: std::path::absolute(root).as_deref().unwrap_or(root).display().to_string(),
            wal_dir: wal.wal_dir.is_some().then(|| dir.wal_dir().display().to_string()),
            cluster_id: readable.metadata.cluster_id,
            member_id: readable.metadata.member_id,
            names: names(&readable),
            intact: intact.into(),
            readable: log.last().into(),
            readable_count: log.entry_count(),
            history,
            last_index,
            condition,
            has_corrupt_data_files: readable.last_kept_entry() > intact,
            has_halted: halt_file.exists() && !is_outdated,
            voters: readable.members.voters,
            learners: readable.members.learners,
            damage: readable.damage,
        })
    }

    /// The flags that select this member's directories, quoted for the shell.
    pub(super) fn directory_flags(&self) -> String {
        let wal_flag = self.wal_dir.as_ref().map(|dir| format!(" --wal-dir {}", shell_word(dir)));
        format!("--data-dir {}{}", shell_word(&self.data_dir), wal_flag.unwrap_or_default())
    }

    /// Whether a member can resume from this directory. A removed member can't.
    pub(super) fn can_start(&self) -> bool {
        self.intact.index > 0 && self.lists(self.member_id) && !self.is_set_aside()
    }

    /// Whether this is a set-aside copy inside a data directory, which the member's flags don't
    /// point to.
    pub(super) fn is_set_aside(&self) -> bool {
        Path::new(&self.data_dir).parent().is_some_and(|parent| parent.ends_with("set-aside"))
    }

    /// Whether `member` is in this directory's member list.
    pub(super) fn lists(&self, member: u64) -> bool {
        self.voters.contains(&member) || self.learners.contains(&member)
    }

    /// The name of a member, or else its ID.
    pub(super) fn name_of(&self, member: u64) -> String {
        match self.names.get(&member) {
            Some(name) if !name.is_empty() => name.clone(),
            Some(_) | None => format!("{member:x}"),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&printable(&format!("{} in {}", self.name_of(self.member_id), self.data_dir)))
    }
}

impl From<(Term, Index)> for Position {
    fn from((term, index): (Term, Index)) -> Position {
        Position { term, index }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "entry {} of term {}", self.index, self.term)
    }
}

/// The names that members have published, in the checkpoint or in the log after it.
fn names(found: &Salvage) -> BTreeMap<u64, String> {
    let mut names = BTreeMap::new();
    if let Some(manifest) = &found.checkpoint
        && let Some(members) = recorded_members(&manifest.sections)
    {
        names.extend(members.iter().map(|member| (member.id, member.name.clone())));
    }

    for entry in &found.entries {
        if entry.kind == EntryKind::Normal
            && let Ok(request) = request::try_decode(&entry.data)
            && let Some(Op::MemberAttributes(attributes)) = request.op
        {
            names.insert(attributes.id, attributes.name);
        }
    }
    names
}
