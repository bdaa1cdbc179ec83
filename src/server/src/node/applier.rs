//! Applies committed entries in order, responds to callers, and notifies watchers.

use super::{apply_metrics, member_log};
use crate::data_files::block_reader::NeededBlocks;
use crate::data_files::table::DataFileTable;
use crate::integrity::policy;
use crate::integrity::quarantine::Quarantine;
use crate::member::{
    Authenticator, Checkpointing, Event, Everything, Installed, Lifecycle, PendingTable,
    RaftStatus, Removal, Settings, State, StopReason, Swap, Watchers, Writer,
};
use crate::metrics::Metrics;
use crate::space::Space;
use detcd_env::Threshold;
use detcd_env::recorder::Recorder;
use detcd_env::{Clock, recorder, yield_now};
use detcd_proto::etcdserverpb::{AlarmMember, AlarmType};
use detcd_proto::{Error, Result, raftpb};
use detcd_raft::{Entry, EntryKind, Index};
use detcd_state::apply::{Applying, AuthFact, LeaseFact, Outcome, Response, StateMachine};
use detcd_state::mvcc::{Change, PendingResponse};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The most entries applied while the state is locked, so that reads never wait for longer.
const CHUNK_ENTRIES: Threshold = Threshold::new("applier/chunk-entries", 64, 1);

/// A job for the state machine; jobs are done in order.
pub(crate) enum ApplyJob {
    Entries(Vec<Entry>),
    Install(Box<Swap>),
}

/// The task that changes the replicated state. No other can.
pub(crate) struct Applier {
    pub(crate) writer: Writer<Everything>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) recorder: Arc<dyn Recorder>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) quarantine: Arc<Quarantine>,
    pub(crate) inbox: mpsc::Sender<Event>,
    pub(crate) pending: Arc<PendingTable>,
    pub(crate) space: Arc<Space>,
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) watchers: Arc<Watchers>,
    pub(crate) removal: Arc<Removal>,
    pub(crate) checkpoints: Arc<Checkpointing>,
    pub(crate) files: Arc<DataFileTable>,
}

impl Applier {
    /// Runs until the consensus task is gone.
    pub(crate) async fn run(self, jobs: mpsc::UnboundedReceiver<ApplyJob>) {
        let mut jobs = Jobs { inbox: jobs, waiting: VecDeque::new() };
        while let Some(job) = jobs.next().await {
            let sent = match job {
                ApplyJob::Entries(entries) => self.apply_all(&entries, &mut jobs).await,
                ApplyJob::Install(swap) => {
                    let installed = self.install(*swap);
                    self.inbox.send(Event::Installed(installed)).await.is_ok()
                }
            };
            if !sent {
                return;
            }
        }
    }

    /// Applies entries; false once the consensus task has ended.
    async fn apply_all(&self, entries: &[Entry], jobs: &mut Jobs) -> bool {
        let (mut under_way, mut needs) = (None, NeededBlocks::default());
        for chunk in entries.chunks(CHUNK_ENTRIES.get()) {
            let mut left = chunk;
            while !left.is_empty() {
                let round = self.files.corruption.round();
                let attempt = || self.apply_chunk(left, &mut under_way);
                let Applied { entries: done, conf_changes, waits, value_bytes } =
                    self.files.attempt(&mut needs, attempt);
                let (applied, behind) = left.split_at(done);
                left = behind;
                if let Some(index) = applied.last().map(|entry| entry.index) {
                    needs.release();
                    // A short put with `ignore_value` brings a long value into memory.
                    let bytes = applied.iter().map(|entry| entry.data.len() as u64).sum();
                    self.note_applied(index, value_bytes.max(bytes));
                    if self.inbox.send(Event::Applied { index, conf_changes }).await.is_err() {
                        return false;
                    }
                }
                // An installed snapshot includes the entry that waits.
                let replaced = if !waits {
                    needs.release();
                    false
                } else if needs.lacks_some() {
                    self.fetch(&mut needs, jobs).await
                } else {
                    // A block that failed once may be readable the next time.
                    needs.release();
                    self.wait_for_value(&left[0], round, jobs).await
                };
                if replaced {
                    return true;
                }
                if done == 0 && self.lifecycle.stop_reason().is_some() {
                    return false;
                }
                yield_now().await;
            }
        }
        assert!(under_way.is_none(), "an entry is half applied after {} entries", entries.len());
        true
    }

