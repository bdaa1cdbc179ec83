//! The event log of a run. It records everything that happens, and passes each event to the online
//! checkers as it arrives.

mod calls;
mod causes;
pub mod images;
mod leases;
pub mod record;
mod reports;
mod restore;
mod service;
pub(crate) mod tracer;
mod transfer;
mod triggers;

use detcd_env::locks::{Mutex, MutexGuard};
use detcd_env::{Clock, Signal};
use detcd_state::apply::operations::FEATURE_VERSION;
use detcd_timeline::record::{EventKind, ExitCause, TimedEvent};
use sim_check::causes::Cause;
use sim_check::causes::ledger::Ledger;
use sim_check::coverage::Coverage;
use sim_check::guarantee::{Guarantee, Violation};
use sim_check::history::{Clocks, History, Token};
use sim_check::invariants::catch_up::CatchUpWindow;
use sim_check::invariants::containment::Corruption;
use sim_check::invariants::raft::{Fact, MemberSet, Raft, each, has};
use sim_check::outcome::{Outcome, Totals};
use sim_check::trace::Trace;
use sim_machine::clock::SimClock;
use sim_machine::time::Nanos;
use sim_plan::Plan;
use std::collections::BTreeMap;
use std::fmt::Arguments;
use std::sync::Arc;
use tokio::time::Instant;

/// What the simulator knows about one member, mostly from the events that the member reports.
#[derive(Clone, Debug, Default)]
pub struct MemberView {
    /// Whether the member's process is running.
    pub up: bool,
    /// The member has reported that it lost part of its log or its vote, and has not recovered yet.
    pub is_recovering: bool,
    /// The member never starts again: it has lost its disk, or was removed from the cluster.
    pub is_retired: bool,
    /// Whether the member believes that it is the leader.
    pub is_leader: bool,
    pub term: u64,
    /// The leader that this member knows.
    pub leader: Option<usize>,
    /// When its current process last became the leader, or 0 if it never has.
    pub(crate) elected_at: Nanos,
    /// The election timeout of its current process.
    pub(crate) election_timeout: Nanos,
    /// The index of the last durable entry of its log.
    pub persisted: u64,
    /// The index of the last entry that it has applied.
    pub applied: u64,
    /// The member is downloading a snapshot.
    pub is_receiving_snapshot: bool,
    /// A leader has offered the member a snapshot since it last installed one.
    pub(crate) has_offer: bool,
    /// The entries that it must retain for slow followers.
    pub(crate) window: CatchUpWindow,
    /// When it last began to receive a snapshot.
    pub(crate) transfer_began_at: Nanos,
    /// The share of the leader's retention for that transfer that writes have used up since.
    pub(crate) used_retention: f64,
    /// Writes used up the retention for the transfer before that one.
    pub(crate) was_outrun: bool,
    /// Index of the most recently installed snapshot, or 0 if none.
    pub(crate) installed: u64,
    /// When it began to receive that snapshot.
    pub(crate) install_began_at: Nanos,
    /// The applied index of its newest checkpoint.
    pub checkpoint_index: u64,
    /// The revision of its newest checkpoint.
    pub checkpoint_revision: i64,
    /// How often it has rewritten or merged data files.
    pub(crate) rewrites: u64,
    /// The current process has found corruption in its state at some time.
    pub(crate) was_quarantined: bool,
    /// When its newest checkpoint was written or installed.
    pub checkpointed_at: Nanos,
    /// The term of the last message from a leader.
    pub leader_message_term: u64,
    /// When a peer last received a message from it, which may be long after it has exited.
    pub delivered_at: Nanos,
    /// When its state was last loaded: at a start, or from a snapshot.
    pub(crate) loaded_at: Nanos,
    /// When its role, its term or its leader last changed.
    pub(crate) role_since: Nanos,
}

impl MemberView {
    fn set_checkpoint(&mut self, index: u64, revision: i64, at: Nanos) {
        self.checkpoint_index = index;
        self.checkpoint_revision = revision;
        self.checkpointed_at = at;
    }
}

