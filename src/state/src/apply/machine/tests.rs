//! Tests for applying entries to the state machine.

use super::*;
use crate::auth::users::ROOT;
use crate::mvcc::{Jumps, Restore, Restored, Revision};
use bytes::Bytes;
use detcd_proto::authpb::Permission;
use detcd_proto::authpb::permission::Type;
use detcd_proto::etcdserverpb::compare::CompareResult;

/// A state machine that applies each request as its next entry.
struct Log {
    machine: StateMachine,
}

impl Log {
    fn new() -> Log {
        let initial_members = [("a".to_string(), vec!["http://a:1".to_string()])];
        let members = Members::bootstrap(&initial_members, "t");
        let store = Store::new();
        let lessor = Lessor::new(1);
        Log { machine: StateMachine::new(store, lessor, members, Alarms::default()) }
    }

    fn apply(&mut self, term: Term, op: Op) -> Outcome {
        let index = self.machine.applied().index + 1;
        let data = request::encode(index, &Identity::Anonymous, op);
        self.machine.apply(&Entry { index, term, kind: EntryKind::Normal, data }, Duration::ZERO)
    }

    /// Grants a lease, and returns the index of the entry, which identifies the grant.
    fn grant(&mut self, id: i64) -> u64 {
        let op = Op::LeaseGrant(api::LeaseGrantRequest { id, ttl: 60 });
        self.apply(1, op).result.unwrap();
        self.machine.applied().index
    }

    fn put(&mut self, key: &'static str, lease: i64) -> Outcome {
        let key = Bytes::from_static(key.as_bytes());
        self.apply(1, Op::Put(api::PutRequest { key, lease, ..Default::default() }))
    }

    fn revoke(&mut self, id: i64) {
        self.apply(1, Op::LeaseRevoke(api::LeaseRevokeRequest { id })).result.unwrap();
    }

    fn raise_feature_version(&mut self, feature_version: u32) {
        let raise = raftpb::ClusterVersion { feature_version, ..Default::default() };
        self.apply(1, Op::ClusterVersion(raise)).result.unwrap();
    }

    /// Loads a checkpoint of the current state, and checks that it has the same state hash.
    fn restarted(&self) -> Log {
        let image = self.machine.image();
        let restored =
            Restored { revision: image.revision, compact_revision: image.compact_revision };
        let store =
            Restore::from_records(self.machine.store.records(Revision::default()), restored);
        let machine = StateMachine::from_image(store, image.applied, &image.sections, 1).unwrap();

        machine.debug_assert_invariants();
        assert_eq!(machine.state_hash(), self.machine.state_hash(), "a restart changed the state");
        Log { machine }
    }
}

/// The expiry of lease `id`, as decided by the leader of `term`, for the grant at index
/// `granted_at`.
fn expiry(term: Term, id: i64, granted_at: u64) -> Op {
    Op::LeaseExpire(raftpb::LeaseExpire { term, ids: vec![id], granted_at: vec![granted_at] })
}

#[test]
fn raising_the_feature_version_requires_that_version() {
    let raise = raftpb::ClusterVersion { feature_version: 99, ..Default::default() };
    let data = request::encode(1, &Identity::Server, Op::ClusterVersion(raise));
    let entry = Entry { term: 1, index: 1, kind: EntryKind::Normal, data };
    let state =
        StateMachine::new(Store::new(), Lessor::new(1), Members::default(), Alarms::default());

    assert_eq!(state.begin(&entry, Duration::ZERO).unwrap().feature_version, 99);
}

#[test]
fn negative_lease_id_requires_feature_version() {
    let mut log = Log::new();
    let grant = Op::LeaseGrant(api::LeaseGrantRequest { id: -1, ttl: 60 });
    assert_eq!(log.apply(1, grant.clone()).result.unwrap_err(), Error::LeaseNotFound);

    let feature_version = operations::of(&grant).feature_version;
    log.raise_feature_version(feature_version);
    let granted_at = log.grant(-1);
    log.put("a", -1).result.unwrap();

    let ended = LeaseEvent::Ended { id: -1, keys: 1, revision: 3, expired: true };
    assert_eq!(log.apply(1, expiry(1, -1, granted_at)).leases, [ended]);
}

