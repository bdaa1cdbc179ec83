//! Executes a plan's faults. Each runs in its own task, which also ends the fault.

use crate::{daemon, disk_corruption, freeze, fsync_data_loss, memory_corruption};
use detcd_env::locks::Mutex;
use detcd_timeline::record::EventKind;
use madsim::task::NodeId;
use sim_check::causes::Cause;
use sim_check::causes::ledger::ALL;
use sim_check::invariants::raft::MemberSet;
use sim_cluster::clients::{burst, greedy, lease_probe, membership, operator, stale_read_probe};
use sim_cluster::members::cluster::Cluster;
use sim_cluster::network::addresses::peer_address;
use sim_cluster::network::sockets::{self, Impairment};
use sim_cluster::owned::AbortOnDrop;
use sim_cluster::probes::durable_images;
use sim_machine::clock::TRUE_RATE;
use sim_machine::disk::faults::DiskFaults;
use sim_machine::slow_steps::SlowSteps;
use sim_machine::time::MILLISECOND;
use sim_plan::fault::trigger::Trigger;
use sim_plan::fault::{Action, Direction, Fault, Target, describe};
use sim_plan::options::NORMAL_CLOCK_RATES;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

async fn sleep_ms(for_ms: u64) {
    tokio::time::sleep(ms(for_ms)).await;
}

