//! Generates random requests of all kinds, with all their fields.
//!
//! Keys, lease IDs and names come from small sets, so that requests often conflict.

use crate::history::calls::Request;
use crate::history::requests;
use crate::model::validation::as_op;
use bytes::Bytes;
use detcd_proto::authpb::permission::Type::{self, Read, Readwrite, Write};
use detcd_proto::authpb::{Permission, UserAddOptions};
use detcd_proto::etcdserverpb::compare::TargetUnion;
use detcd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::etcdserverpb::*;
use sim_machine::random::SimRng;
use sim_plan::clients::{MANY_KEYS, Weights, Workload};
use std::collections::{BTreeSet, VecDeque};

pub const ROOT: &str = "root";
pub const USERS: [&str; 2] = ["ann", "bob"];
pub const PASSWORDS: [&str; 2] = ["first secret", "second secret"];
/// The prefix of generated values. No two requests put the same value with this prefix.
pub const UNIQUE: &str = "unique-";
/// The ID of a member that never exists.
pub const NO_MEMBER: u64 = 7;
const ROLES: [&str; 3] = ["ann's", "bob's", "third"];
/// The roles that all users share with `Workload::many_roles`, each with its only permission. The
/// first two ranges are adjacent, so some requests need both roles.
pub(crate) const SHARED_ROLES: [(&str, Type, &str, &str); 5] = [
    ("low", Read, "a/", "a/2"),
    ("high", Read, "a/2", "a0"),
    ("one key", Readwrite, "b/0", ""),
    ("writer", Write, "c/", "c0"),
    ("rest", Read, "d", "\0"),
];

/// Generates the requests of one client.
pub struct Generator {
    rng: SimRng,
    client: u64,
    /// The number of values generated so far.
    values: u64,
    /// The number of keys below each of the prefixes `a/`, `b/` and `c/`.
    keys: u64,
    has_users: bool,
    has_many_roles: bool,
    /// The weights of the common requests in `request`.
    mix: Weights,
    weights: KindWeights,
    feature_rates: FeatureRates,
    large_values_per_mille: u64,
    reuse_per_mille: u64,
    /// The remaining requests of a sequence from `reuse_sequence`.
    queued: VecDeque<Request>,
    /// The newest revision that this client has seen.
    pub revision: i64,
    /// Whether to use a negative lease ID, which old builds do not support.
    pub has_negative_leases: bool,
}

/// The relative frequency of each kind of request in `Generator::any_request`.
#[derive(Clone, Copy)]
struct KindWeights {
    put: u64,
    range: u64,
    txn: u64,
    delete: u64,
    compact: u64,
    lease: u64,
    range_stream: u64,
    alarm: u64,
    admin: u64,
    auth: u64,
}

impl KindWeights {
    /// Disables some request kinds and doubles the weight of others. All clients in a run get the
    /// same weights.
    fn generate(seed: u64, has_users: bool) -> KindWeights {
        let mut rng = SimRng::new(seed, "api/mix");
        KindWeights {
            put: 20,
            range: 20,
            txn: 20 * rng.below(3),
            delete: 6 * rng.below(3),
            compact: 2 * rng.below(3),
            lease: 14 * rng.below(3),
            range_stream: 3 * rng.below(3),
            alarm: 2 * rng.below(3),
            admin: 4 * rng.below(3),
            auth: if has_users { 24 } else { 0 },
        }
    }
}

/// Per-mille frequencies of request features. If all were rare, few requests would combine three,
/// so each seed makes some of them common for all its clients.
#[derive(Clone, Copy)]
struct FeatureRates {
    old_revisions: u64,
    read_only_txns: u64,
    wide_ranges: u64,
    prev_kv: u64,
}

impl FeatureRates {
    fn generate(seed: u64) -> FeatureRates {
        let mut rng = SimRng::new(seed, "api/habits");
        FeatureRates {
            old_revisions: *rng.pick(&[200, 700]),
            read_only_txns: *rng.pick(&[200, 700]),
            wide_ranges: *rng.pick(&[0, 600]),
            prev_kv: *rng.pick(&[300, 800]),
        }
    }
}