#[test]
fn stale_expiry_ignores_regranted_lease() {
    let mut log = Log::new();
    let first = log.grant(7);
    log.apply(1, Op::LeaseRevoke(api::LeaseRevokeRequest { id: 7 })).result.unwrap();
    let second = log.grant(7);
    log.put("a", 7).result.unwrap();

    // Both expiries are ignored. The first is for the earlier grant of this ID.
    assert_eq!(log.apply(1, expiry(1, 7, first)).leases, []);
    assert_eq!(log.apply(1, expiry(2, 7, second)).leases, [], "decided in another term");
    assert!(log.machine.lessor.exists(7));

    let ended = LeaseEvent::Ended { id: 7, keys: 1, revision: 3, expired: true };
    assert_eq!(log.apply(1, expiry(1, 7, second)).leases, [ended]);
}

#[test]
fn entry_is_not_partially_applied_before_its_first_write() {
    let mut log = Log::new();
    for key in ["a", "b", "c"] {
        log.put(key, 0).result.unwrap();
    }

    // A transaction that compares the three keys, and then deletes them.
    let key = Bytes::from("a");
    let range_end = Bytes::from("z");
    let delete = api::DeleteRangeRequest { key: key.clone(), range_end, prev_kv: false };
    let compare = api::Compare { key, range_end: delete.range_end.clone(), ..Default::default() };
    // No key has version 0.
    let compare = api::Compare { result: CompareResult::NotEqual as i32, ..compare };
    let op = Some(api::request_op::Request::RequestDeleteRange(delete));
    let success = vec![api::RequestOp { request: op }];
    let txn = api::TxnRequest { compare: vec![compare], success, failure: vec![] };
    let index = log.machine.applied().index + 1;
    let data = request::encode(index, &Identity::Anonymous, Op::Txn(txn));
    let entry = Entry { index, term: 1, kind: EntryKind::Normal, data };
    let mut applying = log.machine.begin(&entry, Duration::ZERO).unwrap();

    // Apply one key at a time.
    let mut seen = Vec::new();
    while log.machine.resume_apply(&mut applying, &mut 1).unwrap().is_none() {
        seen.push((log.machine.is_within_entry(), log.machine.applied().index));
    }

    // The steps that evaluate the compare come first, and leave the state between two entries.
    let read_only_steps = seen.iter().filter(|(is_within, _)| !is_within).count();
    assert!(read_only_steps >= 3 && seen.len() > read_only_steps && seen.is_sorted(), "{seen:?}");
    assert!(seen.iter().all(|(_, applied)| *applied == index - 1), "{seen:?}");
    assert!(!log.machine.is_within_entry());
    assert_eq!(log.machine.store.key_count(), 0);
}

#[test]
fn revocation_creates_a_revision_only_if_lease_has_keys() {
    let mut log = Log::new();
    log.grant(7);
    log.grant(8);
    log.put("a", 7).result.unwrap();
    log.put("b", 7).result.unwrap();
    log.put("b", 8).result.unwrap();

    // Key `b` has moved to lease 8, so lease 7 deletes only `a`.
    let ended = log.apply(1, Op::LeaseRevoke(api::LeaseRevokeRequest { id: 7 }));
    let deleted_keys: Vec<_> =
        ended.revisions[0].changes.iter().map(|c| c.kv.key.clone()).collect();
    assert_eq!((ended.revisions[0].revision, deleted_keys), (5, vec![Bytes::from("a")]));

    // Lease 9 has no keys.
    log.grant(9);
    let ended = log.apply(1, Op::LeaseRevoke(api::LeaseRevokeRequest { id: 9 }));
    assert!(ended.revisions.is_empty());
    assert_eq!(log.machine.store.revision(), 5);
    assert_eq!(log.put("c", 9).result.unwrap_err(), Error::LeaseNotFound);
}

