//! Tests of damaged logs: whatever is damaged, a salvage keeps a log that the member once had, and
//! never claims less than the member has lost.

use crate::{shared, sim_disk};
use bytes::Bytes;
use detcd_env::Disk;
use detcd_raft::{Entry, EntryKind, HardState, Loss};
use detcd_storage::checkpoint::recover;
use detcd_storage::manifest::Manifest;
use detcd_storage::{
    DataDir, Extent, Salvage, Vote, VoteFiles, Wal, WalBatch, WalMetadata, WalOptions,
};
use futures::executor::block_on;
use sim_machine::disk::SimDisk;
use std::path::{Path, PathBuf};

const METADATA: WalMetadata = WalMetadata { cluster_id: 0xc1, member_id: 0xa1 };
const OPTIONS: WalOptions = WalOptions::equal(1536);
const CHECKPOINT: u64 = 6;
const LAST: Loss = Loss::Entries { term: 3, index: 14 };
const HARD_STATE: HardState = HardState { term: 3, vote: 7, commit: 13 };

fn entry((term, index): (u64, u64)) -> Entry {
    Entry { term, index, kind: EntryKind::Normal, data: Bytes::from(vec![index as u8; 100]) }
}

/// The terms and indexes in the order in which they are written. Entry 9 is overwritten.
fn history() -> impl Iterator<Item = (u64, u64)> {
    (1..=10).map(|index| (2, index)).chain((9..=14).map(|index| (3, index)))
}

fn open(disk: &SimDisk) -> (DataDir, VoteFiles) {
    let dir = block_on(DataDir::open(shared(disk), Path::new("/data"))).expect("it opens");
    let votes = block_on(VoteFiles::open(shared(disk), &dir.beside_wal())).expect("they open");
    (dir, votes)
}

/// A member with a checkpoint and one batch for each entry of `history`.
fn member(seed: u64) -> (SimDisk, Vec<Extent>) {
    let disk = sim_disk(seed);
    let (dir, mut votes) = open(&disk);
    let mut wal = block_on(Wal::create(shared(&disk), &dir.wal_dir(), METADATA, OPTIONS)).unwrap();
    for (term, index) in history() {
        let commit = if term == 2 { index.min(9) - 1 } else { index - 1 };
        let hard_state = Some(HardState { term, vote: 7, commit });
        let batch = WalBatch { hard_state, entries: vec![entry((term, index))], restart: None };
        block_on(wal.append(&[batch])).unwrap();
    }
    // The last vote was before the last segment began.
    let (WalMetadata { cluster_id, member_id }, end) = (METADATA, (wal.end().0, 512));
    let vote =
        Vote { metadata: METADATA, term: 3, vote: 7, loss: Loss::None, is_alone: false, end };
    block_on(votes.store(vote)).unwrap();
    let (applied_index, applied_term) = (CHECKPOINT, 2);
    let manifest =
        Manifest { cluster_id, member_id, applied_index, applied_term, ..Manifest::default() };
    block_on(manifest.store(&disk, &dir.checkpoint_dir())).unwrap();
    (disk, wal.extents())
}

/// Starts as a member does. Returns the loss, or None if the disk failed on the way.
fn start(disk: &SimDisk) -> Option<Loss> {
    let dir = block_on(DataDir::open(shared(disk), Path::new("/data"))).ok()?;
    let mut votes = block_on(VoteFiles::open(shared(disk), &dir.beside_wal())).ok()?;
    let found = match block_on(dir.check_log(&votes)).and_then(|_| block_on(recover(&dir, OPTIONS)))
    {
        Err(error) if error.is_damage() => {
            let salvage = block_on(Salvage::read(&dir, &votes)).ok()?.expect("it has an owner");
            let loss = salvage.loss.max(salvage.earlier_loss);
            block_on(salvage.write(&dir, &mut votes, loss, OPTIONS)).ok()?;
            block_on(recover(&dir, OPTIONS)).ok()?
        }
        found => found.ok()?,
    };
    let (log, vote) = (found.log, votes.get().expect("a vote"));
    let mut logs = history().scan(Vec::new(), |log: &mut Vec<Entry>, next| {
        log.retain(|kept| kept.index < next.1);
        log.extend((next.1 > CHECKPOINT).then(|| entry(next)));
        Some(log.clone())
    });
    assert!(logs.any(|earlier| earlier == log.entries), "it never had {:?}", log.entries);
    let last = log.entries.last().map(|entry| (entry.term, entry.index));
    match vote.loss {
        Loss::None => assert_eq!((last, log.hard_state), (Some((3, 14)), HARD_STATE)),
        Loss::Entries { .. } => assert_eq!(vote.loss, LAST),
        Loss::Unknown => {}
    }
    let is_overwritten = log.entries.iter().any(|entry| entry.term == 2 && entry.index > 8);
    assert!(!is_overwritten || log.hard_state.commit < 9, "{:?}", log.hard_state);
    assert!(vote.loss == Loss::Unknown || (log.hard_state.term, log.hard_state.vote) == (3, 7));
    Some(vote.loss)
}

