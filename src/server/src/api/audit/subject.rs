//! The keys, users and members that each request touches, for the audit log; never a value or a
//! password.

use crate::service::queue_prefix;
use bytes::Bytes;
use detcd_proto::authpb::permission::Type;
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{RequestOp, TxnRequest};
use detcd_proto::health::HealthCheckRequest;
use detcd_proto::raftpb::{MigrateRequest, MigrationCommand};
use detcd_proto::{
    LeaseId, etcdserverpb as api, prefix_end, v3electionpb as election, v3lockpb as lock,
};
use serde::Serialize;

/// The most keys or ranges that a line names.
pub(crate) const SHOWN_KEYS_MAX: usize = 64;
/// A key or name is cut after so many bytes.
const SHOWN_BYTES_MAX: usize = 256;

/// The part of the API that a request belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Area {
    Keys,
    /// Leases are made or ended.
    Leases,
    /// Somebody signs in, or users, roles or permissions are changed.
    Users,
    /// Members, alarms or the leader are changed, history is compacted, or a backup is taken.
    Cluster,
    /// Everything is only looked at.
    Looks,
}

/// Keys that a request reads or writes: a range in the form of the API.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Keys {
    pub key: Bytes,
    pub range_end: Bytes,
    pub written: bool,
}

/// The keys and names that a request touches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    pub area: Area,
    pub keys: Vec<Keys>,
    /// Other names and numbers in the request.
    pub names: Vec<(&'static str, String)>,
    /// A lease whose keys the request touches without naming them, and whether it deletes them.
    pub lease: Option<(i64, bool)>,
}

/// A request that can be recorded.
pub trait Audited {
    fn subject(&self) -> Subject;
}

