//! `StateMachine`: the replicated state, and how it applies log entries.

use super::outcome::{AuthEvent, LeaseEvent, Outcome, Response, RevisionChanges};
use super::permission::Authorizer;
use super::request::{self, Op};
use super::{lineage, operations};
use crate::alarm::Alarms;
use crate::auth::identity::Identity;
use crate::auth::users::AuthStore;
use crate::lease::{Grant, Lessor};
use crate::membership::Members;
use crate::mvcc::change::Change;
use crate::mvcc::store::Store;
use crate::mvcc::txn::{Transaction, Written};
use crate::work::charge;
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::{AlarmMember, AlarmType};
use detcd_proto::{Error, Result, etcdserverpb as api, raftpb};
use detcd_raft::{Anchor, Entry, EntryKind, Index, Lineage, Origin, Term, TermStart};
use prost::Message;
use sha1::{Digest, Sha1};
use std::time::Duration;
use std::vec::IntoIter;

/// The last log entry that a state machine has applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The entry's index, or 0 if nothing has been applied.
    pub index: Index,
    /// The entry's term.
    pub term: Term,
}

/// Why a committed entry can't be applied.
#[derive(Debug, thiserror::Error)]
pub enum InvalidEntry {
    /// The entry's term is lower than the previous entry's.
    #[error("its term {term} follows term {applied_term}")]
    TermDecreased {
        /// The term of the entry.
        term: Term,
        /// The term of the last applied entry.
        applied_term: Term,
    },
    /// A normal entry is not an encoded request.
    #[error(transparent)]
    BadRequest(#[from] prost::DecodeError),
    /// The request's operation is missing or unknown to this build.
    #[error("unknown operation")]
    UnknownOperation,
    /// A membership change can't be decoded, or has an invalid kind.
    #[error("not a valid membership change")]
    BadConfChange,
}

/// An entry that is being applied.
pub struct ApplyingEntry {
    /// The feature version that the operation requires (see `operations`) or enables.
    pub feature_version: u32,
    position: Position,
    /// Set if the entry begins a term.
    term_start: Option<TermStart>,
    /// The history's origin after the entry.
    origin: Option<Origin>,
    now: Duration,
    outcome: Outcome,
    identity: Identity,
    work: RemainingWork,
}

/// The remaining work for an entry.
enum RemainingWork {
    Nothing,
    /// An operation that has not begun.
    Op(Op),
    ConfChange(raftpb::ConfChange),
    // The following kinds can touch any number of keys, so they are executed in bounded steps.
    Write(Box<Write>),
    RevokeLeases(RevokeLeases),
}

/// Whether `apply_op` finished an operation.
enum Progress {
    Complete(Response),
    /// The operation continues in bounded steps.
    Remaining(RemainingWork),
}

impl Progress {
    fn write(transaction: Transaction) -> Progress {
        Progress::Remaining(RemainingWork::Write(Box::new(Write {
            transaction,
            detached_count: 0,
        })))
    }
}

/// A transaction or range deletion in progress.
struct Write {
    transaction: Transaction,
    /// The number of its changes that `detach_keys_incrementally` has already applied to the
    /// leases.
    detached_count: usize,
}

/// Leases being revoked in sequence. Each lease's keys are deleted in a separate revision.
struct RevokeLeases {
    ids: IntoIter<i64>,
    /// The lease whose keys are being deleted.
    revoking: Option<RevokingLease>,
    /// Whether the leases expired, as opposed to being revoked by a client.
    expired: bool,
}

/// A lease that has been removed from the lessor and whose keys are still being deleted.
struct RevokingLease {
    id: i64,
    deletion: Transaction,
}

/// The replicated state, which is fully determined by the log.
///
/// Invariants:
/// - Two members at the same `applied` index have equal `state_hash`es. One member cannot assert
///   this, so the server compares hashes with its peers.
/// - Between entries, a key is attached to the lease that its latest version refers to, if that
///   lease exists. Below `ATTACHED_ORPHANS`, a key that was restored without its lease is exempt.
pub struct StateMachine {
    /// Keys and their history.
    pub store: Store,
    /// Leases.
    pub lessor: Lessor,
    /// Cluster membership.
    pub members: Members,
    /// The raised alarms.
    pub alarms: Alarms,
    /// Users, roles and permissions.
    pub auth: AuthStore,
    /// The terms and stamps of the applied entries, as far as this member knows them.
    pub lineage: Lineage,
    applied: Position,
    is_lost: bool,
    /// Whether an entry is partially applied.
    is_within_entry: bool,
    /// The part of the state hash for everything but keys and leases. It is cached, because it
    /// changes rarely.
    cluster_hash: u64,
}

impl StateMachine {
    /// The memory used by keys, versions and leases, which unlike values cannot be evicted. This
    /// figure differs between members, so applying an entry must never depend on it.
    pub fn key_memory_bytes(&self) -> usize {
        self.store.key_memory_bytes() + self.lessor.memory_bytes()
    }

