//! Runs the goldenscripts in `testdata/`. Each script steps a small Raft group through message
//! deliveries, fsyncs and losses. Set `UPDATE_GOLDENFILES=1` to accept new output.

use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::fmt::{Debug, Write as _};

use bytes::Bytes;
use goldenscript::Context;

use crate::message::{
    ConfChange, ConfState, Entry, EntryKind, HardState, Index, Loss, Message, NodeId, Payload, Term,
};
use crate::ready::{SnapshotOffer, Write};
use crate::{Config, Lineage, Origin, RaftCore, Recovered, Violation};

#[derive(goldenscript::Command)]
enum Command {
    /// Defines the nodes. IDs begin at 1: voters, then learners, then nodes that join later.
    Group {
        voters: u64,
        #[arg(key, optional)]
        learners: u64,
        #[arg(key, optional)]
        joiners: u64,
        #[arg(key)]
        uncommitted: Option<usize>,
        /// Any of `pre_vote`, `check_quorum`, `initial_advance`, `sole_founder`,
        /// `one_entry_per_append` and `stamps`, which begins each term with a random entry.
        #[arg(optional)]
        flags: Vec<String>,
    },
    /// Sets a stopped node's durable term and log. The log is given as one term per entry.
    Log(NodeId, #[arg(key = "term")] Term, Vec<Term>),
    /// Truncates a stopped node's log after this index. The node remembers its last entry's ID.
    Lose(NodeId, Index),
    /// Sets a stopped node's durable commit index, as if a torn write had stored only its entries.
    Torn(NodeId, Index),
    /// Copies a node's durable state.
    Save(NodeId),
    /// Silently puts that copy back on a stopped node.
    Revert(NodeId),
    /// Silently erases a stopped node's log, term and vote.
    Wipe(NodeId),
    /// Makes a stopped node the only voter, in a new term, as `--force-new-cluster` does.
    Force(NodeId),
    /// Makes a node behave like a version without stamps: it neither sends nor reads them.
    Unstamped(NodeId),
    /// Sets a running node's origin, such as `unstamped` or `founded-a`.
    Origin(NodeId, String),
    /// Turns a stopped node's committed entries into a snapshot that has no lineage.
    Forget(NodeId),
    /// Prints one line for each node.
    State,
    /// Completes a node's oldest pending write and sends its messages.
    Sync(NodeId),
    /// Delivers the in-flight messages from one node to another: all, or the first `count`.
    Deliver(NodeId, NodeId, #[arg(key = "count")] Option<usize>),
    /// Moves the in-flight messages from one node to another to a stalled connection.
    Hold(NodeId, NodeId),
    /// Delivers the messages on stalled connections.
    Release,
    /// Installs the applied state of the second node on the first, as a snapshot.
    Fetch(NodeId, NodeId),
    /// Like `fetch`, but replaces a corrupt state, which needs no `prepare_install`.
    Rebuild(NodeId, NodeId),
    /// Like `fetch`, but the first node crashes once the snapshot is durable, with its old log.
    Interrupt(NodeId, NodeId),
    /// Begins to install a snapshot with this index and term. `install` completes the installation.
    Prepare(NodeId, Index, Term),
    /// Stops applying a node's committed entries automatically.
    Slow(NodeId),
    /// Applies this many of a slow node's committed entries.
    Apply(NodeId, usize),
    /// Drops all in-flight messages from one node to another.
    Drop(NodeId, NodeId),
    /// Completes writes and delivers messages among these nodes (default: all) until they are idle.
    Settle(#[arg(optional)] Vec<NodeId>),
    Crash(NodeId),
    Start(NodeId),
    // The remaining commands call the corresponding method on the first node.
    Campaign(NodeId),
    Tick(NodeId, u32),
    Propose(NodeId, Vec<String>),
    /// One of `add=ID`, `learner=ID`, `promote=ID` and `remove=ID`.
    Conf(NodeId, Vec<(String, NodeId)>),
    Read(NodeId, u64),
    Transfer(NodeId, NodeId),
    Handover(NodeId),
    Compact(NodeId, Index),
    Install(NodeId, Index, Term),
    Suspect(NodeId, NodeId),
    /// Tells the first node the election timeout of the second, in milliseconds.
    Timeout(NodeId, NodeId, u64),
}

#[derive(Default)]
struct Node {
    core: Option<RaftCore>,
    durable: Recovered,
    saved: Recovered,
    writes: VecDeque<Write>,
    /// The committed entries that a slow node has not applied yet. `None` if it is not slow.
    unapplied: Option<Vec<Entry>>,
    is_unstamped: bool,
}

#[derive(Default)]
struct Group {
    nodes: BTreeMap<NodeId, Node>,
    links: BTreeMap<(NodeId, NodeId), VecDeque<Message>>,
    held: Vec<Message>,
    flags: Vec<String>,
    uncommitted: Option<usize>,
    /// The number of times that any node has started.
    starts: u64,
    out: String,
}

fn entry_text(entry: &Entry) -> String {
    let data = match entry.kind {
        EntryKind::Normal => String::from_utf8_lossy(&entry.data).into_owned(),
        EntryKind::ConfChange => format!("<{}>", String::from_utf8_lossy(&entry.data)),
    };
    format!("{}/{}:{data}", entry.index, entry.term)
}

fn entries_text(entries: &[Entry]) -> String {
    let texts: Vec<String> = entries.iter().map(entry_text).collect();
    format!("[{}]", texts.join(" "))
}

fn message_text(message: &Message) -> String {
    let Message { from, to, term, payload, .. } = message;
    let payload = match payload {
        Payload::Append { prev_index, prev_term, commit, entries } => {
            let entries = entries_text(entries);
            format!("Append after {prev_index}/{prev_term} commit {commit} {entries}")
        }
        Payload::AppendResponse { index, reject: None } => format!("Appended to {index}"),
        Payload::AppendResponse { index, reject: Some(hint) } => {
            format!("AppendRejected {index} hint {}/{}", hint.index, hint.term)
        }
        Payload::Heartbeat { commit, read_seq, matched: _ } => {
            format!("Heartbeat {{ commit: {commit}, read_seq: {read_seq} }}")
        }
        Payload::ReadIndexResponse { ctx, index } => {
            format!("ReadIndexResponse {{ ctx: {ctx}, index: {} }}", index.unwrap_or(0))
        }
        Payload::Forked { echo, is_leader } => {
            format!("Forked from {}/{} leader {is_leader}", echo.index, echo.term)
        }
        // Omit the nonce, which is random.
        Payload::Recover { loss, .. } => format!("Recover from loss {loss:?}"),
        Payload::RecoverResponse { loss, .. } => format!("RecoverResponse loss {loss:?}"),
        other => format!("{other:?}"),
    };
    format!("{from}->{to} term {term} {payload}")
}

fn violation_text(violation: Violation) -> String {
    match violation {
        Violation::Diverged { other: Some(other), commit } => {
            format!("Diverged {{ other: {other}, commit: {commit} }}")
        }
        other => format!("{other:?}"),
    }
}

/// A short stamp entry, which keeps the scripts readable.
fn stamp_entry(random: u64) -> Bytes {
    Bytes::from(format!("#{:04x}", random as u16))
}

fn conf_change(text: &str) -> ConfChange {
    let (verb, id) = text.split_once('=').expect("verb=id");
    let id = id.parse().expect("an id");
    match verb {
        "add" => ConfChange::AddVoter(id),
        "learner" => ConfChange::AddLearner(id),
        "promote" => ConfChange::Promote(id),
        "remove" => ConfChange::Remove(id),
        other => panic!("no such change: {other}"),
    }
}

impl Group {
    fn say(&mut self, text: &str) {
        writeln!(self.out, "{text}").unwrap();
    }

    fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).expect("a node of the group")
    }

    fn form(&mut self, voters: u64, learners: u64, joiners: u64) {
        let conf_state = ConfState {
            voters: (1..=voters).collect(),
            learners: (voters + 1..=voters + learners).collect(),
        };
        for id in 1..=voters + learners + joiners {
            let durable = Recovered { conf_state: conf_state.clone(), ..Recovered::default() };
            self.nodes.insert(id, Node { durable, ..Node::default() });
        }
    }

    /// Returns a node's core, starting the node if it is down.
    fn core(&mut self, id: NodeId) -> &mut RaftCore {
        self.starts += u64::from(self.node(id).core.is_none());
        let flag = |name: &str| self.flags.iter().any(|flag| flag == name);
        let has_stamps = flag("stamps") && !self.nodes[&id].is_unstamped;
        let config = Config {
            id,
            election_ticks: 10,
            heartbeat_ticks: 3,
            max_append_bytes: if flag("one_entry_per_append") { 1 } else { 1 << 20 },
            max_inflight_messages: 4,
            max_inflight_bytes: 1 << 20,
            pre_vote: flag("pre_vote"),
            initial_tick_advance: flag("initial_advance"),
            check_quorum: flag("check_quorum"),
            is_sole_founder: flag("sole_founder") && id == 1,
            seed: if has_stamps { self.starts } else { 7 },
            stamp_entry: if has_stamps { stamp_entry } else { |_| Bytes::new() },
            max_uncommitted_bytes: self.uncommitted.unwrap_or(1 << 20),
            max_ready_bytes: 1 << 20,
        };
        let node = self.node(id);
        node.core.get_or_insert_with(|| RaftCore::new(config, node.durable.clone()))
    }

    /// Processes and prints the core's `Ready`s.
    fn drain(&mut self, id: NodeId) {
        while self.core(id).has_ready() {
            let ready = self.core(id).ready();
            if let Some(soft) = ready.soft_state {
                let role = soft.role;
                let term = soft.term;
                let leader = soft.leader.unwrap_or(0);
                self.say(&format!("{id} is {role:?} in term {term}, leader {leader}"));
            }
            for message in ready.messages {
                self.send(message, "sends");
            }
            if let Some(write) = ready.write {
                let mut text = format!("{id} writes #{}", write.seq);
                if let Some((index, term)) = write.reset_to {
                    write!(text, " restart after {index}/{term}").unwrap();
                }
                if let Some(HardState { term, vote, commit }) = write.hard_state {
                    let vote = vote.unwrap_or(0);
                    write!(text, " term {term} vote {vote} commit {commit}").unwrap();
                }
                if let Some(loss) = write.loss {
                    write!(text, " loss {loss:?}").unwrap();
                }
                if !write.entries.is_empty() {
                    write!(text, " {}", entries_text(&write.entries)).unwrap();
                }
                self.say(&text);
                for message in &write.messages {
                    self.say(&format!("  then {}", message_text(message)));
                }
                self.node(id).writes.push_back(write);
            }
            for read in ready.read_states {
                self.say(&format!("{id} read {} at {:?}", read.ctx, read.index));
            }
            if let Some(offer) = ready.snapshot {
                let SnapshotOffer { from, index, term, .. } = offer;
                let offer =
                    format!("SnapshotOffer {{ from: {from}, index: {index}, term: {term} }}");
                self.say(&format!("{id} is offered {offer}"));
            }
            for violation in ready.violations {
                self.say(&format!("{id} finds {}", violation_text(violation)));
            }
            match &mut self.node(id).unapplied {
                Some(unapplied) => unapplied.extend(ready.committed),
                None => self.apply(id, ready.committed),
            }
        }
    }

    fn apply(&mut self, id: NodeId, entries: Vec<Entry>) {
        if !entries.is_empty() {
            self.say(&format!("{id} applies {}", entries_text(&entries)));
        }

        for entry in entries {
            if entry.kind == EntryKind::ConfChange {
                let text = String::from_utf8_lossy(&entry.data).into_owned();
                let conf = self.core(id).apply_conf_change(&conf_change(&text));
                let voters = conf.voters;
                let learners = conf.learners;
                self.say(&format!("{id} has voters {voters:?} learners {learners:?}"));
            }
            self.core(id).applied(entry.index);
        }
    }

    /// A node's applied state, and its current term.
    fn snapshot(&mut self, id: NodeId) -> Recovered {
        let core = self.core(id);
        let applied = core.applied_index();
        Recovered {
            hard_state: core.hard_state(),
            conf_state: core.conf_state().clone(),
            removed: core.removed().clone(),
            lineage: core.lineage().clone(),
            snapshot_index: applied,
            snapshot_term: core.term_at(applied).expect("the last applied entry keeps its term"),
            applied,
            ..Recovered::default()
        }
    }

    fn fetch(&mut self, id: NodeId, sender: NodeId) {
        let snapshot = self.snapshot(sender);
        if self.prepare_install(id, snapshot.applied, snapshot.snapshot_term, &snapshot.lineage) {
            self.install(id, snapshot);
        }
    }

    fn rebuild(&mut self, id: NodeId, sender: NodeId) {
        let snapshot = self.snapshot(sender);
        self.core(id).hold_apply();
        self.install(id, snapshot);
    }

    fn install(&mut self, id: NodeId, snapshot: Recovered) {
        let Recovered { applied, snapshot_term, lineage, conf_state, removed, .. } = snapshot;
        let term = snapshot.hard_state.term;
        self.call(id, |core| {
            core.install_snapshot(applied, snapshot_term, lineage, conf_state, removed, term)
        });
    }

    fn interrupt(&mut self, id: NodeId, sender: NodeId) {
        let snapshot = self.snapshot(sender);
        let node = self.node(id);
        let Recovered { hard_state, entries, .. } = node.durable.clone();
        node.durable = Recovered { hard_state, entries, ..snapshot };
        node.core = None;
        node.writes.clear();
    }

    fn prepare_install(&mut self, id: NodeId, index: Index, term: Term, lineage: &Lineage) -> bool {
        let is_accepted = self.core(id).prepare_install(index, term, lineage);
        if !is_accepted {
            self.say(&format!("{id} discards the snapshot"));
            self.call(id, |_| {});
        }
        is_accepted
    }

    fn send(&mut self, message: Message, verb: &str) {
        self.say(&format!("{} {verb} {}", message.from, message_text(&message)));
        self.links.entry((message.from, message.to)).or_default().push_back(message);
    }

    /// Makes the oldest write durable. Returns false if there is none.
    fn sync(&mut self, id: NodeId) -> bool {
        let node = self.node(id);
        let Some(write) = node.writes.pop_front() else { return false };
        let durable = &mut node.durable;
        if let Some((index, term)) = write.reset_to {
            durable.entries.clear();
            (durable.snapshot_index, durable.snapshot_term) = (index, term);
        }
        durable.hard_state = write.hard_state.unwrap_or(durable.hard_state);
        durable.loss = write.loss.unwrap_or(durable.loss);
        if let Some(first) = write.entries.first() {
            durable.entries.retain(|entry| entry.index < first.index);
        }
        durable.entries.extend(write.entries);
        for message in write.messages {
            self.send(message, "after sync sends");
        }
        self.core(id).persisted(write.seq);
        self.drain(id);
        true
    }

    /// Delivers up to `count` messages. Returns false if there are none.
    fn deliver(&mut self, from: NodeId, to: NodeId, count: usize) -> bool {
        let mut messages = self.links.remove(&(from, to)).unwrap_or_default();
        if count < messages.len() {
            self.links.insert((from, to), messages.split_off(count));
        }

        let any = !messages.is_empty();
        for message in messages {
            self.receive(message);
        }
        any
    }

    fn receive(&mut self, mut message: Message) {
        if self.nodes[&message.from].is_unstamped || self.nodes[&message.to].is_unstamped {
            message.provenance = None;
        }
        if self.nodes[&message.to].core.is_some() {
            self.call(message.to, |core| core.step(message));
        }
    }

    fn settle(&mut self, ids: &[NodeId]) {
        loop {
            let mut moved = false;
            for &id in ids {
                while self.nodes[&id].core.is_some() && self.sync(id) {
                    moved = true;
                }
            }
            for (from, to) in self.links.keys().copied().collect::<Vec<_>>() {
                if ids.contains(&from) && ids.contains(&to) {
                    moved |= self.deliver(from, to, usize::MAX);
                }
            }
            if !moved {
                return;
            }
        }
    }

    fn set_log(&mut self, id: NodeId, term: Term, terms: &[Term]) {
        let node = self.node(id);
        node.durable.hard_state = HardState { term, vote: None, commit: 0 };
        let entries = terms.iter().zip(1..).map(|(&term, index)| Entry {
            term,
            index,
            kind: EntryKind::Normal,
            data: Bytes::from(format!("t{term}")),
        });
        node.durable.entries = entries.collect();
    }

    fn lose(&mut self, id: NodeId, after: Index) {
        let durable = &mut self.node(id).durable;
        let Entry { term, index, .. } = *durable.entries.last().expect("an entry to lose");
        durable.entries.retain(|entry| entry.index <= after);
        durable.loss = Loss::Entries { term, index };
    }

    fn force(&mut self, id: NodeId) {
        let durable = &mut self.node(id).durable;
        let term = durable.hard_state.term + 1;
        let mut added = vec![(EntryKind::Normal, Bytes::from("#forced"))];
        for other in durable.conf_state.members().filter(|other| *other != id) {
            added.push((EntryKind::ConfChange, format!("remove={other}").into()));
        }

        let mut index = durable.entries.last().map_or(0, |last| last.index);
        for (kind, data) in added {
            index += 1;
            durable.entries.push(Entry { term, index, kind, data });
        }
        durable.hard_state = HardState { term, vote: None, commit: index };
    }

    fn forget(&mut self, id: NodeId) {
        let durable = &mut self.node(id).durable;
        let commit = durable.hard_state.commit;
        durable.snapshot_term = durable.entries[commit as usize - 1].term;
        durable.snapshot_index = commit;
        durable.applied = commit;
        durable.entries.retain(|entry| entry.index >= commit);
    }

    fn state(&mut self) {
        let mut lines = Vec::new();
        for (id, node) in &self.nodes {
            let Some(core) = &node.core else {
                lines.push(format!("{id}: down"));
                continue;
            };
            let HardState { term, vote, commit } = core.hard_state();
            let vote = vote.unwrap_or(0);
            let first = core.first_index();
            let last = core.last_index();
            let terms: Vec<String> = (first..=last)
                .map(|index| core.term_at(index).expect("in the log").to_string())
                .collect();
            lines.push(format!(
                "{id}: {:?} term {term} vote {vote} commit {commit} persisted {} \
                 log {first}..{last} terms {}",
                core.role(),
                core.persisted_index(),
                terms.join(" ")
            ));
            for (peer, progress) in core.progress() {
                let matched = progress.matched;
                let next = progress.next;
                let state = progress.state;
                lines.push(format!("   {peer} matched {matched} next {next} {state:?}"));
            }
        }
        for line in lines {
            self.say(&line);
        }
    }

    /// Calls a fallible method on a core and processes the resulting `Ready`s.
    fn try_call<E: Debug>(
        &mut self,
        id: NodeId,
        call: impl FnOnce(&mut RaftCore) -> Result<(), E>,
    ) {
        if let Err(rejected) = call(self.core(id)) {
            self.say(&format!("rejected: {rejected:?}"));
        }
        self.drain(id);
    }

    fn call(&mut self, id: NodeId, call: impl FnOnce(&mut RaftCore)) {
        call(self.core(id));
        self.drain(id);
    }
}

impl goldenscript::Runner for Group {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        match *command {
            Command::Group { voters, learners, joiners, uncommitted, ref flags } => {
                (self.flags, self.uncommitted) = (flags.clone(), uncommitted);
                self.form(voters, learners, joiners);
            }
            Command::Log(id, term, ref terms) => self.set_log(id, term, terms),
            Command::Lose(id, after) => self.lose(id, after),
            Command::Torn(id, commit) => self.node(id).durable.hard_state.commit = commit,
            Command::Save(id) => self.node(id).saved = self.node(id).durable.clone(),
            Command::Revert(id) => self.node(id).durable = self.node(id).saved.clone(),
            Command::Wipe(id) => self.set_log(id, 0, &[]),
            Command::Force(id) => self.force(id),
            Command::Unstamped(id) => self.node(id).is_unstamped = true,
            Command::Origin(id, ref origin) => {
                let origin: Origin = origin.parse()?;
                self.core(id).set_origin(origin);
            }
            Command::Forget(id) => self.forget(id),
            Command::State => self.state(),
            Command::Sync(id) => {
                if !self.sync(id) {
                    self.say("nothing to sync");
                }
            }
            Command::Deliver(from, to, count) => {
                if !self.deliver(from, to, count.unwrap_or(usize::MAX)) {
                    self.say("nothing under way");
                }
            }
            Command::Hold(from, to) => {
                self.held.extend(self.links.remove(&(from, to)).unwrap_or_default());
            }
            Command::Release => {
                std::mem::take(&mut self.held).into_iter().for_each(|held| self.receive(held));
            }
            Command::Fetch(id, sender) => self.fetch(id, sender),
            Command::Rebuild(id, sender) => self.rebuild(id, sender),
            Command::Interrupt(id, sender) => self.interrupt(id, sender),
            Command::Prepare(id, index, term) => {
                _ = self.prepare_install(id, index, term, &Lineage::default())
            }
            Command::Slow(id) => self.node(id).unapplied = Some(Vec::new()),
            Command::Apply(id, count) => {
                let unapplied = self.node(id).unapplied.as_mut().expect("a slow node");
                let entries = unapplied.drain(..count).collect();
                self.apply(id, entries);
                self.drain(id);
            }
            Command::Drop(from, to) => {
                let lost = self.links.remove(&(from, to)).unwrap_or_default();
                self.say(&format!("{} lost", lost.len()));
            }
            Command::Settle(ref ids) => {
                let all: Vec<NodeId> = self.nodes.keys().copied().collect();
                self.settle(if ids.is_empty() { &all } else { ids });
            }
            Command::Crash(id) => {
                self.node(id).core = None;
                self.node(id).writes.clear();
            }
            Command::Start(id) => self.drain(id),
            Command::Campaign(id) => self.call(id, RaftCore::campaign),
            Command::Tick(id, count) => (0..count).for_each(|_| self.call(id, RaftCore::tick)),
            Command::Propose(id, ref texts) => {
                let batch = texts.iter().cloned().map(Bytes::from).collect();
                self.try_call(id, |core| core.propose(batch));
            }
            Command::Conf(id, ref change) => {
                let text = format!("{}={}", change[0].0, change[0].1);
                let change = conf_change(&text);
                self.try_call(id, |core| core.propose_conf_change(text.into(), change));
            }
            Command::Read(id, ctx) => self.try_call(id, |core| core.read_index(ctx)),
            Command::Transfer(id, target) => self.try_call(id, |core| core.transfer_leader(target)),
            Command::Handover(id) => self.try_call(id, RaftCore::transfer_to_best_voter),
            Command::Compact(id, index) => self.call(id, |core| core.compact(index)),
            Command::Install(id, index, term) => {
                let conf = self.node(1).durable.conf_state.clone();
                let lineage = Lineage::default();
                if self.prepare_install(id, index, term, &lineage) {
                    self.call(id, |core| {
                        core.install_snapshot(index, term, lineage, conf, [].into(), term)
                    });
                }
            }
            Command::Timeout(id, member, ms) => {
                self.call(id, |core| core.report_election_timeout(member, ms))
            }
            Command::Suspect(id, peer) => self.call(id, |core| core.report_peer_down(peer)),
        }
        Ok(std::mem::take(&mut self.out))
    }
}

#[test]
fn scripts() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata");
    let paths: Vec<_> = std::fs::read_dir(folder).unwrap().map(|f| f.unwrap().path()).collect();
    assert!(paths.len() >= 12, "only {} scripts in {folder}", paths.len());

    // Run each script twice to check for determinism.
    for path in paths.iter().chain(&paths) {
        let script = std::fs::read_to_string(path).unwrap();
        assert!(script.starts_with("# "), "{path:?} does not say why it exists");
        goldenscript::run(&mut Group::default(), path).unwrap_or_else(|e| panic!("{path:?}: {e}"));
    }
}
