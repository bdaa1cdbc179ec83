//! Acts on the quota and the disk space: raises and disarms this member's NOSPACE alarm, disarms
//! the alarms of removed members, and transfers leadership when the disk is full.

use crate::member::{
    Checkpointing, Event, Lifecycle, RaftStatus, Settings, Space, State, StopReason,
};
use crate::metrics::Metrics;
use crate::service::{Caller, Proposer};
use crate::transport::streams::Peers;
use detcd_env::recorder::Recorder;
use detcd_env::{Clock, recorder};
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::{AlarmRequest, AlarmType};
use detcd_raft::NodeId;
use detcd_state::apply::request::Op;
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The longest time between two checks of the quota and the disk.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A full leader looks for a successor once in so many election timeouts. A transfer that fails
/// holds up the writes for one.
const SUCCESSOR_ELECTIONS: u32 = 5;

/// The task that acts on the quota and the disk.
pub(crate) struct SpaceDriver {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) recorder: Arc<dyn Recorder>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) inbox: mpsc::Sender<Event>,
    pub(crate) space: Arc<Space>,
    pub(crate) checkpoints: Arc<Checkpointing>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) proposer: Arc<Proposer>,
}

impl SpaceDriver {
    /// Checks the quota and the disk in a loop; runs until the server stops.
    pub(crate) async fn run(self) {
        let (mut known_full, mut look_at) = (false, self.clock.now());
        loop {
            self.space.look_at_disk();
            let full = self.space.is_disk_full();
            self.metrics.disk_full.set(i64::from(full || self.space.is_awaited()));
            if full != known_full {
                known_full = full;
                self.recorder.record(&recorder::Event::DiskFull { full });
                if full {
                    self.hand_over(0).await;
                    look_at = self.clock.now() + self.settings.election_timeout;
                }
            }
            // A full member may be elected, and only a follower can install a smaller state.
            if full && self.status.view().is_leader && self.clock.now() >= look_at {
                if let Some(successor) = self.voter_with_space().await {
                    self.hand_over(successor).await;
                }
                look_at = self.clock.now() + SUCCESSOR_ELECTIONS * self.settings.election_timeout;
            }

            self.keep_alarm().await;
            self.clear_alarms_of_removed().await;
            tokio::select! {
                biased;
                () = self.space.changed() => {}
                () = self.clock.sleep(CHECK_INTERVAL.min(self.settings.election_timeout)) => {}
            }
            if self.lifecycle.stop_reason().is_some() {
                return;
            }
        }
    }

    /// Another voter that follows this member closely, and says that its disk has space. If all
    /// are full, a change of leader would only disturb the deletes.
    async fn voter_with_space(&self) -> Option<NodeId> {
        let (me, applied) = (self.settings.member_id, self.status.view().applied);
        // A follower learns of a commit after its leader. One whose disk stalls stays behind.
        self.clock.sleep(self.settings.election_timeout / 4).await;
        let others = self.state.read().members.voters().into_iter().filter(|id| *id != me);
        let infos = join_all(others.map(|id| self.peers.info(id))).await;
        let mut infos = infos.into_iter().flatten().flatten();
        let successor = infos.find(|info| {
            let is_close = info.leader == me && info.applied >= applied;
            is_close && !info.is_disk_full && !info.is_state_in_doubt
        });
        successor.map(|info| info.member_id)
    }

    /// Transfers leadership to `target`; with 0, to the voter with the longest log.
    async fn hand_over(&self, target: NodeId) {
        if self.status.view().is_leader {
            let (done, _unheard) = oneshot::channel();
            // Without the consensus task the server is stopping.
            let _stopping = self.inbox.send(Event::TransferLeader { target, done }).await;
        }
    }

    /// Raises this member's alarm if it is due, and disarms it once there is space again.
    async fn keep_alarm(&self) {
        let action = {
            let state = self.state.read();
            let raised = state.alarms.is_raised_by(self.settings.member_id, AlarmType::Nospace);
            let is_alone = state.members.iter().count() == 1;
            self.space.alarm_action(state.store.live_bytes(), raised, is_alone)
        };
        let Some(action) = action else { return };
        if action == AlarmAction::Activate && self.status.view().is_learner {
            return self.stop_without_checkpoints();
        }
        let is_permitted =
            action != AlarmAction::Activate || self.lifecycle.member_state().rules().raises_alarms;
        if !self.status.has_leader() || !is_permitted {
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
                match raised {
                    true if self.space.is_disk_full() => {
                        tracing::warn!(
                            "there is no space for checkpoints: raised the alarm NOSPACE"
                        )
                    }
                    true => tracing::warn!("the quota is exceeded: raised the alarm NOSPACE"),
                    false => {
                        tracing::warn!("there is space below the quota: cleared the alarm NOSPACE")
                    }
                }
                self.recorder.record(&recorder::Event::OwnAlarm { raised });
            }
            // The next check tries again.
            Err(error) => {
                tracing::warn!(%error, ?action, "cannot change the alarm NOSPACE now; trying again")
            }
        }
    }

    /// A learner must not stop the writes of the cluster, so it stops itself before its memory
    /// fills.
    fn stop_without_checkpoints(&self) {
        let is_late = self.checkpoints.unwritten_bytes() > 2 * self.checkpoints.options.log_bytes;
        if is_late && self.space.is_only_data_full() {
            let text = "the data disk of this learner has no space for a checkpoint";
            self.lifecycle.stop(StopReason::Disk(text.to_string()));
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
