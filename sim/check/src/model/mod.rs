//! The state of the model after each entry of the log, and the responses that follow from it.

pub mod callers;
pub mod users;
pub mod validation;

use crate::history::calls::{Request, Response};
use crate::history::{Context, Entry, History};
use crate::model::users::{Users, require};
use crate::model::validation::as_op;
use bytes::Bytes;
use detcd_proto::authpb::permission::Type;
use detcd_proto::authpb::permission::Type::{Read, Write};
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::*;
use detcd_proto::raftpb::request::Op;
use detcd_proto::v3electionpb::{ProclaimRequest, ResignRequest};
use detcd_proto::{Error, raftpb};
use kv_model::{Keys, Revisions};
use sim_machine::secrets::is_hash_of;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

const LEASE_TTL_SECS_MAX: i64 = 9_000_000_000;

/// The expected response without its header, or the list of acceptable errors.
pub(crate) type Expected = Result<Response, Vec<Error>>;

/// The state after one log entry. Its keys are those of `Model::keys` at `revisions.newest`.
#[derive(Clone)]
pub(crate) struct State {
    pub revisions: Revisions,
    /// The existing leases, by ID.
    pub leases: Rc<BTreeMap<i64, GrantedLease>>,
    pub auth: Rc<Users>,
    /// The active alarms, each as its `AlarmType` and a member ID.
    pub alarms: Rc<BTreeSet<(i32, u64)>>,
    /// The member IDs of the NOSPACE alarms that only a client can disarm.
    held_alarms: Rc<BTreeSet<u64>>,
    feature_version: u32,
    /// Whether the cluster was restored, and its revision has not jumped yet.
    is_jump_pending: bool,
}

#[derive(Clone, Copy)]
pub(crate) struct GrantedLease {
    pub ttl_secs: i64,
    /// The index of the log entry that granted the lease.
    grant_index: u64,
}

/// A client request in the log, with the response that the model gives to it.
pub(crate) struct LoggedWrite {
    pub request: Request,
    pub expected: Expected,
}

/// A read or a write of a key range, for which the caller needs a permission.
struct Access {
    kind: Type,
    key: Bytes,
    range_end: Bytes,
}

impl Access {
    fn new(kind: Type, key: &Bytes, range_end: &Bytes) -> Access {
        Access { kind, key: key.clone(), range_end: range_end.clone() }
    }

    /// A read of all keys below `NAME/`. (`0` is the byte after `/`.)
    fn read_queue(name: &[u8]) -> Access {
        Access::new(Read, &[name, b"/"].concat().into(), &[name, b"0"].concat().into())
    }
}

