//! Tests of checkpoints: crashes at every disk operation while they are stored, released,
//! rewritten, installed and cleaned up, and corrupted manifests and data files.

use crate::durability::disk::{shared, sim_disk};
use bytes::Bytes;
use detcd_env::{Disk, ManualClock, Pacer};
use detcd_raft::{ConfState, Entry, EntryKind, HardState};
use detcd_storage::checkpoint::{Checkpoint, Recovery, next_numbers};
use detcd_storage::data_file::Format;
use detcd_storage::data_file_writer::{DataFileWriter, rewrite, write_file};
use detcd_storage::manifest::Manifest;
use detcd_storage::record::Record;
use detcd_storage::{
    DataDir, DataFileReceiver, StorageError, Wal, WalBatch, WalMetadata, WalOptions, checkpoint,
    verify_file,
};
use futures::executor::block_on;
use sim_machine::disk::SimDisk;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const METADATA: WalMetadata = WalMetadata { cluster_id: 0xc1, member_id: 0xa1 };
const OPTIONS: WalOptions = WalOptions::equal(2048);
const SEEDS_PER_CRASH: u64 = 8;
const TERM: u64 = 2;
/// The term in which the installed snapshot was made.
const LATER_TERM: u64 = 5;

fn root() -> &'static Path {
    Path::new("/data")
}

fn checkpoint_dir() -> PathBuf {
    root().join("member/runs")
}

fn open_dir(disk: &SimDisk) -> impl Future<Output = Result<DataDir, StorageError>> {
    DataDir::open(shared(disk), root())
}

/// The test's state machine: entry `index` creates revision `index`.
fn record(index: u64) -> Record {
    let tombstone = index.is_multiple_of(4);
    Record {
        main: index as i64,
        sub: 0,
        tombstone,
        key: Bytes::from(format!("key {}", index % 7)),
        create_revision: if tombstone { 0 } else { 1 },
        version: if tombstone { 0 } else { 2 },
        lease: 0,
        value: if tombstone { Bytes::new() } else { Bytes::from(vec![index as u8; 100]) },
    }
}

fn entry(term: u64, index: u64) -> Entry {
    Entry { term, index, kind: EntryKind::Normal, data: Bytes::from(vec![index as u8; 120]) }
}

/// Whether a rewrite may drop this revision after a compaction at `compact`.
fn is_dead(main: i64, compact: i64) -> bool {
    // Every third revision stands in for a superseded version.
    main <= compact && main % 3 == 0
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Append(u64),
    /// Makes a checkpoint of everything in the log, releases all but the last few entries, and
    /// cleans up.
    Checkpoint,
    /// Rewrites all data files as one, after a compaction at half of the state.
    Rewrite,
    /// Installs a snapshot from another member, this many entries ahead.
    Install(u64),
}

const WORKLOAD: [Step; 16] = [
    Step::Append(6),
    Step::Checkpoint,
    Step::Append(8),
    Step::Append(5),
    Step::Checkpoint,
    Step::Rewrite,
    Step::Append(7),
    Step::Checkpoint,
    Step::Append(2),
    Step::Install(30),
    Step::Append(5),
    Step::Checkpoint,
    Step::Rewrite,
    Step::Append(12),
    Step::Checkpoint,
    Step::Append(3),
];

/// Alternates formats, since old uncompressed data files coexist with new compressed ones.
fn format_of(file: u64) -> Format {
    if file.is_multiple_of(2) { Format::Plain } else { Format::Compressed }
}

/// The storage of a running member: its log and its newest checkpoint.
struct Member {
    disk: SimDisk,
    /// Holds the data directory lock.
    _dir: DataDir,
    wal: Wal,
    checkpoint: Option<Checkpoint>,
    last_index: u64,
    term: u64,
}

impl Member {
    async fn create(disk: &SimDisk) -> Result<Member, StorageError> {
        let dir = open_dir(disk).await?;
        let wal = Wal::create(shared(disk), &dir.wal_dir(), METADATA, OPTIONS).await?;
        Ok(Member {
            disk: disk.clone(),
            _dir: dir,
            wal,
            checkpoint: None,
            last_index: 0,
            term: TERM,
        })
    }

