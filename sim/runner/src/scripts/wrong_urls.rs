//! An operator gives members unreachable peer URLs. The cluster must keep serving, and the operator
//! must be able to undo the change.
//!
//! These requests are excluded from the client history and its checks.

use detcd_proto::Error;
use detcd_server::{Caller, Handle};
use sim_check::guarantee::{Guarantee, Violation};
use sim_cluster::members::cluster::Cluster;
use sim_cluster::members::waiting::{call, limit, wait_for_leader};
use sim_cluster::network::addresses::peer_address;
use sim_cluster::network::host_names::peer_urls;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Runs the check, if all voters have been healed.
pub(crate) async fn check(cluster: &Cluster) {
    let event_log = cluster.event_log();
    let all = event_log.lock().voters();
    if event_log.has_violation() || all.len() < 3 || all != cluster.endpoints() {
        return;
    }

    wait_for_leader(cluster, &all).await;
    match update_and_undo(cluster, &all).await {
        Ok(()) => event_log.reach("served over a reverse peer connection"),
        Err(violation) if !event_log.has_violation() => event_log.record_violation(violation),
        Err(_) => {}
    }
}

/// Gives all members wrong peer URLs, and corrects them again. The first member's URL is corrected
/// last, under a restarted leader that can't dial it. Needs three members.
async fn update_and_undo(cluster: &Cluster, all: &[usize]) -> Result<(), Violation> {
    let options = &cluster.plan().options;
    let moved = all[0];
    let restarted = all[1];

    // Allow time for every member to dial every peer.
    tokio::time::sleep(Duration::from_nanos(limit(options))).await;

    // With all URLs wrong, only the connections that exist keep the cluster together.
    for member in all {
        set_urls(cluster, *member, vec![closed_url(*member)]).await?;
    }
    for member in &all[1..] {
        set_urls(cluster, *member, peer_urls(options, *member)).await?;
    }

    // After its restart, `restarted` knows only the wrong URL of `moved`. As the leader, it must
    // replicate over the pull stream that `moved` opens to it.
    make_leader(cluster, all[2]).await?;
    cluster.kill_and_hold(restarted, /* power_cut */ false);
    cluster.release(restarted);
    make_leader(cluster, restarted).await?;
    set_urls(cluster, moved, peer_urls(options, moved)).await
}

/// A URL on the host of `member`, with a port at which it does not listen.
fn closed_url(member: usize) -> String {
    format!("http://{}:2399", peer_address(member).ip())
}

/// Changes the peer URLs of a member through that member itself.
async fn set_urls(cluster: &Cluster, member: usize, urls: Vec<String>) -> Result<(), Violation> {
    retry(cluster, "a change of peer URLs", || {
        call(cluster, member, |server| update_own_urls(server, urls.clone()))
    })
    .await
}

async fn update_own_urls(server: Handle, urls: Vec<String>) -> Result<(), Error> {
    server.cluster.update(&Caller::server(), server.settings.member_id, urls).await?;
    Ok(())
}

/// Transfers the leadership to `member`, with retries.
async fn make_leader(cluster: &Cluster, member: usize) -> Result<(), Violation> {
    retry(cluster, "a transfer of leadership", || async {
        let leader = cluster.event_log().lock().members[member].leader.ok_or(Error::NoLeader)?;
        if leader == member {
            return Ok(());
        }

        let id = cluster.server(member).ok_or(Error::Stopped)?.settings.member_id;
        call(cluster, leader, |server| async move {
            server.maintenance.transfer_leadership(&Caller::server(), Some(id)).await.map(drop)
        })
        .await
    })
    .await
}

/// Repeats an operation until it succeeds, for as long as three elections may take.
async fn retry<F: Future<Output = Result<(), Error>>>(
    cluster: &Cluster,
    what: &str,
    operation: impl Fn() -> F,
) -> Result<(), Violation> {
    let event_log = cluster.event_log();
    let until = event_log.now() + 3 * limit(&cluster.plan().options);
    loop {
        let is_last_attempt = event_log.now() > until;
        let Err(error) = operation().await else { return Ok(()) };
        if is_last_attempt {
            let text = format!("while a peer URL is wrong, {what} keeps failing: {error}");
            return Err(Violation::new(
                Guarantee::SteadyStateAvailability,
                Some(event_log.now()),
                text,
            ));
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
