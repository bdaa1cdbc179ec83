//! The demands of slow-disk mode. While one disk stalls and nothing else is wrong, the other
//! members go on, and a stalled leader is replaced.

use super::client::Caller;
use crate::checker::leadership::DiskFaultWindow;
use crate::checker::{Guarantee, Violation};
use crate::history::Outcome;
use crate::model::{Delete, Put, Request, Span};
use crate::time::Nanos;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::nodes::SLOW_DISK_PROBE_NODES;
use std::time::Duration;

/// The time that is allowed for messages, in addition to the election timeouts.
const SLACK_MS: u64 = 500;

/// A disk fault begins. It may change the leader `moves_max` times. The previous fault may not
/// change it any more.
pub(crate) fn begins(cluster: &Cluster, member: usize, moves_max: usize) {
    let from = cluster.event_log().now();
    let mut event_log = cluster.event_log().lock();
    if let Some(before) = event_log.fault_windows.last_mut() {
        before.until = from;
    }
    event_log.fault_windows.push(DiskFaultWindow { member, from, until: Nanos::MAX, moves_max });
}

/// The last disk fault is over.
pub(crate) fn ends(cluster: &Cluster) {
    let now = cluster.event_log().now();
    if let Some(fault_windows) = cluster.event_log().lock().fault_windows.last_mut() {
        fault_windows.until = fault_windows.until.min(now);
    }
}

/// Observes a stall until it ends. Within three election timeouts a write through another member
/// must work, and the stalled member must no longer lead.
pub(crate) async fn observe(cluster: &Cluster, member: usize, for_ms: u64) {
    begins(cluster, member, 1);
    let stall_began = cluster.event_log().now();
    // Clocks may be a tenth slow.
    let limit_ms = cluster.plan().options.election_ms * 33 / 10 + SLACK_MS;
    let led = is_settled_leader(cluster, member, stall_began);
    let number = cluster.event_log().lock().fault_windows.len() as u64;
    let node = cluster.client_node(SLOW_DISK_PROBE_NODES + number);
    let expectation = Expectation {
        stalled: member,
        limit: stall_began + limit_ms * 1_000_000,
        until: stall_began + for_ms * 1_000_000,
        is_due: led.is_some(),
    };
    let writer = node.spawn(write_on(cluster.clone(), SLOW_DISK_PROBE_NODES + number, expectation));
    tokio::time::sleep(Duration::from_millis(for_ms.min(limit_ms))).await;
    let still_leads = led == Some(true) && cluster.event_log().lock().members[member].leads;
    if still_leads && for_ms > limit_ms && !cluster.event_log().is_broken() {
        let text = format!("member {member} leads {limit_ms} ms after its disk has stalled");
        let at = Some(cluster.event_log().now());
        cluster.event_log().violated(Violation::new(Guarantee::StableLeadership, at, text));
    }
    writer.await.expect("a writer does not panic");
    let left = Duration::from_nanos(
        (stall_began + for_ms * 1_000_000).saturating_sub(cluster.event_log().now()),
    );
    tokio::time::sleep(left).await;
}

/// The demands on the members whose disks work.
struct Expectation {
    stalled: usize,
    /// The time by which the first write has to work, if the stall is long enough.
    limit: Nanos,
    is_due: bool,
    /// The end of the stall.
    until: Nanos,
}

/// Whether the member leads. Returns nothing if no leader has led for two election timeouts; then
/// nothing is demanded.
fn is_settled_leader(cluster: &Cluster, member: usize, now: Nanos) -> Option<bool> {
    let settled = cluster.plan().options.election_ms * 2_000_000;
    let event_log = cluster.event_log().lock();
    let leader = event_log.leaders[1].filter(|leader| {
        let view = &event_log.members[*leader];
        view.leads && view.elected_at + settled < now
    })?;
    Some(leader == member)
}

/// Writes through the other members until the stall is over. The first write has to work in time.
async fn write_on(cluster: Cluster, client: u64, expectation: Expectation) {
    let event_log = cluster.event_log().clone();
    let members = cluster.members();
    let election = Duration::from_millis(cluster.plan().options.election_ms);
    let mut caller = Caller::new(client, members, election, event_log.clone());
    let mut worked = !expectation.is_due;
    for attempt in 0.. {
        // Every write must be answered or given up before the stall is over.
        if event_log.now() + election.as_nanos() as Nanos > expectation.until
            || event_log.is_broken()
        {
            return;
        }
        let member = (expectation.stalled + 1 + attempt % (members - 1)) % members;
        let outcome = caller.ask(member, write_of(client, attempt)).await;
        worked |= matches!(outcome, Outcome::Done(_)) && event_log.now() <= expectation.limit;
        if !worked && event_log.now() > expectation.limit && !event_log.is_broken() {
            let stalled = expectation.stalled;
            let text = format!("no write worked in time after the disk of {stalled} stalled");
            event_log.violated(Violation::new(Guarantee::Liveness, Some(event_log.now()), text));
            return;
        }
        tokio::time::sleep(election / 4).await;
    }
}

/// Puts and deletes by turns, because a member above its quota accepts only deletes.
pub(crate) fn write_of(client: u64, attempt: usize) -> Request {
    if attempt / 2 % 2 == 1 {
        return Request::Delete(Delete { span: Span::one("stall"), prev_kv: false });
    }
    Request::Put(Put::of("stall", format!("stall-{client}-{attempt}")))
}