    /// Notes that the entries up to `index` are applied. `bytes` is the size of those added by this
    /// call.
    fn note_applied(&self, index: Index, bytes: u64) {
        self.status.update(|view| {
            assert!(index >= view.applied, "applied goes back from {} to {index}", view.applied);
            view.applied = index;
        });
        self.status.next_apply.notify_waiters();
        self.checkpoints.applied(index, bytes);
        if !self.lifecycle.is_quarantined() && self.checkpoints.is_due() {
            self.checkpoints.wake();
        }
    }

    /// Reads the values that an entry needs from the disk. Returns true if a snapshot is to be
    /// installed instead.
    async fn fetch(&self, needs: &mut NeededBlocks, jobs: &mut Jobs) -> bool {
        tokio::select! {
            biased;
            () = jobs.install_arrived() => true,
            () = self.files.fetch(needs) => false,
        }
    }

    /// Waits until another member has sent a value that an entry needs and this member can't read.
    /// Returns true if a snapshot is to be installed instead; it includes the entry.
    async fn wait_for_value(&self, entry: &Entry, round: u64, jobs: &mut Jobs) -> bool {
        tracing::error!(
            index = entry.index,
            "cannot apply an entry until a corrupt value that it needs is repaired"
        );
        self.files.corruption.apply_waits(Some(entry.index));
        let until = self.clock.now() + self.settings.election_timeout;
        let replaced = tokio::select! {
            biased;
            () = jobs.install_arrived() => true,
            () = self.files.repaired_since(round, &*self.clock, until) => false,
        };
        if replaced {
            self.files.corruption.apply_waits(None);
        }
        replaced
    }

    /// Replaces the state machine by an installed snapshot. Watchers continue from its history.
    fn install(&self, swap: Swap) -> Installed {
        let Swap { state: new, files, done } = swap;
        // Loading it blocked no other task, so this work is not reported to the clock.
        new.store.take_work();
        let (applied, members) = (new.applied(), new.members.iter().cloned().collect());
        let conf_state = new.image().conf_state;
        let compacted = new.store.compact_revision();
        let before = {
            let mut state = self.writer.write();
            assert!(
                new.applied().index >= state.applied().index,
                "a snapshot at {:?} in place of a state at {:?}",
                new.applied(),
                state.applied()
            );
            let before = state.replace(new);
            // Nobody knows which passwords have changed meanwhile.
            self.authenticator.tokens.end_all();
            self.authenticator.changes.update(|changes| *changes += 1);
            self.recorder.record(&recorder::Event::Installed {
                index: applied.index,
                term: applied.term,
                revision: state.store.revision(),
                state_hash: state.state_hash(),
            });
            self.recorder.record(&members_changed(&state));
            self.files.set_current(&files);
            let mut hashes = self.state.hashes();
            hashes.clear();
            hashes.note(applied.index, state.state_hash());
            let mut hub = self.watchers.hub();
            if self.lifecycle.is_trusted() && state.migration.check_imported().is_ok() {
                hub.snapshot_installed(state.store.revision());
            } else {
                // The corrupt state may have been at a later revision, so its watchers can't
                // continue. An import has no events.
                hub.end_all(state.store.revision());
            }
            hub.authorize_all(&state.auth);
            before
        };
        // The old state is freed after the lock is released, because a large one takes long to
        // free.
        drop(before);
        self.quarantine.report(policy::Event::Installed);
        self.removal.done(compacted);
        self.removal.wake();
        self.watchers.wake();
        self.note_applied(applied.index, 0);
        Installed { applied, conf_state, members, done }
    }

