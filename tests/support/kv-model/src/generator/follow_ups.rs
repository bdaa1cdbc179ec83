//! Builds requests from earlier responses: from their keys, revisions, lease IDs, names and
//! continuation points. Independent random values rarely hit such exact boundaries.

use super::Generator;
use super::admin::NO_MEMBER;
use super::auth::ROOT;
use crate::calls::{Request, Response};
use crate::requests;
use bytes::Bytes;
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use detcd_proto::etcdserverpb::range_request::SortOrder;
use detcd_proto::etcdserverpb::request_op::Request as Op;
use detcd_proto::etcdserverpb::*;
use detcd_proto::mvccpb::KeyValue;

/// The number of responses that a client remembers.
const REMEMBERED: usize = 8;

impl Generator {
    /// Remembers a response for later requests. A listing with more keys is often continued next.
    pub fn learn(&mut self, request: &Request, response: &Response) {
        self.revision = self.revision.max(response.revision());
        if self.follow_ups_per_mille == 0 {
            return;
        }

        if let (Request::Range(range), Response::Range(page)) = (request, response)
            && page.more
            && self.rng.chance(700)
        {
            self.queued.extend(next_page(range, page).map(Request::Range));
        }
        self.responses.truncate(REMEMBERED - 1);
        self.responses.push_front((request.clone(), response.clone()));
    }

    /// Remembers the last event of a watch response, so that later watchers may start around it.
    pub fn learn_events(&mut self, response: &WatchResponse) {
        if let Some(event) = response.events.last() {
            self.last_event.clone_from(&event.kv);
        }
    }

    /// Sometimes makes a watcher start at, before or after a change that this client has seen.
    pub(super) fn watch_around_event(&mut self, watcher: &mut WatchCreateRequest) {
        if self.is_chosen(self.follow_ups_per_mille)
            && let Some(kv) = self.last_event.clone()
        {
            watcher.start_revision = self.revision_around(&kv);
            if watcher.range_end.is_empty() {
                watcher.key = kv.key;
            }
        }
    }

    /// Sometimes builds a request from a remembered response, most often from the last one.
    pub(super) fn follow_up(&mut self) -> Option<Request> {
        if !self.is_chosen(self.follow_ups_per_mille) {
            return None;
        }
        let age = self.rng.log_between(1, REMEMBERED as u64) as usize - 1;
        let (request, response) = self.responses.get(age)?.clone();
        self.follow(request, response)
    }

    fn follow(&mut self, request: Request, response: Response) -> Option<Request> {
        let revision = response.revision();
        match (request, response) {
            (Request::Range(range) | Request::RangeStream(range), Response::Range(found)) => {
                self.follow_range(range, &found)
            }
            (Request::Put(PutRequest { key, value, lease, .. }), Response::Put(put)) => {
                let written =
                    KeyValue { key, value, lease, mod_revision: revision, ..KeyValue::default() };
                let known = Vec::from_iter(put.prev_kv.into_iter().chain([written]));
                self.follow_key(&known)
            }
            (Request::DeleteRange(DeleteRangeRequest { key, .. }), Response::DeleteRange(gone)) => {
                let tombstone = KeyValue { key, mod_revision: revision, ..KeyValue::default() };
                self.follow_key(&[gone.prev_kvs, vec![tombstone]].concat())
            }
            (Request::Txn(txn), Response::Txn(done)) => self.follow_txn(txn, done),

            (Request::Compact(CompactionRequest { revision, .. }), _) => {
                Some(self.request_at_revision(revision))
            }
            (_, Response::HashKV(hash)) => {
                let revision = *self.rng.pick(&[hash.hash_revision, hash.compact_revision]);
                Some(self.request_at_revision(revision))
            }

            (_, Response::LeaseGrant(lease)) if self.rng.chance(250) => {
                Some(requests::revoke(lease.id))
            }
            (_, Response::LeaseGrant(LeaseGrantResponse { id, .. }))
            | (_, Response::LeaseKeepAlive(LeaseKeepAliveResponse { id, .. }))
            | (Request::LeaseRevoke(LeaseRevokeRequest { id }), _) => Some(self.use_lease(id)),
            (_, Response::LeaseTimeToLive(lease)) => self.pick(lease.keys).map(requests::get),
            (_, Response::LeaseLeases(all)) => {
                self.pick(all.leases).map(|lease| requests::time_to_live(lease.id))
            }
            (request, response) => self.follow_administration(request, response),
        }
    }

