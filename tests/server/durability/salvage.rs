//! Salvaging corrupt WALs. Whatever the corruption, a salvage produces a log that the member once
//! had, and never underreports the loss.
//!
//! A salvage rebuilds the log from what is readable, and records a `Loss`: `None`, `Entries` if it
//! still knows where the log ended, or `Unknown` if the end of the log or the vote may be lost too.

use crate::durability::disk::{shared, sim_disk};
use crate::fixture::Machine;
use bytes::Bytes;
use detcd_env::Disk;
use detcd_raft::{Entry, EntryKind, HardState, Loss};
use detcd_server::ServerConfig;
use detcd_storage::checkpoint::recover;
use detcd_storage::manifest::Manifest;
use detcd_storage::{
    DataDir, Extent, Salvage, SetAside, Vote, VoteFiles, Wal, WalBatch, WalMetadata, WalOptions,
    WalState,
};
use futures::executor::block_on;
use sim_machine::disk::SimDisk;
use std::path::{Path, PathBuf};

const METADATA: WalMetadata = WalMetadata { cluster_id: 0xc1, member_id: 0xa1 };
const OPTIONS: WalOptions = WalOptions::equal(1536);
const CHECKPOINT_INDEX: u64 = 6;
/// Entries are lost, but the member knows the last one that it had.
const KNOWN_LOSS: Loss = Loss::Entries { term: 3, index: 14 };
const HARD_STATE: HardState = HardState { term: 3, vote: Some(7), commit: 13 };

fn entry((term, index): (u64, u64)) -> Entry {
    Entry { term, index, kind: EntryKind::Normal, data: Bytes::from(vec![index as u8; 100]) }
}

/// The terms and indexes in the order in which they are written. Entry 9 is overwritten.
fn history() -> impl Iterator<Item = (u64, u64)> {
    (1..=10).map(|index| (2, index)).chain((9..=14).map(|index| (3, index)))
}

fn open(disk: &SimDisk) -> (DataDir, VoteFiles) {
    let dir = block_on(DataDir::open(shared(disk), Path::new("/data"))).unwrap();
    let votes = block_on(VoteFiles::open(shared(disk), &dir.vote_dir())).unwrap();
    (dir, votes)
}

/// The disk of a member with a checkpoint and one batch for each entry of `history`, and the
/// segments of its log.
fn member_disk(seed: u64) -> (SimDisk, Vec<Extent>) {
    let disk = sim_disk(seed);
    let (dir, mut votes) = open(&disk);
    let mut wal = block_on(Wal::create(shared(&disk), &dir.wal_dir(), METADATA, OPTIONS)).unwrap();
    for (term, index) in history() {
        // Term 2 commits nothing beyond entry 8, because term 3 overwrites entries 9 and 10.
        let commit = if term == 2 { index.min(9) - 1 } else { index - 1 };
        let hard_state = Some(HardState { term, vote: Some(7), commit });
        let batch = WalBatch { hard_state, entries: vec![entry((term, index))], reset_to: None };
        block_on(wal.append(&[batch])).unwrap();
    }

    // The last vote was before the last segment began.
    let WalMetadata { cluster_id, member_id } = METADATA;
    let end = (wal.end().0, 512);
    let vote =
        Vote { metadata: METADATA, term: 3, vote: Some(7), loss: Loss::None, is_alone: false, end };
    block_on(votes.store(vote)).unwrap();

    let manifest = Manifest {
        cluster_id,
        member_id,
        applied_index: CHECKPOINT_INDEX,
        applied_term: 2,
        ..Manifest::default()
    };
    block_on(manifest.store(&disk, &dir.checkpoint_dir())).unwrap();
    (disk, wal.extents())
}

