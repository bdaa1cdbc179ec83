//! What is known about a run so far. Only the oracle changes it; checkers, clients and faults read
//! it.

mod events;
mod log;
mod member;

pub use log::ReportedLog;
pub use member::{Corruption, MemberView};

pub(crate) use log::{AppliedEntry, BOOTSTRAP_TERM};

use crate::causes::conditions::{Condition, Conditions};
use crate::causes::ledger::{ALL, Ledger};
use crate::causes::{Cause, Timing};
use crate::history::{Clocks, Entry, History, Limits};
use crate::member_set::{MemberSet, each, has};
use crate::observation::{Fact, Observation, StreamChange};
use crate::scope::{Phase, RunKind};
use detcd_env::Clock;
use detcd_proto::raftpb;
use detcd_proto::raftpb::request::Op;
use sim_machine::clock::SimClock;
use sim_machine::time::{MILLISECOND, Nanos};
use sim_plan::Plan;
use std::collections::BTreeMap;

/// The number of leases that a run with a full history remembers.
const LEASES_KEPT: usize = 100_000;

/// A log entry that granted, revoked or expired a lease.
#[derive(Clone, Copy, Debug)]
pub struct LeaseChange {
    pub index: u64,
    /// When the first member applied the entry.
    pub at: Nanos,
    /// True for a revocation or an expiry, false for a grant.
    pub is_end: bool,
    pub is_expiry: bool,
    /// The TTL of a grant, in seconds.
    pub ttl: Option<u64>,
}

/// The sum of all observations so far. Members are identified by their slots.
pub struct View {
    pub plan: Plan,
    pub kind: RunKind,
    pub phase: Phase,
    pub members: Vec<MemberView>,
    /// The corruption that faults caused in the state of each member.
    pub corruption: Vec<Corruption>,
    /// The slot of each member ID.
    pub ids: BTreeMap<u64, usize>,
    /// The ID with which each member has last started.
    own_ids: BTreeMap<usize, u64>,
    /// The addresses of each member in the newest configuration.
    pub urls: BTreeMap<usize, Vec<String>>,
    /// The log index of the configuration that `urls` comes from.
    urls_at: u64,
    /// The previous leader and the most recently elected one, in this order.
    pub leaders: [Option<usize>; 2],
    /// The feature version of the build that each member runs or ran last.
    feature_versions: BTreeMap<usize, u32>,
    /// The highest feature version that the log has set for the cluster.
    pub cluster_feature_version: Option<u32>,
    pub log: ReportedLog,
    /// The latest grant, revocation or expiry of each lease ID.
    pub leases: BTreeMap<i64, LeaseChange>,
    pub history: History,
    /// The highest revision in any response to a client.
    pub acknowledged_revision: i64,
    /// Which injected faults affect which members, and when.
    pub(crate) ledger: Ledger,
    pub(crate) clocks: Vec<SimClock>,
    pub(crate) now: Nanos,
}

impl View {
    /// The view before any process has started. `ids` has the slot of each initial member.
    pub(crate) fn new(plan: &Plan, ids: BTreeMap<u64, usize>) -> View {
        let options = &plan.options;
        let mut ledger =
            Ledger::new(Timing::of(plan), options.members, plan.replacement_slots().end);
        // DNS faults are options rather than actions, so no fault task records them.
        if let Some(names) = options.host_names {
            let until_ms = names.outage_ms.1.max(names.blackhole_at_ms);
            ledger.add_cause(Cause::BadNetwork, ALL, until_ms * MILLISECOND);
        }

        View {
            plan: plan.clone(),
            kind: RunKind::of(plan),
            phase: Phase::Recording,
            members: vec![MemberView::default(); plan.replacement_slots().end],
            corruption: vec![Corruption::default(); plan.replacement_slots().end],
            ids,
            own_ids: BTreeMap::new(),
            urls: BTreeMap::new(),
            urls_at: 0,
            leaders: [None, None],
            feature_versions: BTreeMap::new(),
            cluster_feature_version: None,
            log: ReportedLog::default(),
            leases: BTreeMap::new(),
            history: History { limits: Limits::of(options), ..History::default() },
            acknowledged_revision: 1,
            ledger,
            clocks: Vec::new(),
            now: 0,
        }
    }

    /// The member that was elected most recently. It may have stopped or stepped down since.
    pub fn last_elected(&self) -> Option<usize> {
        self.leaders[1]
    }

