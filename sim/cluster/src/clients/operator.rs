//! The operator, who handles quotas, alarms, downgrades and leadership transfers as the runbook
//! says, during the faults and after them.

use crate::caller::Caller;
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::downgrade_request::DowngradeAction;
use detcd_proto::etcdserverpb::{
    AuthUserAddRequest, DowngradeRequest, MemberAddRequest, MoveLeaderRequest,
};
use detcd_proto::raftpb::request::Op;
use sim_check::causes::Cause;
use sim_check::causes::ledger::ALL;
use sim_check::checkers::TOO_OLD_VERSION;
use sim_check::generator::NO_MEMBER;
use sim_check::history::calls::{Request, Response};
use sim_check::history::requests;
use sim_check::observation::Observation;
use sim_plan::fault::Target;
use sim_plan::fault::trigger::TriggerEvent;

/// Occasionally clears an alarm, compacts, or deletes all keys.
pub async fn run(mut caller: Caller) {
    while caller.pause(300..=3_000).await {
        let member = caller.random_member();
        let request = match caller.rng.below(3) {
            0 => {
                let Some(id) = alarmed_members(&mut caller, member).await.pop() else { continue };
                caller.event_log().reach("alarm cleared by the operator");
                requests::space_alarm(AlarmAction::Deactivate, id)
            }
            1 => requests::compact(caller.event_log().view().acknowledged_revision),
            _ => requests::delete_all(),
        };
        drop(caller.call(member, request).await);
    }
}

/// Deletes all keys and compacts, if the plan has quotas. Then clears the NOSPACE alarms that will
/// not clear automatically. A healthy member must clear its own alarm, and removing a member must
/// clear that member's alarm, unless a client has raised it.
pub async fn free_space(caller: &mut Caller, member: usize) {
    if !caller.cluster.plan().options.quotas.is_empty()
        && let Ok(deleted) = caller.call(member, requests::delete_all()).await
    {
        drop(caller.call(member, requests::compact(deleted.revision())).await);
    }

    for id in alarmed_members(caller, member).await {
        // Clear only the alarms of unknown IDs, and of current members that were not healed.
        let slot = caller.event_log().view().ids.get(&id).copied();
        let is_serving = slot.is_some_and(|slot| caller.cluster.endpoints().contains(&slot));
        let is_removed = slot.is_some_and(|slot| caller.event_log().view().is_removed(slot));
        if (!is_serving && !is_removed) || was_raised_by_client(caller, id) {
            drop(caller.call(member, requests::space_alarm(AlarmAction::Deactivate, id)).await);
        }
    }
}

/// Whether the log has a client's request to raise an alarm for member `id`.
fn was_raised_by_client(caller: &Caller, id: u64) -> bool {
    let view = caller.event_log().view();
    let requests = view.history.entries.values().filter_map(|entry| entry.request.as_ref());
    requests.filter(|request| !request.by_server).any(|request| {
        matches!(&request.op, Some(Op::Alarm(alarm))
            if alarm.member_id == id && alarm.action() == AlarmAction::Activate)
    })
}

/// The IDs that have a NOSPACE alarm; none if the member does not respond.
async fn alarmed_members(caller: &mut Caller, member: usize) -> Vec<u64> {
    match caller.call(member, requests::space_alarm(AlarmAction::Get, 0)).await {
        Ok(Response::Alarm(listed)) => listed.alarms.iter().map(|alarm| alarm.member_id).collect(),
        _ => Vec::new(),
    }
}

/// Validates, starts and cancels a downgrade. Only the previous minor version is a valid target.
pub(super) async fn downgrade(mut caller: Caller) {
    use DowngradeAction::{Cancel, Enable, Validate};

    let invalid = [(Cancel, ""), (Validate, "three"), (Enable, TOO_OLD_VERSION)];
    let steps = invalid.into_iter().chain([(Enable, "3.6"), (Validate, "3.6"), (Cancel, "")]);
    for (action, version) in steps {
        caller.pause(1..=500).await;
        let member = caller.random_member();
        let request = DowngradeRequest { action: action.into(), version: version.into() };

        // The model does not predict these rejections, so the call is exempt from fault accounting.
        let outcome =
            caller.requiring_leader(member).call(member, Request::Downgrade(request)).await;
        if outcome.is_ok() && action == Enable {
            caller.event_log().reach("downgrade started");
        }
    }
}

/// Sends administrative requests with invalid arguments, which must fail and change nothing.
pub(super) async fn make_mistakes(mut caller: Caller) {
    let bad_url = MemberAddRequest { peer_ur_ls: vec!["10.0.0.9".into()], is_learner: true };
    let user = AuthUserAddRequest { name: "mistake".into(), ..Default::default() };
    for request in [
        Request::MemberAdd(bad_url),
        Request::MoveLeader(MoveLeaderRequest { target_id: NO_MEMBER }),
        Request::UserAdd(AuthUserAddRequest { password: "x".repeat(73), ..user.clone() }),
        Request::UserAdd(AuthUserAddRequest { hashed_password: "no base64".into(), ..user }),
    ] {
        caller.pause(1..=700).await;
        let leader = caller.cluster.resolve(Target::Leader);
        // The model does not predict these rejections, so the call is exempt from fault accounting.
        drop(caller.requiring_leader(leader).call(leader, request).await);
    }
}

/// Asks the leader to transfer leadership to `to`. Does nothing unless `to` is a voter.
pub async fn move_leader(mut caller: Caller, to: usize) {
    let leader = caller.cluster.resolve(Target::Leader);
    let Some(target_id) = caller.event_log().view().id_of(to) else { return };
    if !caller.event_log().view().voters().contains(&to) {
        return;
    }

    // Tell the checkers to expect a leader change. This tolerance expires and the call may be slow,
    // so it is recorded again after the call.
    caller.event_log().add_cause(Cause::OperatorTransfer, ALL);
    caller.event_log().fire_triggers(to, TriggerEvent::LeadershipTransfer);
    let term = caller.event_log().view().last_term();
    let moved = caller.call(leader, Request::MoveLeader(MoveLeaderRequest { target_id })).await;
    caller.event_log().add_cause(Cause::OperatorTransfer, ALL);

    if moved.is_ok() {
        caller.event_log().observe(Observation::LeaderMoved { from: leader, to, term });
    }
}
