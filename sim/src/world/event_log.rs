//! The event log of a run: everything that happens, with the checkers that look at each event at
//! once.

mod operation_coverage;
pub(crate) mod record;
mod reports;
pub(crate) mod short;
mod transfer;
pub(crate) mod watch_goal;

use crate::api::calls;
use crate::checker::containment::{self, Corruption};
use crate::checker::leadership::{DiskFaultWindow, Elected};
use crate::checker::lease::{LeaseDeadline, LeaseFailover};
use crate::checker::raft::{Fact, MemberSet, Raft};
use crate::checker::{Guarantee, Violation};
use crate::clock::SimClock;
use crate::coverage::Coverage;
use crate::history::leases::{Clocks, LeaseCall};
use crate::history::queues::{Acquisition, LostLock, Observed};
use crate::history::streams::Stream;
use crate::history::{History, Operation, Outcome};
use crate::outcome::Totals;
use crate::time::Nanos;
use crate::trace::Trace;
use detcd_env::{Clock, Signal};
use detcd_raft::Entry;
use detcd_state::apply::operations::FEATURE_VERSION;
use detcd_timeline::record::{Loss, TimedEvent, What};
use short::{Short, ShortOutcome};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Arguments;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::time::Instant;
use watch_goal::WatchGoal;

/// The known state of one member.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemberView {
    pub(crate) up: bool,
    /// By its last report, it has a loss to recover from.
    pub(crate) is_recovering: bool,
    /// It has left for good: it was lost with its disk, or removed.
    pub(crate) out: bool,
    pub(crate) leads: bool,
    pub(crate) term: u64,
    /// The leader that this member knows.
    pub(crate) leader: Option<usize>,
    pub(crate) elected_at: Nanos,
    pub(crate) persisted: u64,
    pub(crate) applied: u64,
    /// Another member's state is on its way to it.
    pub(crate) receives: bool,
    /// A leader has offered it a state since it last installed one.
    pub(crate) has_offer: bool,
    /// The index and the revision of its newest checkpoint.
    pub(crate) checkpoint: (u64, i64),
    /// How often it has replaced data files by others.
    pub(crate) rewrites: u64,
    /// This process has found its state corrupt.
    pub(crate) was_quarantined: bool,
    /// When it last found that its leader refuses connections.
    pub(crate) found_gone: Option<Nanos>,
    /// The term and the time of the last message from a leader.
    pub(crate) heard: (u64, Nanos),
    /// The last entry that was sent to it through a pull.
    pub(crate) pulled: u64,
    /// When its state was last loaded: at a start, or from another member.
    pub(crate) loaded_at: Nanos,
    /// When its role, its term or its leader last changed.
    pub(crate) role_since: Nanos,
}

/// The last leader that was elected. Its number rises with each election, so that a leader that is
/// elected again counts as a change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Election {
    pub(crate) number: u64,
    pub(crate) member: usize,
}