/// Runs a member's startup recovery. Returns the loss, or `None` if the disk failed partway.
fn start(disk: &SimDisk) -> Option<Loss> {
    let dir = block_on(DataDir::open(shared(disk), Path::new("/data"))).ok()?;
    let mut votes = block_on(VoteFiles::open(shared(disk), &dir.vote_dir())).ok()?;

    let recovered = block_on(dir.check_log(&votes)).and_then(|_| block_on(recover(&dir, OPTIONS)));
    let found = match recovered {
        Err(error) if error.is_corruption() => {
            let salvage = block_on(Salvage::read(&dir, &votes)).ok()?.unwrap();
            let loss = salvage.loss.max(salvage.earlier_loss);
            block_on(salvage.write(&dir, &mut votes, loss, OPTIONS)).ok()?;
            block_on(recover(&dir, OPTIONS)).ok()?
        }
        found => found.ok()?,
    };

    let vote = votes.get().unwrap();
    check_salvaged(&found.log, &vote);
    Some(vote.loss)
}

/// Whether the log had exactly these entries after the checkpoint, at some point of `history`.
fn is_earlier_log_state(entries: &[Entry]) -> bool {
    let mut log: Vec<Entry> = Vec::new();
    for (term, index) in history() {
        log.retain(|kept| kept.index < index);
        if index > CHECKPOINT_INDEX {
            log.push(entry((term, index)));
        }
        if log == entries {
            return true;
        }
    }
    false
}

/// Checks that the salvaged log matches an earlier state of the member's log, and that the recorded
/// loss covers everything that is missing.
fn check_salvaged(log: &WalState, vote: &Vote) {
    assert!(is_earlier_log_state(&log.entries), "the log never contained {:?}", log.entries);

    let last = log.entries.last().map(|entry| (entry.term, entry.index));
    match vote.loss {
        Loss::None => assert_eq!((last, log.hard_state), (Some((3, 14)), HARD_STATE)),
        Loss::Entries { .. } => assert_eq!(vote.loss, KNOWN_LOSS),
        Loss::Unknown => {}
    }

    // Overwritten entries may come back, but never as committed ones.
    let is_overwritten = log.entries.iter().any(|entry| entry.term == 2 && entry.index > 8);
    assert!(!is_overwritten || log.hard_state.commit < 9, "{:?}", log.hard_state);
    assert!(
        vote.loss == Loss::Unknown || (log.hard_state.term, log.hard_state.vote) == (3, Some(7))
    );
}

/// Corrupts each location on a fresh disk and starts the member twice. Returns the losses in order,
/// with consecutive duplicates removed.
fn losses(
    places: impl Iterator<Item = (PathBuf, u64)>,
    corrupt: impl Fn(&SimDisk, &Path, u64) -> bool,
) -> Vec<Loss> {
    let mut losses = Vec::new();
    for (path, offset) in places {
        let (disk, _) = member_disk(1);
        assert!(corrupt(&disk, &path, offset), "no byte {offset} in {path:?}");
        losses.push(start(&disk).unwrap_or_else(|| panic!("startup failed: {offset} of {path:?}")));
        assert_eq!(start(&disk), losses.last().copied(), "loss changed after a restart");
    }
    losses.dedup();
    losses
}

/// Every `step`th byte of each segment, from the oldest to the newest, as a path and an offset.
fn log_offsets(step: usize) -> impl Iterator<Item = (PathBuf, u64)> {
    let (_, segments) = member_disk(1);
    segments.into_iter().flat_map(move |segment| {
        (0..segment.bytes).step_by(step).map(move |offset| (segment.path.clone(), offset))
    })
}

/// A bit flip in entries covered by the checkpoint loses no data, while a later flip loses entries.
/// Only a flip in the last batch also makes the end of the log and the vote uncertain.
#[test]
fn the_loss_from_a_flipped_bit_depends_on_its_place_in_the_log() {
    let found = losses(log_offsets(11), |disk, path, offset| disk.flip_bit(path, offset, 1));

    // A segment header holds no information that the surrounding batches lack.
    let (covered, after) = found.split_first().unwrap();
    let (tail, holes) = after.split_last().unwrap();
    assert_eq!((*covered, *tail), (Loss::None, Loss::Unknown));
    assert!(holes.contains(&KNOWN_LOSS) && !holes.contains(&Loss::Unknown), "{found:?}");
}

