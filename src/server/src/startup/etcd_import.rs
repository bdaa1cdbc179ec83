//! Converts a data directory restored by etcd's tools on first startup, so that `etcdctl snapshot
//! restore` keeps working.
//!
//! This works only if etcd has never run on the directory, because otherwise its WAL may hold
//! entries that are not yet in its database and would be lost. Other etcd directories are rejected
//! with an error that shows the import command.
//!
//! The new files are staged in a separate directory and moved into place with two renames. etcd's
//! files become `member.etcd`, which finally moves into `member`. With `--wal-dir`, the new WAL is
//! staged in a subdirectory of it and moved after the two renames. etcd's WAL files are kept there
//! as `*.wal.etcd`.

use super::etcd_leftovers::{self, Owner};
use super::import_advice::import_advice;
use super::server_config::ServerConfig;
use super::start_error::StartError;
use detcd_env::Disk;
use detcd_env::escape::printable;
use detcd_proto::detcd::raft::Member;
use detcd_state::membership::{Members, cluster_id};
use detcd_storage::etcd_wal::FreshLog;
use detcd_storage::{BackupFile, RestoreOptions, StorageError, etcd_wal, restore_as};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The staging subdirectory, in both the data directory and the WAL directory.
const STAGING: &str = "from-etcd";
/// etcd's database, relative to the data directory.
const DATABASE: &str = "member/snap/db";
/// The new name of the directory with etcd's files.
const OLD_MEMBER: &str = "member.etcd";

/// Converts the data directory if it is in etcd's format.
///
/// # Errors
/// Fails if the etcd directory can't be converted, or the WAL directory holds an etcd WAL.
pub(crate) async fn import_if_needed(
    disk: &Arc<dyn Disk>,
    config: &ServerConfig,
) -> Result<(), StartError> {
    let root = &config.data_dir;
    let has_database = has_etcd_database(&**disk, root).await?;
    let was_interrupted = disk.exists(&root.join(OLD_MEMBER)).await.map_err(io_error_in(root))?;

    if has_database || was_interrupted {
        let _lock = detcd_storage::lock_directory(&**disk, root).await?;
        // Accidentally starting etcd on a detcd directory leaves an empty database behind.
        let is_left_over = has_database
            && is_detcd_dir(&**disk, root).await
            && etcd_leftovers::resolve(&**disk, config, &root.join(DATABASE)).await?
                == Owner::Detcd;
        if is_left_over && !was_interrupted {
            return Ok(());
        }

        if has_database && !is_left_over {
            begin_conversion(disk, config, was_interrupted).await?;
        }
        finish_conversion(&**disk, config).await?;
    }

    if let Some(dir) = &config.wal_dir
        && !etcd_wal::segments(&**disk, dir).await.map_err(io_error_in(root))?.is_empty()
    {
        return Err(etcd_wal_error(&**disk, config, dir).await);
    }
    Ok(())
}

async fn has_etcd_database(disk: &dyn Disk, root: &Path) -> Result<bool, StorageError> {
    match disk.exists(&root.join(DATABASE)).await {
        // `member/snap` is empty in a detcd directory, so a bad inode there loses no data.
        Err(error) if detcd_storage::is_bad_inode(&error) && is_detcd_dir(disk, root).await => {
            Ok(false)
        }
        found => found.map_err(|error| StorageError::io(&root.join("member"), "inspecting", error)),
    }
}

/// Whether the data directory has detcd's subdirectory for checkpoints.
async fn is_detcd_dir(disk: &dyn Disk, root: &Path) -> bool {
    disk.exists(&root.join("member/runs")).await.unwrap_or(false)
}

