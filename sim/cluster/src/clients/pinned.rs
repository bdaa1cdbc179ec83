//! Clients pinned to one member, like a kubeadm API server. In `availability` mode, each member has
//! one lease holder and one watcher, and the cluster has one operator.
//!
//! The "condition" is the plan's `Degradation`: the faults that last from `begin_ms` to its end.

use crate::caller::{Caller, WatchStream};
use crate::network::addresses::peer_url;
use detcd_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::etcdserverpb::{
    Compare, MemberAddRequest, MemberRemoveRequest, RequestOp, TxnRequest, WatchCreateRequest,
};
use sim_check::availability::{ABANDONED_LEASE, MISSING_LEASE};
use sim_check::history::calls::Request;
use sim_check::history::requests;
use sim_check::model::validation::as_op;
use sim_machine::time::MILLISECOND;
use sim_machine::timer;
use sim_plan::availability::{COLD_VALUE_BYTES, Degradation, MembershipChange};
use sim_plan::fault::trigger::TriggerEvent;
use std::time::Duration;

/// Longer than any server-side timeout, even if the request uses half of it as its deadline.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of puts sent as a leadership transfer begins.
const TRANSFER_PUTS: usize = 10;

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

/// Grants a lease just before the condition begins, and never renews it. Then requests the
/// condition's membership change, if it has one.
pub(super) async fn operate(mut caller: Caller, condition: Degradation) {
    let options = caller.cluster.plan().options.clone();
    let mut members = 0..options.members;
    let follower = members.find(|it| *it != condition.leader && !condition.removes(*it));
    let member = follower.unwrap_or(condition.leader);
    caller.timeout = OPERATOR_TIMEOUT;

    let grant_ms = condition.begin_ms - options.election_ms / 2;
    // The expiry is a write, so it must not fall into the idle period.
    let ttl_secs = (4 * options.election_ms + condition.idle_ms.unwrap_or(0)).div_ceil(1_000);
    caller.pause(grant_ms..=grant_ms).await;
    caller.grant(member, ABANDONED_LEASE, ttl_secs as i64).await;

    let request = match condition.change {
        None => return,
        Some(MembershipChange::Add) => {
            let peer_ur_ls = vec![peer_url(options.members)];
            Request::MemberAdd(MemberAddRequest { peer_ur_ls, is_learner: false })
        }
        Some(MembershipChange::Remove(removed)) => {
            let id = caller.event_log().view().id_of(removed).expect("member should have an ID");
            Request::MemberRemove(MemberRemoveRequest { id })
        }
    };

    // A hung leader proposes the change only if no other write has been committed since the hang.
    let left_ms = condition.begin_ms.saturating_sub(caller.event_log().now() / MILLISECOND);
    caller.pause(left_ms..=left_ms + options.heartbeat_ms).await;
    drop(caller.call(member, request).await);
}

/// Sends puts through the followers during the first leadership transfer, which is usually too
/// short for the ordinary clients to hit.
pub(super) async fn write_during_transfer(mut caller: Caller, condition: Degradation) {
    caller.pause(condition.begin_ms..=condition.begin_ms).await;
    let event_log = caller.event_log().clone();
    let transfer = event_log.wait_for(TriggerEvent::LeadershipTransfer, 1);
    if timer::timeout(caller.time_left(), transfer).await.is_err() {
        return;
    }

    for _ in 0..TRANSFER_PUTS {
        let member = caller.other_member(condition.leader);
        let put = requests::put(caller.generator.valid_key(), caller.generator.value());
        caller.fork().send(member, put);
        caller.pause(1..=2).await;
    }
}

/// Writes a value that a checkpoint moves to disk before the condition begins, and then commits a
/// transaction that every member must read the value for.
pub(super) async fn compare_cold_value(mut caller: Caller, condition: Degradation) {
    let election_ms = caller.cluster.plan().options.election_ms;
    let member = caller.other_member(condition.leader);
    let write_ms = condition.begin_ms - election_ms;
    caller.pause(write_ms..=write_ms).await;

    // The first value may share a block with other keys, but the second one starts a new block.
    // One transaction writes both, so that no other write or checkpoint can come between them.
    let puts = [("before-cold", b'1'), ("cold", b'2')].map(|(key, filler)| {
        let value = vec![filler; COLD_VALUE_BYTES as usize];
        RequestOp { request: as_op(&requests::put(key, value.into())) }
    });
    let txn = TxnRequest { success: puts.to_vec(), ..Default::default() };
    drop(caller.call(member, Request::Txn(txn)).await);

    let compare = Compare {
        key: "cold".into(),
        target: CompareTarget::Value.into(),
        target_union: Some(TargetUnion::Value("other".into())),
        ..Default::default()
    };
    let delete = RequestOp { request: as_op(&requests::delete("cold")) };
    let txn = TxnRequest { compare: vec![compare], success: Vec::new(), failure: vec![delete] };

    let left_ms = condition.begin_ms.saturating_sub(caller.event_log().now() / MILLISECOND);
    caller.pause(left_ms + 5..=left_ms + election_ms).await;
    drop(caller.call(member, Request::Txn(txn)).await);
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
