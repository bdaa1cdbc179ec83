//! `backup`: writes backups to a directory, verifies each one, and optionally prunes old ones.

use crate::backups::{PREFIX, Revisions, SUFFIX, list, revision_of};
use crate::detcdctl::archive::target;
use crate::detcdctl::args::exactly;
use crate::detcdctl::commands::snapshot;
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::hint;
use crate::detcdctl::options::Options;
use crate::detcdctl::partial_file::{PartialFile, Reservation};
use crate::help::positionals;
use crate::local_error::prefixed;
use clap::Args;
use detcd_client::Client;
use detcd_config::duration;
use detcd_env::RealDisk;
use detcd_env::escape::printable;
use detcd_proto::etcdserverpb::{HashKvRequest, RangeRequest};
use detcd_state::mvcc::HashResult;
use detcd_storage::BackupFile;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// How long the member may take to hash its data, unless `--command-timeout` is longer.
const HASH_TIMEOUT: Duration = Duration::from_mins(2);
/// Together, these allow a minute to find an unused file name.
const NAME_ATTEMPTS_MAX: u32 = 300;
const NAME_RETRY_PAUSE: Duration = Duration::from_millis(200);
const NOT_COMPARED: &str = "Note: the cluster was compacted during the backup, so the hashes can't \
    be compared. The backup's own checksum and all its records are intact.";

const AFTER_HELP: &str = "\
Verifies that each backup is restorable and that its hash matches the member's. Prints a note if a
concurrent compaction prevents the comparison. If the member has no quorum, the backup may be
stale: it is saved, but the exit status is 1. With --keep, only a backup that passed both checks
replaces others that did.

Each backup is an ordinary snapshot file, like those that `detcdctl snapshot save` writes.
Restore it with `detcdutl snapshot restore`.

For continuous backup and point-in-time recovery, see `detcdctl archive run`.

Examples:
  detcdctl backup /var/backups/detcd
  detcdctl backup /var/backups/detcd --keep 28 --every 6h";

/// Save a snapshot to a backup directory and verify it.
#[derive(Args)]
#[command(help_template = positionals(&[("<DIR>", "Directory to store backups in")]))]
#[command(after_help = AFTER_HELP)]
pub(crate) struct Backup {
    #[arg(hide = true)]
    words: Vec<String>,
    /// Delete all but this many of the newest backups, or none with 0.
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    keep: i64,
    /// Keep running and take a backup at this interval, such as 6h or 30m.
    #[arg(long, value_name = "DURATION", default_value = "")]
    every: String,
}

/// Runs `backup`, once or periodically. `root` is the program's clap command, which the hint after
/// a failed backup may refer to.
pub(crate) async fn backup(args: Backup, options: &Options, root: &clap::Command) -> Result<()> {
    let [dir] = exactly(args.words, "backup requires exactly one directory")?;
    if target::is_url(&dir) || dir == "-" {
        return Err(Failure::usage("the target must be a directory; for S3, use `archive run`"));
    }

    let dir = PathBuf::from(dir);
    let keep = usize::try_from(args.keep).unwrap_or(0);
    let every = match args.every.as_str() {
        "" => None,
        text => {
            let every = duration::parse(text).filter(|every| !every.is_zero());
            Some(every.ok_or_else(|| Failure::usage(format!("{text:?} is not a duration")))?)
        }
    };
    fs::create_dir_all(&dir).map_err(|error| prefixed(dir.display(), error))?;

    loop {
        let done = take_backup(&dir, options).await;
        if let Ok((path, _)) = &done {
            delete_old(&dir, keep, path).await?;
            // The container image has no `ls`, so this is the only way to see the backups there.
            for path in list(&dir)? {
                eprintln!("kept {}", path.display());
            }
        }
        let done = done.and_then(|(path, checked)| checked.require_current(&path));

        // With `--every`, a failed backup is reported, and the next one is tried as planned.
        let Some(every) = every else { return done };
        if let Err(failure) = done {
            hint::report(&failure, Some(&options.client), root).await;
        }
        tokio::time::sleep(every).await;
    }
}

