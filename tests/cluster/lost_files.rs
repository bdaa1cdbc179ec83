//! Tests of checkpoint files that are deleted, cut, zeroed or replaced.

use crate::binary;
use crate::client::{leader, wait_writable};
use crate::garbage::{check_values, defragment, put_values};
use crate::space::LIMIT;
use detcd_env::RealDisk;
use detcd_storage::checkpoint::Checkpoint;
use detcd_storage::manifest::{KEPT, Manifest};
use detcd_storage::verify_file;
use harness::{Cluster, eventually_async};
use std::fs::{self, File};
use std::path::{Path, PathBuf};

pub(crate) const VALUES: u64 = 12;

/// The files of a member's checkpoints with this extension, oldest first.
pub(crate) fn files(member: &Path, extension: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(member.join("member/runs")).expect("it is there").flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.retain(|path| path.extension().is_some_and(|end| end == extension));
    paths.sort();
    paths
}

/// Whether a member has two checkpoints, and every byte of them verifies.
pub(crate) async fn is_intact(member: &Path) -> bool {
    let (disk, dir) = (RealDisk::blocking(), member.join("member/runs"));
    let sequences = Manifest::sequences(&disk, &dir).await.expect("it is there");
    for sequence in &sequences {
        let Ok(checkpoint) = Checkpoint::open(&disk, &dir, *sequence).await else { return false };
        for file in &checkpoint.files {
            if verify_file(file).await.is_err() {
                return false;
            }
        }
    }
    sequences.len() == KEPT
}

/// Writes `VALUES` values, and leaves them only in the data files of `member`.
pub(crate) async fn fill(cluster: &Cluster, member: usize) -> String {
    let url = cluster.endpoints().remove(member);
    assert!(wait_writable(&url, LIMIT).await, "a fresh cluster takes writes");
    put_values(&url, 0..VALUES).await.expect("there is space");
    defragment(&url).await;
    url
}

#[tokio::test]
async fn a_lone_member_writes_deleted_files_again_while_it_has_them_open() {
    let mut cluster = Cluster::start(&binary(), 1, &["--resident-bytes=0"]).expect("it starts");
    let (url, dir) = (fill(&cluster, 0).await, cluster.members[0].dir.clone());
    for extension in ["run", "manifest"] {
        files(&dir, extension).iter().for_each(|path| fs::remove_file(path).expect("it is there"));
        eventually_async(LIMIT, "the checkpoints are written again", || is_intact(&dir)).await;
    }
    cluster.kill(0).expect("it ends");
    cluster.spawn(0).expect("it starts");
    check_values(&url, 0..VALUES).await;
}

fn set_len(path: &Path, len: u64) {
    let file = File::options().write(true).open(path).expect("it is there");
    file.set_len(len).expect("the disk works");
}

#[tokio::test]
async fn files_that_are_lost_in_any_way_come_back_from_other_members() {
    let flags = ["--resident-bytes=0", "--scrub-bytes-per-second=1000000000"];
    let mut cluster = Cluster::start(&binary(), 3, &flags).expect("they start");
    let victim = (leader(&cluster.endpoints(), LIMIT).await.expect("a leader") + 1) % 3;
    let (url, dir) = (fill(&cluster, victim).await, cluster.members[victim].dir.clone());

    files(&dir, "run").iter().for_each(|path| set_len(path, 1000));
    check_values(&url, 0..VALUES).await;
    eventually_async(LIMIT, "the cut files are replaced", || is_intact(&dir)).await;

    let delete: fn(&Path) = |path| fs::remove_file(path).expect("it is there");
    let empty: fn(&Path) = |path| set_len(path, 0);
    for (extension, lose) in [("run", delete), ("manifest", delete), ("manifest", empty)] {
        defragment(&url).await;
        cluster.kill(victim).expect("it ends");
        files(&dir, extension).iter().for_each(|path| lose(path));
        cluster.spawn(victim).expect("it starts");
        cluster.wait_ready(victim, LIMIT).expect("it serves again");
        check_values(&url, 0..VALUES).await;
        eventually_async(LIMIT, "both checkpoints are intact", || is_intact(&dir)).await;
    }
}
