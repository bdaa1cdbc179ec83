//! Disks that are slow, hang, fail or fill up.

use crate::{Effect, ms, processes, sleep_ms};
use detcd_env::ProcessSignal;
use detcd_env::log::Condition;
use sim_check::causes::Cause;
use sim_cluster::clients::{burst, lease_probe};
use sim_cluster::members::cluster::{Cluster, healthy_disk};
use sim_cluster::members::waiting::wait_until;
use sim_cluster::owned::Undo;
use sim_machine::disk::Stalled;
use sim_machine::disk::errors::{Errno, Syscall};
use sim_machine::disk::faults::DiskFaults;
use sim_machine::time::MILLISECOND;
use sim_plan::fault::{DiskError, Fault};
use sim_plan::faults_of;
use std::io::ErrorKind;
use std::time::Duration;

/// The time limit for a failing fsync to stop a member and for its restart, in election timeouts.
const RESTART_ELECTIONS: u64 = 4;

pub(crate) fn start<'a>(cluster: &'a Cluster, fault: &'a Fault) -> Effect<'a> {
    match *fault {
        Fault::FsyncStall { target, for_ms } => {
            stall_syncs(cluster, cluster.resolve(target), Stalled::Device, for_ms)
        }
        Fault::DiskFreeze { target, for_ms } => {
            stall_syncs(cluster, cluster.resolve(target), Stalled::Everything, for_ms)
        }
        Fault::ReadStall { target, for_ms } => {
            Effect::reversible(cluster.stall_disk(cluster.resolve(target), Stalled::Reads), for_ms)
        }
        Fault::DataStall { target, written_bytes, for_ms } => {
            let member = cluster.resolve(target);
            cluster.spawn_client(|it| burst::write_through_others(it, member, written_bytes));
            Effect::reversible(cluster.stall_disk(member, Stalled::DataSyncs), for_ms)
        }
        Fault::FsyncSlow { target, from_ms, to_ms, for_ms } => {
            let member = cluster.resolve(target);
            let latency = ms(from_ms)..ms(to_ms);
            let slow = set(cluster, member, |disk| &mut disk.sync_latency, latency);
            // A slow sync can return up to `to_ms` after the fault has ended.
            let cause = cluster.tolerate(Cause::BadDisk, 1 << member, ms(to_ms));
            Effect::reversible(slow.and(cause), for_ms)
        }
        Fault::WriteError { target, down_ms } => {
            let member = cluster.resolve(target);
            let failing = fail(cluster, member, |disk| &mut disk.write_error_per_mille, down_ms);
            Effect::reversible(failing, down_ms)
        }
        Fault::FsyncError { target, down_ms } => {
            let member = cluster.resolve(target);
            let failing = fail(cluster, member, |disk| &mut disk.sync_error_per_mille, down_ms);
            Effect::reversible(failing, down_ms)
        }
        Fault::FsyncDataLoss { target, uptime_ms, down_ms } => {
            let member = cluster.resolve(target);
            Effect::steps(async move {
                restart_with_lost_writes(cluster, member, uptime_ms).await;
                let _down = processes::crash(cluster, &[member], /* power_cut */ true);
                sleep_ms(down_ms).await;
            })
        }
        Fault::DiskError(ref error) => Effect::steps(fail_chosen_calls(cluster, error)),
        Fault::NoSpace { target, slack_bytes, for_ms } => {
            let member = cluster.resolve(target);
            cluster.set_down_ms(member, for_ms);
            let capacity = cluster.disk(member).used_bytes() + slack_bytes;
            let full = set(cluster, member, |disk| &mut disk.capacity_bytes, capacity);
            let cause = cluster.tolerate(Cause::FullDisk, 1 << member, Duration::ZERO);
            Effect::reversible(full.and(cause), for_ms)
        }
        Fault::LogOutage { target, blocks, for_ms } => {
            Effect::reversible(break_logs(cluster, cluster.resolve(target), blocks), for_ms)
        }
        faults_of!(
            Partition Network Crash Pause SlowSteps Corruption Clock Membership Operation Overload
            Instance DataLoss Kubernetes
        ) => unreachable!("{fault:?} is of another kind"),
    }
}

/// Changes one property of a member's disk. Undoing it restores the value of a healthy disk.
pub(crate) fn set<T: Clone + 'static>(
    cluster: &Cluster,
    member: usize,
    property: fn(&mut DiskFaults) -> &mut T,
    value: T,
) -> Undo {
    cluster.disk(member).set_faults(|disk| *property(disk) = value);
    cluster.undo(move |cluster| {
        let usual = property(&mut healthy_disk(&cluster.plan().options)).clone();
        cluster.disk(member).set_faults(|disk| *property(disk) = usual);
    })
}

/// Makes every operation of one kind fail. If the member then exits, it stays down for `down_ms`.
fn fail(
    cluster: &Cluster,
    member: usize,
    per_mille: fn(&mut DiskFaults) -> &mut u64,
    down_ms: u64,
) -> Undo {
    cluster.set_down_ms(member, down_ms);
    let cause = cluster.tolerate(Cause::BadDisk, 1 << member, Duration::ZERO);
    set(cluster, member, per_mille, 1000).and(cause)
}

