//! Tests that each fault behaves as documented, and that only faults meant to destroy synced data
//! do so.

use super::errors::{ErrorRule, Syscall};
use super::faults::{DiskFaults, Operation};
use super::injection::InjectedErrors;
use super::*;
use bytes::Bytes;
use detcd_env::{Disk, File};
use futures::FutureExt;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

/// Resolves a future from a zero-latency disk, which is ready on the first poll.
fn ready<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().expect("this disk takes no time")
}

/// A disk without latency or faults that has the durable, empty directory `/d`.
fn disk(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed, "test", DiskFaults::none());
    ready(disk.create_dir_all(Path::new("/d"))).unwrap();
    ready(disk.sync_dir(Path::new("/"))).unwrap();
    disk
}

fn path(name: &str) -> PathBuf {
    Path::new("/d").join(name)
}

/// Creates a file of `len` bytes, each set to 1, and syncs both the file and its directory.
fn durable_file(disk: &SimDisk, name: &str, len: usize) -> Arc<dyn File> {
    let file = ready(disk.create(&path(name))).unwrap();
    ready(file.write_and_sync(0, Bytes::from(vec![1; len]))).unwrap();
    ready(disk.sync_dir(Path::new("/d"))).unwrap();
    file
}

/// The file `/d/{name}` as a reader sees it, including unsynced changes.
fn contents(disk: &SimDisk, name: &str) -> Vec<u8> {
    let file = ready(disk.open(&path(name))).unwrap();
    let mut bytes = vec![0; ready(file.len()).unwrap() as usize];
    ready(file.read_at(0, &mut bytes)).unwrap();
    bytes
}

#[test]
fn power_cut_keeps_synced_data_and_arbitrary_unsynced_sectors() {
    let mut kept = 0;
    let mut lost = 0;
    let mut torn = 0;
    for seed in 0..200 {
        let disk = disk(seed);
        let file = durable_file(&disk, "a", 4096);
        ready(file.write_at(1024, &[2; 2048])).unwrap();
        assert_eq!(contents(&disk, "a")[1024..3072], [2; 2048], "reads should see the page cache");
        assert_eq!(disk.durable_bytes(&path("a")).unwrap(), vec![1; 4096]);

        disk.power_cut();
        let bytes = contents(&disk, "a");
        assert_eq!(bytes[..1024], [1; 1024]);
        assert_eq!(bytes[3072..], [1; 1024]);

        // Each of the four unsynced sectors has either its old or its new contents.
        let sectors: Vec<&[u8]> = bytes[1024..3072].chunks(512).collect();
        assert!(sectors.iter().all(|sector| **sector == [1; 512] || **sector == [2; 512]));
        match sectors.iter().filter(|sector| sector[0] == 2).count() {
            0 => lost += 1,
            4 => kept += 1,
            _ => torn += 1,
        }
    }

    // All three outcomes must be common.
    assert!(kept > 20 && lost > 20 && torn > 20, "{kept} kept, {lost} lost, {torn} torn");
}

#[test]
fn kill_keeps_the_page_cache_and_invalidates_handles() {
    let disk = disk(1);
    let file = durable_file(&disk, "a", 10);
    ready(file.write_at(0, &[2; 10])).unwrap();

    disk.kill();

    assert_eq!(contents(&disk, "a"), [2; 10]);
    assert!(ready(file.write_at(0, &[3; 10])).is_err());
}

#[test]
fn kill_releases_file_locks() {
    let disk = disk(1);
    let try_lock = || ready(disk.lock(&path("lock")));
    let old_lock = try_lock().unwrap();
    assert!(try_lock().is_err());

    disk.kill();
    let new_lock = try_lock().unwrap();

    // The killed process's guard must not release the new process's lock.
    drop(old_lock);
    assert!(try_lock().is_err());

    drop(new_lock);
    assert!(try_lock().is_ok());
}