/// A log entry that granted, revoked or expired a lease.
#[derive(Clone, Copy, Debug)]
pub struct LeaseChange {
    index: u64,
    /// When the first member applied the entry.
    pub at: Nanos,
    /// True for a revocation or an expiry, false for a grant.
    pub is_end: bool,
    pub(crate) is_expiry: bool,
    /// The TTL of a grant, in seconds.
    pub ttl: Option<u64>,
}

/// Everything that is recorded about a run. Members are identified by their slot numbers.
pub struct EventLog {
    pub trace: Trace,
    /// The checker of Raft's safety properties.
    pub raft: Raft,
    pub history: History,
    /// The ledger of causes: which injected faults affect which members, and when. The checkers
    /// tolerate a failure only if a cause explains it.
    pub ledger: Ledger,
    /// Set once the history has been checked. From then on, log entries are not added to it, and
    /// elections, repairs and alarms need not be explained by a fault. The scripts in `post_heal`
    /// that run afterwards do their own checks.
    pub is_checked: bool,
    /// When the faults and the clients of the current phase end.
    pub phase_end: Nanos,
    /// The healed members, which must work from then on. Empty until the first fault phase ends.
    pub healed_members: Vec<usize>,
    /// The token that all clients with `Login::Root` share.
    pub(crate) root_token: Option<Token>,
    /// Root's password, if a script has chosen it.
    pub root_password: Option<String>,
    /// Whether the run is a scenario.
    pub is_scripted: bool,
    /// Whether the scenario has started an application, whose requests no checker can predict.
    pub has_application: bool,
    /// The names that a script has given to its clients, by client number.
    pub client_names: BTreeMap<u64, String>,
    /// The instances of a user's service, by client number.
    instances: BTreeMap<u64, service::InstanceLog>,
    /// The number of requests that a script has sent.
    pub(crate) scripted_requests: usize,
    /// The histories that ended with a restore from a snapshot, for the timeline.
    earlier_histories: Vec<History>,
    /// Faults that wait for an event.
    triggers: Vec<triggers::ArmedTrigger>,
    pub coverage: Coverage,
    pub totals: Totals,
    pub members: Vec<MemberView>,
    /// The corruption that faults caused in the state of each member.
    pub corruption: Vec<Corruption>,
    pub violation: Option<Violation>,
    /// The previous leader and the most recently elected one, in this order.
    pub leaders: [Option<usize>; 2],
    /// When the first fault began.
    pub first_fault: Option<Nanos>,
    /// The highest revision in any response to a client.
    pub acknowledged_revision: i64,
    /// Timeline events, if requested.
    pub events: Option<Vec<TimedEvent>>,
    /// The latest grant, revocation or expiry of each lease ID, and when it was applied.
    pub leases: BTreeMap<i64, LeaseChange>,
    /// The corrupt data files that a repair task has noticed or replaced, as pairs of member and
    /// file ID.
    pub(crate) reported_files: Vec<(usize, u64)>,
    /// The clocks of the members.
    clocks: Vec<SimClock>,
    /// The slot of each member ID.
    pub ids: BTreeMap<u64, usize>,
    /// Like `ids`, but includes members that the checkers do not observe. Used only for tracing.
    traced_ids: BTreeMap<u64, usize>,
    /// The feature version of the build that each member runs or ran last
    /// (`detcd_state::apply::operations`).
    feature_versions: BTreeMap<usize, u32>,
    /// The highest feature version that the log has set for the cluster.
    pub cluster_feature_version: Option<u32>,
    /// When the last member was upgraded. `None` while a member runs an older build.
    pub upgraded_at: Option<Nanos>,
    /// The addresses of each member in the newest configuration.
    pub urls: BTreeMap<usize, Vec<String>>,
    /// The log index of the configuration that `urls` comes from.
    pub(crate) urls_at: u64,
    /// The number of initial members. They have the lowest slots.
    initial_members: usize,
    /// The added members that have applied their own addition.
    joined: MemberSet,
    /// For each member, the index at which it was first seen in a configuration.
    added_at: BTreeMap<usize, u64>,
}

