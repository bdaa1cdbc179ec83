//! Full disks and bad sectors on ext4, xfs and btrfs loop devices. These tests require root; run
//! them with `cargo xtask nightly faults`. File systems that cannot be mounted are skipped.

use crate::binary;
use crate::support::client::{
    channel, keys_with_prefix, kv, leader, put, status, wait_writable, with_timeout,
};
use crate::support::files::{bytes_in, checkpoint_files, is_intact, last_segment};
use crate::support::members::{
    assert_start_fails, move_leader, wait_for_log_lines, wait_for_state,
};
use crate::support::space::{alarms, assert_no_space, available_bytes};
use crate::support::timeouts::LONG_TIMEOUT;
use crate::support::tools::rejoin;
use crate::support::values::{DATA_FILE_VALUES, VALUE_BYTES, check_values, compact};
use crate::support::values::{defragment, delete_all, fill_data_files, put_values};
use detcd_env::RealDisk;
use detcd_proto::etcdserverpb as pb;
use detcd_storage::manifest;
use detcd_storage::manifest::Manifest;
use harness::{Cluster, FrozenFileSystem, Run, eventually_async, http, scratch_dir, skip};
use pb::maintenance_client::MaintenanceClient;
use std::fs;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const MIB: u64 = 1 << 20;
/// Slightly above the minimum size of an xfs file system.
const VOLUME_BYTES: u64 = 400 * MIB;

/// A file system on a loop device, unmounted on drop.
struct Volume {
    scratch: PathBuf,
}

impl Volume {
    /// Yields a volume for each file system that this process can create and mount.
    fn of_each_file_system() -> impl Iterator<Item = Volume> {
        ["ext4", "xfs", "btrfs"].into_iter().filter_map(Volume::of)
    }

    fn of(kind: &str) -> Option<Volume> {
        let volume = Volume { scratch: scratch_dir(kind).unwrap() };
        let image = File::create(volume.image()).unwrap();
        image.set_len(VOLUME_BYTES).unwrap();
        fs::create_dir(volume.dir()).unwrap();

        let image = volume.image();
        let dir = volume.dir();
        let is_mounted = Command::new(format!("mkfs.{kind}")).arg("-q").arg(&image).succeeds()
            && Command::new("mount").args(["-o", "loop"]).arg(image).arg(dir).succeeds();
        if !is_mounted {
            skip(&format!("{kind} can't be mounted"));
            return None;
        }
        println!("{kind}");
        Some(volume)
    }

    fn image(&self) -> PathBuf {
        self.scratch.join("image")
    }

    fn dir(&self) -> PathBuf {
        self.scratch.join("mounted")
    }

    /// Fills the volume, as a runaway log would, then frees `free_bytes`.
    fn fill_leaving(&self, free_bytes: u64) {
        let path = self.dir().join("filler");
        let mut file = File::options().create(true).append(true).open(path).unwrap();

        // Large writes fill the volume quickly, and small ones use up the rest.
        for chunk in [vec![1; MIB as usize], vec![1; 4096]] {
            while file.write_all(&chunk).is_ok() {}
            let _may_be_full = file.sync_all();
        }

        let length = file.metadata().unwrap().len();
        file.set_len(length - free_bytes).unwrap();
        Command::new("sync").arg("-f").arg(self.dir()).succeeds();
    }

    /// Changes a byte of a data file on the device. btrfs then fails the read with `EIO`.
    fn corrupt_on_device(&self, path: &Path) {
        // The first block's checksum uniquely identifies the file on the device.
        let mark = fs::read(path).unwrap()[..96].to_vec();

        let image = File::options().read(true).write(true).open(self.image()).unwrap();
        let mut block = [0; 1024];
        let mut found = 0;
        for offset in (0..VOLUME_BYTES).step_by(block.len()) {
            image.read_exact_at(&mut block, offset).unwrap();
            if block.starts_with(&mark) {
                image.write_all_at(&[!block[500]], offset + 500).unwrap();
                found += 1;
            }
        }

        assert!(found > 0, "{} is not on the device", path.display());

        // Drop the file from the page cache, so that the next read reaches the device.
        let mut evict = Command::new("dd");
        evict.arg(format!("if={}", path.display())).args(["iflag=nocache", "count=0"]);
        assert!(evict.succeeds());
    }