#[test]
fn directory_entries_are_durable_after_directory_sync() {
    let mut old = 0;
    let mut new = 0;
    for seed in 0..100 {
        let disk = disk(seed);

        // An unsynced rename may be kept or lost, but the file has exactly one of its names.
        durable_file(&disk, "a.tmp", 10);
        ready(disk.rename(&path("a.tmp"), &path("a"))).unwrap();
        disk.power_cut();
        match ready(disk.list(Path::new("/d"))).unwrap().as_slice() {
            [name] if name == "a" => new += 1,
            [name] if name == "a.tmp" => old += 1,
            names => panic!("{names:?}"),
        }

        // A synced rename always survives.
        let name = ready(disk.list(Path::new("/d"))).unwrap().remove(0);
        ready(disk.rename(&path(&name), &path("b"))).unwrap();
        ready(disk.sync_dir(Path::new("/d"))).unwrap();
        disk.power_cut();
        assert_eq!(ready(disk.list(Path::new("/d"))).unwrap(), ["b"]);
    }
    assert!(old > 20 && new > 20, "{old} lost, {new} kept");
}

#[test]
fn unsynced_directory_may_be_lost_with_its_contents() {
    let mut gone = 0;
    for seed in 0..50 {
        let disk = disk(seed);

        // The file and `sub` are synced, but not `/d`, which holds the entry for `sub`.
        ready(disk.create_dir_all(&path("sub"))).unwrap();
        let file = ready(disk.create(&path("sub/a"))).unwrap();
        ready(file.sync()).unwrap();
        ready(disk.sync_dir(&path("sub"))).unwrap();
        disk.power_cut();

        // The file survives exactly if its directory does.
        let exists = ready(disk.exists(&path("sub"))).unwrap();
        assert_eq!(ready(disk.exists(&path("sub/a"))).unwrap(), exists);
        gone += u64::from(!exists);
    }
    assert!(gone > 5 && gone < 45, "{gone} of 50 lost");
}

#[test]
fn fsync_retry_succeeds_without_persisting_lost_data() {
    let mut lost = 0;
    for seed in 0..50 {
        let disk = disk(seed);
        let file = durable_file(&disk, "a", 2048);
        disk.set_faults(|faults| faults.sync_error_per_mille = 1000);
        ready(file.write_at(0, &[2; 2048])).unwrap();
        assert!(ready(file.sync()).is_err());

        disk.set_faults(|faults| faults.sync_error_per_mille = 0);
        ready(file.sync()).expect("the pages count as clean");
        assert_eq!(contents(&disk, "a"), [2; 2048], "the cache still has it");

        disk.power_cut();
        lost += u64::from(contents(&disk, "a") != [2; 2048]);
    }
    assert!(lost > 20, "{lost} of 50 lost");
}

#[test]
fn armed_crash_fires_at_the_scheduled_operation() {
    let disk = disk(1);
    let crashes = Arc::new(AtomicU64::new(0));
    let seen = crashes.clone();
    disk.on_crash(move || {
        seen.fetch_add(1, Ordering::Relaxed);
    });
    let file = durable_file(&disk, "a", 512);

    disk.arm_crash(2);
    ready(file.write_at(0, &[2; 512])).unwrap();
    ready(file.write_at(0, &[3; 512])).unwrap();
    assert!(!disk.has_crashed());

    // The third operation and all later ones fail, but the hook runs only once.
    assert!(ready(file.write_at(0, &[4; 512])).is_err());
    assert!(disk.has_crashed());
    assert!(ready(file.len()).is_err());
    assert!(ready(disk.list(Path::new("/d"))).is_err());
    assert_eq!(crashes.load(Ordering::Relaxed), 1);

    disk.kill();
    assert_eq!(contents(&disk, "a"), [3; 512]);
}

#[test]
fn crash_at_the_end_of_an_fsync_fails_it_but_keeps_its_data() {
    let disk = disk(1);
    let file = durable_file(&disk, "a", 512);
    disk.arm_crash_on(Operation::SyncEnd, "/d/a", 0);

    // Operations on other files do not trigger the crash.
    let other = ready(disk.create(&path("b"))).unwrap();
    ready(other.sync()).unwrap();

    assert!(ready(file.write_and_sync(0, Bytes::from_static(b"x"))).is_err());
    assert!(disk.has_crashed());
    assert_eq!(disk.durable_bytes(&path("a")).unwrap()[0], b'x');
}

