//! The part of the consensus task that monitors this member's health, reports it to peers, and
//! transfers leadership if `succession` finds a better leader.

use super::hang::HangDetector;
use super::succession::{self, Reason, Situation, Voter};
use super::unsynced::UnsyncedWrites;
use crate::context::Context;
use crate::lifecycle::{Lifecycle, MemberState};
use crate::pacing::Checkpointing;
use crate::space::Space;
use crate::state::State;
use crate::transport::streams::Peers;
use bytes::Bytes;
use detcd_env::{DiskMonitor, Mono, recorder};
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
/// How long a member keeps reporting that it lost leadership because of its disk. Each new leader
/// renews all leases with a TTL of up to five minutes, so they expire only if leadership is stable
/// for longer. A leader with a hung disk ignores this report.
const STALL_MEMORY: Duration = Duration::from_secs(600);

/// The health monitor's dependencies.
pub(crate) struct HealthHandles {
    pub(crate) context: Arc<Context>,
    pub(crate) state: Arc<State>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) space: Arc<Space>,
    pub(crate) checkpoints: Arc<Checkpointing>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) disk: Option<Arc<DiskMonitor>>,
}

/// Watches this member's health, on behalf of the consensus task.
pub(crate) struct HealthMonitor {
    handles: HealthHandles,
    pub(super) unsynced: UnsyncedWrites,
    hangs: HangDetector,
    /// How long the disk has been hung, if it is.
    disk_hang: Option<Duration>,
    /// The last applied entry, and when apply was last seen to make progress or to be idle.
    applied: Index,
    applied_at: Mono,
    /// The shortest election timeout of any member.
    shortest_timeout: Duration,
    reported_at: Mono,
    last_transfer: Option<Transfer>,
    /// When this member last started a leadership transfer because of its disk.
    stalled_as_leader_at: Option<Mono>,
    disk_probe: Option<DiskProbe>,
}

/// An empty entry that forces the followers to fsync, which reveals their disk latency.
struct DiskProbe {
    index: Index,
    /// When the probe was last seen in flight.
    pending_at: Mono,
}

