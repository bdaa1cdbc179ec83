//! The event log of a run. It passes each observation to the oracle, and keeps the trace and the
//! timeline.

mod calls;
mod causes;
pub mod images;
mod leases;
mod points;
pub mod record;
mod reports;
mod service;
pub(crate) mod tracer;
mod triggers;

use detcd_env::Signal;
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_state::apply::operations::FEATURE_VERSION;
use detcd_timeline::record::{EventKind, ExitCause, TimedEvent};
use sim_check::causes::Cause;
use sim_check::guarantee::Violation;
use sim_check::history::History;
use sim_check::observation::{Fact, Observation};
use sim_check::oracle::Oracle;
use sim_check::outcome::{Outcome, Totals};
use sim_check::trace::Trace;
use sim_check::view::View;
use sim_machine::clock::SimClock;
use sim_machine::time::Nanos;
use sim_plan::Plan;
use sim_plan::options::Options;
use std::collections::BTreeMap;
use std::fmt::Arguments;
use std::ops::Deref;
use std::sync::Arc;
use tokio::time::Instant;

/// What is recorded about a run. Members are identified by their slot numbers.
pub struct EventLog {
    oracle: Oracle,
    pub trace: Trace,
    /// Timeline events, if requested.
    pub events: Option<Vec<TimedEvent>>,
    pub totals: Totals,
    /// When the first fault began.
    pub first_fault: Option<Nanos>,
    /// When the last member was upgraded. `None` while a member runs an older build.
    pub upgraded_at: Option<Nanos>,
    /// The names that a script has given to its clients, by client number.
    pub client_names: BTreeMap<u64, String>,
    /// The instances of a user's service, by client number.
    instances: BTreeMap<u64, service::InstanceLog>,
    /// The histories that ended with a restore from a snapshot, for the timeline.
    earlier_histories: Vec<History>,
    /// Faults that wait for an event.
    triggers: Vec<triggers::ArmedTrigger>,
    /// The slot of each member ID, including members that the oracle does not observe.
    traced_ids: BTreeMap<u64, usize>,
}

impl EventLog {
    pub fn oracle(&self) -> &Oracle {
        &self.oracle
    }
}

/// Read-only access to the [`View`]. It locks the event log.
pub struct ViewGuard<'a>(MutexGuard<'a, EventLog>);

impl Deref for ViewGuard<'_> {
    type Target = View;

    fn deref(&self) -> &View {
        self.0.oracle.view()
    }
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
    /// Creates an empty event log. `ids` maps the ID of each initial member to its slot.
    pub fn new(plan: &Plan, ids: BTreeMap<u64, usize>, keep_trace: bool) -> SharedEventLog {
        let event_log = EventLog {
            oracle: Oracle::new(plan, ids),
            trace: Trace::new(keep_trace),
            events: keep_trace.then(Vec::new),
            totals: Totals { runs: 1, ..Totals::default() },
            first_fault: None,
            upgraded_at: None,
            client_names: BTreeMap::new(),
            instances: BTreeMap::new(),
            earlier_histories: Vec::new(),
            triggers: Vec::new(),
            traced_ids: BTreeMap::new(),
        };
        SharedEventLog {
            event_log: Arc::new(Mutex::new(event_log)),
            start: Instant::now(),
            violation_signal: Arc::new(Signal::new(false)),
            resets: Arc::new((0..plan.replacement_slots().end).map(|_| Signal::new(0)).collect()),
        }
    }

    /// Nanoseconds since the run began.
    pub fn now(&self) -> Nanos {
        u64::try_from(self.start.elapsed().as_nanos()).expect("a run is shorter than 500 years")
    }

    pub fn lock(&self) -> MutexGuard<'_, EventLog> {
        self.event_log.lock()
    }

    /// Like `lock`, but first advances the oracle to the current time.
    fn lock_now(&self) -> MutexGuard<'_, EventLog> {
        let mut event_log = self.lock();
        event_log.oracle.advance(self.now());
        event_log
    }

    /// What is known about the run now.
    pub fn view(&self) -> ViewGuard<'_> {
        ViewGuard(self.lock_now())
    }

    /// Tells the oracle what has just happened. A violation ends the run.
    pub fn observe(&self, observation: Observation<'_>) {
        let violations = self.lock_now().oracle.observe(observation);
        self.announce(violations);
    }

    /// Tells the oracle what a fault did to `member`.
    pub fn fact(&self, member: usize, fact: Fact) {
        self.observe(Observation::Fact { member, fact });
    }

    /// Has the oracle check the history, unless it has already done so.
    pub fn check_history(&self) {
        let violation = self.lock_now().oracle.check_history();
        self.announce(violation);
    }

    /// Adds the oracle's findings to the trace, and wakes the tasks that end the run.
    fn announce(&self, violations: impl IntoIterator<Item = Violation>) {
        for Violation { guarantee, text, .. } in violations {
            self.line(format_args!("VIOLATION {guarantee:?} {text}"));
            self.violation_signal.set(true);
        }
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
        self.lock().oracle.set_clocks(clocks);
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
            violation: event_log.oracle.verdict().cloned(),
            trace_hash: event_log.trace.hash(),
            trace_lines: event_log.trace.line_count(),
            trace: event_log.trace.kept().map(str::to_string).collect(),
            coverage: event_log.oracle.coverage().clone(),
            totals: Totals { simulated_ms: self.now() / 1_000_000, ..event_log.totals.clone() },
            record: None,
            history: event_log.trace.keeps_all().then(|| event_log.oracle.view().history.clone()),
        }
    }

    pub fn has_violation(&self) -> bool {
        self.violation_signal.get()
    }

    /// Records that a member's process has started, with a build of this feature version.
    pub fn started(&self, member: usize, feature_version: u32, options: &Options) {
        self.line(format_args!("m{member} starts"));
        self.add_to_timeline(Some(member), || EventKind::Started);
        self.observe(Observation::Started { member, feature_version, options });

        let is_upgraded = self.view().feature_versions().all(|(_, it)| it == FEATURE_VERSION);
        let upgraded_at = &mut self.lock().upgraded_at;
        *upgraded_at = if is_upgraded { upgraded_at.or(Some(self.now())) } else { None };
    }

    /// Records that a member's process is gone.
    pub(crate) fn record_exit(&self, member: usize, loss: ExitCause) {
        self.add_to_timeline(Some(member), || EventKind::Exited(loss));
        self.reach_all(|view| points::of_exit(view, member));
        self.observe(Observation::Gone { member });
    }

    /// Records whether a member stays down for the rest of the run.
    pub fn set_retired(&self, member: usize, is_retired: bool) {
        self.observe(Observation::Retired { member, is_retired });
    }

    /// Records that the run has reached a coverage point.
    pub fn reach(&self, point: &'static str) {
        self.lock().oracle.reach(point);
    }

    fn reach_all(&self, points: impl FnOnce(&View) -> Vec<&'static str>) {
        let oracle = &mut self.lock_now().oracle;
        for point in points(oracle.view()) {
            oracle.reach(point);
        }
    }

    /// Keeps the current history for the timeline, before a restore replaces it.
    pub(crate) fn keep_history(&self) {
        let history = self.view().history.clone();
        self.lock().earlier_histories.push(history);
    }
}
