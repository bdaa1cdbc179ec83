//! Applies committed entries in order, responds to callers, and notifies watchers.

use super::{apply_metrics, member_log};
use crate::authenticator::Authenticator;
use crate::consensus::{Event, Installed, PendingTable, RaftStatus, Replacement};
use crate::context::Context;
use crate::data_files::block_reader::NeededValues;
use crate::data_files::table::DataFileTable;
use crate::integrity::policy;
use crate::integrity::quarantine::Quarantine;
use crate::lifecycle::{Lifecycle, RequestPolicy, StopReason};
use crate::pacing::CheckpointSchedule;
use crate::space::Space;
use crate::state::{FullAccess, State, SweepProgress, Watchers, Writer};
use detcd_env::Threshold;
use detcd_env::{recorder, yield_now};
use detcd_proto::etcdserverpb::{AlarmMember, AlarmType};
use detcd_proto::{Error, Result, raftpb};
use detcd_raft::{Entry, EntryKind, Index};
use detcd_state::apply::{ApplyingEntry, AuthEvent, LeaseEvent, Outcome, Response, StateMachine};
use detcd_state::mvcc::{Change, PendingResponse};
use detcd_state::work::charge;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The maximum number of entries applied per acquisition of the state lock, which bounds how long
/// reads wait.
const CHUNK_ENTRIES: Threshold = Threshold::new("applier/chunk-entries", 64, 1);

/// A job for the state machine. Jobs run in order.
pub(crate) enum ApplyJob {
    Entries(Vec<Entry>),
    Install(Box<Replacement>),
}

/// The only task that can change the replicated state.
///
/// Invariants:
///
/// - Entries are applied exactly once, in index and term order.
/// - Watchers are notified of an entry's revisions without gaps, up to the store's revision.
/// - A job never stops partway through an entry, and a snapshot never rolls the state back.
pub(crate) struct Applier {
    pub(crate) context: Arc<Context>,
    pub(crate) writer: Writer<FullAccess>,
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) quarantine: Arc<Quarantine>,
    pub(crate) inbox: mpsc::Sender<Event>,
    pub(crate) pending: Arc<PendingTable>,
    pub(crate) space: Arc<Space>,
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) watchers: Arc<Watchers>,
    pub(crate) sweep_progress: Arc<SweepProgress>,
    pub(crate) checkpoints: Arc<CheckpointSchedule>,
    pub(crate) files: Arc<DataFileTable>,
}

impl Applier {
    /// Runs until the consensus task exits.
    pub(crate) async fn run(self, jobs: mpsc::UnboundedReceiver<ApplyJob>) {
        let mut jobs = Jobs { inbox: jobs, waiting: VecDeque::new() };
        let mut baseline_bytes = 0;
        while let Some(job) = jobs.next().await {
            let is_running = match job {
                ApplyJob::Entries(entries) => {
                    self.apply_all(&entries, &mut jobs, &mut baseline_bytes).await
                }
                ApplyJob::Install(replacement) => {
                    let installed = self.install(*replacement);
                    self.inbox.send(Event::Installed(Box::new(installed))).await.is_ok()
                }
            };
            if !is_running {
                return;
            }
        }
    }