    /// The work done on the store, the leases and the auth store since the last call, in keys.
    #[inline]
    pub fn take_work(&self) -> u64 {
        self.store.take_work() + self.lessor.work.take() + self.auth.work.take()
    }

    /// The part of the next `take_work` that the store does not deduct from a budget itself.
    fn work_outside_store(&self) -> u64 {
        self.lessor.work.pending() + self.auth.work.pending()
    }

    /// A state machine that has applied no entry.
    pub fn new(store: Store, lessor: Lessor, members: Members, alarms: Alarms) -> StateMachine {
        StateMachine::at(Position::default(), store, lessor, members, alarms)
    }

    /// A state machine that has already applied the log up to `applied`.
    pub fn at(
        applied: Position,
        store: Store,
        lessor: Lessor,
        members: Members,
        alarms: Alarms,
    ) -> StateMachine {
        let mut machine = StateMachine {
            store,
            lessor,
            members,
            alarms,
            auth: AuthStore::default(),
            lineage: Lineage::default(),
            applied,
            is_lost: false,
            is_within_entry: false,
            cluster_hash: 0,
        };
        machine.hash_cluster();
        machine
    }

    /// Creates a placeholder for a lost state, to be replaced later. No entry is ever applied to
    /// it. `members` is the membership that is still known.
    pub fn lost(applied: Position, members: Members, min_ttl_secs: i64) -> StateMachine {
        let store = Store::new();
        let lessor = Lessor::new(min_ttl_secs);
        let machine = StateMachine::at(applied, store, lessor, members, Alarms::default());
        StateMachine { is_lost: true, ..machine }
    }

    /// Marks this state as lost because it is missing a value that no other member can supply.
    pub fn mark_lost(&mut self) {
        self.is_lost = true;
    }

    /// Whether this is only a placeholder for a lost state.
    pub fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// The last applied entry.
    pub fn applied(&self) -> Position {
        self.applied
    }

    /// Names the last applied entry across histories.
    pub fn anchor(&self) -> Anchor {
        self.lineage.anchor(self.applied.index, self.applied.term)
    }

    /// Whether `other` is known to belong to another history than the applied entries.
    pub fn contradicts(&self, other: Anchor) -> bool {
        self.lineage.contradicts(self.anchor(), other)
    }

    /// An order-independent hash of everything replicated. Deadlines are not part of it.
    pub fn state_hash(&self) -> u64 {
        self.store
            .state_hash()
            .wrapping_add(self.lessor.state_hash())
            .wrapping_add(self.cluster_hash)
    }

    /// Recomputes `cluster_hash`. Must be called after every change to the membership, the alarms,
    /// the auth store or the jumps.
    pub(super) fn hash_cluster(&mut self) {
        let mut hash = Sha1::new();
        hash.update(self.members.encode());
        for alarm in self.alarms.list(AlarmType::None) {
            hash.update(alarm.member_id.to_be_bytes());
            hash.update(alarm.alarm.to_be_bytes());
        }

        // All members switch at the entry that raises the feature version, so they still agree.
        if self.members.feature_version() >= operations::INCREMENTAL_AUTH_HASH {
            hash.update(self.auth.state_hash().to_be_bytes());
        } else {
            hash.update(self.auth.to_stored().encode_to_vec());
        }

        // Both are empty until they are used, so members of older versions compute the same hash.
        hash.update(self.store.jumps().encode_to_vec());
        hash.update(self.alarms.encode_held());

        let digest = hash.finalize();
        self.cluster_hash =
            u64::from_be_bytes(digest[..8].try_into().expect("a SHA-1 has twenty bytes"));
    }