pub(crate) struct EventLog {
    pub(crate) trace: Trace,
    pub(crate) raft: Raft,
    pub(crate) history: History,
    /// Of the calls in `api`: their number, the acknowledged ones, and whether one followed a
    /// fault.
    pub(crate) api_calls: (usize, usize, bool),
    /// The history for the model of the whole API, while that is recorded.
    pub(crate) api: Option<calls::History>,
    pub(crate) coverage: Coverage,
    pub(crate) totals: Totals,
    pub(crate) members: Vec<MemberView>,
    /// The corruption that faults caused in the state of each member.
    pub(crate) corruption: Vec<Corruption>,
    pub(crate) violation: Option<Violation>,
    /// The leader before the present one, and the present leader.
    pub(crate) leaders: [Option<usize>; 2],
    /// Every leader that was elected, in order.
    pub(crate) elected: Vec<Elected>,
    /// In slow-disk mode: the times in which a disk was slow or stalled.
    pub(crate) fault_windows: Vec<DiskFaultWindow>,
    /// The number of faults with clients that look for stale reads.
    pub(crate) stale_read_probes: u64,
    /// The number of faults with clients that hold leases meanwhile.
    pub(crate) lease_probes: u64,
    /// The number of faults whose corrupt values were overwritten by a client.
    pub(crate) overwriters: u64,
    pub(crate) first_fault: Option<Nanos>,
    pub(crate) acknowledged_revision: i64,
    /// Entries that members may have released from their logs.
    pub(crate) released: BTreeMap<u64, Entry>,
    /// The data for a timeline, if one is wanted.
    pub(crate) events: Option<Vec<TimedEvent>>,
    /// The demands on leases at the end of the run.
    pub(crate) deadline: Option<LeaseDeadline>,
    /// When leases had to end that another leader took over at the end of the run.
    pub(crate) carried: Vec<LeaseFailover>,
    /// The lease entries that some member has applied, by index and lease id.
    leased: BTreeSet<(u64, i64)>,
    /// The clocks of the members.
    clocks: Vec<SimClock>,
    pub(crate) ids: BTreeMap<u64, usize>,
    /// The feature version of the build that each member runs or ran last
    /// (`detcd_state::apply::operations`).
    feature_versions: BTreeMap<usize, u32>,
    /// The highest feature version that the log has set for the cluster.
    pub(crate) cluster_feature_version: Option<u32>,
    /// Since when no member runs the older build.
    pub(crate) upgraded_at: Option<Nanos>,
    /// The addresses of each member in the newest configuration.
    pub(crate) urls: BTreeMap<usize, Vec<String>>,
    pub(crate) urls_at: u64,
    founders: usize,
    /// The added members that have applied their own addition.
    joined: MemberSet,
    pub(crate) has_quotas: bool,
    /// Some clients send fuzzed requests, which may raise alarms.
    pub(crate) fuzzes_requests: bool,
}

/// The event log, shared by all tasks that write into it.
#[derive(Clone)]
pub(crate) struct SharedEventLog {
    event_log: Arc<Mutex<EventLog>>,
    start: Instant,
    elections: Arc<Signal<Election>>,
    /// How often durable entries were replaced, and the last member that did so.
    truncations: Arc<Signal<(u64, usize)>>,
    /// How often a member has begun to fetch another member's state.
    transfers: Arc<Signal<u64>>,
    broken: Arc<Signal<bool>>,
    watch_goal: Arc<Signal<WatchGoal>>,
    /// How often the connections that each member serves were reset.
    resets: Arc<Vec<Signal<u64>>>,
}

impl SharedEventLog {
    /// A new event log for initial members with these ids, with slots for members that may join
    /// them.
    pub(crate) fn new(ids: BTreeMap<u64, usize>, slots: usize, keep_trace: bool) -> SharedEventLog {
        let event_log = EventLog {
            trace: Trace::new(keep_trace),
            raft: Raft::default(),
            history: History::default(),
            api: None,
            api_calls: (0, 0, false),
            coverage: Coverage::default(),
            totals: Totals { runs: 1, ..Totals::default() },
            members: vec![MemberView::default(); slots],
            corruption: vec![Corruption::default(); slots],
            violation: None,
            leaders: [None, None],
            elected: Vec::new(),
            fault_windows: Vec::new(),
            stale_read_probes: 0,
            lease_probes: 0,
            overwriters: 0,
            first_fault: None,
            acknowledged_revision: 1,
            released: BTreeMap::new(),
            events: keep_trace.then(Vec::new),
            founders: ids.len(),
            joined: 0,
            has_quotas: false,
            fuzzes_requests: false,
            urls: BTreeMap::new(),
            urls_at: 0,
            feature_versions: BTreeMap::new(),
            cluster_feature_version: None,
            upgraded_at: None,
            deadline: None,
            carried: Vec::new(),
            leased: BTreeSet::new(),
            clocks: Vec::new(),
            ids,
        };
        SharedEventLog {
            event_log: Arc::new(Mutex::new(event_log)),
            start: Instant::now(),
            elections: Arc::new(Signal::new(Election::default())),
            truncations: Arc::new(Signal::new((0, 0))),
            transfers: Arc::new(Signal::new(0)),
            broken: Arc::new(Signal::new(false)),
            watch_goal: Arc::new(Signal::new(WatchGoal::default())),
            resets: Arc::new((0..slots).map(|_| Signal::new(0)).collect()),
        }
    }