#[test]
fn full_disk_rejects_only_growth() {
    let disk = disk(1);
    disk.set_faults(|faults| faults.capacity_bytes = 1000);
    let file = durable_file(&disk, "a", 900);
    assert_eq!(ready(disk.free_bytes(Path::new("/d"))).unwrap(), 100);

    let write_error = ready(file.write_at(850, &[2; 200])).unwrap_err();
    let allocate_error = ready(file.allocate(1001)).unwrap_err();
    assert_eq!(write_error.kind(), io::ErrorKind::StorageFull);
    assert_eq!(allocate_error.kind(), io::ErrorKind::StorageFull);

    ready(file.write_at(850, &[2; 150])).expect("write within the capacity should succeed");

    // A removed file keeps its space until it is closed.
    ready(disk.remove(&path("a"))).unwrap();
    assert_eq!(ready(disk.free_bytes(Path::new("/d"))).unwrap(), 0);

    drop(file);
    assert_eq!(ready(disk.free_bytes(Path::new("/d"))).unwrap(), 1000);
    assert_eq!(disk.counters().full, 2);
}

#[test]
fn bit_flip_changes_one_bit_of_an_existing_byte() {
    let disk = disk(3);
    durable_file(&disk, "a", 8192);

    assert!(disk.flip_bit(&path("a"), 50, 1));
    assert!(!disk.flip_bit(&path("a"), 8192, 0), "offset is past the end");

    // The byte was 1, and now also has bit 1 set.
    assert_eq!(contents(&disk, "a")[50], 0b11);
    assert_eq!(disk.counters().flipped_bits, 1);
}

#[test]
fn misdirected_fsync_succeeds_and_stays_within_the_file() {
    let disk = disk(3);
    let file = durable_file(&disk, "a", 8192);
    disk.set_faults(|faults| faults.misdirect_per_mille = 1000);

    ready(file.write_and_sync(512, Bytes::from(vec![9; 512]))).unwrap();

    let durable = disk.durable_bytes(&path("a")).unwrap();
    assert_eq!(durable.iter().filter(|byte| **byte == 9).count(), 512);
    assert_eq!(durable.len(), 8192);
    assert_eq!(disk.counters().misdirected, 1);
}

#[test]
fn misdirected_write_leaves_zeros_at_the_intended_offset() {
    let disk = disk(3);
    let file = durable_file(&disk, "a", 2048);
    durable_file(&disk, "b", 2048);
    ready(file.write_at(512, &[9; 512])).unwrap();
    ready(file.sync()).unwrap();

    // The sector of nines moves from `a` to `b`.
    assert!(disk.misdirect((&path("a"), 512), (&path("b"), 1024), 512));
    assert_eq!(disk.durable_bytes(&path("a")).unwrap()[512..1024], [0; 512]);
    assert_eq!(contents(&disk, "b")[1024..1536], [9; 512]);

    disk.power_cut();
    assert_eq!(contents(&disk, "b")[1024..1536], [9; 512], "it is durable");
    assert!(!disk.misdirect((&path("a"), 2000), (&path("b"), 0), 512), "offset is past the end");
    assert!(!disk.misdirect((&path("a"), 0), (&path("c"), 0), 512), "there is no such file");
}

#[test]
fn failed_writes_and_reads_have_no_effect() {
    let disk = disk(3);
    let file = durable_file(&disk, "a", 100);
    disk.set_faults(|faults| {
        faults.write_error_per_mille = 1000;
        faults.read_error_per_mille = 1000;
    });
    assert!(ready(file.write_at(0, &[7; 100])).is_err());
    assert!(ready(file.read_at(0, &mut [0; 10])).is_err());

    disk.set_faults(|faults| *faults = DiskFaults::none());
    assert_eq!(contents(&disk, "a"), [1; 100]);
}