/// Writes the new files into the staging directory, and renames etcd's `member` out of the way.
async fn begin_conversion(
    disk: &Arc<dyn Disk>,
    config: &ServerConfig,
    has_earlier_restore: bool,
) -> Result<(), StartError> {
    let root = &config.data_dir;
    let member = root.join("member");
    let staging = root.join(STAGING);
    let old_member = root.join(OLD_MEMBER);
    let database = root.join(DATABASE);

    let log = fresh_log(&**disk, config, &member, &database).await?;
    if has_earlier_restore {
        return Err(reject(format!(
            "{} contains files from an earlier restore by etcd's tools: move them elsewhere and \
             restart",
            old_member.display()
        )));
    }

    // An interrupted start may have left unfinished files.
    if let Some(wal_dir) = &config.wal_dir {
        remove_files(&**disk, &wal_dir.join(STAGING)).await.map_err(io_error_in(root))?;
    }
    remove_files(&**disk, &staging).await.map_err(io_error_in(root))?;

    make_staging(disk, config, &database, log, staging).await?;
    disk.rename(&member, &old_member).await.map_err(io_error_in(root))?;
    disk.sync_dir(root).await.map_err(io_error_in(root))
}

/// Moves the staged files into place. It skips the steps that are done, so it also continues a
/// conversion after a crash.
async fn finish_conversion(disk: &dyn Disk, config: &ServerConfig) -> Result<(), StartError> {
    let root = &config.data_dir;
    let member = root.join("member");
    let staging = root.join(STAGING);

    if !disk.exists(&member).await.map_err(io_error_in(root))? {
        if !disk.exists(&staging.join("member")).await.map_err(io_error_in(root))? {
            return Err(reject(format!(
                "{} has etcd's old files ({OLD_MEMBER}) but no member directory: finish the \
                 import, or move {OLD_MEMBER} away to start without data",
                root.display()
            )));
        }
        disk.rename(&staging.join("member"), &member).await.map_err(io_error_in(root))?;
        disk.sync_dir(root).await.map_err(io_error_in(root))?;
        let database = root.join(DATABASE);
        let from = database.display();
        tracing::info!(%from, "converted a data directory that etcd's tools had restored");
    }
    if let Some(dir) = &config.wal_dir {
        move_log(disk, dir).await.map_err(io_error_in(root))?;
    }

    // Scripts delete `member` before they join or restore again. etcd's old files move into it,
    // so that they are deleted too.
    let kept = member.join(OLD_MEMBER);
    if disk.exists(&staging).await.map_err(io_error_in(root))?
        && !disk.exists(&kept).await.map_err(io_error_in(root))?
    {
        if let Err(error) = disk.rename(&root.join(OLD_MEMBER), &kept).await {
            tracing::warn!(%error, to = %kept.display(), "cannot move etcd's old files");
        }
        disk.sync_dir(&member).await.map_err(io_error_in(root))?;
        disk.sync_dir(root).await.map_err(io_error_in(root))?;
    }
    Ok(())
}

/// Returns a function for `map_err`, which reports an I/O error in the directory `dir`.
fn io_error_in(dir: &Path) -> impl Fn(io::Error) -> StartError {
    move |error| reject(format!("inspecting {}: {error}", dir.display()))
}

/// Removes all files below a directory, but keeps the directories.
async fn remove_files(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let names = if disk.exists(dir).await? { disk.list(dir).await? } else { Vec::new() };
    for path in names.iter().map(|name| dir.join(name)) {
        // Listing works only for a directory.
        if disk.list(&path).await.is_ok() {
            Box::pin(remove_files(disk, &path)).await?;
        } else {
            disk.remove(&path).await?;
        }
    }
    Ok(())
}

/// Reads the WAL that etcd's tools created, either in this directory or in `--wal-dir`.
async fn fresh_log(
    disk: &dyn Disk,
    config: &ServerConfig,
    member: &Path,
    database: &Path,
) -> Result<FreshLog, StartError> {
    let dir = config.wal_dir.clone().unwrap_or_else(|| member.join("wal"));
    if etcd_wal::segments(disk, &dir).await.map_err(io_error_in(&dir))?.is_empty() {
        return Err(separate_wal_error(disk, config, database, &dir).await);
    }
    let log = etcd_wal::read_fresh(disk, &dir).await.map_err(io_error_in(&dir))?;
    match log {
        Some(log) => Ok(log),
        None => Err(used_database_error(disk, config, database).await),
    }
}

