//! Turns the events that members report about themselves into lines of the trace, coverage points,
//! and facts for the checkers.

use super::{EventLog, LeaseChange, MemberView, SharedEventLog, transfer, triggers};
use crate::api::history::{Entry, Peer};
use crate::causes::Cause;
use crate::causes::ledger::ALL;
use crate::checker::raft::{Configuration, Fact, MemberSet, each, has};
use crate::checker::{Guarantee, upgrade};
use crate::directories::DATA_DIR;
use crate::disk::SimDisk;
use crate::fault::trigger::Moment;
use crate::random::SimRng;
use crate::time::Nanos;
use crate::world::event_log::images;
use detcd_env::Disk;
use detcd_env::recorder::{Event, Integrity, Recorder, RoleName};
use detcd_proto::raftpb;
use detcd_proto::raftpb::request::Op;
use detcd_state::apply::operations::FEATURE_VERSION;
use detcd_storage::data_file::{DataFile, Format, parse_name};
use detcd_timeline::record::What;
use futures::executor::block_on;
use prost::Message;
use std::path::Path;
use std::sync::Arc;

/// The share of new checkpoints that are read back at once. Rewrites and installs always are.
const READ_BACK_PER_MILLE: u64 = 150;

struct MemberRecorder {
    event_log: SharedEventLog,
    member: usize,
    disk: SimDisk,
    seed: u64,
}

impl Recorder for MemberRecorder {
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
        if let Event::Checkpointed { index, .. } | Event::Installed { index, .. } = event {
            self.check_formats(*index);
        }
        self.note_entry(event);
        self.event_log.demand_cause(self.member, event);
        self.event_log.record(self.member, event);
        if let Some(moment) = triggers::moment(event) {
            self.event_log.happened(self.member, moment);
        }
    }

    fn applying(&self, index: u64, data: &[u8]) {
        let Some(request) = raftpb::Request::decode(data).ok().filter(|r| r.op.is_some()) else {
            return;
        };
        let op = request.op.as_ref().expect("it was just checked");
        if let Op::ClusterVersion(version) = op
            && version.feature_version > 0
        {
            let known = &mut self.event_log.lock().cluster_feature_version;
            *known = (*known).max(Some(version.feature_version));
        }
        self.check_known(index, upgrade::version_of(op));

        match op {
            Op::ClusterVersion(version) if version.feature_version == FEATURE_VERSION => {
                self.event_log.end(Cause::OldBuild, ALL)
            }
            Op::Compaction(_) => self.event_log.happened(self.member, Moment::Compacted),
            Op::AuthEnable(_)
            | Op::AuthDisable(_)
            | Op::AuthUserDelete(_)
            | Op::AuthUserChangePassword(_)
            | Op::AuthUserRevokeRole(_)
            | Op::AuthRoleDelete(_)
            | Op::AuthRoleRevokePermission(_) => {
                self.event_log.happened(self.member, Moment::UsersChanged);
            }
            _ => {}
        }
        self.change_entry(index, |entry| entry.request = Some(request));
    }
}

