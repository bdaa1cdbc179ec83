//! Tests of the write-ahead log: crashes at every disk operation, torn writes, corruption, full
//! disks.

use crate::durability::disk::{shared, sim_disk};
use bytes::Bytes;
use detcd_env::Disk;
use detcd_raft::{Entry, EntryKind, HardState};
use detcd_storage::{Base, StorageError, Wal, WalBatch, WalMetadata, WalOptions, WalState};
use futures::FutureExt;
use futures::executor::block_on;
use sim_machine::disk::SimDisk;
use sim_machine::disk::faults::Operation as DiskOperation;
use std::ops::Range;
use std::path::{Path, PathBuf};

const METADATA: WalMetadata = WalMetadata { cluster_id: 0xc1, member_id: 0xa1 };
const OPTIONS: WalOptions = WalOptions::equal(2048);
/// How many outcomes for the unsynced sectors are tried at each crash point.
const SEEDS_PER_CRASH: u64 = 48;
const SECTOR_BYTES: usize = 512;

fn wal_dir() -> PathBuf {
    PathBuf::from("/data/member/wal")
}

fn create_wal(disk: &SimDisk) -> Wal {
    block_on(Wal::create(shared(disk), &wal_dir(), METADATA, OPTIONS)).unwrap()
}

/// Opens the log, and reads the entries after a checkpoint.
fn open_wal(disk: &SimDisk, checkpoint_index: u64) -> Result<(Wal, WalState), StorageError> {
    block_on(Wal::open(shared(disk), &wal_dir(), checkpoint_index, OPTIONS))
}

/// An entry of `size` bytes, whose data contains its term and index.
fn entry(term: u64, index: u64, size: usize) -> Entry {
    let mut data = format!("entry {index} of term {term} ").into_bytes();
    let mut byte = (term * 31 + index * 7) as u8;
    data.resize_with(size.max(data.len()), || {
        byte = byte.wrapping_mul(13).wrapping_add(17);
        byte
    });
    let kind = if index.is_multiple_of(5) { EntryKind::ConfChange } else { EntryKind::Normal };
    Entry { term, index, kind, data: Bytes::from(data) }
}

#[derive(Clone)]
enum Step {
    Append(Vec<WalBatch>),
    /// A snapshot with this index and term is installed, and the log starts over after it.
    Reset {
        index: u64,
        term: u64,
        hard_state: HardState,
    },
    /// A checkpoint reaches this index, and the log before it is released.
    Release(u64),
}

/// A batch whose hard state is given as `(term, vote, commit)`, with 0 for no vote as on disk.
fn batch(hard_state: Option<(u64, u64, u64)>, entries: Vec<Entry>) -> WalBatch {
    let hard_state = hard_state.map(|(term, vote, commit)| HardState {
        term,
        vote: (vote != 0).then_some(vote),
        commit,
    });
    WalBatch { hard_state, entries, ..WalBatch::default() }
}

/// A step that appends one `batch`.
fn append(hard_state: Option<(u64, u64, u64)>, entries: Vec<Entry>) -> Step {
    Step::Append(vec![batch(hard_state, entries)])
}

/// One batch with one entry of `size` bytes. Nothing is committed.
fn one_entry(term: u64, index: u64, size: usize) -> [WalBatch; 1] {
    [batch(Some((term, 1, 0)), vec![entry(term, index, size)])]
}

