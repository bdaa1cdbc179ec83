//! The users, roles and tokens of the model (etcd, `server/auth/store.go`).

use bytes::Bytes;
use detcd_proto::Error;
use detcd_proto::authpb::Permission;
use detcd_proto::authpb::permission::Type;
use detcd_proto::raftpb::request::Op;
use std::collections::{BTreeMap, BTreeSet};

const ROOT: &str = "root";

/// The permissions of a role: a `permission::Type` for each pair of key and range end.
type Permissions = BTreeMap<(Bytes, Bytes), i32>;

#[derive(Clone, Debug, Default)]
pub(crate) struct User {
    /// Its password hash; `None` for a user without a password.
    pub password: Option<String>,
    pub roles: BTreeSet<String>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Users {
    pub is_enabled: bool,
    /// The number of changes so far. The auth revision is `change_count + 1`.
    pub change_count: u64,
    pub users: BTreeMap<String, User>,
    pub roles: BTreeMap<String, Permissions>,
    /// The user name of each valid token.
    pub(crate) tokens: BTreeMap<String, String>,
}

/// Converts etcd's key and range end to an inclusive start and an exclusive end. The end is `None`
/// if the range is unbounded.
fn bounds(key: &Bytes, end: &Bytes) -> (Vec<u8>, Option<Vec<u8>>) {
    let end = match &end[..] {
        // An empty end selects the single key, and a zero byte all keys from `key` on.
        [] => Some([&key[..], &[0]].concat()),
        [0] => None,
        end => Some(end.to_vec()),
    };
    (key.to_vec(), end)
}

impl Users {
    /// The users, as an `Image` lists them.
    pub(crate) fn roles_by_user(&self) -> BTreeMap<String, BTreeSet<String>> {
        self.users.iter().map(|(name, user)| (name.clone(), user.roles.clone())).collect()
    }

    /// The roles, as an `Image` lists them.
    pub(crate) fn permissions_by_role(&self) -> BTreeMap<String, Permissions> {
        let mut roles = self.roles.clone();
        // Permissions granted to the role `root` have no effect, so images leave them out.
        roles.entry(ROOT.to_string()).and_modify(Permissions::clear);
        roles
    }

    pub(crate) fn is_root(&self, name: &str) -> bool {
        self.has_role(name, ROOT)
    }

    pub(crate) fn has_role(&self, name: &str, role: &str) -> bool {
        self.users.get(name).is_some_and(|user| user.roles.contains(role))
    }

    /// Whether the permissions of a user together cover a range. The role `root` covers everything.
    pub(crate) fn covers(&self, name: &str, kind: Type, key: &Bytes, end: &Bytes) -> bool {
        let roles = self.users.get(name).into_iter().flat_map(|user| &user.roles);
        let permissions = roles.filter_map(|role| self.roles.get(role)).flatten();
        let granted_ranges: BTreeSet<_> = permissions
            .filter(|(_, granted)| [kind as i32, Type::Readwrite as i32].contains(granted))
            .map(|((key, end), _)| bounds(key, end))
            .collect();

        // Walk through the granted ranges in order, up to the first gap.
        let (mut first_uncovered, end) = bounds(key, end);
        for (granted_start, granted_end) in granted_ranges {
            if granted_start > first_uncovered {
                break;
            }
            let Some(granted_end) = granted_end else { return true };
            first_uncovered = first_uncovered.max(granted_end);
        }
        end.is_some_and(|end| first_uncovered >= end) || self.is_root(name)
    }

    /// The permissions of a role, as RoleGet lists them.
    pub(crate) fn permissions(&self, role: &str) -> Result<Vec<Permission>, Error> {
        let granted = self.roles.get(role).ok_or(Error::RoleNotFound)?;
        if role == ROOT {
            let everything = Permission {
                perm_type: Type::Readwrite as i32,
                key: Bytes::new(),
                range_end: Bytes::from_static(&[0]),
            };
            return Ok(vec![everything]);
        }

        let permissions = granted
            .clone()
            .into_iter()
            .map(|((key, range_end), perm_type)| Permission { perm_type, key, range_end });
        Ok(permissions.collect())
    }

    fn user(&mut self, name: &str) -> Result<&mut User, Error> {
        self.users.get_mut(name).ok_or(Error::UserNotFound)
    }

    fn role(&mut self, name: &str) -> Result<&mut Permissions, Error> {
        self.roles.get_mut(name).ok_or(Error::RoleNotFound)
    }