impl MemberRecorder {
    /// Notes the term of an entry and the revision after it, for the model.
    fn note_entry(&self, event: &Event) {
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

    fn change_entry(&self, index: u64, change: impl FnOnce(&mut Entry)) {
        let mut event_log = self.event_log.lock();
        if event_log.is_judged {
            return;
        }
        if !event_log.history.entries.contains_key(&index) {
            let new =
                Entry { at: self.event_log.now(), clocks: event_log.clocks(), ..Entry::default() };
            event_log.history.entries.insert(index, new);
        }
        event_log.history.entries.entry(index).and_modify(change);
    }

    /// Checks that every member knows a feature version.
    fn check_known(&self, index: u64, feature_version: u32) {
        if feature_version > 1 {
            self.event_log.judge(Guarantee::SafeUpgrade);
            let (at, needs) = (self.event_log.now(), (index, feature_version));
            let checked = upgrade::check(at, needs, self.event_log.lock().feature_versions());
            checked.unwrap_or_else(|violation| self.event_log.violated(violation));
        }
    }

    /// Reads the formats of the data files from the disk, while some member runs an older build.
    fn check_formats(&self, index: u64) {
        let is_old = |(_, known)| known < upgrade::COMPRESSION;
        if !self.event_log.lock().feature_versions().any(is_old) {
            return;
        }
        let (image, dir) = (self.disk.durable_image(), Path::new(DATA_DIR).join("member/runs"));
        for id in image.list(&dir).iter().flatten().filter_map(|name| parse_name(name)) {
            // The copy of the disk has no latency, so this never waits.
            if block_on(DataFile::open(&image, &dir, id))
                .is_ok_and(|file| file.format() != Format::Plain)
            {
                self.check_known(index, upgrade::COMPRESSION);
            }
        }
    }
}

impl SharedEventLog {
    /// The recorder that receives the events of one member.
    pub(crate) fn recorder(&self, member: usize, disk: SimDisk, seed: u64) -> Arc<dyn Recorder> {
        Arc::new(MemberRecorder { event_log: self.clone(), member, disk, seed })
    }

    fn record(&self, member: usize, event: &Event) {
        let at = self.now();
        if !matches!(event, Event::Proposed { .. } | Event::RoundTrip { .. }) {
            self.keep(Some(member), || What::Reported(event.clone()));
        }
        match event {
            Event::Recovered { .. } => self.recovered(member, event),
            Event::RoleChanged { role, term, leader } => {
                self.role_changed(member, *role, *term, *leader);
            }
            Event::HardState { term, vote, commit } => {
                let vote_for = self.lock().ids.get(vote).copied();
                self.line(format_args!(
                    "m{member} durable term {term}, vote {}, commit {commit}",
                    Name(vote_for)
                ));
                let (term, vote, commit) = (*term, *vote, *commit);
                self.fact_at(at, member, Fact::HardState { term, vote, commit });
            }
            Event::Persisted { last_index, entries, took } => {
                self.line(format_args!(
                    "m{member} durable log to {last_index}, {entries} entries in {} us",
                    took.as_micros()
                ));
                let mut event_log = self.lock();
                let replaced = *last_index < event_log.members[member].persisted + *entries as u64;
                event_log.members[member].persisted = *last_index;
                drop(event_log);
                if replaced {
                    self.reach("log truncated");
                    self.happened(member, Moment::Truncated);
                }
                self.fact_at(at, member, Fact::Persisted { last_index: *last_index });
            }
            Event::Committed { index, term, checksum } => {
                let (index, term, checksum) = (*index, *term, *checksum);
                self.fact_at(at, member, Fact::Committed { index, term, checksum });
            }

            Event::Applied { index, term, revision, state_hash } => {
                let mut event_log = self.lock();
                event_log.members[member].applied = *index;
                event_log.trace.line(
                    at,
                    format_args!(
                        "m{member} applied {index} of term {term}: revision {revision}, state \
                         {state_hash:016x}"
                    ),
                );
                drop(event_log);
                let (index, term) = (*index, *term);
                let (revision, state_hash) = (*revision, *state_hash);
                self.fact_at(at, member, Fact::Applied { index, term, revision, state_hash });
            }
            Event::MembersChanged { index, members, removed } => {
                self.members_changed(member, *index, members, removed);
            }
            Event::ChangeProposed { index, term, commit, applied } => {
                self.line(format_args!("m{member} proposes a change of the members at {index}"));
                let (index, term, commit, applied) = (*index, *term, *commit, *applied);
                self.fact(member, Fact::ChangeProposed { index, term, commit, applied });
            }
            Event::LeaseGranted { .. } | Event::LeaseEnded { .. } => {
                self.record_lease(at, member, event);
            }
            Event::Integrity { integrity, index } => self.integrity(member, *integrity, *index),
            Event::Checkpointed { .. }
            | Event::Rewritten { .. }
            | Event::Transfer(_)
            | Event::Installed { .. } => self.data_files_changed(member, event),
            Event::FellBack
            | Event::LogRepaired
            | Event::Recovering { .. }
            | Event::Corrupt { .. }
            | Event::ScrubFound
            | Event::ValuesRepaired { .. }
            | Event::FileRepaired { .. } => self.corruption(member, event),
            Event::SyncStalled { outstanding } => {
                self.line(format_args!("m{member} sync outstanding for {outstanding:?}"));
                self.reach("slow sync reported");
            }
            // These events are only for the timeline of a real cluster.
            Event::Proposed { .. }
            | Event::RoundTrip { .. }
            | Event::PeerLost { .. }
            | Event::PeerBack { .. }
            | Event::Alarm { .. } => {}
            Event::OwnAlarm { raised } => {
                self.line(format_args!("m{member} own alarm: {raised}"));
                self.reach(if *raised { "alarm raised" } else { "alarm taken back" });
            }
            Event::PeerGone { .. } => self.reach("peer found gone"),
            Event::AutoCompaction { .. } => self.reach("automatic compaction"),
            Event::DiskFull { full } => self.disk_full(member, *full),
            Event::Stopped { reason } => self.line(format_args!("m{member} stops: {reason}")),
        }
    }

