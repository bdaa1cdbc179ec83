//! Clients pinned to one member, like a kubeadm API server. In `availability` mode, each member has
//! one lease holder and one watcher, and the cluster has one operator.

use crate::caller::{Caller, WatchStream};
use crate::network::addresses::peer_url;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::etcdserverpb::{MemberAddRequest, MemberRemoveRequest, WatchCreateRequest};
use sim_check::availability::{ABANDONED_LEASE, MISSING_LEASE};
use sim_check::history::calls::Request;
use sim_machine::time::MILLISECOND;
use sim_plan::availability::{LastingCondition, MembershipChange};
use std::time::Duration;

/// Longer than any server-side timeout, even if the request uses half of it as its deadline.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(20);

/// Grants one lease, and renews it once in each election timeout.
pub(super) async fn hold_lease(mut caller: Caller, member: usize, ttl_secs: u64) {
    let pause_ms = caller.cluster.plan().options.election_ms;
    let mut lease = None;
    while caller.pause(pause_ms..=pause_ms).await {
        match lease {
            Some((id, _)) => _ = caller.renew(member, id).await,
            None => lease = caller.grant(member, /* id */ 0, ttl_secs as i64).await,
        }
    }
}

/// Renews a lease that does not exist, on each member in turn. Only a member that has applied all
/// committed entries can prove that.
pub(super) async fn renew_missing_lease(mut caller: Caller) {
    let options = caller.cluster.plan().options.clone();
    let mut member = 0;
    while caller.pause(options.election_ms..=3 * options.election_ms).await {
        caller.renew(member, MISSING_LEASE).await;
        member = (member + 1) % options.members;
    }
}

/// Abandons a lease just before the condition begins, and then makes its membership change.
pub(super) async fn operate(mut caller: Caller, condition: LastingCondition) {
    let options = caller.cluster.plan().options.clone();
    let mut members = 0..options.members;
    let follower = members.find(|it| *it != condition.leader && !condition.removes(*it));
    let member = follower.unwrap_or(condition.leader);
    caller.timeout = OPERATOR_TIMEOUT;

    let grant_ms = condition.begin_ms - options.election_ms / 2;
    let ttl_secs = (4 * options.election_ms).div_ceil(1_000);
    caller.pause(grant_ms..=grant_ms).await;
    caller.grant(member, ABANDONED_LEASE, ttl_secs as i64).await;

    let request = match condition.change {
        None => return,
        Some(MembershipChange::Add) => {
            let peer_ur_ls = vec![peer_url(options.members)];
            Request::MemberAdd(MemberAddRequest { peer_ur_ls, is_learner: false })
        }
        Some(MembershipChange::Remove(removed)) => {
            let id = caller.event_log().lock().id_of(removed).expect("member should have an ID");
            Request::MemberRemove(MemberRemoveRequest { id })
        }
    };

    // A hung leader proposes the change only if no other write has been committed since the hang.
    let left_ms = condition.begin_ms.saturating_sub(caller.event_log().now() / MILLISECOND);
    caller.pause(left_ms..=left_ms + options.heartbeat_ms).await;
    drop(caller.ask(member, request).await);
}

/// Watches all keys, on a new stream whenever the last one has ended.
pub(super) async fn watch(mut caller: Caller, member: usize) {
    let pause_ms = caller.cluster.plan().options.election_ms;
    let all_keys =
        WatchCreateRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };

    while caller.pause(pause_ms..=pause_ms).await {
        let mut stream = WatchStream::open(&mut caller, member, /* is_slow */ false);
        stream.send(RequestUnion::CreateRequest(all_keys.clone()));
        while stream.next(caller.time_left()).await.is_some() {}
        stream.close();
    }
}
