//! The part of the consensus task that monitors this member's health, reports it to peers, and
//! transfers leadership if `leader_transfer` finds a better leader.

use super::hang_detector::HangDetector;
use super::leader_transfer::{self, LeaderView, Reason, Voter};
use super::unsynced::UnsyncedWrites;
use crate::context::Context;
use crate::lifecycle::{Lifecycle, MemberState};
use crate::pacing::CheckpointSchedule;
use crate::space::Space;
use crate::state::State;
use crate::transport::streams::Peers;
use bytes::Bytes;
use detcd_env::{DiskMonitor, MonotonicTime, recorder};
use detcd_proto::raftpb::HealthReport;
use detcd_raft::{Index, NodeId, RaftCore};
use std::sync::Arc;
use std::time::Duration;

/// The number of health reports per election timeout. Reports double as keep-alives on an idle
/// link, which is replaced after an election timeout of silence.
const REPORTS_PER_ELECTION: u32 = 3;
/// The minimum interval between a leader's transfer attempts, in election timeouts. A failed
/// transfer blocks writes for an election timeout.
const RETRY_ELECTIONS: u32 = 5;
/// How long a member's report still reflects a probe's latency, in election timeouts.
const PROBE_VALID_ELECTIONS: u32 = 3;
/// The cooldown after an optional transfer, in lease checkpoint intervals. Within one interval
/// under a stable leader, every unrenewed lease either expires or has its remaining TTL logged.
const COOLDOWN_INTERVALS: u32 = 2;

/// The health monitor's dependencies.
pub(crate) struct HealthHandles {
    pub(crate) context: Arc<Context>,
    pub(crate) state: Arc<State>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) space: Arc<Space>,
    pub(crate) checkpoints: Arc<CheckpointSchedule>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) disk: Option<Arc<DiskMonitor>>,
}

/// Watches this member's health, on behalf of the consensus task.
pub(crate) struct HealthMonitor {
    handles: HealthHandles,
    pub(super) unsynced: UnsyncedWrites,
    hangs: HangDetector,
    /// How long the disk has been blocking writes.
    disk_wait: Duration,
    /// The last applied entry, and when apply was last seen to make progress or to be idle.
    applied: Index,
    applied_at: MonotonicTime,
    /// The shortest election timeout of any member.
    shortest_timeout: Duration,
    reported_at: MonotonicTime,
    last_transfer: Option<Transfer>,
    /// The end of the last cooldown that this member started. It reports only its own, because
    /// relaying a remaining time between members would extend it by each message's delay.
    own_cooldown_end: MonotonicTime,
    /// The end of the last cooldown that any member started.
    cooldown_end: MonotonicTime,
    disk_probe: Option<DiskProbe>,
}

/// An empty entry that forces the followers to fsync, which reveals their disk latency.
struct DiskProbe {
    index: Index,
    /// When the probe was last seen in flight.
    pending_at: MonotonicTime,
}

/// An automatic leadership transfer.
struct Transfer {
    target: NodeId,
    reason: Reason,
    began_at: MonotonicTime,
    /// Whether the target has caught up at some point, and so was told to campaign.
    has_caught_up: bool,
}

impl HealthMonitor {
    pub(crate) fn new(handles: HealthHandles) -> HealthMonitor {
        let election_timeout = handles.context.settings.election_timeout;
        let now = handles.context.clock.now();
        HealthMonitor {
            handles,
            unsynced: UnsyncedWrites::default(),
            hangs: HangDetector::new(election_timeout, now),
            disk_wait: Duration::ZERO,
            applied: 0,
            applied_at: now,
            shortest_timeout: election_timeout,
            reported_at: now,
            last_transfer: None,
            own_cooldown_end: now,
            cooldown_end: now,
            disk_probe: None,
        }
    }

    /// Records a peer's election timeout, so that reports are frequent enough for that peer too.
    pub(super) fn record_peer_timeout(&mut self, timeout: Duration) {
        self.shortest_timeout = self.shortest_timeout.min(timeout);
    }

