//! Draws requests of all kinds with all their fields. Few keys, ids and names make them collide.

use super::calls::Request;
use super::check::UNIQUE;
use super::validation::as_op;
use crate::api::requests;
use crate::clients::{MANY_KEYS, Weights, Workload};
use crate::random::SimRng;
use bytes::Bytes;
use detcd_proto::authpb::{Permission, UserAddOptions};
use detcd_proto::etcdserverpb::compare::TargetUnion;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::etcdserverpb::*;
use std::collections::BTreeSet;

pub(crate) const ROOT: &str = "root";
pub(crate) const USERS: [&str; 2] = ["ann", "bob"];
pub(crate) const PASSWORDS: [&str; 2] = ["first secret", "second secret"];
/// The id of a member that never exists.
pub(crate) const NO_MEMBER: u64 = 7;
const ROLES: [&str; 3] = ["ann's", "bob's", "third"];

/// The requests of one client.
pub(crate) struct Generator {
    rng: SimRng,
    client: u64,
    values: u64,
    /// The number of keys below each of the prefixes `a/`, `b/` and `c/`.
    keys: u64,
    has_users: bool,
    mix: Weights,
    /// The frequency of each kind of request with all its fields. A run leaves some kinds out.
    weights: [u64; 10],
    /// The newest revision that this client has seen.
    pub(crate) revision: i64,
    /// The feature version of the cluster allows negative lease ids.
    pub(crate) has_negative_leases: bool,
}

fn grant(role: &str, perm_type: i32, key: &str, range_end: &str) -> Request {
    let (key, range_end) = (key.to_string().into(), range_end.to_string().into());
    let perm = Some(Permission { perm_type, key, range_end });
    Request::RoleGrantPermission(AuthRoleGrantPermissionRequest { name: role.into(), perm })
}

fn add_user(name: &str, password: &str) -> AuthUserAddRequest {
    AuthUserAddRequest { name: name.into(), password: password.into(), ..Default::default() }
}

fn grant_role(user: &str, role: &str) -> Request {
    Request::UserGrantRole(AuthUserGrantRoleRequest { user: user.into(), role: role.into() })
}

/// The requests that turn authentication on, with users who may do some things.
pub(crate) fn set_up_users() -> Vec<Request> {
    let mut requests = vec![Request::UserAdd(add_user(ROOT, PASSWORDS[0])), grant_role(ROOT, ROOT)];
    for (user, role) in USERS.into_iter().zip(ROLES) {
        requests.push(Request::UserAdd(add_user(user, PASSWORDS[0])));
        requests.push(Request::RoleAdd(AuthRoleAddRequest { name: role.into() }));
        requests.push(grant_role(user, role));
    }
    requests.extend([grant(ROLES[0], 2, "a/", "c/"), grant(ROLES[0], 0, "c/", "\0")]);
    requests.extend([grant(ROLES[1], 2, "a/", "a0"), grant(ROLES[1], 1, "b/", "d")]);
    requests.push(Request::AuthEnable(AuthEnableRequest {}));
    requests
}

impl Generator {
    pub(crate) fn new(seed: u64, client: u64, workload: &Workload) -> Generator {
        let has_users = workload.users;
        let mut s = SimRng::new(seed, "api/mix");
        let mut weights = [20, 20, 20, 6, 2, 14, 3, 2, 4, 12];
        weights[2..9].iter_mut().for_each(|weight| *weight *= s.below(3));
        weights[9] *= u64::from(has_users) * 2;
        let rng = SimRng::new(seed, &format!("api/client/{client}"));
        Generator {
            rng,
            client,
            values: 0,
            keys: workload.keys.div_ceil(3),
            mix: workload.weights.clone(),
            has_users,
            weights,
            revision: 1,
            has_negative_leases: false,
        }
    }

