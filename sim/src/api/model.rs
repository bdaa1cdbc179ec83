//! The state of the model after each entry of the log, and the responses that follow from it.

use super::calls::{Request, Response};
use super::keys::{Keys, Revisions};
use super::users::{Users, demand};
use super::validation::as_op;
use crate::api::history::Entry;
use crate::checker::Guarantee;
use bytes::Bytes;
use detcd_proto::authpb::permission::Type;
use detcd_proto::authpb::permission::Type::{Read, Write};
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::*;
use detcd_proto::raftpb::request::Op;
use detcd_proto::{Error, raftpb};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

const LEASE_TTL_SECS_MAX: i64 = 9_000_000_000;

/// A response without its header, or all errors that may be given in its place.
pub(super) type Expected = Result<Response, Vec<Error>>;

/// For a wrong response: the guarantee that it breaks, and why.
pub(super) type Verdict = Result<(), (Guarantee, String)>;

/// The state after one entry. The keys are in `Model`, by their revisions.
#[derive(Clone)]
pub(super) struct State {
    pub(super) revisions: Revisions,
    /// The TTL of each lease, and the entry that granted it.
    pub(super) leases: Rc<BTreeMap<i64, (i64, u64)>>,
    pub(super) auth: Rc<Users>,
    /// Kinds and members.
    pub(super) alarms: Rc<BTreeSet<(i32, u64)>>,
}

/// Whose permissions count.
#[derive(Clone, Copy, Debug)]
pub(super) enum Who<'a> {
    Anonymous,
    InvalidToken,
    User(&'a str),
}

pub(super) struct Model {
    pub(super) keys: Keys,
    /// By the index of the entry.
    pub(super) states: Vec<State>,
    /// The entries that a client may have asked for, with their responses.
    pub(super) writes: BTreeMap<u64, (Request, Expected)>,
}