/// The request that gives a role a permission on a key range.
fn grant(role: &str, kind: Type, key: &str, range_end: &str) -> Request {
    let perm = Some(Permission {
        perm_type: kind.into(),
        key: key.to_string().into(),
        range_end: range_end.to_string().into(),
    });
    Request::RoleGrantPermission(AuthRoleGrantPermissionRequest { name: role.into(), perm })
}

/// An ID always gets the same TTL. A response to TimeToLive is put together from two reads, and the
/// ID may be granted again between them.
fn grant_lease(id: i64) -> Request {
    Request::LeaseGrant(LeaseGrantRequest { id, ttl: id.abs() - 1 })
}

fn add_user(name: &str, password: &str) -> AuthUserAddRequest {
    AuthUserAddRequest { name: name.into(), password: password.into(), ..Default::default() }
}

fn grant_role(user: &str, role: &str) -> Request {
    Request::UserGrantRole(AuthUserGrantRoleRequest { user: user.into(), role: role.into() })
}

/// The requests that add the user root with its role.
pub fn set_up_root() -> Vec<Request> {
    vec![Request::UserAdd(add_user(ROOT, PASSWORDS[0])), grant_role(ROOT, ROOT)]
}

/// The requests that add root and two users with limited permissions, and enable authentication.
pub fn set_up_users() -> Vec<Request> {
    let mut requests = set_up_root();
    for (user, role) in USERS.into_iter().zip(ROLES) {
        requests.push(Request::UserAdd(add_user(user, PASSWORDS[0])));
        requests.push(Request::RoleAdd(AuthRoleAddRequest { name: role.into() }));
        requests.push(grant_role(user, role));
    }

    requests.extend([
        grant(ROLES[0], Readwrite, "a/", "c/"),
        grant(ROLES[0], Read, "c/", "\0"),
        grant(ROLES[1], Readwrite, "a/", "a0"),
        grant(ROLES[1], Write, "b/", "d"),
        Request::AuthEnable(AuthEnableRequest {}),
    ]);
    requests
}

/// The requests that add the shared roles, and grant them to both users.
pub fn set_up_shared_roles() -> Vec<Request> {
    let mut requests = Vec::new();
    for (role, kind, key, range_end) in SHARED_ROLES {
        requests.push(Request::RoleAdd(AuthRoleAddRequest { name: role.into() }));
        requests.push(grant(role, kind, key, range_end));
        requests.extend(USERS.map(|user| grant_role(user, role)));
    }
    requests
}

/// A revocation of a user's access, and the requests that restore it.
pub struct Revocation {
    pub user: &'static str,
    /// Requests that set the user's password to the first of `PASSWORDS` and grant everything that
    /// `revoke` removes.
    pub grants: Vec<Request>,
    pub revoke: Request,
    /// Requests to send while `revoke` is in flight. They reuse the name that it deletes.
    pub reuse: Vec<Request>,
}

fn change_password(name: &str, password: &str) -> Request {
    Request::UserChangePassword(AuthUserChangePasswordRequest {
        name: name.into(),
        password: password.into(),
        hashed_password: String::new(),
    })
}

impl Generator {
    pub fn new(seed: u64, client: u64, workload: &Workload) -> Generator {
        let rng = SimRng::new(seed, &format!("api/client/{client}"));
        Generator {
            rng,
            client,
            values: 0,
            keys: workload.keys.div_ceil(3),
            mix: workload.weights.clone(),
            has_users: workload.users,
            has_many_roles: workload.many_roles,
            weights: KindWeights::generate(seed, workload.users),
            feature_rates: FeatureRates::generate(seed),
            large_values_per_mille: workload.large_values_per_mille,
            reuse_per_mille: workload.reuse_per_mille,
            queued: VecDeque::new(),
            revision: 1,
            has_negative_leases: false,
        }
    }

