//! `detcdutl salvage`: what is left in a damaged data directory that no other member can repair.

use detcd_env::{Disk, RealDisk};
use detcd_raft::Loss;
use detcd_storage::{
    DataDir, FIRST_SEGMENT_BYTES, SalvagedBackup, StorageError, VoteFiles, WalOptions,
};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::PathBuf;
use std::sync::Arc;

/// Says what is lost in the data directory of a stopped member, and keeps what is intact.
#[derive(clap::Args)]
pub(crate) struct Salvage {
    /// The member's data directory.
    #[arg(long)]
    data_dir: PathBuf,
    /// Gives up what is lost, and replaces the log. Without it, nothing is changed.
    #[arg(long)]
    write: bool,
    /// Saves the keys that can be read, also in corrupt data files, as a backup. The directory is
    /// not changed.
    #[arg(long, value_name = "FILE", conflicts_with = "write")]
    backup: Option<PathBuf>,
}

const MORE: &str = "To save what is left in the corrupt data files, run this with --backup FILE.";

pub(crate) async fn salvage(args: &Salvage) -> Result<(), String> {
    let (disk, root) = (Arc::new(RealDisk::default()), args.data_dir.display());
    let text = |error: StorageError| error.to_string();
    if !disk.exists(&args.data_dir.join("member/runs")).unwrap_or(true) {
        return Err(format!("{root} is not the data directory of a member of detcd"));
    }
    let dir = DataDir::open(disk.clone(), &args.data_dir).await.map_err(text)?;
    let mut votes = VoteFiles::open(disk, &dir.beside_wal()).await.map_err(text)?;
    let found = detcd_storage::Salvage::read(&dir, &votes).await.map_err(text)?;
    let found = found.ok_or_else(|| {
        format!("{root} has no readable file, or files of several members; restore a backup")
    })?;
    let found = match args.backup {
        Some(_) => found.with_corrupt_files(&dir, &votes).map_err(text)?,
        None => found,
    };
    let loss = found.loss.max(found.earlier_loss);
    println!("log      {}", dir.wal_dir().display());
    report(&found, loss, args.backup.is_some());
    let has_more = loss != Loss::None && !found.corrupt_checkpoints.is_empty();
    let is_damaged = !found.damage.is_empty() || loss != Loss::None;
    if is_damaged && found.kept().1 == 0 {
        let cure = if has_more { MORE } else { "Use another member, or restore a backup." };
        return Err(format!("no intact checkpoint or log is left to start from. {cure}"));
    }
    if let Some(path) = &args.backup {
        report_backup(&found.write_backup(&dir, path).await?);
        return Ok(());
    }
    if !is_damaged {
        return Ok(());
    }
    if !args.write {
        if has_more {
            println!("{MORE}");
        }
        println!("Nothing was changed. To keep what is left, run this again with --write.");
        return Ok(());
    }
    let members = &found.members;
    let is_alone = found.is_alone == Some(true)
        && members.voters.iter().chain(&members.learners).eq([&found.metadata.member_id]);
    let options = WalOptions { first_segment_bytes: FIRST_SEGMENT_BYTES, ..WalOptions::default() };
    // Among other members it must not vote, as long as the operator has not made it the only one.
    let recorded = if is_alone { Loss::None } else { loss };
    found.write(&dir, &mut votes, recorded, options).await.map_err(text)?;
    if let Err(error) = keep_owner(&dir) {
        eprintln!("Warning: some files belong to root, and not to the member's user: {error}");
    }
    println!("The old files are now named *.damaged. The member deletes them once it runs.");
    match recorded {
        Loss::None => println!("Start the member as usual."),
        _ => println!(
            "Start it as usual if the others have a leader. Otherwise start one member with \
             --force-new-cluster."
        ),
    }
    Ok(())
}

/// Gives the new files to the owner of the directory, because this may run as root.
fn keep_owner(dir: &DataDir) -> std::io::Result<()> {
    let owner = dir.checkpoint_dir().metadata()?;
    for entry in dir.wal_dir().read_dir()?.chain(dir.beside_wal().read_dir()?) {
        let path = entry?.path();
        let is_roots = path.symlink_metadata().is_ok_and(|it| it.is_file() && it.uid() == 0);
        if is_roots && owner.uid() != 0 {
            lchown(path, Some(owner.uid()), Some(owner.gid()))?;
        }
    }
    Ok(())
}

fn report(found: &detcd_storage::Salvage, loss: Loss, is_backup: bool) {
    println!("member   {:x}", found.metadata.member_id);
    found.damage.iter().for_each(|damage| println!("damage   {damage}"));

    if let Some(manifest) = &found.checkpoint {
        let (index, revision) = (manifest.applied_index, manifest.revision);
        println!("kept     the checkpoint with entries 1 to {index}, at revision {revision}");
    }
    if let (Some(first), Some(last)) = (found.entries.first(), found.entries.last()) {
        println!("kept     entries {} to {} of the log", first.index, last.index);
    }
    let (term, index) = found.kept();
    let (next, last) = (index + 1, found.last_index);
    println!("last     entry {index} of term {term}");
    match loss {
        Loss::None if !is_backup => println!("lost     nothing"),
        Loss::None => println!("lost     no entry"),
        Loss::Entries { index, .. } => println!("lost     entries {next} to {index}"),
        Loss::Unknown if last >= next => println!(
            "lost     entries {next} to {last}, and any later ones: the end of the log is gone"
        ),
        Loss::Unknown => {
            println!("lost     any entries from {next} on: the end of the log or the vote is gone")
        }
    }
}

fn report_backup(backup: &SalvagedBackup) {
    for key in &backup.lost_keys {
        println!("lost     the key \"{}\"", key.escape_ascii());
    }
    for gap in &backup.gaps {
        println!("lost     changes of revisions {} to {}", gap.start(), gap.end());
    }
    if !backup.gaps.is_empty() {
        println!("Their keys are not known. Each may be missing, old, or back after its deletion.");
    }
    for key in &backup.doubtful_keys {
        println!("doubtful the key \"{}\"", key.escape_ascii());
    }
    if !backup.doubtful_keys.is_empty() {
        println!("Because of the loss, a transaction on such a key may have had another result.");
    }
    let SalvagedBackup { keys, revision, .. } = backup;
    println!("saved    {keys} keys at revision {revision}, without their history");
    println!("Restore the file with --bump-revision and --mark-compacted (docs/backups.md).");
}
