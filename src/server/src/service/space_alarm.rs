//! Raises and disarms this member's NOSPACE alarm, and disarms the alarms of removed members.
//!
//! The alarm has two causes: the data exceeds the quota, or the keys outgrow the leader's memory.
//! An alarm that a client has raised is left for a client to disarm.

use crate::admission::Admission;
use crate::consensus::RaftStatus;
use crate::context::Context;
use crate::lifecycle::{Lifecycle, StopReason};
use crate::pacing::CheckpointSchedule;
use crate::service::{Caller, Proposer};
use crate::settings::KeyMemoryExceeded;
use crate::space::Space;
use crate::state::State;
use detcd_env::recorder;
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::{AlarmRequest, AlarmType};
use detcd_state::apply::request::Op;
use std::sync::Arc;
use std::time::Duration;

/// The maximum interval between alarm checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Key memory usage relative to `MemoryLimit::key_quota_bytes`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyMemory {
    Ample,
    /// Between 90 % and 100 % of the quota. The alarm stays as it is, so that it does not flap.
    Tight,
    Exceeded,
}

/// The task that maintains the NOSPACE alarms.
pub(crate) struct SpaceAlarm {
    pub(crate) context: Arc<Context>,
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) space: Arc<Space>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) checkpoints: Arc<CheckpointSchedule>,
}

impl SpaceAlarm {
    /// Runs until the server stops.
    pub(crate) async fn run(self) {
        let interval = CHECK_INTERVAL.min(self.context.settings.election_timeout);
        while self.lifecycle.stop_reason().is_none() {
            let memory = self.check_memory();
            self.update_own_alarm(memory).await;
            self.clear_alarms_of_removed().await;
            self.context.clock.within(interval, self.space.alarm_outdated.notified()).await;
        }
    }

    /// Compares key memory usage with its quota. Also updates the client memory budget, and stops a
    /// follower whose keys no longer fit.
    fn check_memory(&self) -> KeyMemory {
        let state = self.state.read();
        let key_bytes = state.key_memory_bytes();
        let tombstone_bytes = state.store.retained_tombstone_memory_bytes();
        let value_bytes = state.store.resident_bytes().min(self.checkpoints.options.resident_bytes);
        drop(state);
        self.admission.set_store_bytes(key_bytes + value_bytes as usize);

        // A follower can't reject entries. It stops instead of raising the alarm, so that one
        // member with little memory does not block writes cluster-wide.
        let limit = self.context.settings.limits.memory();
        let view = self.status.view();
        if key_bytes > limit.usable_bytes() && view.leader.is_some() && !view.is_leader {
            self.lifecycle
                .stop(StopReason::Failed(KeyMemoryExceeded { limit, key_bytes }.to_string()));
        }

        // If an operator deletes keys and compacts at that exact revision, the keys stay in memory
        // until the next compaction. That requires another write, which the alarm would reject, so
        // count only a quarter of their memory.
        let counted_bytes = key_bytes.saturating_sub(tombstone_bytes / 4 * 3);
        let quota_bytes = limit.key_quota_bytes();
        self.context.metrics.key_memory_bytes.set(counted_bytes as i64);
        self.context.metrics.key_memory_quota_bytes.set(quota_bytes as i64);

        if counted_bytes >= quota_bytes {
            KeyMemory::Exceeded
        } else if counted_bytes >= quota_bytes / 10 * 9 {
            KeyMemory::Tight
        } else {
            KeyMemory::Ample
        }
    }

    /// Whether to raise or disarm this member's alarm. Only a leader raises it for memory, and it
    /// stays raised until memory is ample. Otherwise the storage quota decides.
    fn due_action(&self, memory: KeyMemory) -> Option<AlarmAction> {
        let is_leader = self.status.view().is_leader;
        let state = self.state.read();
        let own_id = self.context.settings.member_id;
        let is_raised = state.alarms.is_raised_by(own_id, AlarmType::Nospace);
        let for_quota = self.space.alarm_action(state.store.live_bytes(), is_raised);

        match memory {
            _ if state.alarms.is_held(own_id, AlarmType::Nospace) => None,
            KeyMemory::Tight | KeyMemory::Exceeded if is_raised => None,
            KeyMemory::Exceeded if is_leader => Some(AlarmAction::Activate),
            _ => for_quota,
        }
    }

    /// Whether this member may block writes cluster-wide.
    fn may_raise(&self) -> bool {
        self.lifecycle.member_state().rules().raises_alarms && !self.status.view().is_learner
    }

    /// Raises this member's alarm if it is due, and disarms it once there is space again.
    async fn update_own_alarm(&self, memory: KeyMemory) {
        let Some(action) = self.due_action(memory) else { return };
        if !self.status.has_leader() || (action == AlarmAction::Activate && !self.may_raise()) {
            return;
        }

        let request = AlarmRequest {
            action: action.into(),
            member_id: self.context.settings.member_id,
            alarm: AlarmType::Nospace.into(),
        };
        match self.proposer.propose(&Caller::server(), Op::Alarm(request)).await {
            Ok(_) => {
                self.space.alarm_changed();
                let raised = action == AlarmAction::Activate;
                if raised && memory == KeyMemory::Exceeded {
                    tracing::warn!(
                        key_bytes = self.context.metrics.key_memory_bytes.get(),
                        memory_limit_bytes = self.context.settings.limits.memory_bytes,
                        "the keys are outgrowing the memory limit: raised NOSPACE alarm. Delete \
                         keys and compact, or give all members more memory \
                         (docs/reference/limits.md)"
                    );
                } else if raised {
                    tracing::warn!(
                        "storage quota exceeded: raised NOSPACE alarm. Compact, or raise \
                         --quota-backend-bytes (docs/runbooks/space-exceeded.md)"
                    );
                } else {
                    tracing::warn!("space is available again: cleared NOSPACE alarm");
                }
                self.context.recorder.record(&recorder::Event::OwnAlarm { raised });
            }
            // The next periodic check retries the proposal.
            Err(error) => {
                tracing::warn!(%error, ?action, "failed to update NOSPACE alarm; retrying")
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

        let removed: Vec<u64> = {
            let state = self.state.read();
            let raised =
                state.alarms.list(AlarmType::Nospace).into_iter().map(|alarm| alarm.member_id);
            let automatic = raised.filter(|id| !state.alarms.is_held(*id, AlarmType::Nospace));
            automatic.filter(|member| state.members.is_removed(*member)).collect()
        };

        for member_id in removed {
            let request = AlarmRequest {
                action: AlarmAction::Deactivate.into(),
                member_id,
                alarm: AlarmType::Nospace.into(),
            };
            match self.proposer.propose(&Caller::server(), Op::Alarm(request)).await {
                Ok(_) => {
                    tracing::warn!(
                        member = self.state.describe_member(member_id),
                        "cleared a removed member's NOSPACE alarm"
                    )
                }
                // The next periodic check retries the proposal.
                Err(error) => {
                    let text = "failed to clear a removed member's NOSPACE alarm; retrying";
                    let member = self.state.describe_member(member_id);
                    tracing::warn!(%error, member, "{text}");
                }
            }
        }
    }
}
