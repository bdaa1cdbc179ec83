//! Converts member events into trace lines, coverage points and facts for the checkers.

use super::{EventLog, LeaseChange, SharedEventLog, transfer, triggers};
use crate::event_log::images;
use crate::network::addresses::peer_url;
use detcd_env::recorder::{Event, Integrity, Recorder, RoleName, Transfer};
use detcd_proto::raftpb;
use detcd_proto::raftpb::request::Op;
use detcd_state::apply::operations::FEATURE_VERSION;
use detcd_timeline::record::EventKind;
use prost::Message;
use sim_check::causes::Cause;
use sim_check::causes::ledger::ALL;
use sim_check::guarantee::Guarantee;
use sim_check::history::{Entry, Peer};
use sim_check::invariants::raft::{Configuration, Fact, MemberSet, each, has};
use sim_check::invariants::upgrade;
use sim_machine::disk::SimDisk;
use sim_machine::random::SimRng;
use sim_machine::time::Nanos;
use sim_plan::fault::trigger::TriggerEvent;
use std::sync::Arc;
use std::time::Duration;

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
    /// Passes an event to the checkers, and wakes the faults that wait for it. After a write of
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

        self.update_model_entry(event);
        self.event_log.fail_if_unexplained(self.member, event);
        self.event_log.record(self.member, event);
        if let Some(kind) = triggers::trigger_event(event) {
            self.event_log.fire_triggers(self.member, kind);
        }

        // This trigger names the successor, not the reporting leader.
        if let Event::LeaderTransfer { to, .. } = event {
            let successor = self.event_log.lock().ids.get(to).copied();
            self.event_log
                .fire_triggers(successor.unwrap_or(self.member), TriggerEvent::LeadershipTransfer);
        }
    }

    /// Records the request of log entry `index` for the model, checks that every member's build
    /// supports it, and wakes the faults that wait for such a request.
    fn applying(&self, index: u64, data: &[u8]) {
        transfer::applied(self.member, index, data.len(), &mut self.event_log.lock().members);
        let Ok(request) = raftpb::Request::decode(data) else { return };
        let Some(op) = &request.op else { return };

        // Keep the maximum, because lagging or restarted members apply old entries again.
        if let Op::ClusterVersion(version) = op
            && version.feature_version > 0
        {
            let known = &mut self.event_log.lock().cluster_feature_version;
            *known = (*known).max(Some(version.feature_version));
        }
        self.check_feature_version(index, upgrade::version_of(op));

        match op {
            Op::ClusterVersion(version) if version.feature_version == FEATURE_VERSION => {
                self.event_log.end(Cause::OldBuild, ALL)
            }
            Op::Compaction(_) => self.event_log.fire_triggers(self.member, TriggerEvent::Compacted),
            Op::AuthEnable(_)
            | Op::AuthDisable(_)
            | Op::AuthUserDelete(_)
            | Op::AuthUserChangePassword(_)
            | Op::AuthUserRevokeRole(_)
            | Op::AuthRoleDelete(_)
            | Op::AuthRoleRevokePermission(_) => {
                self.event_log.fire_triggers(self.member, TriggerEvent::UsersChanged);
            }
            _ => {}
        }
        self.change_entry(index, |entry| entry.request = Some(request));
    }
}

impl MemberRecorder {
    /// Notes the term of an entry and the revision after it, for the model. The revision of a
    /// member with injected corruption is ignored, since it may be wrong.
    fn update_model_entry(&self, event: &Event) {
        match *event {
            Event::Committed { index, term, .. } => {
                self.change_entry(index, |entry| entry.term = term)
            }
            Event::Applied { index, revision, .. }
                if !self.event_log.lock().raft.is_corrupted(self.member) =>
            {
                self.change_entry(index, |entry| entry.revision = Some(revision));
            }
            _ => {}
        }
    }

    /// Applies `change` to the history's entry at `index`, which is created if it is new. Does
    /// nothing once the history has been checked.
    fn change_entry(&self, index: u64, change: impl FnOnce(&mut Entry)) {
        let mut event_log = self.event_log.lock();
        if event_log.is_checked {
            return;
        }
        if !event_log.history.entries.contains_key(&index) {
            let new =
                Entry { at: self.event_log.now(), clocks: event_log.clocks(), ..Entry::default() };
            event_log.history.entries.insert(index, new);
        }
        event_log.history.entries.entry(index).and_modify(change);
    }

