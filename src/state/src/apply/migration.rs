//! Applies the steps of a migration: copied data, commands, and changes of the phase.
//!
//! The migration has an epoch, which rises with each command and each change of phase. A step
//! carries the epoch in which the leader decided on it, and is refused in any other. So a leader
//! that was deposed or paused can't complete an attempt that another leader has abandoned.

use super::machine::{Copying, StateMachine};
use super::operations;
use super::outcome::{AuthFact, Outcome, RevisionChanges};
use super::request::Op;
use crate::auth::stored::StoredAuth;
use crate::auth::users::AuthStore;
use crate::lease::{Grant, TTL_SECS_MAX};
use bytes::Bytes;
use detcd_proto::mvccpb::KeyValue;
use detcd_proto::raftpb::MigrationPhase::{
    Closing, Finished, Following, Retired, Returning, Serving,
};
use detcd_proto::raftpb::migration_step::Step;
use detcd_proto::raftpb::{
    CopiedLeases, CopiedRecords, MigrationCommand, MigrationResult, MigrationState, MigrationStep,
    PhaseChange,
};
use detcd_proto::{Error, Result};
use prost::Message;
use std::sync::Arc;
use std::time::Duration;

/// The TTL, in seconds, given to a lease when a copied key names it before the lease is copied.
pub const UNKNOWN_TTL_SECS: i64 = 60;

const OUT_OF_DATE: Error = Error::Migrating("the migration has gone on meanwhile");

impl StateMachine {
    /// Refuses an operation that the phase of the migration does not permit.
    pub(super) fn check_phase(&self, op: &Op) -> Result<()> {
        if self.migration.phase() == Finished {
            return Ok(());
        }
        if operations::changes_users(op) {
            return Err(Error::Migrating("users and roles are the source's until migrate finish"));
        }

        let maintains_leases = matches!(op, Op::LeaseExpire(_) | Op::LeaseCheckpoint(_));
        if maintains_leases || operations::of(op).touches_data {
            self.migration.check_serving()?;
        }
        match op {
            Op::Compaction(request) if self.is_unwritten(request.revision) => {
                Err(Error::Migrating("this revision is not written back to the source yet"))
            }
            _ => Ok(()),
        }
    }

    /// Whether this revision exists but is not yet written back to the source. A compaction there
    /// would remove history that the write-back still needs.
    pub fn is_unwritten(&self, revision: i64) -> bool {
        let Some(written) = self.migration.written() else { return false };
        written < revision && revision <= self.store.revision()
    }

    /// The last revision at which the store is a complete copy of the source.
    ///
    /// During a repeated import, that is the last revision of the previous copy. The store was
    /// compacted there before the import began, so the compact revision names it.
    ///
    /// # Errors
    /// During the first import.
    pub fn complete_revision(&self) -> Result<i64> {
        match self.migration.check_imported() {
            Ok(()) => Ok(self.store.revision()),
            Err(_) if self.store.compact_revision() > 0 => Ok(self.store.compact_revision()),
            Err(error) => Err(error),
        }
    }

    /// Applies one log entry of a migration. If it carries records from the source cluster, they
    /// are only validated here, and returned for `copy_on` to write.
    pub(super) fn migrate(
        &mut self,
        MigrationStep { epoch, step }: MigrationStep,
        now: Duration,
        outcome: &mut Outcome,
    ) -> Result<Option<Copying>> {
        let step = step.ok_or(OUT_OF_DATE)?;
        let mut state = self.state_for(epoch, &step).ok_or(OUT_OF_DATE)?;
        let accepts_copies =
            matches!(state.phase(), Following | Closing) && state.divergence.is_empty();

        let mut copying = None;
        match step {
            Step::Begin(_) => {}
            Step::Command(command) => self.begin_command(&mut state, command)?,
            Step::Result(result) => end_command(&mut state, result),
            Step::Enter(change) => self.enter_phase(&mut state, change, now)?,
            Step::Confirm(member) if state.confirmed.contains(&member) => {}
            Step::Confirm(member) => state.confirmed.push(member),
            Step::SourceClusterId(id) if state.source_cluster_id == 0 => {
                state.source_cluster_id = id;
            }

            // Data that is copied from the source.
            Step::Records(records) if accepts_copies => {
                state.is_importing |= records.is_import;
                copying = Some(self.check_records(records, state.is_importing)?);
            }
            Step::Imported(end) if accepts_copies => {
                self.store.end_import(end.revision, end.compact_revision);
                state.is_importing = false;
                outcome.compacted = true;
                outcome.imported = true;
            }
            Step::Compaction(revision) if !self.is_unwritten(revision) => {
                self.store.compact(revision)?;
                outcome.compacted = true;
            }
            Step::Leases(leases) if accepts_copies => {
                self.copy_leases(leases, state.phase() == Closing, now)
            }
            Step::Users(users) if accepts_copies => {
                self.auth = decode_users(users).ok_or(OUT_OF_DATE)?;
                state.has_users = true;
                outcome.auth = Some(AuthFact::Replaced);
            }

            // Reports of progress and of problems.
            Step::Comparison(comparison) => state.comparison = Some(comparison),
            Step::Problem(text) => set_problem(&mut state, text, false),
            Step::Outage(text) => set_problem(&mut state, text, true),
            Step::ReachedBy(member) => state.reached_by = if state.is_outage { member } else { 0 },
            Step::Divergence(text) => {
                state.divergence = text;
                clear_problem(&mut state);
            }
            Step::Written(revision) => state.written = state.written.max(revision),
            Step::Fenced(_) => {
                state.is_fenced = true;
                clear_problem(&mut state);
            }

            // The steps whose condition above does not hold.
            Step::SourceClusterId(_)
            | Step::Records(_)
            | Step::Imported(_)
            | Step::Compaction(_)
            | Step::Leases(_)
            | Step::Users(_) => return Err(OUT_OF_DATE),
        }

        if outcome.auth.is_some() || self.migration.get() != Some(&state) {
            self.migration.0 = Some(state);
            self.hash_cluster();
        }
        Ok(copying)
    }