    /// Applies entries in chunks, and lets other tasks run in between. Returns false if the server
    /// is stopping.
    async fn apply_all(
        &self,
        entries: &[Entry],
        jobs: &mut Jobs,
        baseline_bytes: &mut usize,
    ) -> bool {
        let mut partly_applied = None;
        let mut needed_values = NeededValues::default();
        let last_index = entries.last().map(|entry| entry.index);
        for chunk in entries.chunks(CHUNK_ENTRIES.get()) {
            let mut remaining = chunk;
            while !remaining.is_empty() {
                self.throttle_catch_up(baseline_bytes).await;

                // Read this before the attempt, so that a repair that ends in between is not
                // missed.
                let repair_round = self.files.corruption.round();
                let ChunkResult { applied_count, conf_changes, is_blocked_on_value, value_bytes } =
                    self.files.attempt(&mut needed_values, || {
                        self.apply_chunk(remaining, &mut partly_applied)
                    });
                let (applied, rest) = remaining.split_at(applied_count);
                remaining = rest;

                if let Some(index) = applied.last().map(|entry| entry.index) {
                    needed_values.release();
                    // The values may be larger than the entries: a short put with `ignore_value`
                    // copies the old value into memory.
                    let bytes = applied.iter().map(|entry| entry.data.len() as u64).sum();
                    self.publish_applied(index, value_bytes.max(bytes));
                    if self.inbox.send(Event::Applied { index, conf_changes }).await.is_err() {
                        return false;
                    }
                }

                // If the next entry needs a value that is not in memory, read the value from disk
                // or wait for it to be repaired.
                let has_snapshot_arrived = if !is_blocked_on_value {
                    needed_values.release();
                    false
                } else if needed_values.has_missing() {
                    self.fetch(&mut needed_values, jobs).await
                } else {
                    // Forget the failed block, because it may be readable the next time.
                    needed_values.release();
                    self.wait_for_value(&remaining[0], repair_round, jobs).await
                };
                if has_snapshot_arrived {
                    // The snapshot includes the remaining entries.
                    return true;
                }

                // Without this check, an entry that `begin` has rejected would be retried forever.
                if applied_count == 0 && self.lifecycle.stop_reason().is_some() {
                    return false;
                }

                // Skip the yield after the last entry: it costs a system call, and this task is
                // about to wait for its next job anyway.
                let is_last = applied.last().map(|entry| entry.index) == last_index;
                if !is_last || !jobs.is_empty() {
                    yield_now().await;
                }
            }
        }

        assert!(
            partly_applied.is_none(),
            "an entry is half applied after {} entries",
            entries.len()
        );
        true
    }

    /// Lets compaction keep up while the member replays its WAL or catches up with the leader. Both
    /// are faster than the original writes, so they could otherwise need far more memory.
    ///
    /// `baseline_bytes` is the key memory after the previous wait. Each wait has a timeout, because
    /// a reader can block the removal of compacted keys.
    async fn throttle_catch_up(&self, baseline_bytes: &mut usize) {
        if self.lifecycle.member_state().rules().calls != RequestPolicy::Delayed {
            return;
        }

        let Context { clock, settings, .. } = &*self.context;
        let quota_bytes = settings.limits.memory().key_quota_bytes();
        let key_bytes = self.state.read().key_memory_bytes();
        if should_await_compaction(key_bytes, *baseline_bytes, quota_bytes) {
            let compacted = self.state.read().store.compact_revision();
            clock
                .within(settings.request_timeout(), self.sweep_progress.wait_done(compacted))
                .await;
            *baseline_bytes = self.state.read().key_memory_bytes();
        }
    }

    /// Notifies other tasks that entries up to `index` are applied. `bytes` is the memory used by
    /// the entries since the last call.
    fn publish_applied(&self, index: Index, bytes: u64) {
        self.status.update(|view| {
            assert!(
                index >= view.applied,
                "applied index regressed from {} to {index}",
                view.applied
            );
            view.applied = index;
        });
        self.status.next_apply.notify_waiters();
        self.state.entry_ended.notify_waiters();

        self.checkpoints.applied(index, bytes);
        if !self.lifecycle.is_quarantined() && self.checkpoints.is_due() {
            self.checkpoints.wake();
        }
    }

    /// Reads the values that an entry needs from the disk. Returns true if a snapshot is to be
    /// installed instead.
    async fn fetch(&self, needed_values: &mut NeededValues, jobs: &mut Jobs) -> bool {
        tokio::select! {
            biased;
            () = jobs.wait_for_install() => true,
            () = self.files.fetch(needed_values) => false,
        }
    }

