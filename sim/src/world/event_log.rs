//! The event log of a run: everything that happens, with the checkers that look at each event at
//! once.

mod calls;
mod causes;
pub(crate) mod images;
pub(crate) mod record;
mod reports;
mod transfer;
mod triggers;

use crate::api::history::{Clocks, History, Token};
use crate::causes::Cause;
use crate::causes::ledger::Ledger;
use crate::checker::containment::Corruption;
use crate::checker::raft::{Fact, MemberSet, Raft, each};
use crate::checker::{Guarantee, Violation};
use crate::clock::SimClock;
use crate::coverage::Coverage;
use crate::outcome::Totals;
use crate::time::Nanos;
use crate::trace::Trace;
use detcd_env::{Clock, Signal};
use detcd_state::apply::operations::FEATURE_VERSION;
use detcd_timeline::record::{Loss, TimedEvent, What};
use std::collections::BTreeMap;
use std::fmt::Arguments;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::time::Instant;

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
    /// When its newest checkpoint was written or installed.
    pub(crate) checkpointed_at: Nanos,
    /// The term and the time of the last message from a leader.
    pub(crate) heard: (u64, Nanos),
    /// The last entry that was sent to it through a pull.
    pub(crate) pulled: u64,
    /// When its state was last loaded: at a start, or from another member.
    pub(crate) loaded_at: Nanos,
    /// When its role, its term or its leader last changed.
    pub(crate) role_since: Nanos,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseChange {
    index: u64,
    pub(crate) at: Nanos,
    pub(crate) is_end: bool,
}

pub(crate) struct EventLog {
    pub(crate) trace: Trace,
    pub(crate) raft: Raft,
    pub(crate) history: History,
    pub(crate) ledger: Ledger,
    /// The history has been judged. What follows is a script, which makes its own demands.
    pub(crate) is_judged: bool,
    /// When the faults and the clients of the present phase end.
    pub(crate) phase_end: Nanos,
    /// The members that were healed, and must work from then on.
    pub(crate) core: Vec<usize>,
    pub(crate) root_token: Option<Token>,
    /// Faults that wait for an event.
    triggers: Vec<triggers::Armed>,
    pub(crate) coverage: Coverage,
    pub(crate) totals: Totals,
    pub(crate) members: Vec<MemberView>,
    /// The corruption that faults caused in the state of each member.
    pub(crate) corruption: Vec<Corruption>,
    pub(crate) violation: Option<Violation>,
    /// The leader before the present one, and the present leader.
    pub(crate) leaders: [Option<usize>; 2],
    pub(crate) first_fault: Option<Nanos>,
    pub(crate) acknowledged_revision: i64,
    /// The data for a timeline, if one is wanted.
    pub(crate) events: Option<Vec<TimedEvent>>,
    /// For each id of a lease, the last entry that granted or ended it, and when that was applied.
    pub(crate) leases: BTreeMap<i64, LeaseChange>,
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
}

/// The event log, shared by all tasks that write into it.
#[derive(Clone)]
pub(crate) struct SharedEventLog {
    event_log: Arc<Mutex<EventLog>>,
    start: Instant,
    broken: Arc<Signal<bool>>,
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
            ledger: Ledger::default(),
            is_judged: false,
            phase_end: 0,
            core: Vec::new(),
            root_token: None,
            triggers: Vec::new(),
            leases: BTreeMap::new(),
            coverage: Coverage::default(),
            totals: Totals { runs: 1, ..Totals::default() },
            members: vec![MemberView::default(); slots],
            corruption: vec![Corruption::default(); slots],
            violation: None,
            leaders: [None, None],
            first_fault: None,
            acknowledged_revision: 1,
            events: keep_trace.then(Vec::new),
            founders: ids.len(),
            joined: 0,
            urls: BTreeMap::new(),
            urls_at: 0,
            feature_versions: BTreeMap::new(),
            cluster_feature_version: None,
            upgraded_at: None,
            clocks: Vec::new(),
            ids,
        };
        SharedEventLog {
            event_log: Arc::new(Mutex::new(event_log)),
            start: Instant::now(),
            broken: Arc::new(Signal::new(false)),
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
    /// `violated_before_all`).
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

    /// Records that a guarantee is broken now.
    pub(crate) fn fail(&self, guarantee: Guarantee, text: String) {
        self.violated(Violation::new(guarantee, Some(self.now()), text));
    }

    /// Records the verdict of a checker.
    pub(crate) fn check(&self, verdict: Result<(), Violation>) {
        if let Err(violation) = verdict {
            self.violated(violation);
        }
    }

    /// Notes that the checker of a guarantee had something to judge.
    pub(crate) fn judge(&self, guarantee: Guarantee) {
        self.lock().coverage.judge(guarantee);
    }

    /// Records a wrong response. It explains more than a violation of Liveness, and takes its
    /// place.
    pub(crate) fn violated_before_all(&self, violation: Violation) {
        self.lock().violation.take_if(|first| first.guarantee == Guarantee::Liveness);
        self.violated(violation);
    }

    /// Resets the connections that a member serves.
    pub(crate) fn reset_connections(&self, member: usize) {
        self.resets[member].update(|resets| *resets += 1);
        self.line(format_args!("m{member} loses its connections"));
        self.reach("connections reset");
        self.strike(Cause::BrokenConnections, 1 << member);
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

    /// Sets the clocks of the members.
    pub(crate) fn set_clocks(&self, clocks: Vec<SimClock>) {
        self.lock().clocks = clocks;
    }

    /// Completes when a guarantee is broken.
    pub(crate) async fn broken(&self) {
        self.broken.wait_for(|broken| *broken).await;
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.broken.get()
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
        self.begin(Cause::Down, 1 << member);
        self.end(Cause::Stopping, 1 << member);
        self.end(Cause::Paused, 1 << member);
        self.lock_ledger().ledger.stepped_down(member);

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

    pub(crate) fn fact(&self, member: usize, fact: Fact) {
        self.fact_at(self.now(), member, fact);
    }

    fn fact_at(&self, at: Nanos, member: usize, fact: Fact) {
        let observed = {
            let mut event_log = self.lock();
            if let Some(guarantee) = fact.guarantee() {
                event_log.coverage.judge(guarantee);
            }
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
    /// The present times of the members' clocks.
    pub(crate) fn clocks(&self) -> Clocks {
        self.clocks.iter().map(|clock| clock.now().since_start().as_nanos() as Nanos).collect()
    }

    /// All members that ever existed, by their ids.
    pub(crate) fn ids(&self) -> &BTreeMap<u64, usize> {
        &self.ids
    }

    /// The members after the newest change that any member has applied, including learners.
    pub(crate) fn current(&self) -> Vec<usize> {
        match self.raft.configuration() {
            Some(now) => each(now.voters | now.learners).collect(),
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
            Some(now) => each(now.voters).collect(),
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
