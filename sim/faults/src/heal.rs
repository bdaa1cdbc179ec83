//! Ends the faults on all members or on a quorum, depending on the plan's mode, and checks that the
//! healed members recover. They are listed in `RunState::healed_members`.

use crate::corruption::memory;
use crate::{clocks, partitions, pods};
use detcd_proto::Error;
use detcd_proto::etcdserverpb::HashKvRequest;
use detcd_timeline::record::EventKind;
use sim_check::causes::{Cause, Timing};
use sim_check::history::calls::Request;
use sim_check::history::rejections::error_of;
use sim_check::history::requests;
use sim_check::observation::{Goal, Observation};
use sim_cluster::caller::Caller;
use sim_cluster::clients::{membership, operator};
use sim_cluster::members::cluster::Cluster;
use sim_cluster::members::waiting::{agreed_leader, limit, wait_until};
use sim_cluster::owned::AbortOnDrop;
use sim_machine::random::SimRng;
use sim_machine::time::{Nanos, SECOND};
use sim_machine::timer;
use sim_plan::World;
use sim_plan::fault::{Direction, Fault};
use sim_plan::options::Mode;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time allowed to find, replace and verify a corrupt state, on top of that for an election.
const CORRUPTION_MAX: Nanos = 12 * SECOND;

/// Ends the faults. The healed members must then elect a leader, catch up, serve, and agree.
pub async fn heal(cluster: &Cluster) {
    let event_log = cluster.event_log();
    let has_pods = cluster.plan().world == World::StatefulSet;
    if has_pods {
        pods::settle(cluster).await;
    }
    end_faults(cluster);

    // A membership change requested during the faults may still take effect.
    let mut _following = None;
    if cluster.plan().changes_members() || cluster.plan().is_scripted || has_pods {
        _following = Some(AbortOnDrop(tokio::spawn(track_healed_members(cluster.clone()))));
    }

    // A member that got SIGTERM during the faults must finish its shutdown.
    let since = event_log.now();
    let until = since + Timing::of(cluster.plan()).request_timeout;
    let exited_at = wait_until(cluster, until, POLL_INTERVAL, || {
        cluster.endpoints().iter().all(|member| !cluster.state(*member).is_terminated)
    })
    .await;
    if exited_at.is_none() {
        event_log.observe(Observation::TimedOut { goal: Goal::Shutdown, since });
    }

    require_eventually(cluster, "agree on a leader", agreed_leader).await;

    // Corrupt memory gets extra time to be repaired.
    if cluster.has_fault(|fault| matches!(fault, Fault::CorruptMemory { .. })) {
        let healed = cluster.endpoints();
        let until = event_log.now() + limit(&cluster.plan().options) + CORRUPTION_MAX;
        wait_until(cluster, until, POLL_INTERVAL, || memory::is_over(cluster, &healed)).await;
        memory::report_written_values(cluster, &healed);
        event_log.observe(Observation::RepairTimeOver { members: &healed });
    }
    require_eventually(cluster, "catch up", has_caught_up).await;
    check_that_all_serve(cluster).await;
    replace_halted_members(cluster).await;

    if cluster.plan().mode == Mode::Liveness {
        // The members that were not healed receive no messages, so a leader among them must step
        // down.
        require_eventually(cluster, "become the only ones that lead", |cluster, healed| {
            !has_leader_outside(cluster, healed)
        })
        .await;
    }
    event_log.observe(Observation::Healed);
}

/// Replaces the members that have lost their logs, as an operator would. Their replacements must
/// then catch up and serve too. In liveness mode only a bare quorum runs, which is left as it is.
pub async fn replace_halted_members(cluster: &Cluster) {
    if cluster.plan().mode == Mode::Liveness || cluster.plan().is_scripted {
        return;
    }

    let event_log = cluster.event_log();
    for member in cluster.current() {
        let is_retired = event_log.view().members[member].is_retired;
        if !is_retired || !cluster.is_corrupt(member) || event_log.has_violation() {
            continue;
        }

        let mut slots = cluster.plan().replacement_slots();
        let slot = slots.find(|slot| event_log.view().id_of(*slot).is_none());
        let slot = slot.expect("only a minority loses its logs");
        let since = event_log.now();
        if !membership::replace_halted(cluster, member, slot).await {
            let goal = Goal::Replacement { member, slot };
            return event_log.observe(Observation::TimedOut { goal, since });
        }

        event_log.end(Cause::Damage, 1 << member);
        cluster.run_state().healed_members.push(slot);
        require_eventually(cluster, "catch up", has_caught_up).await;
        cluster.run_client(move |caller| probe(caller, slot)).await;
        event_log.reach("halted member replaced");
    }
}

