//! Validates requests before they are proposed. The checks run in the same order as etcd's, so that
//! both report the same error first (`server/etcdserver/api/v3rpc/key.go`).
//!
//! Every request goes through `validate` before it enters the log, whether it comes from a client
//! or from the built-in lock and election services. Every member can decode and apply a valid
//! request, including on replay after a restart. Membership changes are checked separately on the
//! leader, in `node/reconfig_check.rs`.
//!
//! One check is deliberately stricter than etcd's: a compare with an unknown operator or target is
//! rejected. etcd treats an unknown operator as satisfied and an unknown target as equal.

use super::operations::{FEATURE_VERSION, REVISION_JUMPS};
use super::request::{self, Op};
use crate::auth::ranges::Ranges;
use crate::mvcc::jumps::PROPOSED_MAX;
use bytes::Bytes;
use detcd_proto::authpb::permission::Type;
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::compare::{CompareResult, CompareTarget};
use detcd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{
    AlarmRequest, AlarmType, AuthRoleGrantPermissionRequest, Compare, DeleteRangeRequest,
    PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use detcd_proto::raftpb::{ClusterVersion, ConfChange, ConfChangeKind};
use detcd_proto::{Error, Result};
use std::collections::BTreeSet;

/// The maximum transaction nesting depth, counting the outermost transaction. Each level takes two
/// levels of protobuf recursion in a log entry, and the decoder allows 100 (prost,
/// `RECURSION_LIMIT`).
pub(crate) const TXN_DEPTH_MAX: usize = 32;
/// Limits the total number of operations and compares in a transaction, including nested ones.
/// Expressed as a multiple of `--max-txn-ops`, which limits a single list.
pub(crate) const TXN_TOTAL_FACTOR: usize = 4;
/// The maximum length of a user or role name. A longer name would not fit in a backup.
const NAME_BYTES_MAX: usize = 1024;

/// Checks an operation before it becomes a log entry.
///
/// # Errors
///
/// Returns the error that etcd gives for the same invalid request.
pub fn validate(op: &Op, max_txn_ops: usize) -> Result<()> {
    match op {
        Op::Put(request) => check_put(request),
        Op::DeleteRange(request) => check_delete_range(request),
        Op::Txn(request) => check_txn(request, max_txn_ops),
        Op::Alarm(request) => check_alarm(request),
        Op::AuthRoleGrantPermission(request) => check_grant_permission(request),
        Op::AuthUserAdd(request) => check_name(&request.name),
        Op::AuthRoleAdd(request) => check_name(&request.name),
        Op::MemberUpdate(change) => check_member_update(change),
        Op::ClusterVersion(version) => check_cluster_version(version),

        // Apply handles any value of these requests. They are listed explicitly so that a new
        // operation fails to compile until its validation is defined.
        Op::Compaction(_)
        | Op::LeaseGrant(_)
        | Op::LeaseRevoke(_)
        | Op::LeaseExpire(_)
        | Op::LeaseCheckpoint(_)
        | Op::MemberAttributes(_)
        | Op::Downgrade(_)
        | Op::AuthEnable(_)
        | Op::AuthDisable(_)
        | Op::AuthUserDelete(_)
        | Op::AuthUserChangePassword(_)
        | Op::AuthUserGrantRole(_)
        | Op::AuthUserRevokeRole(_)
        | Op::AuthRoleDelete(_)
        | Op::AuthRoleRevokePermission(_)
        | Op::AuthToken(_) => Ok(()),
    }
}

/// Validates an encoded request forwarded by another member, and returns its ID if every member can
/// apply it. Limits such as `--max-txn-ops` may differ between members, so only the member that
/// received the client's request enforces them.
pub fn check_forwarded(data: &Bytes) -> Option<u64> {
    let request = request::try_decode(data).ok()?;
    validate(&request.op?, usize::MAX).ok()?;
    Some(request.id)
}

/// Validates a range request.
///
/// # Errors
///
/// Returns `EmptyKey` if the key is empty, or `InvalidSortOption` if the sort order or target is
/// unknown.
pub fn check_range(request: &RangeRequest) -> Result<()> {
    if request.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    if SortOrder::try_from(request.sort_order).is_err()
        || SortTarget::try_from(request.sort_target).is_err()
    {
        return Err(Error::InvalidSortOption);
    }
    Ok(())
}

/// Why a range can't be streamed. Sorting and filtering both need the complete result first.
pub enum StreamLimit {
    /// The request specifies a sort order.
    Order,
    /// The request filters by revision.
    Filter,
}

/// Validates a streaming range request. Returns the reason it can't be streamed, if any: a sort
/// order other than ascending by key, or a revision filter.
///
/// # Errors
///
/// Returns the same errors as `check_range`.
pub fn check_range_stream(request: &RangeRequest) -> Result<Option<StreamLimit>> {
    check_range(request)?;

    // A sort target without a sort order is accepted, although the store then sorts by it.
    let by_key = request.sort_target == SortTarget::Key as i32;
    let is_sorted = request.sort_order != SortOrder::None as i32;
    if is_sorted && !(by_key && request.sort_order == SortOrder::Ascend as i32) {
        return Ok(Some(StreamLimit::Order));
    }

    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    if filters.iter().any(|revision| *revision != 0) {
        return Ok(Some(StreamLimit::Filter));
    }
    Ok(None)
}

/// Validates a put.
fn check_put(request: &PutRequest) -> Result<()> {
    if request.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(Error::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Error::LeaseProvided);
    }
    Ok(())
}