    /// Generates the next request according to the workload's weights: either a common KV request
    /// or an arbitrary API request.
    pub fn request(&mut self) -> Request {
        if self.queued.is_empty() && self.reuses() {
            self.queued = self.reuse_sequence().into();
        }
        if let Some(request) = self.queued.pop_front() {
            return request;
        }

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
            // `keys` is the count per prefix, and there are three prefixes.
            4 if 3 * self.keys >= MANY_KEYS && self.rng.chance(400) => self.many_puts(),
            4 => self.compare_and_swap(),
            5 => requests::compact((self.revision - self.rng.log_between(1, 60) as i64).max(1)),
            _ => self.any_request(),
        }
    }

    /// Like `SimRng::chance`, but a disabled feature leaves the random stream unchanged.
    fn is_chosen(&mut self, per_mille: u64) -> bool {
        per_mille > 0 && self.rng.chance(per_mille)
    }

    /// Decides whether the client reuses a name or an ID at this opportunity.
    pub fn reuses(&mut self) -> bool {
        self.is_chosen(self.reuse_per_mille)
    }

    /// Requests that delete a key, lease, user or role, create it again, and read it. The new one
    /// must inherit nothing from the old one.
    fn reuse_sequence(&mut self) -> Vec<Request> {
        let key = self.valid_key();
        let position = self.rng.index(USERS.len());
        let user = USERS[position];
        let role = ROLES[position];

        match self.rng.below(if self.has_users { 4 } else { 2 }) {
            0 => vec![
                requests::delete(key.clone()),
                requests::compact(self.revision),
                requests::put(key.clone(), self.value()),
                requests::get(key),
                self.first_or_last_created(),
            ],
            1 => {
                let id = self.lease();
                let put = PutRequest { key, value: self.value(), lease: id, ..Default::default() };
                vec![
                    requests::revoke(id),
                    grant_lease(id),
                    Request::Put(put),
                    requests::time_to_live(id),
                ]
            }
            2 => vec![
                Request::UserDelete(AuthUserDeleteRequest { name: user.into() }),
                Request::UserAdd(add_user(user, self.rng.pick::<&str>(&PASSWORDS))),
                Request::UserGet(AuthUserGetRequest { name: user.into() }),
                grant_role(user, role),
            ],
            _ => vec![
                Request::RoleDelete(AuthRoleDeleteRequest { role: role.into() }),
                Request::RoleAdd(AuthRoleAddRequest { name: role.into() }),
                Request::RoleGet(AuthRoleGetRequest { role: role.into() }),
                grant(role, Readwrite, "a/", "c/"),
                grant_role(user, role),
            ],
        }
    }

    /// Reads the oldest or the newest key of a range, as locks do. Members cache the creation order
    /// of a few such ranges. Half of these reads follow a put in a transaction, as with a lock.
    fn first_or_last_created(&mut self) -> Request {
        let read = Request::Range(RangeRequest {
            key: self.valid_key(),
            range_end: "d".into(),
            limit: 1,
            sort_order: (*self.rng.pick(&[SortOrder::Ascend, SortOrder::Descend])).into(),
            sort_target: SortTarget::Create.into(),
            ..Default::default()
        });
        if self.rng.chance(500) {
            return read;
        }

        let put = requests::put(self.valid_key(), self.value());
        let success = [put, read].map(|request| RequestOp { request: as_op(&request) }).into();
        Request::Txn(TxnRequest { success, ..Default::default() })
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

    /// A transaction that puts up to 128 distinct keys.
    fn many_puts(&mut self) -> Request {
        let keys: BTreeSet<Bytes> =
            (0..self.rng.between(50, 128)).map(|_| self.valid_key()).collect();
        let puts = keys.into_iter().map(|key| as_op(&requests::put(key, self.value())));
        let success = puts.map(|request| RequestOp { request }).collect();
        Request::Txn(TxnRequest { success, ..Default::default() })
    }

    /// A value that no other request has. One in twenty is padded, to span disk sectors and fill
    /// WAL segments.
    pub fn value(&mut self) -> Bytes {
        self.values += 1;
        if self.is_chosen(self.large_values_per_mille) {
            return self.large_value();
        }

        let padding = if self.rng.chance(50) { self.rng.log_between(200, 5_000) } else { 0 };
        format!("{UNIQUE}{}-{}{}", self.client, self.values, ".".repeat(padding as usize)).into()
    }

    /// A unique value of 4 to 48 KiB. Its random contents reveal a misplaced block, and compress
    /// only to about half.
    fn large_value(&mut self) -> Bytes {
        let length = self.rng.log_between(4 << 10, 48 << 10) as usize;
        let mut value = format!("{UNIQUE}{}-{}.", self.client, self.values).into_bytes();
        while value.len() < length {
            value.extend(self.rng.next().to_le_bytes().map(|byte| b'a' + byte % 16));
        }
        value.into()
    }

    /// A random key such as `a/3`. The prefix `a/` is the most frequent, and `c/` the least.
    pub fn valid_key(&mut self) -> Bytes {
        let prefix = ["a", "b", "c"][self.rng.weighted(&[5, 3, 2])];
        format!("{prefix}/{}", self.rng.below(self.keys)).into()
    }

    /// A request of any kind, with random values in its fields. It may be invalid.
    pub fn any_request(&mut self) -> Request {
        let KindWeights {
            put,
            range,
            txn,
            delete,
            compact,
            lease,
            range_stream,
            alarm,
            admin,
            auth,
        } = self.weights;
        let weights = [put, range, txn, delete, compact, lease, range_stream, alarm, admin, auth];

        match self.rng.weighted(&weights) {
            0 => Request::Put(self.put()),
            1 => Request::Range(self.range()),
            2 => Request::Txn(self.txn(0)),
            3 => Request::DeleteRange(self.delete()),
            4 => {
                let revision = self.revision - self.rng.below(30) as i64 + 1;
                Request::Compact(CompactionRequest { revision, physical: self.rng.chance(300) })
            }
            5 => self.lease_request(),
            6 => Request::RangeStream(self.range_stream()),
            7 => Request::Alarm(self.alarm()),
            8 => self.admin_request(),
            _ => self.auth_request(),
        }
    }

    /// A range without sorting and without revision filters.
    fn range_stream(&mut self) -> RangeRequest {
        let RangeRequest { key, range_end, revision, limit, keys_only, .. } = self.range();
        RangeRequest {
            key,
            range_end,
            revision,
            limit,
            keys_only,
            serializable: self.rng.chance(200),
            count_only: self.rng.chance(100),
            ..Default::default()
        }
    }

    /// A random Alarm request, for a member ID that does not exist.
    fn alarm(&mut self) -> AlarmRequest {
        // 0 lists, 1 activates and 2 deactivates. Most deactivate, since an alarm blocks writes.
        let action = *self.rng.pick(&[0, 0, 1, 2, 2, 2, 2, 2]);
        // 0 is NONE, 1 is NOSPACE, and 7 is invalid.
        let alarm = *self.rng.pick(&[7, 0, 0, 0, 1, 1, 1, 1]);
        AlarmRequest { action, member_id: NO_MEMBER, alarm }
    }

    /// A harmless request of the Cluster or the Maintenance service.
    fn admin_request(&mut self) -> Request {
        match self.rng.below(7) {
            0 => Request::MemberList(MemberListRequest { linearizable: self.rng.chance(500) }),
            1 => Request::MemberRemove(MemberRemoveRequest { id: NO_MEMBER }),
            2 => Request::Status(StatusRequest {}),
            3 => Request::Defragment(DefragmentRequest {}),
            // Rounding makes several members hash the same revision, so that they can be compared.
            _ => Request::HashKV(HashKvRequest { revision: self.revision / 8 * 8 }),
        }
    }

    /// A value of a protobuf enum with this many variants.
    fn enum_value(&mut self, variants: u64) -> i32 {
        self.rng.below(variants) as i32
    }

    /// A revision near the newest with a chance of `per_mille`, and otherwise 0.
    fn some_revision(&mut self, per_mille: u64) -> i64 {
        let near = (self.revision + 2 - self.rng.log_between(1, 40) as i64).max(-1);
        if self.rng.chance(per_mille) { near } else { 0 }
    }

    /// A key that is occasionally empty, which is invalid.
    fn key(&mut self) -> Bytes {
        if self.rng.chance(10) { Bytes::new() } else { self.valid_key() }
    }

    /// A random key and range end in etcd's encoding: all keys from one on, a prefix, all keys, the
    /// keys between two, or most often a single key.
    fn key_range(&mut self) -> (Bytes, Bytes) {
        let key = self.key();
        let other = self.key();
        // The first two kinds are the wide ranges.
        let kinds = if self.rng.chance(self.feature_rates.wide_ranges) { 2 } else { 8 };
        match self.rng.below(kinds) {
            0 => (key, "\0".into()),
            1 => ("a/".into(), "a0".into()),
            2 if self.rng.chance(300) => ("\0".into(), "\0".into()),
            // With users, avoid empty ranges: etcd does not define which permission they need.
            3 | 4 if key < other || !self.has_users => (key, other),
            _ => (key, Bytes::new()),
        }
    }

    /// One of four lease IDs. With `has_negative_leases`, -3 replaces 3.
    fn lease(&mut self) -> i64 {
        let id = self.rng.between(1, 4) as i64;
        if id == 3 && self.has_negative_leases { -id } else { id }
    }

    /// A put with random options. All probabilities are per mille.
    fn put(&mut self) -> PutRequest {
        let value = self.value();
        let ignore_value = self.rng.chance(60);
        let ignore_lease = self.rng.chance(80);

        // A put that both sets and ignores a field is invalid, so that is kept rare.
        let has_lease =
            self.weights.lease > 0 && self.rng.chance(if ignore_lease { 50 } else { 200 });
        let has_value = self.rng.chance(if ignore_value { 100 } else { 980 });
        PutRequest {
            key: self.key(),
            value: if has_value { value } else { Bytes::new() },
            lease: if has_lease { self.lease() } else { 0 },
            prev_kv: self.rng.chance(self.feature_rates.prev_kv),
            ignore_value,
            ignore_lease,
        }
    }

    /// A range request with random options. All probabilities are per mille. `SortOrder` has 3
    /// variants, and `SortTarget` has 5.
    fn range(&mut self) -> RangeRequest {
        let (key, range_end) = self.key_range();
        let sorts = self.rng.chance(400);
        RangeRequest {
            key,
            range_end,
            limit: if self.rng.chance(400) { self.rng.log_between(1, 20) as i64 } else { 0 },
            revision: self.some_revision(self.feature_rates.old_revisions),
            sort_order: if sorts { self.enum_value(3) } else { 0 },
            sort_target: if sorts { self.enum_value(5) } else { 0 },
            serializable: self.rng.chance(200),
            keys_only: self.rng.chance(150),
            count_only: self.rng.chance(100),
            min_mod_revision: self.some_revision(70),
            max_mod_revision: self.some_revision(70),
            min_create_revision: self.some_revision(70),
            max_create_revision: self.some_revision(70),
        }
    }

    /// A deletion of a random key range in 30% of cases, and otherwise of one key.
    fn delete(&mut self) -> DeleteRangeRequest {
        let (key, range_end) =
            if self.rng.chance(300) { self.key_range() } else { (self.key(), Bytes::new()) };
        DeleteRangeRequest { key, range_end, prev_kv: self.rng.chance(self.feature_rates.prev_kv) }
    }

    /// A random condition of a transaction. `CompareTarget` has 5 variants, and `CompareResult` has
    /// 4.
    fn compare(&mut self) -> Compare {
        let (key, range_end) = self.key_range();
        let target = self.enum_value(5);

        // Occasionally mismatch the operand and target kinds.
        let operand_kind = if self.rng.chance(30) { self.enum_value(5) } else { target };
        let operand = match operand_kind {
            0 => TargetUnion::Version(self.rng.below(4) as i64),
            1 => TargetUnion::CreateRevision(self.some_revision(600)),
            2 => TargetUnion::ModRevision(self.some_revision(800)),
            3 => TargetUnion::Value(format!("{UNIQUE}{}-{}", self.client, self.values).into()),
            // Subtracting 1 also yields 0, which matches keys without a lease.
            _ => TargetUnion::Lease(self.lease() - 1),
        };
        Compare { result: self.enum_value(4), target, key, range_end, target_union: Some(operand) }
    }

    /// A random transaction that is nested in `depth` others. At least one in five is read-only.
    fn txn(&mut self, depth: u64) -> TxnRequest {
        let only_reads = self.rng.chance(self.feature_rates.read_only_txns);
        let compare = (0..self.rng.below(3)).map(|_| self.compare()).collect();
        let success = self.txn_branch(depth, only_reads);
        let failure = self.txn_branch(depth, only_reads);
        TxnRequest { compare, success, failure }
    }

    /// Up to three operations for a transaction that is nested in `depth` others.
    fn txn_branch(&mut self, depth: u64, only_reads: bool) -> Vec<RequestOp> {
        let nested_weight = if depth < 3 { 1 } else { 0 };

        let mut ops = Vec::new();
        for _ in 0..self.rng.below(4) {
            let kind = if only_reads { 0 } else { self.rng.weighted(&[3, 4, 1, nested_weight]) };
            let request = match kind {
                0 => request_op::Request::RequestRange(self.range()),
                1 => request_op::Request::RequestPut(self.put()),
                2 => request_op::Request::RequestDeleteRange(self.delete()),
                _ => request_op::Request::RequestTxn(self.txn(depth + 1)),
            };
            ops.push(RequestOp { request: Some(request) });
        }
        ops
    }

    /// A random request of the Lease service.
    fn lease_request(&mut self) -> Request {
        let id = self.lease();
        match self.rng.below(10) {
            0..=2 => grant_lease(id),
            3 => Request::LeaseGrant(LeaseGrantRequest { id: 0, ttl: 1 }),
            4 => Request::LeaseRevoke(LeaseRevokeRequest { id }),
            5 | 6 => Request::LeaseKeepAlive(LeaseKeepAliveRequest { id }),
            7 | 8 => {
                Request::LeaseTimeToLive(LeaseTimeToLiveRequest { id, keys: self.rng.chance(600) })
            }
            _ => Request::LeaseLeases(LeaseLeasesRequest {}),
        }
    }

    /// One of `usual`, or with a chance of `special_per_mille` either "root" or the empty name.
    fn name(&mut self, usual: &[&str], special_per_mille: u64) -> String {
        let names = if self.rng.chance(special_per_mille) { &[ROOT, ""] } else { usual };
        self.rng.pick(names).to_string()
    }

    /// A random request that reads or changes users or roles, or turns authentication on or off.
    fn auth_request(&mut self) -> Request {
        let name = self.name(&USERS, 50);
        let role = self.name(&ROLES, 80);
        let password = self.rng.pick(&PASSWORDS).to_string();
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

        // Never change the user `root`, because other clients authenticate as it.
        let is_root = name == ROOT;
        let non_root = if is_root { USERS[0] } else { &name };

        // The width of an arm is its weight. A failed guard falls through to a later arm.
        match self.rng.below(22) {
            0 | 1 => {
                let mut request = add_user(non_root, &password);
                if self.rng.chance(200) {
                    request.options = Some(UserAddOptions { no_password: self.rng.chance(300) });
                }
                Request::UserAdd(request)
            }
            2 if !is_root => Request::UserDelete(AuthUserDeleteRequest { name }),
            3 => change_password(non_root, &password),
            4..=6 => grant_role(non_root, &role),
            7 if !is_root => Request::UserRevokeRole(AuthUserRevokeRoleRequest { name, role }),
            8 | 9 => Request::RoleAdd(AuthRoleAddRequest { name: role }),
            10 if role != ROOT => Request::RoleDelete(AuthRoleDeleteRequest { role }),
            11..=13 => grant(&role, *self.rng.pick(&[Read, Write, Readwrite, Readwrite]), key, end),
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

    /// Generates a change that invalidates a user's password or revokes some permissions.
    pub fn revocation(&mut self) -> Revocation {
        let position = self.rng.index(USERS.len());
        let user = USERS[position];
        // Only with the role `root` may a user make the administrative calls.
        let role = if self.rng.chance(300) { ROOT } else { ROLES[position] };

        let mut grants = vec![
            Request::UserAdd(add_user(user, PASSWORDS[0])),
            change_password(user, PASSWORDS[0]),
        ];
        if role != ROOT {
            grants.push(Request::RoleAdd(AuthRoleAddRequest { name: role.into() }));
            grants.push(grant(role, Readwrite, "a/", "d"));
        }
        grants.push(grant_role(user, role));

        // A user who has been deleted and added again has lost the shared roles.
        if self.has_many_roles && self.rng.chance(300) {
            grants.extend(SHARED_ROLES.map(|(shared, ..)| grant_role(user, shared)));
        }

        if self.reuses() {
            let (revoke, reuse) = self.replacement(user, role);
            return Revocation { user, grants, revoke, reuse };
        }

        // With many roles, only permissions are revoked, so that the token stays valid.
        let first_kind = if self.has_many_roles { 4 } else { 0 };
        let name = user.to_string();
        let revoke = match self.rng.between(first_kind, 6) {
            0..=2 => change_password(user, PASSWORDS[1]),
            3 => Request::UserDelete(AuthUserDeleteRequest { name }),
            4 if role != ROOT => Request::RoleDelete(AuthRoleDeleteRequest { role: role.into() }),
            5 if role != ROOT => Request::RoleRevokePermission(AuthRoleRevokePermissionRequest {
                role: role.into(),
                key: "a/".into(),
                range_end: "d".into(),
            }),
            _ => Request::UserRevokeRole(AuthUserRevokeRoleRequest { name, role: role.into() }),
        };
        Revocation { user, grants, revoke, reuse: Vec::new() }
    }

    /// A request that deletes the user or its role, and the requests that add another one with the
    /// same name. The old password and the old grant must not apply to the new user or role.
    fn replacement(&mut self, user: &str, role: &str) -> (Request, Vec<Request>) {
        if role != ROOT && self.rng.chance(300) {
            let add = Request::RoleAdd(AuthRoleAddRequest { name: role.into() });
            let delete = Request::RoleDelete(AuthRoleDeleteRequest { role: role.into() });
            return (delete, vec![add, grant(role, Readwrite, "a/", "d")]);
        }

        let login = AuthenticateRequest { name: user.into(), password: PASSWORDS[0].into() };
        let add = Request::UserAdd(add_user(user, PASSWORDS[1]));
        let delete = Request::UserDelete(AuthUserDeleteRequest { name: user.into() });
        (delete, vec![add, Request::Authenticate(login), grant_role(user, role)])
    }

    /// Requests that cancel a watcher, and create a different one with the same ID.
    pub fn watcher_replacement(&mut self) -> [RequestUnion; 2] {
        let watch_id = 1;
        let create = WatchCreateRequest { watch_id, ..self.watcher(watch_id) };
        [
            RequestUnion::CancelRequest(WatchCancelRequest { watch_id }),
            RequestUnion::CreateRequest(create),
        ]
    }

    /// The next request of a watch stream. The first one creates a watcher.
    pub fn watch_request(&mut self, is_first: bool) -> RequestUnion {
        let watch_id = self.rng.below(4) as i64;
        match self.rng.below(if is_first { 1 } else { 4 }) {
            0 | 1 => RequestUnion::CreateRequest(self.watcher(watch_id)),
            2 => RequestUnion::CancelRequest(WatchCancelRequest { watch_id }),
            _ => RequestUnion::ProgressRequest(WatchProgressRequest {}),
        }
    }

    /// A random watcher, which either has `watch_id` or lets the member choose an ID.
    fn watcher(&mut self, watch_id: i64) -> WatchCreateRequest {
        let (key, range_end) = self.key_range();
        WatchCreateRequest {
            key,
            range_end,
            start_revision: self.some_revision(600),
            progress_notify: self.rng.chance(300),
            // Each of NOPUT (0) and NODELETE (1) is chosen independently.
            filters: (0..2).filter(|_| self.rng.chance(150)).collect(),
            prev_kv: self.rng.chance(500),
            watch_id: if self.rng.chance(500) { watch_id } else { 0 },
            fragment: self.rng.chance(200),
        }
    }
}
