//! Heals the cluster as the mode says, and demands that the healed members work. These members are
//! called the core.

use super::actors::operator;
use super::faults::corruption;
use super::faults::tasks::usual_latency;
use crate::api::calls::Request;
use crate::api::refusals::is_error;
use crate::api::requests;
use crate::causes::Timing;
use crate::checker::{Guarantee, Violation};
use crate::fault::{Direction, Fault};
use crate::options::Mode;
use crate::plan::Plan;
use crate::random::SimRng;
use crate::time::{MILLISECOND, Nanos, SECOND};
use crate::timer;
use crate::world::caller::Caller;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::owned::Owned;
use crate::world::harness::waiting::{agreed_leader, limit, wait_until};
use detcd_proto::Error;
use detcd_proto::etcdserverpb::HashKvRequest;
use detcd_timeline::record::What;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time in which a corrupt state must be found, replaced and compared, beside an election.
const CORRUPTION_MAX: Nanos = 12 * SECOND;

/// Ends the faults. The core must elect a leader, catch up, serve, and agree.
pub(super) async fn heal(cluster: &Cluster) {
    let event_log = cluster.event_log();
    end_faults(cluster);

    // A change of the members that was asked for during the faults may still be made.
    let mut _following = None;
    if cluster.plan().changes_members() {
        _following = Some(Owned(tokio::spawn(follow_changes(cluster.clone()))));
    }

    let has_exited = || cluster.endpoints().iter().all(|it| !cluster.state(*it).is_terminated);
    let timeout = Timing::of(cluster.plan()).request_timeout;
    if wait_until(cluster, event_log.now() + timeout, POLL_INTERVAL, has_exited).await.is_none() {
        event_log.fail(Guarantee::OrderlyExit, "a member does not exit after SIGTERM".into());
    }
    demand(cluster, "agree on a leader", agreed_leader).await;

    if cluster.plan().corrupts() {
        let core = cluster.endpoints();
        let until = event_log.now() + limit(&cluster.plan().options) + CORRUPTION_MAX;
        wait_until(cluster, until, POLL_INTERVAL, || corruption::is_over(cluster, &core)).await;
        corruption::report(cluster, &core);
        event_log.judge(Guarantee::CorruptionContained);
    }
    demand(cluster, "catch up", at_rest).await;

    let probes = cluster
        .endpoints()
        .into_iter()
        .map(|it| cluster.run_client(move |caller| probe(caller, it)));
    futures::future::join_all(probes).await;
    cluster.run_client(compare_hashes).await;

    if cluster.plan().mode == Mode::Liveness {
        // The other members receive no messages.
        demand(cluster, "become the only ones that lead", |cluster, core| {
            leads_outside(cluster, core).is_none()
        })
        .await;
    }
    event_log.judge(Guarantee::Liveness);
}

/// Waits until the excuses of earlier faults have run out. Damage that is not found yet stays one.
pub(super) async fn await_calm(cluster: &Cluster) {
    let event_log = cluster.event_log();
    let is_calm = || {
        let condition = event_log.condition();
        condition.damaged != 0 || cluster.endpoints().iter().all(|it| condition.is_calm(*it))
    };
    wait_until(cluster, event_log.now() + limit(&cluster.plan().options), POLL_INTERVAL, is_calm)
        .await;
}

fn end_faults(cluster: &Cluster) {
    let event_log = cluster.event_log();
    let mode = cluster.plan().mode;
    let is_first = event_log.lock().core.is_empty();
    let core = if is_first { choose_core(cluster) } else { cluster.endpoints() };
    event_log.line(format_args!("the faults are over; the healed set is {core:?}"));
    event_log.keep(None, || What::Healed);
    event_log.lock().core.clone_from(&core);

    cluster.net().update_config(|config| config.packet_loss_rate = 0.0);
    usual_latency(cluster);
    cluster.breaks().clear();
    match mode {
        Mode::Liveness if is_first => {
            cluster.heal_links(&Vec::from_iter(0..cluster.members()));
            lose_the_others(cluster, &core);
        }
        Mode::Liveness | Mode::PartialCut => {}
        Mode::Safety | Mode::SlowDisk | Mode::Lite => free_all(cluster),
    }
    core.iter().for_each(|member| cluster.heal_member(*member));
    note_reads(cluster);
}

/// Fails the run unless the core does something within the longest time of an election.
async fn demand(cluster: &Cluster, what: &str, is_done: fn(&Cluster, &[usize]) -> bool) {
    let since = cluster.event_log().now();
    let limit = limit(&cluster.plan().options);
    let done = wait_until(cluster, since + limit, POLL_INTERVAL, || {
        is_done(cluster, &cluster.endpoints())
    });
    if done.await.is_none() {
        let text = format!("the healed members do not {what} within {} ms", limit / MILLISECOND);
        cluster.event_log().violated(Violation::new(Guarantee::Liveness, Some(since), text));
    }
}

/// Keeps the core equal to the voters.
async fn follow_changes(cluster: Cluster) {
    loop {
        let core = choose_core(&cluster);
        let before = std::mem::replace(&mut cluster.event_log().lock().core, core.clone());
        for member in core.iter().filter(|member| !before.contains(member)) {
            cluster.heal_member(*member);
        }
        timer::sleep(POLL_INTERVAL).await;
    }
}

