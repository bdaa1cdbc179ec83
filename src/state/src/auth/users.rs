//! Role-based access control (RBAC): users, roles and permissions.
//!
//! The rules, check order and errors match etcd's (`server/auth/store.go`).

use super::allowed::{Access, AllowedKeys, UnionCache};
use super::hash;
use super::identity::{ANY_REVISION, Fingerprint, Identity, User as Caller};
use super::ranges::{PermittedRangeLookup, contains_all, covers};
use super::stored::{StoredAuth, StoredAuthError, StoredItem};
use crate::counter::is_counter;
use crate::work::WorkCounter;
use bytes::Bytes;
use detcd_env::Threshold;
use detcd_proto::authpb::permission::Type;
use detcd_proto::authpb::{Permission, Role, User, UserAddOptions};
use detcd_proto::{Error, Result};
use prost::Message;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// The name of both the superuser and the superuser role.
pub(crate) const ROOT: &str = "root";
/// The revision before the first change.
const FIRST_REVISION: u64 = 1;

/// Up to this many roles of a user are searched one by one. With more, their union is cached.
const SEARCHED_ROLES_MAX: Threshold = Threshold::new("auth/searched-roles-max", 4, 1);

/// The setting keys in etcd's database.
const ENABLED: &[u8] = b"authEnabled";
const REVISION: &[u8] = b"authRevision";

/// Users, roles, and whether authentication is enabled.
///
/// Invariants:
/// - `hash` is the sum of the hashes of all users and roles;
/// - each role's `allowed` covers exactly its permissions.
#[derive(Debug, Default)]
pub struct AuthStore {
    /// `None` until first changed.
    enabled: Option<bool>,
    revision: Option<u64>,
    users: BTreeMap<String, UserEntry>,
    roles: BTreeMap<String, RoleEntry>,
    hash: u64,
    /// Emptied by every change, along with the increment of the revision.
    unions: Mutex<UnionCache>,
    /// For each user, an auth revision at or after the most recent password change. This
    /// invalidates older tokens even if the same hash is set again, which leaves the fingerprint
    /// unchanged.
    ///
    /// Not persisted: loading resets it to the loaded revision. It therefore differs between
    /// members, and apply must not depend on it.
    password_revisions: BTreeMap<String, u64>,
    /// The users, roles and permissions visited.
    pub(crate) work: WorkCounter,
}

impl PartialEq for AuthStore {
    /// Compares the replicated fields only.
    fn eq(&self, other: &AuthStore) -> bool {
        let AuthStore { enabled, revision, users, roles, hash, .. } = self;
        (enabled, revision, users, roles, hash)
            == (&other.enabled, &other.revision, &other.users, &other.roles, &other.hash)
    }
}

/// A user, and what authorization needs to know about them.
#[derive(Debug, PartialEq)]
struct UserEntry {
    user: User,
    password: Fingerprint,
    /// Whether the user has the `root` role.
    is_root: bool,
}

/// A role, and its permissions in searchable form. They are not copied to the role's users, because
/// each change would then have to update all those users.
#[derive(Debug, PartialEq)]
struct RoleEntry {
    role: Role,
    allowed: AllowedKeys,
}

impl AuthStore {
    /// Whether authentication is enabled.
    pub fn is_enabled(&self) -> bool {
        self.enabled == Some(true)
    }

    /// The auth revision, which counts user and role changes.
    pub fn revision(&self) -> u64 {
        self.revision.unwrap_or(FIRST_REVISION)
    }

    /// A hash of all replicated fields, in constant time.
    pub(crate) fn state_hash(&self) -> u64 {
        self.hash.wrapping_add(hash::of_settings(self.enabled, self.revision()))
    }

    /// Checks the invariants of [`AuthStore`]. This visits every user and every permission.
    pub(crate) fn assert_invariants(&self) {
        let users = self.users.values().map(|entry| hash::of_user(&entry.user));
        let roles = self.roles.values().map(|entry| hash::of_role(&entry.role));
        assert_eq!(self.hash, users.chain(roles).fold(0, u64::wrapping_add), "stale auth hash");

        for (name, RoleEntry { role, allowed }) in &self.roles {
            assert_eq!(
                *allowed,
                AllowedKeys::of(&role.key_permission),
                "stale ranges of role {name}"
            );
        }
    }

    // --- permissions ---

    /// Checks that the caller may read a key range.
    ///
    /// # Errors
    ///
    /// Returns `PermissionDenied` if the caller's roles don't cover the range, or any error from
    /// `check_unchanged`.
    pub fn may_read(&self, identity: &Identity, key: &[u8], range_end: &[u8]) -> Result<()> {
        self.check_access(identity, Access::Read, |permitted| covers(permitted, key, range_end))
    }