/// The event log, shared by all tasks that write into it.
#[derive(Clone)]
pub struct SharedEventLog {
    event_log: Arc<Mutex<EventLog>>,
    start: Instant,
    violation_signal: Arc<Signal<bool>>,
    /// How often the connections that each member serves were reset.
    resets: Arc<Vec<Signal<u64>>>,
}

impl SharedEventLog {
    /// Creates an empty event log. `ids` maps the ID of each initial member to its slot. `slots`
    /// also counts the members that may join later.
    pub fn new(ids: BTreeMap<u64, usize>, slots: usize, keep_trace: bool) -> SharedEventLog {
        let event_log = EventLog {
            trace: Trace::new(keep_trace),
            raft: Raft::default(),
            history: History::default(),
            ledger: Ledger::default(),
            is_checked: false,
            phase_end: 0,
            healed_members: Vec::new(),
            root_token: None,
            root_password: None,
            is_scripted: false,
            has_application: false,
            client_names: BTreeMap::new(),
            instances: BTreeMap::new(),
            scripted_requests: 0,
            earlier_histories: Vec::new(),
            triggers: Vec::new(),
            leases: BTreeMap::new(),
            reported_files: Vec::new(),
            coverage: Coverage::default(),
            totals: Totals { runs: 1, ..Totals::default() },
            members: vec![MemberView::default(); slots],
            corruption: vec![Corruption::default(); slots],
            violation: None,
            leaders: [None, None],
            first_fault: None,
            acknowledged_revision: 1,
            events: if keep_trace { Some(Vec::new()) } else { None },
            initial_members: ids.len(),
            joined: 0,
            added_at: BTreeMap::new(),
            urls: BTreeMap::new(),
            urls_at: 0,
            feature_versions: BTreeMap::new(),
            cluster_feature_version: None,
            upgraded_at: None,
            clocks: Vec::new(),
            traced_ids: BTreeMap::new(),
            ids,
        };
        SharedEventLog {
            event_log: Arc::new(Mutex::new(event_log)),
            start: Instant::now(),
            violation_signal: Arc::new(Signal::new(false)),
            resets: Arc::new((0..slots).map(|_| Signal::new(0)).collect()),
        }
    }

    /// Nanoseconds since the run began.
    pub fn now(&self) -> Nanos {
        u64::try_from(self.start.elapsed().as_nanos()).expect("a run is shorter than 500 years")
    }

