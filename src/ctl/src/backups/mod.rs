//! The etcdutl commands shared by `detcdctl` and `detcdutl`: `snapshot status`, `snapshot restore`,
//! `hashkv` and `defrag`.

mod restore_lock;
pub(crate) mod table;
pub(crate) mod target;

use crate::help::examples;
use crate::local_error::{LocalError, prefixed};
use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use detcd_config::settings::parse_cluster;
use detcd_config::url::Url;
use detcd_env::escape::shell_word;
use detcd_env::{Disk, RealDisk, Resolver};
use detcd_net::check_advertised;
use detcd_proto::etcdserverpb::AlarmType;
use detcd_state::mvcc::{HashResult, JumpFinder, Jumps, revision_at};
use detcd_storage::{
    BackupDefect, BackupError, BackupFile, BackupStatus, RestoreOptions, Wal, initial_cluster,
    is_restore_unfinished, restore,
};
use futures::TryStreamExt;
use restore_lock::RestoreLock;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;
use table::{size, table};

/// `detcdctl backup` names its files like `detcd-20261231-235959.db`.
pub(crate) const PREFIX: &str = "detcd-";
pub(crate) const SUFFIX: &str = ".db";

#[derive(Args)]
#[group(skip)]
pub(crate) struct FileOptions {
    /// Output format.
    #[arg(short, long, value_name = "FORMAT", global = true, default_value = "simple")]
    #[arg(value_parser = ["simple", "fields", "json", "table"])]
    pub(crate) write_out: String,
    /// Ignored: no command waits for a lock.
    #[arg(long, global = true, hide = true)]
    timeout: Option<String>,
}

#[derive(Subcommand)]
pub(crate) enum Snapshot {
    /// Print a snapshot's hash, revision, key count and size.
    Status {
        /// Snapshot file.
        file: PathBuf,
    },
    Restore(Box<Restore>),
}

/// Print the hash of a snapshot's keys, like `etcdctl endpoint hashkv`.
#[derive(Args)]
#[group(skip)]
pub(crate) struct Hashkv {
    /// Snapshot file.
    file: PathBuf,
    /// Revision to hash, or 0 for the latest.
    #[arg(long, value_name = "REVISION", default_value_t = 0)]
    rev: i64,
}

/// Do nothing (detcd does not need defragmentation).
#[derive(Args)]
#[group(skip)]
pub(crate) struct Defrag {
    /// Path to the member's data directory.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
}

/// Restore a member's data directory from a detcd or etcd (3.4 or later) snapshot.
#[derive(Args)]
#[command(after_help = examples(&[
    "detcdutl snapshot restore backup.db --data-dir /var/lib/detcd/default.etcd",
]))]
#[group(skip)]
pub(crate) struct Restore {
    /// Snapshot file, or a `detcdctl backup` directory to restore its latest backup.
    file: PathBuf,
    /// Name of this member.
    #[arg(long, default_value = "default")]
    name: String,
    /// Comma-separated list of all members of the new cluster.
    #[arg(long, value_name = "NAME=URL,...", default_value = "default=http://localhost:2380")]
    initial_cluster: String,
    /// Token used to derive the new cluster's IDs. Use a new one each time you restore the same
    /// snapshot.
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// Peer URLs that this member advertises to the cluster.
    #[arg(long, value_name = "URLS", default_value = "http://localhost:2380")]
    initial_advertise_peer_urls: String,
    /// Data directory to create. Defaults to NAME.etcd.
    #[arg(long, value_name = "DIR", default_value = "")]
    data_dir: OsString,
    /// Dedicated WAL directory. Defaults to DATA_DIR/member/wal.
    #[arg(long, value_name = "DIR", default_value = "")]
    wal_dir: OsString,
    /// Accept a file that has no checksum because it was copied from a data directory.
    #[arg(long)]
    skip_hash_check: bool,
    /// Increase the revision by this amount, or keep it with 0. By default, the restored cluster
    /// jumps to a revision that no client has seen.
    #[arg(long, value_name = "COUNT")]
    bump_revision: Option<u64>,
    /// Start the restored cluster at this revision. If the snapshot's revision is already at least
    /// this high, increase it by --bump-revision instead. Requires --bump-revision and
    /// --mark-compacted.
    #[arg(long, value_name = "REVISION")]
    bump_revision_to: Option<i64>,
    /// Mark the bumped revision as compacted (required with a positive --bump-revision).
    #[arg(long)]
    mark_compacted: bool,
    /// Do nothing if the directory already contains a WAL, for example from an earlier restore.
    #[arg(long, conflicts_with = "wal_dir")]
    keep_existing: bool,
    #[arg(long, hide = true)]
    initial_memory_map_size: Option<String>,
}