    /// Applies some entries while it holds the state lock. An entry that touches many keys needs
    /// several calls; `under_way` keeps its progress between them.
    fn apply_chunk(&self, chunk: &[Entry], under_way: &mut Option<Applying>) -> Applied {
        let now = self.clock.now().since_start();
        let (mut conf_changes, mut responses) = (Vec::new(), Vec::new());
        let mut state = self.writer.write();
        let mut hashes = self.state.hashes();
        let alarms = state.alarms.list(AlarmType::None);
        let resident_before = state.store.resident_bytes();
        let (mut done, mut waits) = (0, state.is_lost());
        let mut budget = self.settings.limits.apply_step_keys;
        // No entry is applied to a lost state.
        let chunk = if state.is_lost() { &[] } else { chunk };
        for entry in chunk {
            if under_way.is_none() {
                *under_way = self.begin(entry, &state, now);
            }
            let Some(applying) = under_way else { break };
            let begun = self.clock.now();
            let Ok(Some(mut outcome)) =
                state.go_on(applying, &mut budget).inspect_err(|_| waits = true)
            else {
                break;
            };
            *under_way = None;
            done += 1;
            assert_eq!(state.applied().index, entry.index, "the state is at another entry");
            let took = self.clock.now() - begun;
            apply_metrics::count(
                &self.metrics,
                &outcome,
                took,
                self.settings.flags.warning_apply_duration,
            );
            let state_hash = state.state_hash();
            hashes.note(entry.index, state_hash);
            self.recorder.record(&recorder::Event::Applied {
                index: entry.index,
                term: entry.term,
                revision: state.store.revision(),
                state_hash,
            });
            self.report_leases(entry, &outcome, state.store.revision());
            if let Some(change) = outcome.conf_change.take() {
                self.recorder.record(&members_changed(&state));
                member_log::log(&change, &self.settings);
                conf_changes.push(change);
            }
            responses.extend(self.deliver(outcome, &mut state, &mut budget));
            if budget == 0 {
                break;
            }
        }
        if done > 0 {
            self.files.corruption.apply_waits(None);
        }
        let alarmed = state.alarms.is_raised_by(self.settings.member_id, AlarmType::Nospace);
        self.space.applied(state.store.live_bytes(), alarmed);
        self.space.keys_take(state.key_memory_bytes());
        let alarms_after = state.alarms.list(AlarmType::None);
        let value_bytes = state.store.resident_bytes().saturating_sub(resident_before);
        drop((state, hashes));
        // Not earlier: the callers may be on other threads, and would wait for the state there.
        self.pending.lock().respond_to_all(responses);
        self.note_alarms(&alarms, &alarms_after);
        if let Some(last) = chunk[..done].last() {
            self.metrics.proposals_applied_total.set(last.index as i64);
        }
        Applied { entries: done, conf_changes, waits, value_bytes }
    }

    /// Begins to apply an entry. Stops the member at one that it does not understand, because it
    /// would otherwise ignore what the others do.
    fn begin(&self, entry: &Entry, state: &StateMachine, now: Duration) -> Option<Applying> {
        let (index, term, checksum) = (entry.index, entry.term, crc32c::crc32c(&entry.data));
        self.recorder.record(&recorder::Event::Committed { index, term, checksum });
        if entry.kind == EntryKind::Normal {
            self.recorder.applying(index, &entry.data);
        }
        let begun =
            state.begin(entry, now).map_err(|error| error.to_string()).and_then(|applying| {
                let (feature_version, known) =
                    (applying.feature_version, self.settings.feature_version);

                match feature_version <= known {
                    true => Ok(applying),
                    false => Err(format!(
                        "it needs feature version {feature_version}, and this member knows {known}"
                    )),
                }
            });
        let stop = |why| {
            self.lifecycle.stop(StopReason::Failed(format!(
                "entry {index} of the log can't be applied ({why}): if a later version of detcd \
                 wrote it, start that version; `detcdutl wal dump` shows the entry"
            )));
        };
        begun.map_err(stop).ok()
    }

    /// Records the alarms that were raised and disarmed.
    fn note_alarms(&self, before: &[AlarmMember], after: &[AlarmMember]) {
        let note = |alarm: &AlarmMember, raised| {
            let (member, alarm) = (alarm.member_id, alarm.alarm().as_str_name());
            self.recorder.record(&recorder::Event::Alarm { member, alarm, raised });
        };
        after.iter().filter(|alarm| !before.contains(alarm)).for_each(|alarm| note(alarm, true));
        before.iter().filter(|alarm| !after.contains(alarm)).for_each(|alarm| note(alarm, false));
    }

    fn report_leases(&self, entry: &Entry, outcome: &Outcome, now_at: i64) {
        for fact in &outcome.leases {
            let (index, term) = (entry.index, entry.term);
            self.recorder.record(&match *fact {
                LeaseFact::Granted { id, ttl } => {
                    recorder::Event::LeaseGranted { index, id, ttl, revision: now_at }
                }
                LeaseFact::Ended { id, keys, revision, expired } => {
                    recorder::Event::LeaseEnded { index, term, id, keys, revision, expired }
                }
            });
        }
    }

