//! While members are down, a membership change must be rejected if it would lose the quorum, and
//! accepted otherwise.

use super::{election_timeout, healthy_voters, retry};
use detcd_proto::Error::{MemberExists, PeerUrlExists, UnhealthyCluster};
use sim_check::guarantee::Guarantee;
use sim_cluster::members::waiting::wait_for_leader;
use sim_cluster::network::addresses::peer_url;
use sim_scenario::internals::Assertions;
use sim_scenario::{Cluster, Member, pb, secs, sleep};

/// Runs the check, if all voters have been healed and their number is odd. With an even number, a
/// removal also makes the quorum smaller.
pub(super) async fn check(cluster: &Cluster) {
    let Some((leader, mut voters)) = healthy_voters(cluster).await else { return };
    voters.push(leader);
    cluster.rng().shuffle(&mut voters);

    if !voters.len().is_multiple_of(2) {
        remove_from_bare_quorum(cluster, &voters).await;
    }
    if voters.len() == 5 {
        add_sixth_member(cluster, &voters).await;
    }
}

/// Tries to remove a healthy member while only a bare quorum is running, which must fail.
async fn remove_from_bare_quorum(cluster: &Cluster, voters: &[Member]) {
    let sim = cluster.internals();
    let (down, up) = voters.split_at(voters.len() / 2);
    for member in down {
        cluster.crash(*member);
    }
    wait_for_leader(sim, up).await;

    // The leader has to notice first that the others are gone.
    wait_for_silence(cluster, down).await;
    let removed = cluster.client(up[0]).with_timeout(secs(1)).remove_member(up[1]).await;
    if !removed.as_ref().is_err_and(|error| error.is(UnhealthyCluster)) {
        let text = format!("m{down:?} are down, and removing m{} returned {removed:?}", up[1]);
        sim.event_log().fail(Guarantee::MembershipSafety, text);
    }
    sim.event_log().reach("removal rejected to protect the quorum");

    cluster.end_faults().await;
    wait_for_leader(sim, voters).await;
}

/// Waits until no message from these stopped members has arrived for three election timeouts.
/// Messages that an earlier partition has held back can keep arriving after a process exits.
async fn wait_for_silence(cluster: &Cluster, stopped: &[Member]) {
    let event_log = cluster.internals().event_log();
    loop {
        let began_at = event_log.now();
        sleep(3 * election_timeout(cluster)).await;

        let views = &event_log.view().members;
        if stopped.iter().all(|member| views[*member].delivered_at <= began_at) {
            return;
        }
    }
}

/// Adds a member that never starts, while one of five is down. The four that are left are a quorum
/// of six, so this must work.
async fn add_sixth_member(cluster: &Cluster, voters: &[Member]) {
    let sim = cluster.internals();
    cluster.crash(voters[0]);
    wait_for_leader(sim, &voters[1..]).await;

    // A member counts as healthy once it has been connected for an election timeout.
    sleep(election_timeout(cluster)).await;
    let client = cluster.client(voters[1]).with_timeout(secs(1));
    let request =
        pb::MemberAddRequest { peer_ur_ls: vec![peer_url(sim.slot_count())], is_learner: false };
    let add = async || match client.call(request.clone()).await {
        // An earlier attempt may have timed out and still taken effect.
        Err(error) if error.is(MemberExists) || error.is(PeerUrlExists) => Ok(()),
        added => added.map(drop),
    };

    if let Err(error) = retry(9 * election_timeout(cluster), add).await {
        let text = format!("member add failed with four of five members healthy: {error}");
        sim.event_log().fail(Guarantee::MembershipSafety, text);
    }
}