#[test]
fn bad_sector_can_make_the_extent_of_the_loss_unknown() {
    let found = losses(log_offsets(256), SimDisk::make_unreadable);

    assert!(found.contains(&Loss::Unknown), "{found:?}");
}

/// Reading a megabyte one sector at a time would delay the repair by seconds on a slow disk.
#[test]
fn set_aside_copy_finds_a_bad_sector_with_few_reads() {
    let disk = sim_disk(1);
    let (dir, _) = open(&disk);
    let name = Path::new("member/wal/0000000000000000-0000000000000001.wal");
    let file = block_on(disk.create(&dir.root().join(name))).unwrap();
    block_on(file.write_at(0, &vec![7; 1 << 20])).unwrap();
    assert!(disk.make_unreadable(&dir.root().join(name), 300_000));

    let copy = block_on(SetAside::new(&dir).save("bad sector")).unwrap();
    let reads = disk.counters().reads;
    assert!(reads < 100, "{reads} reads");

    let copied = block_on(disk.open(&copy.join(name))).unwrap();
    let bytes = block_on(copied.read(0, 1 << 20)).unwrap();
    assert_eq!(bytes.iter().filter(|byte| **byte != 7).count(), 512);
}

/// Without a quorum, a new member writes nothing after it has created its WAL.
#[tokio::test]
async fn new_member_keeps_its_identity_if_the_wal_header_is_lost() {
    let machine = Machine::with_manual_clock();
    let mut config = ServerConfig { segment_bytes: 4096, ..ServerConfig::default() };
    config.data_dir = "/data".into();
    config.initial_cluster.push(("absent".into(), vec!["http://127.0.0.1:1".into()]));
    let server = machine.run(machine.try_start(config.clone())).await.unwrap();
    machine.stop(server).await;

    let segment = Path::new("/data/member/wal/0000000000000000-0000000000000001.wal");
    let mut bytes = machine.disk.contents(segment).unwrap();
    bytes[..512].fill(0);
    machine.disk.set_contents(segment, bytes);

    let restarted = machine.run(machine.try_start(config)).await;
    assert_eq!(restarted.err().map(|error| error.to_string()), None);
}

#[test]
fn loss_from_a_deleted_segment_is_more_severe_the_newer_the_segment() {
    let each_segment_once = log_offsets(usize::MAX);
    let found = losses(each_segment_once, |disk, path, _| disk.unlink(path));

    assert_eq!(found, [Loss::None, KNOWN_LOSS, Loss::Unknown]);
}

#[test]
fn loss_from_a_truncated_segment_is_more_severe_the_later_the_truncation() {
    // Adding 3 avoids the batch boundaries, where truncation would look like the end of the log.
    let within_batches = log_offsets(40).map(|(path, offset)| (path, offset + 3));
    let found = losses(within_batches, SimDisk::truncate);

    assert_eq!(found, [Loss::None, KNOWN_LOSS, Loss::Unknown]);
}

/// The vote is stored twice. A flipped bit in one copy loses nothing. With both copies corrupt, the
/// member records that it does not know its vote.
#[test]
fn vote_is_lost_only_if_both_vote_files_are_corrupt() {
    let paths = ["/data/member/vote.0", "/data/member/vote.1"].map(PathBuf::from);
    // A vote record is 108 bytes long.
    let places = paths.iter().flat_map(|path| (0..108).map(move |at| (path.clone(), at)));

    let in_one = losses(places.clone(), |disk, path, at| disk.flip_bit(path, at, 0));
    assert_eq!(in_one, [Loss::None]);

    let in_both =
        losses(places.take(20), |disk, _, at| paths.iter().all(|path| disk.flip_bit(path, at, 0)));
    assert_eq!(in_both, [Loss::Unknown]);
}

