//! A crash at the moment when a log is most easily lost: a sync has failed, and only the process
//! has restarted.

use crate::causes::Cause;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::waiting::wait_until;
use std::time::Duration;

/// The time between two checks whether a process has ended or is up again.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Makes a sync of the member fail, which ends its process and leaves the page cache as it is. The
/// cache regards the lost pages as written. The power fails when the next process has worked for a
/// while.
pub(crate) async fn after_lost_sync(cluster: &Cluster, member: usize, worked: Duration) {
    let disk = cluster.disk(member);
    let (boots, failed) = (cluster.boots(member), disk.counters().failed_syncs);
    let until = cluster.event_log().now() + cluster.plan().options.election_ms * 4_000_000;
    cluster.event_log().begin(Cause::BadDisk, 1 << member);
    cluster.set_keeps_cache(member, true);
    cluster.set_down_ms(member, 0);
    disk.set_faults(|faults| faults.sync_error_per_mille = 1000);
    let has_failed = || disk.counters().failed_syncs > failed;
    let has_failed = wait_until(cluster, until, POLL_INTERVAL, has_failed).await.is_some();
    cluster.heal_disk(member);
    let is_back = || cluster.boots(member) > boots && cluster.server(member).is_some();
    if has_failed && wait_until(cluster, until, POLL_INTERVAL, is_back).await.is_some() {
        cluster.event_log().reach("went on behind a lost sync");
        tokio::time::sleep(worked).await;
    }
    cluster.set_keeps_cache(member, false);
}