/// Appends of many sizes, overwritten entries, releases, a reset, and more appends.
fn workload() -> Vec<Step> {
    let mut steps = vec![
        append(Some((1, 1, 2)), vec![]),
        append(None, (3..6).map(|index| entry(1, index, 300)).collect()),
        append(Some((1, 1, 4)), vec![entry(1, 6, 10)]),
        Step::Append(vec![
            batch(None, (7..9).map(|index| entry(1, index, 700)).collect()),
            batch(Some((1, 1, 7)), vec![entry(1, 9, 80)]),
        ]),
        // A new leader overwrites entries that were not committed.
        append(Some((2, 2, 7)), (8..10).map(|index| entry(2, index, 200)).collect()),
        append(Some((3, 0, 7)), vec![entry(3, 8, 513)]),
        Step::Release(5),
        // This entry is larger than a segment.
        append(Some((3, 0, 8)), vec![entry(3, 9, 5000)]),
    ];
    steps.extend((10..20).map(|index| append(Some((3, 0, index - 1)), vec![entry(3, index, 400)])));
    steps.push(Step::Release(15));

    steps.push(Step::Reset {
        index: 30,
        term: 4,
        hard_state: HardState { term: 4, vote: None, commit: 30 },
    });
    steps.push(append(Some((4, 2, 30)), (31..34).map(|index| entry(4, index, 100)).collect()));
    steps.push(Step::Release(31));
    steps.push(append(Some((4, 2, 33)), (34..36).map(|index| entry(4, index, 900)).collect()));

    // After an install, the entries committed since are written in the same batch: all or nothing.
    let entries = (51..54).map(|index| entry(5, index, 300)).collect();
    let reset = WalBatch { reset_to: Some((50, 5)), ..batch(Some((5, 0, 53)), entries) };
    steps.push(Step::Append(vec![batch(None, vec![entry(4, 36, 100)]), reset]));
    steps
}

/// A simple model of what the log should contain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Model {
    hard_state: HardState,
    entries: Vec<Entry>,
    checkpoint_index: u64,
}

impl Model {
    fn step(&mut self, step: &Step) {
        match step {
            Step::Append(batches) => {
                for batch in batches {
                    if let Some((index, _)) = batch.reset_to {
                        self.entries.clear();
                        self.checkpoint_index = index;
                    }
                    for entry in &batch.entries {
                        self.entries.retain(|kept| kept.index < entry.index);
                        self.entries.push(entry.clone());
                    }
                    self.hard_state = batch.hard_state.unwrap_or(self.hard_state);
                }
            }
            Step::Reset { index, hard_state, .. } => {
                self.entries.clear();
                self.hard_state = *hard_state;
                self.checkpoint_index = *index;
            }
            Step::Release(up_to) => {
                self.checkpoint_index = *up_to;
                self.entries.retain(|kept| kept.index > *up_to);
            }
        }
    }
}

/// Runs steps until one fails. Returns the acknowledged log, and the log that results if the failed
/// step took effect anyway.
async fn run(disk: &SimDisk, steps: &[Step]) -> (Option<Model>, Option<Model>) {
    let bootstrap = [batch(Some((1, 0, 2)), vec![entry(1, 1, 60), entry(1, 2, 70)])];
    let mut model = Model::default();
    model.step(&Step::Append(bootstrap.to_vec()));

    let created = Wal::create_with(shared(disk), &wal_dir(), METADATA, OPTIONS, &bootstrap).await;
    let Ok(mut wal) = created else { return (None, Some(model)) };

    for step in steps {
        let before = model.clone();
        model.step(step);

        let done = match step {
            Step::Append(batches) => wal.append(batches).await,
            Step::Reset { index, term, hard_state } => wal.reset(*index, *term, *hard_state).await,
            Step::Release(up_to) => wal.release(*up_to).await.map(drop),
        };
        if done.is_err() {
            return (Some(before), Some(model));
        }
    }
    (Some(model), None)
}

fn model_of(state: &WalState, checkpoint_index: u64) -> Model {
    assert_eq!(state.metadata, METADATA);
    Model { hard_state: state.hard_state, entries: state.entries.clone(), checkpoint_index }
}

/// Opens the log for a checkpoint at `model.checkpoint_index`, and compares it with the model.
async fn open_and_compare(disk: &SimDisk, model: &Model) -> Result<(Wal, bool), StorageError> {
    let (wal, state) = Wal::open(shared(disk), &wal_dir(), model.checkpoint_index, OPTIONS).await?;
    let is_equal = model_of(&state, model.checkpoint_index) == *model;
    Ok((wal, is_equal))
}

