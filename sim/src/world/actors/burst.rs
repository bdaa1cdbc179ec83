//! Sends too many requests at once to one member. It must refuse what it can't hold, answer the
//! rest, and go on.

use super::client::Caller;
use crate::fault::Fault;
use crate::history::Outcome;
use crate::workload::Generator;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::nodes::BURST_NODES;
use std::time::Duration;

/// Sends this many requests at once. Ends when all were answered or given up.
pub(crate) async fn run(cluster: &Cluster, number: usize, member: usize, requests: u64) {
    let plan = cluster.plan();
    let is_burst = |fault: &Fault| matches!(fault, Fault::Burst { .. });
    let before = plan.actions[..number].iter().filter(|action| is_burst(&action.fault)).count();
    // Each burst has a node of its own, and its values contain the node's number.
    let client = BURST_NODES + before as u64;
    let node = cluster.client_node(client);
    let mut generator = Generator::new(plan.seed, client, &plan.workload);
    let timeout = Duration::from_millis(plan.workload.timeout_ms);
    let caller = Caller::new(client, cluster.members(), timeout, cluster.event_log().clone());
    for _ in 0..requests {
        let (mut caller, request) = (caller.clone(), generator.request());
        let event_log = cluster.event_log().clone();
        cluster.add_burst_call(node.spawn(async move {
            let outcome = caller.ask(member, request).await;
            if matches!(outcome, Outcome::Failed(text) if text.contains("too many requests")) {
                event_log.reach("refused as too many");
            }
        }));
    }
    tokio::time::sleep(timeout).await;
}
