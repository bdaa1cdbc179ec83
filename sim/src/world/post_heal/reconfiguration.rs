//! A calm cluster adds a member, moves it and removes it. That member never starts.

use super::progress::{is_calm, is_whole};
use crate::checker::{Guarantee, Violation};
use crate::random::SimRng;
use crate::timer;
use crate::world::harness::addresses::any_channel;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::nodes::RECONFIGURATION_NODE;
use crate::world::harness::waiting::{limit, wait_for_leader};
use detcd_proto::etcdserverpb::cluster_client::ClusterClient;
use detcd_proto::etcdserverpb::{self as pb, Member};
use detcd_proto::{Channel, Error, to_status};
use std::time::Duration;
use tonic::Status;

/// Addresses at which nobody listens.
const URLS: [&str; 2] = ["http://10.0.9.1:2380", "http://10.0.9.2:2380"];
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Does that through any member.
pub(super) async fn check(cluster: &Cluster, core: &[usize]) {
    let mut rng = SimRng::new(cluster.plan().seed, "reconfiguration");
    if !is_calm(cluster) || !is_whole(cluster, core) {
        return;
    }
    wait_for_leader(cluster, core).await;
    let (member, is_learner, count) = (*rng.pick(core), rng.chance(500), core.len());
    let (event_log, called) = (cluster.event_log(), cluster.event_log().now());
    let longest = Duration::from_nanos(limit(&cluster.plan().options));
    let changes = async move {
        let client = ClusterClient::new(any_channel(member));
        timer::timeout(longest, Box::pin(change(client, is_learner, count))).await
    };
    match cluster
        .client_node(RECONFIGURATION_NODE)
        .spawn(changes)
        .await
        .expect("a client does not panic")
    {
        Ok(Ok(())) => event_log.reach("members changed in a calm cluster"),
        other => {
            let text = format!("the cluster is calm, and m{member} changes no member: {other:?}");
            event_log.violated(Violation::new(Guarantee::CalmSucceeds, Some(called), text));
        }
    }
}

/// `count` is the number of members before and after.
async fn change(
    mut client: ClusterClient<Channel>,
    is_learner: bool,
    count: usize,
) -> Result<(), Status> {
    let urls = URLS.map(|url| vec![url.to_string()]);
    let add = pb::MemberAddRequest { peer_ur_ls: urls[0].clone(), is_learner };
    let added = loop {
        match client.member_add(add.clone()).await {
            // Members count as healthy only after a while.
            Err(status) if is(&status, Error::UnhealthyCluster) => timer::sleep(RETRY_PAUSE).await,
            added => break added?.into_inner(),
        }
    };
    let id = added.member.map_or(0, |member| member.id);
    let lists = |members: &[Member], urls: &[String]| {
        let is_new = |m: &Member| (m.id, m.is_learner, &m.peer_ur_ls[..]) == (id, is_learner, urls);
        members.len() == count + 1 && members.iter().any(is_new)
    };
    demand(lists(&added.members, &urls[0]), "the new member is not listed")?;
    let again = client.member_add(pb::MemberAddRequest { is_learner: true, ..add }).await;
    demand(again.is_err(), "a URL is added twice")?;
    let refusal = if is_learner { Error::LearnerNotReady } else { Error::MemberNotLearner };
    let promoted = client.member_promote(pb::MemberPromoteRequest { id }).await;
    let is_refused = |status| is(&status, refusal) || is(&status, Error::NotEnoughStartedMembers);
    demand(promoted.is_err_and(is_refused), "it is promoted, or refused with a wrong error")?;
    client.member_update(pb::MemberUpdateRequest { id, peer_ur_ls: urls[1].clone() }).await?;
    let listed = client.member_list(pb::MemberListRequest { linearizable: true }).await?;
    demand(lists(&listed.into_inner().members, &urls[1]), "its new URL is not listed")?;
    let left = client.member_remove(pb::MemberRemoveRequest { id }).await?.into_inner().members;
    demand(left.len() == count && left.iter().all(|member| member.id != id), "it is still listed")
}

fn is(status: &Status, error: Error) -> bool {
    status.message() == to_status(error).message()
}

fn demand(holds: bool, otherwise: &str) -> Result<(), Status> {
    if holds { Ok(()) } else { Err(Status::unknown(otherwise)) }
}