    /// Repeats a read with a limit, revision or filter that lies at the edge of its result.
    fn follow_range(&mut self, mut range: RangeRequest, found: &RangeResponse) -> Option<Request> {
        let kv = self.pick(found.kvs.clone())?;
        let revision = self.revision_around(&kv);
        match self.rng.below(12) {
            0 | 1 => range.limit = self.rng.between(1, 3) as i64,
            2 => range.limit = found.count + self.rng.between(0, 2) as i64 - 1,
            3 => return next_page(&range, found).map(Request::Range),
            4 => range.revision = revision,
            5 => range.min_mod_revision = revision,
            6 => range.max_mod_revision = revision,
            7 => range.min_create_revision = revision,
            8 => range.max_create_revision = revision,
            _ => return self.follow_key(&found.kvs),
        }
        Some(Request::Range(range))
    }

    /// Follows one of the operations that a transaction has executed.
    fn follow_txn(&mut self, txn: TxnRequest, done: TxnResponse) -> Option<Request> {
        let branch = if done.succeeded { txn.success } else { txn.failure };
        let (op, result) = self.pick(branch.into_iter().zip(done.responses).collect())?;
        let request = match op.request? {
            Op::RequestRange(range) => Request::Range(range),
            Op::RequestPut(put) => Request::Put(put),
            Op::RequestDeleteRange(delete) => Request::DeleteRange(delete),
            Op::RequestTxn(nested) => Request::Txn(nested),
        };

        let mut response = Response::from(result.response?);
        *response.header() = done.header;
        self.follow(request, response)
    }

    /// Reads, compares or changes one of these versions of a key.
    fn follow_key(&mut self, known: &[KeyValue]) -> Option<Request> {
        let kv = self.pick(known.to_vec())?;
        let revision = self.revision_around(&kv);
        let key = kv.key.clone();

        // Writing another client's key, such as that of a lock, would break its protocol.
        let is_own = matches!(key[..], [b'a'..=b'c', b'/', _, ..]);
        Some(match self.rng.below(if is_own { 8 } else { 3 }) {
            0 => Request::Range(RangeRequest { key, revision, ..Default::default() }),
            1 if kv.lease != 0 => requests::time_to_live(kv.lease),
            1 | 2 => self.request_at_revision(revision),
            3 => Request::Put(PutRequest { key, ..self.put() }),
            4 => Request::DeleteRange(DeleteRangeRequest {
                key: "a/".into(),
                range_end: key,
                prev_kv: true,
            }),
            _ => self.compare_with(kv),
        })
    }

    /// A transaction whose comparison has exactly the operand that a key was seen with.
    fn compare_with(&mut self, kv: KeyValue) -> Request {
        use CompareResult::{Equal, Greater, Less, NotEqual};
        let operand = match self.rng.below(5) {
            0 => TargetUnion::Version(kv.version),
            1 => TargetUnion::CreateRevision(kv.create_revision),
            2 => TargetUnion::ModRevision(kv.mod_revision),
            3 => TargetUnion::Value(kv.value),
            _ => TargetUnion::Lease(kv.lease),
        };
        let result = *self.rng.pick(&[Equal, Equal, NotEqual, Greater, Less]);
        let compare = requests::compare(kv.key.clone(), result, operand);

        let write = if self.rng.chance(700) {
            requests::put(kv.key.clone(), self.value())
        } else {
            requests::delete(kv.key.clone())
        };
        let read = requests::get(kv.key);
        requests::txn(vec![compare], &[write, read.clone()], &[read])
    }

    /// A read, compaction or hash at `revision`, or next to it.
    fn request_at_revision(&mut self, revision: i64) -> Request {
        let revision = revision + *self.rng.pick(&[-1, 0, 0, 1]);
        match self.rng.weighted(&[6, 2, u64::from(self.weights.compact > 0), 1]) {
            0 => Request::Range(RangeRequest { revision, ..self.range() }),
            1 => Request::RangeStream(RangeRequest { revision, ..self.range_stream() }),
            2 => requests::compact(revision),
            _ => Request::HashKV(HashKvRequest { revision }),
        }
    }

    /// Attaches a key to a lease, renews it, or asks for its keys.
    fn use_lease(&mut self, id: i64) -> Request {
        match self.rng.below(4) {
            0 => Request::LeaseKeepAlive(LeaseKeepAliveRequest { id }),
            1 => requests::time_to_live(id),
            _ => Request::Put(PutRequest { lease: id, ..self.put() }),
        }
    }