    /// Whether the cluster's feature version allows this lease ID.
    fn supports_lease_id(&self, id: i64) -> bool {
        operations::feature_version_of_lease(id) <= self.members.feature_version()
    }

    /// Whether a key that was restored without its lease is attached to a lease with the same ID.
    fn attaches_orphans(&self) -> bool {
        self.members.feature_version() >= operations::ATTACHED_ORPHANS
    }

    /// Builds a response that lists all members.
    fn member_list(&self) -> Response {
        Response::Members(self.members.iter().cloned().collect())
    }

    /// Applies the next entry in a single step. Intended for tests.
    pub fn apply(&mut self, entry: &Entry, now: Duration) -> Outcome {
        let mut applying = self.begin(entry, now).expect("tests apply valid entries");
        let mut budget = usize::MAX;
        let outcome =
            self.resume_apply(&mut applying, &mut budget).expect("all values are in memory");
        outcome.expect("the budget is unlimited")
    }

    /// Skips `count` entries that can't be read. Only for salvaging a backup: the result is a state
    /// that the cluster never had.
    ///
    /// Assumes that each lost entry created one revision, as most do. If so, later transactions
    /// that compare the revisions of other keys keep their original outcomes.
    pub fn skip_lost_entries(&mut self, count: u64) {
        self.applied.index += count;
        self.store.skip_revisions(count);
    }

    /// Starts applying the next entry. Call `resume_apply` to do the work.
    ///
    /// `now` is this member's monotonic time, which is used only to set lease deadlines.
    ///
    /// # Errors
    ///
    /// Fails if the entry is corrupt or was written by a later version. The caller must stop,
    /// because skipping the entry could make this member diverge from the others.
    pub fn begin(
        &self,
        entry: &Entry,
        now: Duration,
    ) -> std::result::Result<ApplyingEntry, InvalidEntry> {
        assert!(!self.is_lost, "entry {} is applied to a lost state", entry.index);
        assert_eq!(
            entry.index,
            self.applied.index + 1,
            "entry {} does not follow the applied index {}",
            entry.index,
            self.applied.index
        );
        if entry.term < self.applied.term {
            return Err(InvalidEntry::TermDecreased {
                term: entry.term,
                applied_term: self.applied.term,
            });
        }

        let (id, identity, work) = match entry.kind {
            EntryKind::Normal if lineage::is_no_op(entry) => {
                (0, Identity::Server, RemainingWork::Nothing)
            }
            EntryKind::Normal => {
                let request = request::try_decode(&entry.data)?;
                let identity = request::identity(&request);
                let op = request.op.ok_or(InvalidEntry::UnknownOperation)?;
                // Any other kind would change the voters without a ConfChange entry. An update
                // without a member, which earlier versions could log, fails harmlessly in apply.
                if let Op::MemberUpdate(change) = &op
                    && change.member.is_some()
                    && change.kind() != raftpb::ConfChangeKind::Update
                {
                    return Err(InvalidEntry::BadConfChange);
                }
                (request.id, identity, RemainingWork::Op(op))
            }
            EntryKind::ConfChange => {
                // The proposing member has already authorized the caller.
                let change = request::try_decode_conf_change(&entry.data);
                let change = change.ok_or(InvalidEntry::BadConfChange)?;
                (change.id, Identity::Server, RemainingWork::ConfChange(change))
            }
        };

        let mut outcome = Outcome::of(id);
        // 1 is the initial feature version, which suffices for entries without an operation.
        let mut feature_version = 1;
        let mut origin = self.lineage.origin;
        if let RemainingWork::Op(op) = &work {
            let operation = operations::of(op);
            outcome.op = operation.name;
            outcome.touches_data = operation.touches_data;
            feature_version = operations::feature_version_needed(op);
            origin = lineage::origin_after(origin, &entry.data, op);
        }

        let position = Position { index: entry.index, term: entry.term };
        let term_start = TermStart::of(self.applied.term, entry);
        Ok(ApplyingEntry {
            feature_version,
            position,
            term_start,
            origin,
            now,
            outcome,
            identity,
            work,
        })
    }