/// The running faults of a phase that have replaced a setting, each as its class and its members.
pub(crate) type Overrides = Arc<Mutex<BTreeSet<(&'static str, Vec<usize>)>>>;

/// Whether a fault replaces a setting, such as a latency, and puts the usual value back at its end.
pub(crate) fn overrides_setting(fault: &Fault) -> bool {
    matches!(
        fault,
        Fault::Delay { .. }
            | Fault::Loss { .. }
            | Fault::FsyncSlow { .. }
            | Fault::NoSpace { .. }
            | Fault::ClockRate { .. }
            | Fault::SlowSteps { .. }
    )
}

/// Starts each action when it is due, and aborts the unfinished ones after `duration_ms`. The
/// timeline numbers the actions starting at `first_number`.
///
/// Every task consumes random numbers of the scheduler, so spawning the tasks up front would let
/// a late action change the run from its start.
pub async fn run_actions(
    cluster: &Cluster,
    actions: &[Action],
    first_number: usize,
    duration_ms: u64,
) {
    let start = Instant::now();
    let mut schedule: Vec<_> = (first_number..).zip(actions).collect();
    schedule.retain(|(_, action)| action.at_ms < duration_ms);
    schedule.sort_by_key(|(_, action)| action.at_ms);

    let mut running = Vec::new();
    let overrides = Overrides::default();
    for (number, action) in schedule {
        // madsim sleeps for at least a millisecond, which would separate simultaneous actions.
        let due = start + ms(action.at_ms);
        if Instant::now() < due {
            sleep_until(due).await;
        }

        let task = execute(cluster.clone(), number, action.clone(), overrides.clone());
        running.push(AbortOnDrop(tokio::spawn(task)));
    }
    sleep_until(start + ms(duration_ms)).await;
}

/// Executes an action that is due, after waiting for its trigger if it has one.
pub(crate) async fn execute(
    cluster: Cluster,
    number: usize,
    mut action: Action,
    overrides: Overrides,
) {
    if let Some(Trigger { event, nth }) = action.after {
        // The event may never come, so the timeline notes that the fault is waiting for it.
        let note = format!("{} waits for event {nth} of the kind {event:?}", action.fault.class());
        cluster.event_log().add_to_timeline(None, || EventKind::Note(note));

        let member = cluster.event_log().wait_for(event, nth).await;
        action.fault = describe::with_trigger(&action.fault, member);
        cluster.event_log().line(format_args!("m{member} sets a fault off: {event:?}"));
        cluster.event_log().reach("event-triggered fault");
    }
    if !overrides_setting(&action.fault) {
        return inject(cluster, number, action).await;
    }

    // Serialize such faults, or the end of the shorter one would cancel both.
    let setting = loop {
        let members = describe::affected_members(&action.fault, |target| cluster.resolve(target));
        let setting = (action.fault.class(), members);
        if overrides.lock().insert(setting.clone()) {
            break setting;
        }
        sleep_ms(10).await;
    };
    inject(cluster, number, action).await;
    overrides.lock().remove(&setting);
}

/// Begins the fault of `action`, and returns when it is over. `number` names it in the timeline.
async fn inject(cluster: Cluster, number: usize, action: Action) {
    let class = action.fault.class();
    announce(&cluster, number, &action.fault);
    match &action.fault {
        Fault::Isolate { .. }
        | Fault::CutLinks { .. }
        | Fault::Flap { .. }
        | Fault::Delay { .. }
        | Fault::Loss { .. }
        | Fault::CutClients { .. }
        | Fault::ResetConnections { .. }
        | Fault::Lag { .. }
        | Fault::LateResponses { .. }
        | Fault::IsolateAfterTransfer { .. }
        | Fault::AbortSnapshotTransfer { .. }
        | Fault::StallSnapshotTransfer { .. }
        | Fault::SlowLinks { .. }
        | Fault::FlipInTransit { .. }
        | Fault::StaleLeader { .. } => inject_network_fault(&cluster, &action.fault).await,
        Fault::Kill { .. }
        | Fault::PowerCut { .. }
        | Fault::PowerCutAll { .. }
        | Fault::Pause { .. }
        | Fault::SlowSteps { .. }
        | Fault::RollingRestart { .. }
        | Fault::CrashAtDiskOperation { .. } => inject_process_fault(&cluster, &action.fault).await,
        Fault::BitRot { .. }
        | Fault::ReadError { .. }
        | Fault::CorruptWal { .. }
        | Fault::CorruptCheckpoints { .. }
        | Fault::CorruptAfterWalRelease { .. }
        | Fault::MisdirectedWrite { .. }
        | Fault::CorruptDataFile { .. }
        | Fault::CorruptStoredValue { .. }
        | Fault::CorruptIncomingSnapshot { .. }
        | Fault::CorruptOutgoingSnapshot { .. } => {
            disk_corruption::execute(&cluster, &action).await
        }
        Fault::FsyncStall { .. }
        | Fault::FsyncSlow { .. }
        | Fault::ReadStall { .. }
        | Fault::DataStall { .. }
        | Fault::DiskFreeze { .. }
        | Fault::WriteError { .. }
        | Fault::FsyncError { .. }
        | Fault::FsyncDataLoss { .. }
        | Fault::Rollback { .. }
        | Fault::NoSpace { .. } => inject_disk_fault(&cluster, &action.fault).await,
        Fault::AcceptError { .. }
        | Fault::AddressReuse { .. }
        | Fault::Terminate { .. }
        | Fault::LogOutage { .. }
        | Fault::Upgrade { .. }
        | Fault::WrongToken { .. } => daemon::execute(&cluster, number, &action.fault).await,
        Fault::CorruptMemory { .. } => memory_corruption::corrupt(&cluster, &action.fault).await,
        Fault::ClockRate { .. }
        | Fault::ClockJump { .. }
        | Fault::TransferLeader { .. }
        | Fault::Freeze { .. }
        | Fault::Burst { .. }
        | Fault::Greedy { .. } => {
            inject_other_fault(&cluster, &action.fault).await;
        }
        Fault::AddMember { .. }
        | Fault::UpdateMember { .. }
        | Fault::RemoveMember { .. }
        | Fault::ReplaceMember { .. } => {
            membership::change(&cluster, &action).await;
        }
    }
    announce_end(&cluster, number, class);
}

/// Records that a fault has ended.
pub(crate) fn announce_end(cluster: &Cluster, number: usize, name: &str) {
    cluster.event_log().line(format_args!("nemesis {name} is over"));
    cluster.event_log().add_to_timeline(None, || EventKind::FaultEnded { number });
}

/// Records that a fault begins.
pub(crate) fn announce(cluster: &Cluster, number: usize, fault: &Fault) {
    // The target is resolved here only for the timeline. The fault resolves it again.
    let members = describe::affected_members(fault, |target| cluster.resolve(target));
    announce_as(cluster, number, fault, describe::describe(fault, &members), members);
}

/// Like [`announce`], with the given description and affected members.
pub(crate) fn announce_as(
    cluster: &Cluster,
    number: usize,
    fault: &Fault,
    description: String,
    members: Vec<usize>,
) {
    let class = fault.class();

    // A script does not spell out the fields of a fault, so they would mean little to its author.
    if cluster.plan().is_scripted {
        cluster.event_log().line(format_args!("nemesis {description}"));
    } else {
        cluster.event_log().line(format_args!("nemesis {class} {}", detail(fault)));
    }
    cluster.event_log().add_to_timeline(None, || EventKind::Fault {
        number,
        class,
        description,
        evidence: None,
        members,
    });

    let at = cluster.event_log().now();
    let mut event_log = cluster.event_log().lock();
    event_log.totals.note_fault(fault);
    event_log.first_fault.get_or_insert(at);
}

/// The fields of a fault for the trace: its `Debug` text without the name of the variant.
fn detail(fault: &Fault) -> String {
    let text = format!("{fault:?}");
    text.split_once(' ').map(|(_, rest)| rest.to_string()).unwrap_or_default()
}

/// Injects a network fault, and undoes it when its time is over. Faults of snapshot transfers are
/// only queued for the next transfers.
async fn inject_network_fault(cluster: &Cluster, fault: &Fault) {
    match fault {
        Fault::Isolate { target, direction, for_ms } => {
            let links = cluster.links_around(cluster.resolve(*target), *direction);
            cut_for(cluster, &links, *for_ms).await;
        }
        Fault::CutLinks { links, for_ms, .. } => {
            cut_for(cluster, &cluster.member_links(links), *for_ms).await;
        }
        Fault::Flap { target, period_ms, times } => {
            let links = cluster.links_around(cluster.resolve(*target), Direction::Both);
            for _ in 0..*times {
                cut_for(cluster, &links, *period_ms).await;
                sleep_ms(*period_ms).await;
            }
        }
        Fault::Delay { links, from_ms, to_ms, for_ms } => {
            delay(cluster, links, ms(*from_ms)..ms(*to_ms), *for_ms).await;
        }
        Fault::Loss { links, per_mille, for_ms } => {
            lose_packets(cluster, links, *per_mille, *for_ms).await;
        }
        Fault::CutClients { target, for_ms } => {
            let member = cluster.resolve(*target);
            cluster.tolerate(Cause::CutFromClients, 1 << member, *for_ms);
            let links = cluster.client_links(member);
            cut_for(cluster, &links, *for_ms).await;
        }
        Fault::ResetConnections { target, times, period_ms } => {
            let member = cluster.resolve(*target);
            for _ in 0..*times {
                cluster.reset_connections(member);
                sleep_ms(*period_ms).await;
            }
        }
        Fault::Lag { from, to, for_ms } => {
            lag(cluster, cluster.resolve(*from), cluster.resolve(*to), *for_ms).await;
        }
        Fault::StaleLeader { target, per_mille, for_ms } => {
            stale_leader(cluster, cluster.resolve(*target), *per_mille, *for_ms).await;
        }
        Fault::LateResponses { target, .. } => {
            late_responses(cluster, cluster.resolve(*target), fault).await;
        }
        Fault::IsolateAfterTransfer { inbound_cut_ms } => {
            isolate_after_transfer(cluster, cluster.resolve(Target::Leader), *inbound_cut_ms).await;
        }
        Fault::SlowLinks { bytes_per_second, value_bytes, for_ms } => {
            cluster.tolerate(Cause::SlowLinks, ALL, *for_ms);
            let _limited = sockets::limit_rate(*bytes_per_second);
            cluster.spawn_client(|caller| burst::put_long_value(caller, *value_bytes));
            sleep_ms(*for_ms).await;
        }
        Fault::FlipInTransit { bit } => cluster.traffic_faults().add_flip(*bit),
        Fault::AbortSnapshotTransfer { after_chunks, times } => {
            cluster.traffic_faults().add(*after_chunks, *times, None)
        }
        Fault::StallSnapshotTransfer { after_chunks, times, for_ms } => {
            cluster.traffic_faults().add(*after_chunks, *times, Some(ms(*for_ms)));
        }
        other => unreachable!("{other:?} is not a network fault"),
    }
}

/// Sets the latency of these links, or of the whole network if there are none.
async fn delay(cluster: &Cluster, links: &[(usize, usize)], latency: Range<Duration>, for_ms: u64) {
    // A delayed message can arrive after the fault has ended.
    let time = cluster.within_phase(for_ms) + latency.end;
    cluster.event_log().add_cause_for(Cause::BadNetwork, ends(links), time);

    if links.is_empty() {
        cluster.net().update_config(|config| config.send_latency = latency);
        sleep_ms(for_ms).await;
        restore_latency(cluster);
    } else {
        let _delayed = sockets::impair(addresses(links), Impairment::Latency(latency));
        sleep_ms(for_ms).await;
    }
}

/// Drops packets on these links, or on the whole network if the list is empty.
async fn lose_packets(cluster: &Cluster, links: &[(usize, usize)], per_mille: u64, for_ms: u64) {
    if links.is_empty() {
        cluster.tolerate(Cause::BadNetwork, ALL, for_ms);
        cluster.net().update_config(|config| config.packet_loss_rate = per_mille as f64 / 1000.0);
        sleep_ms(for_ms).await;
        cluster.net().update_config(|config| config.packet_loss_rate = 0.0);
    } else {
        let time = cluster.within_phase(for_ms) + sockets::RETRANSMISSION_MAX;
        cluster.event_log().add_cause_for(Cause::BadNetwork, ends(links), time);
        let _lossy = sockets::impair(addresses(links), Impairment::Loss { per_mille });
        sleep_ms(for_ms).await;
    }
}

/// Converts `(from, to)` pairs of members to pairs of their IP addresses.
pub(crate) fn addresses(links: &[(usize, usize)]) -> Vec<(IpAddr, IpAddr)> {
    links.iter().map(|(from, to)| (peer_address(*from).ip(), peer_address(*to).ip())).collect()
}

/// Returns the endpoints of these links, or all members if the list is empty.
pub(crate) fn ends(links: &[(usize, usize)]) -> MemberSet {
    if links.is_empty() {
        return ALL;
    }
    links.iter().fold(0, |members, (from, to)| members | 1 << from | 1 << to)
}

/// Cuts the link from `from` to `to` for `for_ms`, and tries to get a stale read from the follower,
/// which is `to` if `from` leads, and otherwise `from`.
async fn lag(cluster: &Cluster, from: usize, to: usize, for_ms: u64) {
    // Two different targets may resolve to the same member.
    if from == to {
        return;
    }

    let follower = if cluster.event_log().lock().members[from].is_leader { to } else { from };
    stale_read_probe::send(cluster, follower, for_ms);
    cut_for(cluster, &cluster.member_links(&[(from, to)]), for_ms).await;
}

/// Isolates `member` and runs its clock at `per_mille` of the true rate, so that it may believe
/// that it leads after it was replaced. Meanwhile clients read from it and renew a lease there.
async fn stale_leader(cluster: &Cluster, member: usize, per_mille: u64, for_ms: u64) {
    let event_log = cluster.event_log();
    let was_leader = event_log.lock().members[member].is_leader;

    set_clock_rate(cluster, member, per_mille);
    stale_read_probe::send(cluster, member, for_ms);
    cluster.spawn_client(|caller| lease_probe::renew_late(caller, member, for_ms));
    cut_for(cluster, &cluster.links_around(member, Direction::Both), for_ms).await;
    restore_clock_rate(cluster, member);

    if was_leader && event_log.lock().last_elected() != Some(member) {
        event_log.reach("leader replaced while stale");
    }
}

/// Holds back the responses to a leader's heartbeats until it has been replaced, and then delivers
/// them. The old leader must not take them as a confirmation for newer reads.
async fn late_responses(cluster: &Cluster, member: usize, fault: &Fault) {
    let Fault::LateResponses { per_mille, inbound_cut_ms, late_ms, for_ms, .. } = *fault else {
        unreachable!("{fault:?} is another fault");
    };
    let until = cluster.event_log().now() + for_ms * MILLISECOND;
    let inbound = cluster.links_around(member, Direction::In);
    let outbound = cluster.links_around(member, Direction::Out);
    set_clock_rate(cluster, member, per_mille);
    stale_read_probe::send(cluster, member, for_ms);

    // Heartbeats still go out, and their responses queue up in the cut links.
    cluster.cut(&inbound);
    sleep_ms(inbound_cut_ms).await;

    // Without heartbeats, the others elect a new leader and accept new writes.
    cluster.cut(&outbound);
    let revision = cluster.event_log().lock().acknowledged_revision;
    while !is_superseded(cluster, member, revision) && cluster.event_log().now() < until {
        sleep_ms(cluster.plan().options.heartbeat_ms).await;
    }
    sleep_ms(late_ms).await;

    // Deliver the old responses.
    cluster.reconnect(&inbound);
    sleep_ms(cluster.plan().options.election_ms).await;
    cluster.reconnect(&outbound);
    restore_clock_rate(cluster, member);
}

/// Whether `leader` has been replaced, and a client has seen a revision above `revision`.
fn is_superseded(cluster: &Cluster, leader: usize, revision: i64) -> bool {
    let event_log = cluster.event_log().lock();
    event_log.last_elected() != Some(leader) && event_log.acknowledged_revision > revision
}

/// Makes the leader `member` transfer leadership, and cuts its inbound links before it can learn
/// that the transfer has succeeded.
async fn isolate_after_transfer(cluster: &Cluster, member: usize, inbound_cut_ms: u64) {
    // Grant leases a second ahead, so that the shortest of them are due to expire during the cut.
    if cluster.plan().workload.lease_clients > 0 {
        for _ in 0..4 {
            cluster.spawn_client(|caller| {
                lease_probe::renew_at_successor(caller, member, inbound_cut_ms)
            });
        }
        sleep_ms(990).await;
    }

    let event_log = cluster.event_log();

    // The member may have crashed or lost leadership, for example during the sleep above.
    let Some(server) = cluster.server(member) else { return };
    if !event_log.lock().members[member].is_leader {
        return;
    }

    drop(tokio::spawn(async move {
        // 0 means the member with the most complete log.
        let _may_fail = tokio::time::timeout(
            ms(10_000),
            server.maintenance.transfer_leadership(&detcd_server::Caller::server(), None),
        )
        .await;
    }));
    event_log.add_cause(Cause::OperatorTransfer, ALL);

    // After the minimum latency, the message to the successor is sent but can't be answered yet.
    tokio::time::sleep(Duration::from_micros(cluster.plan().options.latency_us.0)).await;
    cut_for(cluster, &cluster.links_around(member, Direction::In), inbound_cut_ms).await;
    if event_log.lock().last_elected() != Some(member) {
        event_log.reach("leader replaced while its inbound links were cut");
    }
}

/// Sets the latency of the network back to that of the plan.
pub(crate) fn restore_latency(cluster: &Cluster) {
    let (low, high) = cluster.plan().options.latency_us;
    let latency = Duration::from_micros(low)..Duration::from_micros(high);
    cluster.net().update_config(|config| config.send_latency = latency);
}

/// Runs the member's clock at `per_mille` thousandths of the true rate. A rate beyond normal drift
/// is recorded as a fault for the checkers.
pub(crate) fn set_clock_rate(cluster: &Cluster, member: usize, per_mille: u64) {
    cluster.clock(member).set_rate(per_mille * (TRUE_RATE / 1000));
    if !NORMAL_CLOCK_RATES.contains(&per_mille) {
        cluster.event_log().begin(Cause::BadClock, 1 << member);
    }
}

/// Sets the clock of a member back to the rate in the plan.
pub(crate) fn restore_clock_rate(cluster: &Cluster, member: usize) {
    let usual = cluster.plan().options.clock_rate(member);
    cluster.clock(member).set_rate(usual * (TRUE_RATE / 1000));
    cluster.event_log().end(Cause::BadClock, 1 << member);
}

/// Moves a member's wall clock forward, or backward if `by_ms` is negative.
pub(crate) fn jump_clock(cluster: &Cluster, member: usize, by_ms: i64) {
    let clock = cluster.clock(member);
    let by = ms(by_ms.unsigned_abs());
    if by_ms > 0 { clock.jump_forward(by) } else { clock.jump_back(by) }
}

/// Cuts `links`, and reconnects them after `for_ms`.
async fn cut_for(cluster: &Cluster, links: &[(NodeId, NodeId)], for_ms: u64) {
    cluster.cut(links);
    sleep_ms(for_ms).await;
    cluster.reconnect(links);
}

/// Kills a member, and restarts it after `down_ms`. After a `power_cut`, also checks that the
/// committed entries are still durable on a quorum.
async fn crash_for(cluster: &Cluster, member: usize, power_cut: bool, down_ms: u64) {
    cluster.kill_and_hold(member, power_cut);
    if power_cut {
        durable_images::check(cluster);
    }
    sleep_ms(down_ms).await;
    cluster.release(member);
}

/// Injects a fault that kills, pauses or restarts processes.
async fn inject_process_fault(cluster: &Cluster, fault: &Fault) {
    match fault {
        Fault::Kill { target, down_ms } => {
            crash_for(cluster, cluster.resolve(*target), /* power_cut */ false, *down_ms).await;
        }
        Fault::PowerCut { target, down_ms } => {
            crash_for(cluster, cluster.resolve(*target), /* power_cut */ true, *down_ms).await;
        }
        Fault::PowerCutAll { down_ms } => {
            let members = cluster.current();
            for member in &members {
                cluster.kill_and_hold(*member, /* power_cut */ true);
            }
            durable_images::check(cluster);
            sleep_ms(*down_ms).await;
            for member in members {
                cluster.release(member);
            }
        }
        Fault::Pause { target, for_ms } => {
            let member = cluster.resolve(*target);
            cluster.event_log().begin(Cause::Paused, 1 << member);
            cluster.pause(member);
            sleep_ms(*for_ms).await;
            cluster.resume(member);
        }
        Fault::SlowSteps { up_to_ms, for_ms } => {
            // The last delay can end up to `up_to_ms` after the fault.
            let time = cluster.within_phase(*for_ms) + ms(*up_to_ms);
            cluster.event_log().add_cause_for(Cause::SlowSteps, ALL, time);
            let _slow = SlowSteps::begin(cluster.plan().seed, *up_to_ms);
            sleep_ms(*for_ms).await;
        }
        // Each member is down for a quarter of the gap, and for at least a millisecond.
        Fault::RollingRestart { gap_ms, power_cut } => {
            for member in cluster.current() {
                crash_for(cluster, member, *power_cut, gap_ms / 4 + 1).await;
                sleep_ms(*gap_ms).await;
            }
        }
        // This only arms the crash. The supervisor restarts the member if it fires.
        Fault::CrashAtDiskOperation { target, nth, down_ms } => {
            let member = cluster.resolve(*target);
            cluster.set_down_ms(member, *down_ms);
            cluster.disk(member).arm_crash(*nth);
        }
        other => unreachable!("{other:?} is not a process fault"),
    }
}

/// Makes a disk slow, stalled, failing or full for a time. `Rollback` only saves a copy of it.
async fn inject_disk_fault(cluster: &Cluster, fault: &Fault) {
    match fault {
        Fault::FsyncStall { target, for_ms } => {
            let member = cluster.resolve(*target);
            stall_syncs(cluster, member, *for_ms).await;
        }
        Fault::FsyncSlow { target, from_ms, to_ms, for_ms } => {
            let member = cluster.resolve(*target);
            let latency = ms(*from_ms)..ms(*to_ms);
            cluster.disk(member).set_faults(|faults| faults.sync_latency = latency);
            // A slow sync can return up to `to_ms` after the fault has ended.
            let time = cluster.within_phase(*for_ms) + ms(*to_ms);
            cluster.event_log().add_cause_for(Cause::BadDisk, 1 << member, time);
            sleep_ms(*for_ms).await;

            let (low, high) = cluster.plan().options.fsync_us;
            let usual = Duration::from_micros(low)..Duration::from_micros(high);
            cluster.disk(member).set_faults(|faults| faults.sync_latency = usual);
        }
        Fault::ReadStall { target, for_ms } => {
            let member = cluster.resolve(*target);
            cluster.disk(member).stall_reads(cluster.within_phase(*for_ms));
            cluster.tolerate(Cause::StalledReads, 1 << member, *for_ms);
            sleep_ms(*for_ms).await;
        }
        Fault::DataStall { target, written_bytes, for_ms } => {
            stall_data(cluster, cluster.resolve(*target), *written_bytes, *for_ms).await;
        }
        Fault::DiskFreeze { target, for_ms } => {
            // This gets the same tolerance as stalled fsyncs.
            let member = cluster.resolve(*target);
            cluster.disk(member).freeze(cluster.within_phase(*for_ms));
            stall_syncs(cluster, member, *for_ms).await;
        }
        Fault::WriteError { target, down_ms } => {
            let member = cluster.resolve(*target);
            cluster.set_down_ms(member, *down_ms);
            cluster.disk(member).set_faults(|faults| faults.write_error_per_mille = 1000);
            cluster.event_log().begin(Cause::BadDisk, 1 << member);
            sleep_ms(*down_ms).await;
            end_disk_errors(cluster, member);
        }
        Fault::FsyncError { target, down_ms } => {
            let member = cluster.resolve(*target);
            cluster.set_down_ms(member, *down_ms);
            cluster.disk(member).set_faults(|faults| faults.sync_error_per_mille = 1000);
            cluster.event_log().begin(Cause::BadDisk, 1 << member);
            sleep_ms(*down_ms).await;
            end_disk_errors(cluster, member);
        }
        Fault::FsyncDataLoss { target, uptime_ms, down_ms } => {
            let member = cluster.resolve(*target);
            fsync_data_loss::fail_fsync_and_restart(cluster, member, ms(*uptime_ms)).await;
            crash_for(cluster, member, /* power_cut */ true, *down_ms).await;
        }
        Fault::NoSpace { target, slack_bytes, for_ms } => {
            let member = cluster.resolve(*target);
            cluster.set_down_ms(member, *for_ms);
            fill_disk(cluster, member, *slack_bytes);
            sleep_ms(*for_ms).await;
            free_disk(cluster, member);
        }
        Fault::Rollback { target } => copy_disk(cluster, cluster.resolve(*target)),
        other => unreachable!("{other:?} is not a disk fault"),
    }
}

/// Leaves only `slack_bytes` of free space on a member's disk.
pub(crate) fn fill_disk(cluster: &Cluster, member: usize, slack_bytes: u64) {
    let capacity = cluster.disk(member).used_bytes() + slack_bytes;
    cluster.disk(member).set_faults(|faults| faults.capacity_bytes = capacity);
    cluster.event_log().begin(Cause::FullDisk, 1 << member);
}

/// Reverses [`fill_disk`].
pub(crate) fn free_disk(cluster: &Cluster, member: usize) {
    let unlimited = DiskFaults::none().capacity_bytes;
    cluster.disk(member).set_faults(|faults| faults.capacity_bytes = unlimited);
    cluster.event_log().end(Cause::FullDisk, 1 << member);
}

/// Lets writes and syncs succeed again. A disk that is also slow or full stays so.
fn end_disk_errors(cluster: &Cluster, member: usize) {
    cluster.disk(member).set_faults(|faults| {
        faults.write_error_per_mille = 0;
        faults.sync_error_per_mille = 0;
    });
    cluster.event_log().end(Cause::BadDisk, 1 << member);
}

/// Stalls the syncs of `member`. If the plan has leases, a client probes them meanwhile.
async fn stall_syncs(cluster: &Cluster, member: usize, for_ms: u64) {
    let event_log = cluster.event_log();
    let was_leader = event_log.lock().members[member].is_leader;
    cluster.stall_syncs(member, cluster.within_phase(for_ms));

    if cluster.plan().workload.lease_clients > 0 {
        if was_leader {
            cluster.spawn_client(|caller| lease_probe::grant_and_query(caller, member, for_ms));
        } else {
            cluster.spawn_client(|caller| lease_probe::renew_late(caller, member, for_ms));
        }
    }

    sleep_ms(for_ms).await;
    if was_leader && event_log.lock().last_elected() != Some(member) {
        event_log.reach("elected while the leader's disk stalled");
    }
}

/// Stalls the data directory of `member`, and writes through another member.
async fn stall_data(cluster: &Cluster, member: usize, written_bytes: usize, for_ms: u64) {
    cluster.disk(member).stall_data(cluster.within_phase(for_ms));
    cluster.tolerate(Cause::BadDisk, 1 << member, for_ms);
    cluster.spawn_client(|caller| burst::write_through_others(caller, member, written_bytes));
    sleep_ms(for_ms).await;
}

/// Saves a copy of a member's disk, to which the rollback check goes back after healing. A member
/// that has not come up yet gets no copy.
fn copy_disk(cluster: &Cluster, member: usize) {
    let copy = cluster.disk(member).durable_image();
    let mut state = cluster.state(member);
    state.copy = if state.has_started { Some(copy) } else { None };
}

/// Injects a clock fault, a leadership transfer, a freeze, or an overload by a client.
async fn inject_other_fault(cluster: &Cluster, fault: &Fault) {
    match fault {
        Fault::ClockRate { target, per_mille, for_ms } => {
            let member = cluster.resolve(*target);
            set_clock_rate(cluster, member, *per_mille);
            sleep_ms(*for_ms).await;
            restore_clock_rate(cluster, member);
        }
        Fault::ClockJump { target, by_ms } => jump_clock(cluster, cluster.resolve(*target), *by_ms),
        Fault::TransferLeader { to } => {
            cluster.spawn_client(|caller| operator::move_leader(caller, cluster.resolve(*to)));
        }
        Fault::Freeze { target, for_ms } => {
            cluster
                .spawn_client(|caller| freeze::run(caller, cluster.resolve(*target), ms(*for_ms)));
            sleep_ms(*for_ms).await;
        }
        Fault::Burst { target, requests } => {
            cluster.spawn_client(|caller| burst::run(caller, cluster.resolve(*target), *requests));
        }
        Fault::Greedy { target, for_ms } => {
            cluster.spawn_client(|caller| greedy::run(caller, cluster.resolve(*target), *for_ms));
            sleep_ms(*for_ms).await;
        }
        other => unreachable!("{other:?} is of another kind"),
    }
}