    /// Checks that every member supports `feature_version`, which is in use at log index `index`.
    fn check_feature_version(&self, index: u64, feature_version: u32) {
        // Every build supports version 1.
        if feature_version > 1 {
            self.event_log.mark_exercised(Guarantee::SafeUpgrade);
            let at = self.event_log.now();
            let checked = upgrade::check(
                at,
                (index, feature_version),
                self.event_log.lock().feature_versions(),
            );
            self.event_log.check(checked);
        }
    }
}

impl SharedEventLog {
    /// The recorder that receives the events of one member.
    pub fn recorder(&self, member: usize, disk: SimDisk, seed: u64) -> Arc<dyn Recorder> {
        Arc::new(MemberRecorder { event_log: self.clone(), member, disk, seed })
    }

    /// Passes an event of `member` on to the timeline, the trace and the checkers.
    fn record(&self, member: usize, event: &Event) {
        let at = self.now();
        if !matches!(event, Event::Proposed { .. } | Event::WriteFailed | Event::RoundTrip { .. }) {
            self.add_to_timeline(Some(member), || EventKind::Reported(event.clone()));
        }

        match *event {
            Event::Recovered { .. } => self.recovered(member, event),
            Event::RoleChanged { role, term, leader } => {
                self.role_changed(member, role, term, leader)
            }
            Event::HardState { term, vote, commit } => {
                let candidate = MemberName(self.lock().ids.get(&vote).copied());
                self.line(format_args!(
                    "m{member} durable term {term}, vote {candidate}, commit {commit}"
                ));
                self.fact_at(at, member, Fact::HardState { term, vote, commit });
            }
            Event::Persisted { last_index, entries, took } => {
                self.persisted(member, last_index, entries as u64, took)
            }
            Event::Committed { index, term, checksum } => {
                self.fact_at(at, member, Fact::Committed { index, term, checksum });
            }
            Event::Applied { index, term, revision, state_hash } => {
                self.lock().members[member].applied = index;
                self.line(format_args!(
                    "m{member} applied {index} of term {term}: revision {revision}, state \
                     {state_hash:016x}"
                ));
                self.fact_at(at, member, Fact::Applied { index, term, revision, state_hash });
            }
            Event::MembersChanged { index, ref members, ref removed } => {
                self.members_changed(member, index, members, removed);
            }
            Event::ChangeProposed { index, term, commit, applied } => {
                self.line(format_args!("m{member} proposes a change of the members at {index}"));
                self.fact(member, Fact::ChangeProposed { index, term, commit, applied });
            }
            Event::LeaseGranted { .. } | Event::LeaseEnded { .. } => {
                self.record_lease(at, member, event);
            }
            Event::LeasesReset { extension } => self.describe_lease_reset(member, extension),
            Event::Integrity { integrity, index } => {
                self.integrity_changed(member, integrity, index)
            }
            Event::Checkpointed { .. }
            | Event::Rewritten { .. }
            | Event::Transfer(_)
            | Event::Installed { .. } => self.data_files_changed(member, event),
            Event::CheckpointFallback
            | Event::LogRepaired
            | Event::Recovering { .. }
            | Event::Corrupt { .. }
            | Event::ScrubFoundCorruption
            | Event::ValuesRepaired { .. }
            | Event::FileRepaired { .. } => self.record_corruption(member, event),
            Event::SyncStalled { outstanding } => {
                self.line(format_args!("m{member} sync outstanding for {outstanding:?}"));
                self.reach("slow fsync reported");
            }
            // These events produce no trace line and no fact for the Raft checker.
            Event::Proposed { .. }
            | Event::WriteFailed
            | Event::LeaderTransfer { .. }
            | Event::RoundTrip { .. }
            | Event::PeerLost { .. }
            | Event::PeerBack { .. }
            | Event::Alarm { .. } => {}
            Event::OwnAlarm { raised } => {
                self.line(format_args!("m{member} own alarm: {raised}"));
                self.reach(if raised { "alarm raised" } else { "alarm cleared automatically" });
            }
            Event::PeerDown { .. } => self.reach("peer exit detected"),
            Event::AutoCompaction { .. } => self.reach("automatic compaction"),
            Event::DiskFull { full } => self.disk_full(member, full),
            Event::Stopped { ref reason } => self.line(format_args!("m{member} stops: {reason}")),
        }
    }

    /// Records that `member` has synced `entries` log entries, of which the last is `last_index`.
    fn persisted(&self, member: usize, last_index: u64, entries: u64, took: Duration) {
        self.line(format_args!(
            "m{member} durable log to {last_index}, {entries} entries in {} us",
            took.as_micros()
        ));
        let previous_index = self.lock().members[member].persisted;
        self.lock().members[member].persisted = last_index;

        // If the log has grown by less than was written, old entries were overwritten.
        if last_index < previous_index + entries {
            self.reach("log truncated");
            self.lock().totals.truncated_logs += 1;
            self.fire_triggers(member, TriggerEvent::Truncated);
        }
        self.fact(member, Fact::Persisted { last_index });
    }