#[test]
fn a_durable_image_holds_synced_data_and_is_independent() {
    let disk = disk(3);
    let file = durable_file(&disk, "a", 100);
    ready(file.write_at(0, &[2; 100])).unwrap();
    ready(disk.create(&path("b"))).unwrap();

    // The image has neither the unsynced write nor the unsynced new file.
    let image = disk.durable_image();
    assert_eq!(ready(image.list(Path::new("/d"))).unwrap(), ["a"]);
    assert_eq!(contents(&image, "a"), [1; 100]);

    // Changing the image does not affect the disk.
    ready(image.remove(&path("a"))).unwrap();
    assert_eq!(contents(&disk, "a"), [2; 100]);
}

#[test]
fn disk_is_deterministic_for_a_seed() {
    let history = |seed| {
        let disk = disk(seed);
        let file = durable_file(&disk, "a", 20_000);
        ready(file.write_at(100, &[2; 15_000])).unwrap();
        ready(file.set_len(18_000)).unwrap();
        ready(file.write_at(9_000, &[3; 12_000])).unwrap();
        disk.power_cut();
        (contents(&disk, "a"), disk.counters())
    };

    // The same seed loses the same data in a power cut, and some other seed does not.
    assert_eq!(history(4), history(4));
    assert!((5..20).any(|seed| history(seed) != history(4)));
}

#[tokio::test]
async fn sync_incurs_latency_and_blocks_during_a_stall() {
    let disk = disk(1);
    let file = durable_file(&disk, "a", 100);
    let latency = Duration::from_millis(5);
    disk.set_faults(|faults| faults.sync_latency = latency..latency);
    let start = Instant::now();
    file.sync().await.unwrap();
    assert!(start.elapsed() >= latency);

    // The second fsync returns only when the stall ends.
    let stall = disk.stall(super::Stalled::Device);
    let mut sync = file.sync();
    assert!(tokio::time::timeout(4 * latency, &mut sync).await.is_err());
    drop(stall);
    sync.await.unwrap();
}

#[tokio::test]
async fn power_cut_fails_an_fsync_in_progress() {
    let disk = disk(1);
    let file = durable_file(&disk, "a", 100);
    // The latency is high enough that the fsync cannot finish first, even on a busy host.
    let latency = Duration::from_millis(500);
    disk.set_faults(|faults| faults.sync_latency = latency..latency);

    let sync = file.write_and_sync(0, Bytes::from_static(b"late"));
    let power_cut = async {
        tokio::time::sleep(Duration::from_millis(1)).await;
        disk.power_cut();
    };
    let (synced, ()) = futures::join!(sync, power_cut);

    assert!(synced.is_err());
}

#[test]
fn a_bad_sector_fails_its_reads_until_it_is_written() {
    let disk = disk(1);
    disk.set_faults(|faults| faults.sector_bytes = 4096);
    durable_file(&disk, "a", 3 * 4096);
    assert!(disk.make_unreadable(&path("a"), 5000));
    assert!(!disk.make_unreadable(&path("a"), 3 * 4096), "offset is past the end");

    disk.power_cut();

    // Only reads that touch the second sector fail.
    let file = ready(disk.durable_image().open(&path("a"))).unwrap();
    let read_fails = |offset, bytes| ready(file.read_at(offset, &mut vec![0; bytes])).is_err();
    assert!(!read_fails(0, 4096));
    assert!(read_fails(4095, 2));
    assert!(read_fails(8191, 1));
    assert!(!read_fails(8192, 4096));

    // A partial overwrite does not repair the sector, but a complete one does.
    ready(file.write_at(4097, &[2; 4095])).unwrap();
    assert!(read_fails(4096, 4096));

    ready(file.write_at(4096, &[2; 4096])).unwrap();
    assert!(!read_fails(0, 3 * 4096));
}

#[test]
fn truncation_zeroing_deletion_and_replacement_are_durable() {
    let disk = disk(1);
    let files = ["a", "b", "c"].map(|name| durable_file(&disk, name, 4));

    assert!(disk.truncate(&path("a"), 3));
    assert!(disk.zero(&path("a"), 1, 9));
    assert!(disk.unlink(&path("b")));

    disk.replace(&path("c"), &[7]);

    // Open handles still refer to the deleted and the replaced file.
    assert_eq!(files.map(|file| ready(file.len()).unwrap()), [3, 4, 4]);

    disk.power_cut();
    assert_eq!(ready(disk.list(Path::new("/d"))).unwrap(), ["a", "c"]);
    assert_eq!([contents(&disk, "a"), contents(&disk, "c")], [vec![1, 0, 0], vec![7]]);
}