/// Opens the log after a crash. It must contain the acknowledged steps, or these and the step that
/// was interrupted. The checkpoint of a release or a reset is durable before the step begins.
async fn check_recovery(
    disk: &SimDisk,
    acked: Option<Model>,
    in_flight: Option<Model>,
    context: &str,
) -> Model {
    if !Wal::exists(&disk.clone(), &wal_dir()).await.unwrap() {
        assert!(acked.is_none(), "{context}: the log is gone");
        let created = Wal::create(shared(disk), &wal_dir(), METADATA, OPTIONS).await;
        created.unwrap_or_else(|error| panic!("{context}: recreating the log: {error}"));
        return Model::default();
    }

    let checkpoint_index = in_flight.as_ref().or(acked.as_ref()).unwrap().checkpoint_index;
    let mut acked = acked.unwrap_or_default();
    // The newer checkpoint exists, but the log may still be as before.
    acked.checkpoint_index = checkpoint_index;
    acked.entries.retain(|entry| entry.index > checkpoint_index);

    let opened = Wal::open(shared(disk), &wal_dir(), checkpoint_index, OPTIONS).await;
    let (_, state) = opened.unwrap_or_else(|error| panic!("{context}: {error}"));
    let found = model_of(&state, checkpoint_index);
    assert!(found == acked || Some(&found) == in_flight.as_ref(), "{context}: found {found:#?}");
    found
}

/// Appends `count` entries after the recovered ones, and reads all of them after a power cut.
async fn check_further_appends(disk: &SimDisk, mut model: Model, count: u64, context: &str) {
    let (mut wal, is_equal) = open_and_compare(disk, &model).await.unwrap();
    assert!(is_equal, "{context}: log changed after reopening");

    let term = model.hard_state.term + 1;
    if wal.last_index() < model.checkpoint_index {
        // The crash came between the checkpoint and the reset, so recovery repeats the reset.
        let state = HardState { term, vote: None, commit: model.checkpoint_index };
        wal.reset(model.checkpoint_index, term, state).await.unwrap();
        model.hard_state = state;
    }

    let next = model.entries.last().map_or(model.checkpoint_index, |entry| entry.index) + 1;
    for index in next..next + count {
        let entries = vec![entry(term, index, 600)];
        let batches = vec![batch(Some((term, 3, model.hard_state.commit)), entries)];
        model.step(&Step::Append(batches.clone()));
        wal.append(&batches).await.unwrap_or_else(|error| panic!("{context}: appending: {error}"));
    }

    drop(wal);
    disk.power_cut();
    let reopened = open_and_compare(disk, &model).await;
    let (_, is_equal) =
        reopened.unwrap_or_else(|error| panic!("{context}: after further writes: {error}"));
    assert!(is_equal, "{context}: entries appended after the crash are missing");
}

/// The number of disk operations of the workload.
fn operation_count(steps: &[Step]) -> u64 {
    let disk = sim_disk(0);
    block_on(run(&disk, steps));
    disk.counters().operations
}

/// Cuts the power at each disk operation of the workload in turn. The log then has all acknowledged
/// steps, has the interrupted step in full or not at all, and can be appended to.
#[test]
fn a_power_cut_at_any_operation_loses_nothing_acknowledged() {
    let steps = workload();
    let operations = operation_count(&steps);
    assert!(operations > 100, "the workload is {operations} operations long");

    let mut torn = 0;
    for crash in 0..operations {
        for seed in 0..SEEDS_PER_CRASH {
            let context = format!("power cut at operation {crash}, seed {seed}");
            let disk = sim_disk(crash * SEEDS_PER_CRASH + seed);
            disk.arm_crash(crash);
            let (acked, in_flight) = block_on(run(&disk, &steps));
            assert!(disk.has_crashed(), "{context}: crash was not triggered");
            disk.power_cut();
            torn += disk.counters().torn_writes;

            let found = block_on(check_recovery(&disk, acked, in_flight, &context));
            block_on(check_further_appends(&disk, found, 4, &context));
        }
    }

    assert!(torn > 100, "only {torn} writes were torn");
}