    /// Records the member's new role, term and leader. If it has just become the leader, also
    /// reports the election to the Raft checker.
    fn role_changed(&self, member: usize, role: RoleName, term: u64, leader_id: u64) {
        let at = self.now();
        let mut event_log = self.lock();
        let leader = event_log.ids.get(&leader_id).copied();
        event_log.trace.line(
            at,
            format_args!("m{member} is {role:?} in term {term}, leader {}", MemberName(leader)),
        );
        if role == RoleName::Candidate {
            event_log.ledger.campaigned();
        }

        let view = &mut event_log.members[member];
        let was_leader = view.is_leader;
        view.is_leader = role == RoleName::Leader;
        view.term = term;
        view.leader = leader;
        view.role_since = at;

        if role != RoleName::Leader {
            event_log.ledger.stepped_down(member);
        } else if !was_leader {
            event_log.record_election(at, member, term);
            let id = event_log.id_of(member).unwrap_or_default();
            drop(event_log);
            self.fact(member, Fact::Leads { term, id });
        }
    }

    /// Handles `Event::Recovered`, which tells what a starting member has found on its disk.
    fn recovered(&self, member: usize, event: &Event) {
        let Event::Recovered {
            term,
            vote,
            last_index,
            commit,
            applied,
            revision,
            state_hash,
            is_lost,
            is_recovering,
            ..
        } = *event
        else {
            unreachable!("{event:?} is not a recovery event")
        };
        self.line(format_args!(
            "m{member} recovered term {term}, log to {last_index}, commit {commit}, \
             applied {applied}: revision {revision}, state {state_hash:016x}"
        ));

        // Every log begins with one entry for each initial member.
        let initial_members = self.lock().initial_members as u64;
        if last_index > initial_members {
            self.reach("recovered with entries");
        }
        if last_index > commit {
            self.reach("recovered uncommitted entries");
        }

        {
            let mut event_log = self.lock();
            let view = &mut event_log.members[member];
            view.persisted = last_index;
            view.applied = applied;
            view.window.loaded(applied);
            view.checkpoint_index = applied;
            view.checkpoint_revision = revision;
            view.is_recovering = is_recovering;
        }
        self.end(Cause::Down, 1 << member);

        // A member may restart with less than it had reported as durable only if the simulator has
        // damaged its disk, and the member has noticed the loss.
        if is_recovering && has(self.condition().damaged, member) {
            self.fact(member, Fact::Damaged);
        }
        self.fact(member, Fact::Recovered { term, vote, last_index, commit });

        // A member without a usable checkpoint has loaded no state that could be checked.
        if is_lost {
            self.reach("started without a usable checkpoint");
            return;
        }
        if applied > 0 {
            self.reach("recovered from a checkpoint");
            self.lock().record_loaded(member, applied);
        }
        self.fact(member, Fact::Loaded { index: applied, revision, state_hash });
    }

    /// Records that `member` has begun or ceased to trust its own state.
    fn integrity_changed(&self, member: usize, integrity: Integrity, index: u64) {
        let at = self.now();
        self.line(format_args!("m{member} has integrity {integrity:?} after {index}"));
        let mut event_log = self.lock();

        // `Trusted` means a repair only after a quarantine. With kubeadm's settings, a healthy
        // member also goes from `Unverified` to `Trusted` at every start.
        let was_quarantined = event_log.members[member].was_quarantined;
        match integrity {
            Integrity::Trusted => {
                event_log.corruption[member].quarantined_at = None;
                if was_quarantined {
                    event_log.coverage.reach("quarantine lifted");
                }
            }
            Integrity::Unverified | Integrity::Quarantined => {
                event_log.corruption[member].quarantined_at.get_or_insert(at);
            }
        }
        if integrity == Integrity::Quarantined {
            event_log.members[member].was_quarantined = true;
            event_log.coverage.reach("corruption detected");
            if event_log.members[member].is_leader {
                event_log.coverage.reach("leader detected its own corruption");
            }
        }
    }

    fn disk_full(&self, member: usize, full: bool) {
        self.line(format_args!("m{member} disk full: {full}"));
        self.reach(if full { "disk full" } else { "full disk regained space" });
    }