    async fn recover(disk: &SimDisk) -> Result<Member, StorageError> {
        let dir = open_dir(disk).await?;
        if !dir.is_initialized().await? {
            drop(dir);
            return Member::create(disk).await;
        }

        let Recovery { checkpoint, wal, log, .. } = checkpoint::recover(&dir, OPTIONS).await?;
        let applied = checkpoint.as_ref().map_or(0, |found| found.manifest.applied_index);
        let last_index = log.entries.last().map_or(applied, |entry| entry.index);
        let term = log.hard_state.term.max(TERM);
        Ok(Member { disk: disk.clone(), _dir: dir, wal, checkpoint, last_index, term })
    }

    async fn step(&mut self, step: Step) -> Result<(), StorageError> {
        match step {
            Step::Append(count) => {
                for _ in 0..count {
                    let commit = self.last_index;
                    let hard_state = Some(HardState { term: self.term, vote: Some(1), commit });
                    let entries = vec![entry(self.term, self.last_index + 1)];
                    self.wal
                        .append(&[WalBatch { hard_state, entries, ..WalBatch::default() }])
                        .await?;
                    self.last_index += 1;
                }
                Ok(())
            }
            Step::Checkpoint => self.take_checkpoint().await,
            Step::Rewrite => self.rewrite().await,
            Step::Install(ahead) => self.install(ahead).await,
        }
    }

    /// A draft of the next manifest: a copy of the newest one, if there is any.
    fn manifest(&self) -> Manifest {
        match &self.checkpoint {
            Some(newest) => Manifest { installed: false, ..newest.manifest.clone() },
            None => Manifest {
                cluster_id: METADATA.cluster_id,
                member_id: METADATA.member_id,
                conf_state: ConfState { voters: [1, 2, 3].into(), learners: [].into() },
                ..Manifest::default()
            },
        }
    }

    async fn store_manifest(&mut self, mut manifest: Manifest) -> Result<(), StorageError> {
        let disk = shared(&self.disk);
        manifest.sequence = next_numbers(&*disk, &checkpoint_dir(), 0, None).await?.manifest;
        manifest.store(&*disk, &checkpoint_dir()).await?;
        self.checkpoint =
            Some(Checkpoint::open(&*disk, &checkpoint_dir(), manifest.sequence).await?);
        Ok(())
    }

    /// Writes the records since the last checkpoint and a manifest, then cleans up and releases the
    /// WAL.
    async fn take_checkpoint(&mut self) -> Result<(), StorageError> {
        let disk = shared(&self.disk);
        let mut manifest = self.manifest();
        let id = next_numbers(&*disk, &checkpoint_dir(), 0, None).await?.file;
        let fresh = (manifest.applied_index + 1..=self.last_index).map(record);
        let file =
            write_file(&disk, &checkpoint_dir(), (id, format_of(id)), fresh, |_, _| {}).await?;

        manifest.files.extend(file);
        let leases = Bytes::from(self.last_index.to_le_bytes().to_vec());
        manifest.sections = vec![("leases".to_string(), leases)];
        manifest.applied_index = self.last_index;
        manifest.applied_term = self.term;
        manifest.revision = self.last_index as i64;
        self.store_manifest(manifest).await?;

        let cleaned = checkpoint::clean_up(&*disk, &checkpoint_dir(), &BTreeSet::new()).await?;
        self.wal.release(cleaned.releasable).await.map(drop)
    }

