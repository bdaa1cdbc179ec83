//! Crashes at moments when a log is most easily lost: when one state replaces another, and when a
//! sync has failed and only the process restarts.

use crate::disk::faults::Operation;
use crate::timer;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::waiting::wait_until;
use std::pin::pin;
use std::time::Duration;

/// The time between two checks whether a process has ended or is up again.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Waits until another member's state is on its way to this one, and cuts the power after the n-th
/// sync of its log from then on. The first of these syncs is that of a log that starts over.
pub(crate) async fn in_install(cluster: &Cluster, member: usize, nth: u64, within: Duration) {
    let event_log = cluster.event_log();
    let until = event_log.now() + nanos(within);
    while !event_log.lock().members[member].receives {
        let left = Duration::from_nanos(until.saturating_sub(event_log.now()));
        if timer::timeout(left, pin!(event_log.next_transfer())).await.is_err() {
            return;
        }
    }
    cluster.disk(member).arm_crash_on(Operation::SyncEnd, ".wal", nth);
}

/// Makes a sync of the member fail, which ends its process and leaves the page cache as it is. The
/// cache regards the lost pages as written. The power fails when the next process has worked for a
/// while.
pub(crate) async fn after_lost_sync(cluster: &Cluster, member: usize, worked: Duration) {
    let disk = cluster.disk(member);
    let (boots, failed) = (cluster.boots(member), disk.counters().failed_syncs);
    let until = cluster.event_log().now() + cluster.plan().options.election_ms * 4_000_000;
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

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).expect("a run is short")
}