#[test]
fn full_copy_on_write_disk_rejects_overwrites_and_new_directory_entries() {
    let disk = disk(1);
    let file = durable_file(&disk, "a", 2048);
    disk.set_faults(|faults| {
        faults.copy_on_write = true;
        faults.capacity_bytes = 2048 + 600;
    });
    let kind = |result: io::Result<()>| result.map_err(|error| error.kind());
    // Only the first of the two sectors fits into the free space.
    assert_eq!(kind(ready(file.write_at(0, &[2; 1024]))), Err(io::ErrorKind::StorageFull));
    assert_eq!(contents(&disk, "a")[511..513], [2, 1]);

    // Without any free space, even a new name is rejected.
    disk.set_faults(|faults| faults.capacity_bytes = 2048);
    assert_eq!(kind(ready(disk.create(&path("b"))).map(drop)), Err(io::ErrorKind::StorageFull));
    assert_eq!(kind(ready(disk.rename(&path("a"), &path("b")))), Err(io::ErrorKind::StorageFull));
}

#[test]
fn wal_appends_write_whole_blocks_and_prefill_zeros() {
    let disk = disk(1);
    let file = durable_file(&disk, "a", 8192);
    disk.set_faults(|faults| faults.writes_whole_blocks = true);

    // An append at offset 2 keeps the bytes before it, and zeroes the rest of its block and the
    // following block.
    ready(file.write_and_sync(2, Bytes::from_static(&[2]))).unwrap();
    assert_eq!(contents(&disk, "a"), [&[1, 1, 2], &[0; 8189][..]].concat());
}

#[tokio::test]
async fn a_removed_file_takes_space_while_it_is_open_or_being_freed() {
    let disk = disk(1);
    let open = durable_file(&disk, "a", 100);
    durable_file(&disk, "b", 10);

    // `a` still counts, because it is open.
    disk.remove(&path("a")).await.unwrap();
    assert_eq!(disk.used_bytes(), 110);

    // Closing frees `a`. `b` is not open, but counts until its reclaim delay has passed.
    drop(open);
    disk.set_faults(|faults| faults.reclaim_delay = Duration::from_secs(3600));
    disk.remove_large(&path("b")).await.unwrap();
    assert_eq!(disk.used_bytes(), 10);

    disk.kill();
    // A kill also ends the reclaim delay.
    assert_eq!(disk.used_bytes(), 0);
}

#[tokio::test]
async fn every_operation_waits_while_the_disk_is_frozen() {
    let disk = disk(1);
    let file = durable_file(&disk, "a", 10);
    let freeze = disk.stall(super::Stalled::Everything);

    assert!(disk.create(&path("b")).now_or_never().is_none());
    assert!(disk.remove(&path("a")).now_or_never().is_none());
    assert!(disk.free_bytes(&path("")).now_or_never().is_none());
    assert!(file.read(0, 1).now_or_never().is_none());
    assert!(file.write_and_sync(0, vec![2].into()).now_or_never().is_none());
    assert!(file.try_read_at(0, &mut [0]).is_err());

    disk.kill();
    drop(freeze);
    // The blocked removal and write have had no effect.
    assert_eq!(contents(&disk, "a"), [1; 10]);
}

#[test]
fn only_blocking_disk_calls_are_reported() {
    let disk = disk(1);
    let (report, reports) = std::sync::mpsc::channel();
    disk.on_blocked(move || report.send(()).expect("the test listens"));

    ready(disk.create(&path("a"))).unwrap();
    assert_eq!(reports.try_iter().count(), 0);

    futures::executor::block_on(disk.create(&path("b"))).unwrap();
    assert_eq!(reports.try_iter().count(), 1);
}

