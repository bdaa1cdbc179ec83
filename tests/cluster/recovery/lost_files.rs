//! Checkpoint files that are deleted, truncated, zeroed or replaced.

use crate::binary;
use crate::support::client::leader;
use crate::support::files::{checkpoint_files, is_intact};
use crate::support::timeouts::LONG_TIMEOUT;
use crate::support::values::{DATA_FILE_VALUES, check_values, defragment, fill_data_files};
use harness::{Cluster, eventually_async};
use std::fs;
use std::fs::File;
use std::path::Path;

fn set_len(path: &Path, len: u64) {
    let file = File::options().write(true).open(path).unwrap();
    file.set_len(len).unwrap();
}

fn damage_all(member_dir: &Path, extension: &str, damage: fn(&Path)) {
    let paths = checkpoint_files(member_dir, extension);
    assert!(!paths.is_empty(), "{member_dir:?} has no .{extension} file");

    for path in &paths {
        damage(path);
    }
}

#[tokio::test]
async fn deleted_or_truncated_files_are_repaired_from_peers() {
    let flags = ["--resident-bytes=0", "--scrub-bytes-per-second=1000000000"];
    let mut cluster = Cluster::start(&binary(), 3, &flags).unwrap();
    let victim = (leader(&cluster.endpoints(), LONG_TIMEOUT).await.unwrap() + 1) % 3;
    let url = fill_data_files(&cluster, victim).await;
    let dir = cluster.members[victim].dir.clone();

    // Truncate the data files while the member is running.
    damage_all(&dir, "run", |path| set_len(path, 1000));
    check_values(&url, 0..DATA_FILE_VALUES).await;
    eventually_async(LONG_TIMEOUT, "truncated files are replaced", || is_intact(&dir)).await;

    // Then delete or empty files while it is down.
    let delete: fn(&Path) = |path| fs::remove_file(path).unwrap();
    let empty: fn(&Path) = |path| set_len(path, 0);
    for (extension, lose) in [("run", delete), ("manifest", delete), ("manifest", empty)] {
        defragment(&url).await;
        cluster.kill(victim).unwrap();
        damage_all(&dir, extension, lose);

        cluster.spawn(victim).unwrap();
        cluster.wait_ready(victim, LONG_TIMEOUT).unwrap();
        check_values(&url, 0..DATA_FILE_VALUES).await;
        eventually_async(LONG_TIMEOUT, "both checkpoints are intact", || is_intact(&dir)).await;
    }
}
