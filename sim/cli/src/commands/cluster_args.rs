//! The arguments that `serve` and `exec` share.

use crate::served::{self, ClusterSettings};
use anyhow::{Context, Result, ensure};
use clap::Args;
use detcd_env::escape::shell_word;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

const DEFAULT_MEMBERS: u8 = 3;
/// Each simulated disk and each tape holds a copy of the backup.
const BACKUP_MIB_MAX: u64 = 256;

#[derive(Args)]
pub(super) struct ClusterArgs {
    /// Cluster size, from 1 to 9 (default: 3)
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=9))]
    members: Option<u8>,
    /// Sets of endpoints, so that faults can hit one instance of a service (i0, i1, ...)
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=16))]
    pub(super) instances: u8,
    /// Start with the data of this snapshot; responses are then not checked against the model
    #[arg(long, value_name = "FILE")]
    backup: Option<PathBuf>,
    /// Stop recording when the tape reaches this size
    #[arg(long, value_name = "MIB", default_value_t = 256)]
    tape_limit: u32,
}

impl ClusterArgs {
    pub(super) fn members(&self) -> u8 {
        self.members.unwrap_or(DEFAULT_MEMBERS)
    }

    pub(super) fn settings(&self) -> Result<ClusterSettings> {
        let mut backup = None;
        if let Some(path) = &self.backup {
            backup = Some(read_backup(path).with_context(|| path.display().to_string())?);
        }
        let tape_bytes_max = u64::from(self.tape_limit) << 20;
        Ok(ClusterSettings { instances: self.instances, backup, tape_bytes_max })
    }

    /// The arguments that affect a run, as a user would type them.
    pub(super) fn arguments(&self) -> Vec<String> {
        let mut words = Vec::from_iter(self.members.map(|count| format!("--members {count}")));
        if self.instances > 1 {
            words.push(format!("--instances {}", self.instances));
        }
        if let Some(path) = &self.backup {
            words.push(format!("--backup {}", shell_word(&path.to_string_lossy())));
        }
        words
    }
}

fn read_backup(path: &Path) -> Result<Vec<u8>> {
    let bytes_max = BACKUP_MIB_MAX << 20;
    let mut bytes = Vec::new();
    File::open(path)?.take(bytes_max + 1).read_to_end(&mut bytes)?;
    ensure!(bytes.len() as u64 <= bytes_max, "a backup may have at most {BACKUP_MIB_MAX} MiB");

    served::check_backup(&bytes)?;
    Ok(bytes)
}