    pub fn lock(&self) -> MutexGuard<'_, EventLog> {
        self.event_log.lock()
    }

    /// Records an event for the timeline, if one is wanted.
    pub fn add_to_timeline(&self, member: Option<usize>, kind: impl FnOnce() -> EventKind) {
        if let Some(events) = &mut self.lock().events {
            events.push(TimedEvent { at: self.now(), member, kind: kind() });
        }
    }

    /// Adds a line to the trace.
    pub fn line(&self, text: Arguments<'_>) {
        let at = self.now();
        self.lock().trace.line(at, text);
    }

    /// Adds a script's note to the trace and the timeline.
    pub fn note(&self, text: &str) {
        let text = text.replace('\n', " ");
        self.line(format_args!("note: {text}"));
        self.add_to_timeline(None, || EventKind::ScriptNote(text));
    }

    /// Records a violation, which ends the run. The first violation is the run's verdict, unless
    /// `override_liveness_violation` replaces it.
    pub fn record_violation(&self, violation: Violation) {
        if violation.guarantee.holds_for_any_client() || !self.lock().has_application {
            self.record_verdict(violation);
        }
    }

    /// Like `record_violation`, for a checker that the caller knows to apply to this run.
    pub fn record_verdict(&self, violation: Violation) {
        let at = self.now();
        let mut event_log = self.lock();
        event_log
            .trace
            .line(at, format_args!("VIOLATION {:?} {}", violation.guarantee, violation.text));
        event_log.violation.get_or_insert(violation);
        drop(event_log);
        self.violation_signal.set(true);
    }

    /// Records that a guarantee is broken now.
    pub fn fail(&self, guarantee: Guarantee, text: String) {
        self.record_violation(Violation::new(guarantee, Some(self.now()), text));
    }

    /// Records the verdict of a checker.
    pub fn check(&self, verdict: Result<(), Violation>) {
        if let Err(violation) = verdict {
            self.record_violation(violation);
        }
    }

    /// Records for the coverage report that `guarantee` was actually checked in this run.
    pub fn mark_exercised(&self, guarantee: Guarantee) {
        self.lock().coverage.mark_exercised(guarantee);
    }

    /// Like `record_violation`, but replaces an earlier violation of Liveness as the verdict: a
    /// wrong response in the history says more about a bug than a cluster that is stuck.
    pub fn override_liveness_violation(&self, violation: Violation) {
        self.lock().violation.take_if(|first| first.guarantee == Guarantee::Liveness);
        self.record_violation(violation);
    }

    /// Resets the connections that a member serves.
    pub fn reset_connections(&self, member: usize) {
        self.resets[member].update(|resets| *resets += 1);
        self.line(format_args!("m{member} loses its connections"));
        self.reach("connections reset");
        self.add_cause(Cause::BrokenConnections, 1 << member);
    }

    /// How often the connections that `member` serves have been reset.
    pub(crate) fn resets(&self, member: usize) -> u64 {
        self.resets[member].get()
    }

    /// Runs some work over a connection to a member. Returns `None` if the connection is reset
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
    pub async fn wait_for_violation(&self) {
        self.violation_signal.wait_for(|violation_signal| *violation_signal).await;
    }

    /// The outcome of a run that has no timeline.
    pub fn outcome(&self, plan: Plan) -> Outcome {
        let event_log = self.lock();
        Outcome {
            plan,
            violation: event_log.violation.clone(),
            trace_hash: event_log.trace.hash(),
            trace_lines: event_log.trace.line_count(),
            trace: event_log.trace.kept().map(str::to_string).collect(),
            coverage: event_log.coverage.clone(),
            totals: Totals { simulated_ms: self.now() / 1_000_000, ..event_log.totals.clone() },
            record: None,
            history: event_log.trace.keeps_all().then(|| event_log.history.clone()),
        }
    }

    pub fn has_violation(&self) -> bool {
        self.violation_signal.get()
    }

    /// Records that a member's process has started, with a build of this feature version.
    pub fn started(&self, member: usize, feature_version: u32) {
        let now = self.now();
        let mut event_log = self.lock();

        event_log.feature_versions.insert(member, feature_version);
        if event_log.feature_versions().all(|(_, version)| version == FEATURE_VERSION) {
            event_log.upgraded_at.get_or_insert(now);
        } else {
            event_log.upgraded_at = None;
        }

        // A new process starts with a blank view, except for the window (see `record_exit`).
        let window = std::mem::take(&mut event_log.members[member].window);
        event_log.members[member] = MemberView {
            up: true,
            loaded_at: now,
            role_since: now,
            window,
            ..MemberView::default()
        };
        event_log.corruption[member].quarantined_at = None;
        event_log.trace.line(now, format_args!("m{member} starts"));
        drop(event_log);

        self.add_to_timeline(Some(member), || EventKind::Started);
        self.fact(member, Fact::Started);
    }

    /// Records that a member's process is gone.
    pub(crate) fn record_exit(&self, member: usize, loss: ExitCause) {
        self.add_to_timeline(Some(member), || EventKind::Exited(loss));

        // `Down` supersedes the causes that only apply to a live process.
        self.begin(Cause::Down, 1 << member);
        self.end(Cause::Stopping, 1 << member);
        self.end(Cause::Paused, 1 << member);
        self.lock_ledger().ledger.stepped_down(member);

        let mut event_log = self.lock();
        // Forget all that the process has reported. Only `is_retired` (never starts again) outlives
        // it, and the window, because its snapshot offers may still be in flight.
        let MemberView { is_retired, is_receiving_snapshot, window, .. } =
            std::mem::take(&mut event_log.members[member]);
        event_log.members[member] = MemberView { is_retired, window, ..MemberView::default() };
        if is_receiving_snapshot {
            event_log.coverage.reach("crash during a snapshot transfer");
        }

        // The rest only records coverage points.
        let voters = event_log.voters();
        let up = voters.iter().filter(|voter| event_log.members[**voter].up).count();
        if up == 0 {
            event_log.coverage.reach("all down");
        }
        if voters.len() > 1 && up < voters.len() / 2 + 1 {
            event_log.coverage.reach("quorum lost");
        }
    }

    /// Records that the run has reached a coverage point.
    pub fn reach(&self, point: &'static str) {
        self.lock().coverage.reach(point);
    }

    /// Passes a fact about `member` to the Raft checker, and records any violation that it finds.
    pub fn fact(&self, member: usize, fact: Fact) {
        self.fact_at(self.now(), member, fact);
    }

    /// Like `fact`, for a fact that was reported at time `at`.
    fn fact_at(&self, at: Nanos, member: usize, fact: Fact) {
        let mut event_log = self.lock();
        if let Some(guarantee) = fact.guarantee() {
            event_log.coverage.mark_exercised(guarantee);
        }
        let verdict = event_log.raft.observe(at, member, fact);

        // The fact may have begun or ended a period in which the member's state is corrupt.
        let is_corrupted = event_log.raft.is_corrupted(member);
        let corruption = &mut event_log.corruption[member];
        if is_corrupted {
            corruption.since.get_or_insert(at);
        } else if corruption.since.is_some() {
            corruption.since = None;
            corruption.until = at;
        }
        drop(event_log);

        self.check(verdict);
    }
}