    /// Waits for a peer to supply an unreadable value that an entry needs: until a repair round
    /// after `round` ends, or at most an election timeout. Returns true if a snapshot, which
    /// includes the entry, should be installed instead.
    async fn wait_for_value(&self, entry: &Entry, round: u64, jobs: &mut Jobs) -> bool {
        tracing::error!(
            index = entry.index,
            "cannot apply an entry until a corrupt value that it needs is repaired"
        );
        self.files.corruption.set_blocked_entry(Some(entry.index));

        let until = self.context.clock.now() + self.context.settings.election_timeout;
        let has_snapshot_arrived = tokio::select! {
            biased;
            () = jobs.wait_for_install() => true,
            () = self.files.repaired_since(round, &*self.context.clock, until) => false,
        };
        if has_snapshot_arrived {
            self.files.corruption.set_blocked_entry(None);
        }
        has_snapshot_arrived
    }

    /// Replaces the state machine with a snapshot. Watchers resume from the snapshot's history.
    fn install(&self, replacement: Replacement) -> Installed {
        let Replacement { state: new, files, sender_term, done } = replacement;
        // The simulator converts the state's work counter into time spent holding the state lock.
        // The snapshot was loaded without the lock, so discard that work.
        new.take_work();
        let applied = new.applied();
        let members = new.members.iter().cloned().collect();
        let lineage = new.lineage.clone();
        let conf_state = new.conf_state();
        let removed = new.members.removed().collect();
        let compacted = new.store.compact_revision();
        debug_assert!(!new.is_lost(), "the snapshot at {applied:?} has no state");

        let old_state = {
            let mut state = self.writer.write();
            assert!(
                new.applied().index >= state.applied().index,
                "a snapshot at {:?} in place of a state at {:?}",
                new.applied(),
                state.applied()
            );
            let old_state = state.replace(new);

            // The snapshot does not say which passwords have changed, so all tokens are revoked.
            self.authenticator.tokens.revoke_all(state.auth.revision());
            self.report_token_work();
            self.authenticator.changes.update(|changes| *changes += 1);

            self.context.recorder.record(&recorder::Event::Installed {
                index: applied.index,
                term: applied.term,
                revision: state.store.revision(),
                state_hash: state.state_hash(),
            });
            self.context.recorder.record(&members_changed(&state));

            self.files.set_current(&files);
            let mut hashes = self.state.hashes();
            hashes.clear();
            hashes.record(applied.index, state.state_hash());

            let mut hub = self.watchers.hub();
            if self.lifecycle.is_trusted() {
                hub.skip_to(state.store.revision());
            } else {
                // Cancel all watchers. They cannot resume, because the corrupt state may have been
                // at a later revision than the snapshot.
                hub.end_all(state.store.revision());
            }
            hub.authorize_all(&state.auth);
            old_state
        };
        // Freeing a large state is slow, so do it after releasing the lock.
        drop(old_state);

        self.quarantine.report(policy::Event::Installed);
        self.sweep_progress.mark_done(compacted);
        self.sweep_progress.wake();
        self.watchers.wake();
        self.publish_applied(applied.index, 0);
        Installed { applied, lineage, conf_state, removed, members, sender_term, done }
    }