/// Downloads a backup to a new file in `dir`, and checks it.
async fn take_backup(dir: &Path, options: &Options) -> Result<(PathBuf, Checked)> {
    let path = dir.join(file_name(SystemTime::now()));
    let mut client = options.connect().await?;

    // A member serves snapshots even after days of being partitioned. A linearizable read ensures
    // that it has all acknowledged writes. That read may fail over, possibly to a less healthy
    // member.
    let mut current = client.clone();
    let probe = RangeRequest { key: "\0".into(), count_only: true, ..RangeRequest::default() };
    let confirmation = current.call(probe).await;
    if confirmation.is_ok() {
        client = current;
    }

    let mut part = PartialFile::create(&path)?;
    snapshot::Download::start(&client).await?.write(&mut part).await?;
    let mut checked = check(&mut client, part.path()).await?;

    // Behind a load balancer, another member may have sent the snapshot.
    let stale_reason =
        match confirmation.map(|response| response.header.unwrap_or_default().revision) {
            Ok(revision) if revision <= checked.revision => None,
            Ok(revision) => Some(format!("the cluster had already reached revision {revision}")),
            Err(error) => Some(format!("its revision was not confirmed by a quorum ({error})")),
        };
    if let Some(reason) = stale_reason {
        eprintln!("Warning: this backup may be stale, because {reason}.");
        checked.verification = Verification::MayBeStale;
    }

    let (path, _reservation) = reserve_name(&mut part, path).await?;

    // Write the marker first, so that a crash can't make an unverified backup look verified.
    if checked.verification != Verification::Compared {
        fs::write(marker_path(&path), "")?;
    }
    part.publish()?;

    println!("{}: {checked}", path.display());
    Ok((path, checked))
}

/// Reserves `path` for `part` or, if another backup has that name, the name of a later second.
async fn reserve_name(part: &mut PartialFile, mut path: PathBuf) -> Result<(PathBuf, Reservation)> {
    for _ in 0..NAME_ATTEMPTS_MAX {
        if let Some(reservation) = part.reserve(&path)? {
            return Ok((path, reservation));
        }
        tokio::time::sleep(NAME_RETRY_PAUSE).await;
        path.set_file_name(file_name(SystemTime::now()));
    }
    Err(Failure::of(format!("{} already exists: check the clock", path.display())))
}

/// The path of the empty marker file for a backup that was not compared with the cluster. It is
/// hidden, so that a script that picks the directory's last file gets a backup.
fn marker_path(backup: &Path) -> PathBuf {
    let name = backup.file_name().unwrap_or_default().display();
    backup.with_file_name(format!(".{name}.not-compared"))
}

/// The verification status of an intact backup.
#[derive(Clone, Copy, PartialEq)]
enum Verification {
    /// The backup's hash matches the member's.
    Compared,
    /// A compaction prevented the hash comparison.
    NotCompared,
    /// The member may have lacked acknowledged writes.
    MayBeStale,
}

/// A backup that can be restored.
pub(crate) struct Checked {
    pub(crate) revision: i64,
    verification: Verification,
}

impl Checked {
    /// Fails if the backup at `path` may be stale, so that a timer or cron job reports it.
    fn require_current(&self, path: &Path) -> Result<()> {
        if self.verification == Verification::MayBeStale {
            let text = format!(
                "{} was saved, but may lack acknowledged writes: take another backup from a member \
                 that has a quorum",
                path.display()
            );
            return Err(Failure::of(printable(&text)).explained());
        }
        Ok(())
    }
}

impl fmt::Display for Checked {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        let result = match self.verification {
            Verification::Compared => "checked",
            Verification::NotCompared => "intact, but not compared",
            Verification::MayBeStale => "intact, but may be stale",
        };
        write!(formatter, "{result}, at revision {}", self.revision)
    }
}

/// Reads a backup as a restore would, and compares its hash with the member's.
pub(crate) async fn check(client: &mut Client, path: &Path) -> Result<Checked> {
    // Verify the file's checksum (`skip_hash` is false), and hash the latest revision (0).
    let backup = BackupFile::open(&RealDisk::blocking(), path, false).await;
    let hashed = async { backup?.hash_kv(0).await }.await;
    let HashResult { hash, compact_revision: compacted, hash_revision: revision } =
        hashed.map_err(|error| prefixed("the backup cannot be restored", error))?;

    // The member hashes every record, which in a large store outlasts the default command timeout.
    let response = client.call_within(HASH_TIMEOUT, HashKvRequest { revision }).await;

    // If the member has compacted since the backup, the hashes cover different histories.
    let has_compacted = match &response {
        Ok(member) => member.compact_revision != compacted,
        Err(error) => error.is(detcd_proto::Error::Compacted),
    };
    if has_compacted {
        eprintln!("{NOT_COMPARED}");
        return Ok(Checked { revision, verification: Verification::NotCompared });
    }

    let member = response?;
    if member.hash != hash {
        let text =
            format!("hash mismatch: the backup has {hash}, but the member has {}", member.hash);
        return Err(Failure::of(text));
    }
    Ok(Checked { revision, verification: Verification::Compared })
}