    /// Nanoseconds since the run began.
    pub(crate) fn now(&self) -> Nanos {
        u64::try_from(self.start.elapsed().as_nanos()).expect("a run is shorter than 500 years")
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, EventLog> {
        self.event_log.lock().expect("no holder of the event log panics and goes on")
    }

    /// Records an event for the timeline, if one is wanted.
    pub(crate) fn keep(&self, member: Option<usize>, what: impl FnOnce() -> What) {
        if let Some(events) = &mut self.lock().events {
            events.push(TimedEvent { at: self.now(), member, what: what() });
        }
    }

    /// Adds a line to the trace.
    pub(crate) fn line(&self, text: Arguments<'_>) {
        let at = self.now();
        self.lock().trace.line(at, text);
    }

    /// Records a broken guarantee. The first one ends the run, and is mostly its verdict (see
    /// `check_run`).
    pub(crate) fn violated(&self, violation: Violation) {
        let at = self.now();
        let mut event_log = self.lock();
        event_log
            .trace
            .line(at, format_args!("VIOLATION {:?} {}", violation.guarantee, violation.text));
        event_log.violation.get_or_insert(violation);
        drop(event_log);
        self.broken.set(true);
    }

    /// Records a wrong response. It explains more than a violation of Liveness, and takes its
    /// place.
    pub(crate) fn violated_before_all(&self, violation: Violation) {
        self.lock().violation.take_if(|first| first.guarantee == Guarantee::Liveness);
        self.violated(violation);
    }

    /// What the watchers are told when the faults are over.
    pub(crate) fn watch_goal(&self) -> &Signal<WatchGoal> {
        &self.watch_goal
    }

    /// Resets the connections that a member serves.
    pub(crate) fn reset_connections(&self, member: usize) {
        self.resets[member].update(|resets| *resets += 1);
        self.line(format_args!("m{member} loses its connections"));
        self.reach("connections reset");
    }

    pub(crate) fn resets(&self, member: usize) -> u64 {
        self.resets[member].get()
    }

    /// Runs some work over a connection to a member. Returns nothing if the connection is reset
    /// first.
    pub(crate) async fn unless_reset<T>(
        &self,
        member: usize,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let before = self.resets(member);
        tokio::select! {
            biased;
            done = work => Some(done),
            _ = self.resets[member].wait_for(|resets| *resets != before) => None,
        }
    }

    /// Records what a watcher received over one stream.
    pub(crate) fn streamed(&self, stream: Stream) {
        let closed = self.now();
        let mut event_log = self.lock();
        let first = stream.deliveries.first().map_or(u64::MAX, |delivery| delivery.at);
        // Events from a corrupt state prove nothing. The watcher resumes after them.
        if !event_log.corruption[stream.member].taints(first) {
            event_log.history.streams.push(Stream { closed, ..stream });
        }
    }

    /// Sets the clocks of the members.
    pub(crate) fn set_clocks(&self, clocks: Vec<SimClock>) {
        self.lock().clocks = clocks;
    }

    /// The present times of the members' clocks.
    pub(crate) fn clocks(&self) -> Clocks {
        let nanos = |clock: &SimClock| clock.now().since_start().as_nanos();
        let shown = |clock| u64::try_from(nanos(clock)).expect("a run is shorter than 500 years");
        self.lock().clocks.iter().map(shown).collect()
    }

    /// Records what a client was told about a lease.
    pub(crate) fn leased(&self, call: LeaseCall) {
        let (member, id, ask) = (call.member, call.id, call.ask);
        self.line(format_args!(
            "c{} <- m{member} lease {id:x} {ask:?} -> {:?}",
            call.client, call.told
        ));
        self.lock().history.leases.calls.push(call);
    }

    /// Records that a client was told that it has the lock or was elected.
    pub(crate) fn acquired(&self, acquisition: Acquisition) {
        self.line(format_args!("c{} acquired {}", acquisition.client, acquisition.key));
        self.lock().history.queues.acquisitions.push(acquisition);
    }

    /// Records that a client lost its lock key although it had not released it.
    pub(crate) fn lost_lock(&self, loss: LostLock) {
        self.line(format_args!("c{} lost {}", loss.client, loss.key));
        self.lock().history.queues.losses.push(loss);
    }

    /// Records what an observer of an election was told.
    pub(crate) fn observed(&self, observed: Observed) {
        self.lock().history.queues.observed.push(observed);
    }

    /// Completes when a guarantee is broken.
    pub(crate) async fn broken(&self) {
        self.broken.wait_for(|broken| *broken).await;
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.broken.get()
    }

    /// Completes with the next leader that is elected.
    pub(crate) async fn next_leader(&self) -> usize {
        let before = self.elections.get();
        self.elections.wait_for(|election| *election != before).await.member
    }

    /// Completes with the next member that replaces durable entries by others.
    pub(crate) async fn next_truncation(&self) -> usize {
        let before = self.truncations.get();
        self.truncations.wait_for(|truncation| *truncation != before).await.1
    }

    /// Completes when a member begins to fetch another member's state.
    pub(crate) async fn next_transfer(&self) {
        let before = self.transfers.get();
        self.transfers.wait_for(|transfers| *transfers != before).await;
    }

    /// Records that a member's process has started, with a build of this feature version.
    pub(crate) fn started(&self, member: usize, feature_version: u32) {
        let mut event_log = self.lock();
        event_log.feature_versions.insert(member, feature_version);
        let is_upgraded = event_log.feature_versions().all(|(_, known)| known == FEATURE_VERSION);
        event_log.upgraded_at = event_log.upgraded_at.or(Some(self.now())).filter(|_| is_upgraded);
        let before = &mut event_log.members[member];
        let (loaded_at, role_since) = (self.now(), self.now());
        *before = MemberView { up: true, loaded_at, role_since, ..MemberView::default() };
        event_log.corruption[member].distrusted = None;
        let at = self.now();
        event_log.trace.line(at, format_args!("m{member} starts"));
        drop(event_log);
        self.keep(Some(member), || What::Started);
        self.fact(member, Fact::Started);
    }

    /// Records that a member's process is gone.
    pub(crate) fn went_down(&self, member: usize, loss: Loss) {
        self.keep(Some(member), || What::Ended(loss));
        let mut event_log = self.lock();
        let MemberView { out, receives, .. } = event_log.members[member];
        event_log.members[member] = MemberView { out, ..MemberView::default() };
        if receives {
            event_log.coverage.reach("crash during an install");
        }
        let voters = event_log.voters();
        let up = voters.iter().filter(|m| event_log.members[**m].up).count();
        if up == 0 {
            event_log.coverage.reach("all down");
        }
        if voters.len() > 1 && up < voters.len() / 2 + 1 {
            event_log.coverage.reach("quorum lost");
        }
    }

    pub(crate) fn reach(&self, point: &'static str) {
        self.lock().coverage.reach(point);
    }

    /// Records an operation of a client.
    pub(crate) fn operation(&self, mut operation: Operation) {
        let at = self.now();
        let mut event_log = self.lock();
        let corruption = event_log.corruption.get(operation.member).copied().unwrap_or_default();
        if let Err(violation) = containment::check(&corruption, &operation) {
            drop(event_log);
            return self.violated(violation);
        }
        let is_told = matches!(operation.outcome, Outcome::Done(_) | Outcome::Refused(_));
        let member = operation.member;
        if is_told && member >= event_log.founders && event_log.joined >> member & 1 == 0 {
            drop(event_log);
            let text = format!("member {member} answered before it had the cluster's users");
            return self.violated(Violation::new(Guarantee::Authorized, Some(at), text));
        }
        if is_told && corruption.taints(operation.called) {
            operation.outcome = Outcome::Unknown("answered out of a corrupt state".into());
        }
        event_log.trace.line(
            at,
            format_args!(
                "c{} <- m{} {} {}",
                operation.client,
                operation.member,
                Short(&operation.request),
                ShortOutcome(&operation.outcome)
            ),
        );
        event_log.note_coverage(&operation);
        event_log.history.push(operation);
    }

    pub(crate) fn fact(&self, member: usize, fact: Fact) {
        self.fact_at(self.now(), member, fact);
    }

    fn fact_at(&self, at: Nanos, member: usize, fact: Fact) {
        let observed = {
            let mut event_log = self.lock();
            let observed = event_log.raft.observe(at, member, fact);
            match (event_log.corruption[member].since, event_log.raft.is_corrupted(member)) {
                (None, true) => event_log.corruption[member].since = Some(at),
                (Some(_), false) => {
                    (event_log.corruption[member].since, event_log.corruption[member].until) =
                        (None, at);
                }
                (None, false) | (Some(_), true) => {}
            }
            observed
        };
        if let Err(violation) = observed {
            self.violated(violation);
        }
    }
}

impl EventLog {
    /// All members that ever existed, by their ids.
    pub(crate) fn ids(&self) -> &BTreeMap<u64, usize> {
        &self.ids
    }

