//! The book of a run: a record of everything that happens, with the checkers that look at each
//! event at once.

/// The facts that the watchers receive at the end of a run.
pub mod ending;
/// The marks that an answer reaches.
mod operation_marks;
/// Collects the data of a timeline.
pub mod record;
/// Notes what the members report.
mod reports;
/// Short texts for requests and outcomes.
pub mod short;
/// The steps of a state transfer.
mod transfer;

use crate::checker::containment::{self, Damage};
use crate::checker::leadership::{Ailing, Elected};
use crate::checker::lease::{Carried, Closing};
use crate::checker::raft::{Fact, Raft, Seats};
use crate::checker::{Guarantee, Violation};
use crate::clock::SimClock;
use crate::history::leases::{Clocks, LeaseCall};
use crate::history::queues::{LostTurn, Observed, Turn};
use crate::history::streams::Stream;
use crate::history::{History, Operation, Outcome};
use crate::marks::Marks;
use crate::moment::Nanos;
use crate::outcome::Figures;
use crate::trace::Trace;
use detcd_env::clock::Clock;
use detcd_env::signal::Signal;
use detcd_raft::message::Entry;
use detcd_timeline::record::{Loss, TimedEvent, What};
use ending::Ending;
use short::{Short, ShortOutcome};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Arguments;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::time::Instant;

/// The known state of one member.
#[derive(Clone, Debug, Default)]
pub struct MemberView {
    pub up: bool,
    /// It has left for good: it refused to start with a damaged log, or it was removed.
    pub out: bool,
    pub leads: bool,
    pub term: u64,
    /// The leader that this member knows.
    pub leader: Option<usize>,
    pub elected_at: Nanos,
    pub persisted: u64,
    pub applied: u64,
    /// Another member's state is on its way to it.
    pub receives: bool,
    /// A leader has offered it a state since it last installed one.
    pub has_offer: bool,
    /// The index and the revision of its newest checkpoint.
    pub checkpoint: (u64, i64),
    /// How often it has replaced runs by others.
    pub rewrites: u64,
    /// This process has found its state damaged.
    pub was_quarantined: bool,
    /// When it last found that its leader refuses connections.
    pub found_gone: Option<Nanos>,
    /// The term and the time of the last message from a leader.
    pub heard: (u64, Nanos),
}

/// The last leader that was elected. Its number rises with each election, so that a leader that is
/// elected again counts as a change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Election {
    pub number: u64,
    pub member: usize,
}

pub struct Book {
    pub trace: Trace,
    pub raft: Raft,
    pub history: History,
    pub marks: Marks,
    pub figures: Figures,
    pub members: Vec<MemberView>,
    /// The damage that faults did to the state of each member.
    pub damage: Vec<Damage>,
    pub violation: Option<Violation>,
    /// The leader before the present one, and the present leader.
    pub leaders: [Option<usize>; 2],
    /// Every leader that was elected, in order.
    pub elected: Vec<Elected>,
    /// In slow-disk mode: the times in which a disk was slow or stalled.
    pub ailing: Vec<Ailing>,
    /// The number of faults with clients that look for stale reads.
    pub onlookers: u64,
    /// The number of faults with clients that hold leases meanwhile.
    pub lease_onlookers: u64,
    /// The number of faults whose damaged values were overwritten by a client.
    pub overwriters: u64,
    pub first_fault: Option<Nanos>,
    pub acknowledged_revision: i64,
    /// Entries that members may have released from their logs.
    pub released: BTreeMap<u64, Entry>,
    /// The data for a timeline, if one is wanted.
    pub events: Option<Vec<TimedEvent>>,
    /// The demands on leases at the end of the run.
    pub closing: Option<Closing>,
    /// When leases had to end that another leader took over at the end of the run.
    pub carried: Vec<Carried>,
    /// The lease entries that some member has applied, by index and lease id.
    leased: BTreeSet<(u64, i64)>,
    /// The clocks of the members.
    clocks: Vec<SimClock>,
    ids: BTreeMap<u64, usize>,
    /// The level of the build that each member runs or ran last (`detcd_state::apply::operations`).
    levels: BTreeMap<usize, u32>,
    /// The addresses of each member in the newest configuration.
    pub urls: BTreeMap<usize, Vec<String>>,
    pub urls_at: u64,
    founders: usize,
    /// The added members that have applied their own addition.
    joined: Seats,
    pub has_quotas: bool,
    /// Some clients send fuzzed requests, which may raise alarms.
    pub fuzzes_requests: bool,
}