    /// Merges all data files into one, without the records that `is_dead` selects.
    async fn rewrite(&mut self) -> Result<(), StorageError> {
        let disk = shared(&self.disk);
        let mut manifest = self.manifest();
        let compact = manifest.revision / 2;
        let Some(checkpoint) = &self.checkpoint else { return Ok(()) };

        let files: Vec<_> = checkpoint.files.iter().collect();
        let id = next_numbers(&*disk, &checkpoint_dir(), 0, None).await?.file;
        let mut pacer = Pacer::new(Arc::new(ManualClock::new()));
        let writer =
            DataFileWriter::new(disk.clone(), &checkpoint_dir(), id, format_of(id)).await?;
        let file =
            rewrite(writer, &files, |record| !is_dead(record.main, compact), &mut pacer).await?;

        manifest.files = file.into_iter().collect();
        manifest.compact_revision = compact;
        self.store_manifest(manifest).await?;
        checkpoint::clean_up(&*disk, &checkpoint_dir(), &BTreeSet::new()).await.map(drop)
    }

    /// Installs a snapshot from a peer that is `ahead` entries ahead and in a later term.
    async fn install(&mut self, ahead: u64) -> Result<(), StorageError> {
        let index = self.last_index + ahead;
        let sender_disk = sim_disk(99);
        let sender = shared(&sender_disk);
        sender.create_dir_all(&checkpoint_dir()).await.unwrap();

        let disk = shared(&self.disk);
        let id = next_numbers(&*disk, &checkpoint_dir(), 0, None).await?.file;
        let file = write_file(
            &sender,
            &checkpoint_dir(),
            (id, format_of(id)),
            (1..=index).map(record),
            |_, _| {},
        )
        .await;
        let meta = file.unwrap().unwrap();
        let bytes =
            sender_disk.durable_bytes(&checkpoint_dir().join(format!("{id:016x}.run"))).unwrap();

        let mut receiver = DataFileReceiver::new(disk.clone(), &checkpoint_dir(), meta).await?;
        for chunk in bytes.chunks(1000) {
            receiver.push(Bytes::copy_from_slice(chunk)).await?;
        }
        receiver.finish().await?;

        let mut manifest = self.manifest();
        manifest.installed = true;
        manifest.applied_index = index;
        manifest.applied_term = LATER_TERM;
        manifest.revision = index as i64;
        manifest.compact_revision = 0;
        manifest.files = vec![meta];
        let leases = Bytes::from(index.to_le_bytes().to_vec());
        manifest.sections = vec![("leases".to_string(), leases)];
        self.store_manifest(manifest).await?;

        let hard_state = HardState { term: LATER_TERM, vote: None, commit: index };
        self.wal.reset(index, LATER_TERM, hard_state).await?;
        self.last_index = index;
        self.term = LATER_TERM;
        checkpoint::clean_up(&*disk, &checkpoint_dir(), &BTreeSet::new()).await.map(drop)
    }

    /// Checks that checkpoint and log together contain each revision once, without gaps.
    async fn check(&self, acked: u64, in_flight: u64, context: &str) {
        assert!(
            (acked..=in_flight).contains(&self.last_index),
            "{context}: recovered up to {}, acknowledged {acked}, in flight {in_flight}",
            self.last_index
        );

        let Some(checkpoint) = &self.checkpoint else { return };
        let manifest = &checkpoint.manifest;
        let compact = manifest.compact_revision;
        let mut found = Vec::new();
        for file in &checkpoint.files {
            let mut scan = file.scan();
            loop {
                let next = scan.next().await.unwrap_or_else(|error| panic!("{context}: {error}"));
                let Some(stored) = next else { break };
                let value = file.value(stored.position).await.unwrap();
                assert_eq!(value, stored.record.value, "{context}");
                found.push(stored.record);
            }
        }

        let all = (1..=manifest.applied_index).map(record);
        // Data files from before the compaction contain dead revisions; a rewritten data file does
        // not.
        let alive: Vec<Record> = all.filter(|record| !is_dead(record.main, compact)).collect();
        found.retain(|record| !is_dead(record.main, compact));
        assert_eq!(found, alive, "{context}");

        let leases = manifest.section("leases").unwrap();
        assert_eq!(leases[..], manifest.applied_index.to_le_bytes(), "{context}");
    }
}