/// An automatic leadership transfer.
struct Transfer {
    target: NodeId,
    began_at: Mono,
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
            disk_hang: None,
            applied: 0,
            applied_at: now,
            shortest_timeout: election_timeout,
            reported_at: now,
            last_transfer: None,
            stalled_as_leader_at: None,
            disk_probe: None,
        }
    }

    /// Records a peer's election timeout, so that reports are frequent enough for that peer too.
    pub(super) fn record_peer_timeout(&mut self, timeout: Duration) {
        self.shortest_timeout = self.shortest_timeout.min(timeout);
    }

    /// Must be called at each tick.
    pub(super) fn tick(&mut self, core: &mut RaftCore, now: Mono) {
        let is_log_stalled = self.observe_log(now);
        self.observe_disk(core, now);

        let report_interval = self.shortest_timeout / REPORTS_PER_ELECTION;
        let is_report_due = now - self.reported_at >= report_interval;
        if is_report_due {
            self.reported_at = now;
            self.report_health(now);
        }

        if !core.is_leader() {
            self.last_transfer = None;
            self.disk_probe = None;
            return;
        }

        let retry_time = RETRY_ELECTIONS * self.handles.context.settings.election_timeout;
        self.last_transfer.take_if(|transfer| now - transfer.began_at >= retry_time);

        if self.last_transfer.is_some() {
            self.continue_transfer(core);
        } else if is_log_stalled || is_report_due {
            // All conditions except a WAL stall come from health reports, so they only need to be
            // checked once per report interval.
            self.consider_transfer(core, now, is_log_stalled);
        }
    }

    /// Returns whether the WAL is stalled, and updates the metrics and the flight recording.
    fn observe_log(&self, now: Mono) -> bool {
        let context = &self.handles.context;
        context.metrics.wal_stall_seconds.set(self.unsynced.sync_time(now).as_secs() as i64);

        let stall = self.unsynced.stall(now, context.settings.election_timeout);
        if let Some(outstanding) = stall {
            context.recorder.record(&recorder::Event::SyncStalled { outstanding });
        }
        stall.is_some()
    }

    /// Checks for a hung disk.
    fn observe_disk(&mut self, core: &RaftCore, now: Mono) {
        let applied = core.applied_index();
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
        self.disk_hang = self.hangs.observe(now, oldest_age, are_writes_held_up);
    }

    fn report_health(&self, now: Mono) {
        let space = &self.handles.space;
        let is_serving = self.handles.lifecycle.member_state() == MemberState::Serving;
        let is_disk_hanging = self.disk_hang.is_some();
        let stalled_at = self.stalled_as_leader_at;

        self.handles.peers.broadcast_health(&HealthReport {
            can_lead: is_serving && !space.lacks_space() && !is_disk_hanging,
            is_disk_hanging,
            disk_wait_ms: self.hangs.recent_wait().as_millis() as u64,
            reached: self.handles.peers.reached(),
            has_stalled_as_leader: stalled_at.is_some_and(|at| now - at < STALL_MEMORY),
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
    fn consider_transfer(&mut self, core: &mut RaftCore, now: Mono, is_log_stalled: bool) {
        if core.is_transferring() {
            return;
        }

        let commit = core.commit_index();
        let is_log_overtaken = is_log_stalled && self.unsynced.is_overtaken(now, commit);
        let are_others_idle = commit == core.last_index();
        if is_log_stalled && !is_log_overtaken && are_others_idle && self.unsynced.has_request() {
            // Probe the followers' disks with an empty entry. Stop once no request is waiting, or
            // the empty entries would keep a slow WAL stalled forever.
            let _overloaded = core.propose(vec![Bytes::new()]);
            return;
        }

        let situation = self.situation(core, is_log_overtaken);
        let Some((target, reason)) = succession::choose(&situation) else { return };
        if reason == Reason::VoterLost && !self.probe_disk(core, target, now) {
            return;
        }

        tracing::warn!(to = self.handles.state.named(target), "transferring leadership: {reason}");
        let event = recorder::Event::HandsOver { to: target, why: reason.to_string() };
        self.handles.context.recorder.record(&event);

        core.transfer_leader(target).expect("leader should be able to transfer to a voter");
        self.last_transfer = Some(Transfer { target, began_at: now, has_caught_up: false });
        if reason != Reason::VoterLost {
            self.stalled_as_leader_at = Some(now);
        }
    }

    /// Makes `target` fsync an empty entry, and returns whether it has recently done so. Otherwise
    /// an idle member would report a fast disk even if the disk is hung.
    fn probe_disk(&mut self, core: &mut RaftCore, target: NodeId, now: Mono) -> bool {
        let valid_time = PROBE_VALID_ELECTIONS * self.handles.context.settings.election_timeout;
        let matched = core.progress().get(&target).map_or(0, |progress| progress.matched);

        match &mut self.disk_probe {
            Some(probe) if matched < probe.index => probe.pending_at = now,
            Some(probe) if now - probe.pending_at < valid_time => return true,
            _ => {
                if core.propose(vec![Bytes::new()]).is_ok() {
                    self.disk_probe = Some(DiskProbe { index: core.last_index(), pending_at: now });
                }
            }
        }
        false
    }

    /// This leader's view of itself and the other voters.
    fn situation(&self, core: &RaftCore, is_log_overtaken: bool) -> Situation {
        let peers = &self.handles.peers;
        let mut others = Vec::new();
        for (id, progress) in core.progress() {
            if progress.is_learner {
                continue;
            }
            others.push(Voter {
                id,
                is_current: !progress.is_recovering && progress.matched >= core.commit_index(),
                election_timeout_ms: core.election_timeout_ms(id),
                silence: peers.silence(id).unwrap_or(Duration::MAX),
                connected_for: if peers.is_in_contact(id) { peers.connected_for(id) } else { None },
                health: peers.health(id),
            });
        }

        Situation {
            leader: core.id(),
            election_timeout: self.handles.context.settings.election_timeout,
            is_log_overtaken,
            disk_hang: self.disk_hang,
            others,
        }
    }
}
