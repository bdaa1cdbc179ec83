//! The `fsync-data-loss` fault, known from PostgreSQL's "fsyncgate".
//!
//! When an fsync fails, Linux marks the unwritten pages as clean. A process that restarts without a
//! reboot still reads those pages from the page cache, and may mistake them for durable data until
//! the next power failure discards them.

use sim_check::causes::Cause;
use sim_cluster::members::cluster::Cluster;
use sim_cluster::members::waiting::wait_until;
use sim_machine::time::{MILLISECOND, Nanos};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The time limit for the fsync to fail and the process to restart, in election timeouts.
const DEADLINE_ELECTIONS: u64 = 4;

/// Fails an fsync on `member`, and lets its restarted process run for `uptime` with the lost writes
/// still in the page cache. The caller then cuts the power.
pub(crate) async fn fail_fsync_and_restart(cluster: &Cluster, member: usize, uptime: Duration) {
    let election_timeout = cluster.plan().options.election_ms * MILLISECOND;
    let deadline = cluster.event_log().now() + DEADLINE_ELECTIONS * election_timeout;
    let boots_before = cluster.boots(member);
    let has_restarted = || cluster.boots(member) > boots_before && cluster.server(member).is_some();

    // The server exits after a failed fsync. Have the supervisor restart it without a reboot.
    cluster.set_keeps_page_cache(member, true);
    cluster.set_down_ms(member, 0);

    if fail_next_fsync(cluster, member, deadline).await
        && wait_until(cluster, deadline, POLL_INTERVAL, has_restarted).await.is_some()
    {
        cluster.event_log().reach("restarted with lost writes in the page cache");
        tokio::time::sleep(uptime).await;
    }
    cluster.set_keeps_page_cache(member, false);
}

/// Makes the member's next fsync fail, and then heals its disk. Returns false if the member issued
/// no fsync before `deadline`.
async fn fail_next_fsync(cluster: &Cluster, member: usize, deadline: Nanos) -> bool {
    let disk = cluster.disk(member);
    let failures_before = disk.counters().failed_syncs;
    let has_failed = || disk.counters().failed_syncs > failures_before;

    cluster.event_log().begin(Cause::BadDisk, 1 << member);
    disk.set_faults(|faults| faults.sync_error_per_mille = 1000);
    let failed_at = wait_until(cluster, deadline, POLL_INTERVAL, has_failed).await;

    cluster.heal_disk(member);
    failed_at.is_some()
}