    /// The state that a step of this epoch changes; `None` if the step is out of date.
    fn state_for(&self, epoch: u64, step: &Step) -> Option<MigrationState> {
        match (self.migration.0.clone(), step) {
            // Only a cluster that was never written to can begin to follow another.
            (None, &Step::Begin(nonce)) if self.store.revision() == 1 => {
                Some(MigrationState { epoch: 1, nonce, is_importing: true, ..Default::default() })
            }
            // An operator's command is valid in any epoch.
            (state, Step::Command(_)) => state,
            (state, _) => state.filter(|state| state.epoch == epoch),
        }
    }

    /// Records an operator's command for the leader to carry out. `Retire`, which makes this
    /// cluster stop serving for good, takes effect at once.
    fn begin_command(&self, state: &mut MigrationState, command: i32) -> Result<()> {
        if matches!(state.phase(), Closing | Returning) {
            return Err(Error::Migrating("another command is under way (migrate status)"));
        }
        let retires = command == i32::from(MigrationCommand::Retire);
        if retires && state.phase() == Following {
            return Err(Error::Migrating("the source serves already"));
        }

        next_epoch(state);
        state.command = command;
        state.command_term = self.applied().term;
        state.command_epoch = state.epoch;
        state.result = None;

        // `Retired` is final, because a source restored from a backup may serve at any time.
        if retires {
            state.set_phase(Retired);
            clear_problem(state);
            end_command(state, MigrationResult::default());
        }
        Ok(())
    }

    /// Changes the phase, if that transition is permitted now (see `docs/tutorials/switch.md`).
    fn enter_phase(
        &mut self,
        state: &mut MigrationState,
        to: PhaseChange,
        now: Duration,
    ) -> Result<()> {
        let has_complete_copy = !state.is_importing && state.divergence.is_empty();
        let all_confirmed = self.members.iter().all(|member| state.confirmed.contains(&member.id));
        let is_permitted = match (state.phase(), to.phase()) {
            (Following, Closing) | (Serving, Returning) => has_complete_copy,
            // Only logs of 0.3.0 go straight to `Finished`.
            (Closing, Serving | Finished) => has_complete_copy && all_confirmed,
            (Returning, Following) => has_complete_copy && state.written == self.store.revision(),
            (Closing, Following) | (Returning, Serving) | (Serving, Finished) => true,
            _ => false,
        };
        if !is_permitted {
            return Err(OUT_OF_DATE);
        }

        // At the switch both clusters are equal, so the write-back begins at this revision.
        if state.phase() == Closing && to.phase() != Following {
            state.switched_at = self.store.revision();
            state.written = self.store.revision();
        }
        if state.phase() != Serving && matches!(to.phase(), Serving | Finished) {
            // Restart all TTLs: until now, clients could not renew their leases in this cluster.
            let leases: Vec<_> = self.lessor.grants().collect();
            for (id, ttl, _) in leases {
                self.grant_again(id, ttl, now);
            }
        }

        state.set_phase(to.phase());
        clear_problem(state);
        next_epoch(state);
        if let Some(result) = to.result {
            end_command(state, result);
        }
        Ok(())
    }

    /// Grants a lease anew, and keeps its keys. An expiry of the earlier grant has no effect.
    fn grant_again(&mut self, id: i64, ttl: i64, now: Duration) {
        let keys = self.lessor.revoke(id).unwrap_or_default();
        let grant = Grant { id, index: self.applied().index };
        if self.supports_lease_id(id)
            && self.lessor.grant(grant, ttl.min(TTL_SECS_MAX), now).is_ok()
        {
            for key in &keys {
                self.lessor.attach(key, id);
            }
        }
    }

    /// Attaches a copied key to its lease, which may not have been copied yet.
    fn attach_copied(&mut self, key: &Bytes, id: i64, now: Duration) {
        if id == 0 || !self.supports_lease_id(id) {
            return;
        }

        if !self.lessor.exists(id) {
            self.grant_again(id, UNKNOWN_TTL_SECS, now);
        }
        self.lessor.attach(key, id);
    }

