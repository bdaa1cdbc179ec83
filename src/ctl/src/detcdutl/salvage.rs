//! `detcdutl salvage`: recovers data from a damaged data directory that no peer can repair.

mod followed;

use crate::command_line::output_path;
use crate::detcdutl::stopped_member::{Access, StoppedMember};
use crate::detcdutl::wal_dir::WalDirFlag;
use anyhow::{Result, bail};
use detcd_env::RealDisk;
use detcd_raft::{Entry, EntryKind, Loss};
use detcd_state::apply::forced_jump;
use detcd_storage::{DataDir, FIRST_SEGMENT_BYTES, ReadableLog, SalvagedBackup, WalOptions};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// Recover the readable data from a stopped member, and report what was lost.
#[derive(clap::Args)]
pub(crate) struct Salvage {
    /// Path to the member's data directory.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    #[command(flatten)]
    wal: WalDirFlag,
    /// Truncate the WAL at the first corruption. Without this flag, nothing is modified.
    #[arg(long)]
    write: bool,
    /// Save all readable keys as a backup, including those after a WAL gap or in corrupt data
    /// files. Also converts the data of a cluster that used --follow, with its history. Does not
    /// modify the data directory.
    #[arg(long, value_name = "FILE", conflicts_with = "write", value_parser = output_path())]
    backup: Option<PathBuf>,
}

const MORE: &str = "To save all readable data, rerun with --backup FILE.";

/// Reports which of a stopped member's entries are intact and which are lost. `--backup` saves all
/// readable keys, and `--write` truncates the log before the damage.
pub(crate) async fn salvage(args: &Salvage) -> Result<()> {
    let access = match args.backup {
        Some(_) => Access::Convert,
        None if args.write => Access::Write,
        None => Access::Read,
    };
    let StoppedMember { dir, votes, found } =
        StoppedMember::open(&args.data_dir, &args.wal, access).await?;
    let found = match args.backup {
        Some(_) if followed::needs_corrupt_checkpoint(&found) => {
            found.with_newest_checkpoint(&dir, &votes).await?
        }
        Some(_) => found.with_corrupt_files(&dir, &votes).await?,
        None => found,
    };
    let mut log = ReadableLog::read(&dir, &found).await?;
    let loss = found.loss.max(found.earlier_loss);

    println!("log      {}", dir.wal_dir().display());
    println!("member   {:x}", found.metadata.member_id);
    for damage in &found.damage {
        println!("damage   {damage}");
    }

    // This fails only after the damage is printed, because the damage may be the reason.
    let has_followed = followed::remove_steps(found.checkpoint.as_ref(), log.entries_mut())?;
    if let Some(path) = &args.backup
        && log.entry_count() > 0
    {
        let disk = RealDisk::blocking();
        let backup = if has_followed {
            found.write_backup_with_history(&dir, &log, &disk, path).await?
        } else {
            found.write_backup(&dir, &log, &disk, path).await?
        };
        report_readable(&log, loss);
        report_backup(&backup, &log);
        if has_followed {
            advise_on_conversion(&backup, &log, loss);
        }
        return Ok(());
    }

    report(&found, loss);
    let (_, kept_index) = found.last_kept_entry();
    let readable_after_damage = log.entry_count().saturating_sub(kept_index);
    if readable_after_damage > 0 {
        println!("readable {readable_after_damage} of the lost entries, after the corruption");
    }

    let has_more =
        readable_after_damage > 0 || (loss != Loss::None && !found.corrupt_checkpoints.is_empty());
    let is_damaged = !found.damage.is_empty() || loss != Loss::None;
    if (is_damaged || args.backup.is_some()) && kept_index == 0 {
        let remedy = if has_more { MORE } else { "Use another member, or restore a backup." };
        bail!("no intact checkpoint or log is left to start from. {remedy}");
    }
    if !is_damaged {
        return Ok(());
    }
    if !args.write {
        if has_more {
            println!("{MORE}");
        }
        println!(
            "Nothing was changed. To continue with only the data listed as kept, rerun with \
             --write."
        );
        return Ok(());
    }

    rewrite_log(StoppedMember { dir, votes, found }, loss).await
}

/// Replaces the log with its intact prefix, and prints how to start the member.
async fn rewrite_log(member: StoppedMember, loss: Loss) -> Result<()> {
    let StoppedMember { dir, mut votes, mut found } = member;

    // Recording the loss restricts the member's votes until it has recovered. A single-member
    // cluster has no peer to recover from, so no loss is recorded.
    let members = &found.members;
    let is_alone = found.is_alone == Some(true)
        && members.voters.iter().chain(&members.learners).eq([&found.metadata.member_id]);
    let recorded = if is_alone { Loss::None } else { loss };

    // Such a member continues without entries whose revisions its clients may have seen.
    if is_alone && loss != Loss::None {
        let (term, last) = found.last_kept_entry();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let data = forced_jump(now, /* nonce */ now.as_nanos() as u64);
        found.entries.push(Entry { term, index: last + 1, kind: EntryKind::Normal, data });
    }

    let options = WalOptions { first_segment_bytes: FIRST_SEGMENT_BYTES, ..WalOptions::default() };
    let copy = found.write(&dir, &mut votes, recorded, options).await?;
    if let Err(error) = restore_owner(&dir, &copy) {
        eprintln!("Warning: some files are owned by root instead of the member's user: {error}");
    }

    println!("The old files are kept in {}.", copy.display());
    match recorded {
        Loss::None => println!("Start the member as usual."),
        Loss::Unknown => println!(
            "This directory can now start only with --force-new-cluster. Use that on the member \
             recommended by `detcdutl triage`, and only if the others can't elect a leader. If \
             they have one, run `detcdctl member rejoin` instead."
        ),
        Loss::Entries { .. } => println!(
            "Start the member as usual if the others have a leader. Otherwise, use \
             --force-new-cluster on the member recommended by `detcdutl triage`."
        ),
    }
    Ok(())
}

