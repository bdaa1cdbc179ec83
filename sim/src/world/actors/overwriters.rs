//! Clients that overwrite values which were just corrupted, and ask for the previous value. So the
//! member that can't read the value finds the corruption while it applies a write. It has to apply
//! that write like all other members.

use super::client::Caller;
use crate::model::{Delete, Put, Range, Request, Span, Txn};
use crate::random::SimRng;
use crate::time::Nanos;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::nodes::OVERWRITER_NODES;
use std::time::Duration;

/// Only the first faults of a run have such clients, up to this number.
const FAULTS_MAX: u64 = 20;
/// The highest number of keys that are overwritten.
const KEYS_MAX: usize = 6;

/// Starts a client that overwrites the first ones of these keys.
pub(crate) fn send(cluster: &Cluster, keys: Vec<String>) {
    let number = {
        let mut event_log = cluster.event_log().lock();
        event_log.overwriters += 1;
        event_log.overwriters - 1
    };
    if number >= FAULTS_MAX {
        return;
    }
    // Every call must be answered or given up before the cluster is healed.
    let election_ms = cluster.plan().options.election_ms;
    let until = cluster.plan().duration_ms.saturating_sub(election_ms) * 1_000_000;
    let client = OVERWRITER_NODES + number;
    let task = overwrite(cluster.clone(), client, keys, until);
    drop(cluster.client_node(client).spawn(task));
}

/// Writes each key once, at any member, and asks for the previous value.
async fn overwrite(cluster: Cluster, client: u64, keys: Vec<String>, until: Nanos) {
    let timeout = Duration::from_millis(cluster.plan().options.election_ms);
    let mut caller = Caller::new(client, cluster.members(), timeout, cluster.event_log().clone());
    let mut rng = SimRng::new(cluster.plan().seed, &format!("client/{client}/overwrites"));
    for (n, key) in keys.into_iter().take(KEYS_MAX).enumerate() {
        if cluster.event_log().now() >= until || cluster.event_log().is_broken() {
            return;
        }
        let span = Span::one(key.clone());
        let put = Put::of(key, format!("c{client}-{n}"));
        let request = match rng.below(4) {
            0 => Request::Delete(Delete { span, prev_kv: true }),
            1 => Request::Txn(Txn {
                compares: Vec::new(),
                success: vec![Request::Range(Range::of(span)), Request::Put(put)],
                failure: Vec::new(),
            }),
            _ => Request::Put(Put { prev_kv: true, ..put }),
        };
        let member = rng.below(cluster.members() as u64) as usize;
        caller.ask(member, request).await;
    }
}
