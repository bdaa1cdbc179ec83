//! Requests that the checks send from within a member's process, outside the client history.

use bytes::Bytes;
use detcd_proto::Error;
use detcd_proto::etcdserverpb::PutRequest;
use detcd_server::Caller;
use sim_cluster::members::cluster::Cluster;
use sim_cluster::members::waiting::{agreed_leader, call, limit, wait_for_leader};
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Returns the leader and its followers, if there are three or more voters and all are intact.
pub(super) async fn healthy_voters(cluster: &Cluster) -> Option<(usize, Vec<usize>)> {
    let event_log = cluster.event_log();
    let mut voters = event_log.lock().voters();
    let is_intact = !voters.iter().any(|member| cluster.is_corrupt(*member));
    if event_log.has_violation() || !is_intact || voters.len() < 3 || voters != cluster.endpoints()
    {
        return None;
    }

    wait_for_leader(cluster, &voters).await;
    if !agreed_leader(cluster, &voters) {
        return None;
    }
    let leader = event_log.lock().members[voters[0]].leader?;
    voters.retain(|member| *member != leader);
    Some((leader, voters))
}

/// Writes `value` through `member`, with retries for as long as three elections may take.
pub(super) async fn put(cluster: &Cluster, member: usize, value: Bytes) -> Result<(), Error> {
    let event_log = cluster.event_log();
    let until = event_log.now() + 3 * limit(&cluster.plan().options);
    loop {
        let is_last_attempt = event_log.now() > until || event_log.has_violation();
        let key = "post-heal".into();
        let request = PutRequest { key, value: value.clone(), ..PutRequest::default() };
        let result = call(cluster, member, |server| async move {
            server.kv.put(&Caller::anonymous(), request).await.map(drop)
        })
        .await;

        if result.is_ok() || is_last_attempt {
            return result;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