/// Runs the workload until it is done or the machine stops. Returns the last index that was
/// acknowledged, and the last index that may exist.
async fn run(disk: &SimDisk) -> (u64, u64) {
    let Ok(mut member) = Member::create(disk).await else { return (0, 0) };
    for step in WORKLOAD {
        if member.step(step).await.is_err() {
            let unacknowledged_count = match step {
                Step::Append(_) => 1,
                Step::Install(ahead) => ahead,
                Step::Checkpoint | Step::Rewrite => 0,
            };
            return (member.last_index, member.last_index + unacknowledged_count);
        }
    }
    (member.last_index, member.last_index)
}

/// The number of disk operations of the workload, each of which is a crash point.
fn operation_count() -> u64 {
    let disk = sim_disk(0);
    block_on(run(&disk));
    assert!(!disk.has_crashed());
    disk.counters().operations
}

/// Continues after a recovery, cuts the power and recovers again.
async fn check_further_steps(disk: &SimDisk, mut member: Member, context: &str) {
    for step in [Step::Append(3), Step::Checkpoint, Step::Rewrite, Step::Append(2)] {
        let done = member.step(step).await;
        done.unwrap_or_else(|error| panic!("{context}: continuing with {step:?}: {error}"));
    }

    let last = member.last_index;
    drop(member);
    disk.power_cut();
    let again = Member::recover(disk).await;
    let again = again.unwrap_or_else(|error| panic!("{context}: after further writes: {error}"));
    again.check(last, last, context).await;

    let mut unfinished = disk.list(&checkpoint_dir()).await.unwrap();
    unfinished.extend(disk.list(&root().join("member/wal")).await.unwrap());
    assert!(unfinished.iter().all(|name| !name.ends_with(".tmp")), "{context}: {unfinished:?}");
}

/// Cuts power at each disk operation of checkpoints, rewrites and a snapshot install. Recovery must
/// find every acknowledged entry and leave the member able to continue.
#[test]
fn checkpoint_survives_a_power_cut_at_any_operation() {
    let operations = operation_count();
    assert!(operations > 300, "the workload is {operations} operations long");

    for crash in 0..operations {
        for seed in 0..SEEDS_PER_CRASH {
            let context = format!("power cut at operation {crash}, seed {seed}");
            let disk = sim_disk(crash * SEEDS_PER_CRASH + seed);
            disk.arm_crash(crash);
            let (acked, in_flight) = block_on(run(&disk));
            assert!(disk.has_crashed(), "{context}: crash was not triggered");
            disk.power_cut();

            let member = block_on(Member::recover(&disk));
            let member = member.unwrap_or_else(|error| panic!("{context}: {error}"));
            block_on(member.check(acked, in_flight, &context));
            block_on(check_further_steps(&disk, member, &context));
        }
    }
}

/// Kills the member during the workload, and then cuts the power at each operation of its recovery.
/// The next recovery still finds every acknowledged entry.
#[test]
fn recovery_survives_a_kill_and_a_power_cut() {
    for crash in (0..operation_count()).step_by(2) {
        for second_crash in 0.. {
            let context =
                format!("kill at operation {crash}, power cut at {second_crash} of recovery");
            let disk = sim_disk(crash * 64 + second_crash);
            disk.arm_crash(crash);
            let (acked, in_flight) = block_on(run(&disk));
            disk.kill();

            disk.arm_crash(second_crash);
            drop(block_on(Member::recover(&disk)));
            let crashed = disk.has_crashed();
            disk.power_cut();

            let member = block_on(Member::recover(&disk));
            let member = member.unwrap_or_else(|error| panic!("{context}: {error}"));
            block_on(member.check(acked, in_flight, &context));

            // Recovery finished before the second crash, so every crash point has been tried.
            if !crashed {
                break;
            }
        }
    }
}

/// A disk after the whole workload and a power cut, and the index of its last entry.
fn disk_after_workload() -> (SimDisk, u64) {
    let disk = sim_disk(5);
    let (last, _) = block_on(run(&disk));
    disk.power_cut();
    (disk, last)
}