/// The request of a client that leads to this operation. Passwords are hashed in it.
fn request_of(op: &Op) -> Option<Request> {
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
fn changed(request: &Request) -> Response {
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

/// All operations of a transaction, in both branches and at all levels, or the operation itself.
pub(super) fn flatten(op: &request_op::Request) -> Vec<&request_op::Request> {
    let request_op::Request::RequestTxn(txn) = op else { return vec![op] };
    let ops = txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref());
    [op].into_iter().chain(ops.flat_map(flatten)).collect()
}

/// Whether a request counts against the quota.
pub(super) fn needs_space(request: &Request) -> bool {
    let is_put = |op: &&request_op::Request| matches!(op, request_op::Request::RequestPut(_));
    matches!(request, Request::LeaseGrant(_))
        || as_op(request).is_some_and(|op| flatten(&op).iter().any(is_put))
}

impl State {
    pub(super) fn has_alarm(&self, kind: AlarmType) -> bool {
        self.alarms.iter().any(|alarm| alarm.0 == kind as i32)
    }
}

impl Model {
    pub(super) fn new() -> Model {
        let revisions = Revisions { compacted: -1, newest: 1 };
        let (leases, auth, alarms) = Default::default();
        let states = vec![State { revisions, leases, auth, alarms }];
        Model { keys: Keys::default(), states, writes: BTreeMap::new() }
    }

    /// Applies the next entry.
    pub(super) fn apply(&mut self, entry: &Entry) {
        let (index, mut state) =
            (self.states.len() as u64, self.states[self.states.len() - 1].clone());
        match entry.request.as_ref().and_then(|logged| Some((logged, logged.op.as_ref()?))) {
            Some((_, Op::LeaseExpire(expire))) if expire.term == entry.term => {
                for (id, granted_at) in expire.ids.iter().zip(&expire.granted_at) {
                    if state.leases.get(id).is_some_and(|lease| lease.1 == *granted_at) {
                        self.end_lease(&mut state, *id);
                    }
                }
            }
            Some((_, op @ Op::AuthToken(_))) => _ = Rc::make_mut(&mut state.auth).apply(index, op),
            Some((logged, op)) => {
                if let Some(request) = request_of(op) {
                    let refusals = self.gates(&state, logged, &request);
                    let expected = match refusals.is_empty() {
                        true => self.execute(&mut state, op, &request),
                        false => Err(refusals),
                    };
                    self.writes.insert(index, (request, expected));
                }
            }
            None => {}
        }
        state.revisions.newest = self.keys.revision();
        self.states.push(state);
    }

    /// The reasons to refuse an entry before it is looked at: alarms and permissions.
    fn gates(&self, state: &State, logged: &raftpb::Request, request: &Request) -> Vec<Error> {
        let is_of_keys = as_op(request).is_some();
        let is_of_data = is_of_keys
            || matches!(
                request,
                Request::Compact(_) | Request::LeaseGrant(_) | Request::LeaseRevoke(_)
            );
        let mut errors = Vec::new();
        errors
            .extend((is_of_data && state.has_alarm(AlarmType::Corrupt)).then_some(Error::Corrupt));
        let is_full = state.has_alarm(AlarmType::Nospace) && needs_space(request);
        errors.extend(is_full.then_some(Error::NoSpace));
        if !logged.by_server && state.auth.is_enabled {
            let is_user = logged.auth_revision > 0;
            let who = if is_user { Who::User(&logged.username) } else { Who::Anonymous };

            // Permissions for keys must be as they were when the token was checked.
            let has_keys = !self.needed_keys(state, request).is_empty();
            errors.extend(
                self.authorize(state, who, request).err().filter(|_| has_keys || !is_of_keys),
            );
            let is_admin = state.auth.is_root(&logged.username);
            let is_checked = if is_of_keys { has_keys } else { has_keys && !is_admin };
            let is_old = is_user && is_checked && logged.auth_revision <= state.auth.changes;
            errors.extend(is_old.then_some(Error::AuthOldRevision));
        }
        errors
    }

    fn execute(&mut self, state: &mut State, op: &Op, request: &Request) -> Expected {
        let (index, revisions) = (self.states.len() as u64, state.revisions);
        let demand = |holds, error| demand(holds, error).map_err(|error| vec![error]);
        if let Some(op) = as_op(request) {
            self.check_keys(state, &op)?;
            return Ok(self.keys.execute(&op, revisions.newest).into());
        }
        Ok(match request {
            Request::Compact(compact) => {
                demand(compact.revision > revisions.compacted, Error::Compacted)?;
                demand(compact.revision <= revisions.newest, Error::FutureRevision)?;
                state.revisions.compacted = compact.revision;
                Response::Compact(Default::default())
            }
            Request::LeaseGrant(LeaseGrantRequest { id, ttl }) => {
                demand(*id != 0, Error::LeaseNotFound)?;
                demand(*ttl <= LEASE_TTL_SECS_MAX, Error::LeaseTtlTooLarge)?;
                demand(!state.leases.contains_key(id), Error::LeaseExists)?;
                Rc::make_mut(&mut state.leases).insert(*id, (*ttl, index));
                Response::LeaseGrant(LeaseGrantResponse {
                    id: *id,
                    ttl: *ttl,
                    ..Default::default()
                })
            }
            Request::LeaseRevoke(revoke) => {
                demand(state.leases.contains_key(&revoke.id), Error::LeaseNotFound)?;
                self.end_lease(state, revoke.id);
                Response::LeaseRevoke(Default::default())
            }
            Request::Alarm(request) => alarm(Rc::make_mut(&mut state.alarms), request),
            _ => {
                Rc::make_mut(&mut state.auth).apply(index, op).map_err(|error| vec![error])?;
                changed(request)
            }
        })
    }

    fn check_keys(&self, state: &State, op: &request_op::Request) -> Result<(), Vec<Error>> {
        let refusals =
            self.keys.refusals(op, state.revisions, &|id| state.leases.contains_key(&id));
        if refusals.is_empty() { Ok(()) } else { Err(refusals) }
    }

    /// Deletes the keys of a lease, in a revision of their own.
    fn end_lease(&mut self, state: &mut State, id: i64) {
        let revision = self.keys.revision();
        for key in self.keys.of_lease(id, revision) {
            self.keys.delete(&DeleteRangeRequest { key, ..Default::default() }, revision + 1);
        }
        Rc::make_mut(&mut state.leases).remove(&id);
    }

    /// The ranges that the caller of a request must be permitted to read or write.
    pub(super) fn needed_keys(
        &self,
        state: &State,
        request: &Request,
    ) -> Vec<(Type, Bytes, Bytes)> {
        let of_lease = |kind, id| {
            let keys = self.keys.of_lease(id, state.revisions.newest).into_iter();
            keys.map(move |key| (kind, key, Bytes::new()))
        };
        let mut needed = Vec::new();
        let op = as_op(request);
        for op in op.iter().flat_map(flatten) {
            let mut add =
                |kind, key: &Bytes, end: &Bytes| needed.push((kind, key.clone(), end.clone()));
            match op {
                request_op::Request::RequestRange(range) => add(Read, &range.key, &range.range_end),
                request_op::Request::RequestPut(put) => {
                    add(Write, &put.key, &Bytes::new());
                    add(if put.prev_kv { Read } else { Write }, &put.key, &Bytes::new());
                    needed.extend(of_lease(Write, put.lease));
                }
                request_op::Request::RequestDeleteRange(delete) => {
                    add(Write, &delete.key, &delete.range_end);
                    add(if delete.prev_kv { Read } else { Write }, &delete.key, &delete.range_end);
                }
                request_op::Request::RequestTxn(txn) => {
                    txn.compare.iter().for_each(|one| add(Read, &one.key, &one.range_end));
                }
            }
        }
        match request {
            Request::LeaseRevoke(revoke) => needed.extend(of_lease(Write, revoke.id)),
            Request::LeaseKeepAlive(renew) => needed.extend(of_lease(Write, renew.id)),
            Request::LeaseTimeToLive(ask) if ask.keys => needed.extend(of_lease(Read, ask.id)),
            Request::LeaseLeases(_) => {
                needed.extend(state.leases.keys().flat_map(|id| of_lease(Read, *id)));
            }
            _ => {}
        }
        needed
    }

    /// Decides whether somebody may send a request.
    pub(super) fn authorize(
        &self,
        state: &State,
        who: Who,
        request: &Request,
    ) -> Result<(), Error> {
        let auth = &state.auth;
        let name = match (who, request) {
            _ if !auth.is_enabled => return Ok(()),
            (_, Request::Authenticate(_)) => return Ok(()),
            (Who::Anonymous | Who::User(_), Request::AuthStatus(_)) => return Ok(()),
            (Who::Anonymous, Request::Txn(txn)) if *txn == TxnRequest::default() => return Ok(()),
            (Who::Anonymous, _) => return Err(Error::UserEmpty),
            (Who::InvalidToken, _) => return Err(Error::InvalidAuthToken),
            (Who::User(name), _) => name,
        };
        let has_role = |role| auth.users.get(name).is_some_and(|user| user.roles.contains(role));
        let is_for_all_users = match request {
            Request::LeaseGrant(_) | Request::LeaseRevoke(_) | Request::LeaseKeepAlive(_) => true,
            Request::LeaseTimeToLive(_) | Request::LeaseLeases(_) => true,
            Request::MemberList(_) | Request::Status(_) => true,
            Request::Alarm(alarm) => alarm.action() == AlarmAction::Get,
            Request::UserGet(get) => get.name == name,
            Request::RoleGet(get) => has_role(&get.role),
            other => as_op(other).is_some(),
        };
        if !is_for_all_users {
            demand(auth.users.contains_key(name), Error::UserNotFound)?;
            return demand(auth.is_root(name), Error::PermissionDenied);
        }
        let needed = self.needed_keys(state, request);
        let is_covered = needed.iter().all(|(kind, key, end)| auth.covers(name, *kind, key, end));
        demand(is_covered, Error::PermissionDenied)
    }

    /// The response to a request that changes nothing; `None` if it goes through the log. What the
    /// model does not know is left at its default (`check::comparable`).
    pub(super) fn read(&self, state: &State, request: &Request) -> Option<Expected> {
        let (auth, header) = (&state.auth, None);
        let names = |names: Vec<&String>| names.into_iter().cloned().collect();
        let response = match request {
            Request::Range(range) | Request::RangeStream(range) => {
                match state.revisions.refusal(range.revision) {
                    Some(error) => Err(error),
                    None => Ok(Response::Range(self.keys.range(range, state.revisions.newest))),
                }
            }
            Request::Txn(txn) if only_reads(txn) => return Some(self.read_txn(state, txn)),
            Request::LeaseKeepAlive(_) | Request::LeaseTimeToLive(_) | Request::LeaseLeases(_) => {
                Ok(self.read_leases(state, request))
            }
            Request::MemberList(_) => Ok(Response::MemberList(Default::default())),
            Request::Alarm(alarm) if raises_nothing(alarm) => {
                Ok(Response::Alarm(Default::default()))
            }
            Request::Status(_) => Ok(Response::Status(Default::default())),
            Request::Defragment(_) => Ok(Response::Defragment(Default::default())),
            Request::HashKV(hash) => hash_kv(state.revisions, hash.revision),
            Request::AuthStatus(_) => Ok(Response::AuthStatus(AuthStatusResponse {
                header,
                enabled: auth.is_enabled,
                auth_revision: auth.changes + 1,
            })),
            Request::Authenticate(asked) => authenticate(auth, asked),
            Request::UserGet(get) => {
                auth.users.get(&get.name).ok_or(Error::UserNotFound).map(|user| {
                    Response::UserGet(AuthUserGetResponse {
                        header,
                        roles: names(user.roles.iter().collect()),
                    })
                })
            }
            Request::UserList(_) => {
                let users = names(auth.users.keys().collect());
                Ok(Response::UserList(AuthUserListResponse { header, users }))
            }
            Request::RoleGet(get) => {
                let perm = auth.permissions(&get.role);
                perm.map(|perm| Response::RoleGet(AuthRoleGetResponse { header, perm }))
            }
            Request::RoleList(_) => {
                let roles = names(auth.roles.keys().collect());
                Ok(Response::RoleList(AuthRoleListResponse { header, roles }))
            }
            _ => return None,
        };
        Some(response.map_err(|error| vec![error]))
    }

    fn read_txn(&self, state: &State, txn: &TxnRequest) -> Expected {
        self.check_keys(state, &request_op::Request::RequestTxn(txn.clone()))?;
        let (succeeded, ops) = self.keys.branch(txn, state.revisions.newest);
        let read = |op: &request_op::Request| {
            let request_op::Request::RequestRange(range) = op else {
                unreachable!("it only reads")
            };
            let range = self.keys.range(range, state.revisions.newest);
            ResponseOp { response: Some(response_op::Response::ResponseRange(range)) }
        };
        let responses = ops.into_iter().map(read).collect();
        Ok(Response::Txn(TxnResponse { header: None, succeeded, responses }))
    }

    fn read_leases(&self, state: &State, request: &Request) -> Response {
        let (header, ttl) = (None, |id| state.leases.get(&id).map(|lease| lease.0));
        match *request {
            Request::LeaseKeepAlive(LeaseKeepAliveRequest { id }) => {
                let ttl = ttl(id).unwrap_or(0);
                Response::LeaseKeepAlive(LeaseKeepAliveResponse { header, id, ttl })
            }
            Request::LeaseTimeToLive(LeaseTimeToLiveRequest { id, keys }) => {
                let (ttl, granted_ttl) = ttl(id).map_or((-1, 0), |granted| (0, granted));
                let keys = self.keys.of_lease(if keys { id } else { 0 }, state.revisions.newest);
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

/// As in etcd, a nested transaction counts as a write.
pub(super) fn only_reads(txn: &TxnRequest) -> bool {
    let is_range =
        |op: &RequestOp| matches!(op.request, Some(request_op::Request::RequestRange(_)));
    txn.success.iter().chain(&txn.failure).all(is_range)
}

pub(super) fn raises_nothing(alarm: &AlarmRequest) -> bool {
    (alarm.action(), alarm.alarm()) == (AlarmAction::Activate, AlarmType::None)
}

fn hash_kv(revisions: Revisions, revision: i64) -> Result<Response, Error> {
    // A member keeps the hashes of its last compactions.
    demand(revision <= revisions.newest, Error::FutureRevision)?;
    let hash_revision = if revision == 0 { revisions.newest } else { revision };
    Ok(Response::HashKV(HashKvResponse { hash_revision, ..Default::default() }))
}

fn authenticate(auth: &Users, asked: &AuthenticateRequest) -> Result<Response, Error> {
    demand(auth.is_enabled, Error::AuthNotEnabled)?;
    let user = auth.users.get(&asked.name).ok_or(Error::AuthFailed)?;
    let hash = user.password.as_ref().ok_or(Error::NoPasswordUser)?;
    demand(is_hash_of(hash, &asked.password), Error::AuthFailed)?;
    Ok(Response::Authenticate(Default::default()))
}

pub(super) fn is_hash_of(hash: &str, password: &str) -> bool {
    bcrypt::verify(password, hash).unwrap_or(false)
}

fn alarm(raised: &mut BTreeSet<(i32, u64)>, request: &AlarmRequest) -> Response {
    let named = (request.alarm, request.member_id);
    let alarms: Vec<_> = match request.action() {
        AlarmAction::Get => {
            raised.iter().copied().filter(|one| [0, one.0].contains(&named.0)).collect()
        }
        AlarmAction::Activate => {
            raised.extend((named.0 != 0).then_some(named));
            vec![named]
        }
        AlarmAction::Deactivate => raised.take(&named).into_iter().collect(),
    };
    let alarms = alarms.into_iter().map(|(alarm, member_id)| AlarmMember { member_id, alarm });
    Response::Alarm(AlarmResponse { header: None, alarms: alarms.collect() })
}

/// Whether a member may respond by its own state, however old that is.
pub(super) fn is_local(request: &Request) -> bool {
    let is_serializable = |op: &&request_op::Request| match op {
        request_op::Request::RequestRange(range) => range.serializable,
        _ => true,
    };
    match request {
        Request::Range(range) | Request::RangeStream(range) => range.serializable,
        Request::Txn(txn) if only_reads(txn) && txn.success.len() + txn.failure.len() > 0 => {
            as_op(request).is_some_and(|op| flatten(&op).iter().all(is_serializable))
        }
        Request::Alarm(alarm) => raises_nothing(alarm),
        Request::HashKV(_)
        | Request::Status(_)
        | Request::Defragment(_)
        | Request::MemberList(_) => true,
        _ => false,
    }
}