    /// Applies entries from `chunk` under the state lock, until the key budget is used up or an
    /// entry needs an unreadable value. An entry that touches many keys needs several calls, and
    /// `partly_applied` carries its progress between them.
    fn apply_chunk(
        &self,
        chunk: &[Entry],
        partly_applied: &mut Option<ApplyingEntry>,
    ) -> ChunkResult {
        let now = self.context.clock.now().since_start();
        let mut state = self.writer.write();
        let mut hashes = self.state.hashes();
        let alarms_before = state.alarms.list(AlarmType::None);
        let resident_before = state.store.resident_bytes();

        // A lost state (one discarded as corrupt) applies nothing. Reporting a missing value makes
        // the caller wait for a repair or, in this case, for the snapshot that replaces the state.
        let chunk = if state.is_lost() { &[] } else { chunk };
        let mut is_blocked_on_value = state.is_lost();

        let mut applied_count = 0;
        let mut conf_changes = Vec::new();
        let mut responses = Vec::new();
        // The work, counted in keys, that this call may do before it releases the lock.
        let mut budget = self.context.settings.limits.apply_step_keys;
        for entry in chunk {
            if partly_applied.is_none() {
                *partly_applied = self.begin(entry, &state, now);
            }
            // `begin` returns `None` only after stopping the member.
            let Some(applying) = partly_applied else { break };

            let started_at = self.context.clock.now();
            let mut outcome = match state.resume_apply(applying, &mut budget) {
                Ok(Some(outcome)) => outcome,
                // The budget is used up. The next call continues this entry.
                Ok(None) => break,
                // The only error is `Unreadable`: the entry needs a value that must first be read
                // from disk or repaired. The caller does that and retries.
                Err(_) => {
                    is_blocked_on_value = true;
                    break;
                }
            };
            *partly_applied = None;
            applied_count += 1;
            assert_eq!(state.applied().index, entry.index, "state is at the wrong index");

            let took = self.context.clock.now() - started_at;
            let slow = self.context.settings.flags.warning_apply_duration;
            apply_metrics::count(&self.context.metrics, &outcome, took, slow);
            let state_hash = state.state_hash();
            hashes.record(entry.index, state_hash);
            self.record_entry(entry, &outcome, state.store.revision(), state_hash);

            if let Some(change) = outcome.conf_change.take() {
                self.context.recorder.record(&members_changed(&state));
                member_log::log(&change, &self.context.settings);
                conf_changes.push(change);
            }
            responses.extend(self.deliver(entry, outcome, &mut state, &mut budget));
            if budget == 0 {
                break;
            }
        }

        if applied_count > 0 {
            self.files.corruption.set_blocked_entry(None);
        }
        let has_alarm =
            state.alarms.is_raised_by(self.context.settings.member_id, AlarmType::Nospace);
        self.space.applied(state.store.live_bytes(), has_alarm);
        self.space.set_key_memory(state.key_memory_bytes());
        let alarms_after = state.alarms.list(AlarmType::None);
        let value_bytes = state.store.resident_bytes().saturating_sub(resident_before);

        // Unlock before responding. Otherwise callers on other threads would wake up only to wait
        // for the state lock.
        drop(state);
        drop(hashes);
        self.pending.lock().respond_to_all(responses);

        self.record_alarm_changes(&alarms_before, &alarms_after);
        if let Some(last) = chunk[..applied_count].last() {
            self.context.metrics.proposals_applied_total.set(last.index as i64);
        }
        ChunkResult { applied_count, conf_changes, is_blocked_on_value, value_bytes }
    }

    /// Starts applying an entry. If the entry is not understood, stops the member and returns
    /// `None`, because skipping it would make the member diverge.
    fn begin(&self, entry: &Entry, state: &StateMachine, now: Duration) -> Option<ApplyingEntry> {
        let Entry { index, term, .. } = *entry;
        let checksum = crc32c::crc32c(&entry.data);
        self.context.recorder.record(&recorder::Event::Committed { index, term, checksum });
        if entry.kind == EntryKind::Normal {
            self.context.recorder.applying(index, &entry.data);
        }

        let known_version = self.context.settings.feature_version;
        let cause = match state.begin(entry, now) {
            Ok(applying) if applying.feature_version <= known_version => return Some(applying),
            Ok(applying) => format!(
                "it requires feature version {}, but this member supports {known_version}",
                applying.feature_version
            ),
            Err(error) => error.to_string(),
        };
        self.lifecycle.stop(StopReason::Failed(format!(
            "log entry {index} can't be applied ({cause}): if a newer version of detcd wrote it, \
             start that version; `detcdutl wal dump` shows the entry"
        )));
        None
    }

    /// Records the alarms that were raised and disarmed.
    fn record_alarm_changes(&self, before: &[AlarmMember], after: &[AlarmMember]) {
        for raised in after.iter().filter(|alarm| !before.contains(alarm)) {
            self.context.recorder.record(&alarm_event(raised, true));
        }
        for disarmed in before.iter().filter(|alarm| !after.contains(alarm)) {
            self.context.recorder.record(&alarm_event(disarmed, false));
        }
    }