    /// Records the configuration that `member` has after entry `index`. Each item of `members` is
    /// an ID, whether that member is a voter, and its comma-separated peer URLs.
    fn members_changed(
        &self,
        member: usize,
        index: u64,
        members: &[(u64, bool, String)],
        removed: &[u64],
    ) {
        let mut event_log = self.lock();
        let mut new = Configuration::default();

        // A lagging or restarted member reports old configurations, which must not replace newer
        // ones.
        let is_newest = index >= event_log.urls_at;
        event_log.urls_at = index.max(event_log.urls_at);

        for (id, is_voter, urls) in members {
            let peer =
                Peer { is_learner: !is_voter, urls: urls.split(',').map(str::to_string).collect() };
            event_log.history.configurations.entry(index).or_default().insert(*id, peer);

            let Some(slot) = event_log.slot_of(*id, urls) else { continue };
            event_log.ids.insert(*id, slot);
            event_log.added_at.entry(slot).or_insert(index);
            if is_newest {
                event_log.urls.insert(slot, urls.split(',').map(str::to_string).collect());
            }
            if *is_voter {
                new.voters |= 1 << slot;
            } else {
                new.learners |= 1 << slot;
            }
        }
        let gone = removed.iter().filter_map(|id| event_log.ids.get(id));
        new.removed = gone.map(|slot| 1 << slot).sum::<MemberSet>();

        let Configuration { voters, learners, removed } = new;
        let at = self.now();
        event_log.trace.line(
            at,
            format_args!("m{member} has voters {voters:b}, learners {learners:b} after {index}"),
        );
        event_log.record_members(member, new);
        // The first entries add the initial members one by one, so their voter sets are partial.
        if is_newest && index >= event_log.initial_members as u64 {
            event_log.ledger.set_voters(voters);
        }
        drop(event_log);
        self.fact(member, Fact::Members { index, voters, learners, removed });
    }

    /// Handles the events about checkpoints, rewrites of data files, and snapshots.
    fn data_files_changed(&self, member: usize, event: &Event) {
        let now = self.now();
        match *event {
            Event::Checkpointed { index, revision, state_hash, files, took } => {
                self.line(format_args!(
                    "m{member} checkpoint at {index}, revision {revision}, {files} data files, \
                     in {} us",
                    took.as_micros()
                ));
                self.lock().members[member].set_checkpoint(index, revision, now);
                self.lock().members[member].window.checkpointed(index);
                self.reach("checkpoint taken");
                self.fact(member, Fact::Checkpointed { index, revision, state_hash });
            }
            Event::Rewritten { files, bytes, kept } => {
                self.line(format_args!(
                    "m{member} rewrote {files} data files: {kept} of {bytes} bytes kept"
                ));
                self.lock().members[member].rewrites += 1;
                self.reach(if files > 1 { "data files merged" } else { "data file rewritten" });
            }
            Event::Installed { index, term, revision, state_hash } => {
                self.line(format_args!(
                    "m{member} installed {index} of term {term}: revision {revision}, state \
                     {state_hash:016x}"
                ));
                self.reach("snapshot installed");
                self.lock().totals.installed_snapshots += 1;

                {
                    let view = &mut self.lock().members[member];
                    view.applied = index;
                    view.has_offer = false;
                    view.installed = index;
                    view.window.loaded(index);
                    view.install_began_at = view.transfer_began_at;
                    view.loaded_at = now;
                    view.set_checkpoint(index, revision, now);
                }

                self.fact(member, Fact::Installed { index, term });
                self.fact(member, Fact::Loaded { index, revision, state_hash });
            }
            Event::Transfer(step) => self.transfer_step(member, step),
            _ => unreachable!("{event:?} is not about checkpoints"),
        }
    }

    /// Checks and records one step of a snapshot transfer to `member`.
    fn transfer_step(&self, member: usize, step: Transfer) {
        let now = self.now();
        self.line(format_args!("m{member} state of another member: {step:?}"));
        let verdict = if step == Transfer::Offered {
            transfer::check_offer(now, member, &self.lock().members)
        } else {
            transfer::check(now, step, member, &self.lock().members[member])
        };
        self.check(verdict);

        let event_log = &mut *self.lock();
        transfer::record(now, step, &mut event_log.members[member], &mut event_log.coverage);
    }

    /// Handles the events about finding and repairing damage in the log or in data files.
    fn record_corruption(&self, member: usize, event: &Event) {
        self.line(format_args!("m{member} {event:?}"));
        if let Event::Recovering { is_over } = event {
            self.lock().members[member].is_recovering = !is_over;
        }
        if let Event::Corrupt { file } | Event::FileRepaired { file } = event {
            self.lock().reported_files.push((member, *file));
        }

        self.reach(match event {
            Event::CheckpointFallback => "fell back to an older checkpoint",
            Event::LogRepaired => "WAL rewritten",
            Event::Recovering { is_over: false } => "hole in the log",
            Event::Recovering { is_over: true } => "recovered from data loss",
            Event::Corrupt { .. } => "data file corrupt",
            Event::ScrubFoundCorruption => "scrub found corruption",
            Event::ValuesRepaired { .. } => "value repaired",
            Event::FileRepaired { .. } => "data file repaired",
            other => unreachable!("{other:?} is not about corruption"),
        });
    }

