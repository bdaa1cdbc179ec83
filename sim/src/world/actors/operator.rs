//! The operator, who handles quotas and alarms as the runbook says, during the faults and after
//! them.

use super::client::Caller;
use crate::history::Outcome;
use crate::model::{Delete, Request, Span};
use crate::plan::Plan;
use crate::random::SimRng;
use crate::time::Nanos;
use crate::timer;
use crate::world::event_log::SharedEventLog;
use crate::world::harness::addresses::channel;
use crate::world::harness::cluster::{Cluster, id_of};
use crate::world::harness::nodes::QUOTA_OPERATOR_NODES;
use detcd_proto::Channel;
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use detcd_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use std::time::Duration;
use tokio::time::Instant;

/// How long one request of the operator may take.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The client number of the operator in the history. It comes after all clients and probes, even if
/// members are added.
pub(crate) const CLIENT: u64 = QUOTA_OPERATOR_NODES;

/// Works until `until`: lists alarms and clears one, compacts, or deletes everything.
pub(crate) async fn run(plan: Plan, event_log: SharedEventLog, until: Instant) {
    let mut rng = SimRng::new(plan.seed, "operator");
    let members = plan.options.members;
    let mut caller = Caller::new(CLIENT, members, TIMEOUT, event_log.clone());
    loop {
        let pause = Duration::from_millis(rng.between(300, 3_000));
        if Instant::now() + pause >= until {
            return;
        }
        tokio::time::sleep(pause).await;
        let member = rng.below(members as u64) as usize;
        match rng.below(3) {
            0 => disarm_one(&event_log, member, &mut rng).await,
            1 => {
                let revision = event_log.lock().acknowledged_revision;
                caller.ask(member, Request::Compact { revision, physical: false }).await;
            }
            _ => {
                caller.ask(member, delete_all()).await;
            }
        }
    }
}

fn delete_all() -> Request {
    Request::Delete(Delete { span: Span::all(), prev_kv: false })
}

fn maintenance(member: usize) -> MaintenanceClient<Channel> {
    MaintenanceClient::new(channel(member))
}

/// Sends an alarm request. Returns nothing if there was no response.
pub(crate) async fn ask(
    member: usize,
    action: AlarmAction,
    alarm: AlarmMember,
) -> Vec<AlarmMember> {
    let AlarmMember { member_id, alarm } = alarm;
    let request = AlarmRequest { action: action.into(), member_id, alarm };
    let mut client = maintenance(member);
    match timer::timeout(TIMEOUT, client.alarm(request)).await {
        Ok(Ok(response)) => response.into_inner().alarms,
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

async fn disarm_one(event_log: &SharedEventLog, member: usize, rng: &mut SimRng) {
    let raised = ask(member, AlarmAction::Get, AlarmMember::default()).await;
    if raised.is_empty() {
        return;
    }
    let alarm = *rng.pick(&raised);
    let gone = ask(member, AlarmAction::Deactivate, alarm).await;
    event_log
        .line(format_args!("the operator disarms {:x} of m{member}: {gone:?}", alarm.member_id));
    event_log.reach("alarm taken back by hand");
}

/// The NOSPACE alarms that this member knows of.
fn raised(cluster: &Cluster, member: usize) -> Vec<AlarmMember> {
    let server = cluster.server(member);
    server.map(|s| s.state.read().alarms.list(AlarmType::Nospace)).unwrap_or_default()
}

/// Clears by hand the alarms of members that are lost with their disks, but were not removed: no
/// process is left that would do it.
pub(crate) async fn clear_alarms_of_lost(cluster: &Cluster, member: usize) {
    for alarm in raised(cluster, member) {
        let is_lost = {
            let event_log = cluster.event_log().lock();
            let slot = event_log.ids().get(&alarm.member_id).copied();
            slot.is_some_and(|slot| event_log.members[slot].out && !event_log.is_removed(slot))
        };
        if is_lost {
            ask(member, AlarmAction::Deactivate, alarm).await;
        }
    }
}

/// Frees space as the runbook says, and waits until the members of `core` have cleared their
/// alarms. Clears the alarms of lost members by hand.
pub(crate) async fn free_space(cluster: &Cluster, core: &[usize], until: Nanos) {
    let node = cluster.client_node(CLIENT + 1);
    let (cluster, core) = (cluster.clone(), core.to_vec());
    let work = node.spawn(async move {
        let event_log = cluster.event_log().clone();
        let mut caller = Caller::new(CLIENT, cluster.members(), TIMEOUT, event_log.clone());
        loop {
            if event_log.now() > until || event_log.is_broken() {
                return;
            }
            // A change that was requested during the faults may have removed a member since.
            let voters = event_log.lock().voters();
            let core: Vec<usize> = core.iter().copied().filter(|m| voters.contains(m)).collect();
            let Some(first) = core.first().copied() else { return };
            let id = |member: &usize| id_of(&cluster.plan().options, *member);
            let own = |alarm: &AlarmMember| core.iter().any(|m| id(m) == alarm.member_id);
            let mut made = false;
            if let Outcome::Done(reply) = caller.ask(first, delete_all()).await {
                let compact = Request::Compact { revision: reply.revision, physical: false };
                let compacted = caller.ask(first, compact).await;
                // A refusal says that this revision was compacted before.
                made = matches!(compacted, Outcome::Done(_) | Outcome::Refused(_));
            }
            for lost in raised(&cluster, first).into_iter().filter(|alarm| !own(alarm)) {
                ask(first, AlarmAction::Deactivate, lost).await;
            }
            // A member above its quota refuses puts before its alarm is there.
            if made && raised(&cluster, first).is_empty() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    work.await.expect("the operator does not panic");
}
