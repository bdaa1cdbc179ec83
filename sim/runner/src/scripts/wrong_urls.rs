//! An operator gives members unreachable peer URLs. The cluster must keep serving, and the operator
//! must be able to undo the change.

use super::{election_limit, retry};
use sim_check::guarantee::Guarantee;
use sim_cluster::members::waiting::wait_for_leader;
use sim_cluster::network::addresses::peer_address;
use sim_cluster::network::host_names::peer_urls;
use sim_scenario::internals::Assertions;
use sim_scenario::{Cluster, Error, Member, pb, sleep};

/// An operation that keeps failing.
#[derive(Debug, thiserror::Error)]
enum OperationError {
    #[error("while a peer URL is wrong, a change of peer URLs keeps failing: {0}")]
    Update(Error),
    #[error("while a peer URL is wrong, a transfer of leadership keeps failing: {0}")]
    Transfer(Error),
}

/// Runs the check, if all voters have been healed.
pub(super) async fn check(cluster: &Cluster) {
    let sim = cluster.internals();
    let all = sim.event_log().view().voters();
    if all.len() < 3 || all != sim.endpoints() {
        return;
    }

    wait_for_leader(sim, &all).await;
    match update_and_undo(cluster, &all).await {
        Ok(()) => sim.event_log().reach("served over a reverse peer connection"),
        Err(error) => sim.event_log().fail(Guarantee::SteadyStateAvailability, error.to_string()),
    }
}

/// Gives all members wrong peer URLs, and corrects them again. The first member's URL is corrected
/// last, under a restarted leader that can't dial it. Needs three members.
async fn update_and_undo(cluster: &Cluster, all: &[Member]) -> Result<(), OperationError> {
    let options = &cluster.internals().plan().options;
    let moved = all[0];
    let restarted = all[1];

    // Allow time for every member to dial every peer.
    sleep(election_limit(cluster)).await;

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
    cluster.restart(restarted);
    make_leader(cluster, restarted).await?;
    set_urls(cluster, moved, peer_urls(options, moved)).await
}

/// A URL on the host of `member`, with a port at which it does not listen.
fn closed_url(member: Member) -> String {
    format!("http://{}:2399", peer_address(member).ip())
}

/// Changes the peer URLs of a member through that member itself.
async fn set_urls(
    cluster: &Cluster,
    member: Member,
    urls: Vec<String>,
) -> Result<(), OperationError> {
    let update = pb::MemberUpdateRequest { id: cluster.id(member), peer_ur_ls: urls };
    let send = async || cluster.client(member).call(update.clone()).await;
    retry(3 * election_limit(cluster), send).await.map(drop).map_err(OperationError::Update)
}

async fn make_leader(cluster: &Cluster, member: Member) -> Result<(), OperationError> {
    let transfer = async || cluster.move_leader(member).await;
    retry(3 * election_limit(cluster), transfer).await.map_err(OperationError::Transfer)
}