impl Subject {
    fn of<const N: usize>(area: Area, names: [(&'static str, String); N]) -> Subject {
        // Untrusted clients choose these names, and may make them as long as a request.
        let names = names.into_iter().map(|(name, value)| (name, text(value.as_bytes())));
        Subject { area, keys: Vec::new(), names: names.collect(), lease: None }
    }

    fn looks() -> Subject {
        Subject::of(Area::Looks, [])
    }

    fn keys(keys: Vec<Keys>) -> Subject {
        Subject { area: Area::Keys, keys, ..Subject::looks() }
    }

    /// A request about one lease. `deletes` is set if it touches the keys of the lease.
    fn of_lease(area: Area, id: i64, deletes: Option<bool>) -> Subject {
        let lease = deletes.map(|deletes| (id, deletes));
        Subject { lease, ..Subject::of(area, [("lease", lease_hex(id))]) }
    }

    /// A call of Lock or Election, which grants a lease if it is given none.
    fn of_session(keys: Vec<Keys>, lease: i64) -> Subject {
        Subject { area: if lease == 0 { Area::Leases } else { Area::Keys }, ..Subject::keys(keys) }
    }

    pub fn reads(&self) -> Vec<Shown> {
        self.shown(false)
    }

    pub fn writes(&self) -> Vec<Shown> {
        self.shown(true)
    }

    fn shown(&self, written: bool) -> Vec<Shown> {
        let mut keys = self.keys.iter().filter(|keys| keys.written == written);
        let mut shown: Vec<Shown> = keys.by_ref().take(SHOWN_KEYS_MAX).map(Shown::of).collect();
        let more = keys.count();
        if more > 0 {
            shown.push(Shown::More { more });
        }
        shown
    }
}

fn read(key: &Bytes, range_end: &Bytes) -> Keys {
    Keys { key: key.clone(), range_end: range_end.clone(), written: false }
}

fn write(key: &Bytes, range_end: &Bytes) -> Keys {
    Keys { written: true, ..read(key, range_end) }
}

/// A write, which is also a read if it returns the previous values.
fn change(key: &Bytes, range_end: &Bytes, prev_kv: bool) -> Vec<Keys> {
    let previous = prev_kv.then(|| read(key, range_end));
    [write(key, range_end)].into_iter().chain(previous).collect()
}

/// The keys of a lock or an election.
fn queue(name: &Bytes) -> Keys {
    let prefix = queue_prefix(name);
    read(&prefix, &prefix_end(&prefix))
}

/// Entering a queue reads it, and writes a key in it whose name depends on the lease.
fn enter(name: &Bytes, lease: i64) -> Subject {
    Subject::of_session(vec![Keys { written: true, ..queue(name) }, queue(name)], lease)
}

/// All keys of a transaction and of those in it.
fn collect(txn: &TxnRequest, keys: &mut Vec<Keys>) {
    keys.extend(txn.compare.iter().map(|compare| read(&compare.key, &compare.range_end)));
    for RequestOp { request } in txn.success.iter().chain(&txn.failure) {
        match request {
            Some(Request::RequestRange(range)) => keys.push(read(&range.key, &range.range_end)),
            Some(Request::RequestPut(put)) => {
                keys.extend(change(&put.key, &Bytes::new(), put.prev_kv))
            }
            Some(Request::RequestDeleteRange(delete)) => {
                keys.extend(change(&delete.key, &delete.range_end, delete.prev_kv));
            }
            Some(Request::RequestTxn(txn)) => collect(txn, keys),
            None => {}
        }
    }
}

/// The key that belongs to a leader of an election. It is compared, and then written.
fn leader_key(leader: &Option<election::LeaderKey>) -> Vec<Keys> {
    leader.iter().flat_map(|leader| change(&leader.key, &Bytes::new(), true)).collect()
}

fn permission(kind: i32, key: &Bytes, range_end: &Bytes) -> String {
    let kind = Type::try_from(kind).map_or("unknown", |kind| kind.as_str_name());
    let range = serde_json::to_string(&Shown::of(&read(key, range_end)));
    format!("{kind} {}", range.expect("a range consists of what JSON has"))
}

fn lease_hex(id: i64) -> String {
    format!("{:x}", LeaseId(id))
}

fn hex(id: u64) -> String {
    format!("{id:x}")
}

/// A line for each request. One that is missing here can't be served: `Interceptor` asks for it.
macro_rules! subjects {
    ($($request:ty: |$asked:ident| $subject:expr;)*) => {
        $(impl Audited for $request {
            fn subject(&self) -> Subject {
                let $asked = self;
                $subject
            }
        })*
    };
}

subjects! {
    api::RangeRequest: |r| Subject::keys(vec![read(&r.key, &r.range_end)]);
    api::PutRequest: |r| Subject::keys(change(&r.key, &Bytes::new(), r.prev_kv));
    api::DeleteRangeRequest: |r| Subject::keys(change(&r.key, &r.range_end, r.prev_kv));
    api::TxnRequest: |r| {
        let mut keys = Vec::new();
        collect(r, &mut keys);
        Subject::keys(keys)
    };
    api::WatchCreateRequest: |r| Subject::keys(vec![read(&r.key, &r.range_end)]);
    lock::LockRequest: |r| enter(&r.name, r.lease);
    lock::UnlockRequest: |r| Subject::keys(vec![write(&r.key, &Bytes::new())]);
    election::CampaignRequest: |r| enter(&r.name, r.lease);
    election::ProclaimRequest: |r| {
        Subject::of_session(leader_key(&r.leader), r.leader.as_ref().map_or(-1, |key| key.lease))
    };
    election::ResignRequest: |r| Subject::keys(leader_key(&r.leader));
    election::LeaderRequest: |r| Subject::keys(vec![queue(&r.name)]);

    api::LeaseGrantRequest: |r| {
        Subject::of(Area::Leases, [("lease", lease_hex(r.id)), ("ttl", r.ttl.to_string())])
    };
    api::LeaseRevokeRequest: |r| Subject::of_lease(Area::Leases, r.id, Some(true));
    api::LeaseTimeToLiveRequest: |r| Subject::of_lease(Area::Looks, r.id, r.keys.then_some(false));
    api::LeaseKeepAliveRequest: |r| Subject::of_lease(Area::Looks, r.id, None);
    api::LeaseLeasesRequest: |_r| Subject::looks();

    api::CompactionRequest: |r| {
        Subject::of(Area::Cluster, [("revision", r.revision.to_string())])
    };
    api::MemberAddRequest: |r| Subject::of(Area::Cluster, [("urls", r.peer_ur_ls.join(","))]);
    api::MemberRemoveRequest: |r| Subject::of(Area::Cluster, [("member", hex(r.id))]);
    api::MemberUpdateRequest: |r| {
        Subject::of(Area::Cluster, [("member", hex(r.id)), ("urls", r.peer_ur_ls.join(","))])
    };
    api::MemberPromoteRequest: |r| Subject::of(Area::Cluster, [("member", hex(r.id))]);
    detcd_proto::raftpb::ConfChange: |r| {
        let (member, action) = (r.member.clone().unwrap_or_default(), r.kind().as_str_name());
        let (id, urls) = (hex(member.id), member.peer_urls.join(","));
        Subject::of(Area::Cluster, [("action", action.into()), ("member", id), ("urls", urls)])
    };
    api::MoveLeaderRequest: |r| Subject::of(Area::Cluster, [("member", hex(r.target_id))]);
    api::DowngradeRequest: |r| {
        let action = r.action().as_str_name().to_string();
        Subject::of(Area::Cluster, [("action", action), ("version", r.version.clone())])
    };
    api::DefragmentRequest: |_r| Subject::of(Area::Cluster, []);
    api::SnapshotRequest: |_r| {
        let open_end = Bytes::from_static(&[0]);
        Subject { area: Area::Cluster, ..Subject::keys(vec![read(&Bytes::new(), &open_end)]) }
    };
    // The opening of a stream whose requests come later.
    (): |_r| Subject::looks();
    api::AlarmRequest: |r| match r.action() {
        api::alarm_request::AlarmAction::Get => Subject::looks(),
        action => Subject::of(Area::Cluster, [
            ("action", action.as_str_name().to_string()),
            ("alarm", r.alarm().as_str_name().to_string()),
            ("member", hex(r.member_id)),
        ]),
    };
    MigrateRequest: |r| match r.command() {
        MigrationCommand::NoCommand => Subject::looks(),
        command => Subject::of(Area::Cluster, [("command", command.as_str_name().to_string())]),
    };
    api::MemberListRequest: |_r| Subject::looks();
    api::StatusRequest: |_r| Subject::looks();
    api::HashRequest: |_r| Subject::looks();
    api::HashKvRequest: |_r| Subject::looks();
    HealthCheckRequest: |_r| Subject::looks();

    api::AuthenticateRequest: |r| Subject::of(Area::Users, [("name", r.name.clone())]);
    api::AuthEnableRequest: |_r| Subject::of(Area::Users, []);
    api::AuthDisableRequest: |_r| Subject::of(Area::Users, []);
    api::AuthUserAddRequest: |r| Subject::of(Area::Users, [("name", r.name.clone())]);
    api::AuthUserDeleteRequest: |r| Subject::of(Area::Users, [("name", r.name.clone())]);
    api::AuthUserChangePasswordRequest: |r| Subject::of(Area::Users, [("name", r.name.clone())]);
    api::AuthUserGrantRoleRequest: |r| {
        Subject::of(Area::Users, [("name", r.user.clone()), ("role", r.role.clone())])
    };
    api::AuthUserRevokeRoleRequest: |r| {
        Subject::of(Area::Users, [("name", r.name.clone()), ("role", r.role.clone())])
    };
    api::AuthRoleAddRequest: |r| Subject::of(Area::Users, [("role", r.name.clone())]);
    api::AuthRoleDeleteRequest: |r| Subject::of(Area::Users, [("role", r.role.clone())]);
    api::AuthRoleGrantPermissionRequest: |r| {
        let given = r.perm.as_ref().map(|p| permission(p.perm_type, &p.key, &p.range_end));
        let given = given.unwrap_or_default();
        Subject::of(Area::Users, [("role", r.name.clone()), ("permission", given)])
    };
    api::AuthRoleRevokePermissionRequest: |r| {
        let range = serde_json::to_string(&Shown::of(&read(&r.key, &r.range_end)));
        let range = range.expect("a range consists of what JSON has");
        Subject::of(Area::Users, [("role", r.role.clone()), ("permission", range)])
    };
    api::AuthStatusRequest: |_r| Subject::looks();
    api::AuthUserGetRequest: |r| Subject::of(Area::Looks, [("name", r.name.clone())]);
    api::AuthUserListRequest: |_r| Subject::looks();
    api::AuthRoleGetRequest: |r| Subject::of(Area::Looks, [("role", r.role.clone())]);
    api::AuthRoleListRequest: |_r| Subject::looks();
}

/// A key or a range as a line shows it.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Shown {
    Key(String),
    Range {
        from: String,
        /// Not set if the range has no end.
        #[serde(skip_serializing_if = "Option::is_none")]
        to: Option<String>,
    },
    /// So many more keys or ranges are left out.
    More {
        more: usize,
    },
}

impl Shown {
    fn of(keys: &Keys) -> Shown {
        let from = text(&keys.key);
        match &keys.range_end[..] {
            [] => Shown::Key(from),
            [0] => Shown::Range { from, to: None },
            end => Shown::Range { from, to: Some(text(end)) },
        }
    }
}

/// Bytes as text. Bytes that are no UTF-8 are written as `\xff`.
fn text(bytes: &[u8]) -> String {
    let shown = match std::str::from_utf8(bytes) {
        Ok(text) => &text[..text.floor_char_boundary(SHOWN_BYTES_MAX)],
        Err(_) => return bytes[..bytes.len().min(SHOWN_BYTES_MAX)].escape_ascii().to_string(),
    };
    if shown.len() < bytes.len() { format!("{shown}...") } else { shown.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "hunter2";

    #[test]
    fn a_transaction_names_the_keys_of_those_in_it_and_no_values() {
        let put = api::PutRequest { key: "b".into(), value: SECRET.into(), ..Default::default() };
        let inner = TxnRequest {
            success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
            ..Default::default()
        };
        let compare = api::Compare {
            key: "a".into(),
            target_union: Some(api::compare::TargetUnion::Value(SECRET.into())),
            ..Default::default()
        };
        let txn = TxnRequest {
            compare: vec![compare],
            failure: vec![RequestOp { request: Some(Request::RequestTxn(inner)) }],
            ..Default::default()
        };
        let subject = txn.subject();
        assert_eq!(subject.reads(), [Shown::Key("a".into())]);
        assert_eq!(subject.writes(), [Shown::Key("b".into())]);
        assert!(!format!("{subject:?}").contains(SECRET));
    }

    #[test]
    fn passwords_are_not_shown() {
        let (name, password) = ("ann".to_string(), SECRET.to_string());
        let hashed_password = SECRET.to_string();
        let signs_in = api::AuthenticateRequest { name: name.clone(), password: password.clone() };
        let added = api::AuthUserAddRequest {
            name: name.clone(),
            password: password.clone(),
            hashed_password: hashed_password.clone(),
            options: None,
        };
        let changed = api::AuthUserChangePasswordRequest { name, password, hashed_password };
        for subject in [signs_in.subject(), added.subject(), changed.subject()] {
            assert_eq!(subject, Subject::of(Area::Users, [("name", "ann".into())]));
        }
    }

    #[test]
    fn long_lists_and_long_names_are_cut() {
        let key = write(&Bytes::from(vec![b'x'; 1 << 20]), &Bytes::new());
        let subject = Subject::keys(vec![key; SHOWN_KEYS_MAX + 7]);
        let shown = subject.writes();
        assert_eq!(shown.last(), Some(&Shown::More { more: 7 }));
        let line = serde_json::to_string(&shown).expect("JSON");
        assert!(line.len() < (SHOWN_KEYS_MAX + 1) * (SHOWN_BYTES_MAX + 10), "{}", line.len());
        assert_eq!(text(&[b'a', 255]), "a\\xff");
        let signs_in = api::AuthenticateRequest { name: "x".repeat(1 << 20), ..Default::default() };
        assert!(signs_in.subject().names[0].1.len() < SHOWN_BYTES_MAX + 10);
    }
}