    /// Applies the entry `index`, which is about users or roles.
    pub(crate) fn apply(&mut self, index: u64, op: &Op) -> Result<(), Error> {
        let bumps_revision = match op {
            Op::AuthEnable(_) => {
                self.user(ROOT).map_err(|_| Error::RootUserNotExist)?;
                require(self.is_root(ROOT), Error::RootRoleNotExist)?;
                self.is_enabled = true;
                false
            }
            Op::AuthDisable(_) => {
                self.tokens.clear();
                let was_enabled = self.is_enabled;
                self.is_enabled = false;
                was_enabled
            }
            Op::AuthToken(asked) => {
                require(self.is_enabled, Error::AuthNotEnabled)?;
                let user = self.user(&asked.username).map_err(|_| Error::AuthFailed)?;
                require(user.password.is_some(), Error::NoPasswordUser)?;
                self.tokens.insert(format!("{}.{index}", asked.token), asked.username.clone());
                false
            }
            Op::AuthUserGrantRole(grant) => {
                self.user(&grant.user)?;
                let is_known = grant.role == ROOT || self.roles.contains_key(&grant.role);
                require(is_known, Error::RoleNotFound)?;
                // Granting a role that the user already has leaves the auth revision unchanged.
                self.user(&grant.user)?.roles.insert(grant.role.clone())
            }
            other => {
                self.change(other)?;
                true
            }
        };

        if bumps_revision {
            self.change_count += 1;
        }
        Ok(())
    }

    /// Rejects the removal of the root user or its role while authentication is on.
    fn protect_root(&self, removes_root: bool) -> Result<(), Error> {
        if self.is_enabled && removes_root {
            return Err(Error::InvalidAuthManagement);
        }
        Ok(())
    }

    /// Applies one of the operations that always increase the auth revision if they succeed.
    fn change(&mut self, op: &Op) -> Result<(), Error> {
        match op {
            Op::AuthUserAdd(add) => {
                require(!add.name.is_empty(), Error::UserEmpty)?;
                require(!self.users.contains_key(&add.name), Error::UserExists)?;
                let has_password = !add.options.is_some_and(|options| options.no_password);
                let password = has_password.then(|| add.hashed_password.clone());
                self.users.insert(add.name.clone(), User { password, roles: BTreeSet::new() });
            }
            Op::AuthUserDelete(delete) => {
                self.protect_root(delete.name == ROOT)?;
                self.users.remove(&delete.name).ok_or(Error::UserNotFound)?;
                self.tokens.retain(|_, user| *user != delete.name);
            }
            Op::AuthUserChangePassword(change) => {
                // A user who was created without a password still has none afterwards.
                if let Some(password) = &mut self.user(&change.name)?.password {
                    password.clone_from(&change.hashed_password);
                }
                self.tokens.retain(|_, user| *user != change.name);
            }
            Op::AuthUserRevokeRole(revoke) => {
                self.protect_root(revoke.name == ROOT && revoke.role == ROOT)?;
                let was_granted = self.user(&revoke.name)?.roles.remove(&revoke.role);
                require(was_granted, Error::RoleNotGranted)?;
            }
            Op::AuthRoleAdd(add) => {
                require(!add.name.is_empty(), Error::RoleEmpty)?;
                require(!self.roles.contains_key(&add.name), Error::RoleExists)?;
                self.roles.insert(add.name.clone(), BTreeMap::new());
            }
            Op::AuthRoleDelete(delete) => {
                self.protect_root(delete.role == ROOT)?;
                self.roles.remove(&delete.role).ok_or(Error::RoleNotFound)?;
                for user in self.users.values_mut() {
                    user.roles.remove(&delete.role);
                }
            }
            Op::AuthRoleGrantPermission(grant) => {
                let given = grant.perm.clone().ok_or(Error::PermissionNotGiven)?;
                let (key, end) = bounds(&given.key, &given.range_end);
                let is_range = !key.is_empty() && end.is_none_or(|end| key < end);
                require(is_range, Error::InvalidAuthManagement)?;
                self.role(&grant.name)?.insert((given.key, given.range_end), given.perm_type);
            }
            Op::AuthRoleRevokePermission(revoke) => {
                let range = (revoke.key.clone(), revoke.range_end.clone());
                self.role(&revoke.role)?.remove(&range).ok_or(Error::PermissionNotGranted)?;
            }
            other => unreachable!("{other:?} is not about users"),
        }
        Ok(())
    }
}

/// Fails with the error `otherwise` unless `holds` is true.
pub(crate) fn require(holds: bool, otherwise: Error) -> Result<(), Error> {
    if holds { Ok(()) } else { Err(otherwise) }
}