#[test]
fn recovery_falls_back_to_the_older_manifest_if_the_newest_is_corrupt() {
    let (disk, last) = disk_after_workload();
    let names = block_on(disk.list(&checkpoint_dir())).unwrap();
    let manifests: Vec<_> = names.iter().filter(|name| name.ends_with(".manifest")).collect();
    assert_eq!(manifests.len(), 2, "{names:?}");
    assert!(disk.flip_bit(&checkpoint_dir().join(manifests[1]), 60, 2));

    let member = block_on(Member::recover(&disk)).expect("should use the older manifest");
    assert_eq!(member.last_index, last);
    block_on(member.check(last, last, "the newest manifest is corrupt"));
    block_on(check_further_steps(&disk, member, "the newest manifest is corrupt"));
}

/// Flipping the bits back stands for a read error that ends.
#[test]
fn cleanup_deletes_nothing_while_the_manifests_are_unreadable() {
    let (disk, last) = disk_after_workload();
    let dir = checkpoint_dir();
    let names = block_on(disk.list(&dir)).unwrap();
    let manifests = Vec::from_iter(names.iter().filter(|name| name.ends_with(".manifest")));
    assert!(!manifests.is_empty(), "{names:?}");
    let toggle_damage = || {
        assert!(manifests.iter().all(|name| disk.flip_bit(&dir.join(name), 60, 2)));
    };

    toggle_damage();
    block_on(checkpoint::clean_up(&disk, &dir, &BTreeSet::new())).unwrap();
    block_on(checkpoint::remove_leftovers(&disk, &dir, &BTreeSet::new())).unwrap();
    assert_eq!(block_on(disk.list(&dir)).unwrap(), names);

    toggle_damage();
    let member = block_on(Member::recover(&disk)).unwrap();
    block_on(member.check(last, last, "the manifests were unreadable"));
}

/// The newest manifest is corrupt, and the log no longer reaches back to the older one. Falling
/// back would skip entries, so recovery fails and names the corrupt file.
#[test]
fn recovery_rejects_a_gap_between_manifest_and_wal() {
    let (disk, _) = disk_after_workload();

    // The log releases entries that the older manifest needs.
    let mut member = block_on(Member::recover(&disk)).unwrap();
    let reached = member.checkpoint.as_ref().unwrap().manifest.applied_index;
    block_on(member.step(Step::Append(40))).unwrap();
    assert!(block_on(member.wal.release(reached)).unwrap() > 0);
    drop(member);

    let newest = block_on(Manifest::sequences(&disk, &checkpoint_dir())).unwrap()[0];
    disk.kill();
    assert!(disk.flip_bit(&checkpoint_dir().join(format!("{newest:016x}.manifest")), 60, 2));

    let error = block_on(Member::recover(&disk)).map(drop).expect_err("recovery should fail");
    let text = error.to_string();
    assert!(text.contains(&format!("{newest:016x}.manifest")), "{text}");
}

#[test]
fn a_flipped_bit_in_a_data_file_fails_its_verification() {
    let (disk, _) = disk_after_workload();
    let member = block_on(Member::recover(&disk)).unwrap();
    let checkpoint = member.checkpoint.as_ref().unwrap();
    let file = &checkpoint.files[0];

    assert!(disk.flip_bit(&checkpoint_dir().join(format!("{:016x}.run", file.meta().id)), 100, 0));
    let error = block_on(verify_file(file)).expect_err("a block is corrupt").to_string();
    assert!(error.contains("block checksum"), "{error}");
}

/// A locally created checkpoint covers only entries that were in the WAL, so a shorter WAL must
/// have lost entries and recovery fails.
#[test]
fn wal_ending_before_a_local_checkpoint_is_rejected() {
    let (disk, last) = disk_after_workload();
    let mut member = block_on(Member::recover(&disk)).unwrap();
    let mut manifest = member.manifest();
    manifest.applied_index = last + 10;
    manifest.sections = vec![];
    block_on(member.store_manifest(manifest)).unwrap();
    drop(member);

    let error = block_on(Member::recover(&disk)).map(drop).expect_err("the log lost entries");
    assert!(error.to_string().contains("the log ends at"), "{error}");
}