    /// Continues applying an entry, and returns the outcome once it is fully applied. Until then,
    /// readers see the previous revision. Each key, lease or permission that is examined or changed
    /// is deducted from `budget`, which must be nonzero.
    ///
    /// # Errors
    ///
    /// The only error is `Unreadable`, returned if the entry depends on a value that this member
    /// can't currently read. Call again to retry.
    pub fn resume_apply(
        &mut self,
        applying: &mut ApplyingEntry,
        budget: &mut usize,
    ) -> Result<Option<Outcome>> {
        // Operations read their own entry's index and term from `applied`, so advance it now and
        // roll it back if the entry does not complete in this call.
        let previous = std::mem::replace(&mut self.applied, applying.position);
        let work_before = self.work_outside_store();
        let executed = self.execute_entry(applying, budget);
        charge(budget, self.work_outside_store() - work_before);

        let result = match executed {
            Ok(Some(response)) => Ok(response),
            Ok(None) => {
                self.applied = previous;
                // A transaction that is still evaluating its compares has changed nothing yet.
                self.is_within_entry = self.store.is_writing()
                    || matches!(applying.work, RemainingWork::RevokeLeases(_));
                return Ok(None);
            }
            Err(Error::Unreadable) => {
                self.applied = previous;
                return Err(Error::Unreadable);
            }
            Err(error) => {
                assert!(error.is_deterministic(), "apply failed with the local failure {error:?}");
                Err(error)
            }
        };

        self.is_within_entry = false;
        self.lineage.origin = applying.origin;
        if let Some(start) = applying.term_start {
            self.lineage.push(start);
        }
        let outcome = std::mem::replace(&mut applying.outcome, Outcome::of(0));
        Ok(Some(Outcome { result, ..outcome }))
    }

    /// Whether an entry is partially applied, in which case the state must not be saved or
    /// compared.
    pub fn is_within_entry(&self) -> bool {
        self.is_within_entry
    }

    /// Checks that no alarm blocks a request and that the caller is authorized. The result must
    /// depend only on replicated state, because a local setting would make members diverge.
    fn check_allowed(&self, op: &Op, identity: &Identity) -> Result<()> {
        let operation = operations::of(op);
        if self.alarms.is_raised(AlarmType::Corrupt) && operation.touches_data {
            return Err(Error::Corrupt);
        }
        if self.alarms.is_raised(AlarmType::Nospace) && operation.cost.bytes() > 0 {
            return Err(Error::NoSpace);
        }

        let authorizer = self.authorizer(identity);
        authorizer.check(&operation.required_access)?;
        if let Op::LeaseGrant(grant) = op
            && self.attaches_orphans()
        {
            authorizer.check_orphans(grant.id)?;
        }
        Ok(())
    }

    /// Returns an authorizer that checks `identity` against the current state.
    pub fn authorizer<'a>(&'a self, identity: &'a Identity) -> Authorizer<'a> {
        Authorizer { auth: &self.auth, lessor: &self.lessor, identity }
    }

    /// Checks that reads are allowed.
    ///
    /// # Errors
    ///
    /// Returns `Corrupt` while the CORRUPT alarm is raised.
    pub fn check_readable(&self) -> Result<()> {
        if self.alarms.is_raised(AlarmType::Corrupt) { Err(Error::Corrupt) } else { Ok(()) }
    }

