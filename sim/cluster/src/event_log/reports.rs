//! Passes the events of a member to the trace, the timeline, the oracle and the waiting faults.

use super::{SharedEventLog, images, points, triggers};
use detcd_env::recorder::{Event, Recorder};
use detcd_proto::raftpb;
use detcd_proto::raftpb::request::Op;
use detcd_state::apply::operations::FEATURE_VERSION;
use detcd_timeline::record::EventKind;
use prost::Message;
use sim_check::causes::Cause;
use sim_check::causes::ledger::ALL;
use sim_check::observation::{Configuration, Observation};
use sim_machine::disk::SimDisk;
use sim_machine::random::SimRng;
use sim_plan::fault::trigger::TriggerEvent;
use std::sync::Arc;

/// Fraction of new checkpoints that are read back immediately. Rewrites and installs always are.
const READ_BACK_PER_MILLE: u64 = 150;

/// Receives the events of one member, in place of its flight recorder.
struct MemberRecorder {
    event_log: SharedEventLog,
    member: usize,
    disk: SimDisk,
    seed: u64,
}

impl Recorder for MemberRecorder {
    /// Passes an event to the oracle, and wakes the faults that wait for it. After a write of
    /// checkpoint files, it may first load them to verify their contents.
    fn record(&self, event: &Event) {
        let is_read_back = match event {
            Event::Checkpointed { index, .. } => {
                SimRng::new(self.seed ^ index, "read back").chance(READ_BACK_PER_MILLE)
            }
            other => matches!(other, Event::Rewritten { .. } | Event::Installed { .. }),
        };
        if is_read_back {
            images::read_back(&self.event_log, self.member, &self.disk);
        }

        let MemberRecorder { ref event_log, member, .. } = *self;
        if !matches!(event, Event::Proposed { .. } | Event::WriteFailed | Event::RoundTrip { .. }) {
            event_log.add_to_timeline(Some(member), || EventKind::Reported(event.clone()));
        }
        event_log.trace_event(member, event);
        event_log.count_event(member, event);
        event_log.observe(Observation::Reported { member, event });

        if let Some(kind) = triggers::trigger_event(event) {
            event_log.fire_triggers(member, kind);
        }
        // This trigger names the successor, not the reporting leader.
        if let Event::LeaderTransfer { to, .. } = event {
            let successor = event_log.view().ids.get(to).copied();
            event_log.fire_triggers(successor.unwrap_or(member), TriggerEvent::LeadershipTransfer);
        }
    }

    /// Passes the request of log entry `index` to the oracle, and wakes the faults that wait for
    /// such a request.
    fn applying(&self, index: u64, data: &[u8]) {
        let MemberRecorder { ref event_log, member, .. } = *self;
        let request = raftpb::Request::decode(data).ok().filter(|request| request.op.is_some());
        match request.as_ref().and_then(|request| request.op.as_ref()) {
            Some(Op::ClusterVersion(version)) if version.feature_version == FEATURE_VERSION => {
                event_log.end(Cause::OldBuild, ALL);
            }
            Some(Op::Compaction(_)) => event_log.fire_triggers(member, TriggerEvent::Compacted),
            Some(
                Op::AuthEnable(_)
                | Op::AuthDisable(_)
                | Op::AuthUserDelete(_)
                | Op::AuthUserChangePassword(_)
                | Op::AuthUserRevokeRole(_)
                | Op::AuthRoleDelete(_)
                | Op::AuthRoleRevokePermission(_),
            ) => event_log.fire_triggers(member, TriggerEvent::UsersChanged),
            _ => {}
        }
        event_log.observe(Observation::Applying { member, index, data_bytes: data.len(), request });
    }
}

impl SharedEventLog {
    /// The recorder that receives the events of one member.
    pub fn recorder(&self, member: usize, disk: SimDisk, seed: u64) -> Arc<dyn Recorder> {
        Arc::new(MemberRecorder { event_log: self.clone(), member, disk, seed })
    }

