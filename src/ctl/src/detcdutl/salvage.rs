//! `detcdutl salvage`: what is left in a damaged data directory that no other member can repair.

use detcd_env::{Disk, RealDisk};
use detcd_raft::Loss;
use detcd_storage::{DataDir, FIRST_SEGMENT_BYTES, StorageError, VoteFiles, WalOptions};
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
}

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
    let loss = found.loss.max(found.earlier_loss);
    report(&found, loss);
    if found.damage.is_empty() && loss == Loss::None {
        return Ok(());
    }
    if found.kept().1 == 0 {
        return Err("nothing is left to start from; use another member, or restore a backup".into());
    }
    if !args.write {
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

fn report(found: &detcd_storage::Salvage, loss: Loss) {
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
        Loss::None => println!("lost     nothing"),
        Loss::Entries { index, .. } => println!("lost     entries {next} to {index}"),
        Loss::Unknown if last >= next => println!(
            "lost     entries {next} to {last}, and any later ones: the end of the log is gone"
        ),
        Loss::Unknown => {
            println!("lost     any entries from {next} on: the end of the log or the vote is gone")
        }
    }
}