/// A state in which the keys `a` and `b` have lease ID 7, but that lease does not exist.
fn with_orphans(feature_version: u32) -> Log {
    let mut log = Log::new();
    log.raise_feature_version(feature_version);
    log.grant(7);
    log.put("a", 7).result.unwrap();
    log.put("b", 7).result.unwrap();

    // Remove the lease without deleting its keys.
    log.machine.lessor.revoke(7).unwrap();
    log.restarted()
}

#[test]
fn orphans_are_deleted_with_a_new_lease_that_has_their_id() {
    let mut log = with_orphans(operations::ATTACHED_ORPHANS);
    log.grant(7);
    log.put("a", 7).result.unwrap();

    // A member that has restarted and one that has not must behave alike.
    for mut member in [log.restarted(), log] {
        member.revoke(7);
        assert_eq!(member.machine.store.key_count(), 0);
        assert_eq!(member.machine.lessor.memory_bytes(), 0);
    }
}

/// Members that run 0.7.0 do not attach the keys, so no other member may either.
#[test]
fn orphan_is_attached_only_when_the_feature_version_is_raised() {
    let mut log = with_orphans(operations::ATTACHED_ORPHANS - 1);
    log.grant(7);
    log.put("a", 7).result.unwrap();

    for mut member in [log.restarted(), log] {
        assert_eq!(member.machine.lessor.keys(7).count(), 0);
        member.raise_feature_version(operations::ATTACHED_ORPHANS);
        assert_eq!(member.restarted().machine.lessor.keys(7).count(), 2);
    }
}

#[test]
fn key_that_loses_its_lease_id_is_no_longer_an_orphan() {
    let mut log = with_orphans(operations::ATTACHED_ORPHANS);

    // "a" is overwritten without a lease, and "b" is deleted and created again without one.
    let delete = api::DeleteRangeRequest { key: "b".into(), ..Default::default() };
    log.apply(1, Op::DeleteRange(delete)).result.unwrap();
    log.put("a", 0).result.unwrap();
    log.put("b", 0).result.unwrap();

    log.grant(7);

    for mut member in [log.restarted(), log] {
        member.revoke(7);
        assert_eq!(member.machine.store.key_count(), 2);
    }
}

/// Otherwise any user could delete an orphan by letting the lease expire.
#[test]
fn granting_the_lease_of_an_orphan_requires_write_permission() {
    let mut log = with_orphans(operations::ATTACHED_ORPHANS);
    let auth = &mut log.machine.auth;
    auth.add_role("writer").unwrap();
    for (user, role) in [(ROOT, ROOT), ("ann", "writer")] {
        auth.add_user(user, Bytes::new(), None).unwrap();
        auth.grant_role(user, role).unwrap();
    }
    auth.enable().unwrap();

    // Permissions accumulate. The grant succeeds only once `ann` may write both orphans.
    for (key, expected) in [("a", Err(Error::PermissionDenied)), ("b", Ok(()))] {
        let write =
            Permission { perm_type: Type::Write.into(), key: key.into(), ..Default::default() };
        log.machine.auth.grant_permission("writer", Some(&write)).unwrap();

        let ann = Identity::user("ann", log.machine.auth.revision());
        let grant = Op::LeaseGrant(api::LeaseGrantRequest { id: 7, ttl: 60 });
        assert_eq!(log.machine.check_allowed(&grant, &ann), expected);
    }
}

/// The budget of each step in `longest_step`.
const STEP_KEYS: usize = 10;

