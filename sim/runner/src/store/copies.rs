//! Starts members on copies of the fuzzed store: from its backup, and on its damaged disk.
//!
//! A single member cannot repair itself, so after corruption, startup or reads may fail and salvage
//! may report losses. Neither may silently return wrong data.

use super::member::Process;
use detcd_env::recorder::NoRecorder;
use detcd_env::{Disk, MemDisk};
use detcd_proto::Error;
use detcd_proto::etcdserverpb::{RangeRequest, RangeResponse};
use detcd_proto::mvccpb::KeyValue;
use detcd_raft::Loss;
use detcd_server::{Caller, Handle};
use detcd_storage::{BackupFile, DataDir, ReadableLog, Salvage, VoteFiles};
use sim_check::guarantee::{Finding, Guarantee, Verdict, fail};
use sim_cluster::directories::{DATA_DIR, checkpoint_dir, wal_dir};
use sim_cluster::event_log::images::AnyError;
use sim_cluster::event_log::{SharedEventLog, images};
use sim_faults::corruption::bit_rot::damage_file;
use sim_faults::corruption::wal::{looks_torn, segments};
use sim_machine::disk::SimDisk;
use sim_machine::disk::faults::DiskFaults;
use sim_machine::random::SimRng;
use sim_machine::timer::{sleep, timeout};
use sim_plan::Plan;
use sim_plan::fault::Damage;
use sim_scenario::internals::Assertions;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The read timeout. A read of a corrupt value waits for a repair, which a single member cannot
/// perform.
const READ_MAX: Duration = Duration::from_millis(500);

/// The store's contents at the end of the member's last incarnation.
pub(super) struct FinalContents {
    revision: i64,
    keys: Vec<KeyValue>,
    /// A backup of the store. It may include later revisions created by lease expiry.
    backup: Vec<u8>,
}

impl FinalContents {
    pub(super) fn new(all: RangeResponse, backup: Vec<u8>) -> FinalContents {
        FinalContents { revision: all.header.unwrap_or_default().revision, keys: all.kvs, backup }
    }
}

/// The request for all keys at a revision.
pub(super) fn read_all(revision: i64) -> RangeRequest {
    RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..Default::default() }
}

/// Takes a backup, with a pause after each chunk.
pub(super) async fn download(server: &Handle, pause: Duration) -> Result<Vec<u8>, Error> {
    let mut chunks = server.maintenance.backup(&Caller::anonymous()).await?;
    let mut file = Vec::new();
    while let Some(chunk) = chunks.recv().await {
        file.extend(chunk?.bytes);
        sleep(pause).await;
    }
    Ok(file)
}

/// Checks a restored copy, and a damaged one.
pub(super) async fn check(
    plan: &Plan,
    event_log: &SharedEventLog,
    disk: &SimDisk,
    original: &FinalContents,
) -> Verdict {
    let restored = check_restore(plan, original).await;
    restored.map_err(|error| finding(Guarantee::BackupIsExact, &error))?;
    event_log.mark_exercised(Guarantee::BackupIsExact);

    let mut rng = SimRng::new(plan.seed, "store/damage");
    check_damaged_backup(original, &mut rng).await?;

    let damaged = disk.durable_image();
    for _ in 0..rng.between(1, 2) {
        damage(event_log, &damaged, &mut rng);
    }
    // This corruption is indistinguishable from an unacknowledged write (`docs/internals/raft.md`).
    if looks_torn(disk, &damaged) {
        return Ok(());
    }

    let salvaged = check_salvage(&damaged, original).await;
    salvaged.map_err(|error| finding(Guarantee::RepairKeepsData, &error))?;
    event_log.mark_exercised(Guarantee::RepairKeepsData);

    check_damaged_start(plan, &damaged, original).await?;
    event_log.mark_exercised(Guarantee::CorruptionContained);
    Ok(())
}

fn finding(guarantee: Guarantee, error: &AnyError) -> Finding {
    Finding { guarantee, reason: error.to_string() }
}

/// Whether `detcdutl verify` and `detcdutl wal dump` would find the disk intact.
pub(super) async fn passes_verification(disk: &SimDisk) -> bool {
    let reports = detcd_storage::verify(Arc::new(disk.clone()), Path::new(DATA_DIR)).await;
    let walked = detcd_storage::walk(disk, &wal_dir(disk), |_| ControlFlow::Continue(())).await;
    walked.is_ok() && reports.is_ok_and(|all| all.iter().all(|it| it.corruption.is_none()))
}

/// The keys of a member at a revision.
async fn keys_at(server: Handle, revision: i64) -> Result<Vec<KeyValue>, Error> {
    let caller = Caller::anonymous();
    let read = timeout(READ_MAX, server.kv.range(&caller, read_all(revision))).await;
    Ok(read.map_err(|_| Error::Timeout)??.kvs)
}