    /// An everyday request, or one of any kind with any fields.
    pub(crate) fn request(&mut self) -> Request {
        let Weights { put, get, range, delete, transaction, compact, any } = self.mix;
        match self.rng.weighted(&[put, get, range, delete, transaction, compact, any]) {
            0 => requests::put(self.valid_key(), self.value()),
            1 => requests::get(self.valid_key()),
            2 => {
                let limit = self.rng.below(6) as i64;
                let key = self.valid_key();
                Request::Range(RangeRequest {
                    key,
                    range_end: "d".into(),
                    limit,
                    ..Default::default()
                })
            }
            3 => requests::delete(self.valid_key()),
            4 if 3 * self.keys >= MANY_KEYS && self.rng.chance(400) => self.many_puts(),
            4 => self.compare_and_swap(),
            5 => requests::compact((self.revision - self.rng.log_between(1, 60) as i64).max(1)),
            _ => self.any_request(),
        }
    }

    /// Writes a key unless it has changed lately, and reads it otherwise, as Kubernetes does.
    fn compare_and_swap(&mut self) -> Request {
        let key = self.valid_key();
        let compare = Compare {
            result: compare::CompareResult::Less.into(),
            target: compare::CompareTarget::Mod.into(),
            key: key.clone(),
            range_end: Bytes::new(),
            target_union: Some(TargetUnion::ModRevision(self.revision - 1)),
        };
        let put = RequestOp { request: as_op(&requests::put(key.clone(), self.value())) };
        let get = RequestOp { request: as_op(&requests::get(key)) };
        Request::Txn(TxnRequest { compare: vec![compare], success: vec![put], failure: vec![get] })
    }

    fn many_puts(&mut self) -> Request {
        let keys: BTreeSet<Bytes> =
            (0..self.rng.between(50, 128)).map(|_| self.valid_key()).collect();
        let puts = keys.into_iter().map(|key| as_op(&requests::put(key, self.value())));
        let success = puts.map(|request| RequestOp { request }).collect();
        Request::Txn(TxnRequest { success, ..Default::default() })
    }

    /// A value that no other request has. Some span sectors, and fill segments.
    pub(crate) fn value(&mut self) -> Bytes {
        self.values += 1;
        let padding = if self.rng.chance(50) { self.rng.log_between(200, 5_000) } else { 0 };
        format!("{UNIQUE}{}-{}{}", self.client, self.values, ".".repeat(padding as usize)).into()
    }

    pub(crate) fn valid_key(&mut self) -> Bytes {
        let prefix = ["a", "b", "c"][self.rng.weighted(&[5, 3, 2])];
        format!("{prefix}/{}", self.rng.below(self.keys)).into()
    }

    fn any_request(&mut self) -> Request {
        match self.rng.weighted(&self.weights) {
            0 => Request::Put(self.put()),
            1 => Request::Range(self.range()),
            2 => Request::Txn(self.txn(0)),
            3 => Request::DeleteRange(self.delete()),
            4 => {
                let revision = self.revision - self.rng.below(30) as i64 + 1;
                Request::Compact(CompactionRequest { revision, physical: self.rng.chance(300) })
            }
            5 => self.lease_request(),
            6 => {
                let RangeRequest { key, range_end, revision, limit, keys_only, .. } = self.range();
                let (serializable, count_only) = (self.rng.chance(200), self.rng.chance(100));
                let plain = RangeRequest { key, range_end, revision, limit, ..Default::default() };
                Request::RangeStream(RangeRequest { keys_only, serializable, count_only, ..plain })
            }
            7 => {
                let action = *self.rng.pick(&[0, 0, 1, 2, 2, 2, 2, 2]);
                // None, NOSPACE, or one that does not exist.
                let alarm = *self.rng.pick(&[7, 0, 0, 0, 1, 1, 1, 1]);
                Request::Alarm(AlarmRequest { action, member_id: NO_MEMBER, alarm })
            }
            8 => match self.rng.below(7) {
                0 => Request::MemberList(MemberListRequest { linearizable: self.rng.chance(500) }),
                1 => Request::MemberRemove(MemberRemoveRequest { id: NO_MEMBER }),
                2 => Request::Status(StatusRequest {}),
                3 => Request::Defragment(DefragmentRequest {}),
                // Round revisions let several members hash the same one.
                _ => Request::HashKV(HashKvRequest { revision: self.revision / 8 * 8 }),
            },
            _ => self.auth_request(),
        }
    }

    fn below(&mut self, n: u64) -> i32 {
        self.rng.below(n) as i32
    }

    /// Mostly 0, and otherwise a revision near the newest.
    fn some_revision(&mut self, per_mille: u64) -> i64 {
        let near = (self.revision + 2 - self.rng.log_between(1, 40) as i64).max(-1);
        if self.rng.chance(per_mille) { near } else { 0 }
    }

