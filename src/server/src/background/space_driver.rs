//! Acts on the quota and the disk space: raises and disarms this member's NOSPACE alarm, disarms
//! the alarms of removed members, and transfers leadership when the disk is full.

use crate::member::event::Event;
use crate::member::shared::Shared;
use crate::service::handle::{Caller, Handle};
use detcd_env::recorder;
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::{AlarmRequest, AlarmType};
use detcd_state::apply::request::Op;
use std::time::Duration;
use tokio::sync::oneshot;

/// The longest time between two checks of the quota and the disk.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Checks the quota and the disk in a loop; runs until the server stops.
pub async fn run(handle: Handle) {
    let shared = handle.shared();
    let mut known_full = false;
    loop {
        shared.space.look_at_disk();
        let full = shared.space.is_disk_full();
        if full != known_full {
            known_full = full;
            shared.metrics.disk_full.set(i64::from(full));
            shared.env.recorder.record(&recorder::Event::DiskFull { full });
            if full {
                hand_over(shared).await;
            }
        }
        keep_alarm(&handle).await;
        clear_alarms_of_removed(&handle).await;
        tokio::select! {
            biased;
            () = shared.space.changed() => {}
            () = shared.env.clock.sleep(CHECK_INTERVAL.min(shared.election_timeout)) => {}
        }
        if shared.stop_reason().is_some() {
            return;
        }
    }
}

/// Transfers leadership to a member whose disk may have space. This is tried once each time that
/// the disk becomes full.
async fn hand_over(shared: &Shared) {
    if shared.view().is_leader {
        let (done, _unheard) = oneshot::channel();
        // Without the consensus task the server is stopping.
        let _stopping = shared.inbox.send(Event::TransferLeader { target: 0, done }).await;
    }
}

/// Raises this member's alarm if it is due, and disarms it once there is room again.
async fn keep_alarm(handle: &Handle) {
    let shared = handle.shared();
    let action = {
        let state = shared.state();
        let raised = state.alarms.is_raised_by(shared.member_id, AlarmType::Nospace);
        shared.space.alarm_action(state.store.live_bytes(), raised)
    };
    let Some(action) = action else { return };
    let is_permitted =
        action != AlarmAction::Activate || shared.member_state().rules().raises_alarms;
    if !handle.has_leader() || !is_permitted {
        return;
    }
    let request = AlarmRequest {
        action: action.into(),
        member_id: shared.member_id,
        alarm: AlarmType::Nospace.into(),
    };
    match handle.propose(&Caller::server(), Op::Alarm(request)).await {
        Ok(_) => {
            shared.space.alarm_changed();
            let raised = action == AlarmAction::Activate;
            match raised {
                true => tracing::warn!("the quota is exceeded: raised the alarm NOSPACE"),
                false => tracing::warn!("there is room below the quota: cleared the alarm NOSPACE"),
            }
            shared.env.recorder.record(&recorder::Event::OwnAlarm { raised });
        }
        // The next check tries again.
        Err(error) => {
            tracing::warn!(%error, ?action, "cannot change the alarm NOSPACE now; trying again")
        }
    }
}

/// Disarms the NOSPACE alarms of removed members, because they block writes on all members and no
/// other member would disarm them. The leader proposes this. Applying a removal must not disarm
/// them: members of an earlier release apply the same entry and would keep the alarms.
async fn clear_alarms_of_removed(handle: &Handle) {
    if !handle.view().is_leader {
        return;
    }
    let gone: Vec<u64> = {
        let state = handle.shared().state();
        let raised = state.alarms.list(AlarmType::Nospace).into_iter().map(|alarm| alarm.member_id);
        raised.filter(|member| state.members.is_removed(*member)).collect()
    };
    for member_id in gone {
        let request = AlarmRequest {
            action: AlarmAction::Deactivate.into(),
            member_id,
            alarm: AlarmType::Nospace.into(),
        };
        let name = || handle.shared().named(member_id);
        match handle.propose(&Caller::server(), Op::Alarm(request)).await {
            Ok(_) => {
                tracing::warn!(member = name(), "cleared the alarm NOSPACE of a removed member")
            }
            // The next check tries again.
            Err(error) => {
                let text = "cannot clear the alarm NOSPACE of a removed member now; trying again";
                tracing::warn!(%error, member = name(), "{text}");
            }
        }
    }
}