/// Kills the process at each disk operation of the workload in turn. Recovery then sees unsynced
/// data in the page cache, and must make all that it uses durable.
#[test]
fn a_kill_at_any_operation_loses_nothing_acknowledged() {
    let steps = workload();
    for crash in 0..operation_count(&steps) {
        // Data recovered after a kill must also survive a later power cut. The next append, even if
        // nothing else is fsynced first, must not depend on an unsynced directory entry.
        for (cuts_power, count) in [(true, 4), (false, 1)] {
            for seed in 0..4 {
                let context = format!("kill at operation {crash}, cut {cuts_power}, seed {seed}");
                let disk = sim_disk(crash * 4 + seed);
                disk.arm_crash(crash);
                let (acked, in_flight) = block_on(run(&disk, &steps));
                disk.kill();

                let found = block_on(check_recovery(&disk, acked, in_flight, &context));
                if cuts_power {
                    disk.power_cut();
                    let again =
                        block_on(check_recovery(&disk, Some(found.clone()), None, &context));
                    assert_eq!(found, again, "{context}: recovery relied on the page cache");
                }
                block_on(check_further_appends(&disk, found, count, &context));
            }
        }
    }
}

/// Recovery itself writes, for example to truncate a torn batch. A second power cut at any point
/// during recovery must preserve all acknowledged steps.
#[test]
fn a_power_cut_during_recovery_loses_nothing_acknowledged() {
    let steps = workload();
    for crash in (0..operation_count(&steps)).step_by(3) {
        for second_crash in 0.. {
            let context =
                format!("power cut at operation {crash}, then at {second_crash} of recovery");
            let disk = sim_disk(crash + second_crash);
            disk.arm_crash(crash);
            let (acked, in_flight) = block_on(run(&disk, &steps));
            disk.power_cut();

            disk.arm_crash(second_crash);
            let checkpoint_index =
                in_flight.as_ref().or(acked.as_ref()).map_or(0, |model| model.checkpoint_index);
            let opened = open_wal(&disk, checkpoint_index);
            let crashed = disk.has_crashed();
            drop(opened);
            disk.power_cut();

            let found = block_on(check_recovery(&disk, acked, in_flight, &context));
            block_on(check_further_appends(&disk, found, 4, &context));

            // Recovery finished before the second crash, so every crash point has been tried.
            if !crashed {
                break;
            }
        }
    }
}

/// A log after all steps, with everything synced.
fn synced_log(steps: &[Step]) -> (SimDisk, Model) {
    let disk = sim_disk(7);
    let (model, in_flight) = block_on(run(&disk, steps));
    assert!(in_flight.is_none());
    disk.power_cut();
    (disk, model.unwrap())
}

/// Flips a bit in each byte of each segment in turn. Either the log reads as before, or opening it
/// fails with an error that names the segment.
#[test]
fn a_flipped_bit_anywhere_is_detected_or_harmless() {
    let (pristine, model) = synced_log(&workload());
    let files = block_on(pristine.list(&wal_dir())).unwrap();

    let mut detected = 0;
    let mut harmless = 0;
    for name in &files {
        let path = wal_dir().join(name);
        let length = block_on(pristine.file_len(&path)).unwrap();
        for offset in 0..length {
            let disk = pristine.durable_image();
            assert!(disk.flip_bit(&path, offset, (offset % 8) as u8));

            match block_on(open_and_compare(&disk, &model)) {
                Ok((_, is_equal)) => {
                    assert!(is_equal, "byte {offset} of {name} flipped: log contents differ");
                    harmless += 1;
                }
                Err(error) => {
                    let text = error.to_string();
                    assert!(text.contains(name.as_str()), "{text} does not name {name}");
                    detected += 1;
                }
            }
        }
    }

    println!("{detected} flips detected, {harmless} harmless");
    assert!(detected > 4_000, "only {detected} flips were detected");
}

