//! `detcdutl set-aside`: lists and removes the data that repairs and operators have set aside.

use crate::backups::table::size;
use detcd_env::RealDisk;
use detcd_storage::{SavedCopy, StorageError, wal_location};
use std::fs;
use std::path::{Path, PathBuf};

#[derive(clap::Subcommand)]
pub(crate) enum SetAside {
    /// Shows each copy, its size, and why it was made.
    List {
        /// The member's data directory.
        #[arg(long)]
        data_dir: PathBuf,
    },
    /// Deletes all copies for good. The member may be running.
    Remove {
        /// The member's data directory.
        #[arg(long)]
        data_dir: PathBuf,
    },
}

pub(crate) fn run(command: &SetAside) -> Result<(), StorageError> {
    let (SetAside::List { data_dir } | SetAside::Remove { data_dir }) = command;
    let copies = copies(data_dir)?;
    if copies.is_empty() {
        println!("Nothing is set aside in {}.", data_dir.display());
    }

    for copy in copies {
        let reason = copy.reason(&RealDisk::default()).unwrap_or("moved aside".to_string());
        let SavedCopy { path, bytes } = copy;
        match command {
            SetAside::List { .. } => println!("{}  {}  {reason}", path.display(), size(bytes)),
            SetAside::Remove { .. } => {
                fs::remove_dir_all(&path)
                    .map_err(|error| StorageError::io(&path, "removing", error))?;
                println!("Removed {} ({}).", path.display(), size(bytes));
            }
        }
    }
    Ok(())
}

fn copies(data_dir: &Path) -> Result<Vec<SavedCopy>, StorageError> {
    // A mistyped path must not look like a member without copies.
    fs::read_dir(data_dir).map_err(|error| StorageError::io(data_dir, "listing", error))?;

    let disk = RealDisk::default();
    let wal_dir = wal_location::find(&disk, &data_dir.join("member"))?;
    let copies = SavedCopy::all(&disk, data_dir, &wal_dir)?;
    if wal_dir.exists() {
        return Ok(copies);
    }

    // After `move-aside`, only the copies know of a `--wal-dir`. Their logs are two levels below.
    for copy in &copies {
        let log = wal_location::find(&disk, &copy.path.join("member"))?;
        if !log.starts_with(&copy.path)
            && let Some(wal_dir) = log.ancestors().nth(2)
        {
            return SavedCopy::all(&disk, data_dir, wal_dir);
        }
    }
    Ok(copies)
}