/// Checks that a member restored from the backup has the original keys and hash.
async fn check_restore(plan: &Plan, original: &FinalContents) -> Result<(), AnyError> {
    let disk = SimDisk::new(plan.seed, "restored", DiskFaults::none());
    let restore = || images::restore_backup(original.backup.clone(), Arc::new(disk.clone()));

    // The power may fail during a first attempt, which the operator then repeats.
    disk.arm_crash(SimRng::new(plan.seed, "store/restore").log_between(1, 200));
    let first_attempt = restore().await;
    disk.disarm_crash();
    let file = match first_attempt {
        Err(_) if disk.has_crashed() => {
            disk.power_cut();
            // The last step of a restore may have become durable.
            if let Err(error) = restore().await
                && detcd_storage::is_restore_unfinished(&disk, Path::new(DATA_DIR)).await
            {
                return Err(error);
            }
            images::open_backup(original.backup.clone()).await?
        }
        finished => finished?,
    };
    // The restore must have made everything durable.
    disk.power_cut();

    if file.status().await?.total_key != original.keys.len() as u64 {
        return Err("the status of a backup has another number of keys".into());
    }

    let revision = original.revision;
    let process = Process::start(plan, &disk, Arc::new(NoRecorder)).await?;
    if process.run(|server| keys_at(server, revision)).await? != original.keys {
        return Err("a restored member has other keys".into());
    }

    // Errors become `None`, so the member and the file also agree if neither can hash the revision.
    let served = process.run(|server| async move { server.maintenance.hash_kv(revision).await });
    let served = served.await.ok().map(|response| response.hash);
    if served != file.hash_kv(revision).await.ok().map(|result| result.hash) {
        return Err("a restored member has another hash than its backup".into());
    }
    Ok(())
}

/// Checks that a backup with a flipped bit, or without its end, is rejected.
async fn check_damaged_backup(original: &FinalContents, rng: &mut SimRng) -> Verdict {
    let mut backup = original.backup.clone();
    let offset = rng.index(backup.len());
    if rng.chance(700) {
        backup[offset] ^= 1 << rng.below(8);
    } else {
        backup.truncate(offset);
    }

    if images::open_backup(backup).await.is_ok() {
        return fail(Guarantee::BackupIsExact, format!("a backup damaged at {offset} is accepted"));
    }
    Ok(())
}

/// Damages a random segment of the log, data file or manifest.
fn damage(event_log: &SharedEventLog, disk: &SimDisk, rng: &mut SimRng) {
    let paths = if rng.chance(400) {
        segments(disk).into_iter().map(|segment| segment.path).collect()
    } else {
        disk.durable_names(&checkpoint_dir())
    };
    let Some(oldest) = paths.first() else { return };

    let kind = Damage::generate(rng);
    let path = rng.pick(&paths);
    if let Some(place) = damage_file(disk, path, oldest, kind, rng) {
        event_log.line(format_args!("{kind:?} at {} of {}", place.offset, path.display()));
    }
}

/// Checks that a member on a damaged disk serves the right keys or none. In the second case,
/// `verify` must have seen the damage too.
async fn check_damaged_start(plan: &Plan, disk: &SimDisk, original: &FinalContents) -> Verdict {
    let looks_intact = passes_verification(disk).await;
    disk.kill();

    let start_error = match Process::start(plan, disk, Arc::new(NoRecorder)).await {
        Err(error) => error.to_string(),
        Ok(process) => match process.run(|server| keys_at(server, original.revision)).await {
            Ok(keys) if keys == original.keys => return Ok(()),
            Ok(_) | Err(Error::FutureRevision | Error::Compacted) => {
                return fail(Guarantee::CorruptionContained, "a damaged member serves other keys");
            }
            Err(error) => error.to_string(),
        },
    };

    if looks_intact {
        return fail(
            Guarantee::CorruptionContained,
            format!("`verify` misses this: {start_error}"),
        );
    }
    Ok(())
}

/// Runs the equivalent of `detcdutl salvage --backup`. Unless it reports lost entries or revisions,
/// it must recover every key not listed as lost or doubtful.
async fn check_salvage(disk: &SimDisk, original: &FinalContents) -> Result<(), AnyError> {
    let dir = DataDir::open_to_read(Arc::new(disk.clone()), Path::new(DATA_DIR)).await?;
    let votes = VoteFiles::open(dir.disk().clone(), &dir.vote_dir()).await?;
    let found = Salvage::read(&dir, &votes).await?.ok_or("the vote files name the member")?;
    let found = found.with_corrupt_files(&dir, &votes).await?;
    let log = ReadableLog::read(&dir, &found).await?;
    // The log is unreadable and the salvage reports that, so there is nothing to check.
    if log.entry_count() == 0 && found.loss != Loss::None {
        return Ok(());
    }

    let target: &dyn Disk = &MemDisk::new();
    target.create_dir_all(Path::new("/salvage")).await?;
    let path = Path::new("/salvage/backup.db");
    let report = found.write_backup(&dir, &log, target, path).await?;
    let store = BackupFile::open(target, path, /* skip_hash */ false).await?.store().await?;
    // The backup must be loadable in any case, but with reported losses its keys are not compared.
    if found.loss != Loss::None || !log.holes().is_empty() || !report.gaps.is_empty() {
        return Ok(());
    }

    // A lease may have expired after the original was read.
    for kv in original.keys.iter().filter(|kv| kv.lease == 0) {
        let saved = store.value_at(&kv.key, store.revision()).map(|saved| saved.value);
        let is_named =
            report.lost_keys.contains(&kv.key) || report.uncertain_keys.contains(&kv.key);
        if !is_named && saved.as_ref() != Some(&kv.value) {
            return Err(
                format!("the salvage has {saved:?} for {kv:?}, and reports {report:?}").into()
            );
        }
    }
    Ok(())
}