/// Validates a delete.
fn check_delete_range(request: &DeleteRangeRequest) -> Result<()> {
    if request.key.is_empty() { Err(Error::EmptyKey) } else { Ok(()) }
}

/// Checks an alarm request, so that the log never contains an unknown kind of alarm.
fn check_alarm(request: &AlarmRequest) -> Result<()> {
    if AlarmAction::try_from(request.action).is_err() {
        return Err(Error::UnknownEnum("alarm action"));
    }
    if AlarmType::try_from(request.alarm).is_err() {
        return Err(Error::UnknownEnum("alarm type"));
    }
    Ok(())
}

/// Rejects an unknown permission type, which apply would treat as read-write.
fn check_grant_permission(request: &AuthRoleGrantPermissionRequest) -> Result<()> {
    if let Some(permission) = &request.perm
        && Type::try_from(permission.perm_type).is_err()
    {
        return Err(Error::UnknownEnum("permission type"));
    }
    Ok(())
}

/// Checks the name of a new user or role.
fn check_name(name: &str) -> Result<()> {
    if name.len() > NAME_BYTES_MAX { Err(Error::RequestTooLarge) } else { Ok(()) }
}

/// A normal entry may only update a member's URLs, because any other change would bypass Raft's
/// configuration.
fn check_member_update(change: &ConfChange) -> Result<()> {
    if change.kind != ConfChangeKind::Update as i32 {
        return Err(Error::UnknownEnum("kind of update"));
    }
    if change.member.is_none() { Err(Error::MemberNotFound) } else { Ok(()) }
}

/// Rejects a feature version unknown to this build, which would prevent every member from
/// restarting, and a jump that an older member would ignore or that could overflow.
fn check_cluster_version(version: &ClusterVersion) -> Result<()> {
    let jump_max = if version.feature_version < REVISION_JUMPS { 0 } else { PROPOSED_MAX };
    if version.jump_revision > jump_max {
        return Err(Error::NotCapable);
    }
    if version.feature_version > FEATURE_VERSION { Err(Error::NotCapable) } else { Ok(()) }
}

/// Validates each operation of a transaction, then checks for conflicting writes.
///
/// # Errors
///
/// Returns `TooManyOps` if the transaction is too large or too deeply nested, the error for the
/// first invalid compare or operation, or `DuplicateKey` if a put overlaps another write.
pub fn check_txn(request: &TxnRequest, max_ops: usize) -> Result<()> {
    let mut budget =
        Budget { levels: TXN_DEPTH_MAX, ops: max_ops.saturating_mul(TXN_TOTAL_FACTOR) };
    check_ops(request, max_ops, &mut budget)?;

    // Collecting the writes of a branch fails if they conflict.
    WriteSet::of(&request.success)?;
    WriteSet::of(&request.failure)?;
    Ok(())
}

/// The remaining limits for a transaction and everything nested in it.
struct Budget {
    levels: usize,
    ops: usize,
}

/// Checks the compares and operations. As in etcd, the longest of the three lists counts against
/// `max_ops`, and each nested transaction may use what remains. Because each nested transaction
/// gets that full remainder, the total could multiply with each level. `budget` therefore limits
/// the total.
fn check_ops(request: &TxnRequest, max_ops: usize, budget: &mut Budget) -> Result<()> {
    let lengths = [request.compare.len(), request.success.len(), request.failure.len()];
    let longest = lengths.into_iter().fold(0, usize::max);
    let nested_max_ops = max_ops.checked_sub(longest).ok_or(Error::TooManyOps)?;
    budget.ops = budget.ops.checked_sub(lengths.iter().sum()).ok_or(Error::TooManyOps)?;
    budget.levels = budget.levels.checked_sub(1).ok_or(Error::TooManyOps)?;

    for compare in &request.compare {
        check_compare(compare)?;
    }
    for op in request.success.iter().chain(&request.failure) {
        check_op(op, nested_max_ops, budget)?;
    }

    // Restore the depth budget for this transaction's siblings.
    budget.levels += 1;
    Ok(())
}