    fn key(&mut self) -> Bytes {
        if self.rng.chance(10) { Bytes::new() } else { self.valid_key() }
    }

    fn span(&mut self) -> (Bytes, Bytes) {
        let (key, other) = (self.key(), self.key());
        match self.rng.below(8) {
            0 => (key, "\0".into()),
            1 => ("a/".into(), "a0".into()),
            2 if self.rng.chance(300) => ("\0".into(), "\0".into()),
            // etcd has no rule for the permission to an empty range.
            3 | 4 if key < other || !self.has_users => (key, other),
            _ => (key, Bytes::new()),
        }
    }

    fn lease(&mut self) -> i64 {
        let id = self.rng.between(1, 4) as i64;
        if id == 3 && self.has_negative_leases { -id } else { id }
    }

    fn put(&mut self) -> PutRequest {
        let value = self.value();
        let (ignore_value, ignore_lease) = (self.rng.chance(60), self.rng.chance(80));
        let has_lease = self.weights[5] > 0 && self.rng.chance(if ignore_lease { 50 } else { 200 });
        let has_value = self.rng.chance(if ignore_value { 100 } else { 980 });
        PutRequest {
            key: self.key(),
            value: if has_value { value } else { Bytes::new() },
            lease: if has_lease { self.lease() } else { 0 },
            prev_kv: self.rng.chance(300),
            ignore_value,
            ignore_lease,
        }
    }

    fn range(&mut self) -> RangeRequest {
        let (key, range_end) = self.span();
        let sorts = self.rng.chance(400);
        RangeRequest {
            key,
            range_end,
            limit: if self.rng.chance(400) { self.rng.log_between(1, 20) as i64 } else { 0 },
            revision: self.some_revision(200),
            sort_order: if sorts { self.below(3) } else { 0 },
            sort_target: if sorts { self.below(5) } else { 0 },
            serializable: self.rng.chance(200),
            keys_only: self.rng.chance(150),
            count_only: self.rng.chance(100),
            min_mod_revision: self.some_revision(70),
            max_mod_revision: self.some_revision(70),
            min_create_revision: self.some_revision(70),
            max_create_revision: self.some_revision(70),
        }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        let (key, range_end) =
            if self.rng.chance(300) { self.span() } else { (self.key(), Bytes::new()) };
        DeleteRangeRequest { key, range_end, prev_kv: self.rng.chance(400) }
    }

    fn compare(&mut self) -> Compare {
        let ((key, range_end), target) = (self.span(), self.below(5));
        // Now and then the operand is of another kind than the target.
        let operand = match if self.rng.chance(30) { self.below(5) } else { target } {
            0 => TargetUnion::Version(self.rng.below(4) as i64),
            1 => TargetUnion::CreateRevision(self.some_revision(600)),
            2 => TargetUnion::ModRevision(self.some_revision(800)),
            3 => TargetUnion::Value(format!("{UNIQUE}{}-{}", self.client, self.values).into()),
            _ => TargetUnion::Lease(self.lease() - 1),
        };
        Compare { result: self.below(4), target, key, range_end, target_union: Some(operand) }
    }

    fn txn(&mut self, depth: u64) -> TxnRequest {
        let only_reads = self.rng.chance(200);
        let compare = (0..self.rng.below(3)).map(|_| self.compare()).collect();
        let mut ops = || -> Vec<RequestOp> {
            let count = self.rng.below(4);
            let op = |_| {
                let nested = u64::from(depth < 3);
                let kind = if only_reads { 0 } else { self.rng.weighted(&[3, 4, 1, nested]) };
                let request = match kind {
                    0 => request_op::Request::RequestRange(self.range()),
                    1 => request_op::Request::RequestPut(self.put()),
                    2 => request_op::Request::RequestDeleteRange(self.delete()),
                    _ => request_op::Request::RequestTxn(self.txn(depth + 1)),
                };
                RequestOp { request: Some(request) }
            };

            (0..count).map(op).collect()
        };
        TxnRequest { compare, success: ops(), failure: ops() }
    }

