//! Generates sequences that delete something and create it again under the same name or ID.

use super::Generator;
use super::auth::{PASSWORDS, ROLES, USERS, add_user, grant, grant_role};
use super::lease::grant_lease;
use crate::calls::{Request, as_op};
use crate::requests;
use detcd_proto::authpb::permission::Type::Readwrite;
use detcd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use detcd_proto::etcdserverpb::*;

impl Generator {
    /// Decides whether the client reuses a name or an ID at this opportunity.
    pub fn reuses(&mut self) -> bool {
        self.is_chosen(self.reuse_per_mille)
    }

    /// Requests that delete a key, lease, user or role, create it again, and read it. The new one
    /// must inherit nothing from the old one.
    pub(super) fn reuse_sequence(&mut self) -> Vec<Request> {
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
}