    /// The highest term that has had a leader, or 0.
    pub fn last_term(&self) -> u64 {
        self.history.leaders.keys().next_back().copied().unwrap_or(0)
    }

    /// The members after the newest change that any member has applied, including learners.
    pub fn current(&self) -> Vec<usize> {
        match self.log.configuration() {
            Some(configuration) => each(configuration.voters | configuration.learners).collect(),
            None => (0..self.plan.options.members).collect(),
        }
    }

    /// The voters among the current members.
    pub fn voters(&self) -> Vec<usize> {
        match self.log.configuration() {
            Some(configuration) => each(configuration.voters).collect(),
            None => (0..self.plan.options.members).collect(),
        }
    }

    pub fn is_removed(&self, member: usize) -> bool {
        self.log.configuration().is_some_and(|it| has(it.removed & !it.reused, member))
    }

    /// The ID of a member, once it is known.
    pub fn id_of(&self, member: usize) -> Option<u64> {
        let listed = || self.ids.iter().find(|(_, slot)| **slot == member).map(|(id, _)| id);
        self.own_ids.get(&member).or_else(listed).copied()
    }

    /// The feature version of each current member that has ever started.
    pub fn feature_versions(&self) -> impl Iterator<Item = (usize, u32)> {
        self.current().into_iter().filter_map(|member| {
            let version = self.feature_versions.get(&member)?;
            Some((member, *version))
        })
    }

    /// Which members are disturbed now, and what that means for the cluster's leadership.
    pub fn condition(&self) -> Condition {
        self.ledger.condition()
    }

    /// The conditions of the run so far.
    pub fn conditions(&self) -> &Conditions {
        &self.ledger.conditions
    }

    /// The current times of the members' clocks. The store fuzzer's only member has the true time.
    pub fn clocks(&self) -> Clocks {
        if self.clocks.is_empty() {
            return vec![self.now];
        }
        self.clocks.iter().map(|clock| clock.now().since_start().as_nanos() as Nanos).collect()
    }

    /// Adds an observation, and returns the facts that follow from it, each with its member.
    pub(crate) fn record(&mut self, observation: Observation<'_>) -> Vec<(usize, Fact)> {
        match observation {
            Observation::KindChanged(kind) => self.kind = kind,
            Observation::HistoryFull => self.forget_old_records(),
            Observation::Restored { snapshot, members, ids } => {
                let configurations = [(ids.len() as u64, members)].into();
                let limits = self.history.limits;
                let restored_from = Some(snapshot);
                self.history =
                    History { configurations, limits, restored_from, ..History::default() };
                self.restart_log(ids);
            }

            Observation::Started { member, feature_version, options } => {
                self.feature_versions.insert(member, feature_version);
                self.members[member] = MemberView::started(self.now, options);
                self.corruption[member].quarantined_at = None;
                return vec![(member, Fact::Started)];
            }
            Observation::Gone { member } => self.record_exit(member),
            Observation::DiskLost { member, .. } => return vec![(member, Fact::Damaged)],
            Observation::Retired { member, is_retired } => {
                self.members[member].is_retired = is_retired;
            }

            Observation::Reported { member, event } => {
                let facts = self.record_event(member, event);
                return facts.into_iter().map(|fact| (member, fact)).collect();
            }
            Observation::Applying { index, request: Some(request), .. } => {
                self.record_request(index, request);
            }
            Observation::Fact { member, fact } => {
                self.log.record(self.now, member, fact, &mut self.corruption[member]);
            }
            Observation::Delivered { sender_id, receiver } => {
                if let Some(&sender) = self.ids.get(&sender_id) {
                    self.ledger.delivered(sender, receiver);
                    self.members[sender].delivered_at = self.now;
                }
            }
            Observation::LeaderMessage { receiver, term } => {
                self.members[receiver].leader_message_term = term;
            }

            Observation::CauseBegan { cause, members } => self.ledger.begin(cause, members),
            Observation::CauseEnded { cause, members } => self.ledger.end(cause, members),
            Observation::CauseAdded { cause, members, lasts } => {
                self.ledger.add_cause(cause, members, lasts);
            }
            Observation::CauseHeld { number, cause, members } => {
                self.ledger.hold(number, cause, members);
            }
            Observation::CauseReleased { number, lasts } => self.ledger.release(number, lasts),
            other => self.record_in_history(other),
        }
        Vec::new()
    }