    /// Executes an entry, or a part of it. Returns `None` if the entry is not complete.
    fn execute_entry(
        &mut self,
        applying: &mut ApplyingEntry,
        budget: &mut usize,
    ) -> Result<Option<Response>> {
        let ApplyingEntry { now, outcome, identity, work, .. } = applying;
        if let RemainingWork::Op(op) = work {
            self.check_allowed(op, identity)?;
        }

        // A put with `ignore_value` fails if the current value must first be read from disk. It
        // stays in `work`, so that the next call can retry it.
        if let RemainingWork::Op(Op::Put(request)) = work {
            let written = self.store.put(request, &|lease| self.lessor.exists(lease))?;
            if written.changes_lease_keys {
                self.reattach_keys(&written.changes);
            }
            return Ok(Some(self.finish_write(written, outcome)));
        }

        // Simple entries complete here. The rest leave work to be done incrementally.
        *work = match std::mem::replace(work, RemainingWork::Nothing) {
            RemainingWork::Nothing => return Ok(Some(Response::Done)),
            RemainingWork::ConfChange(change) => {
                return self.apply_conf_change(change, outcome).map(Some);
            }
            RemainingWork::Op(op) => match self.apply_op(op, identity, *now, outcome)? {
                Progress::Complete(response) => return Ok(Some(response)),
                Progress::Remaining(remaining) => remaining,
            },
            in_progress @ (RemainingWork::Write(_) | RemainingWork::RevokeLeases(_)) => in_progress,
        };

        match work {
            RemainingWork::Write(write) => self.resume_write(write, outcome, budget),
            RemainingWork::RevokeLeases(leases) => Ok(self.revoke_leases(leases, outcome, budget)),
            RemainingWork::Nothing | RemainingWork::Op(_) | RemainingWork::ConfChange(_) => {
                unreachable!("done above")
            }
        }
    }

    /// Continues a transaction or range deletion: executes one step in the store, and then updates
    /// the leases of the changed keys. Returns `None` if `budget` runs out first.
    fn resume_write(
        &mut self,
        write: &mut Write,
        outcome: &mut Outcome,
        budget: &mut usize,
    ) -> Result<Option<Response>> {
        let lease_exists = |lease| self.lessor.exists(lease);
        match self.store.resume_write(&mut write.transaction, &lease_exists, budget)? {
            Some(written) => {
                if written.changes_lease_keys {
                    self.reattach_keys(&written.changes[write.detached_count..]);
                }
                Ok(Some(self.finish_write(written, outcome)))
            }
            None => {
                self.detach_keys_incrementally(write);
                Ok(None)
            }
        }
    }

    /// Detaches the keys that an unfinished write has changed so far, so that the last step of a
    /// large deletion does not have to detach them all.
    ///
    /// Permission checks read a lease's keys between steps. If the write also attaches keys, they
    /// could find a set that the lease has neither before nor after the write, so such a write
    /// updates all leases in its last step.
    fn detach_keys_incrementally(&mut self, write: &mut Write) {
        if write.transaction.attaches_keys() {
            return;
        }
        let changes = write.transaction.changes();
        self.reattach_keys(&changes[write.detached_count..]);
        write.detached_count = changes.len();
    }