pub(crate) async fn snapshot(args: Snapshot, format: &str) -> Result<()> {
    match args {
        Snapshot::Status { file } => print_status(&file, format).await,
        Snapshot::Restore(args) => restore_member(*args).await,
    }
}

/// Runs the offline `defrag`. detcd's files need no defragmentation, so this only validates the
/// directory, failing as etcdutl does if it is not a data directory.
pub(crate) fn defrag(args: &Defrag) -> Result<()> {
    if !args.data_dir.join("member").is_dir() {
        bail!(LocalError::NotDataDir(args.data_dir.clone()));
    }
    Ok(())
}

/// Opens a backup and verifies its checksum, unless it has none because it was copied from etcd's
/// data directory.
async fn open_verified(file: &Path) -> Result<BackupFile, BackupError> {
    let disk = RealDisk::blocking();
    match BackupFile::open(&disk, file, /* skip_hash */ false).await {
        Err(BackupError::Invalid { defect, .. }) if matches!(*defect, BackupDefect::NoChecksum) => {
            BackupFile::open(&disk, file, /* skip_hash */ true).await
        }
        result => result,
    }
}

/// Runs `snapshot status`.
async fn print_status(file: &Path, format: &str) -> Result<()> {
    let backup = open_verified(file).await?;
    let BackupStatus { hash, revision, total_key, total_size } = backup.status().await?;
    let row = [format!("{hash:x}"), revision.to_string(), total_key.to_string(), size(total_size)];

    match format {
        "json" => println!(
            "{{\"hash\":{hash},\"revision\":{revision},\"totalKey\":{total_key},\
             \"totalSize\":{total_size}}}"
        ),
        "fields" => println!(
            "\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {total_key}\n\
             \"Size\" : {total_size}"
        ),
        "table" => {
            print!("{}", table(&["hash", "revision", "total keys", "total size"], &[row.to_vec()]))
        }
        _ => println!("{}", row.join(", ")),
    }
    Ok(())
}

/// Runs `hashkv` on a backup.
pub(crate) async fn print_hash(args: &Hashkv, format: &str) -> Result<()> {
    let backup = open_verified(&args.file).await?;
    let HashResult { hash, compact_revision: compacted, hash_revision: revision } =
        backup.hash_kv(args.rev).await?;

    match format {
        "json" => println!(
            "{{\"hash\":{hash},\"hashRevision\":{revision},\"compactRevision\":{compacted}}}"
        ),
        "fields" => println!(
            "\"Hash\" : {hash}\n\"Hash revision\" : {revision}\n\"Compact revision\" : {compacted}"
        ),
        "table" => {
            let row = vec![hash.to_string(), revision.to_string(), compacted.to_string()];
            print!("{}", table(&["hash", "hash revision", "compact revision"], &[row]));
        }
        _ => println!("{hash}, {revision}, {compacted}"),
    }
    Ok(())
}

/// Validates the revision bump flags before anything is written.
fn check_bump_flags(args: &Restore) -> Result<()> {
    /// Half of the revision space, so that the restored cluster never runs out of revisions.
    const BUMP_MAX: i64 = 1 << 62;

    let bump = args.bump_revision.unwrap_or(0);
    let has_bump = bump > 0;
    if let Some(target) = args.bump_revision_to {
        if !(1..=BUMP_MAX).contains(&target) {
            bail!("--bump-revision-to must be between 1 and {BUMP_MAX}");
        }
        if !has_bump || !args.mark_compacted {
            bail!(
                "--bump-revision-to requires --mark-compacted and --bump-revision, which applies \
                 if the backup has already reached that revision"
            );
        }
    }

    if has_bump != args.mark_compacted {
        bail!("--mark-compacted required if --bump-revision is set, and disallowed otherwise");
    }
    if bump > BUMP_MAX.unsigned_abs() {
        bail!("--bump-revision must be at most {BUMP_MAX}");
    }
    Ok(())
}

