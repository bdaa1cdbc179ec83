//! The disk of a follower goes back to an earlier copy, after it has acknowledged writes as part of
//! a bare quorum. It must halt for good. Otherwise it elects a member that lacks those writes, once
//! the leader is down.
//!
//! This happens in the healed cluster, because the leader must live to reach the follower. No Raft
//! survives more.

use crate::checker::raft::Fact;
use crate::checker::{Guarantee, Violation};
use crate::history::Outcome;
use crate::model::{Put, Range, Request, Span};
use crate::options::Mode;
use crate::world::actors::client::Caller;
use crate::world::harness::cluster::{Cluster, Stop};
use crate::world::harness::nodes::ROLLBACK_NODE;
use crate::world::harness::waiting::{agreed_leader, limit, wait_for_leader, wait_until};
use std::time::Duration;

const KEY: &str = "rolled-back";
const WRITES: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Whether a member has stopped, or refused to start, because its disk went back.
pub(crate) fn has_halted(cluster: &Cluster, stop: &Stop) -> bool {
    cluster.state(stop.member).is_rolled_back && stop.reason.contains("has lost log entries")
}

/// Carries out the rollback of the plan, if all members are up and intact. Returns whether it did.
pub(crate) async fn check(cluster: &Cluster) -> bool {
    let (plan, event_log) = (cluster.plan(), cluster.event_log());
    let all: Vec<usize> = (0..plan.options.members).collect();
    let heals_all = matches!(plan.mode, Mode::Safety | Mode::Lite) && all.len() > 1;
    let is_simple = plan.workload.has_model() && plan.options.quotas.is_empty();
    let is_sound = !plan.changes_members() && !plan.corrupts() && !event_log.is_broken();
    let has_copy = |member: &usize| cluster.state(*member).copy.is_some();
    if !(heals_all && is_simple && is_sound && all.iter().any(has_copy))
        || all.iter().any(|member| cluster.is_corrupt(*member))
    {
        return false;
    }
    wait_for_leader(cluster, &all).await;
    let leader = agreed_leader(cluster, &all).then(|| event_log.lock().members[0].leader).flatten();
    let follower = all.iter().copied().find(|member| has_copy(member) && Some(*member) != leader);
    let (Some(leader), Some(follower)) = (leader, follower) else { return false };
    let mut down = all;
    down.retain(|member| ![leader, follower].contains(member));
    down.truncate(plan.options.members / 2);
    let task = play(cluster.clone(), leader, follower, down);
    let played = cluster.client_node(ROLLBACK_NODE).spawn(task).await;
    if let Err(text) = played.expect("the operator does not panic") {
        event_log.violated(Violation::new(Guarantee::LostLogHalts, Some(event_log.now()), text));
    }
    true
}

async fn play(
    cluster: Cluster,
    leader: usize,
    follower: usize,
    down: Vec<usize>,
) -> Result<(), String> {
    let (event_log, options) = (cluster.event_log(), &cluster.plan().options);
    let timeout = Duration::from_nanos(limit(options));
    let mut caller = Caller::new(ROLLBACK_NODE, cluster.members(), timeout, event_log.clone());
    let term = event_log.lock().members[leader].term;
    down.iter().for_each(|member| cluster.hold_down(*member, false));
    for number in 0..WRITES {
        let put = Request::Put(Put::of(KEY, format!("{KEY}-{number}")));
        let is_done = matches!(caller.ask(leader, put).await, Outcome::Done(_));
        if !is_done || event_log.lock().members[leader].term != term {
            return Ok(());
        }
    }
    let Some(copy) = cluster.state(follower).copy.take() else { return Ok(()) };
    cluster.hold_down(follower, false);
    event_log.line(format_args!("the disk of m{follower} goes back to its copy"));
    event_log.fact(follower, Fact::Damaged);
    cluster.disk(follower).go_back_to(&copy);
    cluster.state(follower).is_rolled_back = true;
    cluster.release(follower);
    let is_out = || event_log.lock().members[follower].out;
    wait_until(&cluster, event_log.now() + limit(options), POLL_INTERVAL, is_out).await;
    // A leader without a quorum steps down. The next one knows nothing of the follower's progress.
    let was_reached = event_log.lock().members[follower].heard.0 == term;
    if !is_out() && !was_reached {
        return Ok(());
    }
    cluster.hold_down(leader, false);
    if std::mem::take(&mut event_log.lock().members[follower].out) {
        cluster.release(follower);
    }
    down.iter().for_each(|member| cluster.release(*member));
    tokio::time::sleep(Duration::from_millis(5 * options.election_ms)).await;
    cluster.release(leader);
    let mut rest: Vec<usize> = (0..options.members).collect();
    rest.retain(|member| *member != follower);
    wait_for_leader(&cluster, &rest).await;
    // The checker of linearizability checks what is read.
    caller.ask(down[0], Request::Range(Range::of(Span::one(KEY)))).await;
    if !is_out() {
        return Err(format!("m{follower} takes part with a disk that went back to a copy"));
    }
    event_log.reach("halted after a rollback");
    Ok(())
}