    /// Applies an operation, or begins one that takes several steps. The match has no wildcard, so
    /// a new operation does not compile until it has an effect here.
    fn apply_op(
        &mut self,
        op: Op,
        identity: &Identity,
        now: Duration,
        outcome: &mut Outcome,
    ) -> Result<Progress> {
        let response = match op {
            Op::Put(_) => unreachable!("`execute_entry` applies a put"),
            Op::DeleteRange(request) => return Ok(Progress::write(Transaction::deletion(request))),
            Op::Txn(request) => return Ok(Progress::write(Transaction::new(request))),
            Op::Compaction(request) => self.compact(request.revision, outcome)?,

            Op::LeaseGrant(request) => self.grant_lease(request.id, request.ttl, now, outcome)?,
            Op::LeaseRevoke(request) => return self.begin_revoke(request.id),
            Op::LeaseExpire(expire) => return Ok(self.begin_expiry(expire)),
            Op::LeaseCheckpoint(checkpoint) => self.checkpoint_leases(checkpoint),

            Op::Alarm(request) => self.alarm(&request, identity),
            Op::MemberAttributes(attributes) => self.set_member_attributes(&attributes),
            Op::ClusterVersion(version) => self.set_cluster_version(&version, outcome),
            Op::Downgrade(downgrade) => self.set_downgrade(&downgrade),
            Op::MemberUpdate(change) => self.apply_conf_change(change, outcome)?,

            Op::AuthToken(request) => self.authenticate(request, outcome)?,
            Op::AuthEnable(_) => self.change_auth(outcome, AuthStore::enable)?,
            Op::AuthDisable(_) => {
                self.auth.disable();
                self.finish_auth_change(AuthEvent::Disabled, outcome)
            }
            Op::AuthUserAdd(user) => self.apply_additive_auth(|auth| {
                auth.add_user(&user.name, user.hashed_password.into(), user.options)
            })?,
            Op::AuthUserDelete(user) => {
                self.auth.delete_user(&user.name)?;
                self.finish_auth_change(AuthEvent::TokensRevoked(user.name), outcome)
            }
            Op::AuthUserChangePassword(user) => {
                self.auth.change_password(&user.name, user.hashed_password.into())?;
                self.finish_auth_change(AuthEvent::TokensRevoked(user.name), outcome)
            }
            Op::AuthUserGrantRole(grant) => {
                self.apply_additive_auth(|auth| auth.grant_role(&grant.user, &grant.role))?
            }
            Op::AuthUserRevokeRole(revoke) => {
                self.change_auth(outcome, |auth| auth.revoke_role(&revoke.name, &revoke.role))?
            }
            Op::AuthRoleAdd(role) => self.apply_additive_auth(|auth| auth.add_role(&role.name))?,
            Op::AuthRoleDelete(role) => {
                self.change_auth(outcome, |auth| auth.delete_role(&role.role))?
            }
            Op::AuthRoleGrantPermission(grant) => self.change_auth(outcome, |auth| {
                auth.grant_permission(&grant.name, grant.perm.as_ref())
            })?,
            Op::AuthRoleRevokePermission(revoke) => self.change_auth(outcome, |auth| {
                auth.revoke_permission(&revoke.role, &revoke.key, &revoke.range_end)
            })?,
        };
        Ok(Progress::Complete(response))
    }

    fn compact(&mut self, revision: i64, outcome: &mut Outcome) -> Result<Response> {
        self.store.compact(revision)?;
        outcome.compacted = true;
        Ok(Response::Compaction(api::CompactionResponse { header: self.header() }))
    }

    fn set_member_attributes(&mut self, attributes: &raftpb::MemberAttributes) -> Response {
        self.members.set_attributes(attributes);
        self.hash_cluster();
        Response::Done
    }

    /// Sets the cluster version unless it is empty, raises the feature version, and jumps.
    fn set_cluster_version(
        &mut self,
        version: &raftpb::ClusterVersion,
        outcome: &mut Outcome,
    ) -> Response {
        if version.jump_revision > 0 && (version.is_forced || self.store.jumps().is_pending) {
            self.store.jump(version.jump_revision);
            outcome.jumped = true;
        }
        if !version.version.is_empty() {
            self.members.set_cluster_version(&version.version);
        }
        self.members.raise_feature_version(version.feature_version);
        if self.attaches_orphans() {
            self.lessor.attach_all_orphans();
        }
        self.hash_cluster();
        Response::Done
    }

    /// Starts or cancels a downgrade.
    fn set_downgrade(&mut self, downgrade: &raftpb::Downgrade) -> Response {
        let target = if downgrade.enabled { &*downgrade.target_version } else { "" };
        self.members.set_downgrade_target(target);
        self.hash_cluster();
        Response::Done
    }

    /// Issues a token to a user. The token ends with this entry's index, so that a member that has
    /// not yet applied the entry can tell that the token may be valid.
    fn authenticate(
        &mut self,
        request: raftpb::AuthToken,
        outcome: &mut Outcome,
    ) -> Result<Response> {
        // The user may have been deleted, or auth disabled, since the password was checked.
        self.auth.password_of(&request.username)?;

        let token = format!("{}.{}", request.token, self.applied.index);
        outcome.auth = Some(AuthEvent::TokenIssued {
            user: request.username,
            token: token.clone(),
            issued_at_ms: request.issued_at_ms,
        });
        Ok(Response::Token(token))
    }