/// A salvage replaces a corrupt log with a shorter, valid one. Wherever a power cut interrupts it,
/// the next start still knows that entries were lost.
#[test]
fn a_crash_at_any_step_of_a_salvage_does_not_hide_the_loss() {
    for seed in 0..8 {
        for operation in 0.. {
            let (disk, extents) = member_disk(seed);
            assert!(disk.flip_bit(&extents[2].path, 600, 0));

            disk.arm_crash(operation);
            let first = start(&disk);
            disk.power_cut();
            assert_eq!(start(&disk), Some(KNOWN_LOSS), "seed {seed}, operation {operation}");

            // The old segments are kept until the member has recovered.
            let names = block_on(disk.list(extents[0].path.parent().unwrap())).unwrap();
            let kept = names.iter().filter(|name| name.ends_with(".damaged")).count();
            assert!(kept >= extents.len(), "seed {seed}, operation {operation}: {names:?}");

            // The salvage finished before the crash, so every crash point has been tried.
            if first.is_some() {
                assert!(operation > 10, "only {operation} steps");
                break;
            }
        }
    }
}

/// A salvage writes the whole log as one batch, so a later lost sector looks like a torn final
/// write. Because the entries were acknowledged, the member must still record a loss.
#[test]
fn corruption_in_a_salvaged_wal_is_not_mistaken_for_a_torn_write() {
    let (disk, extents) = member_disk(1);
    assert!(disk.flip_bit(&extents[0].path, 20, 0));
    assert_eq!(start(&disk), Some(Loss::None));

    let dir = open(&disk).0.wal_dir();
    let new = block_on(disk.list(&dir))
        .unwrap()
        .into_iter()
        .rfind(|name| name.ends_with(".wal"))
        .unwrap();
    assert!(disk.zero(&dir.join(new), 1024, 512));
    assert_eq!(start(&disk), Some(Loss::Unknown));
}

/// A log that is truncated between two batches looks whole. The vote files record where it ended,
/// and so reveal the loss.
#[test]
fn vote_files_reveal_wal_truncation() {
    let (disk, extents) = member_disk(1);
    let (dir, mut votes) = open(&disk);
    let end = block_on(recover(&dir, OPTIONS)).unwrap().wal.end();
    block_on(votes.store(Vote { term: 4, end, ..votes.get().unwrap() })).unwrap();

    assert!(disk.truncate(&extents.last().unwrap().path, 512));
    assert!(block_on(recover(&dir, OPTIONS)).is_err_and(|error| error.is_corruption()));
    assert_eq!(block_on(Salvage::read(&dir, &votes)).unwrap().unwrap().loss, Loss::Unknown);
}

/// The vote files prove that the last batch was durable, so it must not be erased as a torn write.
#[test]
fn failed_recovery_does_not_change_the_log() {
    let (disk, extents) = member_disk(1);
    let (dir, mut votes) = open(&disk);
    let end = block_on(recover(&dir, OPTIONS)).unwrap().wal.end();
    block_on(votes.store(Vote { term: 4, end, ..votes.get().unwrap() })).unwrap();

    let last = extents.last().unwrap();
    assert!(disk.zero(&last.path, (last.bytes - 1) / 512 * 512, 512));
    let damaged = disk.durable_bytes(&last.path);

    assert!(block_on(recover(&dir, OPTIONS)).is_err_and(|error| error.is_corruption()));
    assert_eq!(disk.durable_bytes(&last.path), damaged);
}

/// A value may contain a sector of zeros, which is also what a torn write leaves behind.
#[test]
fn last_record_with_zeros_and_an_unreadable_block_is_not_torn() {
    let disk = sim_disk(1);
    let (dir, mut votes) = open(&disk);
    let options = WalOptions::equal(64 << 10);
    let mut wal = block_on(Wal::create(shared(&disk), &dir.wal_dir(), METADATA, options)).unwrap();
    let end = wal.end();
    let vote =
        Vote { metadata: METADATA, term: 3, vote: Some(7), loss: Loss::None, is_alone: false, end };
    block_on(votes.store(vote)).unwrap();

    let data = [vec![0; 2048], vec![1; 10_000]].concat().into();
    let entries = vec![Entry { data, ..entry((3, 1)) }];
    block_on(wal.append(&[WalBatch { entries, ..WalBatch::default() }])).unwrap();
    assert!(disk.make_unreadable(&wal.extents()[0].path, 8192));

    assert_eq!(block_on(Salvage::read(&dir, &votes)).unwrap().unwrap().loss, Loss::Unknown);
}

