//! `archive restore`: writes a snapshot of any archived point in time.

use super::target::{self, Scratch};
use super::time_args;
use crate::command_line::output_path;
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::partial_file::PartialFile;
use clap::Args;
use detcd_archive::{FALLBACK_TTL_SECS, Generation, RecoveryPoint, RestoreTarget, Restored};
use detcd_env::escape::printable;
use detcd_env::escape::shell_word;
use std::path::{Path, PathBuf};

/// How far past the archive the revision bump for etcd goes, to cover unarchived revisions.
const BUMP_MARGIN: i64 = 1_000_000_000;

const AFTER_HELP: &str = "\
Writes a standard snapshot for use with detcd's or etcd's `snapshot restore`. It contains the keys
without their history, their leases at full TTL, and the users from the preceding base snapshot.
Leases without keys are omitted. Restoring to a timestamp never includes later writes, but may
miss writes from the preceding second.

Examples:
  detcdctl archive restore /var/backups/archive snapshot.db
  detcdctl archive restore s3://bucket/prod snapshot.db --at 2026-03-01T14:30:00Z";

/// Write a snapshot of the cluster as of a point in time.
#[derive(Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct Restore {
    /// Archive location: a directory or s3://BUCKET/PREFIX.
    archive: String,
    /// Snapshot file to create, which must not already exist.
    #[arg(value_parser = output_path())]
    file: PathBuf,
    /// Point in time: a revision, a timestamp such as 2026-03-01T14:30:00Z, or "10m ago".
    #[arg(long, value_name = "MOMENT", default_value = "latest", value_parser = time_args::point)]
    at: RecoveryPoint,
    /// Generation to use if the time or revision is ambiguous (see `archive list`).
    #[arg(long)]
    generation: Option<i64>,
    /// Write the snapshot even if it disables authentication, or lacks a change to users or roles.
    #[arg(long)]
    allow_stale_auth: bool,
    #[command(flatten)]
    scratch: Scratch,
}

pub(super) async fn run(args: Restore) -> Result<()> {
    check_absent(&args.file)?;

    let scratch = args.scratch.or(args.file.parent().unwrap_or(Path::new(".")));
    let archive = target::open(&args.archive, &scratch)?;
    let target = archive.locate(args.at, args.generation).await?;
    let generations = archive.catalog().await?.generations;
    let highest = generations.iter().map(Generation::last_revision).fold(target.revision, i64::max);

    let mut part = PartialFile::create(&args.file)?;
    let restored = archive.restore(&target, &mut |bytes| part.append(bytes)).await?;
    if !args.allow_stale_auth {
        check_auth(&restored)?;
    }

    // The restore may have taken minutes.
    check_absent(&args.file)?;
    part.publish()?;

    print_summary(&args.file, &target, &restored);
    println!(
        "Restore it on each member with:\n  detcdctl snapshot restore {} ...\nWith etcd's tools, \
         add --bump-revision {} --mark-compacted.",
        shell_word(&args.file.to_string_lossy()),
        highest - target.revision + BUMP_MARGIN
    );
    println!("Then start the archiver with --allow-new-cluster.");
    Ok(())
}

/// Rejects a snapshot that may grant access that the cluster had revoked.
fn check_auth(restored: &Restored) -> Result<()> {
    let time = restored.base.id.time;
    let text = if restored.disables_auth {
        format!(
            "the cluster had authentication enabled, but the base snapshot of {time} does not, so \
             any client could read the restored data. Choose a point after a later base (see \
             `archive list`), or pass --allow-stale-auth and run `auth enable` before clients \
             can connect"
        )
    } else if restored.has_stale_users {
        format!(
            "users, roles or authentication changed after the base snapshot of {time}, so the \
             restore could bring back old passwords and permissions. Choose a point after a later \
             base (see `archive list`), or pass --allow-stale-auth and reapply the change before \
             clients can connect"
        )
    } else {
        return Ok(());
    };
    Err(Failure::of(text).explained())
}

fn check_absent(file: &Path) -> Result<()> {
    if file.symlink_metadata().is_ok() {
        let text = format!("{} already exists: choose another name", file.display());
        return Err(Failure::of(printable(&text)).explained());
    }
    Ok(())
}

fn print_summary(file: &Path, target: &RestoreTarget, restored: &Restored) {
    let RestoreTarget { generation, revision, .. } = target;
    println!(
        "{}: revision {revision} of generation {}, with {} keys and {} leases",
        printable(&file.to_string_lossy()),
        generation.id.number,
        restored.key_count,
        restored.lease_count
    );
    if *revision == generation.last_revision()
        && let Some(last) = generation.segments.last()
    {
        println!("The generation ends here. Its last recorded time is {}.", last.latest);
    }
    println!("Users and roles are as of {}.", restored.base.id.time);
    println!("Leases without keys are omitted.");

    if restored.disables_auth {
        eprintln!(
            "Warning: the snapshot has authentication disabled: enable it after the restore."
        );
    }
    if restored.has_stale_users {
        eprintln!(
            "Warning: users, roles or authentication changed after {}. The snapshot does not \
             include that change: reapply it before clients connect.",
            restored.base.id.time
        );
    }

    if !restored.leases_without_ttl.is_empty() {
        eprintln!(
            "Warning: no TTL was recorded for {} leases. Using {FALLBACK_TTL_SECS} seconds.",
            restored.leases_without_ttl.len()
        );
    }
}