    /// Records an applied entry and the leases that it granted or revoked. `revision` and
    /// `state_hash` are the values after the entry.
    fn record_entry(&self, entry: &Entry, outcome: &Outcome, revision: i64, state_hash: u64) {
        let Entry { index, term, .. } = *entry;
        self.context.recorder.record(&recorder::Event::Applied {
            index,
            term,
            revision,
            state_hash,
        });

        for fact in &outcome.leases {
            self.context.recorder.record(&match *fact {
                LeaseEvent::Granted { id, ttl } => {
                    recorder::Event::LeaseGranted { index, id, ttl, revision }
                }
                LeaseEvent::Ended { id, keys, revision, expired } => {
                    recorder::Event::LeaseEnded { index, term, id, keys, revision, expired }
                }
            });
        }
    }

    /// Propagates an entry's effects to watchers, the compactor and the token store. Returns the
    /// request ID and response if a local caller is waiting, so watch events are always queued
    /// before the writer sees its response.
    fn deliver(
        &self,
        entry: &Entry,
        outcome: Outcome,
        state: &mut StateMachine,
        budget: &mut usize,
    ) -> Option<(u64, Result<Response>)> {
        if let Some(last) = outcome.revisions.last() {
            assert_eq!(last.revision, state.store.revision(), "watchers would miss a revision");
        }
        debug_assert!(
            outcome.revisions.is_sorted_by(|earlier, later| earlier.revision + 1 == later.revision),
            "entry {} skips a revision",
            state.applied().index
        );

        if !outcome.revisions.is_empty() {
            charge(budget, self.watchers.publish(&outcome.revisions));
        }
        if outcome.jumped {
            let revision = state.store.revision();
            tracing::info!(revision, "jumped past the revisions that clients may have seen");
            self.watchers.hub().skip_to(revision);
            self.watchers.wake();
        }
        if outcome.compacted {
            self.sweep_progress.wake();
            self.watchers.wake();
        }
        if let Some(fact) = &outcome.auth {
            self.handle_auth_change(fact, state, budget);
            charge(budget, self.report_token_work());
        }

        let Outcome { request_id, touches_data, result, revisions, .. } = outcome;
        let is_awaited = self.pending.lock().awaits_entry(request_id, &entry.data);
        let mut response = None;
        if is_awaited {
            // An untrusted state may compute a wrong response. The other members have applied the
            // request, though, so the caller is told that its outcome is unknown.
            let is_uncertain = touches_data && !self.lifecycle.is_trusted();
            let mut result = if is_uncertain { Err(Error::Timeout) } else { result };
            if let Ok(Response::Written(response)) = &mut result {
                begin_response(response, state, budget);
            }
            response = Some((request_id, result));
        }

        // Free large revisions in the background, so that they do not delay apply.
        for revision in revisions {
            if revision.changes.len() > self.context.settings.limits.apply_step_keys {
                tokio::spawn(drop_in_steps(
                    revision.changes,
                    self.context.settings.limits.apply_step_keys,
                ));
            }
        }
        response
    }

    /// Reports the work done on tokens since the last call to the clock, and returns it.
    fn report_token_work(&self) -> u64 {
        let work = self.authenticator.tokens.work.take();
        self.context.clock.record_work(work);
        work
    }