/// Applies `op` in steps, and returns the largest amount of work in one of them.
fn longest_step(log: &mut Log, op: Op) -> u64 {
    let index = log.machine.applied().index + 1;
    let data = request::encode(index, &Identity::Anonymous, op);
    let entry = Entry { index, term: 1, kind: EntryKind::Normal, data };
    let mut applying = log.machine.begin(&entry, Duration::ZERO).unwrap();

    log.machine.take_work();
    let mut longest = 0;
    loop {
        let mut budget = STEP_KEYS;
        let outcome = log.machine.resume_apply(&mut applying, &mut budget).unwrap();
        longest = longest.max(log.machine.take_work());
        if let Some(outcome) = outcome {
            outcome.result.unwrap();
            log.machine.debug_assert_invariants();
            return longest;
        }
    }
}

/// Applies `op` in a single step, and returns what is left of `budget`.
fn remaining_budget(log: &mut Log, op: Op, mut budget: usize) -> usize {
    let index = log.machine.applied().index + 1;
    let data = request::encode(index, &Identity::Anonymous, op);
    let entry = Entry { index, term: 1, kind: EntryKind::Normal, data };
    let mut applying = log.machine.begin(&entry, Duration::ZERO).unwrap();

    let outcome = log.machine.resume_apply(&mut applying, &mut budget).unwrap();
    outcome.expect("the operation takes one step").result.unwrap();
    budget
}

/// A state with `count` keys attached to lease 7.
fn with_leased_keys(count: usize) -> Log {
    let mut log = Log::new();
    log.grant(7);
    for number in 0..count {
        let key = format!("key {number}").into();
        let put = api::PutRequest { key, lease: 7, ..Default::default() };
        log.apply(1, Op::Put(put)).result.unwrap();
    }
    log
}

#[test]
fn deleting_leased_keys_takes_bounded_steps() {
    let delete = api::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    for op in [Op::DeleteRange(delete), Op::LeaseRevoke(api::LeaseRevokeRequest { id: 7 })] {
        let mut log = with_leased_keys(500);

        let longest = longest_step(&mut log, op);

        // Deleting a key takes several units of work. A single step for all 500 would exceed this.
        assert!(longest <= 10 * STEP_KEYS as u64, "one step visited {longest} keys");
        assert_eq!(log.machine.store.key_count(), 0);
        assert_eq!(log.machine.lessor.keys(7).count(), 0);
    }
}

fn grant_permission(key: String) -> Op {
    let perm = Some(Permission { key: key.into(), ..Default::default() });
    Op::AuthRoleGrantPermission(api::AuthRoleGrantPermissionRequest { name: "shared".into(), perm })
}

/// A state in which `count` users share a role with `count` permissions.
fn with_shared_role(count: usize, feature_version: u32) -> Log {
    let mut log = Log::new();
    let auth = &mut log.machine.auth;
    auth.add_role("shared").unwrap();
    for number in 0..count {
        let name = format!("user {number}");
        let permission = Permission { key: name.clone().into(), ..Default::default() };
        auth.grant_permission("shared", Some(&permission)).unwrap();
        auth.add_user(&name, Bytes::new(), None).unwrap();
        auth.grant_role(&name, "shared").unwrap();
    }

    log.raise_feature_version(feature_version);
    log
}

#[test]
fn granting_a_permission_does_not_visit_users_or_other_permissions() {
    let work_with = |count| {
        let mut log = with_shared_role(count, operations::FEATURE_VERSION);
        longest_step(&mut log, grant_permission("zone".into()))
    };
    assert_eq!(work_with(200), work_with(2));
}

#[test]
fn rehashing_the_auth_store_uses_the_step_budget() {
    // Below this feature version, every change rehashes all users and permissions.
    let mut log = with_shared_role(200, operations::INCREMENTAL_AUTH_HASH - 1);
    assert_eq!(remaining_budget(&mut log, grant_permission("zone".into()), 100), 0);
}

#[test]
fn checkpointing_leases_uses_the_step_budget() {
    let mut log = Log::new();
    let mut checkpoint = raftpb::LeaseCheckpoint { term: 1, leases: Vec::new() };
    for id in 1..=200 {
        let granted_at = log.grant(id);
        checkpoint.leases.push(raftpb::LeaseRemaining { id, granted_at, remaining_ttl: 30 });
    }

    assert_eq!(remaining_budget(&mut log, Op::LeaseCheckpoint(checkpoint), 100), 0);
}