/// The key that represents the holder of `lease` in the queue of a lock or an election.
pub fn queue_key(name: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    [name, format!("/{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
}

/// The identity of a caller, according to its auth token.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Identity<'a> {
    Anonymous,
    InvalidToken,
    User(&'a str),
}

/// A reference implementation of the API that remembers all of its past states.
pub(crate) struct Model {
    pub keys: Keys,
    /// `states[i]` is the state after log entry `i`. The first one is the empty state.
    pub states: Vec<State>,
    /// The entries that hold a client request, by log index.
    pub writes: BTreeMap<u64, LoggedWrite>,
}

/// Reconstructs the client request for an operation, with passwords hashed.
pub(crate) fn request_of(op: &Op) -> Option<Request> {
    Some(match op.clone() {
        Op::Put(request) => Request::Put(request),
        Op::DeleteRange(request) => Request::DeleteRange(request),
        Op::Txn(request) => Request::Txn(request),
        Op::Compaction(request) => Request::Compact(request),
        Op::LeaseGrant(request) => Request::LeaseGrant(request),
        Op::LeaseRevoke(request) => Request::LeaseRevoke(request),
        Op::Alarm(request) => Request::Alarm(request),
        Op::AuthEnable(request) => Request::AuthEnable(request),
        Op::AuthDisable(request) => Request::AuthDisable(request),
        Op::AuthUserAdd(request) => Request::UserAdd(request),
        Op::AuthUserDelete(request) => Request::UserDelete(request),
        Op::AuthUserChangePassword(request) => Request::UserChangePassword(request),
        Op::AuthUserGrantRole(request) => Request::UserGrantRole(request),
        Op::AuthUserRevokeRole(request) => Request::UserRevokeRole(request),
        Op::AuthRoleAdd(request) => Request::RoleAdd(request),
        Op::AuthRoleDelete(request) => Request::RoleDelete(request),
        Op::AuthRoleGrantPermission(request) => Request::RoleGrantPermission(request),
        Op::AuthRoleRevokePermission(request) => Request::RoleRevokePermission(request),
        _ => return None,
    })
}

/// The response to a change of users or roles, which is empty.
fn empty_auth_response(request: &Request) -> Response {
    match request {
        Request::AuthEnable(_) => Response::AuthEnable(Default::default()),
        Request::AuthDisable(_) => Response::AuthDisable(Default::default()),
        Request::UserAdd(_) => Response::UserAdd(Default::default()),
        Request::UserDelete(_) => Response::UserDelete(Default::default()),
        Request::UserChangePassword(_) => Response::UserChangePassword(Default::default()),
        Request::UserGrantRole(_) => Response::UserGrantRole(Default::default()),
        Request::UserRevokeRole(_) => Response::UserRevokeRole(Default::default()),
        Request::RoleAdd(_) => Response::RoleAdd(Default::default()),
        Request::RoleDelete(_) => Response::RoleDelete(Default::default()),
        Request::RoleGrantPermission(_) => Response::RoleGrantPermission(Default::default()),
        Request::RoleRevokePermission(_) => Response::RoleRevokePermission(Default::default()),
        other => unreachable!("{other:?} changes no users"),
    }
}

/// `op` itself and, if it is a transaction, all operations in both branches and at all levels.
pub fn flatten(op: &request_op::Request) -> Vec<&request_op::Request> {
    let request_op::Request::RequestTxn(txn) = op else { return vec![op] };
    let ops = txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref());
    [op].into_iter().chain(ops.flat_map(flatten)).collect()
}

/// Whether a request counts against the quota: a lease grant, or anything that contains a put.
pub(crate) fn needs_space(request: &Request) -> bool {
    match as_op(request) {
        Some(op) => flatten(&op).iter().any(|op| matches!(op, request_op::Request::RequestPut(_))),
        None => matches!(request, Request::LeaseGrant(_)),
    }
}

impl State {
    pub(crate) fn has_alarm(&self, kind: AlarmType) -> bool {
        self.alarms.iter().any(|(raised, _)| *raised == kind as i32)
    }
}

impl Model {
    pub(crate) fn new() -> Model {
        let empty = State {
            // As in etcd, an empty store is at revision 1, and -1 means "never compacted".
            revisions: Revisions { compacted: -1, newest: 1 },
            leases: Rc::default(),
            auth: Rc::default(),
            alarms: Rc::default(),
            held_alarms: Rc::default(),
            feature_version: 1,
            is_jump_pending: false,
        };
        Model { keys: Keys::default(), states: vec![empty], writes: BTreeMap::new() }
    }

    /// The model after the whole log of a history.
    pub(crate) fn of(history: &History) -> Model {
        let mut model = match &history.restored_from {
            Some(snapshot) => Model::of(snapshot).restored(),
            None => Model::new(),
        };
        let empty = Entry::default();
        let last_index = history.entries.last_key_value().map_or(0, |(index, _)| *index);

        // An index without a recorded entry still needs a state, since `states` is indexed by it.
        for index in 1..=last_index {
            model.apply(history.entries.get(&index).unwrap_or(&empty));
        }
        model
    }

    /// The model of a new cluster that was restored from a snapshot of this model's last state.
    pub(crate) fn restored(mut self) -> Model {
        let mut state = self.states.pop().expect("initial state should exist");

        // Tokens and grant indexes refer to the old log, which the new cluster does not have.
        Rc::make_mut(&mut state.auth).tokens.clear();
        for lease in Rc::make_mut(&mut state.leases).values_mut() {
            lease.grant_index = 0;
        }

        // A backup does not say who raised an alarm.
        state.held_alarms = Rc::default();
        state.is_jump_pending = true;
        Model { keys: self.keys, states: vec![state], writes: BTreeMap::new() }
    }

    /// Applies the next log entry, and appends the resulting state.
    pub(crate) fn apply(&mut self, entry: &Entry) {
        let mut state = self.states.last().expect("initial state should exist").clone();

        if let Some(logged) = &entry.request
            && let Some(op) = &logged.op
        {
            match op {
                // An expiry counts only in the term of the leader that decided it.
                Op::LeaseExpire(expire) if expire.term == entry.term && !state.is_jump_pending => {
                    self.expire_leases(&mut state, expire)
                }
                Op::ClusterVersion(version) => self.set_version(&mut state, version),
                // A rejected token changes nothing. `read` predicts the response to Authenticate.
                Op::AuthToken(_) => _ = Rc::make_mut(&mut state.auth).apply(self.next_index(), op),
                _ => self.apply_write(&mut state, logged, op),
            }
        }

        state.revisions.newest = self.keys.revision();
        self.states.push(state);
    }

    /// The states from log index `first` up to the commit index at which a call returned. The
    /// result is never empty.
    pub(crate) fn states_since(&self, first: u64, context: &Context) -> &[State] {
        let last = (context.window.last as usize).min(self.states.len() - 1);
        let first = (first as usize).min(last);
        &self.states[first..=last]
    }

    /// The states that the called member may have had during a call, even if it lagged behind.
    pub(crate) fn local_states(&self, context: &Context) -> &[State] {
        self.states_since(context.window.local, context)
    }

    /// The index of the first log entry that has no state yet.
    fn next_index(&self) -> u64 {
        self.states.len() as u64
    }

    /// Raises the feature version, and performs the revision jump that the entry may carry.
    fn set_version(&mut self, state: &mut State, version: &raftpb::ClusterVersion) {
        state.feature_version = state.feature_version.max(version.feature_version);

        let proposed = version.jump_revision;
        if proposed > 0 && (state.is_jump_pending || version.is_forced) {
            let from = self.keys.revision();
            let to = if proposed > from { proposed } else { from + 1_000_000_000 };
            self.keys.jumps.push((from, to));
            state.is_jump_pending = false;
        }
    }

    fn expire_leases(&mut self, state: &mut State, expire: &raftpb::LeaseExpire) {
        for (id, grant_index) in expire.ids.iter().zip(&expire.granted_at) {
            // The ID may have been revoked and granted again since. That new lease stays.
            if state.leases.get(id).is_some_and(|lease| lease.grant_index == *grant_index) {
                self.end_lease(state, *id);
            }
        }
    }

    /// Applies a client's operation, and records the expected response. Ignores internal ones.
    fn apply_write(&mut self, state: &mut State, logged: &raftpb::Request, op: &Op) {
        let Some(request) = request_of(op) else { return };

        let mut errors = alarm_errors(state, &request);
        errors.extend(self.auth_errors(state, logged, &request));

        let expected = match &request {
            _ if !errors.is_empty() => Err(errors),
            Request::Alarm(alarm) => Ok(apply_alarm_of(state, alarm, logged.by_server)),
            _ => self.execute(state, op, &request),
        };
        self.writes.insert(self.next_index(), LoggedWrite { request, expected });
    }

    /// The errors with which a logged request is rejected because of the user who sent it.
    fn auth_errors(
        &self,
        state: &State,
        logged: &raftpb::Request,
        request: &Request,
    ) -> Vec<Error> {
        if logged.by_server || !state.auth.is_enabled {
            return Vec::new();
        }

        // A member logs auth revision 0 for a request that has no user.
        let has_user = logged.auth_revision > 0;
        let caller = if has_user { Identity::User(&logged.username) } else { Identity::Anonymous };
        let is_kv_request = as_op(request).is_some();
        let accesses_keys = self.accesses_keys(state, request);
        let mut errors = Vec::new();

        // A KV request without keys, such as an empty transaction, needs no permission.
        if let Err(error) = self.authorize(state, caller, request)
            && (accesses_keys || !is_kv_request)
        {
            errors.push(error);
        }

        // Access to keys is rejected if users or roles have changed since the token was checked.
        // Only root's lease requests are exempt.
        let is_exempt = !is_kv_request && state.auth.is_root(&logged.username);
        // The current auth revision is `change_count + 1`, so `<= change_count` means an older one.
        let is_outdated = has_user && logged.auth_revision <= state.auth.change_count;
        if accesses_keys && is_outdated && !is_exempt {
            errors.push(Error::AuthOldRevision);
        }
        errors
    }

    /// Executes a write that neither an alarm nor a missing permission forbids.
    fn execute(&mut self, state: &mut State, op: &Op, request: &Request) -> Expected {
        if let Some(kv_op) = as_op(request) {
            self.check_keys(state, &kv_op)?;
            return Ok(self.keys.execute(&kv_op, state.revisions.newest).into());
        }
        self.execute_other(state, op, request).map_err(|error| vec![error])
    }

    /// Executes a compaction, or a change of leases, users or roles.
    fn execute_other(
        &mut self,
        state: &mut State,
        op: &Op,
        request: &Request,
    ) -> Result<Response, Error> {
        match request {
            Request::Compact(compact) => {
                require(compact.revision > state.revisions.compacted, Error::Compacted)?;
                require(compact.revision <= state.revisions.newest, Error::FutureRevision)?;
                state.revisions.compacted = compact.revision;
                Ok(Response::Compact(Default::default()))
            }
            &Request::LeaseGrant(LeaseGrantRequest { id, ttl }) => {
                // A member replaces ID 0 with one of its own choice before it logs the request.
                require(id != 0, Error::LeaseNotFound)?;
                require(ttl <= LEASE_TTL_SECS_MAX, Error::LeaseTtlTooLarge)?;
                require(!state.leases.contains_key(&id), Error::LeaseExists)?;

                let lease = GrantedLease { ttl_secs: ttl, grant_index: self.next_index() };
                Rc::make_mut(&mut state.leases).insert(id, lease);
                Ok(Response::LeaseGrant(LeaseGrantResponse { id, ttl, ..Default::default() }))
            }
            Request::LeaseRevoke(revoke) => {
                require(state.leases.contains_key(&revoke.id), Error::LeaseNotFound)?;
                self.end_lease(state, revoke.id);
                Ok(Response::LeaseRevoke(Default::default()))
            }
            _ => {
                Rc::make_mut(&mut state.auth).apply(self.next_index(), op)?;
                Ok(empty_auth_response(request))
            }
        }
    }

    /// Fails with all errors for which a KV operation may be rejected in this state.
    fn check_keys(&self, state: &State, op: &request_op::Request) -> Result<(), Vec<Error>> {
        let rejections =
            self.keys.rejections(op, state.revisions, &|id| state.leases.contains_key(&id));
        if rejections.is_empty() { Ok(()) } else { Err(rejections) }
    }

    /// Removes a lease, and deletes all of its keys in one new revision.
    fn end_lease(&mut self, state: &mut State, id: i64) {
        let revision = self.keys.revision();
        for key in self.keys.of_lease(id, revision) {
            self.keys.delete(&DeleteRangeRequest { key, ..Default::default() }, revision + 1);
        }
        Rc::make_mut(&mut state.leases).remove(&id);
    }

    /// Whether a request reads or writes any key, directly or through a lease.
    fn accesses_keys(&self, state: &State, request: &Request) -> bool {
        !self.accesses(state, request).is_empty()
    }

    /// The ranges that the caller of a request must be permitted to read or write.
    fn accesses(&self, state: &State, request: &Request) -> Vec<Access> {
        if let Some(op) = as_op(request) {
            return self.kv_accesses(state, &op);
        }

        match request {
            Request::LeaseRevoke(revoke) => self.lease_accesses(state, Write, revoke.id),
            Request::LeaseKeepAlive(renew) => self.lease_accesses(state, Write, renew.id),
            Request::LeaseTimeToLive(ask) if ask.keys => self.lease_accesses(state, Read, ask.id),
            Request::LeaseLeases(_) => {
                state.leases.keys().flat_map(|id| self.lease_accesses(state, Read, *id)).collect()
            }
            Request::Lock(lock) => self.enqueue_accesses(state, &lock.name, lock.lease),
            Request::Campaign(campaign) => {
                self.enqueue_accesses(state, &campaign.name, campaign.lease)
            }
            Request::Leader(leader) | Request::Observe(leader) => {
                vec![Access::read_queue(&leader.name)]
            }
            Request::Unlock(unlock) => vec![Access::new(Write, &unlock.key, &Bytes::new())],
            Request::Proclaim(ProclaimRequest { leader: Some(leader), .. }) => {
                let mut accesses = self.lease_accesses(state, Write, leader.lease);
                accesses.extend(
                    [Read, Write].map(|kind| Access::new(kind, &leader.key, &Bytes::new())),
                );
                accesses
            }
            Request::Resign(ResignRequest { leader: Some(leader) }) => {
                [Read, Write].map(|kind| Access::new(kind, &leader.key, &Bytes::new())).into()
            }
            _ => Vec::new(),
        }
    }

    /// The accesses with which a caller joins the queue of a lock or an election.
    fn enqueue_accesses(&self, state: &State, name: &[u8], lease: i64) -> Vec<Access> {
        let mut accesses = self.lease_accesses(state, Write, lease);
        accesses.push(Access::new(Write, &queue_key(name, lease), &Bytes::new()));
        accesses.push(Access::read_queue(name));
        accesses
    }

    /// The accesses of a KV operation. Both branches of a transaction count.
    fn kv_accesses(&self, state: &State, op: &request_op::Request) -> Vec<Access> {
        let mut accesses = Vec::new();
        for op in flatten(op) {
            match op {
                request_op::Request::RequestRange(range) => {
                    accesses.push(Access::new(Read, &range.key, &range.range_end));
                }
                request_op::Request::RequestPut(put) => {
                    accesses.push(Access::new(Write, &put.key, &Bytes::new()));
                    if put.prev_kv {
                        accesses.push(Access::new(Read, &put.key, &Bytes::new()));
                    }
                    accesses.extend(self.lease_accesses(state, Write, put.lease));
                }
                request_op::Request::RequestDeleteRange(delete) => {
                    accesses.push(Access::new(Write, &delete.key, &delete.range_end));
                    if delete.prev_kv {
                        accesses.push(Access::new(Read, &delete.key, &delete.range_end));
                    }
                }
                request_op::Request::RequestTxn(txn) => {
                    for compare in &txn.compare {
                        accesses.push(Access::new(Read, &compare.key, &compare.range_end));
                    }
                }
            }
        }
        accesses
    }

    /// One access for each key that is attached to a lease.
    fn lease_accesses(&self, state: &State, kind: Type, lease: i64) -> Vec<Access> {
        let keys = self.keys.of_lease(lease, state.revisions.newest);
        keys.into_iter().map(|key| Access { kind, key, range_end: Bytes::new() }).collect()
    }

    /// Checks whether the caller is authorized to send a request.
    pub(crate) fn authorize(
        &self,
        state: &State,
        caller: Identity,
        request: &Request,
    ) -> Result<(), Error> {
        let auth = &state.auth;
        if !auth.is_enabled {
            return Ok(());
        }

        // Logins, AuthStatus and empty transactions need no user. All other requests do.
        let name = match (caller, request) {
            (_, Request::Authenticate(_)) => return Ok(()),
            (Identity::Anonymous | Identity::User(_), Request::AuthStatus(_)) => return Ok(()),
            (Identity::Anonymous, Request::Txn(txn)) if *txn == TxnRequest::default() => {
                return Ok(());
            }
            (Identity::Anonymous, _) => return Err(Error::UserEmpty),
            (Identity::InvalidToken, _) => return Err(Error::InvalidAuthToken),
            (Identity::User(name), _) => name,
        };

        // Requests that are not open to all users need the root role.
        let is_for_all_users = match request {
            Request::LeaseGrant(_) | Request::LeaseRevoke(_) | Request::LeaseKeepAlive(_) => true,
            Request::LeaseTimeToLive(_) | Request::LeaseLeases(_) => true,
            Request::MemberList(_) | Request::Status(_) => true,
            Request::Alarm(alarm) => alarm.action() == AlarmAction::Get,
            Request::UserGet(get) => get.name == name,
            Request::RoleGet(get) => auth.has_role(name, &get.role),
            other => as_op(other).is_some() || other.is_lock_or_election(),
        };
        if !is_for_all_users {
            require(auth.users.contains_key(name), Error::UserNotFound)?;
            return require(auth.is_root(name), Error::PermissionDenied);
        }

        for Access { kind, key, range_end } in self.accesses(state, request) {
            require(auth.covers(name, kind, &key, &range_end), Error::PermissionDenied)?;
        }
        Ok(())
    }

    /// The expected response to a read-only request, or `None` for a write. Fields that the model
    /// does not predict keep their defaults; `check::comparable` clears them in real responses.
    pub(crate) fn read(&self, state: &State, request: &Request) -> Option<Expected> {
        let auth = &state.auth;
        let header = None;

        let response = match request {
            Request::Range(range) | Request::RangeStream(range) => {
                match self.keys.read_rejection(state.revisions, range.revision) {
                    Some(error) => Err(error),
                    None => Ok(Response::Range(self.keys.range(range, state.revisions.newest))),
                }
            }
            Request::Txn(txn) if only_reads(txn) => return Some(self.read_txn(state, txn)),
            Request::LeaseKeepAlive(_) | Request::LeaseTimeToLive(_) | Request::LeaseLeases(_) => {
                Ok(self.read_leases(state, request))
            }
            Request::MemberList(_) => Ok(Response::MemberList(Default::default())),
            Request::Alarm(alarm) if activates_no_alarm(alarm) => {
                Ok(Response::Alarm(Default::default()))
            }
            Request::Status(_) => Ok(Response::Status(Default::default())),
            Request::Defragment(_) => Ok(Response::Defragment(Default::default())),
            Request::HashKV(hash) => hash_kv(state.revisions, hash.revision),
            Request::AuthStatus(_) => Ok(Response::AuthStatus(AuthStatusResponse {
                header,
                enabled: auth.is_enabled,
                auth_revision: auth.change_count + 1,
            })),
            Request::Authenticate(login) => authenticate(auth, login),
            Request::UserGet(get) => match auth.users.get(&get.name) {
                Some(user) => {
                    let roles = user.roles.iter().cloned().collect();
                    Ok(Response::UserGet(AuthUserGetResponse { header, roles }))
                }
                None => Err(Error::UserNotFound),
            },
            Request::UserList(_) => {
                let users = auth.users.keys().cloned().collect();
                Ok(Response::UserList(AuthUserListResponse { header, users }))
            }
            Request::RoleGet(get) => {
                let perm = auth.permissions(&get.role);
                perm.map(|perm| Response::RoleGet(AuthRoleGetResponse { header, perm }))
            }
            Request::RoleList(_) => {
                let roles = auth.roles.keys().cloned().collect();
                Ok(Response::RoleList(AuthRoleListResponse { header, roles }))
            }
            _ => return None,
        };
        Some(response.map_err(|error| vec![error]))
    }

    /// The expected response to a read-only transaction.
    fn read_txn(&self, state: &State, txn: &TxnRequest) -> Expected {
        self.check_keys(state, &request_op::Request::RequestTxn(txn.clone()))?;
        let (succeeded, ops) = self.keys.branch(txn, state.revisions.newest);

        let mut responses = Vec::new();
        for op in ops {
            let request_op::Request::RequestRange(range) = op else {
                unreachable!("it only reads")
            };
            let range = self.keys.range(range, state.revisions.newest);
            let response = Some(response_op::Response::ResponseRange(range));
            responses.push(ResponseOp { response });
        }
        Ok(Response::Txn(TxnResponse { header: None, succeeded, responses }))
    }

    /// The expected response to LeaseKeepAlive, LeaseTimeToLive or LeaseLeases.
    fn read_leases(&self, state: &State, request: &Request) -> Response {
        let header = None;
        match *request {
            Request::LeaseKeepAlive(LeaseKeepAliveRequest { id }) => {
                let ttl = state.leases.get(&id).map_or(0, |lease| lease.ttl_secs);
                Response::LeaseKeepAlive(LeaseKeepAliveResponse { header, id, ttl })
            }
            Request::LeaseTimeToLive(LeaseTimeToLiveRequest { id, keys }) => {
                let lease = state.leases.get(&id);
                // The model has no clock, so 0 stands for any remaining TTL. -1 means "not found".
                let ttl = if lease.is_some() { 0 } else { -1 };
                let granted_ttl = lease.map_or(0, |lease| lease.ttl_secs);
                let keys =
                    if keys { self.keys.of_lease(id, state.revisions.newest) } else { Vec::new() };
                Response::LeaseTimeToLive(LeaseTimeToLiveResponse {
                    header,
                    id,
                    ttl,
                    granted_ttl,
                    keys,
                })
            }
            _ => {
                let leases = state.leases.keys().map(|id| LeaseStatus { id: *id }).collect();
                Response::LeaseLeases(LeaseLeasesResponse { header, leases })
            }
        }
    }
}

/// The errors with which the active alarms reject a write.
fn alarm_errors(state: &State, request: &Request) -> Vec<Error> {
    let changes_data = as_op(request).is_some()
        || matches!(
            request,
            Request::Compact(_) | Request::LeaseGrant(_) | Request::LeaseRevoke(_)
        );

    let mut errors = Vec::new();
    if state.has_alarm(AlarmType::Corrupt) && changes_data {
        errors.push(Error::Corrupt);
    }
    if state.has_alarm(AlarmType::Nospace) && needs_space(request) {
        errors.push(Error::NoSpace);
    }
    errors
}

/// Whether a transaction is read-only. As in etcd, a nested transaction counts as a write.
pub fn only_reads(txn: &TxnRequest) -> bool {
    let mut ops = txn.success.iter().chain(&txn.failure);
    ops.all(|op| matches!(op.request, Some(request_op::Request::RequestRange(_))))
}

/// Whether a request activates the alarm NONE, which has no effect and is not logged.
pub(crate) fn activates_no_alarm(alarm: &AlarmRequest) -> bool {
    alarm.action() == AlarmAction::Activate && alarm.alarm() == AlarmType::None
}

/// The expected response to HashKV, without the hash. A revision below 1 means the newest.
fn hash_kv(revisions: Revisions, revision: i64) -> Result<Response, Error> {
    // A compacted revision need not fail: a member keeps the hashes of its last compactions.
    require(revision <= revisions.newest, Error::FutureRevision)?;
    let hash_revision = if revision <= 0 { revisions.newest } else { revision };
    Ok(Response::HashKV(HashKvResponse { hash_revision, ..Default::default() }))
}

/// The expected response to Authenticate, without the token.
fn authenticate(auth: &Users, login: &AuthenticateRequest) -> Result<Response, Error> {
    require(auth.is_enabled, Error::AuthNotEnabled)?;
    let user = auth.users.get(&login.name).ok_or(Error::AuthFailed)?;
    let hash = user.password.as_ref().ok_or(Error::NoPasswordUser)?;
    require(is_hash_of(hash, &login.password), Error::AuthFailed)?;
    Ok(Response::Authenticate(Default::default()))
}

/// Like `apply_alarm`, but from feature version 9 on, a member cannot disarm a NOSPACE alarm that a
/// client has raised.
fn apply_alarm_of(state: &mut State, request: &AlarmRequest, is_by_server: bool) -> Response {
    if request.alarm() == AlarmType::Nospace && state.feature_version >= 9 {
        let held = Rc::make_mut(&mut state.held_alarms);
        match (request.action(), is_by_server) {
            (AlarmAction::Activate, false) => _ = held.insert(request.member_id),
            (AlarmAction::Deactivate, false) => _ = held.remove(&request.member_id),
            (AlarmAction::Deactivate, true) if held.contains(&request.member_id) => {
                return Response::Alarm(AlarmResponse::default());
            }
            _ => {}
        }
    }
    apply_alarm(Rc::make_mut(&mut state.alarms), request)
}

/// Lists, activates or deactivates alarms. `raised` holds alarm types with member IDs.
fn apply_alarm(raised: &mut BTreeSet<(i32, u64)>, request: &AlarmRequest) -> Response {
    let requested = (request.alarm, request.member_id);
    let has_type = request.alarm != AlarmType::None as i32;

    let alarms: Vec<_> = match request.action() {
        AlarmAction::Get => {
            raised.iter().copied().filter(|(kind, _)| !has_type || *kind == request.alarm).collect()
        }
        AlarmAction::Activate => {
            if has_type {
                raised.insert(requested);
            }
            vec![requested]
        }
        AlarmAction::Deactivate => raised.take(&requested).into_iter().collect(),
    };

    let alarms = alarms.into_iter().map(|(alarm, member_id)| AlarmMember { member_id, alarm });
    Response::Alarm(AlarmResponse { header: None, alarms: alarms.collect() })
}

/// Whether a member may serve a request from its local state, however stale that is.
pub fn is_local(request: &Request) -> bool {
    match request {
        Request::Range(range) | Request::RangeStream(range) => range.serializable,
        Request::Txn(txn) if only_reads(txn) && txn.success.len() + txn.failure.len() > 0 => {
            txn.success.iter().chain(&txn.failure).all(is_serializable_range)
        }
        Request::Alarm(alarm) => activates_no_alarm(alarm),
        Request::HashKV(_)
        | Request::Status(_)
        | Request::Defragment(_)
        | Request::MemberList(_) => true,
        _ => false,
    }
}

fn is_serializable_range(op: &RequestOp) -> bool {
    matches!(&op.request, Some(request_op::Request::RequestRange(range)) if range.serializable)
}