    /// Checks that the caller may write or delete a key range.
    ///
    /// # Errors
    ///
    /// Returns `PermissionDenied` if the caller's roles don't cover the range, or any error from
    /// `check_unchanged`.
    pub fn may_write(&self, identity: &Identity, key: &[u8], range_end: &[u8]) -> Result<()> {
        self.check_access(identity, Access::Write, |permitted| covers(permitted, key, range_end))
    }

    /// Checks that the caller may read every key of a set. `first_from` returns the set's first key
    /// at or after its argument.
    pub(crate) fn may_read_all<'a>(
        &self,
        identity: &Identity,
        first_from: impl Fn(&[u8]) -> Option<&'a Bytes>,
    ) -> Result<()> {
        self.check_access(identity, Access::Read, |permitted| contains_all(permitted, &first_from))
    }

    /// Like `may_read_all`, for changing or deleting the keys.
    pub(crate) fn may_write_all<'a>(
        &self,
        identity: &Identity,
        first_from: impl Fn(&[u8]) -> Option<&'a Bytes>,
    ) -> Result<()> {
        self.check_access(identity, Access::Write, |permitted| contains_all(permitted, &first_from))
    }

    /// Checks that the caller's credentials are current, and that they have the `root` role or
    /// permissions that satisfy `is_covered`.
    fn check_access(
        &self,
        identity: &Identity,
        access: Access,
        is_covered: impl Fn(PermittedRangeLookup) -> bool,
    ) -> Result<()> {
        let Some(caller) = self.user_to_check(identity)? else { return Ok(()) };
        self.check_revision(caller)?;
        let entry = self.users.get(&*caller.name).ok_or(Error::PermissionDenied)?;
        if entry.is_root {
            return Ok(());
        }

        let union = self.union_of(&caller.name, &entry.user);
        let is_permitted = is_covered(&|key| {
            if let Some(union) = &union {
                self.work.add(1);
                return union.ranges(access).end_after(key);
            }
            self.allowed_by_role(&entry.user).find_map(|role| role.ranges(access).end_after(key))
        });
        if is_permitted { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    /// Iterates over the permissions of each of a user's roles.
    fn allowed_by_role<'a>(&'a self, user: &'a User) -> impl Iterator<Item = &'a AllowedKeys> {
        user.roles.iter().filter_map(|name| {
            self.work.add(1);
            Some(&self.roles.get(name)?.allowed)
        })
    }

    /// The union of a user's roles, or `None` if there are only a few or the cache is full.
    fn union_of(&self, name: &str, user: &User) -> Option<Arc<AllowedKeys>> {
        if user.roles.len() <= SEARCHED_ROLES_MAX.get() {
            return None;
        }
        let mut unions = self.unions.lock().expect("lock poisoned");
        if let Some(union) = unions.get(name) {
            return Some(union);
        }

        let roles: Vec<&AllowedKeys> = self.allowed_by_role(user).collect();
        let ranges_before = unions.range_count;
        let union = unions.insert(name, &roles);
        self.work.add(unions.range_count - ranges_before);
        union
    }

    /// Checks that users and roles have not changed since the caller was authenticated, which means
    /// that earlier authorization decisions still hold.
    ///
    /// # Errors
    ///
    /// Returns `AuthOldRevision` if they have changed, or any error from `check_authenticated`.
    pub fn check_unchanged(&self, identity: &Identity) -> Result<()> {
        let Some(user) = self.user_to_check(identity)? else { return Ok(()) };
        self.check_revision(user)
    }

    /// Fails with `AuthOldRevision` if users or roles have changed since `user` was authenticated.
    fn check_revision(&self, user: &Caller) -> Result<()> {
        if user.revision < self.revision() { Err(Error::AuthOldRevision) } else { Ok(()) }
    }

    /// Checks that the caller is authenticated, regardless of permissions.
    ///
    /// # Errors
    ///
    /// If authentication is enabled, fails for an anonymous caller, an invalid token, or a token
    /// whose user was deleted or may have changed their password since it was issued.
    pub fn check_authenticated(&self, identity: &Identity) -> Result<()> {
        self.user_to_check(identity).map(|_| ())
    }

    /// Checks that the caller has the `root` role.
    ///
    /// # Errors
    ///
    /// Returns `PermissionDenied` if the user lacks the role, `UserEmpty` or `UserNotFound` if the
    /// name is empty or unknown, or any error from `check_authenticated`.
    pub fn check_admin(&self, identity: &Identity) -> Result<()> {
        let Some(user) = self.user_to_check(identity)? else { return Ok(()) };
        match self.users.get(&*user.name) {
            Some(entry) if entry.is_root => Ok(()),
            Some(_) => Err(Error::PermissionDenied),
            None if user.name.is_empty() => Err(Error::UserEmpty),
            None => Err(Error::UserNotFound),
        }
    }

    /// Returns the user whose permissions must be checked, or `None` if the caller is unrestricted.
    fn user_to_check<'a>(&self, identity: &'a Identity) -> Result<Option<&'a Caller>> {
        if !self.is_enabled() {
            return Ok(None);
        }

        match identity {
            Identity::Anonymous => Err(Error::UserEmpty),
            Identity::BadToken => Err(Error::InvalidAuthToken),
            Identity::User(user) | Identity::Unchecked(user) => {
                self.check_password(user)?;
                Ok(Some(user))
            }
            Identity::Member(_) | Identity::Server => Ok(None),
        }
    }

    /// Rejects a token if its user was deleted or the password may have changed since it was
    /// issued.
    fn check_password(&self, user: &Caller) -> Result<()> {
        // Only a token is tied to a password.
        let Some(token_password) = user.password else { return Ok(()) };
        let current_password = self.fingerprint_of(&user.name);
        let password_revisions = self.password_revisions.get(&*user.name);
        let is_token_recent = password_revisions.is_some_and(|since| *since <= user.revision);
        if current_password == Some(token_password) && is_token_recent {
            return Ok(());
        }

        // A long-lived request such as a watch is not tied to an auth revision, so its error
        // distinguishes a changed password from a deleted user instead.
        let is_long_call = user.revision == ANY_REVISION;
        if !is_long_call {
            Err(Error::AuthOldRevision)
        } else if current_password.is_some() {
            Err(Error::InvalidAuthToken)
        } else {
            Err(Error::PermissionDenied)
        }
    }

    // --- queries ---

    /// The names of all users, sorted.
    pub fn users(&self) -> Vec<String> {
        self.work.add_sequential(self.users.len());
        self.users.keys().cloned().collect()
    }

    /// The names of all roles, sorted.
    pub fn roles(&self) -> Vec<String> {
        self.work.add_sequential(self.roles.len());
        self.roles.keys().cloned().collect()
    }

    /// The fingerprint of a user's current password, or `None` if there is no such user.
    pub fn fingerprint_of(&self, name: &str) -> Option<Fingerprint> {
        self.users.get(name).map(|entry| entry.password)
    }

    /// Returns the roles of user `name`.
    ///
    /// # Errors
    ///
    /// Fails if the caller is neither that user nor an admin, or if the user does not exist.
    pub fn roles_of(&self, identity: &Identity, name: &str) -> Result<Vec<String>> {
        if self.user_to_check(identity)?.is_some_and(|user| *user.name != *name) {
            self.check_admin(identity)?;
        }
        Ok(self.user(name)?.roles.clone())
    }

    /// Returns the permissions of role `name`. For `root`, that is read and write access to all
    /// keys.
    ///
    /// # Errors
    ///
    /// Fails if the caller neither has that role nor is an admin, or if the role does not exist.
    pub fn permissions_of(&self, identity: &Identity, name: &str) -> Result<Vec<Permission>> {
        if self.user_to_check(identity)?.is_some_and(|user| !self.has_role(&user.name, name)) {
            self.check_admin(identity)?;
        }

        let role = self.role(name)?;
        let everything = Permission {
            perm_type: Type::Readwrite.into(),
            key: Bytes::new(),
            range_end: Bytes::from_static(&[0]),
        };
        Ok(if name == ROOT { vec![everything] } else { role.key_permission.clone() })
    }

    /// The hash of a user's password.
    ///
    /// # Errors
    ///
    /// Fails if authentication is disabled, or if the user does not exist or has no password.
    pub fn password_of(&self, name: &str) -> Result<Bytes> {
        if !self.is_enabled() {
            return Err(Error::AuthNotEnabled);
        }
        let user = &self.users.get(name).ok_or(Error::AuthFailed)?.user;
        if has_no_password(user) { Err(Error::NoPasswordUser) } else { Ok(user.password.clone()) }
    }

    fn has_role(&self, name: &str, role: &str) -> bool {
        self.user(name).is_ok_and(|user| user.roles.iter().any(|granted| granted == role))
    }

    fn user(&self, name: &str) -> Result<&User> {
        self.users.get(name).map(|entry| &entry.user).ok_or(Error::UserNotFound)
    }

    fn role(&self, name: &str) -> Result<&Role> {
        self.roles.get(name).map(|entry| &entry.role).ok_or(Error::RoleNotFound)
    }

    // --- changes ---

    /// Enables authentication.
    ///
    /// # Errors
    ///
    /// Fails unless the `root` user exists and has the `root` role.
    pub fn enable(&mut self) -> Result<()> {
        if self.is_enabled() {
            return Ok(());
        }
        let root = self.users.get(ROOT).ok_or(Error::RootUserNotExist)?;
        if !root.is_root {
            return Err(Error::RootRoleNotExist);
        }
        self.enabled = Some(true);
        Ok(())
    }

    /// Disables authentication. Unlike `enable`, this increments the auth revision.
    pub(crate) fn disable(&mut self) {
        if self.is_enabled() {
            self.enabled = Some(false);
            self.bump_revision();
        }
    }

    /// Adds a user with the given password hash, or without a password if `options` says so.
    ///
    /// # Errors
    ///
    /// Returns `UserEmpty` if the name is empty, or `UserExists` if it is taken.
    pub fn add_user(
        &mut self,
        name: &str,
        password: Bytes,
        options: Option<UserAddOptions>,
    ) -> Result<()> {
        if name.is_empty() {
            return Err(Error::UserEmpty);
        }
        if self.users.contains_key(name) {
            return Err(Error::UserExists);
        }

        let options = options.unwrap_or_default();
        let password = if options.no_password { Bytes::new() } else { password };
        let user = User {
            name: Bytes::copy_from_slice(name.as_bytes()),
            password,
            roles: Vec::new(),
            options: Some(options),
        };
        self.insert_user(name, user);
        self.password_changed(name);
        Ok(())
    }

    /// Deletes a user. `root` can't be deleted while authentication is enabled.
    pub(crate) fn delete_user(&mut self, name: &str) -> Result<()> {
        if self.is_enabled() && name == ROOT {
            return Err(Error::InvalidAuthManagement);
        }
        let UserEntry { user, .. } = self.users.remove(name).ok_or(Error::UserNotFound)?;
        self.work.add(1 + user.roles.len());
        self.hash = self.hash.wrapping_sub(hash::of_user(&user));

        self.password_revisions.remove(name);
        self.bump_revision();
        Ok(())
    }

    /// Changes the hash of a user's password.
    pub(crate) fn change_password(&mut self, name: &str, password: Bytes) -> Result<()> {
        let entry = self.users.get_mut(name).ok_or(Error::UserNotFound)?;
        let user = &mut entry.user;
        self.hash = self.hash.wrapping_sub(hash::of_credentials(user));
        user.password = if has_no_password(user) { Bytes::new() } else { password };
        self.hash = self.hash.wrapping_add(hash::of_credentials(user));

        entry.password = Fingerprint::of(&user.password);
        self.password_changed(name);
        Ok(())
    }

    /// Grants `role` to user `name`. Granting it again changes nothing, not even the auth revision.
    pub(crate) fn grant_role(&mut self, name: &str, role: &str) -> Result<()> {
        let entry = self.users.get_mut(name).ok_or(Error::UserNotFound)?;
        // The role `root` is built in, so it can be granted without having been added.
        if role != ROOT && !self.roles.contains_key(role) {
            return Err(Error::RoleNotFound);
        }

        if let Err(at) = entry.user.roles.binary_search_by(|existing| existing.as_str().cmp(role)) {
            entry.user.roles.insert(at, role.to_string());
            entry.is_root |= role == ROOT;
            self.hash = self.hash.wrapping_add(hash::of_grant(&entry.user, role));
            self.bump_revision();
        }
        Ok(())
    }

    /// Revokes `role` from user `name`. The `root` user keeps `root` while authentication is
    /// enabled.
    pub(crate) fn revoke_role(&mut self, name: &str, role: &str) -> Result<()> {
        if self.is_enabled() && name == ROOT && role == ROOT {
            return Err(Error::InvalidAuthManagement);
        }
        let entry = self.users.get_mut(name).ok_or(Error::UserNotFound)?;
        self.work.add_sequential(entry.user.roles.len());

        let removed_hash = entry.remove_role(role).ok_or(Error::RoleNotGranted)?;
        self.hash = self.hash.wrapping_sub(removed_hash);
        self.bump_revision();
        Ok(())
    }

    pub(crate) fn add_role(&mut self, name: &str) -> Result<()> {
        if name.is_empty() {
            return Err(Error::RoleEmpty);
        }
        if self.roles.contains_key(name) {
            return Err(Error::RoleExists);
        }
        let role = Role { name: Bytes::copy_from_slice(name.as_bytes()), key_permission: vec![] };
        self.insert_role(name, role);
        self.bump_revision();
        Ok(())
    }

    /// Deletes a role, and revokes it from all users. `root` can't be deleted while authentication
    /// is enabled.
    pub(crate) fn delete_role(&mut self, name: &str) -> Result<()> {
        if self.is_enabled() && name == ROOT {
            return Err(Error::InvalidAuthManagement);
        }
        let RoleEntry { role, .. } = self.roles.remove(name).ok_or(Error::RoleNotFound)?;
        self.work.add(role.key_permission.len());
        self.hash = self.hash.wrapping_sub(hash::of_role(&role));

        let mut visited = 0;
        for entry in self.users.values_mut() {
            visited += 1 + entry.user.roles.len();
            if let Some(removed_hash) = entry.remove_role(name) {
                self.work.add(1);
                self.hash = self.hash.wrapping_sub(removed_hash);
            }
        }
        self.work.add_sequential(visited);

        self.bump_revision();
        Ok(())
    }

    /// Adds a permission to a role, or updates the existing permission for the same range.
    pub(crate) fn grant_permission(
        &mut self,
        name: &str,
        granted: Option<&Permission>,
    ) -> Result<()> {
        let granted = granted.ok_or(Error::PermissionNotGiven)?;
        if !is_valid_range(&granted.key, &granted.range_end) {
            return Err(Error::InvalidAuthManagement);
        }

        let RoleEntry { role, allowed } = self.roles.get_mut(name).ok_or(Error::RoleNotFound)?;
        let permissions = &mut role.key_permission;
        match permissions.binary_search_by(|existing| compare_ranges(existing, granted)) {
            Ok(index) => {
                let existing = &mut permissions[index];
                self.hash = self.hash.wrapping_sub(hash::of_permission(&role.name, existing));
                existing.perm_type = granted.perm_type;

                // The new type may permit less, and merged ranges can't be taken apart.
                self.work.add(permissions.len());
                *allowed = AllowedKeys::of(permissions);
            }
            Err(index) => {
                self.work.add_sequential(permissions.len() - index);
                permissions.insert(index, granted.clone());
                allowed.add(granted);
            }
        }

        self.hash = self.hash.wrapping_add(hash::of_permission(&role.name, granted));
        self.bump_revision();
        Ok(())
    }

    /// Removes a role's permission for exactly this range. Overlapping permissions are unaffected.
    pub(crate) fn revoke_permission(
        &mut self,
        name: &str,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<()> {
        let RoleEntry { role, allowed } = self.roles.get_mut(name).ok_or(Error::RoleNotFound)?;
        let permissions = &mut role.key_permission;
        let before = permissions.len();
        self.work.add(before);

        let is_revoked =
            |existing: &mut Permission| existing.key == key && existing.range_end == range_end;
        for revoked in permissions.extract_if(.., is_revoked) {
            self.hash = self.hash.wrapping_sub(hash::of_permission(&role.name, &revoked));
        }
        if permissions.len() == before {
            return Err(Error::PermissionNotGranted);
        }

        *allowed = AllowedKeys::of(permissions);
        self.bump_revision();
        Ok(())
    }

    /// Records a change, which invalidates the cached unions.
    fn bump_revision(&mut self) {
        self.revision = Some(self.revision() + 1);

        let unions = std::mem::take(self.unions.get_mut().expect("lock poisoned"));
        self.work.add(1);
        self.work.add_sequential(unions.range_count);
    }

    /// Records that a user's password was just set, which invalidates their earlier tokens.
    fn password_changed(&mut self, name: &str) {
        self.bump_revision();
        self.password_revisions.insert(name.to_string(), self.revision());
    }

    fn insert_user(&mut self, name: &str, user: User) {
        self.hash = self.hash.wrapping_add(hash::of_user(&user));

        let password = Fingerprint::of(&user.password);
        let is_root = user.roles.iter().any(|role| role == ROOT);
        let entry = UserEntry { user, password, is_root };
        if let Some(replaced) = self.users.insert(name.to_string(), entry) {
            self.hash = self.hash.wrapping_sub(hash::of_user(&replaced.user));
        }
    }

    fn insert_role(&mut self, name: &str, role: Role) {
        self.hash = self.hash.wrapping_add(hash::of_role(&role));

        let allowed = AllowedKeys::of(&role.key_permission);
        if let Some(replaced) = self.roles.insert(name.to_string(), RoleEntry { role, allowed }) {
            self.hash = self.hash.wrapping_sub(hash::of_role(&replaced.role));
        }
    }

    // --- etcd's database format ---

    /// Encodes the store as buckets of etcd's database, for checkpoints and backups.
    pub(crate) fn to_stored(&self) -> StoredAuth {
        let mut stored = StoredAuth::default();
        if let Some(enabled) = self.enabled {
            stored.auth.push(StoredItem::new(ENABLED, vec![u8::from(enabled)]));
        }
        if let Some(revision) = self.revision {
            stored.auth.push(StoredItem::new(REVISION, revision.to_be_bytes().to_vec()));
        }

        let mut parts = 0;
        for UserEntry { user, .. } in self.users.values() {
            stored.users.push(StoredItem::new(&user.name, user.encode_to_vec()));
            parts += user.roles.len();
        }
        for RoleEntry { role, .. } in self.roles.values() {
            stored.roles.push(StoredItem::new(&role.name, role.encode_to_vec()));
            parts += role.key_permission.len();
        }

        self.work.add(self.users.len() + self.roles.len());
        self.work.add_sequential(parts);
        stored
    }

    /// The inverse of `to_stored`. Also accepts data written by etcd.
    pub(crate) fn from_stored(
        stored: &StoredAuth,
    ) -> std::result::Result<AuthStore, StoredAuthError> {
        let mut auth = AuthStore::default();
        for item in &stored.auth {
            match &item.key[..] {
                ENABLED => auth.enabled = Some(item.value[..] == [1]),
                REVISION => {
                    let value = item.value[..].try_into().map_err(|_| StoredAuthError::Revision)?;
                    let revision = u64::from_be_bytes(value);
                    if !is_counter(revision) {
                        return Err(StoredAuthError::Revision);
                    }
                    auth.revision = Some(revision);
                }
                _ => {}
            }
        }

        for item in &stored.roles {
            let name = item.name()?;
            let mut role = Role::decode(item.value.clone())
                .map_err(|error| StoredAuthError::Role { name: name.clone(), error })?;
            // etcd sorts by `key` alone, but `grant_permission` searches by the whole range.
            role.key_permission.sort_by(compare_ranges);
            auth.insert_role(&name, role);
        }

        for item in &stored.users {
            let name = item.name()?;
            let user = User::decode(item.value.clone())
                .map_err(|error| StoredAuthError::User { name: name.clone(), error })?;
            auth.password_revisions.insert(name.clone(), auth.revision());
            auth.insert_user(&name, user);
        }
        Ok(auth)
    }
}