/// Runs `snapshot restore`: creates the data directory of one member of a new cluster.
async fn restore_member(args: Restore) -> Result<()> {
    check_bump_flags(&args)?;

    let name = args.name;
    let data_dir =
        optional_path(args.data_dir).unwrap_or_else(|| PathBuf::from(format!("{name}.etcd")));
    if args.keep_existing && has_log(&data_dir).await {
        println!("{} already contains data; skipping the restore", data_dir.display());
        return Ok(());
    }

    let wal_dir = optional_path(args.wal_dir).map(std::path::absolute).transpose();
    let wal_dir = wal_dir.map_err(|error| prefixed("--wal-dir", error))?;
    let mut options = RestoreOptions {
        name,
        initial_cluster: parse_cluster(&args.initial_cluster)?,
        initial_cluster_token: args.initial_cluster_token,
        initial_advertise_peer_urls: parse_peer_urls(&args.initial_advertise_peer_urls)?,
        data_dir,
        wal_dir,
        skip_hash_check: args.skip_hash_check,
        bump_revision: args.bump_revision,
    };

    // The two flags may spell this member's URLs differently, such as by host name and by IP
    // address. If they resolve to the same addresses, use the `--initial-cluster` spelling.
    if let Some((name, own)) =
        options.initial_cluster.iter().find(|(name, _)| *name == options.name)
    {
        let advertised = &options.initial_advertise_peer_urls;
        check_advertised(name, own, advertised, &Resolver::default()).await?;
        options.initial_advertise_peer_urls.clone_from(own);
    }

    let disk: Arc<dyn Disk> = Arc::new(RealDisk::blocking());
    // Report a failed claim later, because errors about the backup carry more specific advice.
    let restore_lock = RestoreLock::new(&*disk, &options).await;

    let file = if args.file.is_dir() { newest(&args.file).await? } else { args.file };
    if let Some(target) = args.bump_revision_to {
        let revision = revision_of(&file).await?;
        if revision < target {
            options.bump_revision = Some(target.abs_diff(revision));
        }
    }
    let backup = BackupFile::open(&*disk, &file, options.skip_hash_check).await?;

    restore_lock?.keep();
    let restored = restore(disk, &backup, &options).await?;
    println!(
        "restored {} records up to revision {} (compacted: {}) as member {:x} of cluster {:x} \
         in {}",
        restored.records,
        restored.revision,
        restored.compact_revision,
        restored.member_id,
        restored.cluster_id,
        options.data_dir.display()
    );
    for alarm in &restored.alarms {
        let outcome = match alarm {
            AlarmType::Nospace => "It clears when the restored members have enough space",
            AlarmType::None | AlarmType::Corrupt => {
                "Once the restored members are running, clear it with `detcdctl alarm disarm`"
            }
        };
        eprintln!(
            "Warning: the {} alarm is active in this backup. {outcome}.",
            alarm.as_str_name()
        );
    }
    explain_revision(restored.revision, &options);
    advise(&backup, &options).await;
    Ok(())
}

/// Says what becomes of the restored `revision`, which a jump takes from the clock.
fn explain_revision(revision: i64, options: &RestoreOptions) {
    let wall = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    if revision > revision_at(wall) {
        eprintln!(
            "Warning: revision {revision} is ahead of the clock, so a jump cannot find an unused \
             revision. If clients have seen a later one, or you restore again before the clock \
             catches up, pass a --bump-revision-to above every revision that they have seen."
        );
    } else if options.bump_revision.is_none() {
        eprintln!("When it starts, the cluster jumps to a revision that no client has seen.");
    }
}

/// Converts a flag value to a path, treating an empty value as unset.
fn optional_path(value: OsString) -> Option<PathBuf> {
    if value.is_empty() { None } else { Some(PathBuf::from(value)) }
}

fn parse_peer_urls(list: &str) -> Result<Vec<String>> {
    let mut urls = Vec::new();
    for text in list.split(',') {
        let url =
            Url::parse(text).map_err(|error| prefixed("--initial-advertise-peer-urls", error))?;
        urls.push(url.text);
    }
    Ok(urls)
}

/// Whether a data directory has a WAL in the default location. A restore writes the WAL last.
pub(crate) async fn has_log(data_dir: &Path) -> bool {
    let disk = RealDisk::blocking();
    Wal::exists(&disk, &data_dir.join("member/wal")).await.unwrap_or(false)
        && !is_restore_unfinished(&disk, data_dir).await
}