/// The server reauthorizes every watcher after an entry that reports an auth change.
#[test]
fn adding_a_user_or_role_does_not_visit_watchers() {
    let mut log = Log::new();
    let add_user = api::AuthUserAddRequest { name: "ann".into(), ..Default::default() };
    let add_role = api::AuthRoleAddRequest { name: "staff".into() };
    let grant = api::AuthUserGrantRoleRequest { user: "ann".into(), role: "staff".into() };

    for op in [Op::AuthUserAdd(add_user), Op::AuthRoleAdd(add_role), Op::AuthUserGrantRole(grant)] {
        let outcome = log.apply(1, op);
        assert!(outcome.result.is_ok() && outcome.auth.is_none());
    }
}

impl Log {
    /// A state that was restored from a backup with one leased key.
    fn restored() -> Log {
        let mut log = Log::new();
        log.grant(7);
        log.put("leased", 7);
        log.machine.store.set_jumps(Jumps { is_pending: true, completed: Vec::new() });
        log.machine.hash_cluster();
        log.restarted()
    }

    /// Proposes a jump, and returns the revision afterwards.
    fn jump(&mut self, jump_revision: i64, is_forced: bool) -> i64 {
        let jump = raftpb::ClusterVersion { jump_revision, is_forced, ..Default::default() };
        self.apply(1, Op::ClusterVersion(jump)).result.unwrap();
        self.machine.store.revision()
    }

    /// Changes member 5's NOSPACE alarm, and returns whether it is raised afterwards.
    fn change_alarm(&mut self, identity: &Identity, action: AlarmAction) -> bool {
        let alarm = AlarmType::Nospace.into();
        let op = Op::Alarm(api::AlarmRequest { action: action.into(), member_id: 5, alarm });
        let index = self.machine.applied().index + 1;
        let data = request::encode(index, identity, op);
        self.machine
            .apply(&Entry { index, term: 1, kind: EntryKind::Normal, data }, Duration::ZERO);
        self.machine.alarms.is_raised(AlarmType::Nospace)
    }
}

#[test]
fn jump_applies_once_after_a_restore_and_whenever_it_is_forced() {
    assert_eq!(Log::new().jump(100, /* is_forced */ false), 1);

    let mut log = Log::restored();
    assert_eq!(log.jump(100, /* is_forced */ false), 100);
    assert_eq!(log.jump(200, /* is_forced */ false), 100);
    assert_eq!(log.jump(300, /* is_forced */ true), 300);
    assert!(log.restarted().machine.store.jumps().skips(299));
}

#[test]
fn leases_do_not_expire_before_a_pending_jump() {
    let mut log = Log::restored();
    assert!(log.apply(1, expiry(1, 7, 1)).revisions.is_empty());

    log.jump(100, /* is_forced */ false);
    assert_eq!(log.apply(1, expiry(1, 7, 1)).revisions[0].revision, 101);
}

#[test]
fn member_cannot_disarm_a_client_s_alarm_once_the_feature_version_is_raised() {
    use AlarmAction::{Activate, Deactivate};
    let mut log = Log::new();
    log.raise_feature_version(operations::HELD_ALARMS - 1);
    log.change_alarm(&Identity::Anonymous, Activate);
    log.raise_feature_version(operations::HELD_ALARMS);
    assert!(!log.change_alarm(&Identity::Server, Deactivate));

    log.change_alarm(&Identity::Anonymous, Activate);
    let mut log = log.restarted();
    assert!(log.change_alarm(&Identity::Server, Deactivate));
    assert!(!log.change_alarm(&Identity::Anonymous, Deactivate));

    log.change_alarm(&Identity::Server, Activate);
    assert!(!log.change_alarm(&Identity::Server, Deactivate));
}