/// Writes and reads through each healed member, and compares their hashes. If a delayed membership
/// change adds a member during the check, that member must also serve requests.
pub async fn check_that_all_serve(cluster: &Cluster) {
    let mut probed = Vec::new();
    loop {
        let mut members = cluster.endpoints();
        members.retain(|member| !probed.contains(member));
        if members.is_empty() {
            return;
        }
        probed.extend(members.iter().copied());

        let probes = members
            .into_iter()
            .map(|member| cluster.run_client(move |caller| probe(caller, member)));
        futures::future::join_all(probes).await;
        cluster.run_client(compare_hashes).await;
    }
}

/// Waits until the healed members are past the grace periods of earlier faults, in which the
/// checkers still accept failed calls. Gives up after the time limit of an election. Does not wait
/// while a member has unrepaired damage, which may stay undetected for any length of time.
pub async fn wait_until_fault_free(cluster: &Cluster) {
    let event_log = cluster.event_log();
    let until = event_log.now() + limit(&cluster.plan().options);
    wait_until(cluster, until, POLL_INTERVAL, || {
        let condition = event_log.condition();
        condition.damaged != 0
            || cluster.endpoints().iter().all(|member| condition.is_fault_free(*member))
    })
    .await;
}

/// Ends what the faults have left behind on the members that must work from now on. The first call
/// of a run chooses these members, and stores them as `healed_members`.
fn end_faults(cluster: &Cluster) {
    let event_log = cluster.event_log();
    let mode = cluster.plan().mode;
    let is_first = cluster.run_state().healed_members.is_empty();
    let healed = if is_first { choose_members_to_heal(cluster) } else { cluster.endpoints() };
    event_log.line(format_args!("the faults are over; the healed set is {healed:?}"));
    event_log.add_to_timeline(None, || EventKind::Healed);
    cluster.run_state().healed_members.clone_from(&healed);

    cluster.traffic_faults().clear();
    resume_all(cluster);
    if mode == Mode::Liveness && is_first {
        disconnect_unhealed(cluster, &healed);
    }
    for member in &healed {
        cluster.heal_member(*member);
    }
    record_cold_reads(cluster);
}

/// Waits until `is_done` becomes true for the healed members, which may take as long as an
/// election. `what` completes the sentence "the healed members did not ...".
async fn require_eventually(
    cluster: &Cluster,
    what: &'static str,
    is_done: fn(&Cluster, &[usize]) -> bool,
) {
    let since = cluster.event_log().now();
    let limit = limit(&cluster.plan().options);
    let done = wait_until(cluster, since + limit, POLL_INTERVAL, || {
        is_done(cluster, &cluster.endpoints())
    });
    if done.await.is_none() {
        cluster.event_log().observe(Observation::TimedOut { goal: Goal::Recovery(what), since });
    }
}

/// Keeps the set of healed members up to date while the membership changes, and ends the
/// faults of each member that enters it.
async fn track_healed_members(cluster: Cluster) {
    loop {
        let healed = choose_members_to_heal(&cluster);
        let before = std::mem::replace(&mut cluster.run_state().healed_members, healed.clone());
        for member in healed.iter().filter(|member| !before.contains(member)) {
            cluster.heal_member(*member);
        }
        timer::sleep(POLL_INTERVAL).await;
    }
}

/// Retries a put and a read through `member` until both succeed, or it leaves the healed set. Early
/// attempts may fail: requests that were lost during the faults can fill its queue, or keep its
/// alarm up, until they time out.
async fn probe(mut caller: Caller, member: usize) {
    let cluster = caller.cluster.clone();
    let plan = cluster.plan();
    let since = cluster.event_log().now();
    let until = since + limit(&plan.options) + Timing::of(plan).request_timeout;
    caller.timeout = Duration::from_secs(2);

    while cluster.endpoints().contains(&member) {
        let outcome = match caller.put(member, "probe").await {
            Ok(_) => caller.call(member, requests::get("probe")).await,
            failed => failed,
        };
        let Err(status) = outcome else { return };

        if cluster.event_log().now() > until {
            let goal = Goal::Serving { member, error: status.message() };
            return cluster.event_log().observe(Observation::TimedOut { goal, since });
        }
        if error_of(&status) == Some(Error::NoSpace) {
            operator::free_space(&mut caller, member).await;
        }
        timer::sleep(Duration::from_millis(100)).await;
    }
}