/// Stalls at least the syncs of `member`. If the plan has leases, a client probes them for
/// `for_ms`.
fn stall_syncs(cluster: &Cluster, member: usize, stalled: Stalled, for_ms: u64) -> Effect<'_> {
    let was_leader = cluster.event_log().view().members[member].is_leader;
    let stall = cluster.stall_disk(member, stalled);

    if for_ms > 0 && cluster.plan().workload.lease_clients > 0 {
        if was_leader {
            cluster.spawn_client(|caller| lease_probe::grant_and_query(caller, member, for_ms));
        } else {
            cluster.spawn_client(|caller| lease_probe::renew_late(caller, member, for_ms));
        }
    }

    let note_election = cluster.undo(move |cluster| {
        if was_leader && cluster.event_log().view().last_elected() != Some(member) {
            cluster.event_log().reach("elected while the leader's disk stalled");
        }
    });
    Effect::reversible(stall.and(note_election), for_ms)
}

/// Fails an fsync on `member`, and lets its restarted process run for `uptime_ms` with the lost
/// writes still in the page cache, as in PostgreSQL's "fsyncgate".
///
/// When an fsync fails, Linux marks the unwritten pages as clean. A process that restarts without a
/// reboot still reads those pages from the page cache, and may mistake them for durable data until
/// the next power failure discards them.
async fn restart_with_lost_writes(cluster: &Cluster, member: usize, uptime_ms: u64) {
    let election_timeout = cluster.plan().options.election_ms * MILLISECOND;
    let deadline = cluster.event_log().now() + RESTART_ELECTIONS * election_timeout;
    let failures_before = cluster.disk(member).counters().failed_syncs;
    let boots_before = cluster.boots(member);

    // The server exits after a failed fsync. Have the supervisor restart it without a reboot.
    let _no_reboot = keep_page_cache(cluster, member);

    let failing =
        fail(cluster, member, |disk| &mut disk.sync_error_per_mille, /* down_ms */ 0);
    let has_failed = || cluster.disk(member).counters().failed_syncs > failures_before;
    let failed_at = wait_until(cluster, deadline, ms(1), has_failed).await;
    drop(failing);

    let has_restarted = || cluster.boots(member) > boots_before && cluster.server(member).is_some();
    if failed_at.is_some() && wait_until(cluster, deadline, ms(1), has_restarted).await.is_some() {
        cluster.event_log().reach("restarted with lost writes in the page cache");
        sleep_ms(uptime_ms).await;
    }
}

/// Has the supervisor restart the member's process without rebooting its machine.
fn keep_page_cache(cluster: &Cluster, member: usize) -> Undo {
    cluster.set_keeps_page_cache(member, true);
    cluster.undo(move |cluster| cluster.set_keeps_page_cache(member, false))
}

async fn fail_chosen_calls(cluster: &Cluster, error: &DiskError) {
    let member = cluster.resolve(error.target);
    let cause = if error.errno == Errno::Eio { Cause::BadDisk } else { Cause::FullDisk };
    let tolerated = cluster.tolerate(cause, 1 << member, Duration::ZERO);
    let no_reboot = keep_page_cache(cluster, member);
    cluster.set_down_ms(member, 0);

    let errors = cluster.disk(member).inject_errors(error.rule());
    if error.restarts {
        drop(processes::crash(cluster, &[member], /* power_cut */ false));
    }
    sleep_ms(error.for_ms).await;

    let has_fired = errors.has_fired();
    drop((errors, no_reboot, tolerated));
    if !has_fired {
        return;
    }
    cluster.event_log().reach(coverage_point(error));
    if let Some(down_ms) = error.down_ms {
        let _down = processes::crash(cluster, &[member], /* power_cut */ true);
        sleep_ms(down_ms).await;
    }
}

fn coverage_point(error: &DiskError) -> &'static str {
    match error.syscall {
        Syscall::Open => "file descriptors exhausted",
        Syscall::Create => "file creation failed",
        Syscall::Rename => "rename failed",
        Syscall::Unlink => "unlink failed",
        Syscall::Read => unreachable!("`failing-reads` injects read errors"),
        Syscall::Write => "chosen write failed",
        Syscall::Fsync if error.errno == Errno::Enospc => "fsync ran out of space",
        Syscall::Fsync => "chosen fsync failed",
        Syscall::DirectoryFsync => "directory fsync failed",
    }
}

/// Makes the writes to a member's log outputs block or fail. That explains no failed request.
fn break_logs(cluster: &Cluster, member: usize, blocks: bool) -> Undo {
    let set_outputs = move |cluster: &Cluster, condition| {
        for output in &cluster.machine(member).outputs {
            output.set(condition);
        }
    };

    let failing = Condition::Failing(ErrorKind::StorageFull);
    set_outputs(cluster, if blocks { Condition::Stalled } else { failing });
    cluster.undo(move |cluster| {
        set_outputs(cluster, Condition::Working);
        // SIGHUP makes the daemon reopen its log files.
        cluster.signal(member, ProcessSignal::Hangup);
    })
}