/// The lengths of the segments, oldest first.
fn segment_lengths(disk: &SimDisk) -> Vec<usize> {
    let names =
        disk.list(&wal_dir()).now_or_never().expect("simulated disk should not block").unwrap();
    names.iter().map(|name| disk.durable_bytes(&wal_dir().join(name)).unwrap().len()).collect()
}

#[test]
fn segment_size_doubles_up_to_the_maximum() {
    let options = WalOptions { first_segment_bytes: 2048, ..WalOptions::equal(16384) };
    let disk = sim_disk(1);
    block_on(async {
        let mut wal = Wal::create(shared(&disk), &wal_dir(), METADATA, options).await.unwrap();
        assert_eq!((segment_lengths(&disk), wal.next_segment_bytes()), (vec![2048], 4096));

        for index in 1..40 {
            wal.append(&[batch(None, vec![entry(1, index, 1200)])]).await.unwrap();
        }
        assert_eq!(segment_lengths(&disk)[..5], [2048, 4096, 8192, 16384, 16384]);
        assert_eq!(wal.next_segment_bytes(), 16384);

        drop(wal);
        let (wal, state) = Wal::open(shared(&disk), &wal_dir(), 0, options).await.unwrap();
        assert_eq!((state.entries.len(), wal.next_segment_bytes()), (39, 16384));
    });
}

/// A copy of the disk in which parts of one write are zeros. Bit `n` of `missing` stands for the
/// `n`th sector that the write has touched.
fn tear(disk: &SimDisk, path: &Path, write: &Range<usize>, missing: u32) -> SimDisk {
    let disk = disk.durable_image();
    let file = block_on(disk.open(path)).unwrap();
    for (number, sector) in sectors(write).enumerate() {
        if missing & (1 << number) != 0 {
            let start = (sector * SECTOR_BYTES).max(write.start);
            let end = ((sector + 1) * SECTOR_BYTES).min(write.end);
            block_on(file.write_at(start as u64, &vec![0; end - start])).unwrap();
        }
    }
    disk
}

/// The numbers of the sectors that these bytes touch.
fn sectors(bytes: &Range<usize>) -> Range<usize> {
    bytes.start / SECTOR_BYTES..bytes.end.div_ceil(SECTOR_BYTES)
}

/// A power cut can tear the last batch, so recovery drops it. Earlier batches were fsynced, so the
/// same damage there is corruption. Tries every combination of missing sectors in both.
#[test]
fn torn_last_batch_is_truncated_but_torn_earlier_batch_is_rejected() {
    let first = one_entry(1, 1, 1400);
    let second = [batch(None, vec![entry(1, 2, 1400), entry(1, 3, 700)])];
    let mut only_first = Model::default();
    only_first.step(&Step::Append(first.to_vec()));

    let options = WalOptions::equal(16384);
    let disk = sim_disk(1);
    block_on(async {
        let mut wal = Wal::create(shared(&disk), &wal_dir(), METADATA, options).await.unwrap();
        wal.append(&first).await.unwrap();
        wal.append(&second).await.unwrap();
    });

    // The segment's header fills one sector, and each batch begins with the same magic number.
    let name = block_on(disk.list(&wal_dir())).unwrap().remove(0);
    let path = wal_dir().join(name);
    let bytes = disk.durable_bytes(&path).unwrap();
    let magic = &bytes[SECTOR_BYTES..][..4];
    let boundary =
        (SECTOR_BYTES + 8..bytes.len()).find(|at| bytes[*at..].starts_with(magic)).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;

    // Any tear in the last batch drops just that batch.
    let second_write = boundary..end;
    for missing in 1u32..1 << sectors(&second_write).len() {
        let disk = tear(&disk, &path, &second_write, missing);
        let opened = block_on(open_and_compare(&disk, &only_first));
        let (_, is_equal) = opened.unwrap_or_else(|error| panic!("tear {missing:b}: {error}"));
        assert!(is_equal, "tear {missing:b}: log contents differ");
    }

    // Any tear in the batch before it is reported as corruption.
    let first_write = SECTOR_BYTES..boundary;
    for missing in 1u32..1 << sectors(&first_write).len() {
        let disk = tear(&disk, &path, &first_write, missing);
        let opened = block_on(open_and_compare(&disk, &only_first));
        let rejected = opened.map(drop).expect_err("synced data is missing").to_string();
        assert!(rejected.contains("synced later"), "tear {missing:b}: {rejected}");
    }
}

