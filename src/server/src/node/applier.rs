//! Applies committed entries in order, answers callers, and notifies watchers.

use super::apply_metrics;
use crate::data_files::block_reader::NeededBlocks;
use crate::member::event::{Event, Installed, Swap};
use crate::member::shared::{Shared, StopReason};
use detcd_env::pace::Pace;
use detcd_env::recorder::{self, Integrity};
use detcd_env::yield_now;
use detcd_proto::error::{Error, Result};
use detcd_proto::etcdserverpb::{AlarmMember, AlarmType};
use detcd_proto::raftpb;
use detcd_raft::message::Entry;
use detcd_state::apply::machine::{Applying, StateMachine};
use detcd_state::apply::outcome::{AuthFact, LeaseFact, Outcome, Response};
use detcd_state::mvcc::change::Change;
use detcd_state::mvcc::response::PendingResponse;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The most entries applied while the state is locked, so that reads never wait for longer.
const CHUNK_ENTRIES: usize = 64;

/// A job for the state machine; jobs are done in order.
pub enum ApplyJob {
    Entries(Vec<Entry>),
    Install(Box<Swap>),
}

/// Owns the write side of the state machine; runs until the consensus task is gone.
pub async fn run(jobs: mpsc::UnboundedReceiver<ApplyJob>, shared: Arc<Shared>) {
    let mut jobs = Jobs { inbox: jobs, waiting: VecDeque::new() };
    while let Some(job) = jobs.next().await {
        let sent = match job {
            ApplyJob::Entries(entries) => apply_all(&entries, &mut jobs, &shared).await,
            ApplyJob::Install(swap) => {
                let installed = install(*swap, &shared);
                shared.inbox.send(Event::Installed(installed)).await.is_ok()
            }
        };
        if !sent {
            return;
        }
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

/// Applies entries; false once the consensus task has ended.
async fn apply_all(entries: &[Entry], jobs: &mut Jobs, shared: &Shared) -> bool {
    let (mut under_way, mut needs) = (None, NeededBlocks::default());
    for chunk in entries.chunks(CHUNK_ENTRIES) {
        let mut left = chunk;
        while !left.is_empty() {
            let round = shared.files.corruption.round();
            let attempt = || apply_chunk(left, &mut under_way, shared);
            let Applied { entries: done, conf_changes, waits } =
                shared.files.attempt(&mut needs, attempt);
            let (applied, behind) = left.split_at(done);
            left = behind;
            if let Some(index) = applied.last().map(|entry| entry.index) {
                needs.release();
                let bytes = applied.iter().map(|entry| entry.data.len() as u64).sum();
                shared.applied(index, bytes);
                if shared.inbox.send(Event::Applied { index, conf_changes }).await.is_err() {
                    return false;
                }
            }
            // An installed snapshot includes the entry that waits.
            let replaced = if !waits {
                false
            } else if needs.lacks_some() {
                fetch(&mut needs, jobs, shared).await
            } else {
                // A block that failed once may be readable the next time.
                needs.release();
                wait_for_value(&left[0], round, jobs, shared).await
            };
            if replaced {
                return true;
            }
            if done == 0 && shared.stop_reason().is_some() {
                return false;
            }
            yield_now().await;
        }
    }
    true
}

/// Reads the values that an entry needs from the disk. Returns true if a snapshot is to be
/// installed instead.
async fn fetch(needs: &mut NeededBlocks, jobs: &mut Jobs, shared: &Shared) -> bool {
    tokio::select! {
        biased;
        () = jobs.install_arrived() => true,
        () = shared.files.fetch(needs) => false,
    }
}

/// Waits until another member has sent a value that an entry needs and this member can't read.
/// Returns true if a snapshot is to be installed instead; it includes the entry.
async fn wait_for_value(entry: &Entry, round: u64, jobs: &mut Jobs, shared: &Shared) -> bool {
    tracing::error!(
        index = entry.index,
        "cannot apply an entry until a damaged value that it needs is repaired"
    );
    shared.files.corruption.apply_waits(Some(entry.index));
    let until = shared.env.clock.now() + shared.election_timeout;
    let replaced = tokio::select! {
        biased;
        () = jobs.install_arrived() => true,
        () = shared.repaired_since(round, until) => false,
    };
    if replaced {
        shared.files.corruption.apply_waits(None);
    }
    replaced
}

/// Replaces the state machine by an installed snapshot. Watchers continue from its history.
fn install(swap: Swap, shared: &Shared) -> Installed {
    let Swap { state: new, files, done } = swap;
    // Loading it blocked no other task, so this work is not reported to the clock.
    new.store.take_work();
    let (applied, members) = (new.applied(), new.members.iter().cloned().collect());
    let conf_state = new.image().conf_state;
    let compacted = new.store.compact_revision();
    let before = {
        let mut state = shared.state_mut();
        assert!(
            new.applied().index >= state.applied().index,
            "a snapshot at {:?} in place of a state at {:?}",
            new.applied(),
            state.applied()
        );
        let before = std::mem::replace(&mut *state, new);
        // Nobody knows which passwords have changed meanwhile.
        shared.authenticator.tokens.end_all();
        shared.authenticator.changes.update(|changes| *changes += 1);
        shared.env.recorder.record(&recorder::Event::Installed {
            index: applied.index,
            term: applied.term,
            revision: state.store.revision(),
            state_hash: state.state_hash(),
        });
        shared.env.recorder.record(&members_changed(&state));
        shared.swaps.update(|swaps| *swaps += 1);
        shared.files.set_current(&files);
        let mut hashes = shared.hashes();
        hashes.clear();
        hashes.note(applied.index, state.state_hash());
        let mut hub = shared.watchers.hub();
        if shared.is_trusted() {
            hub.snapshot_installed(state.store.revision());
        } else {
            // The damaged state may have been at a later revision, so its watchers can't continue.
            hub.end_all(state.store.revision());
        }
        hub.authorize_all(&state.auth);
        before
    };
    // The old state is freed after the lock is released, because a large one takes long to free.
    drop(before);
    if shared.integrity() == Integrity::Quarantined {
        shared.set_integrity(Integrity::Unverified);
    }
    shared.removal.done(compacted);
    shared.removal.wake();
    shared.watchers.wake();
    shared.applied(applied.index, 0);
    Installed { applied, conf_state, members, done }
}

/// The result of one call of `apply_chunk`.
struct Applied {
    /// Entries that are completely applied.
    entries: usize,
    /// The membership changes among them.
    conf_changes: Vec<raftpb::ConfChange>,
    /// The next entry needs a value that can't be read now.
    waits: bool,
}

/// Applies some entries while it holds the state lock. An entry that touches many keys needs
/// several calls; `under_way` keeps its progress between them.
fn apply_chunk(chunk: &[Entry], under_way: &mut Option<Applying>, shared: &Shared) -> Applied {
    let now = shared.env.clock.now().since_start();
    let (mut conf_changes, mut responses) = (Vec::new(), Vec::new());
    let mut state = shared.state_mut();
    let mut hashes = shared.hashes();
    let alarms = state.alarms.list(AlarmType::None);
    let (mut done, mut waits) = (0, state.is_lost());
    let mut budget = shared.limits.apply_step_keys;
    // No entry is applied to a lost state.
    let chunk = if state.is_lost() { &[] } else { chunk };
    for entry in chunk {
        if under_way.is_none() {
            *under_way = begin(entry, &state, now, shared);
        }
        let Some(applying) = under_way else { break };
        let begun = shared.env.clock.now();
        let Ok(Some(mut outcome)) =
            state.go_on(applying, &mut budget).inspect_err(|_| waits = true)
        else {
            break;
        };
        *under_way = None;
        done += 1;
        let took = shared.env.clock.now() - begun;
        apply_metrics::count(&shared.metrics, &outcome, took, shared.limits.slow_apply);
        let state_hash = state.state_hash();
        hashes.note(entry.index, state_hash);
        shared.env.recorder.record(&recorder::Event::Applied {
            index: entry.index,
            term: entry.term,
            revision: state.store.revision(),
            state_hash,
        });
        report_leases(entry, &outcome, state.store.revision(), shared);
        if let Some(change) = outcome.conf_change.take() {
            shared.env.recorder.record(&members_changed(&state));
            conf_changes.push(change);
        }
        responses.extend(deliver(outcome, &mut state, &mut budget, shared));
        if budget == 0 {
            break;
        }
    }
    if done > 0 {
        shared.files.corruption.apply_waits(None);
    }
    let alarmed = state.alarms.is_raised_by(shared.member_id, AlarmType::Nospace);
    shared.space.applied(state.store.live_bytes(), alarmed);
    let alarms_after = state.alarms.list(AlarmType::None);
    drop((state, hashes));
    // Not earlier: the callers may be on other threads, and would wait for the state there.
    shared.pending().respond_to_all(responses);
    note_alarms(shared, &alarms, &alarms_after);
    if let Some(last) = chunk[..done].last() {
        shared.metrics.proposals_applied_total.set(last.index as i64);
    }
    Applied { entries: done, conf_changes, waits }
}

/// Begins to apply an entry. Stops the member at one that it does not understand, because it would
/// otherwise ignore what the others do.
fn begin(entry: &Entry, state: &StateMachine, now: Duration, shared: &Shared) -> Option<Applying> {
    let (index, term, checksum) = (entry.index, entry.term, crc32c::crc32c(&entry.data));
    shared.env.recorder.record(&recorder::Event::Committed { index, term, checksum });
    let begun = state.begin(entry, now).and_then(|applying| {
        let (feature_version, known) = (applying.feature_version, shared.feature_version);
        if feature_version > 1 {
            shared
                .env
                .recorder
                .record(&recorder::Event::NeedsFeatureVersion { index, feature_version });
        }
        match feature_version <= known {
            true => Ok(applying),
            false => {
                Err(format!("it needs level {feature_version}, and this member knows {known}"))
            }
        }
    });
    let stop = |why| {
        shared.stop(StopReason::Failed(format!(
            "entry {index} of the log can't be applied ({why}): if a later version of detcd wrote \
             it, start that version; `detcdutl wal dump` shows the entry"
        )));
    };
    begun.map_err(stop).ok()
}

/// Records the alarms that were raised and disarmed.
fn note_alarms(shared: &Shared, before: &[AlarmMember], after: &[AlarmMember]) {
    let note = |alarm: &AlarmMember, raised| {
        let (member, alarm) = (alarm.member_id, alarm.alarm().as_str_name());
        shared.env.recorder.record(&recorder::Event::Alarm { member, alarm, raised });
    };
    after.iter().filter(|alarm| !before.contains(alarm)).for_each(|alarm| note(alarm, true));
    before.iter().filter(|alarm| !after.contains(alarm)).for_each(|alarm| note(alarm, false));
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

fn report_leases(entry: &Entry, outcome: &Outcome, now_at: i64, shared: &Shared) {
    for fact in &outcome.leases {
        let (index, term) = (entry.index, entry.term);
        shared.env.recorder.record(&match *fact {
            LeaseFact::Granted { id, ttl } => {
                recorder::Event::LeaseGranted { index, id, ttl, revision: now_at }
            }
            LeaseFact::Ended { id, keys, revision, expired } => {
                recorder::Event::LeaseEnded { index, term, id, keys, revision, expired }
            }
        });
    }
}

/// Notifies the watchers. Returns the answer, if a caller of this member waits for it: the event is
/// queued when the caller sees its answer.
fn deliver(
    outcome: Outcome,
    state: &mut StateMachine,
    budget: &mut usize,
    shared: &Shared,
) -> Option<(u64, Result<Response>)> {
    if !outcome.revisions.is_empty() {
        shared.watchers.publish(&outcome.revisions);
    }
    if outcome.compacted {
        shared.removal.wake();
        shared.watchers.wake();
    }
    if let Some(fact) = &outcome.auth {
        note_auth(fact, state, shared);
    }
    let Outcome { request_id, touches_data, result, revisions, .. } = outcome;
    let is_awaited = request_id != 0 && shared.pending().contains(request_id);
    let response = is_awaited.then(|| {
        // The answer of a damaged state may be wrong, but the other members have applied the
        // request.
        let is_doubtful = touches_data && !shared.is_trusted();
        let mut result = if is_doubtful { Err(Error::Timeout) } else { result };
        if let Ok(Response::Written(response)) = &mut result {
            begin_response(response, state, budget);
        }
        (request_id, result)
    });
    for revision in revisions {
        if revision.changes.len() > shared.limits.apply_step_keys {
            tokio::spawn(forget(revision.changes, shared.limits.apply_step_keys));
        }
    }
    response
}

/// Notes a change of users or permissions, before anybody gets another answer or event.
fn note_auth(fact: &AuthFact, state: &StateMachine, shared: &Shared) {
    match fact {
        AuthFact::SignedIn { user, token, issued_at_ms } => {
            let age = match Duration::from_millis(*issued_at_ms) {
                Duration::ZERO => Duration::ZERO,
                issued_at => shared.env.clock.wall().saturating_sub(issued_at),
            };
            return shared.authenticator.tokens.add(
                user,
                token.clone(),
                age,
                shared.env.clock.now(),
            );
        }
        AuthFact::SignedOut(user) => shared.authenticator.tokens.end(user),
        AuthFact::Disabled => shared.authenticator.tokens.end_all(),
        AuthFact::Changed => {}
    }
    shared.authenticator.changes.update(|changes| *changes += 1);
    shared.watchers.hub().authorize_all(&state.auth);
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

/// Starts to read an answer. Most are short and complete at once; the caller reads the rest of a
/// long one.
fn begin_response(response: &mut PendingResponse, state: &mut StateMachine, budget: &mut usize) {
    // A value that can't be read now must not delay the next entries.
    if !response.read_on(&state.store, budget).unwrap_or(false) {
        response.pin(&state.store);
    }
    response.take_creations().into_iter().for_each(|found| state.store.keep_queue(found));
}

/// Removes compacted records in bounded steps, between which the other tasks run.
pub async fn compactor(shared: Arc<Shared>) {
    /// Takes a few tenths of a millisecond.
    const STEP_RECORDS: usize = 250;
    /// How long to wait before the next try while a reader still needs an earlier revision.
    const READER_PAUSE: Duration = Duration::from_millis(10);
    let metrics = &shared.metrics;
    let ms_since = |begin| (shared.env.clock.now() - begin).as_secs_f64() * 1000.0;
    loop {
        shared.removal.woken().await;
        let begun = shared.env.clock.now();
        let mut pace = Pace::new(shared.env.clock.clone());
        loop {
            let (more, is_held, revision) = {
                shared.removal.unpinned().await;
                let held = shared.env.clock.now();
                let mut state = shared.state_mut();
                // A reader on another thread may have come first.
                if shared.removal.pins() > 0 {
                    continue;
                }
                let more = state.store.compact_step(STEP_RECORDS);
                let swept = state.store.take_swept();
                let count = swept.len() as u64;
                shared.files.count_swept(swept);
                metrics.mvcc_db_compaction_keys_total.inc_by(count);
                metrics.mvcc_db_compaction_pause_duration_milliseconds.observe(ms_since(held));
                (more, state.store.is_sweep_held(), state.store.compact_revision())
            };
            if !more {
                shared.removal.done(revision);
                let took = ms_since(begun);
                metrics.mvcc_db_compaction_total_duration_milliseconds.observe(took);
                let wall = shared.env.clock.wall().as_secs();
                metrics.mvcc_db_compaction_last.set(i64::try_from(wall).unwrap_or(i64::MAX));
                break;
            }
            if is_held {
                shared.env.clock.sleep(READER_PAUSE).await;
            }
            pace.rest().await;
        }
    }
}