    /// Checks this member's disk and sends health reports. On a leader, also starts or continues a
    /// leadership transfer. Must be called at each tick.
    pub(super) fn tick(&mut self, core: &mut RaftCore, now: MonotonicTime) {
        self.observe_log(now);
        self.observe_disk(core, now);

        if !core.is_leader() {
            self.disk_probe = None;
            // Having lost leadership, this member treats its last transfer as successful.
            if self.last_transfer.take().is_some_and(|transfer| transfer.reason.is_optional()) {
                self.start_cooldown(core, now);
            }
        }

        let report_interval = self.shortest_timeout / REPORTS_PER_ELECTION;
        let is_report_due = now - self.reported_at >= report_interval;
        if is_report_due {
            self.reported_at = now;
            self.report_health(core, now);
            self.observe_cooldowns(core, now);
        }

        if !core.is_leader() {
            return;
        }

        let election_timeout = self.handles.context.settings.election_timeout;
        let is_log_stalled = self.unsynced.sync_time(now) >= election_timeout;
        let retry_time = RETRY_ELECTIONS * election_timeout;
        self.last_transfer.take_if(|transfer| now - transfer.began_at >= retry_time);

        if self.last_transfer.is_some() {
            self.continue_transfer(core);
        } else if is_log_stalled || is_report_due {
            // All conditions except a WAL stall come from health reports, so they only need to be
            // checked once per report interval.
            self.consider_transfer(core, now, is_log_stalled);
        }
    }

    /// Records a WAL stall in the metrics and the flight recording.
    fn observe_log(&self, now: MonotonicTime) {
        let context = &self.handles.context;
        context.metrics.wal_stall_seconds.set(self.unsynced.sync_time(now).as_secs() as i64);

        let stall = self.unsynced.stall(now, context.settings.election_timeout);
        if let Some(outstanding) = stall {
            context.recorder.record(&recorder::Event::SyncStalled { outstanding });
        }
    }

    /// Checks for a hung disk.
    fn observe_disk(&mut self, core: &RaftCore, now: MonotonicTime) {
        let applied = core.applied_index();
        // Apply is not stalled if it has advanced or has nothing to do.
        if applied != self.applied || applied == core.commit_index() {
            self.applied = applied;
            self.applied_at = now;
        }

        // Writes can be blocked on the WAL, on a value that the applier must read, or on a
        // checkpoint.
        let settings = &self.handles.context.settings;
        let are_writes_held_up = self.unsynced.sync_time(now) >= settings.election_timeout
            || now - self.applied_at >= settings.election_timeout
            || self.handles.checkpoints.is_late(settings.limits.memory());

        let oldest = self.handles.disk.as_ref().and_then(|disk| disk.oldest());
        let oldest_age = oldest.map_or(Duration::ZERO, |operation| operation.age);
        self.disk_wait = self.hangs.observe(now, oldest_age, are_writes_held_up);
    }

    /// Starts the period without optional transfers (see `leader_transfer`), and announces it to
    /// the peers immediately.
    fn start_cooldown(&mut self, core: &RaftCore, now: MonotonicTime) {
        let interval = self.handles.context.settings.lease_checkpoint_interval;
        self.own_cooldown_end = now + COOLDOWN_INTERVALS * interval;
        self.cooldown_end = self.own_cooldown_end;
        self.report_health(core, now);
    }

    /// Remembers the cooldowns that peers report, in case those peers fail or restart.
    fn observe_cooldowns(&mut self, core: &RaftCore, now: MonotonicTime) {
        let longest = COOLDOWN_INTERVALS * self.handles.context.settings.lease_checkpoint_interval;
        for &voter in &core.conf_state().voters {
            let left_ms = self.handles.peers.health(voter).map_or(0, |health| health.cooldown_ms);
            let left = Duration::from_millis(left_ms).min(longest);
            self.cooldown_end = self.cooldown_end.max(now + left);
        }
    }

    /// Sends every peer the report from which a leader chooses its successor.
    fn report_health(&self, core: &RaftCore, now: MonotonicTime) {
        let space = &self.handles.space;
        let is_serving = self.handles.lifecycle.member_state() == MemberState::Serving;
        let is_disk_hanging = self.hangs.is_hang(self.disk_wait);

        self.handles.peers.broadcast_health(&HealthReport {
            can_lead: is_serving && !space.lacks_space() && !is_disk_hanging,
            is_disk_hanging,
            disk_wait_ms: self.hangs.recent_wait().as_millis() as u64,
            reached: self.handles.peers.reached_members(self.shortest_timeout),
            voters: core.conf_state().voters.iter().copied().collect(),
            cooldown_ms: (self.own_cooldown_end.max(now) - now).as_millis() as u64,
        });
    }