fn check_compare(compare: &Compare) -> Result<()> {
    if compare.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    if CompareResult::try_from(compare.result).is_err() {
        return Err(Error::UnknownEnum("compare result"));
    }
    if CompareTarget::try_from(compare.target).is_err() {
        return Err(Error::UnknownEnum("compare target"));
    }
    Ok(())
}

fn check_op(op: &RequestOp, max_ops: usize, budget: &mut Budget) -> Result<()> {
    match &op.request {
        Some(Request::RequestRange(request)) => check_range(request),
        Some(Request::RequestPut(request)) => check_put(request),
        Some(Request::RequestDeleteRange(request)) => check_delete_range(request),
        Some(Request::RequestTxn(request)) => check_ops(request, max_ops, budget),
        // etcd returns this error for an empty operation.
        None => Err(Error::KeyNotFound),
    }
}

/// The keys that a list of operations may put, and the ranges that it may delete.
#[derive(Default)]
struct WriteSet<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Ranges,
}

impl<'a> WriteSet<'a> {
    /// Collects the keys and ranges. Fails if a put writes a key that another put or a delete of
    /// the same list writes, including nested transactions. Only one branch of a nested transaction
    /// is executed, so both branches may write the same key. Deletes may overlap, because the
    /// second one finds nothing.
    fn of(ops: &'a [RequestOp]) -> Result<WriteSet<'a>> {
        let mut writes = WriteSet::default();
        for op in ops {
            // etcd treats a range end of "\0" literally here, so an open-ended delete overlaps
            // nothing. A client can therefore delete all keys and put new ones in one transaction.
            if let Some(Request::RequestDeleteRange(delete)) = &op.request
                && delete.range_end != "\0"
            {
                writes.deletes.insert(&delete.key, &delete.range_end);
            }
        }

        // Deletes come first, then nested transactions, then puts, so that each put is checked
        // against the deletes collected so far.
        for op in ops {
            if let Some(Request::RequestTxn(txn)) = &op.request {
                writes.add_nested(WriteSet::of(&txn.success)?, WriteSet::of(&txn.failure)?)?;
            }
        }
        for op in ops {
            if let Some(Request::RequestPut(put)) = &op.request {
                writes.put(&put.key)?;
            }
        }
        Ok(writes)
    }

    /// Adds the writes of both branches of a nested transaction. A key in both counts once.
    fn add_nested(&mut self, success: WriteSet<'a>, failure: WriteSet<'a>) -> Result<()> {
        for key in &success.puts {
            self.put(key)?;
        }
        for key in failure.puts {
            if !success.puts.contains(key) {
                self.put(key)?;
            }
        }
        self.deletes.union(success.deletes);
        self.deletes.union(failure.deletes);
        Ok(())
    }

    fn put(&mut self, key: &'a [u8]) -> Result<()> {
        if self.deletes.contains(key) || !self.puts.insert(key) {
            return Err(Error::DuplicateKey);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::identity::Identity;
    use detcd_proto::raftpb;
    use prost::Message;

    fn key(text: &str) -> Bytes {
        Bytes::copy_from_slice(text.as_bytes())
    }

    fn put(k: &str) -> RequestOp {
        let put = PutRequest { key: key(k), ..Default::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    }

    fn delete(k: &str, end: &str) -> RequestOp {
        let delete = DeleteRangeRequest { key: key(k), range_end: key(end), prev_kv: false };
        RequestOp { request: Some(Request::RequestDeleteRange(delete)) }
    }

    fn get(k: &str) -> RequestOp {
        let range = RangeRequest { key: key(k), ..Default::default() };
        RequestOp { request: Some(Request::RequestRange(range)) }
    }

    fn nested(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
        let txn = TxnRequest { compare: vec![], success, failure };
        RequestOp { request: Some(Request::RequestTxn(txn)) }
    }

    /// Validates a transaction with this success branch, under the default limit of 128 operations.
    fn check_branch(success: Vec<RequestOp>) -> Result<()> {
        check_txn(&TxnRequest { compare: vec![], success, failure: vec![] }, 128)
    }

    #[test]
    fn range_requires_a_key_and_valid_sort_options() {
        let mut range = RangeRequest::default();
        assert_eq!(check_range(&range), Err(Error::EmptyKey));
        range.key = key("a");
        assert_eq!(check_range(&range), Ok(()));

        // This combination crashes etcd 3.4.23 and 3.5.30.
        range.sort_order = 1;
        range.sort_target = 9;
        assert_eq!(check_range(&range), Err(Error::InvalidSortOption));

        range.sort_order = 9;
        range.sort_target = 0;
        assert_eq!(check_range(&range), Err(Error::InvalidSortOption));

        range.sort_order = -1;
        assert_eq!(check_range(&range), Err(Error::InvalidSortOption));
    }

    #[test]
    fn range_stream_requires_key_order_and_no_filter() {
        let plain = RangeRequest { key: key("a"), ..Default::default() };
        let sorted = |order: SortOrder, target: SortTarget| {
            let sort_order = order.into();
            check_range_stream(&RangeRequest {
                sort_order,
                sort_target: target.into(),
                ..plain.clone()
            })
        };

        assert!(matches!(sorted(SortOrder::None, SortTarget::Key), Ok(None)));
        assert!(matches!(sorted(SortOrder::Ascend, SortTarget::Key), Ok(None)));
        assert!(matches!(sorted(SortOrder::None, SortTarget::Version), Ok(None)));

        assert!(matches!(
            sorted(SortOrder::Descend, SortTarget::Key),
            Ok(Some(StreamLimit::Order))
        ));
        assert!(matches!(
            sorted(SortOrder::Ascend, SortTarget::Version),
            Ok(Some(StreamLimit::Order))
        ));

        let filter = RangeRequest { max_create_revision: 3, ..plain };
        assert!(matches!(check_range_stream(&filter), Ok(Some(StreamLimit::Filter))));
    }

    #[test]
    fn put_rejects_value_or_lease_with_ignore_flag() {
        let mut request = PutRequest::default();
        assert_eq!(check_put(&request), Err(Error::EmptyKey));
        request.key = key("a");
        request.value = key("v");
        request.lease = 7;
        request.ignore_value = true;
        request.ignore_lease = true;
        assert_eq!(check_put(&request), Err(Error::ValueProvided));

        request.value = Bytes::new();
        assert_eq!(check_put(&request), Err(Error::LeaseProvided));
        request.lease = 0;
        assert_eq!(check_put(&request), Ok(()));
    }

    #[test]
    fn op_limit_counts_longest_list_and_shrinks_when_nested() {
        let puts = |n: usize| (0..n).map(|i| put(&format!("{i}"))).collect::<Vec<_>>();
        assert_eq!(check_branch(puts(128)), Ok(()));
        assert_eq!(check_branch(puts(129)), Err(Error::TooManyOps));

        // The outer list has 29 operations, which leaves 99 for a nested one.
        let mut ops = puts(28);
        ops.push(nested((0..99).map(|i| get(&format!("x{i}"))).collect(), vec![]));
        assert_eq!(check_branch(ops), Ok(()));
        let mut ops = puts(28);
        ops.push(nested(vec![], (0..100).map(|i| get(&format!("x{i}"))).collect()));
        assert_eq!(check_branch(ops), Err(Error::TooManyOps));
    }

    #[test]
    fn total_op_count_is_limited_across_nesting_levels() {
        let reads = |n: usize| vec![get("a"); n];

        // Five nested transactions and their operations. Of 4 * 100, the outermost list uses five.
        let five =
            |n| TxnRequest { success: vec![nested(reads(n), vec![]); 5], ..Default::default() };
        assert_eq!(check_txn(&five(79), 100), Ok(()));
        assert_eq!(check_txn(&five(80), 100), Err(Error::TooManyOps));

        // The maximum for one list, in all three lists.
        let compares = vec![Compare { key: key("a"), ..Default::default() }; 100];
        let full = TxnRequest { compare: compares, success: reads(100), failure: reads(100) };
        assert_eq!(check_txn(&full, 100), Ok(()));

        // A tree whose size doubles with each level.
        let mut tree = get("a");
        for _ in 0..10 {
            tree = nested(vec![tree.clone(), tree], vec![]);
        }
        assert_eq!(check_branch(vec![tree]), Err(Error::TooManyOps));
    }

    #[test]
    fn deepest_valid_txn_decodes_from_log() {
        let deep = |levels: usize| {
            // The outermost transaction and the one directly inside it are the other two levels.
            let inner = (2..levels).fold(put("a"), |op, _| nested(vec![op], vec![]));
            Op::Txn(TxnRequest { success: vec![nested(vec![inner], vec![])], ..Default::default() })
        };
        assert_eq!(validate(&deep(TXN_DEPTH_MAX + 1), 128), Err(Error::TooManyOps));

        let op = deep(TXN_DEPTH_MAX);
        assert_eq!(validate(&op, 128), Ok(()));
        let data = request::encode(1, &Identity::Anonymous, op.clone());

        // Members of an earlier release decode the entry as one message.
        let read = raftpb::Request::decode(data).unwrap();
        assert_eq!(read.op, Some(op));
    }

    #[test]
    fn error_precedence_matches_etcd() {
        let no_key = Compare::default();
        let empty_op = RequestOp { request: None };
        let both = TxnRequest {
            compare: vec![no_key],
            success: vec![empty_op.clone(), put("a"), put("a")],
            failure: vec![],
        };

        assert_eq!(check_txn(&both, 2), Err(Error::TooManyOps));
        assert_eq!(check_txn(&both, 3), Err(Error::EmptyKey));
        let ops = TxnRequest { compare: vec![], ..both };
        assert_eq!(check_txn(&ops, 3), Err(Error::KeyNotFound));

        // The duplicate check runs only if every operation is valid on its own.
        assert_eq!(check_branch(vec![put("a"), put("a"), put("")]), Err(Error::EmptyKey));
    }

    #[test]
    fn rejects_unknown_compare_operator_or_target() {
        let compare = |result, target| TxnRequest {
            compare: vec![Compare { result, target, key: key("a"), ..Default::default() }],
            ..Default::default()
        };
        // 3 is the highest valid operator, and 4 the highest valid target.
        assert_eq!(check_txn(&compare(3, 4), 128), Ok(()));
        assert_eq!(check_txn(&compare(4, 0), 128), Err(Error::UnknownEnum("compare result")));
        assert_eq!(check_txn(&compare(0, 5), 128), Err(Error::UnknownEnum("compare target")));
    }

    #[test]
    fn rejects_put_overlapping_another_write() {
        let duplicate = Err(Error::DuplicateKey);
        assert_eq!(check_branch(vec![put("a"), put("a")]), duplicate);
        assert_eq!(check_branch(vec![put("a"), delete("a", "")]), duplicate);
        assert_eq!(check_branch(vec![put("a"), delete("a", "b")]), duplicate);
    }

    #[test]
    fn accepts_put_outside_a_deleted_range() {
        // The end of a range is exclusive.
        assert_eq!(check_branch(vec![put("b"), delete("a", "b")]), Ok(()));
        assert_eq!(check_branch(vec![put("a"), delete("b", "\0")]), Ok(()));

        // These ranges are empty.
        assert_eq!(check_branch(vec![put("b"), delete("b", "a")]), Ok(()));
        assert_eq!(check_branch(vec![put("b"), delete("b", "b")]), Ok(()));
        assert_eq!(check_branch(vec![put("a"), delete("b", "a")]), Ok(()));

        // The duplicate check does not treat the end `\0` as unbounded.
        assert_eq!(check_branch(vec![put("z"), delete("a", "\0")]), Ok(()));
        assert_eq!(check_branch(vec![delete("a", "\0"), put("a")]), Ok(()));
    }

    #[test]
    fn deletes_may_overlap_each_other_and_reads_may_overlap_puts() {
        assert_eq!(check_branch(vec![delete("a", "c"), delete("b", "d")]), Ok(()));
        assert_eq!(check_branch(vec![put("a"), get("a")]), Ok(()));
    }

    #[test]
    fn branches_of_nested_txn_may_write_same_key() {
        assert_eq!(check_branch(vec![nested(vec![put("a")], vec![put("a")])]), Ok(()));
        assert_eq!(check_branch(vec![nested(vec![put("a")], vec![delete("a", "")])]), Ok(()));

        // The same holds at the top level.
        let both = TxnRequest { compare: vec![], success: vec![put("a")], failure: vec![put("a")] };
        assert_eq!(check_txn(&both, 128), Ok(()));
    }

    #[test]
    fn nested_txn_must_not_write_the_same_key_as_its_siblings() {
        let duplicate = Err(Error::DuplicateKey);
        let on_success = |op| nested(vec![op], vec![]);
        let on_failure = |op| nested(vec![], vec![op]);

        assert_eq!(check_branch(vec![on_success(put("a")), on_failure(put("a"))]), duplicate);
        assert_eq!(check_branch(vec![on_success(put("a")), put("a")]), duplicate);
        assert_eq!(check_branch(vec![on_success(delete("a", "")), put("a")]), duplicate);
        assert_eq!(check_branch(vec![on_success(put("a")), delete("a", "")]), duplicate);
    }
}
