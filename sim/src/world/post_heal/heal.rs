//! Heals the cluster as the mode says, and demands that the healed members work. These members are
//! called the core.

use super::planned::run;
use super::{
    balancing, leader_exit, leader_isolation, leader_transfer, lease_failover, lease_overload,
    progress, reconfiguration, rolling_stop, write_latency,
};
use crate::checker::lease::LeaseDeadline;
use crate::checker::liveness::{CoreMember, Healing};
use crate::fault::{Direction, Fault};
use crate::history::Outcome;
use crate::model::{Put, Range, Request, Span};
use crate::options::Mode;
use crate::plan::Plan;
use crate::random::SimRng;
use crate::time::Nanos;
use crate::world::actors::client::Caller;
use crate::world::actors::{api_client, operator};
use crate::world::faults::tasks::usual_latency;
use crate::world::faults::{corruption, freeze};
use crate::world::harness::cluster::Cluster;
use crate::world::harness::owned::Owned;
use crate::world::harness::sockets;
use crate::world::harness::waiting::{agreed_leader, limit, wait_until};
use crate::world::probes::bounds;
use detcd_proto::etcdserverpb::HashKvRequest;
use detcd_proto::etcdserverpb::maintenance_server::Maintenance;
use detcd_server::{Interceptor, MaintenanceApi};
use detcd_timeline::record::What;
use std::time::Duration;

/// How long one attempt of a probe may take.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a message may take after its link was healed. This is the longest pause of the
/// simulated network between two attempts.
const DELAYED_MS_MAX: u64 = 10_000;
/// The time in which a corrupt state must be found, replaced and compared, in addition to an
/// election.
const CORRUPTION_MS_MAX: u64 = 12_000;
/// The longest TTL that is granted in a run.
const LEASE_MS_MAX: u64 = 8_000;
/// The highest number of old states that are read to explain writes of unknown outcome.
const OLD_STATES_MAX: usize = 300;

/// Heals the cluster and observes it. `checker::liveness` checks the result.
pub(crate) async fn heal(cluster: &Cluster) -> Healing {
    let mut core = choose_core(cluster);
    cluster.event_log().line(format_args!("the faults are over; the healed set is {core:?}"));
    cluster.event_log().keep(None, || What::Healed);
    cluster.net().update_config(|c| c.packet_loss_rate = 0.0);
    usual_latency(cluster);
    cluster.breaks().clear();
    sockets::heal();
    match cluster.plan().mode {
        Mode::PartialCut => {}
        Mode::Liveness => {
            let all: Vec<usize> = (0..cluster.members()).collect();
            cluster.heal_links(&all);
            lose_the_others(cluster, &core);
        }
        Mode::Safety | Mode::SlowDisk | Mode::Lite => free_all(cluster),
    }
    for member in &core {
        cluster.heal_member(*member);
    }
    note_reads(cluster);
    cluster.event_log().watch_goal().update(|goal| goal.core = core.clone());
    let options = &cluster.plan().options;
    let mut healing = begin(cluster);
    let until = healing.healed_at + healing.limit;
    let step = Duration::from_millis((options.heartbeat_ms / 2).max(5));
    let mut _widening = None;
    if cluster.plan().changes_members() {
        core = settle(cluster, until, step, core).await;
        _widening = Some(Owned(tokio::spawn(widen(cluster.clone(), core.clone(), step))));
    }
    healing.leader_at = wait_until(cluster, until, step, || agreed_leader(cluster, &core)).await;
    if healing.leader_at.is_none() {
        return healing;
    }
    if cluster.plan().workload.api_clients > 0 {
        end_api_calls(cluster, &core).await;
    }

    if cluster.plan().corrupts() {
        let until = cluster.event_log().now() + healing.limit + CORRUPTION_MS_MAX * 1_000_000;
        wait_until(cluster, until, step, || corruption::is_over(cluster, &core)).await;
        corruption::report(cluster, &core);
        healing.healed_at = cluster.event_log().now();
        healing.leader_at = Some(healing.healed_at);
    }
    healing.behind = catch_up(cluster, &core, healing.limit, step).await;
    // The time until the members accept requests again is not counted: the time limits begin after
    // it.
    wait_for_capacity(cluster, &core, step).await;
    healing.healed_at = cluster.event_log().now();
    healing.leader_at = Some(healing.healed_at);
    if !options.quotas.is_empty() {
        free_space(cluster, &core, &mut healing).await;
    }
    healing.core = probe_all(cluster, &core, healing.limit).await;
    wait_for_leases(cluster, step).await;
    let until = cluster.event_log().now() + healing.limit;
    wait_until(cluster, until, step, || at_rest(cluster, &core)).await;
    for member in &mut healing.core {
        member.state = cluster.event_log().lock().raft.last_applied(member.member);
    }
    for member in &mut healing.core {
        member.hash_kv = hash_kv(cluster, member.member).await;
    }
    check_more(cluster, &core, &mut healing).await;
    if cluster.plan().mode == Mode::Liveness {
        // Members outside of the core receive no messages, so a leader among them must step down.
        let until = healing.healed_at + healing.limit;
        wait_until(cluster, until, step, || leads_outside(cluster, &core).is_none()).await;
        healing.isolated_leader = leads_outside(cluster, &core);
    }
    if cluster.plan().mode != Mode::PartialCut {
        read_old_states(cluster, core[0]).await;
    }
    // Nothing is demanded of a member that was removed meanwhile.
    let voters = cluster.event_log().lock().voters();
    healing.core.retain(|member| voters.contains(&member.member));
    healing
}