impl EventLog {
    /// The member that was elected most recently. It may have stopped or stepped down since.
    pub fn last_elected(&self) -> Option<usize> {
        self.leaders[1]
    }

    /// The current times of the members' clocks.
    pub(crate) fn clocks(&self) -> Clocks {
        self.clocks.iter().map(|clock| clock.now().since_start().as_nanos() as Nanos).collect()
    }

    /// All members that ever existed, by their IDs.
    pub fn ids(&self) -> &BTreeMap<u64, usize> {
        &self.ids
    }

    /// The members after the newest change that any member has applied, including learners.
    pub fn current(&self) -> Vec<usize> {
        match self.raft.configuration() {
            Some(configuration) => each(configuration.voters | configuration.learners).collect(),
            None => (0..self.initial_members).collect(),
        }
    }

    /// The feature version of each current member that has ever started.
    pub(crate) fn feature_versions(&self) -> impl Iterator<Item = (usize, u32)> {
        self.current().into_iter().filter_map(|member| {
            let version = self.feature_versions.get(&member)?;
            Some((member, *version))
        })
    }

    /// The voters among the current members.
    pub fn voters(&self) -> Vec<usize> {
        match self.raft.configuration() {
            Some(configuration) => each(configuration.voters).collect(),
            None => (0..self.initial_members).collect(),
        }
    }

    pub fn is_removed(&self, member: usize) -> bool {
        self.raft.configuration().is_some_and(|configuration| has(configuration.removed, member))
    }

    /// The ID of a member, once it is known.
    pub fn id_of(&self, member: usize) -> Option<u64> {
        self.ids.iter().find(|(_, slot)| **slot == member).map(|(id, _)| *id)
    }

    /// The violation for a member that stopped without a fault.
    pub(crate) fn spurious_exit(at: Nanos, member: usize, reason: &str) -> Violation {
        let text = format!("member {member} stopped without a fault: {reason}");
        Violation::new(Guarantee::NoSpuriousExit, Some(at), text)
    }
}