/// Changes the owner of the new files and the set-aside `copy` to match the data directory, because
/// this may run as root. The member's next repair must be able to create its own copy alongside.
fn restore_owner(dir: &DataDir, copy: &Path) -> std::io::Result<()> {
    let owner = dir.checkpoint_dir().metadata()?;
    if owner.uid() == 0 {
        return Ok(());
    }

    let mut paths: Vec<PathBuf> = copy.parent().into_iter().map(Path::to_path_buf).collect();
    for entry in dir.wal_dir().read_dir()?.chain(dir.vote_dir().read_dir()?) {
        let entry = entry?;
        if entry.file_type().is_ok_and(|kind| kind.is_file()) {
            paths.push(entry.path());
        }
    }

    while let Some(path) = paths.pop() {
        let Ok(metadata) = path.symlink_metadata() else { continue };
        if metadata.is_dir() {
            paths.extend(path.read_dir()?.flatten().map(|entry| entry.path()));
        }
        if metadata.uid() == 0 {
            lchown(path, Some(owner.uid()), Some(owner.gid()))?;
        }
    }
    Ok(())
}

/// Prints which entries the member keeps if it restarts from this directory, and which it loses.
fn report(found: &detcd_storage::Salvage, loss: Loss) {
    if let Some(manifest) = &found.checkpoint {
        let index = manifest.applied_index;
        let revision = manifest.revision;
        println!("kept     the checkpoint with entries 1 to {index}, at revision {revision}");
    }
    if let (Some(first), Some(last)) = (found.entries.first(), found.entries.last()) {
        println!("kept     entries {} to {} of the log", first.index, last.index);
    }

    let (term, index) = found.last_kept_entry();
    let next = index + 1;
    let last = found.last_index;
    println!("last     entry {index} of term {term}");
    match loss {
        Loss::None => println!("lost     nothing"),
        Loss::Entries { index, .. } => println!("lost     entries {next} to {index}"),
        Loss::Unknown if last >= next => println!(
            "lost     entries {next} to {last}, and any later ones: the end of the log is missing"
        ),
        Loss::Unknown => {
            println!(
                "lost     any entries from {next} on: the end of the log or the vote is missing"
            )
        }
    }
}

/// Prints which entries a salvaged backup contains.
fn report_readable(log: &ReadableLog, loss: Loss) {
    let (term, last) = log.last();
    println!("last     entry {last} of term {term}");

    let mut holes = log.holes();
    if let Loss::Entries { index, .. } = loss
        && index > last
    {
        holes.push(last + 1..=index);
    }
    for hole in &holes {
        println!("lost     entries {} to {}", hole.start(), hole.end());
    }

    if loss == Loss::Unknown {
        println!("lost     any entries after {last}: the end of the log or the vote is missing");
    } else if holes.is_empty() {
        println!("lost     no entries");
    }
}

/// Prints which keys and revisions a salvaged backup lacks, and which keys may be wrong.
fn report_backup(backup: &SalvagedBackup, log: &ReadableLog) {
    if !log.holes().is_empty() {
        println!("The lost entries may have changed any keys, leases, users or permissions.");
        println!("Affected keys may be missing or stale, and deleted keys may reappear.");
    }

    for key in &backup.lost_keys {
        println!("lost     the key \"{}\"", key.escape_ascii());
    }
    for gap in &backup.gaps {
        println!("lost     changes in revisions {} to {}", gap.start(), gap.end());
    }
    if !backup.gaps.is_empty() {
        println!(
            "The affected keys are unknown. They may be missing or stale, and deleted keys may \
             reappear."
        );
    }

    for key in &backup.uncertain_keys {
        println!("doubtful the key \"{}\"", key.escape_ascii());
    }
    if !backup.uncertain_keys.is_empty() {
        println!(
            "Writes to these keys may originally have had a different result because of the lost \
             data."
        );
    }

    let SalvagedBackup { keys, revision, .. } = backup;
    if backup.has_history {
        println!("saved    {keys} keys at revision {revision}, with their history");
        return;
    }

    println!("saved    {keys} keys at revision {revision}, without their history");
}

/// Prints how to choose among the backups of a cluster that has used `--follow`.
fn advise_on_conversion(backup: &SalvagedBackup, log: &ReadableLog, loss: Loss) {
    if backup.has_history {
        println!(
            "Convert each member. Of the files that include the history, restore the one whose \
             last entry is the newest (docs/operations/followed.md)."
        );
        return;
    }

    println!(
        "This cluster used --follow. Convert each member, and restore this file only if no other \
         includes the history (docs/operations/followed.md)."
    );
    if loss != Loss::None || !log.holes().is_empty() {
        println!(
            "The lost entries may have returned the clients to etcd (`detcdctl migrate back \
             --snapshot`). If etcd serves the clients, this file is stale, so migrate from etcd."
        );
    }
}