/// Asks every healed member for its HashKV at one revision. The responses enter the history, where
/// the model checks that they are equal.
async fn compare_hashes(mut caller: Caller) {
    let request = Request::HashKV(HashKvRequest { revision: caller.generator.revision });
    for member in caller.cluster.endpoints() {
        drop(caller.call(member, request.clone()).await);
    }
}

/// Resumes all members, even those that were removed. madsim-tonic accepts connections one at a
/// time, so a connection whose first message never arrives would delay all others to that member.
fn resume_all(cluster: &Cluster) {
    for member in 0..cluster.slot_count() {
        while cluster.is_paused(member) {
            cluster.resume(member);
        }
    }
}

/// Records a coverage point if a member has read values from its disk.
fn record_cold_reads(cluster: &Cluster) {
    let mut servers = (0..cluster.slot_count()).filter_map(|member| cluster.server(member));
    if servers.any(|server| server.internals.files.reads() > 0) {
        cluster.event_log().reach("cold value read");
    }
}

/// Chooses the members that must work. In liveness mode this is some quorum; otherwise all
/// members whose disks are not destroyed.
fn choose_members_to_heal(cluster: &Cluster) -> Vec<usize> {
    let view = cluster.event_log().view();
    let voters = view.voters();
    let quorum = voters.len() / 2 + 1;
    let mut alive = voters.clone();
    alive.retain(|member| !view.members[*member].is_retired);
    drop(view);

    let plan = cluster.plan();
    match plan.mode {
        Mode::Safety | Mode::Availability | Mode::CrashAndCorrupt => alive,
        Mode::Liveness => {
            let mut healed = alive;
            // Prefer intact members. A damaged one may never start again. One that has lost its
            // state cannot lead, and with the longest log in a bare quorum, keeps the others from
            // being elected too.
            let intact = healed.iter().filter(|member| !cluster.is_corrupt(**member)).count();
            if intact >= quorum {
                healed.retain(|member| !cluster.is_corrupt(*member));
            }

            SimRng::new(plan.seed, "core").shuffle(&mut healed);
            healed.truncate(quorum);
            healed.sort_unstable();
            healed
        }
    }
}

/// Makes all members that are not in `healed` permanently unreachable: dead, cut off, or with their
/// inbound links cut. The last kind still sends, and must not disturb the healed members.
fn disconnect_unhealed(cluster: &Cluster, healed: &[usize]) {
    let mut rng = SimRng::new(cluster.plan().seed, "core/others");
    for other in (0..cluster.slot_count()).filter(|member| !healed.contains(member)) {
        let outcome = rng.below(3);
        cluster.event_log().line(format_args!(
            "m{other} is lost: {}",
            ["dead", "cut off", "inbound links cut"][outcome as usize]
        ));
        match outcome {
            0 => cluster.kill_and_hold(other, /* power_cut */ true),
            1 => partitions::isolate(cluster, other, Direction::Both).keep(),
            _ => {
                partitions::isolate(cluster, other, Direction::In).keep();
                // With a fast clock, it campaigns more often than the healed members.
                clocks::set_rate(cluster, other, *rng.pick(&[1000, 1000, 2000])).keep();
            }
        }
    }
}

/// Whether each of these members has applied all committed entries.
fn has_caught_up(cluster: &Cluster, healed: &[usize]) -> bool {
    let view = cluster.event_log().view();
    let committed = view.log.commit_index;
    healed.iter().all(|member| view.members[*member].applied == committed)
}

/// Whether a running member that is not in `healed` still believes that it is the leader.
fn has_leader_outside(cluster: &Cluster, healed: &[usize]) -> bool {
    let view = cluster.event_log().view();
    (0..cluster.slot_count())
        .filter(|member| !healed.contains(member) && !cluster.is_paused(*member))
        .any(|member| view.members[member].up && view.members[member].is_leader)
}
