//! `detcdutl set-aside`: creates, lists and removes set-aside copies of a member's data.

use crate::backups::table::size;
use crate::detcdutl::move_aside::{MoveAside, move_aside};
use detcd_env::RealDisk;
use detcd_storage::{SavedCopy, StorageError};
use std::fs;
use std::path::PathBuf;

#[derive(clap::Subcommand)]
pub(crate) enum SetAside {
    Move(MoveAside),
    /// List the copies, with the size of each and the reason it was made.
    List(Directories),
    /// Permanently delete all copies. The member may be running.
    Remove(Directories),
}

// Don't follow `wal.location`, which in a copied data directory points to the original's WAL.
#[derive(clap::Args)]
pub(crate) struct Directories {
    /// Path to the member's data directory.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// The member's dedicated WAL directory, if any.
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
}

pub(crate) async fn run(command: &SetAside) -> Result<(), StorageError> {
    let directories = match command {
        SetAside::Move(args) => return move_aside(args).await,
        SetAside::List(directories) | SetAside::Remove(directories) => directories,
    };

    let copies = directories.copies().await?;
    if copies.is_empty() {
        println!("Nothing is set aside in {}.", directories.data_dir.display());
    }

    for copy in copies {
        let reason = copy.reason(&RealDisk::blocking()).await.unwrap_or("moved aside".to_string());
        let SavedCopy { path, bytes } = copy;
        if matches!(command, SetAside::Remove(_)) {
            fs::remove_dir_all(&path)
                .map_err(|error| StorageError::io(&path, "removing", error))?;
            println!("Removed {} ({}).", path.display(), size(bytes));
        } else {
            println!("{}  {}  {reason}", path.display(), size(bytes));
        }
    }

    if directories.wal_dir.is_none() {
        println!(
            "If this member has a --wal-dir, pass that flag too: the directory may hold more \
             copies."
        );
    }
    Ok(())
}

impl Directories {
    async fn copies(&self) -> Result<Vec<SavedCopy>, StorageError> {
        // A mistyped path must not look like a member without copies.
        for dir in self.wal_dir.iter().chain([&self.data_dir]) {
            fs::read_dir(dir).map_err(|error| StorageError::io(dir, "listing", error))?;
        }

        let wal_dir = self.wal_dir.clone().unwrap_or_else(|| self.data_dir.join("member/wal"));
        SavedCopy::all(&RealDisk::blocking(), &self.data_dir, &wal_dir).await
    }
}