    /// Applies an auth change that can only permit more, so no watcher needs to be reauthorized.
    fn apply_additive_auth(
        &mut self,
        change: impl FnOnce(&mut AuthStore) -> Result<()>,
    ) -> Result<Response> {
        change(&mut self.auth)?;
        self.hash_cluster();
        Ok(Response::Done)
    }

    /// Applies a user, role or permission change that does not revoke any tokens.
    fn change_auth(
        &mut self,
        outcome: &mut Outcome,
        change: impl FnOnce(&mut AuthStore) -> Result<()>,
    ) -> Result<Response> {
        change(&mut self.auth)?;
        Ok(self.finish_auth_change(AuthEvent::Changed, outcome))
    }

    /// Records an auth store change in `outcome` and updates the state hash.
    fn finish_auth_change(&mut self, fact: AuthEvent, outcome: &mut Outcome) -> Response {
        outcome.auth = Some(fact);
        self.hash_cluster();
        Response::Done
    }

    /// Builds a response header with only the revision set. The member that received the request
    /// fills in the rest.
    fn header(&self) -> Option<api::ResponseHeader> {
        Some(api::ResponseHeader { revision: self.store.revision(), ..Default::default() })
    }

    /// Moves the keys of these changes from their previous leases to their new ones.
    fn reattach_keys(&mut self, changes: &[Change]) {
        for change in changes {
            let old_lease = change.prev_lease();
            let new_lease = if change.deleted { 0 } else { change.kv.lease };
            if old_lease != new_lease {
                self.lessor.detach(&change.kv.key, old_lease);
                self.lessor.attach(&change.kv.key, new_lease);
            }
        }
    }

    /// Completes a write, and reports its changes for watchers.
    fn finish_write(&mut self, written: Written, outcome: &mut Outcome) -> Response {
        let Written { changes, response, .. } = written;
        if !changes.is_empty() {
            let revision = self.store.revision();
            outcome.revisions.push(RevisionChanges { revision, changes });
        }
        Response::Written(Box::new(response))
    }

    fn grant_lease(
        &mut self,
        id: i64,
        ttl: i64,
        now: Duration,
        outcome: &mut Outcome,
    ) -> Result<Response> {
        // Earlier versions logged grants with a negative ID and rejected them during apply.
        // Replaying their logs must give the same result.
        if !self.supports_lease_id(id) {
            return Err(Error::LeaseNotFound);
        }

        let grant = Grant { id, index: self.applied.index };
        let ttl = self.lessor.grant(grant, ttl, now)?;
        if self.attaches_orphans() {
            self.lessor.attach_orphans(id);
        }
        outcome.leases.push(LeaseEvent::Granted { id, ttl });

        let header = self.header();
        Ok(Response::LeaseGrant(api::LeaseGrantResponse { header, id, ttl, ..Default::default() }))
    }

    /// Starts revoking a lease. `revoke_leases` deletes its keys.
    fn begin_revoke(&mut self, id: i64) -> Result<Progress> {
        let revoking = Some(self.remove_lease(id)?);
        let leases = RevokeLeases { ids: Vec::new().into_iter(), revoking, expired: false };
        Ok(Progress::Remaining(RemainingWork::RevokeLeases(leases)))
    }

    /// Selects the expired leases for `revoke_leases` to revoke.
    fn begin_expiry(&mut self, expire: raftpb::LeaseExpire) -> Progress {
        let ids = self.expired(expire).into_iter();
        Progress::Remaining(RemainingWork::RevokeLeases(RevokeLeases {
            ids,
            revoking: None,
            expired: true,
        }))
    }

    /// Removes a lease from the lessor, and prepares the deletion of its keys.
    fn remove_lease(&mut self, id: i64) -> Result<RevokingLease> {
        let keys = self.lessor.revoke(id)?;
        Ok(RevokingLease { id, deletion: Transaction::deletion_of(keys) })
    }

