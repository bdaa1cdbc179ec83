//! Authorizes operations. Writes are checked when their entry is applied, and reads while holding
//! the state lock.

use super::operations::RequiredAccess;
use crate::auth::identity::Identity;
use crate::auth::users::AuthStore;
use crate::lease::Lessor;
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use detcd_proto::{Error, Result};

/// Checks the permissions of one caller against the current state.
pub struct Authorizer<'a> {
    /// Users, roles and permissions.
    pub auth: &'a AuthStore,
    /// Used to look up the keys attached to a lease.
    pub lessor: &'a Lessor,
    /// The caller.
    pub identity: &'a Identity,
}

impl Authorizer<'_> {
    /// Checks that the caller has the permission that an operation needs.
    ///
    /// # Errors
    ///
    /// Returns `PermissionDenied`, or an authentication error if the caller's identity is rejected.
    pub fn check(&self, required_access: &RequiredAccess) -> Result<()> {
        if !self.auth.is_enabled() {
            return Ok(());
        }
        // An invalid token is rejected even where an anonymous caller would be accepted.
        if *self.identity == Identity::BadToken {
            return Err(Error::InvalidAuthToken);
        }

        match required_access {
            RequiredAccess::Nothing => Ok(()),
            RequiredAccess::Server => match self.identity {
                Identity::Server => Ok(()),
                _ => Err(Error::PermissionDenied),
            },
            RequiredAccess::User => self.auth.check_authenticated(self.identity),
            RequiredAccess::Admin => self.auth.check_admin(self.identity),
            RequiredAccess::Put(put) => self.check_put(put),
            RequiredAccess::Delete(delete) => self.check_delete(delete),
            RequiredAccess::Txn(txn) => self.check_txn(txn),
            RequiredAccess::Lease(id) => self.check_lease(*id),
        }
    }

    fn check_put(&self, put: &PutRequest) -> Result<()> {
        self.auth.may_write(self.identity, &put.key, &[])?;
        // Attaching a key to a lease requires the same permission as revoking the lease.
        if put.lease != 0 {
            self.check_lease(put.lease)?;
        }
        if put.prev_kv { self.auth.may_read(self.identity, &put.key, &[]) } else { Ok(()) }
    }

    fn check_delete(&self, delete: &DeleteRangeRequest) -> Result<()> {
        if delete.prev_kv {
            self.auth.may_read(self.identity, &delete.key, &delete.range_end)?;
        }
        self.auth.may_write(self.identity, &delete.key, &delete.range_end)
    }

    /// A transaction requires permission for every compare and every operation in both branches.
    fn check_txn(&self, txn: &TxnRequest) -> Result<()> {
        for compare in &txn.compare {
            self.auth.may_read(self.identity, &compare.key, &compare.range_end)?;
        }
        txn.success.iter().chain(&txn.failure).try_for_each(|op| self.check_op(op))
    }

    fn check_op(&self, op: &RequestOp) -> Result<()> {
        match &op.request {
            Some(Request::RequestRange(range)) => {
                self.auth.may_read(self.identity, &range.key, &range.range_end)
            }
            Some(Request::RequestPut(put)) => self.check_put(put),
            Some(Request::RequestDeleteRange(delete)) => self.check_delete(delete),
            Some(Request::RequestTxn(txn)) => self.check_txn(txn),
            None => Ok(()),
        }
    }

    /// Checks that the caller may write every key attached to a lease.
    fn check_lease(&self, id: i64) -> Result<()> {
        self.auth.check_authenticated(self.identity)?;
        if !self.must_check_keys(id) {
            return Ok(());
        }
        self.auth.may_write_all(self.identity, |from| self.lessor.first_key_from(id, from))
    }

    /// Checks that the caller may write the orphans that a new lease with this ID would delete.
    pub(crate) fn check_orphans(&self, id: i64) -> Result<()> {
        if self.lessor.first_orphan_from(id, &[]).is_none() {
            return Ok(());
        }
        self.auth.may_write_all(self.identity, |from| self.lessor.first_orphan_from(id, from))
    }

    /// Checks that the caller may read every key attached to a lease.
    ///
    /// # Errors
    ///
    /// Returns `PermissionDenied`, or an authentication error if the caller's identity is rejected.
    pub fn check_lease_keys(&self, id: i64) -> Result<()> {
        self.auth.check_authenticated(self.identity)?;
        if !self.must_check_keys(id) {
            return Ok(());
        }
        self.auth.may_read_all(self.identity, |from| self.lessor.first_key_from(id, from))
    }

    /// Whether the lease has keys and the caller is not an admin. Otherwise even stale credentials
    /// are accepted, as in etcd.
    fn must_check_keys(&self, id: i64) -> bool {
        self.lessor.keys(id).next().is_some() && self.auth.check_admin(self.identity).is_err()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::users::ROOT;
    use crate::lease::Grant;
    use bytes::Bytes;
    use detcd_proto::authpb::Permission;
    use detcd_proto::authpb::permission::Type;
    use detcd_proto::etcdserverpb::{Compare, RangeRequest};
    use std::time::Duration;

    const MINE: Bytes = Bytes::from_static(b"mine");
    const OTHER: Bytes = Bytes::from_static(b"other");
    const INBOX: Bytes = Bytes::from_static(b"inbox");

    /// `ann` may read and write `mine`, and only write `inbox`. Lease 1 holds `mine` and `other`.
    fn auth_and_leases() -> (AuthStore, Lessor) {
        let mut auth = AuthStore::default();
        for name in [ROOT, "ann"] {
            auth.add_user(name, Bytes::new(), None).unwrap();
        }
        auth.grant_role(ROOT, ROOT).unwrap();
        auth.add_role("own").unwrap();
        let all = Permission { perm_type: Type::Readwrite.into(), key: MINE, ..Default::default() };
        auth.grant_permission("own", Some(&all)).unwrap();
        let write = Permission { perm_type: Type::Write.into(), key: INBOX, ..Default::default() };
        auth.grant_permission("own", Some(&write)).unwrap();
        auth.grant_role("ann", "own").unwrap();
        auth.enable().unwrap();
        let mut lessor = Lessor::new(1);
        for id in [1, 2] {
            lessor.grant(Grant { id, index: 1 }, 60, Duration::ZERO).unwrap();
        }
        lessor.attach(&MINE, 1);
        lessor.attach(&OTHER, 1);
        (auth, lessor)
    }

    /// Also checks that root has the access, and that unauthenticated callers do not.
    fn is_denied_to_ann(required_access: &RequiredAccess) -> bool {
        let (auth, lessor) = auth_and_leases();
        let user = |name| Identity::user(name, auth.revision());
        let check = |identity| {
            Authorizer { auth: &auth, lessor: &lessor, identity: &identity }.check(required_access)
        };
        assert_eq!(check(user(ROOT)), Ok(()));
        assert_eq!(check(Identity::Anonymous), Err(Error::UserEmpty));
        assert_eq!(check(Identity::BadToken), Err(Error::InvalidAuthToken));
        match check(user("ann")) {
            Ok(()) => false,
            Err(error) => {
                assert_eq!(error, Error::PermissionDenied);
                true
            }
        }
    }

    fn op(request: Request) -> RequestOp {
        RequestOp { request: Some(request) }
    }

    #[test]
    fn put_requires_permission_for_key_and_all_lease_keys() {
        let put = |key, lease| PutRequest { key, lease, prev_kv: true, ..Default::default() };
        assert!(!is_denied_to_ann(&RequiredAccess::Put(&put(MINE, 0))));
        assert!(is_denied_to_ann(&RequiredAccess::Put(&put(OTHER, 0))));
        assert!(!is_denied_to_ann(&RequiredAccess::Put(&put(MINE, 2))));
        assert!(
            is_denied_to_ann(&RequiredAccess::Put(&put(MINE, 1))),
            "lease 1 holds a key that ann may not write"
        );
        assert!(is_denied_to_ann(&RequiredAccess::Lease(1)));
        assert!(!is_denied_to_ann(&RequiredAccess::Lease(2)));
    }

    #[test]
    fn txn_requires_permission_for_nested_operations() {
        let read = |key| Request::RequestRange(RangeRequest { key, ..Default::default() });
        let nest = |request| {
            let inner = TxnRequest { failure: vec![op(request)], ..Default::default() };
            TxnRequest { success: vec![op(Request::RequestTxn(inner))], ..Default::default() }
        };

        assert!(!is_denied_to_ann(&RequiredAccess::Txn(&nest(read(MINE)))));
        assert!(is_denied_to_ann(&RequiredAccess::Txn(&nest(read(OTHER)))));
        let compare = vec![Compare { key: OTHER, ..Default::default() }];
        assert!(is_denied_to_ann(&RequiredAccess::Txn(&TxnRequest {
            compare,
            ..Default::default()
        })));
    }

    #[test]
    fn prev_kv_requires_read_permission() {
        for prev_kv in [false, true] {
            let put = PutRequest { key: INBOX, prev_kv, ..Default::default() };
            let delete = DeleteRangeRequest { key: INBOX, prev_kv, ..Default::default() };
            assert_eq!(is_denied_to_ann(&RequiredAccess::Put(&put)), prev_kv);
            assert_eq!(is_denied_to_ann(&RequiredAccess::Delete(&delete)), prev_kv);

            for request in [Request::RequestPut(put), Request::RequestDeleteRange(delete)] {
                let txn = TxnRequest { success: vec![op(request)], ..Default::default() };
                assert_eq!(is_denied_to_ann(&RequiredAccess::Txn(&txn)), prev_kv);
            }
        }
    }
}