    /// Adds an event to the coverage points and the totals.
    fn count_event(&self, member: usize, event: &Event) {
        self.reach_all(|view| points::of_event(view, member, event));
        match *event {
            Event::Installed { .. } => self.lock().totals.installed_snapshots += 1,
            // If the log has grown by less than was written, old entries were overwritten.
            Event::Persisted { last_index, entries, .. }
                if last_index < self.view().members[member].persisted + entries as u64 =>
            {
                self.reach("log truncated");
                self.lock().totals.truncated_logs += 1;
                self.fire_triggers(member, TriggerEvent::Truncated);
            }
            _ => {}
        }
    }

    /// Adds the line for an event to the trace, if it has one.
    fn trace_event(&self, member: usize, event: &Event) {
        let line = |text: std::fmt::Arguments<'_>| self.line(format_args!("m{member} {text}"));
        let name = |id: u64| MemberName(self.view().ids.get(&id).copied());
        match *event {
            Event::Recovered {
                term, last_index, commit, applied, revision, state_hash, ..
            } => {
                line(format_args!(
                    "recovered term {term}, log to {last_index}, commit {commit}, \
                     applied {applied}: revision {revision}, state {state_hash:016x}"
                ));
            }
            Event::RoleChanged { role, term, leader } => {
                line(format_args!("is {role:?} in term {term}, leader {}", name(leader)));
            }
            Event::HardState { term, vote, commit } => {
                line(format_args!("durable term {term}, vote {}, commit {commit}", name(vote)));
            }
            Event::Persisted { last_index, entries, took } => {
                let took_us = took.as_micros();
                line(format_args!(
                    "durable log to {last_index}, {entries} entries in {took_us} us"
                ));
            }
            Event::Applied { index, term, revision, state_hash } => line(format_args!(
                "applied {index} of term {term}: revision {revision}, state {state_hash:016x}"
            )),
            Event::Installed { index, term, revision, state_hash } => line(format_args!(
                "installed {index} of term {term}: revision {revision}, state {state_hash:016x}"
            )),
            Event::MembersChanged { index, ref members, ref removed } => {
                let Configuration { voters, learners, .. } =
                    self.view().configuration_of(members, removed);
                line(format_args!("has voters {voters:b}, learners {learners:b} after {index}"));
            }
            Event::ChangeProposed { index, .. } => {
                line(format_args!("proposes a change of the members at {index}"));
            }
            Event::Checkpointed { index, revision, files, took, .. } => line(format_args!(
                "checkpoint at {index}, revision {revision}, {files} data files, in {} us",
                took.as_micros()
            )),
            Event::Rewritten { files, bytes, kept } => {
                line(format_args!("rewrote {files} data files: {kept} of {bytes} bytes kept"));
            }
            Event::Transfer(step) => line(format_args!("state of another member: {step:?}")),
            Event::Integrity { integrity, index } => {
                line(format_args!("has integrity {integrity:?} after {index}"));
            }
            Event::LeaseGranted { .. } | Event::LeaseEnded { .. } => {
                self.describe_lease_change(member, event)
            }
            Event::LeasesReset { extension } => self.describe_lease_reset(member, extension),
            Event::CheckpointFallback
            | Event::LogRepaired
            | Event::Recovering { .. }
            | Event::Corrupt { .. }
            | Event::ScrubFoundCorruption
            | Event::ValuesRepaired { .. }
            | Event::FileRepaired { .. } => line(format_args!("{event:?}")),
            Event::SyncStalled { outstanding } => {
                line(format_args!("sync outstanding for {outstanding:?}"))
            }
            Event::OwnAlarm { raised } => line(format_args!("own alarm: {raised}")),
            Event::DiskFull { full } => line(format_args!("disk full: {full}")),
            Event::Stopped { ref reason } => line(format_args!("stops: {reason}")),
            Event::Committed { .. }
            | Event::Proposed { .. }
            | Event::WriteFailed
            | Event::LeaderTransfer { .. }
            | Event::RoundTrip { .. }
            | Event::PeerLost { .. }
            | Event::PeerDown { .. }
            | Event::PeerBack { .. }
            | Event::Alarm { .. }
            | Event::AutoCompaction { .. } => {}
        }
    }
}

/// Displays a member as `m2`, or as `none`.
struct MemberName(Option<usize>);

impl std::fmt::Display for MemberName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            Some(member) => write!(f, "m{member}"),
            None => f.write_str("none"),
        }
    }
}