/// A member crashes after it has installed a snapshot, and before it has reset its log. Recovery
/// discards the entries and the vote of the old term, and a second recovery finds the same.
#[test]
fn recovery_discards_a_log_that_conflicts_with_an_installed_snapshot() {
    let disk = sim_disk(2);
    let mut member = block_on(Member::create(&disk)).unwrap();
    let entries = (1..13).map(|index| entry(TERM, index)).collect();
    let hard_state = Some(HardState { term: TERM, vote: Some(1), commit: 0 });
    let batch = WalBatch { hard_state, entries, ..WalBatch::default() };
    block_on(member.wal.append(&[batch])).unwrap();

    let mut manifest = member.manifest();
    manifest.installed = true;
    manifest.applied_index = 7;
    manifest.applied_term = LATER_TERM;
    block_on(member.store_manifest(manifest)).unwrap();
    drop(member);

    // The crash came before the log was reset; entries 8 to 12 follow a different entry 7.
    disk.power_cut();
    let dir = block_on(open_dir(&disk)).unwrap();
    for _ in 0..2 {
        let recovered = block_on(checkpoint::recover(&dir, OPTIONS)).unwrap();
        assert_eq!(recovered.log.entries, vec![]);
        assert_eq!(recovered.wal.last_index(), 7);
        let HardState { term, vote, commit } = recovered.log.hard_state;
        assert_eq!((term, vote, commit), (LATER_TERM, None, 7), "vote should reset in a new term");
    }
}

/// A member crashes after an installed snapshot has filled its disk. Recovery must still reset the
/// log, even if that needs a new segment. The sizes of the entries vary, so that some runs do.
#[test]
fn recovery_completes_a_snapshot_install_on_a_full_disk() {
    let mut resets_with_a_segment = 0;
    for bytes in (1500..1900).step_by(10) {
        let disk = sim_disk(2);
        let mut member = block_on(Member::create(&disk)).unwrap();
        for index in 1..=4 {
            let hard_state = Some(HardState { term: TERM, vote: Some(1), commit: index });
            let entries = vec![Entry { data: vec![1; bytes].into(), ..entry(TERM, index) }];
            let batch = WalBatch { hard_state, entries, reset_to: None };
            block_on(member.wal.append(&[batch])).unwrap();
        }

        let mut manifest = member.manifest();
        manifest.installed = true;
        manifest.applied_index = 500;
        manifest.applied_term = LATER_TERM;
        block_on(member.store_manifest(manifest)).unwrap();
        let segment = member.wal.end().0;
        drop(member);
        disk.power_cut();

        let dir = block_on(open_dir(&disk)).unwrap();
        let capacity = disk.used_bytes();
        disk.set_faults(|faults| faults.capacity_bytes = capacity);
        let recovered =
            block_on(checkpoint::recover(&dir, OPTIONS)).expect("old WAL should be freed");
        assert_eq!(recovered.wal.last_index(), 500);
        resets_with_a_segment += usize::from(recovered.wal.end().0 > segment);
    }

    assert!(resets_with_a_segment > 0, "no reset needed a new segment");
}

#[test]
fn two_processes_do_not_share_a_directory() {
    let disk = sim_disk(1);
    drop(block_on(open_dir(&disk)).unwrap());

    let held = block_on(open_dir(&disk)).expect("lock should have been released");
    let rejected = block_on(open_dir(&disk)).map(drop).expect_err("directory should be locked");
    assert!(matches!(rejected, StorageError::Locked { .. }), "{rejected}");
    drop(held);
}

/// A member that has lost its whole log must not start as a new one.
#[test]
fn directory_with_checkpoints_but_no_wal_is_rejected() {
    let (disk, _) = disk_after_workload();
    let wal_dir = root().join("member/wal");
    for name in block_on(disk.list(&wal_dir)).unwrap() {
        block_on(disk.remove(&wal_dir.join(name))).unwrap();
    }

    let error = block_on(Member::recover(&disk)).map(drop).expect_err("the log is gone");
    assert!(error.to_string().contains("no WAL"), "{error}");
}