    fn note_coverage(&mut self, operation: &Operation) {
        if let Some(point) = operation_coverage::point(operation, self.acknowledged_revision) {
            self.coverage.reach(point);
        }
        if let Outcome::Done(reply) = &operation.outcome {
            self.acknowledged_revision = self.acknowledged_revision.max(reply.revision);
        }
    }

    /// The members after the newest change that any member has applied, including learners.
    pub(crate) fn current(&self) -> Vec<usize> {
        match self.raft.configuration() {
            Some(now) => slots(now.voters | now.learners),
            None => (0..self.founders).collect(),
        }
    }

    /// The feature version of each current member that has ever started.
    pub(crate) fn feature_versions(&self) -> impl Iterator<Item = (usize, u32)> {
        let feature_version = |member| {
            self.feature_versions.get(&member).map(|feature_version| (member, *feature_version))
        };
        self.current().into_iter().filter_map(feature_version)
    }

    /// The voters among the current members.
    pub(crate) fn voters(&self) -> Vec<usize> {
        match self.raft.configuration() {
            Some(now) => slots(now.voters),
            None => (0..self.founders).collect(),
        }
    }

    pub(crate) fn is_removed(&self, member: usize) -> bool {
        self.raft.configuration().is_some_and(|now| now.removed >> member & 1 == 1)
    }

    /// The id of a member, once it is known.
    pub(crate) fn id_of(&self, member: usize) -> Option<u64> {
        self.ids.iter().find(|(_, slot)| **slot == member).map(|(id, _)| *id)
    }

    /// The violation for a member that stopped without a fault.
    pub(crate) fn needless_stop(at: Nanos, member: usize, reason: &str) -> Violation {
        let text = format!("member {member} stopped without a fault: {reason}");
        Violation::new(Guarantee::NoNeedlessStop, Some(at), text)
    }
}

fn slots(set: MemberSet) -> Vec<usize> {
    (0..64).filter(|slot| set >> slot & 1 == 1).collect()
}