    /// Retries the last leadership transfer until its target has caught up. The core aborts a
    /// transfer after an election timeout, which is too soon for a target with a slow disk.
    fn continue_transfer(&mut self, core: &mut RaftCore) {
        let Some(transfer) = &mut self.last_transfer else { return };

        let matched = core.progress().get(&transfer.target).map(|it| it.matched);
        transfer.has_caught_up |= matched == Some(core.last_index());

        let target_health = self.handles.peers.health(transfer.target);
        let can_lead = target_health.is_some_and(|health| health.can_lead);
        if can_lead && !transfer.has_caught_up && !core.is_transferring() {
            let _no_longer_a_voter = core.transfer_leader(transfer.target);
        }
    }

    /// Transfers leadership if another member would be a better leader.
    fn consider_transfer(&mut self, core: &mut RaftCore, now: MonotonicTime, is_log_stalled: bool) {
        if core.is_transferring() {
            return;
        }

        let commit = core.commit_index();
        // "Overtaken" means that the followers commit entries much faster than this leader fsyncs.
        let is_log_overtaken = is_log_stalled && self.unsynced.is_overtaken(now, commit);
        let are_others_idle = commit == core.last_index();
        if is_log_stalled && !is_log_overtaken && are_others_idle && self.unsynced.has_request() {
            // Probe the followers' disks with an empty entry. Stop once no request is waiting, or
            // the empty entries would keep a slow WAL stalled forever.
            let _overloaded = core.propose(vec![Bytes::new()]);
            return;
        }

        let leader_view = self.leader_view(core, now, is_log_overtaken);
        let Some((target, reason)) = leader_transfer::choose(&leader_view) else { return };
        // Unless the followers have just proven their speed, first test the target's disk.
        if !is_log_overtaken && !self.probe_disk(core, target, now) {
            return;
        }

        tracing::warn!(
            to = self.handles.state.describe_member(target),
            "transferring leadership: {reason}"
        );
        let event = recorder::Event::LeaderTransfer { to: target, reason: reason.to_string() };
        self.handles.context.recorder.record(&event);

        core.transfer_leader(target).expect("leader should be able to transfer to a voter");
        self.last_transfer = Some(Transfer { target, reason, began_at: now, has_caught_up: false });
    }

    /// Makes `target` fsync an empty entry, and returns whether it has recently done so. Otherwise
    /// an idle member would report a fast disk even if the disk is hung.
    fn probe_disk(&mut self, core: &mut RaftCore, target: NodeId, now: MonotonicTime) -> bool {
        let valid_time = PROBE_VALID_ELECTIONS * self.handles.context.settings.election_timeout;
        let matched = core.progress().get(&target).map_or(0, |progress| progress.matched);

        match &mut self.disk_probe {
            // The target has not acknowledged the probe yet.
            Some(probe) if matched < probe.index => probe.pending_at = now,
            Some(probe) if now - probe.pending_at < valid_time => return true,
            // There is no probe, or its result is outdated.
            _ => {
                if core.propose(vec![Bytes::new()]).is_ok() {
                    self.disk_probe = Some(DiskProbe { index: core.last_index(), pending_at: now });
                }
            }
        }
        false
    }

    /// This leader's view of itself and the other voters.
    fn leader_view(
        &self,
        core: &RaftCore,
        now: MonotonicTime,
        is_log_overtaken: bool,
    ) -> LeaderView {
        let peers = &self.handles.peers;
        let mut others = Vec::new();
        for (id, progress) in core.progress() {
            if progress.is_learner {
                continue;
            }
            others.push(Voter {
                id,
                is_current: peers.is_in_contact(id)
                    && !progress.is_halted
                    && progress.matched >= core.commit_index(),
                election_timeout: Duration::from_millis(core.election_timeout_ms(id)),
                silence: peers.silence(id).unwrap_or(Duration::MAX),
                health: peers.health(id),
            });
        }

        // A WAL write may take several disk operations, or wait for free space.
        let mut disk_wait = self.disk_wait;
        if is_log_overtaken {
            disk_wait = disk_wait.max(self.unsynced.sync_time(now));
        }

        LeaderView {
            leader: core.id(),
            election_timeout: self.handles.context.settings.election_timeout,
            is_log_overtaken,
            disk_wait,
            is_cooling_down: now < self.cooldown_end,
            others,
        }
    }
}