    /// Adds what a client has seen to the history. Other observations concern only the checkers.
    fn record_in_history(&mut self, observation: Observation<'_>) {
        let history = &mut self.history;
        match observation {
            Observation::Called(call) => history.calls.push(call),
            Observation::Returned { number, context, outcome } => {
                let call = &mut history.calls[number];
                call.context = context;
                call.outcome =
                    Some(outcome.clone().map_err(|it| (it.code(), it.message().to_string())));
                if let Ok(response) = outcome {
                    self.acknowledged_revision =
                        self.acknowledged_revision.max(response.revision());
                }
            }
            Observation::Stream(stream) => history.streams.push(stream),
            Observation::StreamChanged { number, change } => {
                // A restore may have replaced the history since the stream was opened.
                let Some(stream) = history.streams.get_mut(number) else { return };
                match change {
                    StreamChange::Sent(request) => stream.requests.push((self.now, request)),
                    StreamChange::Received(response) => stream.responses.push((self.now, response)),
                    StreamChange::Context(context) => stream.context = context,
                }
                stream.context.returned_at = Some(self.now);
            }
            Observation::ResumingWatch(stream) => history.resuming_watches.push(stream),
            Observation::LockHold(hold) => history.lock_holds.push(hold),
            Observation::Announcements(received) => history.observed.push(received),
            Observation::Image(image) if !self.corruption[image.member].taints(image.at) => {
                history.images.push(image);
            }
            Observation::ArchiveRestored(restore) => history.restores.push(restore),
            _ => {}
        }
    }

    /// Ends the history, without the trailing entries whose contents are unknown because no member
    /// has applied them.
    pub(crate) fn end_history(&mut self) {
        self.phase = Phase::AfterHistory;
        // Forked histories reuse indexes, so these entries would explain a trace wrongly.
        if self.kind == RunKind::MajorityDataLoss {
            self.history.entries.clear();
        }
        while let Some((_, last)) = self.history.entries.last_key_value()
            && last.revision.is_none()
            && last.request.is_none()
        {
            self.history.entries.pop_last();
        }
    }

    /// Bounds the memory of a run that may last for days.
    fn forget_old_records(&mut self) {
        self.phase = Phase::AfterHistory;
        self.log.forget_old_states();
        if self.leases.len() > LEASES_KEPT {
            self.leases.clear();
        }
    }

    /// Forgets the log of a cluster that was restored with the voters in `ids`.
    fn restart_log(&mut self, ids: BTreeMap<u64, usize>) {
        // A restored log begins as if one entry had added each member.
        let voters: MemberSet = ids.values().map(|slot| 1 << slot).sum();
        self.log = ReportedLog::restored(ids.len() as u64, voters);
        self.ids = ids;
        self.own_ids.clear();
        self.phase = Phase::Recording;

        // Log indexes start again, so records keyed by the old ones would hide new reports.
        self.urls.clear();
        self.urls_at = 0;
        self.leases.clear();
        self.acknowledged_revision = 1;
        for corruption in &mut self.corruption {
            corruption.end(self.now);
        }
    }

    fn record_exit(&mut self, member: usize) {
        // `Down` supersedes the causes that only apply to a live process.
        self.ledger.begin(Cause::Down, 1 << member);
        self.ledger.end(Cause::Stopping, 1 << member);
        self.ledger.end(Cause::Paused, 1 << member);
        self.ledger.stepped_down(member);

        let is_retired = self.members[member].is_retired;
        self.members[member] = MemberView { is_retired, ..MemberView::default() };
    }

    /// Records the request of the log entry `index` for the model.
    fn record_request(&mut self, index: u64, request: raftpb::Request) {
        // Keep the maximum, because lagging or restarted members apply old entries again.
        if let Some(Op::ClusterVersion(version)) = &request.op
            && version.feature_version > 0
        {
            self.cluster_feature_version =
                self.cluster_feature_version.max(Some(version.feature_version));
        }
        self.change_entry(index, |entry| entry.request = Some(request));
    }

    /// Applies `change` to the history's entry at `index`, which is created if it is new.
    fn change_entry(&mut self, index: u64, change: impl FnOnce(&mut Entry)) {
        if self.phase == Phase::AfterHistory {
            return;
        }
        if !self.history.entries.contains_key(&index) {
            let new = Entry { at: self.now, clocks: self.clocks(), ..Entry::default() };
            self.history.entries.insert(index, new);
        }
        self.history.entries.entry(index).and_modify(change);
    }
}