    fn role_changed(&self, member: usize, role: RoleName, term: u64, leader: u64) {
        let at = self.now();
        let mut event_log = self.lock();
        let leader = event_log.ids.get(&leader).copied();
        event_log.trace.line(
            at,
            format_args!("m{member} is {role:?} in term {term}, leader {}", Name(leader)),
        );
        if role == RoleName::Candidate {
            event_log.ledger.campaigned();
        }
        let leads = role == RoleName::Leader;
        let elected = leads && !event_log.members[member].leads;
        let view = &mut event_log.members[member];
        (view.leads, view.term, view.leader, view.role_since) = (leads, term, leader, at);
        if !elected {
            if !leads {
                event_log.ledger.stepped_down(member);
            }
            return;
        }
        view.elected_at = at;
        event_log.history.leaders.insert(term, member);
        event_log.ledger.elected(member);
        let stale = |(i, m): (usize, &MemberView)| i != member && m.leads && m.term < term;
        if event_log.members.iter().enumerate().any(stale) {
            event_log.coverage.reach("two leaders at once");
        }
        if event_log.leaders[1] != Some(member) {
            if event_log.leaders[1].is_some() {
                event_log.coverage.reach("leader changed");
            }
            event_log.leaders = [event_log.leaders[1], Some(member)];
        }
        let id = event_log.id_of(member).unwrap_or_default();
        drop(event_log);
        self.fact(member, Fact::Leads { term, id });
    }

    fn recovered(&self, member: usize, event: &Event) {
        let Event::Recovered { term, vote, last_index, commit, applied, .. } = *event else {
            unreachable!("{event:?} is no recovery")
        };
        let Event::Recovered { revision, state_hash, is_lost, is_recovering, .. } = *event else {
            unreachable!("it was matched above")
        };
        self.line(format_args!(
            "m{member} recovered term {term}, log to {last_index}, commit {commit}, \
             applied {applied}: revision {revision}, state {state_hash:016x}"
        ));
        let founders = self.lock().founders as u64;
        if last_index > founders {
            self.reach("recovered with entries");
        }
        if last_index > commit {
            self.reach("recovered uncommitted entries");
        }
        {
            let mut event_log = self.lock();
            let view = &mut event_log.members[member];
            (view.persisted, view.applied) = (last_index, applied);
            (view.checkpoint, view.is_recovering) = ((applied, revision), is_recovering);
        }
        self.end(Cause::Down, 1 << member);

        // Only damage that the simulator has done frees a member from its promises, and only if the
        // member has noticed it.
        if is_recovering && has(self.condition().damaged, member) {
            self.fact(member, Fact::Damaged);
        }
        self.fact(member, Fact::Recovered { term, vote, last_index, commit });
        if is_lost {
            self.reach("came up without a state");
            return;
        }
        if applied > 0 {
            self.reach("recovered from a checkpoint");
        }
        self.fact(member, Fact::Loaded { index: applied, revision, state_hash });
    }