    /// Attaches the keys that were copied while the feature version allowed no negative lease ids.
    /// Otherwise they would never expire. This visits all keys, but only once in a cluster's life.
    pub(super) fn attach_keys_of_negative_leases(&mut self, now: Duration) {
        if self.migration.phase() == Finished {
            return;
        }

        for (key, id) in self.store.keys_of_negative_leases() {
            self.attach_copied(&key, id, now);
        }
    }

    /// Applies the grants and the ends of leases that were seen on the source.
    fn copy_leases(&mut self, leases: CopiedLeases, is_source_stopped: bool, now: Duration) {
        for lease in leases.granted {
            self.grant_again(lease.id, lease.ttl, now);
        }

        // While the source runs, a lease stays until the deletion of its keys has been copied too.
        for id in leases.ended {
            if is_source_stopped || self.lessor.keys(id).next().is_none() {
                let _unknown = self.lessor.revoke(id);
            }
        }
    }

    /// Accepts only valid records that continue the store. Only an import may leave gaps.
    fn check_records(&self, copied: CopiedRecords, is_importing: bool) -> Result<Copying> {
        let CopiedRecords { after, is_import, records } = copied;
        if after != self.store.revision() || is_import != is_importing {
            return Err(OUT_OF_DATE);
        }

        // Positions are (main, sub) revisions. The first record must begin a new main revision.
        let mut last_main = after;
        let mut last_sub = u32::MAX;
        let mut checked = Vec::with_capacity(records.len());
        for record in records {
            let kv = record.kv.ok_or(OUT_OF_DATE)?;
            let main = kv.mod_revision;
            let follows = (last_main, last_sub) < (main, record.sub)
                && record.sub < u32::MAX
                && (is_import || main <= last_main + 1);
            if !is_valid_record(&kv) || !follows {
                return Err(Error::Migrating("the source has sent a gap or an invalid record"));
            }

            last_main = main;
            last_sub = record.sub;
            checked.push((kv, record.sub));
        }
        Ok(Copying { records: checked.into_iter(), changes: Vec::new(), is_import })
    }

    /// Writes copied records, and subtracts them from `budget`. Returns whether all are written.
    pub(super) fn copy_on(
        &mut self,
        copying: &mut Copying,
        now: Duration,
        outcome: &mut Outcome,
        budget: &mut usize,
    ) -> bool {
        outcome.imported = copying.is_import;
        while *budget > 0 {
            let Some((kv, sub)) = copying.records.next() else { break };
            *budget -= 1;

            let (change, is_expected) = self.store.write_copied(&kv, sub);
            self.lessor.detach(&change.kv.key, change.prev_lease());
            self.attach_copied(&change.kv.key, kv.lease, now);

            // An import has gaps in its history, so it is neither checked nor shown to watchers.
            let revision = kv.mod_revision;
            if !copying.is_import {
                copying.changes.push(change);
                if !is_expected {
                    self.record_divergence(revision);
                }
            }

            // A revision becomes visible with its last record.
            let next = copying.records.as_slice().first();
            if next.is_none_or(|(next, _)| next.mod_revision != revision) {
                self.store.end_copied();
                let changes = Arc::new(std::mem::take(&mut copying.changes));
                if !copying.is_import {
                    outcome.revisions.push(RevisionChanges { revision, changes });
                }
            }
        }
        copying.records.as_slice().is_empty()
    }

    /// Records that the copy differs from the source, unless an earlier difference is recorded.
    fn record_divergence(&mut self, revision: i64) {
        if let Some(state) = &mut self.migration.0
            && state.divergence.is_empty()
        {
            state.divergence =
                format!("revision {revision} of the source does not follow from the copy");
            self.hash_cluster();
        }
    }
}

/// Whether the fields of a copied record are consistent. A version of 0 marks a tombstone.
fn is_valid_record(kv: &KeyValue) -> bool {
    if kv.version == 0 {
        kv.create_revision == 0 && kv.lease == 0 && kv.value.is_empty()
    } else {
        kv.version > 0 && (1..=kv.mod_revision).contains(&kv.create_revision)
    }
}

fn decode_users(users: Bytes) -> Option<AuthStore> {
    AuthStore::from_stored(&StoredAuth::decode(users).ok()?).ok()
}

/// Replaces the problem that the migration's status reports. An empty `text` means none.
fn set_problem(state: &mut MigrationState, text: String, is_outage: bool) {
    state.problem = text;
    state.is_outage = is_outage;
    state.reached_by = 0;
}

fn clear_problem(state: &mut MigrationState) {
    set_problem(state, String::new(), false);
}

/// Starts a new epoch, which invalidates the steps and confirmations of the previous one.
fn next_epoch(state: &mut MigrationState) {
    state.epoch += 1;
    state.confirmed.clear();
}

fn end_command(state: &mut MigrationState, result: MigrationResult) {
    state.set_command(MigrationCommand::NoCommand);
    state.result = Some(result);
}

#[cfg(test)]
mod tests;