    /// Revokes leases, deleting each lease's keys in a single revision. A lease without keys
    /// creates no revision. Returns `None` if `budget` runs out first.
    fn revoke_leases(
        &mut self,
        leases: &mut RevokeLeases,
        outcome: &mut Outcome,
        budget: &mut usize,
    ) -> Option<Response> {
        let expired = leases.expired;
        loop {
            if let Some(lease) = &mut leases.revoking {
                // Only puts check whether a lease exists, so the callback is unused.
                let step = self.store.resume_write(&mut lease.deletion, &|_| false, budget);
                // `?` returns if the budget has run out. The next call resumes this deletion.
                let written = step.expect("a deletion is never rejected")?;
                let keys = written.changes.len();
                self.finish_write(written, outcome);

                let revision = self.store.revision();
                outcome.leases.push(LeaseEvent::Ended { id: lease.id, keys, revision, expired });
            }

            let Some(id) = leases.ids.next() else { break };
            // An ID without a lease is skipped.
            leases.revoking = self.remove_lease(id).ok();
            if *budget == 0 {
                return None;
            }
            *budget -= 1;
        }

        leases.revoking = None;
        if expired {
            Some(Response::Done)
        } else {
            Some(Response::LeaseRevoke(api::LeaseRevokeResponse { header: self.header() }))
        }
    }

    /// Returns the IDs of the leases that an expiry entry revokes. The entry is ignored if it was
    /// appended in a different term from the one in which the leader decided on it, because a later
    /// leader may have renewed the leases (etcd issues 12528 and 15247). It is also ignored before
    /// a pending jump, because its deletions would reuse revisions.
    fn expired(&mut self, expire: raftpb::LeaseExpire) -> Vec<i64> {
        let grants = expire.ids.into_iter().zip(expire.granted_at);
        let mut due: Vec<Grant> = grants.map(|(id, index)| Grant { id, index }).collect();
        if self.store.jumps().is_pending || expire.term != self.applied.term {
            self.lessor.retry_expirations(&due);
            return Vec::new();
        }

        // While the proposal was in flight, a client may have revoked a lease and granted another
        // one with the same ID.
        due.retain(|grant| self.lessor.is_current_grant(*grant));
        due.into_iter().map(|grant| grant.id).collect()
    }

    /// Records remaining lease TTLs, unless they were measured in a different term.
    fn checkpoint_leases(&mut self, checkpoint: raftpb::LeaseCheckpoint) -> Response {
        if checkpoint.term == self.applied.term {
            for lease in checkpoint.leases {
                let grant = Grant { id: lease.id, index: lease.granted_at };
                self.lessor.checkpoint(grant, lease.remaining_ttl);
            }
        }
        Response::Done
    }

    /// Lists, raises or disarms alarms, and returns the alarms concerned.
    fn alarm(&mut self, request: &api::AlarmRequest, identity: &Identity) -> Response {
        let is_by_client = *identity != Identity::Server;
        let member_id = request.member_id;
        let kind = request.alarm();
        let affected = vec![AlarmMember { member_id, alarm: kind.into() }];
        let alarms = match request.action() {
            AlarmAction::Get => self.alarms.list(kind),
            AlarmAction::Activate => {
                self.alarms.activate(member_id, kind);
                if is_by_client && self.members.feature_version() >= operations::HELD_ALARMS {
                    self.alarms.hold(member_id, kind);
                }
                affected
            }
            // The member proposed this before it had applied the client's request.
            AlarmAction::Deactivate if !is_by_client && self.alarms.is_held(member_id, kind) => {
                Vec::new()
            }
            AlarmAction::Deactivate => {
                let was_raised = self.alarms.deactivate(member_id, kind);
                if was_raised { affected } else { Vec::new() }
            }
        };

        self.hash_cluster();
        Response::Alarms(api::AlarmResponse { header: self.header(), alarms })
    }

    /// Validates and applies a membership change, and returns the new member list.
    fn apply_conf_change(
        &mut self,
        change: raftpb::ConfChange,
        outcome: &mut Outcome,
    ) -> Result<Response> {
        // The learner limit is a local setting, so it is checked before proposing and not here.
        self.members.validate(&change, usize::MAX)?;
        self.members.apply(&change);
        outcome.conf_change = Some(change);
        self.hash_cluster();
        Ok(self.member_list())
    }
}

#[cfg(test)]
mod tests;