    fn integrity(&self, member: usize, integrity: Integrity, index: u64) {
        let at = self.now();
        self.line(format_args!("m{member} has integrity {integrity:?} after {index}"));
        let mut event_log = self.lock();
        // With kubeadm's settings, a sound state is compared at every start too.
        let was_quarantined = event_log.members[member].was_quarantined;
        match integrity {
            Integrity::Trusted => {
                event_log.corruption[member].distrusted = None;
                if was_quarantined {
                    event_log.coverage.reach("corruption healed");
                }
            }
            Integrity::Unverified | Integrity::Quarantined => {
                event_log.corruption[member].distrusted.get_or_insert(at);
            }
        }
        if integrity == Integrity::Quarantined {
            event_log.members[member].was_quarantined = true;
            event_log.coverage.reach("corruption found");
            if event_log.members[member].leads {
                event_log.coverage.reach("corruption of a leader");
            }
        }
    }

    fn disk_full(&self, member: usize, full: bool) {
        self.line(format_args!("m{member} disk full: {full}"));
        self.reach(if full { "disk full" } else { "space on a full disk again" });
    }

    fn members_changed(
        &self,
        member: usize,
        index: u64,
        members: &[(u64, bool, String)],
        removed: &[u64],
    ) {
        let mut event_log = self.lock();
        let mut new = Configuration::default();
        let is_newest = index >= event_log.urls_at;
        event_log.urls_at = index.max(event_log.urls_at);
        for (id, votes, urls) in members {
            let peer =
                Peer { is_learner: !votes, urls: urls.split(',').map(str::to_string).collect() };
            event_log.history.configurations.entry(index).or_default().insert(*id, peer);

            let Some(slot) = slot_of(urls) else { continue };
            event_log.ids.insert(*id, slot);
            if is_newest {
                event_log.urls.insert(slot, urls.split(',').map(str::to_string).collect());
            }
            let set = if *votes { &mut new.voters } else { &mut new.learners };
            *set |= 1 << slot;
        }
        let gone = removed.iter().filter_map(|id| event_log.ids.get(id));
        new.removed = gone.map(|slot| 1 << slot).sum::<MemberSet>();
        let Configuration { voters, learners, removed } = new;
        let at = self.now();
        event_log.trace.line(
            at,
            format_args!("m{member} has voters {voters:b}, learners {learners:b} after {index}"),
        );
        event_log.note_members(member, new);
        if is_newest && index >= event_log.founders as u64 {
            event_log.ledger.set_voters(voters);
        }
        drop(event_log);
        self.fact(member, Fact::Members { index, voters, learners, removed });
    }

    /// Handles the events about checkpoints.
    fn data_files_changed(&self, member: usize, event: &Event) {
        match event {
            Event::Checkpointed { index, revision, state_hash, files, took } => {
                self.line(format_args!(
                    "m{member} checkpoint at {index}, revision {revision}, {files} data files, \
                     in {} us",
                    took.as_micros()
                ));
                self.lock().members[member].checkpoint = (*index, *revision);
                self.lock().members[member].checkpointed_at = self.now();
                self.reach("checkpoint taken");
                let (index, revision, state_hash) = (*index, *revision, *state_hash);
                self.fact(member, Fact::Checkpointed { index, revision, state_hash });
            }
            Event::Rewritten { files, bytes, kept } => {
                self.line(format_args!(
                    "m{member} rewrote {files} data files: {kept} of {bytes} bytes kept"
                ));
                self.lock().members[member].rewrites += 1;
                self.reach(if *files > 1 { "data files merged" } else { "data file rewritten" });
            }
            Event::Installed { index, term, revision, state_hash } => {
                self.line(format_args!(
                    "m{member} installed {index} of term {term}: revision {revision}, state \
                     {state_hash:016x}"
                ));
                self.reach("snapshot installed");
                {
                    let view = &mut self.lock().members[member];
                    (view.applied, view.checkpoint) = (*index, (*index, *revision));
                    (view.has_offer, view.loaded_at) = (false, self.now());
                    view.checkpointed_at = self.now();
                }
                let (index, term) = (*index, *term);
                let (revision, state_hash) = (*revision, *state_hash);
                self.fact(member, Fact::Installed { index, term });
                self.fact(member, Fact::Loaded { index, revision, state_hash });
            }
            Event::Transfer(step) => {
                self.line(format_args!("m{member} state of another member: {step:?}"));
                let at = self.now();
                let checked = transfer::check(at, *step, member, &self.lock().members[member]);
                checked.unwrap_or_else(|violation| self.violated(violation));
                let event_log = &mut *self.lock();
                transfer::note(*step, &mut event_log.members[member], &mut event_log.coverage);
            }
            other => unreachable!("{other:?} is not about checkpoints"),
        }
    }