fn open_without_checkpoint(disk: &SimDisk) -> (WalState, Base) {
    let replayed = block_on(detcd_storage::replay_without_checkpoint(disk, &wal_dir())).unwrap();
    let base = replayed.base;
    let (_, state) =
        block_on(Wal::from_replayed(shared(disk), &wal_dir(), OPTIONS, replayed)).unwrap();
    (state, base)
}

/// If no checkpoint is readable, `open_without_checkpoint` returns all remaining entries, and the
/// position that they follow.
#[test]
fn opening_without_a_checkpoint_reads_all_entries() {
    let steps = workload();
    let reset = steps.iter().position(|step| matches!(step, Step::Reset { .. })).unwrap();

    // After a release, only the index of that position is known.
    let (disk, model) = synced_log(&steps[..reset]);
    let (state, base) = open_without_checkpoint(&disk);
    assert!(base.index > 0 && base.index <= model.checkpoint_index, "{base:?}");
    assert_eq!(base.term, None, "the term of a released entry should be unknown");
    assert_eq!(state.entries[0].index, base.index + 1);
    assert!(state.entries.ends_with(&model.entries));
    assert_eq!(state.hard_state, model.hard_state);

    // After a reset, its term is known too.
    let (disk, model) = synced_log(&steps[..reset + 2]);
    let (state, base) = open_without_checkpoint(&disk);
    assert_eq!(base, Base { index: 30, term: Some(4) });
    assert_eq!((state.entries, state.hard_state), (model.entries, model.hard_state));
}

#[test]
fn missing_committed_entry_is_an_error_unless_checkpointed() {
    let steps = [append(Some((1, 1, 2)), vec![]), append(None, vec![entry(1, 3, 1000)])];
    let (disk, _) = synced_log(&steps);

    // The log ends at entry 3, but says that entry 4 is committed.
    let (mut wal, _) = open_wal(&disk, 0).unwrap();
    let hard_state = HardState { term: 1, vote: Some(1), commit: 4 };
    let false_commit = WalBatch { hard_state: Some(hard_state), ..WalBatch::default() };
    block_on(wal.append(&[false_commit])).unwrap();
    drop(wal);

    let opened = open_wal(&disk, 0);
    let error = opened.map(drop).expect_err("entry 4 was never written").to_string();
    assert!(error.contains("index 4 is known to be committed"), "{error}");

    // A checkpoint that contains the entry is sufficient too.
    let opened = open_wal(&disk, 4);
    assert_eq!(opened.expect("checkpoint should cover the entry").1.entries, vec![]);
}

/// A reset to index 30 may record commit index 33 for entries that arrive in the next batch. After
/// a crash between the two, the missing entries do not indicate corruption.
#[test]
fn a_log_that_ends_at_a_reset_opens_although_its_commit_index_is_higher() {
    let reset = Step::Reset {
        index: 30,
        term: 4,
        hard_state: HardState { term: 4, vote: None, commit: 33 },
    };
    let (disk, model) = synced_log(&[reset]);
    let (mut wal, is_equal) =
        block_on(open_and_compare(&disk, &model)).expect("no acknowledged entry should be missing");
    assert!(is_equal && wal.last_index() == 30);

    let next = batch(Some((5, 0, 30)), vec![entry(5, 31, 100)]);
    block_on(wal.append(&[next])).unwrap();
    drop(wal);
    let (wal, _) = block_on(open_and_compare(&disk, &model)).unwrap();
    assert_eq!(wal.last_index(), 31);
}