/// The losses after `damage` to each of these places, without repetitions.
fn losses(
    places: impl Iterator<Item = (PathBuf, u64)>,
    damage: impl Fn(&SimDisk, &Path, u64) -> bool,
) -> Vec<Loss> {
    let mut losses = Vec::new();
    for (path, offset) in places {
        let (disk, _) = member(1);
        assert!(damage(&disk, &path, offset), "no byte {offset} in {path:?}");
        losses.push(start(&disk).unwrap_or_else(|| panic!("no start: {offset} of {path:?}")));
        assert_eq!(start(&disk), losses.last().copied(), "the second start");
    }
    losses.dedup();
    losses
}

fn every(step: usize) -> impl Iterator<Item = (PathBuf, u64)> {
    let bytes = move |it: Extent| (0..it.bytes).step_by(step).map(move |at| (it.path.clone(), at));
    member(1).1.into_iter().flat_map(bytes)
}

#[test]
fn a_flipped_bit_costs_nothing_before_the_checkpoint_and_the_vote_only_in_the_last_batch() {
    let found = losses(every(11), |disk, path, offset| disk.rot(path, offset, 1));
    // The header of a segment has nothing that the batches around it lack.
    let (covered, after) = found.split_first().expect("many bytes");
    let (tail, holes) = after.split_last().expect("several outcomes");
    assert_eq!((*covered, *tail), (Loss::None, Loss::Unknown));
    assert!(holes.contains(&LAST) && !holes.contains(&Loss::Unknown), "{found:?}");
}

#[test]
fn bad_sectors_and_lost_segments_are_noticed() {
    assert!(losses(every(256), SimDisk::make_unreadable).contains(&Loss::Unknown));
    let found = losses(every(usize::MAX), |disk, path, _| disk.vanish(path));
    assert_eq!(found, [Loss::None, LAST, Loss::Unknown]);
    // A cut exactly between two batches of the last segment looks like the end of the log.
    let within = every(40).map(|(path, offset)| (path, offset + 3));
    assert_eq!(losses(within, SimDisk::cut), [Loss::None, LAST, Loss::Unknown]);
}

#[test]
fn one_vote_file_may_be_damaged_but_not_both() {
    let paths = ["/data/member/vote.0", "/data/member/vote.1"].map(PathBuf::from);
    let places = || paths.iter().flat_map(|path| (0..108).map(move |at| (path.clone(), at)));
    assert_eq!(losses(places(), |disk, path, at| disk.rot(path, at, 0)), [Loss::None]);
    let both = |disk: &SimDisk, _: &Path, at| paths.iter().all(|path| disk.rot(path, at, 0));
    assert_eq!(losses(places().take(20), both), [Loss::Unknown]);
}

#[test]
fn a_crash_at_any_step_of_a_salvage_does_not_hide_the_loss() {
    for seed in 0..8 {
        for operation in 0.. {
            let (disk, extents) = member(seed);
            assert!(disk.rot(&extents[2].path, 600, 0));
            disk.arm_crash(operation);
            let first = start(&disk);
            disk.power_cut();
            assert_eq!(start(&disk), Some(LAST), "seed {seed}, operation {operation}");
            if first.is_some() {
                assert!(operation > 10, "only {operation} steps");
                break;
            }
        }
    }
}

#[test]
fn the_only_batch_of_a_repaired_log_is_not_taken_for_a_torn_one() {
    let (disk, extents) = member(1);
    assert!(disk.rot(&extents[0].path, 20, 0));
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

#[test]
fn the_vote_files_show_that_a_log_was_longer() {
    let (disk, extents) = member(1);
    let (dir, mut votes) = open(&disk);
    let end = block_on(recover(&dir, OPTIONS)).unwrap().wal.end();
    block_on(votes.store(Vote { term: 4, end, ..votes.get().unwrap() })).unwrap();
    assert!(disk.cut(&extents.last().unwrap().path, 512));
    let wal = block_on(recover(&dir, OPTIONS)).expect("it looks whole").wal;
    assert!(votes.check_end(&wal).is_err_and(|error| error.is_damage()));
    assert_eq!(block_on(Salvage::read(&dir, &votes)).unwrap().unwrap().loss, Loss::Unknown);
}

#[test]
fn extents_describe_the_segments_and_a_rewrite_replaces_them() {
    let (disk, written) = member(1);
    let (dir, _) = open(&disk);
    let mut found = block_on(recover(&dir, OPTIONS)).unwrap();
    assert_eq!(found.wal.extents(), written);
    let old = block_on(found.wal.rewrite((CHECKPOINT, 2), found.log.entries)).unwrap();
    assert_eq!(block_on(old.remove()).unwrap(), written.len());
    let rewritten = found.wal.extents();
    assert_eq!(block_on(disk.list(&dir.wal_dir())).unwrap().len(), 1);
    disk.power_cut();
    assert_eq!(block_on(recover(&dir, OPTIONS)).unwrap().wal.extents(), rewritten);
    assert_eq!(start(&disk), Some(Loss::None));
}

#[test]
fn the_vote_files_name_a_new_segment_even_after_a_power_cut() {
    let (disk, _) = member(1);
    let (_dir, mut votes) = open(&disk);
    let mut vote = votes.get().unwrap();
    block_on(votes.store(vote)).unwrap();

    vote.end.0 += 1;
    block_on(votes.store(vote)).unwrap();

    let (_, found) = open(&disk.durable_image());
    assert_eq!(found.get(), Some(vote));
}