    /// Corrupts a file's ext4 inode. The file must not be open.
    fn corrupt_inode(&self, path: &Path) {
        assert!(Command::new("umount").arg(self.dir()).succeeds());

        let name = path.strip_prefix(self.dir()).unwrap().display();

        let mut clear = Command::new("debugfs");
        assert!(clear.args(["-w", "-R", &format!("clri /{name}")]).arg(self.image()).succeeds());

        let mut mount = Command::new("mount");
        assert!(mount.args(["-o", "loop"]).arg(self.image()).arg(self.dir()).succeeds());
        let error = fs::metadata(path).expect_err("the inode is bad");
        assert_ne!(error.kind(), std::io::ErrorKind::NotFound);
    }

    /// Starts a cluster whose first member has its data directory here.
    async fn start_cluster(&self, members: usize, flags: &[&str]) -> (Cluster, String) {
        let mut cluster = Cluster::prepare(&binary(), members, flags).unwrap();
        cluster.members[0].dir = self.dir().join("m0");

        for index in 0..members {
            cluster.spawn(index).unwrap();
        }
        for index in 0..members {
            cluster.wait_ready(index, LONG_TIMEOUT).unwrap();
        }

        let url = cluster.endpoints().remove(0);
        assert!(wait_writable(&url, LONG_TIMEOUT).await, "cluster should accept writes");
        (cluster, url)
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        Command::new("umount").arg("-l").arg(self.dir()).succeeds();
        drop(fs::remove_dir_all(&self.scratch));
    }
}

fn restart(cluster: &mut Cluster) {
    cluster.kill(0).unwrap();
    cluster.spawn(0).unwrap();
    cluster.wait_ready(0, LONG_TIMEOUT).unwrap();
}

/// Deletes every `step`th key, leaving each data file partly live. Returns the revision.
async fn delete_every_nth(step: usize, url: &str) -> i64 {
    let keys = pb::RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        keys_only: true,
        ..Default::default()
    };
    let found = with_timeout(kv(url).range(keys)).await.unwrap().kvs;

    for key in found.into_iter().step_by(step).map(|it| it.key) {
        let delete = pb::DeleteRangeRequest { key, ..Default::default() };
        with_timeout(kv(url).delete_range(delete)).await.expect("delete should succeed");
    }
    status(url).await.unwrap().header.unwrap().revision
}

