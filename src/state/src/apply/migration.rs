//! Applies the steps of a migration: copied data, commands, and changes of the phase.
//!
//! The leader decides each step in an epoch, and a later epoch refuses it. So a leader that was
//! deposed or paused can't complete an attempt that another one has given up.

use super::machine::{Copying, StateMachine};
use super::operations;
use super::outcome::{AuthFact, Outcome, RevisionChanges};
use super::request::Op;
use crate::auth::stored::StoredAuth;
use crate::auth::users::AuthStore;
use crate::lease::{Grant, TTL_SECS_MAX};
use bytes::Bytes;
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

/// The TTL of a lease that is known only from its keys, in seconds.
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
        let is_of_leases = matches!(op, Op::LeaseExpire(_) | Op::LeaseCheckpoint(_));
        if is_of_leases || operations::of(op).touches_data {
            self.migration.check_serving()?;
        }
        match op {
            Op::Compaction(request) if self.is_unwritten(request.revision) => {
                Err(Error::Migrating("this revision is not written back to the source yet"))
            }
            _ => Ok(()),
        }
    }

    /// Whether a compaction at this revision would overtake the write-back.
    pub fn is_unwritten(&self, revision: i64) -> bool {
        let is_after = |written| written < revision && revision <= self.store.revision();
        self.migration.written().is_some_and(is_after)
    }

    /// The last revision of which the store has all keys. A new import appends to the previous
    /// copy, which was compacted at its last revision beforehand. So that copy stays until the
    /// import ends.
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

    /// Applies a step. Records are only checked, and returned for `copy_on`.
    pub(super) fn migrate(
        &mut self,
        MigrationStep { epoch, step }: MigrationStep,
        now: Duration,
        outcome: &mut Outcome,
    ) -> Result<Option<Copying>> {
        let step = step.ok_or(OUT_OF_DATE)?;
        let mut state = self.state_for(epoch, &step).ok_or(OUT_OF_DATE)?;
        let copies = matches!(state.phase(), Following | Closing) && state.divergence.is_empty();
        let mut copying = None;
        match step {
            Step::Begin(_) => {}
            Step::Command(command) => self.begin_command(&mut state, command)?,
            Step::Result(result) => end_command(&mut state, result),
            Step::Enter(change) => self.enter(&mut state, change, now)?,
            Step::Confirm(member) if state.confirmed.contains(&member) => {}
            Step::Confirm(member) => state.confirmed.push(member),
            Step::SourceClusterId(id) if state.source_cluster_id == 0 => {
                state.source_cluster_id = id;
            }
            Step::Records(records) if copies => {
                state.is_importing |= records.is_import;
                copying = Some(self.check_records(records, state.is_importing)?);
            }
            Step::Imported(end) if copies => {
                self.store.end_import(end.revision, end.compact_revision);
                (state.is_importing, outcome.compacted, outcome.imported) = (false, true, true);
            }
            Step::Compaction(revision) if !self.is_unwritten(revision) => {
                self.store.compact(revision)?;
                outcome.compacted = true;
            }
            Step::Leases(leases) if copies => {
                self.copy_leases(leases, state.phase() == Closing, now)
            }
            Step::Users(users) if copies => {
                self.auth = decode_users(users).ok_or(OUT_OF_DATE)?;
                (state.has_users, outcome.auth) = (true, Some(AuthFact::Replaced));
            }
            Step::Comparison(comparison) => state.comparison = Some(comparison),
            Step::Problem(text) => set_problem(&mut state, text, false),
            Step::Outage(text) => set_problem(&mut state, text, true),
            Step::ReachedBy(member) => state.reached_by = if state.is_outage { member } else { 0 },
            Step::Divergence(text) => {
                state.divergence = text;
                set_problem(&mut state, String::new(), false);
            }
            Step::Written(revision) => state.written = state.written.max(revision),
            Step::Fenced(_) => {
                state.is_fenced = true;
                set_problem(&mut state, String::new(), false);
            }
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
            (None, &Step::Begin(nonce)) if self.store.revision() == 1 => {
                Some(MigrationState { epoch: 1, nonce, is_importing: true, ..Default::default() })
            }
            (state, Step::Command(_)) => state,
            (state, _) => state.filter(|state| state.epoch == epoch),
        }
    }

    fn begin_command(&self, state: &mut MigrationState, command: i32) -> Result<()> {
        if matches!(state.phase(), Closing | Returning) {
            return Err(Error::Migrating("another command is under way (migrate status)"));
        }
        let retires = command == i32::from(MigrationCommand::Retire);
        if retires && state.phase() == Following {
            return Err(Error::Migrating("the source serves already"));
        }

        next_epoch(state);
        (state.command, state.command_term) = (command, self.applied().term);
        (state.command_epoch, state.result) = (state.epoch, None);

        // No phase follows this one, because a restored source may serve at any time.
        if retires {
            state.set_phase(Retired);
            set_problem(state, String::new(), false);
            end_command(state, MigrationResult::default());
        }
        Ok(())
    }

    fn enter(&mut self, state: &mut MigrationState, to: PhaseChange, now: Duration) -> Result<()> {
        let is_whole = !state.is_importing && state.divergence.is_empty();
        let is_closed = self.members.iter().all(|member| state.confirmed.contains(&member.id));
        let is_permitted = match (state.phase(), to.phase()) {
            (Following, Closing) | (Serving, Returning) => is_whole,
            // Only logs of 0.3.0 go straight to `Finished`.
            (Closing, Serving | Finished) => is_whole && is_closed,
            (Returning, Following) => is_whole && state.written == self.store.revision(),
            (Closing, Following) | (Returning, Serving) | (Serving, Finished) => true,
            _ => false,
        };
        if !is_permitted {
            return Err(OUT_OF_DATE);
        }
        if state.phase() == Closing && to.phase() != Following {
            (state.switched_at, state.written) = (self.store.revision(), self.store.revision());
        }
        if state.phase() != Serving && matches!(to.phase(), Serving | Finished) {
            // Their clients could not renew them here.
            let leases: Vec<_> = self.lessor.grants().collect();
            leases.into_iter().for_each(|(id, ttl, _)| self.grant_again(id, ttl, now));
        }
        state.set_phase(to.phase());
        set_problem(state, String::new(), false);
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
            keys.iter().for_each(|key| self.lessor.attach(key, id));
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

    fn copy_leases(&mut self, leases: CopiedLeases, is_source_stopped: bool, now: Duration) {
        for lease in leases.granted {
            self.grant_again(lease.id, lease.ttl, now);
        }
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
        let (mut last, mut checked) = ((after, u32::MAX), Vec::with_capacity(records.len()));
        for record in records {
            let kv = record.kv.ok_or(OUT_OF_DATE)?;
            let at = (kv.mod_revision, record.sub);
            let is_valid = match kv.version {
                0 => kv.create_revision == 0 && kv.lease == 0 && kv.value.is_empty(),
                version => version > 0 && (1..=at.0).contains(&kv.create_revision),
            };
            let follows = last < at && at.1 < u32::MAX && (is_import || at.0 <= last.0 + 1);
            if !is_valid || !follows {
                return Err(Error::Migrating("the source has sent a gap or an invalid record"));
            }
            last = at;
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
            let revision = kv.mod_revision;
            if !copying.is_import {
                copying.changes.push(change);
                if !is_expected {
                    self.diverge(revision);
                }
            }
            let next = copying.records.as_slice().first();
            if next.is_none_or(|(next, _)| next.mod_revision != revision) {
                self.store.end_copied();
                let changes = Arc::new(std::mem::take(&mut copying.changes));
                let published = Some(RevisionChanges { revision, changes });
                outcome.revisions.extend(published.filter(|_| !copying.is_import));
            }
        }
        copying.records.as_slice().is_empty()
    }

    fn diverge(&mut self, revision: i64) {
        if let Some(state) = self.migration.0.as_mut().filter(|state| state.divergence.is_empty()) {
            state.divergence =
                format!("revision {revision} of the source does not follow from the copy");
            self.hash_cluster();
        }
    }
}

fn decode_users(users: Bytes) -> Option<AuthStore> {
    AuthStore::from_stored(&StoredAuth::decode(users).ok()?).ok()
}

fn set_problem(state: &mut MigrationState, text: String, is_outage: bool) {
    (state.problem, state.is_outage, state.reached_by) = (text, is_outage, 0);
}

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