    fn lease_request(&mut self) -> Request {
        let id = self.lease();
        match self.rng.below(10) {
            // The TTL follows from the id, because the response to TimeToLive has two sources.
            0..=2 => Request::LeaseGrant(LeaseGrantRequest { id, ttl: id.abs() - 1 }),
            3 => Request::LeaseGrant(LeaseGrantRequest { id: 0, ttl: 1 }),
            4 => Request::LeaseRevoke(LeaseRevokeRequest { id }),
            5 | 6 => Request::LeaseKeepAlive(LeaseKeepAliveRequest { id }),
            7 | 8 => {
                Request::LeaseTimeToLive(LeaseTimeToLiveRequest { id, keys: self.rng.chance(600) })
            }
            _ => Request::LeaseLeases(LeaseLeasesRequest {}),
        }
    }

    fn auth_request(&mut self) -> Request {
        let is_odd = self.rng.chance(50);
        let name =
            if is_odd { *self.rng.pick(&[ROOT, ""]) } else { *self.rng.pick(&USERS) }.to_string();
        let role =
            if self.rng.chance(80) { *self.rng.pick(&[ROOT, ""]) } else { *self.rng.pick(&ROLES) };
        let (role, password) = (role.to_string(), self.rng.pick(&PASSWORDS).to_string());
        let ranges = [
            ("a/", "c/"),
            ("c/", "\0"),
            ("a/", "a0"),
            ("b/", "d"),
            ("a/1", ""),
            ("a0", "b/"),
            ("b", "a"),
        ];
        let (key, end) = *self.rng.pick(&ranges);
        // The administrator needs the user `root` as it is.
        let (is_root, other) = (name == ROOT, if name == ROOT { USERS[0] } else { &name });
        match self.rng.below(22) {
            0 | 1 => Request::UserAdd(AuthUserAddRequest {
                options: self
                    .rng
                    .chance(200)
                    .then(|| UserAddOptions { no_password: self.rng.chance(300) }),
                ..add_user(other, &password)
            }),
            2 if !is_root => Request::UserDelete(AuthUserDeleteRequest { name }),
            3 => Request::UserChangePassword(AuthUserChangePasswordRequest {
                name: other.into(),
                password,
                hashed_password: String::new(),
            }),
            4..=6 => grant_role(other, &role),
            7 if !is_root => Request::UserRevokeRole(AuthUserRevokeRoleRequest { name, role }),
            8 | 9 => Request::RoleAdd(AuthRoleAddRequest { name: role }),
            10 if role != ROOT => Request::RoleDelete(AuthRoleDeleteRequest { role }),
            11..=13 => grant(&role, *self.rng.pick(&[0, 1, 2, 2]), key, end),
            14 => Request::RoleRevokePermission(AuthRoleRevokePermissionRequest {
                role,
                key: key.into(),
                range_end: end.into(),
            }),
            15 if self.rng.chance(300) => Request::AuthDisable(AuthDisableRequest {}),
            15 | 16 => Request::AuthEnable(AuthEnableRequest {}),
            17 => Request::UserGet(AuthUserGetRequest { name }),
            18 => Request::RoleGet(AuthRoleGetRequest { role }),
            19 => Request::UserList(AuthUserListRequest {}),
            20 => Request::RoleList(AuthRoleListRequest {}),
            _ => Request::AuthStatus(AuthStatusRequest {}),
        }
    }

    /// The next request of a watch stream. The first one creates a watcher.
    pub(crate) fn watch_request(&mut self, is_first: bool) -> RequestUnion {
        let watch_id = self.rng.below(4) as i64;
        match self.rng.below(if is_first { 1 } else { 4 }) {
            0 | 1 => {
                let (key, range_end) = self.span();
                RequestUnion::CreateRequest(WatchCreateRequest {
                    key,
                    range_end,
                    start_revision: self.some_revision(600),
                    progress_notify: self.rng.chance(300),
                    filters: (0..2).filter(|_| self.rng.chance(150)).collect(),
                    prev_kv: self.rng.chance(500),
                    watch_id: if self.rng.chance(500) { watch_id } else { 0 },
                    fragment: self.rng.chance(200),
                })
            }
            2 => RequestUnion::CancelRequest(WatchCancelRequest { watch_id }),
            _ => RequestUnion::ProgressRequest(WatchProgressRequest {}),
        }
    }
}