/// The files that `detcdctl backup` has written into a directory, oldest first.
pub(crate) fn list(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut names: Vec<String> = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        names.extend(entry?.file_name().into_string());
    }
    names.retain(|name| is_backup_name(name));
    names.sort();
    Ok(names.iter().map(|name| dir.join(name)).collect())
}

/// Whether a name has the form `detcd-YYYYMMDD-HHMMSS.db`, which `detcdctl backup` uses.
pub(crate) fn is_backup_name(name: &str) -> bool {
    let middle = name.strip_prefix(PREFIX).and_then(|rest| rest.strip_suffix(SUFFIX));
    let Some((date, time)) = middle.and_then(|middle| middle.split_once('-')) else { return false };

    let has_only_digits = date.bytes().chain(time.bytes()).all(|byte| byte.is_ascii_digit());
    date.len() == 8 && time.len() == 6 && has_only_digits
}

/// Which revisions a backup's history includes.
pub(crate) struct Revisions {
    pub(crate) last: i64,
    jumps: Jumps,
}

impl Revisions {
    /// Reads the revisions of a backup. Does not verify the file's checksum.
    pub(crate) async fn of(file: &Path) -> Result<Revisions, BackupError> {
        let backup = BackupFile::open(&RealDisk::blocking(), file, true).await?;
        let mut finder = JumpFinder::new(backup.decode().await?.compact_revision);
        let mut records = backup.records();
        while let Some(record) = records.try_next().await? {
            finder.push(record.revision.main);
        }

        let (last, jumps) = finder.finish(backup.marker());
        Ok(Revisions { last, jumps })
    }

    /// Whether another backup at `revision` has writes that this one lacks, because it is later or
    /// a restore has jumped over it.
    pub(crate) fn lack(&self, revision: i64) -> bool {
        revision > self.last || self.jumps.skips(revision)
    }
}

/// The revision of a backup. Does not verify the file's checksum.
pub(crate) async fn revision_of(file: &Path) -> Result<i64, BackupError> {
    Ok(Revisions::of(file).await?.last)
}

/// The newest backup in a directory.
///
/// If the members restarted empty after losing their data, the newest backups are empty too. This
/// therefore fails if an older backup has a higher revision, leaving the choice to the operator.
async fn newest(dir: &Path) -> Result<PathBuf> {
    let mut older = list(dir).map_err(|error| prefixed(dir.display(), error))?;
    let Some(file) = older.pop() else { bail!("directory {} contains no backups", dir.display()) };

    let revision = revision_of(&file).await?;
    for other in older.iter().rev() {
        // Ignore unreadable backups, which could not be restored anyway.
        if let Ok(other_revision) = revision_of(other).await
            && other_revision > revision
        {
            bail!(
                "the newest backup, {}, is at revision {revision}, but the older {} is at revision \
                 {other_revision}. The cluster may have lost its data in between. Specify the file \
                 to restore",
                file.display(),
                other.display()
            );
        }
    }

    println!("restoring {}", file.display());
    Ok(file)
}

/// Prints advice on ensuring that the restored members form a single new cluster.
async fn advise(backup: &BackupFile, options: &RestoreOptions) {
    if options.initial_cluster.len() > 1 {
        eprintln!(
            "Restore the same file on all members before starting any of them. Each restore must \
             print the same cluster ID."
        );
    }

    // The old member list is only needed for this warning, so an unreadable one is ignored.
    let old = backup.voters().await.unwrap_or_default();
    let mut old_urls = old.iter().flat_map(|member| &member.peer_urls);
    let was_member = old_urls.any(|url| options.initial_advertise_peer_urls.contains(url));
    if was_member && old.len() > options.initial_cluster.len() {
        eprintln!(
            "Warning: --initial-cluster lists {} of the {} members in the backup. The others will \
             not be part of this cluster. To include them all, use --initial-cluster {}",
            options.initial_cluster.len(),
            old.len(),
            shell_word(&initial_cluster(&old))
        );
    }
    eprintln!(
        "If a cluster has already run from this backup, restore it with a new \
         --initial-cluster-token. Otherwise, clients cannot tell the two clusters apart."
    );
}
