//! Generates requests of the Auth service, and sequences that revoke a user's access.

use super::Generator;
use crate::calls::Request;
use detcd_proto::authpb::permission::Type::{self, Read, Readwrite, Write};
use detcd_proto::authpb::{Permission, UserAddOptions};
use detcd_proto::etcdserverpb::*;

pub const ROOT: &str = "root";
pub const USERS: [&str; 2] = ["ann", "bob"];
pub const PASSWORDS: [&str; 2] = ["first secret", "second secret"];
pub(super) const ROLES: [&str; 3] = ["ann's", "bob's", "third"];
/// The roles that all users share with `Workload::many_roles`, each with its only permission. The
/// first two ranges are adjacent, so some requests need both roles.
pub const SHARED_ROLES: [(&str, Type, &str, &str); 5] = [
    ("low", Read, "a/", "a/2"),
    ("high", Read, "a/2", "a0"),
    ("one key", Readwrite, "b/0", ""),
    ("writer", Write, "c/", "c0"),
    ("rest", Read, "d", "\0"),
];

/// The request that gives a role a permission on a key range.
pub(super) fn grant(role: &str, kind: Type, key: &str, range_end: &str) -> Request {
    let perm = Some(Permission {
        perm_type: kind.into(),
        key: key.to_string().into(),
        range_end: range_end.to_string().into(),
    });
    Request::RoleGrantPermission(AuthRoleGrantPermissionRequest { name: role.into(), perm })
}

pub(super) fn add_user(name: &str, password: &str) -> AuthUserAddRequest {
    AuthUserAddRequest { name: name.into(), password: password.into(), ..Default::default() }
}

pub(super) fn grant_role(user: &str, role: &str) -> Request {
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
    /// One of `usual`, or with a chance of `special_per_mille` either "root" or the empty name.
    fn name(&mut self, usual: &[&str], special_per_mille: u64) -> String {
        let names = if self.rng.chance(special_per_mille) { &[ROOT, ""] } else { usual };
        self.rng.pick(names).to_string()
    }

    /// A random request that reads or changes users or roles, or turns authentication on or off.
    pub(super) fn auth_request(&mut self) -> Request {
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
            11 if self.rng.chance(100) => {
                Request::RoleGrantPermission(AuthRoleGrantPermissionRequest {
                    name: role,
                    perm: None,
                })
            }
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
        let revoke = match self.rng.between(first_kind, 7) {
            0..=2 => change_password(user, PASSWORDS[1]),
            3 => Request::UserDelete(AuthUserDeleteRequest { name }),
            4 if role != ROOT => Request::RoleDelete(AuthRoleDeleteRequest { role: role.into() }),
            5 if role != ROOT => Request::RoleRevokePermission(AuthRoleRevokePermissionRequest {
                role: role.into(),
                key: "a/".into(),
                range_end: "d".into(),
            }),
            // A grant replaces the role's permission on the same range, even with a narrower one.
            6 if role != ROOT => grant(role, *self.rng.pick(&[Read, Write]), "a/", "d"),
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
}