/// Returns a name such as `detcd-20261231-235959.db`. Uses UTC, so that names sort by age.
fn file_name(time: SystemTime) -> String {
    let time = time::UtcDateTime::from(time);
    let (year, month, day) = time.to_calendar_date();
    let month = u8::from(month);
    let (hour, minute, second) = time.as_hms();
    format!("{PREFIX}{year}{month:02}{day:02}-{hour:02}{minute:02}{second:02}{SUFFIX}")
}

/// Deletes all but the newest `keep` backups, except for:
///
/// - a backup at a revision that the newest lacks, which may be the last copy of data that the
///   cluster has since lost;
/// - an unreadable backup, for which the same may be true;
/// - every backup that was compared with the cluster, if the newest was not. Otherwise, a job that
///   is retried during an outage would replace good backups with stale ones.
async fn delete_old(dir: &Path, keep: usize, newest: &Path) -> Result<()> {
    // Names that sort after the newest backup came from a clock that was ahead, so treat them as
    // old.
    let mut paths = list(dir)?;
    paths.sort_by_key(|path| path.as_path() <= newest);
    if marker_path(newest).exists() {
        paths.retain(|path| marker_path(path).exists());
    }

    let old = if keep == 0 { 0 } else { paths.len().saturating_sub(keep) };
    if old == 0 {
        return Ok(());
    }

    let revisions =
        Revisions::of(newest).await.map_err(|error| prefixed(newest.display(), error))?;
    for path in &paths[..old] {
        match revision_of(path).await {
            Ok(old_revision) if revisions.lack(old_revision) => {}
            Ok(_) => {
                fs::remove_file(path).map_err(|error| prefixed(path.display(), error))?;
                eprintln!("deleted {}", path.display());
                // Ignore the error, because only unverified backups have a marker file.
                fs::remove_file(marker_path(path)).ok();
            }
            Err(error) => eprintln!(
                "Warning: keeping an old backup because its revision is unknown: {error}. Delete \
                 it if you do not need it."
            ),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_storage::bbolt::Writer;
    use std::time::{Duration, UNIX_EPOCH};

    #[test]
    fn file_name_encodes_utc_time() {
        let time = UNIX_EPOCH + Duration::from_secs(1_798_761_599);
        assert_eq!(file_name(time), "detcd-20261231-235959.db");
    }

    fn empty_backup() -> bytes::Bytes {
        let mut planner = Writer::planning();
        planner.begin("key");
        planner.end();

        let mut writer = Writer::writing(planner.finish());
        writer.begin("key");
        writer.end();
        writer.finish();
        writer.take(1)
    }

    #[tokio::test]
    async fn only_old_readable_backups_are_deleted() {
        let dir = std::env::temp_dir().join(format!("detcd-old-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let files =
            ["detcd-20260101-000000.db", "detcd-20260102-000000.db", "detcd-mine.db", "a.db"];
        for name in files {
            fs::write(dir.join(name), empty_backup()).unwrap();
        }
        let unreadable = dir.join("detcd-20250101-000000.db");
        fs::write(&unreadable, "").unwrap();

        delete_old(&dir, 1, &dir.join(files[1])).await.unwrap();
        assert!(unreadable.exists());
        let left = files.map(|name| dir.join(name).exists());
        fs::remove_dir_all(&dir).unwrap();
        assert_eq!(left, [false, true, true, true]);
    }

    #[tokio::test]
    async fn future_dated_backup_does_not_displace_new_backup() {
        let dir = std::env::temp_dir().join(format!("detcd-future-{}", std::process::id()));
        let new = dir.join("detcd-20260101-000000.db");
        fs::create_dir_all(&dir).unwrap();
        for path in [&new, &dir.join("detcd-20300101-000000.db")] {
            fs::write(path, empty_backup()).unwrap();
        }

        delete_old(&dir, 1, &new).await.unwrap();

        let left = list(&dir).unwrap();
        fs::remove_dir_all(&dir).unwrap();
        assert_eq!(left, [new]);
    }
}