/// The book, shared by all tasks that write into it.
#[derive(Clone)]
pub struct SharedBook {
    book: Arc<Mutex<Book>>,
    start: Instant,
    elections: Arc<Signal<Election>>,
    /// How often durable entries were replaced, and the last member that did so.
    truncations: Arc<Signal<(u64, usize)>>,
    /// How often a member has begun to fetch another member's state.
    transfers: Arc<Signal<u64>>,
    broken: Arc<Signal<bool>>,
    ending: Arc<Signal<Ending>>,
    /// How often the connections that each member serves were reset.
    resets: Arc<Vec<Signal<u64>>>,
}

impl SharedBook {
    /// A new book for founders with these ids, with places for members that may join them.
    pub fn new(ids: BTreeMap<u64, usize>, seats: usize, keep_trace: bool) -> SharedBook {
        let book = Book {
            trace: Trace::new(keep_trace),
            raft: Raft::default(),
            history: History::default(),
            marks: Marks::default(),
            figures: Figures { runs: 1, ..Figures::default() },
            members: vec![MemberView::default(); seats],
            damage: vec![Damage::default(); seats],
            violation: None,
            leaders: [None, None],
            elected: Vec::new(),
            ailing: Vec::new(),
            onlookers: 0,
            lease_onlookers: 0,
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
            levels: BTreeMap::new(),
            closing: None,
            carried: Vec::new(),
            leased: BTreeSet::new(),
            clocks: Vec::new(),
            ids,
        };
        SharedBook {
            book: Arc::new(Mutex::new(book)),
            start: Instant::now(),
            elections: Arc::new(Signal::new(Election::default())),
            truncations: Arc::new(Signal::new((0, 0))),
            transfers: Arc::new(Signal::new(0)),
            broken: Arc::new(Signal::new(false)),
            ending: Arc::new(Signal::new(Ending::default())),
            resets: Arc::new((0..seats).map(|_| Signal::new(0)).collect()),
        }
    }

    /// Nanoseconds since the run began.
    pub fn now(&self) -> Nanos {
        u64::try_from(self.start.elapsed().as_nanos()).expect("a run is shorter than 500 years")
    }

