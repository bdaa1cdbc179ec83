//! Raises and disarms this member's NOSPACE alarm, and disarms the alarms of removed members.

use crate::member::{Lifecycle, RaftStatus, Settings, State};
use crate::service::{Caller, Proposer};
use crate::space::Space;
use detcd_env::recorder::Recorder;
use detcd_env::{Clock, recorder};
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::{AlarmRequest, AlarmType};
use detcd_state::apply::request::Op;
use std::sync::Arc;
use std::time::Duration;

/// The longest time between two checks of the alarms.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The task that keeps the alarms NOSPACE up to date.
pub(crate) struct SpaceAlarm {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) recorder: Arc<dyn Recorder>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) space: Arc<Space>,
    pub(crate) proposer: Arc<Proposer>,
}

impl SpaceAlarm {
    /// Runs until the server stops.
    pub(crate) async fn run(self) {
        let interval = CHECK_INTERVAL.min(self.settings.election_timeout);
        while self.lifecycle.stop_reason().is_none() {
            self.keep_alarm().await;
            self.clear_alarms_of_removed().await;
            self.clock.within(interval, self.space.alarm_outdated.notified()).await;
        }
    }

    /// The change that this member's alarm needs, if any.
    fn due_action(&self) -> Option<AlarmAction> {
        let state = self.state.read();
        let is_raised = state.alarms.is_raised_by(self.settings.member_id, AlarmType::Nospace);
        self.space.alarm_action(state.store.live_bytes(), is_raised)
    }

    /// Whether this member may stop the writes of the whole cluster.
    fn may_raise(&self) -> bool {
        self.lifecycle.member_state().rules().raises_alarms && !self.status.view().is_learner
    }

    /// Raises this member's alarm if it is due, and disarms it once there is space again.
    async fn keep_alarm(&self) {
        let Some(action) = self.due_action() else { return };
        if !self.status.has_leader() || (action == AlarmAction::Activate && !self.may_raise()) {
            return;
        }

        let request = AlarmRequest {
            action: action.into(),
            member_id: self.settings.member_id,
            alarm: AlarmType::Nospace.into(),
        };
        match self.proposer.propose(&Caller::server(), Op::Alarm(request)).await {
            Ok(_) => {
                self.space.alarm_changed();
                let raised = action == AlarmAction::Activate;
                if raised {
                    tracing::warn!("the quota is exceeded: raised the alarm NOSPACE");
                } else {
                    tracing::warn!("there is space below the quota: cleared the alarm NOSPACE");
                }
                self.recorder.record(&recorder::Event::OwnAlarm { raised });
            }
            // The next check tries again.
            Err(error) => {
                tracing::warn!(%error, ?action, "cannot change the alarm NOSPACE now; trying again")
            }
        }
    }

    /// Disarms the NOSPACE alarms of removed members, because they block writes on all members and
    /// no other member would disarm them. The leader proposes this. Applying a removal must not
    /// disarm them: members of an earlier release apply the same entry and would keep the alarms.
    async fn clear_alarms_of_removed(&self) {
        if !self.status.view().is_leader {
            return;
        }
        let gone: Vec<u64> = {
            let state = self.state.read();
            let raised =
                state.alarms.list(AlarmType::Nospace).into_iter().map(|alarm| alarm.member_id);
            raised.filter(|member| state.members.is_removed(*member)).collect()
        };
        for member_id in gone {
            let request = AlarmRequest {
                action: AlarmAction::Deactivate.into(),
                member_id,
                alarm: AlarmType::Nospace.into(),
            };
            let name = || self.state.named(member_id);
            match self.proposer.propose(&Caller::server(), Op::Alarm(request)).await {
                Ok(_) => {
                    tracing::warn!(member = name(), "cleared the alarm NOSPACE of a removed member")
                }
                // The next check tries again.
                Err(error) => {
                    let text =
                        "cannot clear the alarm NOSPACE of a removed member now; trying again";
                    tracing::warn!(%error, member = name(), "{text}");
                }
            }
        }
    }
}