    /// Notifies the watchers. Returns the response, if a caller of this member waits for it: the
    /// event is queued when the caller sees its response.
    fn deliver(
        &self,
        outcome: Outcome,
        state: &mut StateMachine,
        budget: &mut usize,
    ) -> Option<(u64, Result<Response>)> {
        if !outcome.revisions.is_empty() {
            self.watchers.publish(&outcome.revisions);
        }
        if outcome.imported {
            self.watchers.hub().end_all(state.store.revision());
        }
        if outcome.compacted {
            self.removal.wake();
            self.watchers.wake();
        }
        if let Some(fact) = &outcome.auth {
            self.note_auth(fact, state);
        }
        let Outcome { request_id, touches_data, result, revisions, .. } = outcome;
        let is_awaited = request_id != 0 && self.pending.lock().contains(request_id);
        let response = is_awaited.then(|| {
            // The response of a corrupt state may be wrong, but the other members have applied the
            // request.
            let is_doubtful = touches_data && !self.lifecycle.is_trusted();
            let mut result = if is_doubtful { Err(Error::Timeout) } else { result };
            if let Ok(Response::Written(response)) = &mut result {
                begin_response(response, state, budget);
            }
            (request_id, result)
        });
        for revision in revisions {
            if revision.changes.len() > self.settings.limits.apply_step_keys {
                tokio::spawn(forget(revision.changes, self.settings.limits.apply_step_keys));
            }
        }
        response
    }

    /// Notes a change of users or permissions, before anybody gets another response or event.
    fn note_auth(&self, fact: &AuthFact, state: &StateMachine) {
        match fact {
            AuthFact::SignedIn { user, token, issued_at_ms } => {
                let age = match Duration::from_millis(*issued_at_ms) {
                    Duration::ZERO => Duration::ZERO,
                    issued_at => self.clock.wall().saturating_sub(issued_at),
                };
                return self.authenticator.tokens.add(user, token.clone(), age, self.clock.now());
            }
            AuthFact::SignedOut(user) => self.authenticator.tokens.end(user),
            AuthFact::Disabled | AuthFact::Replaced => self.authenticator.tokens.end_all(),
            AuthFact::Changed => {}
        }
        self.authenticator.changes.update(|changes| *changes += 1);
        self.watchers.hub().authorize_all(&state.auth);
    }
}

/// The jobs that are still to be done, in order.
struct Jobs {
    inbox: mpsc::UnboundedReceiver<ApplyJob>,
    /// Jobs that were already taken out of the inbox.
    waiting: VecDeque<ApplyJob>,
}

impl Jobs {
    async fn next(&mut self) -> Option<ApplyJob> {
        match self.waiting.pop_front() {
            Some(job) => Some(job),
            None => self.inbox.recv().await,
        }
    }

    /// Completes once a snapshot waits to be installed. The snapshot includes all entries that were
    /// queued before it, so these are dropped.
    async fn install_arrived(&mut self) {
        loop {
            let install = |job: &ApplyJob| matches!(job, ApplyJob::Install(_));
            if let Some(position) = self.waiting.iter().position(install) {
                self.waiting.drain(..position);
                return;
            }
            match self.inbox.recv().await {
                Some(job) => self.waiting.push_back(job),
                // The consensus task has ended, and this task is about to end too.
                None => std::future::pending().await,
            }
        }
    }
}

/// The result of one call of `apply_chunk`.
struct Applied {
    /// Entries that are completely applied.
    entries: usize,
    /// The membership changes among them.
    conf_changes: Vec<raftpb::ConfChange>,
    /// The next entry needs a value that can't be read now.
    waits: bool,
    /// The memory of the values that were written.
    value_bytes: u64,
}

fn members_changed(state: &StateMachine) -> recorder::Event {
    let seen =
        |member: &raftpb::Member| (member.id, !member.is_learner, member.peer_urls.join(","));
    recorder::Event::MembersChanged {
        index: state.applied().index,
        members: state.members.iter().map(seen).collect(),
        removed: state.members.removed().collect(),
    }
}

/// Frees many changes in steps, unless watchers still use them. Freeing a million at once would
/// take a tenth of a second.
async fn forget(changes: Arc<Vec<Change>>, step: usize) {
    let mut changes = Arc::into_inner(changes).unwrap_or_default();
    while !changes.is_empty() {
        changes.truncate(changes.len().saturating_sub(step));
        yield_now().await;
    }
}

/// Starts to read a response. Most are short and complete at once; the caller reads the rest of a
/// long one.
fn begin_response(response: &mut PendingResponse, state: &mut StateMachine, budget: &mut usize) {
    // A value that can't be read now must not delay the next entries.
    if !response.read_on(&state.store, budget).unwrap_or(false) {
        response.pin(&state.store);
    }
    response.take_creations().into_iter().for_each(|found| state.store.keep_queue(found));
}
