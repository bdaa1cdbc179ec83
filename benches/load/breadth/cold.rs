//! The cold mode: before each cell, the member restarts on a slow disk with an empty page cache.

use super::store::Store;
use crate::cgroup::Cgroup;
use anyhow::Result;
use rustix::fs::{Advice, fadvise};
use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

/// A small cloud disk.
const READS_PER_SECOND: u64 = 1000;
const READ_BYTES_PER_SECOND: u64 = 125_000_000;

/// Kills the only member of a store and starts it as after a reboot. Returns how long it takes to
/// answer its first request.
pub(super) async fn reboot(store: &mut Store<'_>) -> Result<Duration> {
    let cluster = &mut store.members.cluster;
    cluster.kill(0)?;
    let member = &mut cluster.members[0];
    evict(&member.dir)?;

    if store.slow_disk.is_none() {
        // The port tells the servers of a run apart.
        let name = member.client_url.rsplit(':').next().unwrap_or_default();
        let cgroup =
            Cgroup::with_slow_reads(name, &member.dir, READS_PER_SECOND, READ_BYTES_PER_SECOND)?;
        member.launcher.extend(cgroup.launcher());
        store.slow_disk = Some(cgroup);
    }
    store.members.start_first().await
}

/// Drops all files below `path` from the page cache.
fn evict(path: &Path) -> Result<()> {
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| evict(&entry?.path()));
    }

    // The kernel keeps dirty pages.
    let file = File::open(path)?;
    file.sync_all()?;
    Ok(fadvise(&file, 0, None, Advice::DontNeed)?)
}