    /// Uses a member, alarm, user, role or permission that a response has listed.
    fn follow_administration(&mut self, request: Request, response: Response) -> Option<Request> {
        Some(match (request, response) {
            // A voter never becomes a learner again, so this cannot change the membership.
            (_, Response::MemberList(list)) => {
                let voter = self.pick(list.members).filter(|member| !member.is_learner)?;
                Request::MemberPromote(MemberPromoteRequest { id: voter.id })
            }
            (_, Response::Alarm(list)) => {
                let own = self.pick(list.alarms).filter(|alarm| alarm.member_id == NO_MEMBER)?;
                requests::space_alarm(AlarmAction::Deactivate, own.member_id)
            }
            (_, Response::UserList(list)) => {
                Request::UserGet(AuthUserGetRequest { name: self.pick(list.users)? })
            }
            (Request::UserGet(AuthUserGetRequest { name }), Response::UserGet(user))
                if name != ROOT && self.rng.chance(300) =>
            {
                let role = self.pick(user.roles)?;
                Request::UserRevokeRole(AuthUserRevokeRoleRequest { name, role })
            }
            (_, Response::UserGet(AuthUserGetResponse { roles, .. }))
            | (_, Response::RoleList(AuthRoleListResponse { roles, .. })) => {
                Request::RoleGet(AuthRoleGetRequest { role: self.pick(roles)? })
            }
            (Request::RoleGet(AuthRoleGetRequest { role }), Response::RoleGet(found)) => {
                let permission = self.pick(found.perm)?;
                let key = permission.key;
                let range_end = permission.range_end;
                if self.rng.chance(300) {
                    let revoke = AuthRoleRevokePermissionRequest { role, key, range_end };
                    return Some(Request::RoleRevokePermission(revoke));
                }
                Request::Range(RangeRequest { key, range_end, ..Default::default() })
            }
            _ => return None,
        })
    }

    /// The revision at which a key was created or changed, or one next to it.
    fn revision_around(&mut self, kv: &KeyValue) -> i64 {
        let is_created = kv.create_revision > 0 && self.rng.chance(300);
        let revision = if is_created { kv.create_revision } else { kv.mod_revision };
        revision + *self.rng.pick(&[-1, 0, 0, 1])
    }

    fn pick<T>(&mut self, mut items: Vec<T>) -> Option<T> {
        (!items.is_empty()).then(|| items.swap_remove(self.rng.index(items.len())))
    }
}

/// The request that continues a listing after `page` at the same revision, as Kubernetes does.
fn next_page(range: &RangeRequest, page: &RangeResponse) -> Option<RangeRequest> {
    let last = page.kvs.last()?.key.clone();
    let revision = if range.revision > 0 { range.revision } else { page.header?.revision };
    let mut next = RangeRequest { revision, ..range.clone() };
    if range.sort_order() == SortOrder::Descend {
        next.range_end = last;
    } else {
        next.key = Bytes::from([&last[..], b"\0"].concat());
    }
    (next.key < next.range_end || next.range_end == "\0").then_some(next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generator::{Options, Weights};

    /// The next 200 requests of a client that has just read `found`, each from a new generator.
    fn requests_after(range: &RangeRequest, found: &RangeResponse) -> Vec<Request> {
        let weights = Weights { get: 1, ..Weights::default() };
        let options =
            Options { keys: 3, weights, follow_ups_per_mille: 1_000, ..Options::default() };
        let next_request = |seed| {
            let mut generator = Generator::new(seed, 0, options.clone());
            generator.learn(&Request::Range(range.clone()), &Response::Range(found.clone()));
            generator.request()
        };
        (0..200).map(next_request).collect()
    }

    fn page(key: &'static str, more: bool) -> RangeResponse {
        let header = Some(ResponseHeader { revision: 90, ..Default::default() });
        let kvs = vec![KeyValue { key: key.into(), mod_revision: 70, ..Default::default() }];
        RangeResponse { header, kvs, more, count: 5 }
    }

    #[test]
    fn listing_continues_after_its_last_key_at_its_revision() {
        let first = RangeRequest {
            key: "a/".into(),
            range_end: "d".into(),
            limit: 1,
            ..Default::default()
        };
        let second = RangeRequest { key: "a/1\0".into(), revision: 90, ..first.clone() };

        let requests = requests_after(&first, &page("a/1", true));

        assert!(requests.contains(&Request::Range(second)));
    }

    #[test]
    fn only_the_generators_own_keys_are_written() {
        let is_write = |request: &Request| matches!(request, Request::Put(_) | Request::Txn(_));
        let range = RangeRequest::default();

        assert!(requests_after(&range, &page("a/1", false)).iter().any(is_write));
        assert!(!requests_after(&range, &page("lock/1", false)).iter().any(is_write));
    }
}