/// Waits until puts are rejected for lack of space, and checks that `/health` reports it.
async fn wait_for_no_space(url: &str) {
    eventually_async(LONG_TIMEOUT, "puts are rejected", async || put(url, "a", "b").await.is_err())
        .await;
    assert_no_space("a put on a full disk", put(url, "a", "b").await);

    // A leader with a full disk transfers its leadership, so there may briefly be no leader.
    eventually_async(LONG_TIMEOUT, "the member has a leader", async || {
        let health = http::get_async(url, "/health?exclude=NOSPACE").await;
        assert!(health.status == 200 || health.body.contains("RAFT NO LEADER"), "{}", health.body);
        health.status == 200
    })
    .await;
    assert_eq!(http::get_async(url, "/health").await.status, 503);
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_runbook_frees_space_on_a_disk_that_stays_full() {
    for volume in Volume::of_each_file_system() {
        let (_cluster, url) = volume.start_cluster(1, &[]).await;
        put_values(&url, 0..100 * MIB / VALUE_BYTES).await.unwrap();
        defragment(&url).await;

        volume.fill_leaving(8 * MIB);
        wait_for_no_space(&url).await;

        let before = available_bytes(&volume.dir());
        compact(&url, delete_all(&url).await).await;
        defragment(&url).await;
        put(&url, "at", "once").await.unwrap();
        let freed = available_bytes(&volume.dir()).saturating_sub(before);
        assert!(freed > 80 * MIB, "only {freed} bytes were freed");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn leader_with_a_full_disk_steps_down() {
    for volume in Volume::of_each_file_system() {
        let (cluster, url) = volume.start_cluster(3, &[]).await;
        let urls = cluster.endpoints();
        move_leader(&urls, 1).await;

        let target_id = status(&url).await.unwrap().header.unwrap().member_id;
        volume.fill_leaving(MIB);
        wait_for_state(&url, "disk-full").await;

        let mut client = MaintenanceClient::new(channel(&urls[1]));
        let moved = with_timeout(client.move_leader(pb::MoveLeaderRequest { target_id })).await;
        moved.unwrap();
        eventually_async(LONG_TIMEOUT, "another member becomes leader", async || {
            status(&urls[1]).await.is_ok_and(|it| ![0, target_id].contains(&it.leader))
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn defragment_fails_if_the_disk_stays_full_with_garbage() {
    for volume in Volume::of_each_file_system() {
        let (_cluster, url) = volume.start_cluster(1, &["--disk-reserve-bytes=0"]).await;
        put_values(&url, 0..24 * MIB / VALUE_BYTES).await.unwrap();
        defragment(&url).await;

        let revision = delete_every_nth(2, &url).await;
        defragment(&url).await;

        // Counting ext4's reserved blocks, the rewrite appears to fit.
        volume.fill_leaving(10 * MIB);
        wait_for_no_space(&url).await;
        compact(&url, revision).await;

        let mut client = MaintenanceClient::new(channel(&url));
        let done = with_timeout(client.defragment(pb::DefragmentRequest {})).await;

        // Some file systems have hidden space for the rewrite.
        if bytes_in(&volume.dir().join("m0/member/runs")) > 20 * MIB {
            assert_no_space("a defragment that leaves the garbage", done);
        }
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn member_starts_reads_and_deletes_on_a_completely_full_disk() {
    for volume in Volume::of_each_file_system() {
        let (mut cluster, url) = volume.start_cluster(1, &[]).await;
        let count = 100 * MIB / VALUE_BYTES;
        put_values(&url, 0..count).await.unwrap();

        for _ in 0..2 {
            // Space can become free after a fill, for example if a checkpoint deletes a segment.
            eventually_async(LONG_TIMEOUT, "the disk stays full", async || {
                volume.fill_leaving(0);
                put(&url, "a", "b").await.is_err()
            })
            .await;
            wait_for_no_space(&url).await;

            let nothing = pb::DeleteRangeRequest { key: "none".into(), ..Default::default() };
            with_timeout(kv(&url).delete_range(nothing)).await.expect("delete should succeed");
            volume.fill_leaving(0);
            restart(&mut cluster);
            check_values(&url, [0, count - 1].into_iter()).await;
        }
        compact(&url, delete_all(&url).await).await;

        // The filler also consumed the disk reserve, so on btrfs not even a manifest fits.
        volume.fill_leaving(4 * MIB);
        assert!(wait_writable(&url, LONG_TIMEOUT).await, "{:?}", cluster.log(0));
    }
}

#[derive(Debug, PartialEq)]
struct Segment {
    path: PathBuf,
    size_bytes: u64,
}

/// The newest segment in a WAL directory.
fn newest_segment(wal: &Path) -> Segment {
    let entries = fs::read_dir(wal).unwrap().flatten();
    let path = entries.map(|entry| entry.path()).max().unwrap();
    let size_bytes = fs::metadata(&path).unwrap().len();
    Segment { path, size_bytes }
}

#[tokio::test]
#[ignore = "needs root"]
async fn restart_on_a_full_disk_keeps_preallocated_wal_space() {
    for volume in Volume::of_each_file_system() {
        let (mut cluster, url) = volume.start_cluster(1, &[]).await;

        let wal = cluster.members[0].dir.join("member/wal");
        while newest_segment(&wal).size_bytes < 16 * MIB {
            put_values(&url, 0..1).await.unwrap();
        }
        put_values(&url, 0..13 * MIB / VALUE_BYTES).await.unwrap();

        // Leave enough space for the rest of the segment, but not for a whole one.
        volume.fill_leaving(4 * MIB);
        let before = newest_segment(&wal);
        restart(&mut cluster);
        assert_eq!(newest_segment(&wal), before);
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn device_level_data_file_corruption_is_repaired() {
    for volume in Volume::of_each_file_system() {
        let (mut cluster, _) = volume.start_cluster(3, &["--resident-bytes=0"]).await;
        let url = fill_data_files(&cluster, 0).await;
        let dir = cluster.members[0].dir.clone();
        for restarts in [false, true] {
            let mut data_files = checkpoint_files(&dir, "run");
            data_files.sort_by_key(|path| fs::metadata(path).unwrap().len());
            volume.corrupt_on_device(data_files.last().unwrap());
            assert!(!is_intact(&dir).await, "the page cache hides the damage");

            if restarts {
                restart(&mut cluster);
            }
            check_values(&url, 0..DATA_FILE_VALUES).await;
            eventually_async(LONG_TIMEOUT, "the file is replaced", || is_intact(&dir)).await;
            defragment(&url).await;
        }
    }
}

/// The last file in a data directory whose path ends with `ending`.
fn last_file_with_ending(dir: &Path, ending: &str) -> PathBuf {
    let mut paths = Vec::new();
    for subdirectory in ["", "member", "member/runs", "member/wal"] {
        if let Ok(entries) = fs::read_dir(dir.join(subdirectory)) {
            paths.extend(entries.flatten().map(|entry| entry.path()));
        }
    }

    paths.retain(|path| path.to_string_lossy().ends_with(ending));
    paths.into_iter().max().unwrap()
}

/// Corrupts the inode of each kind of file in a follower's data directory in turn. The member must
/// restart with all of its values, and be able to lead. Losing the end of the WAL needs a rejoin.
#[tokio::test]
#[ignore = "needs root"]
async fn member_recovers_from_any_bad_inode() {
    let Some(volume) = Volume::of("ext4") else { return };
    let (mut cluster, _) = volume.start_cluster(3, &["--resident-bytes=0"]).await;
    let url = fill_data_files(&cluster, 0).await;
    let dir = cluster.members[0].dir.clone();

    for part in ["/vote.0", "/reserve", "/lock", "/snap", ".tmp", ".run", ".manifest"] {
        move_leader(&cluster.endpoints(), 1).await;
        cluster.kill(0).unwrap();
        // No temporary file normally exists, so create the one for the next manifest.
        if part == ".tmp" {
            let sequences =
                Manifest::sequences(&RealDisk::blocking(), &dir.join("member/runs")).await;
            let next = manifest::file_name(sequences.unwrap()[0] + 1);
            File::create(dir.join(format!("member/runs/{next}.tmp"))).unwrap();
        }
        volume.corrupt_inode(&last_file_with_ending(&dir, part));

        cluster.spawn(0).unwrap();
        assert!(wait_writable(&url, LONG_TIMEOUT).await, "{part}: {:?}", cluster.log(0));
        check_values(&url, 0..DATA_FILE_VALUES).await;

        move_leader(&cluster.endpoints(), 0).await;
        defragment(&url).await;
    }

    restart(&mut cluster);
    eventually_async(LONG_TIMEOUT, "the disk reserve is recreated", async || {
        dir.join("member/reserve.1").exists()
    })
    .await;

    let urls = cluster.endpoints();
    move_leader(&urls, 1).await;
    cluster.kill(0).unwrap();
    volume.corrupt_inode(&last_segment(&dir));
    assert_start_fails(&mut cluster, 0, &[], "detcdctl member rejoin");

    rejoin(&urls[1], &cluster.members[0]).run_ok();
    cluster.spawn(0).unwrap();
    cluster.wait_ready(0, LONG_TIMEOUT).unwrap();
    assert!(rejoin(&urls[1], &cluster.members[0]).run_ok().contains("has rejoined as a voter"));
    check_values(&url, 0..DATA_FILE_VALUES).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn interrupted_snapshot_transfer_leaves_no_stale_files() {
    for volume in Volume::of_each_file_system() {
        // The rest of the first snapshot may have arrived already. The next leader must then have
        // the entries after it, because a second snapshot does not fit.
        let flags = ["--snapshot-count=20", "--snapshot-catchup-entries=60"];
        let (mut cluster, url) = volume.start_cluster(3, &flags).await;
        let urls = cluster.endpoints();
        let dir = cluster.members[0].dir.clone();
        move_leader(&urls, 1).await;
        cluster.kill(0).unwrap();

        let count = 80 * MIB / VALUE_BYTES;
        put_values(&urls[1], 0..count).await.expect("two members should form a quorum");

        // Leave room for one snapshot, but not for an additional third of another.
        volume.fill_leaving(100 * MIB);
        cluster.spawn(0).unwrap();

        let runs = dir.join("member/runs");
        let started_at = std::time::Instant::now();
        while bytes_in(&runs) < 25 * MIB {
            assert!(
                started_at.elapsed() < 5 * LONG_TIMEOUT,
                "no snapshot arrived: {:?}",
                cluster.log(0)
            );
            std::thread::sleep(std::time::Duration::from_millis(1));
        }

        // The leader changes while a part of its snapshot is on the disk.
        cluster.freeze(0).unwrap();
        move_leader(&urls[1..], 1).await;
        cluster.kill(1).unwrap();
        cluster.signal(0, "-CONT").unwrap();

        // The sender stays down, or the transfer could be resumed.
        leader(&urls[2..], LONG_TIMEOUT).await.unwrap();
        cluster.wait_ready(0, LONG_TIMEOUT).expect("member should install a snapshot");
        check_values(&url, [0, count - 1].into_iter()).await;
        eventually_async(LONG_TIMEOUT, "stale files are removed", async || {
            bytes_in(&runs) < 85 * MIB
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn snapshot_install_waits_for_disk_space_and_keeps_the_old_state() {
    for volume in Volume::of_each_file_system() {
        let (mut cluster, url) = volume.start_cluster(3, &["--snapshot-catchup-entries=1"]).await;
        let urls = cluster.endpoints();
        let count = 60 * MIB / VALUE_BYTES;
        move_leader(&urls, 1).await;

        put_values(&urls[1], 0..count).await.unwrap();
        defragment(&url).await;
        cluster.kill(0).unwrap();
        volume.fill_leaving(2 * MIB);
        put_values(&urls[1], count..count + 10).await.expect("two members should form a quorum");
        defragment(&urls[1]).await;

        cluster.spawn(0).unwrap();
        wait_for_state(&url, "disk-full").await;
        wait_for_log_lines(
            &cluster,
            0,
            &["not enough disk space for a second copy", "needed_bytes"],
        );
        assert!(bytes_in(&cluster.members[0].dir.join("member/runs")) > 60 * MIB);

        fs::remove_file(volume.dir().join("filler")).unwrap();
        wait_for_state(&url, "serving").await;
        check_values(&url, [0, count + 9].into_iter()).await;
    }
}

/// The WAL is on another disk, and the cluster has one or two members, so it cannot continue
/// without the full one. Writes fail until deletion and compaction free the space.
#[tokio::test]
#[ignore = "needs root"]
async fn full_data_disk_on_a_quorum_critical_member_rejects_writes() {
    for (volume, members) in Volume::of_each_file_system().zip([2, 1, 2]) {
        let mut cluster = Cluster::prepare(&binary(), members, &[]).unwrap();
        let wal_dir = format!("--wal-dir={}", volume.scratch.join("wal").display());
        cluster.members[0].dir = volume.dir().join("m0");
        cluster.spawn_with(0, &[&wal_dir]).unwrap();
        for index in 1..members {
            cluster.spawn(index).unwrap();
        }

        let url = cluster.endpoints().remove(0);
        let other = cluster.endpoints().remove(members - 1);
        assert!(wait_writable(&url, LONG_TIMEOUT).await, "cluster should accept writes");
        let count = 100 * MIB / VALUE_BYTES;
        put_values(&url, 0..count).await.unwrap();
        defragment(&url).await;

        volume.fill_leaving(0);
        assert_no_space("more puts", put_values(&url, count..4 * count).await);
        wait_for_no_space(&url).await;
        assert!(alarms(&other).await.is_empty());

        compact(&other, delete_all(&other).await).await;
        assert!(wait_writable(&url, LONG_TIMEOUT).await, "{:?}", cluster.log(0));
        assert_eq!(status(&url).await.unwrap().errors, Vec::<String>::new());
    }
}

/// Returns the HTTP status for `path`, or `None` if the member does not respond.
fn probe(url: &str, path: &str) -> Option<u16> {
    let response = http::Request::get(url, path).send_with_timeout(Duration::from_secs(5));
    response.ok().map(|response| response.status)
}

#[tokio::test]
#[ignore = "needs root"]
async fn probes_and_heartbeats_continue_while_the_disk_is_frozen() {
    for volume in Volume::of_each_file_system() {
        // With two members, the leader steps down unless the other responds to its heartbeats.
        let (cluster, url) = volume.start_cluster(2, &[]).await;
        let urls = cluster.endpoints();
        move_leader(&urls, 1).await;
        put(&url, "before", "the freeze").await.unwrap();
        let before = status(&urls[1]).await.unwrap();

        // Defragment takes a checkpoint, which creates a file.
        let frozen = FrozenFileSystem::freeze(&volume.dir()).unwrap();
        let mut client = MaintenanceClient::new(channel(&url));
        let checkpoint =
            tokio::spawn(async move { client.defragment(pb::DefragmentRequest {}).await });

        let frozen_at = Instant::now();
        while frozen_at.elapsed() < Duration::from_secs(4) {
            assert_eq!(probe(&url, "/livez"), Some(200));
            assert_eq!(probe(&url, "/metrics"), Some(200));
            let now = status(&urls[1]).await.unwrap();
            assert_eq!((now.leader, now.raft_term), (before.leader, before.raft_term));
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert!(!checkpoint.is_finished(), "checkpoint should block on the frozen disk");

        drop(frozen);
        assert!(wait_writable(&url, LONG_TIMEOUT).await, "writes should resume after the thaw");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_member_that_starts_on_a_frozen_disk_responds_to_probes() {
    for volume in Volume::of_each_file_system() {
        let (mut cluster, url) = volume.start_cluster(1, &[]).await;
        cluster.kill(0).unwrap();

        let frozen = FrozenFileSystem::freeze(&volume.dir()).unwrap();
        cluster.spawn(0).unwrap();
        eventually_async(LONG_TIMEOUT, "/livez succeeds", async || {
            probe(&url, "/livez") == Some(200)
        })
        .await;
        assert_eq!(probe(&url, "/readyz"), Some(503));

        drop(frozen);
        cluster.wait_ready(0, LONG_TIMEOUT).expect("member should serve after the thaw");
    }
}

#[tokio::test]
#[ignore = "needs strace"]
async fn one_failed_wal_read_at_startup_is_not_blamed_on_the_checkpoints() {
    let mut cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let url = cluster.members[0].client_url.clone();
    put(&url, "key", "value").await.unwrap();

    // A graceful shutdown writes a checkpoint.
    cluster.terminate(0).unwrap();
    cluster.wait_exit(0, LONG_TIMEOUT).unwrap().expect("member should exit");

    // With `-D`, the member keeps the process ID that the harness signals.
    let segment = last_segment(&cluster.members[0].dir);
    let strace = "strace -D -f -o /dev/null -e inject=preadv2:error=EIO:when=1 -P";
    let launcher = strace.split(' ').chain(segment.to_str());
    cluster.members[0].launcher = launcher.map(String::from).collect();
    cluster.spawn(0).unwrap();

    cluster.wait_ready(0, LONG_TIMEOUT).unwrap();
    let log = cluster.log(0).unwrap();
    assert!(log.contains("a read error may be temporary"), "{log}");
    assert!(!cluster.members[0].dir.join("set-aside").exists(), "{log}");
    assert_eq!(keys_with_prefix(&url, "key").await.len(), 1);
}
