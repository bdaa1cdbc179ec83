//! Starts a second process of a member: a clone, or the old directory of a member that has moved.
//! That process must exit, the member must not, and writes must continue even if they need the
//! member for a quorum. The supervisor reports any exit of the member as `NoSpuriousExit`.

use super::{election_limit, election_timeout, healthy_voters, put};
use sim_check::guarantee::Guarantee;
use sim_cluster::members::copies::CopyKind;
use sim_cluster::network::addresses::second_peer_url;
use sim_scenario::internals::Assertions;
use sim_scenario::{Cluster, Error, SimRng, pb, sleep, timeout};

/// How the cluster has mishandled a second process of the member in the given slot.
#[derive(Debug, thiserror::Error)]
enum CopyError {
    #[error("a copy of m{0} keeps running: {1:?}")]
    KeepsRunning(usize, CopyKind),
    #[error("writes through m{0} keep failing after it was moved or copied: {1}")]
    NotServing(usize, Error),
}

/// Runs the check, if all voters have been healed. The member stays at its new address.
pub(super) async fn check(cluster: &Cluster) {
    let Some((leader, mut members)) = healthy_voters(cluster).await else { return };
    if put(cluster, leader, b"").await.is_err() {
        return;
    }

    let mut rng = cluster.rng();
    members.push(leader);
    rng.shuffle(&mut members);
    match execute(cluster, &members, &mut rng).await {
        Ok(()) => cluster.internals().event_log().mark_exercised(Guarantee::NoSpuriousExit),
        Err(error) => cluster.internals().event_log().fail(Guarantee::Liveness, error.to_string()),
    }
}

/// Runs a copy of `members[0]`, which must exit while writes through the original keep working. The
/// member may move to a new address first, and the last `members` may be stopped.
async fn execute(cluster: &Cluster, members: &[usize], rng: &mut SimRng) -> Result<(), CopyError> {
    let member = members[0];
    let disk = cluster.copy_disk(member);
    let has_moved = rng.chance(700);
    if has_moved {
        move_member(cluster, member, rng).await?;
    }

    // Usually leave only a bare quorum, so that every write needs the original member.
    let quorum = members.len() / 2 + 1;
    let stopped = if rng.chance(700) { &members[quorum..] } else { &[] };
    for other in stopped {
        cluster.crash(*other);
    }

    // An old directory that has missed no write may legitimately take the member's place again.
    if has_moved || rng.chance(500) {
        write_through(cluster, member).await?;
    }

    // The second start finds the halt file, if the first one has written it.
    let clone = *rng.pick(&[CopyKind::Clone, CopyKind::CloneWithSameFlags]);
    let kind = if has_moved { CopyKind::OldDirectory } else { clone };
    for _ in 0..rng.between(1, 2) {
        let exit =
            timeout(3 * election_limit(cluster), cluster.run_copy(member, &disk, kind)).await;
        exit.ok_or(CopyError::KeepsRunning(member, kind))?;
        write_through(cluster, member).await?;
    }

    for other in stopped {
        cluster.restart(*other);
    }
    cluster.internals().event_log().reach(if has_moved {
        "old directory exited"
    } else {
        "clone exited"
    });
    Ok(())
}

/// Restarts a member at a new address. The operator may forget its flags, `member update`, or both.
async fn move_member(cluster: &Cluster, member: usize, rng: &mut SimRng) -> Result<(), CopyError> {
    cluster.move_member(member, /* updates_flags */ rng.chance(500));
    write_through(cluster, member).await?;

    if rng.chance(250) {
        // The check holds whether or not the update takes effect.
        let peer_ur_ls = vec![second_peer_url(member)];
        let update = pb::MemberUpdateRequest { id: cluster.id(member), peer_ur_ls };
        let _may_fail = cluster.client(member).call(update).await;
    }

    // A process with unchanged flags needs an election timeout to notice that no peer dials it.
    sleep(2 * election_timeout(cluster)).await;
    Ok(())
}

async fn write_through(cluster: &Cluster, member: usize) -> Result<(), CopyError> {
    put(cluster, member, b"").await.map_err(|error| CopyError::NotServing(member, error))
}