    /// Records the grant or the end of a lease, and the coverage point that it reaches.
    fn record_lease(&self, at: Nanos, member: usize, event: &Event) {
        let (Event::LeaseGranted { index, id, .. } | Event::LeaseEnded { index, id, .. }) = *event
        else {
            unreachable!("the caller has matched the event");
        };

        // Every member reports the same entry. Only the first report counts.
        let before = self.lock().leases.get(&id).copied();
        if before.is_some_and(|before| before.index >= index) {
            return;
        }

        self.describe_lease_change(member, event);
        let is_end = matches!(event, Event::LeaseEnded { .. });
        let is_expiry = matches!(event, Event::LeaseEnded { expired: true, .. });
        let ttl = match *event {
            Event::LeaseGranted { ttl, .. } => u64::try_from(ttl).ok(),
            _ => None,
        };
        self.lock().leases.insert(id, LeaseChange { index, at, is_end, is_expiry, ttl });

        let elected_at = self.lock().members[member].elected_at;
        match event {
            Event::LeaseEnded { expired: false, .. } => self.reach("lease revoked"),
            Event::LeaseEnded { .. } if before.is_some_and(|grant| grant.at < elected_at) => {
                self.reach("lease carried over to another leader");
            }
            Event::LeaseEnded { .. } => self.reach("lease expired"),
            _ if before.is_some() => self.reach("lease ID reused"),
            _ => {}
        }
    }
}

impl EventLog {
    /// Records that `member` has become the leader of `term`.
    fn record_election(&mut self, at: Nanos, member: usize, term: u64) {
        self.members[member].elected_at = at;
        self.history.leaders.insert(term, member);
        self.history.elections.push((at, member));
        self.ledger.elected(member);

        let mut views = self.members.iter().enumerate();
        if views.any(|(other, view)| other != member && view.is_leader && view.term < term) {
            self.coverage.reach("two concurrent leaders");
        }

        // A re-election leaves `leaders` unchanged, so its two members always differ.
        let previous = self.last_elected();
        if previous != Some(member) {
            if previous.is_some() {
                self.coverage.reach("leader changed");
            }
            self.leaders = [previous, Some(member)];
        }
    }

    /// Records that `member` has loaded a state as of `index`. If it crashed while it installed its
    /// first snapshot, it has joined without ever reporting a configuration.
    fn record_loaded(&mut self, member: usize, index: u64) {
        if self.added_at.get(&member).is_some_and(|added_at| *added_at <= index) {
            self.joined |= 1 << member;
        }
    }

    /// Records who has joined, was promoted or was removed in the configuration that `member` has
    /// just applied.
    fn record_members(&mut self, member: usize, new: Configuration) {
        let old = self.raft.configuration().unwrap_or_default();
        if member >= self.initial_members && has(new.voters | new.learners, member) {
            self.joined |= 1 << member;
            self.coverage.reach("member joined");
        }
        if old.learners & new.voters != 0 {
            self.coverage.reach("learner promoted");
        }

        let removed_voters = new.removed & !old.removed & old.voters;
        if removed_voters != 0 {
            self.coverage.reach("member removed");
            if each(removed_voters).any(|slot| self.members[slot].is_leader) {
                self.coverage.reach("leader removed");
            }
        }
    }
}

/// The slot of the member with this peer URL. For example, slot 2 is `http://m2:2380` or
/// `http://10.0.0.3:2380`.
fn slot_of(url: &str) -> Option<usize> {
    if let Some(named) = url.strip_prefix("http://m") {
        return named.split(':').next()?.parse().ok();
    }
    let host = url.strip_prefix("http://10.0.0.")?.split(':').next()?;
    host.parse::<usize>().ok()?.checked_sub(1)
}

impl EventLog {
    /// The slot of the member `id`. An application may add a member that has none.
    fn slot_of(&self, id: u64, urls: &str) -> Option<usize> {
        let is_its_own = |slot: &usize| *slot < self.members.len() && urls == peer_url(*slot);
        let by_url = slot_of(urls).filter(|slot| !self.has_application || is_its_own(slot));
        self.ids.get(&id).copied().or(by_url)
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