/// Replaces etcd's WAL with the new one.
async fn move_log(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let staging = dir.join(STAGING);
    if !disk.exists(&staging).await? {
        return Ok(());
    }
    for name in etcd_wal::segments(disk, dir).await? {
        disk.rename(&dir.join(&name), &dir.join(format!("{name}.etcd"))).await?;
    }
    for name in disk.list(&staging).await?.iter().filter(|name| name.ends_with(".wal")) {
        disk.rename(&staging.join(name), &dir.join(name)).await?;
    }
    disk.sync_dir(dir).await?;
    disk.sync_dir(&staging).await
}

/// Restores etcd's `database` into `data_dir`, with the members that etcd's `log` names.
async fn make_staging(
    disk: &Arc<dyn Disk>,
    config: &ServerConfig,
    database: &Path,
    log: FreshLog,
    data_dir: PathBuf,
) -> Result<(), StartError> {
    // Pass `true` to skip checksum verification, because a database in a data directory has no
    // checksum.
    let backup = BackupFile::open(&**disk, database, true).await.map_err(reject)?;
    let decoded = backup.decode().await.map_err(reject)?;
    // A restore leaves one log entry for each member. Any other index means that etcd has run.
    if decoded.consistent_index != log.initial_members.len() as u64 {
        return Err(used_database_error(&**disk, config, database).await);
    }

    // As in etcd, the membership comes from the restore and not from the current flags.
    let initial_members = log.initial_members.into_iter().map(|initial_member| Member {
        id: initial_member.id,
        name: initial_member.name,
        peer_urls: initial_member.peer_urls,
        ..Default::default()
    });
    let options = RestoreOptions {
        name: config.name.clone(),
        initial_cluster: config.initial_cluster.clone(),
        initial_cluster_token: config.initial_cluster_token.clone(),
        initial_advertise_peer_urls: Vec::new(),
        data_dir,
        wal_dir: config.wal_dir.as_ref().map(|dir| dir.join(STAGING)),
        skip_hash_check: true,
        bump_revision: if config.flags.revision_jump { None } else { Some(0) },
    };

    let members = Members::of(initial_members);
    // etcd derives the cluster ID solely from the member IDs, so a matching cluster ID shows that
    // the member list is complete. The converted cluster gets a different ID.
    let of_members = cluster_id(members.iter().map(|member| member.id));
    if of_members != log.cluster_id {
        return Err(reject(format!(
            "{} was restored for cluster {:x}, but its member list yields cluster ID \
             {of_members:x}; restore it again",
            config.data_dir.display(),
            log.cluster_id,
        )));
    }

    let created = restore_as(disk.clone(), &backup, &options, members, log.member_id);
    created.await.map(drop).map_err(reject)
}

fn reject(detail: impl ToString) -> StartError {
    StartError::EtcdDataDir(printable(&detail.to_string()))
}

/// Only `advice` may have several lines. A line break in `problem` comes from a path.
fn reject_with_advice(problem: &str, advice: &str) -> StartError {
    StartError::EtcdDataDir(format!("{}. {advice}", printable(problem)))
}

/// The error for a directory on which etcd has run.
async fn used_database_error(
    disk: &dyn Disk,
    config: &ServerConfig,
    database: &Path,
) -> StartError {
    let advice = import_advice(disk, config, database).await;
    let root = config.data_dir.display();
    reject_with_advice(&format!("{root} is a data directory that etcd has already used"), &advice)
}