/// Waits for the last calls that may turn authentication on or raise an alarm, and undoes both.
async fn end_api_calls(cluster: &Cluster, core: &[usize]) {
    let limit =
        2 * (bounds::request_timeout(cluster.plan()) + Duration::from_millis(DELAYED_MS_MAX));
    api_client::await_calls(cluster, core, limit).await;
    api_client::open_up(cluster, core).await;
}

/// The checks that need a cluster at rest. Those that the plan names disturb it again.
async fn check_more(cluster: &Cluster, core: &[usize], healing: &mut Healing) {
    use crate::post_heal_check::PostHealCheck::*;

    // A member that was removed meanwhile takes no part.
    let voters = cluster.event_log().lock().voters();
    let standing: Vec<usize> = core.iter().copied().filter(|m| voters.contains(m)).collect();
    if healing.core.iter().all(|member| member.read_at.is_some()) {
        progress::check_calm(cluster, &standing).await;
    }

    let core = &standing[..];
    healing.timed = run(cluster, WriteLatency, write_latency::check(cluster, core)).await;
    healing.handover = run(cluster, LeaderTransfer, leader_transfer::check(cluster, core)).await;
    run(cluster, Reconfiguration, reconfiguration::check(cluster, core)).await;
    run(cluster, CatchUp, progress::check_catch_up(cluster, core)).await;
    run(cluster, GreedyClient, super::greedy::check(cluster, core)).await;
    run(cluster, Balancing, balancing::check(cluster, core)).await;
    healing.departure = run(cluster, LeaderExit, leader_exit::check(cluster, core)).await;
    healing.rolling_stop = run(cluster, RollingStop, rolling_stop::check(cluster, core)).await;
    healing.silence = run(cluster, LeaderIsolation, leader_isolation::check(cluster, core)).await;
    run(cluster, LeaseFailover, lease_failover::check(cluster, core)).await;
    run(cluster, LeaseOverload, lease_overload::check(cluster, core)).await;
    run(cluster, Freeze, freeze::repeat(cluster, core)).await;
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

/// The result before anything was observed.
fn begin(cluster: &Cluster) -> Healing {
    let options = &cluster.plan().options;
    Healing {
        healed_at: cluster.event_log().now(),
        limit: limit(options),
        behind: None,
        leader_at: None,
        core: Vec::new(),
        isolated_leader: None,
        timed: None,
        handover: None,
        departure: Vec::new(),
        rolling_stop: None,
        silence: None,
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

/// Waits until the voters agree on a leader and have applied all entries. A change of the members
/// that was under way when the faults ended may still be made.
async fn settle(cluster: &Cluster, until: Nanos, step: Duration, core: Vec<usize>) -> Vec<usize> {
    let mut core = core;
    let settled = |core: &[usize]| agreed_leader(cluster, core) && at_rest(cluster, core);
    while cluster.event_log().now() < until && !cluster.event_log().is_broken() {
        let now = choose_core(cluster);
        if now == core && settled(&core) {
            break;
        }
        cluster.heal_links(&now);
        for member in now.iter().filter(|member| !core.contains(member)) {
            cluster.heal_member(*member);
        }
        core = now;
        tokio::time::sleep(step).await;
    }
    cluster.event_log().line(format_args!("the healed set is {core:?} now"));
    cluster.event_log().watch_goal().update(|goal| goal.core = core.clone());
    core
}

/// Adds members to the core as long as it is no quorum of the voters, until this task is dropped. A
/// change that was requested during the faults may still be made for as long as a request may wait.
async fn widen(cluster: Cluster, mut core: Vec<usize>, step: Duration) {
    loop {
        let mut added = choose_core(&cluster);
        added.retain(|member| !core.contains(member));
        if !added.is_empty() {
            cluster.event_log().line(format_args!("the healed set is joined by {added:?}"));
            core.extend(&added);
            cluster.heal_links(&core);
            for member in &added {
                cluster.heal_member(*member);
            }
        }
        tokio::time::sleep(step).await;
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
pub(crate) fn connected(plan: &Plan, quorum: usize) -> Option<Vec<usize>> {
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

/// Waits until the members accept requests again. Requests that were lost on their way are waited
/// for until they time out, and they may fill up a member that accepts few at once.
async fn wait_for_capacity(cluster: &Cluster, core: &[usize], step: Duration) {
    let has_room = |member: &usize| {
        let Some(server) = cluster.server(*member) else { return true };
        let pending = server.internals.load().pending_requests;
        pending < server.settings.limits.max_pending_requests
    };
    let timeout = u64::try_from(bounds::request_timeout(cluster.plan()).as_nanos());
    let until = cluster.event_log().now() + timeout.expect("a short time");
    wait_until(cluster, until, step, || core.iter().all(has_room)).await;
}

/// Frees space below the quotas. A member's request to clear its alarm may have been lost with a
/// leader. Then the member waits until that request times out before it repeats it.
async fn free_space(cluster: &Cluster, core: &[usize], healing: &mut Healing) {
    let timeout = u64::try_from(bounds::request_timeout(cluster.plan()).as_nanos());
    let timeout = timeout.expect("a short time");
    let until = healing.healed_at + healing.limit + timeout;
    operator::free_space(cluster, core, until).await;
    let now = cluster.event_log().now();
    // The time limits for the members begin here. If no space could be freed, it is too late for
    // that.
    healing.leader_at = Some(now);
    if now <= until {
        healing.healed_at = now;
    }
}

/// Waits until every lease has ended. Each one must, because no client renews it any more.
async fn wait_for_leases(cluster: &Cluster, step: Duration) {
    if !cluster.plan().workload.has_leases() {
        return;
    }
    let options = &cluster.plan().options;
    // The lease holders end with the faults, except for their last calls.
    let last_calls = cluster.plan().workload.timeout_ms;
    // A new leader may be elected; deadlines are checked twice a second; and a renewal may still be
    // on its way from before the links were healed.
    let margin_ms = options.election_ms * 4 + 1_000 + DELAYED_MS_MAX;
    let event_log = cluster.event_log();
    let healed_at = event_log.now();
    let wait_ms = last_calls + LEASE_MS_MAX + margin_ms + 1_000;
    let until = healed_at + wait_ms * 1_000_000;
    let none_left = || event_log.lock().history.leases.alive().next().is_none();
    tokio::time::sleep(Duration::from_millis(last_calls.min(1_000))).await;
    wait_until(cluster, until, step, none_left).await;
    let (at, margin) = (event_log.now(), margin_ms * 1_000_000);
    event_log.lock().deadline = Some(LeaseDeadline { at, healed_at, margin });
}

/// Waits until every member has applied all committed entries, before any client writes again.
/// Returns the members that did not.
async fn catch_up(
    cluster: &Cluster,
    core: &[usize],
    limit: Nanos,
    step: Duration,
) -> Option<usize> {
    let until = cluster.event_log().now() + limit;
    if wait_until(cluster, until, step, || at_rest(cluster, core)).await.is_some() {
        return None;
    }
    let event_log = cluster.event_log().lock();
    let committed = event_log.raft.highest_committed();
    core.iter().copied().find(|member| event_log.members[*member].applied < committed)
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

/// A member's response to HashKV.
async fn hash_kv(cluster: &Cluster, member: usize) -> Option<(u32, i64, i64)> {
    let call = cluster.within(member, |handle| async move {
        let service = MaintenanceApi::new(Interceptor::new(&handle, None), &handle);
        service.hash_kv(tonic::Request::new(HashKvRequest::default())).await
    });
    let response = call?.await?.ok()?.into_inner();
    Some((response.hash, response.compact_revision, response.hash_revision))
}

/// Writes and reads through all members of the core at once.
async fn probe_all(cluster: &Cluster, core: &[usize], limit: Nanos) -> Vec<CoreMember> {
    let mut probes = Vec::new();
    for member in core.iter().copied() {
        let cluster = cluster.clone();
        let node = cluster.client_node(cluster.plan().workload.clients + member as u64);
        probes.push(node.spawn(async move { probe(cluster, member, limit).await }));
    }
    let mut seen = Vec::new();
    for probe in probes {
        seen.push(probe.await.expect("a probe does not panic"));
    }
    seen
}

/// Writes and reads through a member until both have worked. The time in which the member is full
/// of lost requests is not counted, because calls of a burst may arrive only now.
async fn probe(cluster: Cluster, member: usize, limit: Nanos) -> CoreMember {
    let event_log = cluster.event_log().clone();
    let client = cluster.plan().workload.clients + member as u64;
    let mut caller = Caller::new(client, cluster.members(), PROBE_TIMEOUT, event_log.clone());
    let mut seen = CoreMember { member, ..CoreMember::default() };
    let until = event_log.now() + limit;
    let (mut attempt, mut full) = (0, 0);
    let timeout = u64::try_from(bounds::request_timeout(cluster.plan()).as_nanos());
    let timeout = timeout.expect("a short time");
    while event_log.now() - full < until && seen.read_at.is_none() && !event_log.is_broken() {
        attempt += 1;
        let request = if seen.wrote_at.is_none() {
            let value = format!("probe-{member}-{attempt}");
            Request::Put(Put::of("probe", value))
        } else {
            Request::Range(Range::of(Span::one("probe")))
        };
        let asked = event_log.now();
        match caller.ask(member, request).await {
            Outcome::Done(_) if seen.wrote_at.is_none() => {
                seen.wrote_at = Some(event_log.now() - full)
            }
            Outcome::Done(_) => seen.read_at = Some(event_log.now() - full),
            other => {
                seen.last_failure = format!("{other:?}");
                if seen.last_failure.contains("database space exceeded") {
                    operator::clear_alarms_of_lost(&cluster, member).await;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
                if seen.last_failure.contains("too many requests") && full < timeout {
                    full += event_log.now() - asked;
                }
            }
        }
    }
    seen
}

/// Reads the state at every revision that no acknowledged write explains. It shows the effect of
/// writes of unknown outcome.
async fn read_old_states(cluster: &Cluster, member: usize) {
    let gaps = cluster.event_log().lock().history.unexplained_revisions();
    let client = cluster.plan().workload.clients + cluster.members() as u64;
    let node = cluster.client_node(client);
    let cluster = cluster.clone();
    let reader = node.spawn(async move {
        let event_log = cluster.event_log().clone();
        let mut caller = Caller::new(client, cluster.members(), PROBE_TIMEOUT, event_log.clone());
        for revision in gaps.into_iter().rev().take(OLD_STATES_MAX) {
            if event_log.is_broken() {
                return;
            }
            let range = Range { revision, ..Range::of(Span::all()) };
            caller.ask(member, Request::Range(range)).await;
        }
    });
    reader.await.expect("the reader does not panic");
}