/// The salvaged log lacks the entries that added the other voters, so it lists only this member.
#[test]
fn corrupt_vote_files_do_not_hide_an_earlier_loss_of_a_founder() {
    let (disk, extents) = member_disk(1);
    let (dir, _) = open(&disk);
    let mut manifest = block_on(Manifest::load(&disk, &dir.checkpoint_dir(), 0)).unwrap();
    manifest.sequence = 1;
    manifest.conf_state.voters.insert(METADATA.member_id);
    block_on(manifest.store(&disk, &dir.checkpoint_dir())).unwrap();
    drop(dir);

    assert!(disk.flip_bit(&extents[2].path, 600, 0));
    assert_eq!(start(&disk), Some(KNOWN_LOSS));

    for name in ["/data/member/vote.0", "/data/member/vote.1"] {
        assert!(disk.flip_bit(Path::new(name), 40, 0));
    }
    assert_eq!(start(&disk), Some(Loss::Unknown));
}

/// An entry of term 2 was overwritten by entries of term 1, the first of which is in the gap.
#[test]
fn overwritten_entry_of_a_later_term_is_not_kept() {
    let disk = sim_disk(1);
    let (dir, votes) = open(&disk);
    let options = WalOptions::equal(64 << 10);
    let mut wal = block_on(Wal::create(shared(&disk), &dir.wal_dir(), METADATA, options)).unwrap();
    let mut offsets = Vec::new();
    for id in [(1, 1), (2, 2), (1, 2), (1, 3)] {
        offsets.push((wal.extents().pop().unwrap().path, wal.end().1));
        let hard_state = Some(HardState { term: 3, vote: None, commit: 1 });
        let batch = WalBatch { hard_state, entries: vec![entry(id)], reset_to: None };
        block_on(wal.append(&[batch])).unwrap();
    }
    assert!(disk.flip_bit(&offsets[2].0, offsets[2].1 + 130, 0));

    let salvage = block_on(Salvage::read(&dir, &votes)).unwrap().unwrap();
    assert_eq!(salvage.loss, Loss::Entries { term: 1, index: 3 });
    assert_eq!(salvage.last_kept_entry(), (1, 1));
}

/// Extents tell the scrub which segment bytes to check. Recovery must find the same extents as the
/// writer, even after the log is losslessly rewritten into one segment.
#[test]
fn extents_describe_the_segments_and_a_rewrite_replaces_them() {
    let (disk, written) = member_disk(1);
    let (dir, _) = open(&disk);
    let mut found = block_on(recover(&dir, OPTIONS)).unwrap();
    assert_eq!(found.wal.extents(), written);

    let old = block_on(found.wal.rewrite((CHECKPOINT_INDEX, 2), found.log.entries)).unwrap();
    assert_eq!(block_on(old.remove()).unwrap(), written.len());
    let rewritten = found.wal.extents();
    assert_eq!(block_on(disk.list(&dir.wal_dir())).unwrap().len(), 1);

    disk.power_cut();
    assert_eq!(block_on(recover(&dir, OPTIONS)).unwrap().wal.extents(), rewritten);
    assert_eq!(start(&disk), Some(Loss::None));
}

/// Storing a vote is durable even if nothing has changed but the number of the last segment.
#[test]
fn vote_that_changes_only_the_last_segment_is_durable() {
    let (disk, _) = member_disk(1);
    let (_dir, mut votes) = open(&disk);
    let mut vote = votes.get().unwrap();
    block_on(votes.store(vote)).unwrap();

    vote.end.0 += 1;
    block_on(votes.store(vote)).unwrap();

    let (_, found) = open(&disk.durable_image());
    assert_eq!(found.get(), Some(vote));
}
