//! A fixed-rate writer that measures outages.
//!
//! Ordinary clients wait for each response, so they stop sending during an outage and understate
//! its length (coordinated omission). This client never waits. It also requires a leader, like
//! etcd's `WithRequireLeader`, so a member without one responds with `etcdserver: no leader`.

use crate::caller::Caller;
use crate::event_log::record::PROBE_KEY;
use sim_check::history::requests;
use sim_machine::time::MILLISECOND;
use sim_machine::timer;
use std::time::Duration;

/// Sends a put at every multiple of `probe_ms`, to each member in turn, until the phase ends.
pub(super) async fn run(mut caller: Caller) {
    let workload = caller.cluster.plan().workload.clone();
    let interval = workload.probe_ms * MILLISECOND;
    caller.pause(workload.start_ms..=workload.start_ms).await;

    for round in 0.. {
        let until_tick = Duration::from_nanos(interval - caller.event_log().now() % interval);
        if until_tick >= caller.time_left() || caller.event_log().has_violation() {
            return;
        }
        timer::sleep(until_tick).await;

        // The time before the first election is not an outage.
        if caller.event_log().view().last_elected().is_none() {
            continue;
        }

        let members = caller.cluster.endpoints();
        let member = members[round % members.len()];
        let mut value = caller.generator.value();
        // Stay below the smallest request size limit of any plan.
        value.truncate(100);
        caller.requiring_leader(member).send(member, requests::put(PROBE_KEY, value));
    }
}