#[test]
fn directory_rename_is_atomic_across_a_power_cut() {
    let mut places = std::collections::BTreeSet::new();
    for seed in 0..20 {
        let disk = disk(seed);
        durable_file(&disk, "a", 10);
        ready(disk.rename(Path::new("/d"), Path::new("/e"))).unwrap();
        assert!(ready(disk.open(&path("a"))).is_err(), "a reader sees the new name");

        disk.power_cut();
        let found = ["/d/a", "/e/a"].map(|name| disk.durable_bytes(Path::new(name)).is_some());
        places.insert(found);
    }

    // The file is always under exactly one of the two names, and both cases occur.
    assert_eq!(places, [[true, false], [false, true]].into());
}

/// Fails the first matching call.
fn fail_once(disk: &SimDisk, syscall: Syscall, errno: Errno) -> InjectedErrors {
    disk.inject_errors(ErrorRule { syscall, errno, path_part: String::new(), failing: 0..1 })
}

#[test]
fn error_rule_fails_only_the_chosen_calls() {
    let disk = disk(0);
    let path_part = ".run".to_string();
    let rule = ErrorRule { syscall: Syscall::Open, errno: Errno::Emfile, path_part, failing: 1..9 };
    let errors = disk.inject_errors(rule);
    let is_created = |name| ready(disk.create(&path(name))).is_ok();

    assert!(is_created("1.wal") && is_created("1.run") && is_created("2.wal"));
    assert!(!errors.has_fired());
    assert!(!is_created("2.run") && errors.has_fired());

    drop(errors);
    assert!(is_created("2.run"));
}

#[test]
fn failed_name_change_may_take_effect_only_after_eio() {
    for syscall in [Syscall::Create, Syscall::Rename, Syscall::Unlink] {
        for (errno, expected_outcomes) in [(Errno::Eio, 2), (Errno::Enospc, 1)] {
            let mut outcomes = BTreeSet::new();
            for seed in 0..20 {
                let disk = disk(seed);
                durable_file(&disk, "a", 1);
                let _errors = fail_once(&disk, syscall, errno);

                let result = match syscall {
                    Syscall::Create => ready(disk.create(&path("b"))).map(drop),
                    Syscall::Rename => ready(disk.rename(&path("a"), &path("b"))),
                    _ => ready(disk.remove(&path("a"))),
                };
                assert_eq!(result.unwrap_err().kind(), io::Error::from(errno).kind());
                outcomes.insert(ready(disk.list(Path::new("/d"))).unwrap());
            }
            assert!(outcomes.contains(&vec!["a".to_string()]), "{syscall:?} {errno:?}");
            assert_eq!(outcomes.len(), expected_outcomes, "{syscall:?} {errno:?}");
        }
    }
}

#[test]
fn failed_directory_fsync_persists_any_prefix_of_the_changes() {
    let dir = Path::new("/d");
    let mut durable_counts = BTreeSet::new();
    for seed in 0..20 {
        let disk = disk(seed);
        ready(disk.create(&path("a"))).unwrap();
        ready(disk.create(&path("b"))).unwrap();
        let _errors = fail_once(&disk, Syscall::DirectoryFsync, Errno::Eio);

        assert!(ready(disk.sync_dir(dir)).is_err());
        durable_counts.insert(disk.durable_names(dir).len());
        ready(disk.sync_dir(dir)).unwrap();
        assert_eq!(disk.durable_names(dir).len(), 2);
    }
    assert_eq!(durable_counts, BTreeSet::from([0, 1, 2]));
}

#[test]
fn retrying_an_fsync_after_enospc_does_not_write_the_lost_data() {
    let loses_data = |seed| {
        let disk = disk(seed);
        let file = durable_file(&disk, "a", 1);
        let _errors = fail_once(&disk, Syscall::Fsync, Errno::Enospc);

        let error = ready(file.write_and_sync(0, Bytes::from(vec![2]))).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        ready(file.sync()).unwrap();
        assert_eq!(contents(&disk, "a"), [2]);
        disk.durable_bytes(&path("a")) == Some(vec![1])
    };
    assert!((0..20).any(loses_data));
}