    /// Handles the events about corrupt checkpoints.
    fn corruption(&self, member: usize, event: &Event) {
        self.line(format_args!("m{member} {event:?}"));
        if let Event::Recovering { is_over, .. } = event {
            self.lock().members[member].is_recovering = !is_over;
        }
        self.reach(match event {
            Event::FellBack => "fell back",
            Event::LogRepaired => "log replaced",
            Event::Recovering { is_over: false, counts: true } => "hole in the log",
            Event::Recovering { is_over: false, counts: false } => "end of the log or vote lost",
            Event::Recovering { is_over: true, .. } => "recovered from a loss",
            Event::Corrupt { .. } => "data file corrupt",
            Event::ScrubFound => "scrub found corruption",
            Event::ValuesRepaired { .. } => "value repaired",
            Event::FileRepaired { .. } => "data file repaired",
            other => unreachable!("{other:?} is not about corruption"),
        });
    }

    fn record_lease(&self, at: Nanos, member: usize, event: &Event) {
        let (Event::LeaseGranted { index, id, .. } | Event::LeaseEnded { index, id, .. }) = *event
        else {
            unreachable!("the caller has matched the event");
        };
        let before = self.lock().leases.get(&id).copied();
        if before.is_some_and(|before| before.index >= index) {
            return;
        }

        self.line(format_args!("m{member} {event:?}"));
        let is_end = matches!(event, Event::LeaseEnded { .. });
        self.lock().leases.insert(id, LeaseChange { index, at, is_end });

        let elected_at = self.lock().members[member].elected_at;
        match event {
            Event::LeaseEnded { expired: false, .. } => self.reach("lease revoked"),
            Event::LeaseEnded { .. } if before.is_some_and(|grant| grant.at < elected_at) => {
                self.reach("lease carried over to another leader");
            }
            Event::LeaseEnded { .. } => self.reach("lease expired"),
            _ if before.is_some() => self.reach("lease granted again"),
            _ => {}
        }
    }
}

impl EventLog {
    fn note_members(&mut self, member: usize, new: Configuration) {
        let old = self.raft.configuration().unwrap_or_default();
        if member >= self.founders && (new.voters | new.learners) & (1 << member) != 0 {
            self.joined |= 1 << member;
            self.coverage.reach("member joined");
        }
        if old.learners & new.voters != 0 {
            self.coverage.reach("learner promoted");
        }
        let gone = new.removed & !old.removed & old.voters;
        if gone != 0 && old.voters != 0 {
            self.coverage.reach("member removed");
            if each(gone).any(|slot| self.members[slot].leads) {
                self.coverage.reach("leader removed");
            }
        }
    }
}

/// The number of the member with this address.
fn slot_of(url: &str) -> Option<usize> {
    if let Some(named) = url.strip_prefix("http://m") {
        return named.split(':').next()?.parse().ok();
    }
    let host = url.strip_prefix("http://10.0.0.")?.split(':').next()?;
    host.parse::<usize>().ok()?.checked_sub(1)
}

struct Name(Option<usize>);

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            Some(member) => write!(f, "m{member}"),
            None => f.write_str("none"),
        }
    }
}