/// Builds the error for an etcd data directory that does not contain its WAL.
async fn separate_wal_error(
    disk: &dyn Disk,
    config: &ServerConfig,
    database: &Path,
    dir: &Path,
) -> StartError {
    let advice = import_advice(disk, config, database).await;
    let problem = format!(
        "{0} is an etcd data directory, but its WAL is not in {1}. If etcd's tools created it with \
         --wal-dir and etcd has never run on it, pass the same --wal-dir. If it was just restored \
         without that flag, repeat the restore into empty directories: detcdutl snapshot restore \
         FILE --wal-dir={1}, with the other flags as before",
        config.data_dir.display(),
        dir.display()
    );
    reject_with_advice(&problem, &advice)
}

/// Builds the error for an etcd WAL whose database is missing from the data directory.
async fn etcd_wal_error(disk: &dyn Disk, config: &ServerConfig, dir: &Path) -> StartError {
    if is_detcd_dir(disk, &config.data_dir).await {
        return reject(format!(
            "{} contains an etcd WAL, but {} is a detcd data directory: pass the --wal-dir that \
             it was created with, or omit the flag",
            dir.display(),
            config.data_dir.display()
        ));
    }

    let advice = import_advice(disk, config, Path::new("FILE")).await;
    let problem = format!(
        "{} contains an etcd WAL, but {} is not its data directory: if etcd's tools created both \
         and etcd has never run on them, pass both (--data-dir, --wal-dir)",
        dir.display(),
        config.data_dir.display()
    );
    reject_with_advice(&problem, &advice)
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_env::MemDisk;
    use detcd_storage::{Wal, WalMetadata, WalOptions};
    use futures::executor::block_on;

    /// The first bytes of an etcd WAL segment: a record with a checksum of 0.
    const ETCD_SEGMENT: [u8; 16] = [4, 0, 0, 0, 0, 0, 0, 0x84, 8, 4, 16, 0, 0, 0, 0, 0];
    const FIRST: &str = "0000000000000000-0000000000000000.wal";

    #[test]
    fn staging_files_from_an_interrupted_startup_are_removed() {
        let disk = MemDisk::new();
        let staging = Path::new("/data/from-etcd");
        block_on(remove_files(&disk, staging)).unwrap();
        block_on(disk.create_dir_all(&staging.join("member/runs"))).unwrap();
        for name in ["lock", "member/reserve", "member/runs/1.run.tmp"] {
            block_on(disk.create(&staging.join(name))).unwrap();
        }
        block_on(remove_files(&disk, staging)).unwrap();

        assert_eq!(block_on(disk.list(staging)).unwrap(), ["member"]);
        assert_eq!(block_on(disk.list(&staging.join("member"))).unwrap(), ["runs"]);
        assert!(block_on(disk.list(&staging.join("member/runs"))).unwrap().is_empty());
    }

    #[test]
    fn moving_a_separate_wal_is_idempotent() {
        let mem = MemDisk::new();
        let disk: Arc<dyn Disk> = Arc::new(mem.clone());
        let dir = Path::new("/log");
        let staging = Path::new("/log/from-etcd");
        let metadata = WalMetadata { cluster_id: 1, member_id: 2 };
        let created = Wal::create(disk.clone(), staging, metadata, WalOptions::default());
        block_on(created).map(drop).unwrap();
        block_on(disk.create(&dir.join(FIRST))).unwrap();
        mem.set_contents(&dir.join(FIRST), ETCD_SEGMENT.to_vec());
        assert_eq!(block_on(etcd_wal::segments(&*disk, dir)).unwrap(), [FIRST]);

        for _ in 0..2 {
            block_on(move_log(&*disk, dir)).unwrap();
            let logs = |name: &String| name.contains(".wal");
            let names: Vec<String> = block_on(disk.list(dir)).unwrap();
            let names: Vec<String> = names.into_iter().filter(logs).collect();
            assert_eq!(names, [&format!("{FIRST}.etcd"), "0000000000000000-0000000000000001.wal"]);
            assert!(block_on(etcd_wal::segments(&*disk, dir)).unwrap().is_empty());
        }

        let opened = block_on(Wal::open(disk, dir, 0, WalOptions::default()));
        assert_eq!(opened.unwrap().1.metadata, metadata);
    }
}