/// Writes and reads through a member until both have worked. It may be full of lost requests at
/// first, and clears its alarm only once such a request has timed out.
async fn probe(mut caller: Caller, member: usize) {
    let cluster = caller.cluster.clone();
    let plan = cluster.plan();
    let until = cluster.event_log().now() + limit(&plan.options) + Timing::of(plan).request_timeout;
    caller.timeout = Duration::from_secs(2);

    while cluster.endpoints().contains(&member) {
        let outcome = match caller.put(member, "probe").await {
            Ok(_) => caller.ask(member, requests::get("probe")).await,
            failed => failed,
        };
        let Err(status) = outcome else { return };

        if cluster.event_log().now() > until {
            let text = format!("m{member} is healed, and does not serve: {}", status.message());
            return cluster.event_log().fail(Guarantee::Liveness, text);
        }
        if is_error(status.message(), Error::NoSpace) {
            operator::free_space(&mut caller, member).await;
        }
        timer::sleep(Duration::from_millis(100)).await;
    }
}

/// The model demands equal hashes for equal revisions.
async fn compare_hashes(mut caller: Caller) {
    let request = Request::HashKV(HashKvRequest { revision: caller.generator.revision });
    for member in caller.cluster.endpoints() {
        drop(caller.ask(member, request.clone()).await);
    }
}

/// Frees all members from cuts and pauses, even those that were removed. The simulated transport
/// accepts connections one after the other. So a connection whose first message never arrives would
/// delay all others to the same member.
fn free_all(cluster: &Cluster) {
    let all: Vec<usize> = (0..cluster.members()).collect();
    cluster.heal_links(&all);
    for member in all {
        while cluster.is_paused(member) {
            cluster.resume(member);
        }
    }
}

/// Records a coverage point if a member has read values from its disk.
fn note_reads(cluster: &Cluster) {
    let servers = (0..cluster.members()).filter_map(|member| cluster.server(member));
    if servers.into_iter().any(|server| server.internals.files.reads() > 0) {
        cluster.event_log().reach("cold value read");
    }
}

/// Chooses the members that must work. In liveness mode this is some quorum; under a partial cut,
/// the members that are fully connected with each other; otherwise all members whose disks are not
/// destroyed.
fn choose_core(cluster: &Cluster) -> Vec<usize> {
    let event_log = cluster.event_log().lock();
    let voters = event_log.voters();
    // A member with a damaged log may need all other voters to recover.
    let are_all_there = voters.iter().all(|m| !event_log.members[*m].out);
    let can_start =
        |m: &usize| !event_log.members[*m].out && (are_all_there || !cluster.is_log_corrupt(*m));
    let quorum = voters.len() / 2 + 1;
    let alive: Vec<usize> = voters.into_iter().filter(can_start).collect();
    drop(event_log);
    let plan = cluster.plan();
    match plan.mode {
        Mode::Safety | Mode::SlowDisk | Mode::Lite => alive,
        Mode::PartialCut => connected(plan, quorum).unwrap_or(alive),
        Mode::Liveness => {
            let mut core = alive;
            // A member that lost its state can't lead, and in a bare quorum it may have the longest
            // log.
            let may_lose = |m: &usize| cluster.is_corrupt(*m);
            if core.iter().filter(|m| !may_lose(m)).count() >= quorum {
                core.retain(|m| !may_lose(m));
            }
            SimRng::new(plan.seed, "core").shuffle(&mut core);
            core.truncate(quorum);
            core.sort_unstable();
            core
        }
    }
}

/// Makes all members outside of the core unreachable for good: dead, cut off, or with their inbound
/// links cut. The last kind still sends, and must not disturb the core.
fn lose_the_others(cluster: &Cluster, core: &[usize]) {
    let mut rng = SimRng::new(cluster.plan().seed, "core/others");
    for other in (0..cluster.members()).filter(|m| !core.contains(m)) {
        let fate = rng.below(3);
        cluster.event_log().line(format_args!(
            "m{other} is lost: {}",
            ["dead", "cut off", "inbound links cut"][fate as usize]
        ));
        match fate {
            0 => cluster.hold_down(other, true),
            1 => cluster.cut(&cluster.links_around(other, Direction::Both)),
            _ => cluster.cut(&cluster.links_around(other, Direction::In)),
        }
    }
}

/// A quorum whose links no action of the plan cuts, if there is one.
fn connected(plan: &Plan, quorum: usize) -> Option<Vec<usize>> {
    let cut = |a: usize, b: usize| {
        plan.actions.iter().any(|action| match &action.fault {
            Fault::CutLinks { links, .. } => links.contains(&(a, b)) || links.contains(&(b, a)),
            _ => false,
        })
    };
    let members = plan.options.members;
    (0..1usize << members)
        .map(|set| (0..members).filter(|m| set >> m & 1 == 1).collect::<Vec<_>>())
        .filter(|core| core.len() == quorum)
        .find(|core| core.iter().all(|a| core.iter().all(|b| a == b || !cut(*a, *b))))
}

fn at_rest(cluster: &Cluster, core: &[usize]) -> bool {
    let event_log = cluster.event_log().lock();
    let committed = event_log.raft.highest_committed();
    core.iter().all(|m| event_log.members[*m].applied == committed)
}

/// A running member outside of the core that leads, if there is one.
fn leads_outside(cluster: &Cluster, core: &[usize]) -> Option<usize> {
    let event_log = cluster.event_log().lock();
    let leads = |m: &usize| event_log.members[*m].up && event_log.members[*m].leads;
    (0..cluster.members()).filter(|m| !core.contains(m) && !cluster.is_paused(*m)).find(leads)
}