    pub fn lock(&self) -> MutexGuard<'_, Book> {
        self.book.lock().expect("no holder of the book panics and goes on")
    }

    /// Records an event for the timeline, if one is wanted.
    pub fn keep(&self, member: Option<usize>, what: impl FnOnce() -> What) {
        if let Some(events) = &mut self.lock().events {
            events.push(TimedEvent { at: self.now(), member, what: what() });
        }
    }

    /// Adds a line to the trace.
    pub fn line(&self, text: Arguments<'_>) {
        let at = self.now();
        self.lock().trace.line(at, text);
    }

    /// Records a broken guarantee. The first one ends the run, and is mostly its verdict (see
    /// `judge`).
    pub fn violated(&self, violation: Violation) {
        let at = self.now();
        let mut book = self.lock();
        book.trace.line(at, format_args!("VIOLATION {:?} {}", violation.guarantee, violation.text));
        book.violation.get_or_insert(violation);
        drop(book);
        self.broken.set(true);
    }

    /// What the watchers are told when the faults are over.
    pub fn ending(&self) -> &Signal<Ending> {
        &self.ending
    }

    /// Resets the connections that a member serves.
    pub fn reset_connections(&self, member: usize) {
        self.resets[member].update(|resets| *resets += 1);
        self.line(format_args!("m{member} loses its connections"));
        self.reach("connections reset");
    }

    pub fn resets(&self, member: usize) -> u64 {
        self.resets[member].get()
    }

    /// Runs some work over a connection to a member. Returns nothing if the connection is reset
    /// first.
    pub async fn unless_reset<T>(&self, member: usize, work: impl Future<Output = T>) -> Option<T> {
        let before = self.resets(member);
        tokio::select! {
            biased;
            done = work => Some(done),
            _ = self.resets[member].wait_for(|resets| *resets != before) => None,
        }
    }

    /// Records what a watcher received over one stream.
    pub fn streamed(&self, stream: Stream) {
        let closed = self.now();
        let mut book = self.lock();
        let first = stream.deliveries.first().map_or(u64::MAX, |delivery| delivery.at);
        // Events from a damaged state prove nothing. The watcher resumes after them.
        if !book.damage[stream.member].taints(first) {
            book.history.streams.push(Stream { closed, ..stream });
        }
    }

    /// Sets the clocks of the members.
    pub fn set_clocks(&self, clocks: Vec<SimClock>) {
        self.lock().clocks = clocks;
    }

    /// The present times of the members' clocks.
    pub fn clocks(&self) -> Clocks {
        let nanos = |clock: &SimClock| clock.now().since_start().as_nanos();
        let shown = |clock| u64::try_from(nanos(clock)).expect("a run is shorter than 500 years");
        self.lock().clocks.iter().map(shown).collect()
    }

    /// Records what a client was told about a lease.
    pub fn leased(&self, call: LeaseCall) {
        let (member, id, ask) = (call.member, call.id, call.ask);
        self.line(format_args!(
            "c{} <- m{member} lease {id:x} {ask:?} -> {:?}",
            call.client, call.told
        ));
        self.lock().history.leases.calls.push(call);
    }

    /// Records that a client was told that it has the lock or was elected.
    pub fn took_turn(&self, turn: Turn) {
        self.line(format_args!("c{} has its turn with {}", turn.client, turn.key));
        self.lock().history.queues.turns.push(turn);
    }

    /// Records that a client lost its lock key although it had not released it.
    pub fn lost_turn(&self, loss: LostTurn) {
        self.line(format_args!("c{} has lost its turn with {}", loss.client, loss.key));
        self.lock().history.queues.losses.push(loss);
    }

    /// Records what an observer of an election was told.
    pub fn observed(&self, observed: Observed) {
        self.lock().history.queues.observed.push(observed);
    }

    /// Completes when a guarantee is broken.
    pub async fn broken(&self) {
        self.broken.wait_for(|broken| *broken).await;
    }

    pub fn is_broken(&self) -> bool {
        self.broken.get()
    }

    /// Completes with the next leader that is elected.
    pub async fn next_leader(&self) -> usize {
        let before = self.elections.get();
        self.elections.wait_for(|election| *election != before).await.member
    }

    /// Completes with the next member that replaces durable entries by others.
    pub async fn next_truncation(&self) -> usize {
        let before = self.truncations.get();
        self.truncations.wait_for(|truncation| *truncation != before).await.1
    }

    /// Completes when a member begins to fetch another member's state.
    pub async fn next_transfer(&self) {
        let before = self.transfers.get();
        self.transfers.wait_for(|transfers| *transfers != before).await;
    }

    /// Records that a member's process has started, with a build of this level.
    pub fn started(&self, member: usize, level: u32) {
        let mut book = self.lock();
        book.levels.insert(member, level);
        let before = &mut book.members[member];
        *before = MemberView { up: true, ..MemberView::default() };
        book.damage[member].distrusted = None;
        let at = self.now();
        book.trace.line(at, format_args!("m{member} starts"));
        drop(book);
        self.keep(Some(member), || What::Started);
        self.fact(member, Fact::Started);
    }

    /// Records that a member's process is gone.
    pub fn went_down(&self, member: usize, loss: Loss) {
        self.keep(Some(member), || What::Ended(loss));
        let mut book = self.lock();
        let MemberView { out, receives, .. } = book.members[member];
        book.members[member] = MemberView { out, ..MemberView::default() };
        if receives {
            book.marks.reach("crash during an install");
        }
        let voters = book.voters();
        let up = voters.iter().filter(|m| book.members[**m].up).count();
        if up == 0 {
            book.marks.reach("all down");
        }
        if voters.len() > 1 && up < voters.len() / 2 + 1 {
            book.marks.reach("quorum lost");
        }
    }

    pub fn reach(&self, mark: &'static str) {
        self.lock().marks.reach(mark);
    }

    /// Records an operation of a client.
    pub fn operation(&self, mut operation: Operation) {
        let at = self.now();
        let mut book = self.lock();
        let damage = book.damage.get(operation.member).copied().unwrap_or_default();
        if let Err(violation) = containment::check(&damage, &operation) {
            drop(book);
            return self.violated(violation);
        }
        let is_told = matches!(operation.outcome, Outcome::Done(_) | Outcome::Refused(_));
        let member = operation.member;
        if is_told && member >= book.founders && book.joined >> member & 1 == 0 {
            drop(book);
            let text = format!("member {member} answered before it had the cluster's users");
            return self.violated(Violation::new(Guarantee::Authorized, Some(at), text));
        }
        if is_told && damage.taints(operation.called) {
            operation.outcome = Outcome::Unknown("answered out of a damaged state".into());
        }
        book.trace.line(
            at,
            format_args!(
                "c{} <- m{} {} {}",
                operation.client,
                operation.member,
                Short(&operation.request),
                ShortOutcome(&operation.outcome)
            ),
        );
        book.note_marks(&operation);
        book.history.push(operation);
    }

    pub fn fact(&self, member: usize, fact: Fact) {
        self.fact_at(self.now(), member, fact);
    }

    fn fact_at(&self, at: Nanos, member: usize, fact: Fact) {
        let observed = {
            let mut book = self.lock();
            let observed = book.raft.observe(at, member, fact);
            match (book.damage[member].since, book.raft.is_corrupted(member)) {
                (None, true) => book.damage[member].since = Some(at),
                (Some(_), false) => {
                    (book.damage[member].since, book.damage[member].until) = (None, at);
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

impl Book {
    /// All members that ever existed, by their ids.
    pub fn ids(&self) -> &BTreeMap<u64, usize> {
        &self.ids
    }

    fn note_marks(&mut self, operation: &Operation) {
        if let Some(mark) = operation_marks::mark(operation, self.acknowledged_revision) {
            self.marks.reach(mark);
        }
        if let Outcome::Done(reply) = &operation.outcome {
            self.acknowledged_revision = self.acknowledged_revision.max(reply.revision);
        }
    }

    /// The members after the newest change that any member has applied, including learners.
    pub fn current(&self) -> Vec<usize> {
        match self.raft.configuration() {
            Some(now) => seats(now.voters | now.learners),
            None => (0..self.founders).collect(),
        }
    }

    /// The level of each current member that has ever started.
    pub fn levels(&self) -> impl Iterator<Item = (usize, u32)> {
        let level = |member| self.levels.get(&member).map(|level| (member, *level));
        self.current().into_iter().filter_map(level)
    }

    /// The voters among the current members.
    pub fn voters(&self) -> Vec<usize> {
        match self.raft.configuration() {
            Some(now) => seats(now.voters),
            None => (0..self.founders).collect(),
        }
    }

    pub fn is_removed(&self, member: usize) -> bool {
        self.raft.configuration().is_some_and(|now| now.removed >> member & 1 == 1)
    }

    /// The id of a member, once it is known.
    pub fn id_of(&self, member: usize) -> Option<u64> {
        self.ids.iter().find(|(_, seat)| **seat == member).map(|(id, _)| *id)
    }

    /// The members that are up and not out.
    pub fn up(&self) -> usize {
        self.members.iter().filter(|m| m.up).count()
    }

    /// The violation for a member that stopped without a fault.
    pub fn needless_stop(at: Nanos, member: usize, reason: &str) -> Violation {
        let text = format!("member {member} stopped without a fault: {reason}");
        Violation::new(Guarantee::NoNeedlessStop, Some(at), text)
    }
}

fn seats(set: Seats) -> Vec<usize> {
    (0..64).filter(|seat| set >> seat & 1 == 1).collect()
}