impl UserEntry {
    /// Removes a role, and returns its part of the hash. Returns `None` if the user lacks the role.
    fn remove_role(&mut self, role: &str) -> Option<u64> {
        // Data written by etcd may list a role twice.
        let count = self.user.roles.extract_if(.., |existing| existing == role).count();
        if count == 0 {
            return None;
        }

        self.is_root &= role != ROOT;
        Some(hash::of_grant(&self.user, role).wrapping_mul(count as u64))
    }
}

/// The order of the permissions in a role.
fn compare_ranges(left: &Permission, right: &Permission) -> Ordering {
    (&left.key, &left.range_end).cmp(&(&right.key, &right.range_end))
}

fn has_no_password(user: &User) -> bool {
    user.options.is_some_and(|options| options.no_password)
}

/// Whether a permission can be granted on this range.
fn is_valid_range(key: &[u8], range_end: &[u8]) -> bool {
    !key.is_empty() && (range_end.is_empty() || range_end == [0] || key < range_end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::counter::COUNTER_MAX;
    use proptest::prelude::*;

    fn permission(kind: Type, key: &str, range_end: &str) -> Permission {
        Permission {
            perm_type: kind.into(),
            key: Bytes::copy_from_slice(key.as_bytes()),
            range_end: Bytes::copy_from_slice(range_end.as_bytes()),
        }
    }

    /// Users `root` and `ann`; `ann` has the role `reader`, which may read `a` to `c` and write
    /// `b`.
    fn enabled() -> AuthStore {
        let mut auth = AuthStore::default();
        let password = || Bytes::from_static(b"hash");
        auth.add_user(ROOT, password(), None).unwrap();
        assert_eq!(auth.enable(), Err(Error::RootRoleNotExist));
        auth.grant_role(ROOT, ROOT).unwrap();
        auth.add_user("ann", password(), None).unwrap();
        auth.add_role("reader").unwrap();
        auth.grant_permission("reader", Some(&permission(Type::Read, "a", "c"))).unwrap();
        auth.grant_permission("reader", Some(&permission(Type::Write, "b", ""))).unwrap();
        auth.grant_role("ann", "reader").unwrap();
        auth.enable().unwrap();
        auth
    }

    #[test]
    fn users_are_limited_by_roles_and_root_is_unrestricted() {
        let auth = enabled();
        let ann = Identity::user("ann", auth.revision());
        let root = Identity::user(ROOT, auth.revision());
        // As range ends, these select a single key and all following keys.
        let one_key: &[u8] = b"";
        let unbounded: &[u8] = &[0];
        let denied = Err(Error::PermissionDenied);

        assert_eq!(auth.may_read(&ann, b"a", one_key), Ok(()));
        assert_eq!(auth.may_read(&ann, b"a", b"c"), Ok(()));
        assert_eq!(auth.may_read(&ann, b"a", b"d"), denied);
        assert_eq!(auth.may_read(&ann, b"a", unbounded), denied);

        assert_eq!(auth.may_write(&ann, b"b", one_key), Ok(()));
        assert_eq!(auth.may_write(&ann, b"a", one_key), denied);
        assert_eq!(auth.may_write(&ann, b"b", unbounded), denied);
        assert_eq!(auth.check_admin(&ann), denied);

        assert_eq!(auth.may_write(&root, b"a", unbounded), Ok(()));
        assert_eq!(auth.check_admin(&root), Ok(()));
    }

    #[test]
    fn only_the_server_may_read_without_authentication() {
        let auth = enabled();
        let unknown = Identity::user("bob", auth.revision());

        assert_eq!(auth.may_read(&Identity::Server, b"a", b""), Ok(()));
        assert_eq!(auth.may_read(&Identity::Anonymous, b"a", b""), Err(Error::UserEmpty));
        assert_eq!(auth.may_read(&Identity::BadToken, b"a", b""), Err(Error::InvalidAuthToken));
        assert_eq!(auth.may_read(&unknown, b"a", b""), Err(Error::PermissionDenied));
        assert_eq!(auth.check_admin(&unknown), Err(Error::UserNotFound));
    }

    #[test]
    fn revoked_permission_affects_already_authenticated_users() {
        let mut auth = enabled();
        let ann = Identity::user("ann", auth.revision());
        auth.revoke_permission("reader", b"a", b"c").unwrap();

        // A request that was authenticated before the change is stale.
        assert_eq!(auth.may_read(&ann, b"a", b""), Err(Error::AuthOldRevision));
        assert_eq!(auth.check_unchanged(&ann), Err(Error::AuthOldRevision));

        // A long-lived request, such as a watch, is checked against the current permissions.
        assert_eq!(auth.may_read(&ann.long_lived(), b"a", b""), Err(Error::PermissionDenied));
        assert_eq!(auth.may_write(&ann.long_lived(), b"b", b""), Ok(()));
        auth.delete_role("reader").unwrap();
        assert_eq!(auth.may_write(&ann.long_lived(), b"b", b""), Err(Error::PermissionDenied));
    }

    #[test]
    fn token_stays_invalid_when_same_hash_is_set_again() {
        let hash = || Bytes::from_static(b"hash");
        let token = |auth: &AuthStore| {
            let revision = auth.revision();
            let password = auth.fingerprint_of("ann");
            Identity::User(Caller { name: "ann".into(), revision, password })
        };

        for is_deleted in [false, true] {
            let mut auth = enabled();
            let old = token(&auth);
            auth.grant_role("ann", ROOT).unwrap();
            assert_eq!(auth.check_admin(&old), Ok(()), "a new role does not invalidate the token");

            // Set the same hash again, by recreating the user or by changing the password.
            if is_deleted {
                auth.delete_user("ann").unwrap();
                auth.add_user("ann", hash(), None).unwrap();
                auth.grant_role("ann", ROOT).unwrap();
            } else {
                auth.change_password("ann", hash()).unwrap();
            }

            // Only a new token works, both after a reload and without one.
            for auth in [AuthStore::from_stored(&auth.to_stored()).unwrap(), auth] {
                assert_eq!(auth.check_admin(&old), Err(Error::AuthOldRevision));
                assert_eq!(auth.check_authenticated(&old), Err(Error::AuthOldRevision));
                assert_eq!(auth.check_admin(&token(&auth)), Ok(()));
            }
        }
    }

    #[test]
    fn permissions_with_same_start_key_are_distinct() {
        let mut auth = enabled();
        auth.grant_permission("reader", Some(&permission(Type::Read, "b", "c"))).unwrap();
        auth.grant_permission("reader", Some(&permission(Type::Readwrite, "b", "d"))).unwrap();

        // Updating one permission must not affect the other.
        auth.grant_permission("reader", Some(&permission(Type::Read, "b", "d"))).unwrap();
        let ann = Identity::user("ann", auth.revision());
        assert_eq!(auth.may_write(&ann, b"b", b""), Ok(()), "this one was not changed");
        assert_eq!(auth.may_write(&ann, b"b", b"d"), Err(Error::PermissionDenied));
        assert_eq!(auth.may_read(&ann, b"a", b"d"), Ok(()));
    }

    #[test]
    fn root_cannot_be_removed_while_auth_is_enabled() {
        let mut auth = enabled();
        assert_eq!(auth.delete_user(ROOT), Err(Error::InvalidAuthManagement));
        assert_eq!(auth.delete_role(ROOT), Err(Error::InvalidAuthManagement));
        assert_eq!(auth.revoke_role(ROOT, ROOT), Err(Error::InvalidAuthManagement));

        // With authentication disabled, `root` may be deleted, but is needed to enable it again.
        auth.disable();
        assert_eq!(auth.may_read(&Identity::Anonymous, b"a", &[0]), Ok(()));
        assert_eq!(auth.delete_user(ROOT), Ok(()));
        assert_eq!(auth.enable(), Err(Error::RootUserNotExist));
    }

    #[test]
    fn users_can_query_their_own_roles_and_permissions() {
        let auth = enabled();
        let ann = Identity::user("ann", auth.revision());
        assert_eq!(auth.roles_of(&ann, "ann"), Ok(vec!["reader".to_string()]));
        assert_eq!(auth.roles_of(&ann, ROOT), Err(Error::PermissionDenied));
        assert_eq!(auth.permissions_of(&ann, "reader").map(|found| found.len()), Ok(2));
        assert_eq!(auth.permissions_of(&ann, ROOT), Err(Error::PermissionDenied));
    }

    #[test]
    fn etcd_format_round_trips() {
        let auth = enabled();
        let kept = auth.to_stored();
        assert_eq!(AuthStore::from_stored(&kept), Ok(auth));
        assert_eq!(AuthStore::from_stored(&StoredAuth::default()), Ok(AuthStore::default()));
        assert!(AuthStore::default().to_stored().is_empty());
    }

    #[test]
    fn error_names_the_user_that_cannot_be_decoded() {
        let broken = StoredItem { key: Bytes::from_static(b"x"), value: Bytes::from_static(&[7]) };
        let broken = StoredAuth { users: vec![broken], ..StoredAuth::default() };
        assert!(
            AuthStore::from_stored(&broken)
                .is_err_and(|error| error.to_string().starts_with("user x"))
        );
    }

    /// Gives `ann` a role with read permission for each of the adjacent prefixes `x000` to `x099`.
    fn with_many_roles() -> AuthStore {
        let mut auth = enabled();
        for number in 0..100 {
            let name = format!("x{number:03}");
            let granted = permission(Type::Read, &name, &format!("x{:03}", number + 1));
            auth.add_role(&name).unwrap();
            auth.grant_permission(&name, Some(&granted)).unwrap();
            auth.grant_role("ann", &name).unwrap();
        }
        auth
    }

    #[test]
    fn repeated_checks_do_not_visit_every_role() {
        let mut auth = with_many_roles();
        let ann = Identity::user("ann", ANY_REVISION);
        // The first check builds the union of the roles, so the second takes a single lookup.
        assert_eq!(auth.may_read(&ann, b"x000", b"x100"), Ok(()));

        auth.work.take();
        assert_eq!(auth.may_read(&ann, b"x000", b"x100"), Ok(()));
        assert_eq!(auth.work.take(), 1);

        // A change must invalidate the cached union.
        auth.revoke_role("ann", "x050").unwrap();
        assert_eq!(auth.may_read(&ann, b"x000", b"x100"), Err(Error::PermissionDenied));
        assert_eq!(auth.may_read(&ann, b"x000", b"x050"), Ok(()));
        assert_eq!(auth.may_write(&ann, b"x000", b""), Err(Error::PermissionDenied));
    }

    #[test]
    fn state_hash_is_stable() {
        assert_eq!(enabled().state_hash(), 9_886_920_591_822_077_748);
    }

    proptest! {
        #[test]
        fn incremental_updates_match_a_reload(
            steps in prop::collection::vec((0..9, "a|root", "a|b|root", 0..3), 0..60),
        ) {
            let mut auth = AuthStore::default();
            for (kind, name, other, perm_type) in steps {
                let before = (auth.to_stored(), auth.state_hash());
                let bytes = Bytes::from(other.clone());
                let granted = Permission { perm_type, key: bytes.clone(), ..Default::default() };

                let _rejected = match kind {
                    0 => auth.add_user(&name, bytes, None),
                    1 => auth.delete_user(&name),
                    2 => auth.change_password(&name, bytes),
                    3 => auth.grant_role(&name, &other),
                    4 => auth.revoke_role(&name, &other),
                    5 => auth.add_role(&name),
                    6 => auth.delete_role(&other),
                    7 => auth.grant_permission(&name, Some(&granted)),
                    _ => auth.revoke_permission(&name, &bytes, &[]),
                };

                // The hash must equal that of a reload, and change exactly if the contents change.
                prop_assert_eq!(&AuthStore::from_stored(&auth.to_stored()).unwrap(), &auth);
                prop_assert_eq!(auth.to_stored() == before.0, auth.state_hash() == before.1);
            }
        }
    }

    #[test]
    fn rejects_out_of_range_stored_revision() {
        let load = |revision: u64| {
            let item = StoredItem::new(REVISION, revision.to_be_bytes().to_vec());
            let stored = StoredAuth { auth: vec![item], ..StoredAuth::default() };
            AuthStore::from_stored(&stored).map(|auth| auth.revision())
        };

        let highest = COUNTER_MAX.unsigned_abs();
        assert_eq!(load(highest), Ok(highest));
        assert_eq!(load(highest + 1), Err(StoredAuthError::Revision));
        assert_eq!(load(ANY_REVISION), Err(StoredAuthError::Revision));
    }
}