/// If the checkpoints are lost, only the WAL records what was committed. Releasing up to entry 19
/// therefore keeps entry 4, the last one that the WAL marks as committed.
#[test]
fn wal_release_retains_a_known_committed_entry() {
    let steps = (3..20).map(|index| append(Some((1, 1, 4)), vec![entry(1, index, 600)]));
    let (disk, _) = synced_log(&steps.collect::<Vec<_>>());

    let (mut wal, _) = open_wal(&disk, 0).unwrap();
    assert!(wal.segment_count() > 3);
    assert!(block_on(wal.release(19)).unwrap() > 0);
    drop(wal);

    let (log, base) = open_without_checkpoint(&disk);
    assert_eq!((base.term, log.hard_state.commit), (None, 4));
    assert_eq!(log.entries[0].index, 4);
}

/// After a failed fsync the on-disk state is unknown, so the WAL rejects further appends even if
/// the disk recovers.
#[test]
fn a_failed_sync_poisons_the_log() {
    let disk = sim_disk(3);
    let mut wal = create_wal(&disk);

    disk.set_faults(|faults| faults.sync_error_per_mille = 1000);
    let batches = one_entry(1, 1, 100);
    assert!(matches!(block_on(wal.append(&batches)), Err(StorageError::Io { .. })));

    disk.set_faults(|faults| faults.sync_error_per_mille = 0);
    assert!(matches!(block_on(wal.append(&batches)), Err(StorageError::Poisoned { .. })));
}

/// After a failed fsync, the page cache treats data that never reached the disk as clean. A
/// restarted process must not rely on that data.
#[test]
fn recovery_after_a_failed_fsync_relies_only_on_durable_data() {
    let steps = workload();
    for seed in 0..20 * SEEDS_PER_CRASH {
        let disk = sim_disk(seed);
        let (done, next) = steps.split_at(seed as usize % steps.len());
        let (acked, _) = block_on(run(&disk, done));
        let acked = acked.unwrap();

        // The next step's fsync fails, and the process dies.
        let opened = open_wal(&disk, acked.checkpoint_index);
        let (mut wal, _) = opened.unwrap();
        let mut in_flight = acked.clone();
        disk.set_faults(|faults| faults.sync_error_per_mille = 1000);
        if let Step::Append(batches) = &next[0] {
            in_flight.step(&next[0]);
            block_on(wal.append(batches)).expect_err("fsync should fail");
        }
        drop(wal);
        disk.kill();

        if seed % 3 == 0 {
            // The disk still has errors at the next start, or the machine crashes first.
            drop(open_wal(&disk, in_flight.checkpoint_index));
            if seed % 2 == 0 { disk.kill() } else { disk.power_cut() }
        }

        disk.set_faults(|faults| faults.sync_error_per_mille = 0);
        let context = format!("a failed sync, seed {seed}");
        let found = block_on(check_recovery(&disk, Some(acked), Some(in_flight), &context));
        block_on(check_further_appends(&disk, found, 3, &context));
    }
}

/// Recovery truncates a torn batch but the fsync fails, so the batch is gone from the page cache
/// yet still on disk. The next recovery must erase it anyway, or the remnants would corrupt the WAL
/// after another power cut.
#[test]
fn torn_batch_hidden_by_the_page_cache_is_truncated() {
    let long = one_entry(1, 1, 1000);
    for seed in 0..4 * SEEDS_PER_CRASH {
        let disk = sim_disk(seed);
        let mut wal = create_wal(&disk);
        disk.arm_crash_on(DiskOperation::SyncBegin, ".wal", 0);
        block_on(wal.append(&long)).expect_err("power cut should fail the append");
        disk.power_cut();

        // The first recovery fails to sync.
        disk.set_faults(|faults| faults.sync_error_per_mille = 1000);
        drop(open_wal(&disk, 0));
        disk.kill();

        // The second succeeds, and a shorter batch follows.
        disk.set_faults(|faults| faults.sync_error_per_mille = 0);
        let opened = open_wal(&disk, 0);
        let (mut wal, state) = opened.unwrap();
        let next = state.entries.len() as u64 + 1;
        let short = batch(Some((2, 1, 0)), vec![entry(2, next, 10)]);
        block_on(wal.append(&[short])).unwrap();

        disk.power_cut();
        let opened = open_wal(&disk, 0);
        let (_, state) = opened.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        assert_eq!(state.entries.len() as u64, next, "seed {seed}");
    }
}