    /// Updates tokens and watchers after a login or a change to users or permissions. This must
    /// happen before any further response or event is sent.
    fn handle_auth_change(&self, fact: &AuthEvent, state: &StateMachine, budget: &mut usize) {
        match fact {
            AuthEvent::TokenIssued { user, token, issued_at_ms } => {
                // An issue time of 0 means that the entry has none. Treat its token as new.
                let age = match Duration::from_millis(*issued_at_ms) {
                    Duration::ZERO => Duration::ZERO,
                    issued_at => self.context.clock.wall().saturating_sub(issued_at),
                };
                self.authenticator.tokens.add(user, token.clone(), age, self.context.clock.now());
                // A login changes no permissions.
                return;
            }
            AuthEvent::TokensRevoked(user) => self.authenticator.tokens.revoke_user(user),
            AuthEvent::Disabled => self.authenticator.tokens.revoke_all(state.auth.revision()),
            AuthEvent::Changed => {}
        }
        self.authenticator.changes.update(|changes| *changes += 1);

        let mut hub = self.watchers.hub();
        hub.authorize_all(&state.auth);
        charge(budget, hub.work().pending());
    }
}

/// The queue of outstanding jobs.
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

    fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.inbox.is_empty()
    }

    /// Completes once a snapshot is queued for installation. Entries queued before the snapshot are
    /// dropped, because it includes them.
    async fn wait_for_install(&mut self) {
        loop {
            let install = self.waiting.iter().position(|job| matches!(job, ApplyJob::Install(_)));
            if let Some(position) = install {
                self.waiting.drain(..position);
                return;
            }
            match self.inbox.recv().await {
                Some(job) => self.waiting.push_back(job),
                // The consensus task has exited, and this task is about to exit too.
                None => std::future::pending().await,
            }
        }
    }
}

/// The result of one call of `apply_chunk`.
struct ChunkResult {
    /// The number of entries that are completely applied.
    applied_count: usize,
    /// The membership changes among them.
    conf_changes: Vec<raftpb::ConfChange>,
    /// The next entry needs a value that can't be read now, or the whole state is lost.
    is_blocked_on_value: bool,
    /// The memory used by the values written.
    value_bytes: u64,
}

fn alarm_event(alarm: &AlarmMember, raised: bool) -> recorder::Event {
    recorder::Event::Alarm { member: alarm.member_id, alarm: alarm.alarm().as_str_name(), raised }
}

/// The recorder's event for the current membership.
fn members_changed(state: &StateMachine) -> recorder::Event {
    let mut members = Vec::new();
    for member in state.members.iter() {
        let is_voter = !member.is_learner;
        members.push((member.id, is_voter, member.peer_urls.join(",")));
    }

    recorder::Event::MembersChanged {
        index: state.applied().index,
        members,
        removed: state.members.removed().collect(),
    }
}

/// Frees a large list of changes incrementally, unless watchers still reference it. Freeing a
/// million changes in one step would take about 100 ms.
async fn drop_in_steps(changes: Arc<Vec<Change>>, step: usize) {
    let mut changes = Arc::into_inner(changes).unwrap_or_default();
    while !changes.is_empty() {
        changes.truncate(changes.len().saturating_sub(step));
        yield_now().await;
    }
}

/// Starts reading a response. Most are small and complete immediately. The request handler reads
/// the rest of a large one.
fn begin_response(response: &mut PendingResponse, state: &mut StateMachine, budget: &mut usize) {
    // A value that can't be read now must not delay the next entries.
    if !response.resume_read(&state.store, budget).unwrap_or(false) {
        response.pin(&state.store);
    }
    // Cache the creation order of the keys just read, which speeds up locks and elections.
    for order in response.take_creation_orders() {
        state.store.cache_queue(order);
    }
}

/// Whether key memory is tight and has grown enough to justify a wait. A compaction hashes the
/// whole store, so a large member that waited for every one might never catch up.
fn should_await_compaction(key_bytes: usize, baseline_bytes: usize, quota_bytes: usize) -> bool {
    key_bytes > quota_bytes / 2 && key_bytes.saturating_sub(baseline_bytes) > quota_bytes / 8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn catch_up_waits_only_if_key_memory_is_tight_and_growing() {
        // A wait requires more than half of the quota in use, and growth by more than an eighth.
        assert!(should_await_compaction(700, 500, 1_000));
        assert!(!should_await_compaction(900, 890, 1_000), "large but stable");
        assert!(!should_await_compaction(400, 0, 1_000), "growing but small");
    }
}