/// An append fails harmlessly if there is no space for a new segment, and succeeds once space is
/// available, with no missing or duplicate entries.
#[test]
fn failed_append_on_a_full_disk_leaves_the_wal_unchanged() {
    let disk = sim_disk(3);
    disk.set_faults(|faults| faults.capacity_bytes = 3 * OPTIONS.segment_bytes);
    let mut wal = create_wal(&disk);

    let mut index = 1;
    let error = loop {
        match block_on(wal.append(&one_entry(1, index, 600))) {
            Ok(()) => index += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(error, StorageError::NoSpace { .. }), "{error}");

    disk.set_faults(|faults| faults.capacity_bytes = u64::MAX);
    block_on(wal.append(&one_entry(1, index, 600))).unwrap();

    drop(wal);
    disk.power_cut();
    let (_, state) = open_wal(&disk, 0).unwrap();
    assert_eq!(state.entries.last().map(|entry| entry.index), Some(index));
    assert_eq!(state.entries.len() as u64, index);
}

/// On a copy-on-write file system, even a write to a preallocated segment can run out of space
/// partway. The WAL then accepts a retry of that batch, but no other batch over its remnants.
#[test]
fn only_the_same_batch_can_be_retried_after_enospc_within_a_segment() {
    for repeats in [true, false] {
        let disk = sim_disk(3);
        let mut wal = create_wal(&disk);
        let capacity = OPTIONS.segment_bytes + 600;
        disk.set_faults(|faults| {
            faults.copy_on_write = true;
            faults.capacity_bytes = capacity;
        });

        let error = block_on(wal.append(&one_entry(1, 1, 900))).expect_err("only a sector fits");
        assert!(matches!(error, StorageError::NoSpace { .. }), "{error}");

        disk.set_faults(|faults| faults.capacity_bytes = u64::MAX);
        // Another term makes it a different batch.
        let term = if repeats { 1 } else { 2 };
        assert_eq!(block_on(wal.append(&one_entry(term, 1, 900))).is_ok(), repeats);

        drop(wal);
        disk.power_cut();
        let opened = open_wal(&disk, 0);
        assert_eq!(opened.unwrap().1.entries.len(), usize::from(repeats));
    }
}

#[test]
fn newer_segment_format_is_rejected_with_file_name_and_version() {
    let (disk, model) = synced_log(&workload());
    let name = block_on(disk.list(&wal_dir())).unwrap().remove(0);
    let path: &Path = &wal_dir().join(&name);
    let file = block_on(disk.open(path)).unwrap();

    // A different version with the old header checksum is just corruption.
    block_on(file.write_at(8, &9u32.to_le_bytes())).unwrap();
    let damage = block_on(open_and_compare(&disk, &model)).map(drop).expect_err("a bad checksum");
    assert!(damage.is_corruption(), "{damage}");

    // With a matching checksum, the segment must come from a later release.
    let mut header = [0; 508];
    block_on(file.read_at(0, &mut header)).unwrap();
    block_on(file.write_at(508, &crc32c::crc32c(&header).to_le_bytes())).unwrap();
    let opened = block_on(open_and_compare(&disk, &model)).map(drop);
    let error = opened.expect_err("version 9 should be unsupported").to_string();
    assert!(error.contains("version 9") && error.contains(&name), "{error}");
}
