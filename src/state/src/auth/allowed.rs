//! The key ranges that roles permit, and a cache of their union for users with many roles.

use super::ranges::Ranges;
use detcd_env::Threshold;
use detcd_proto::authpb::Permission;
use detcd_proto::authpb::permission::Type;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The maximum number of ranges in a `UnionCache`. Each takes about 100 bytes.
const CACHED_RANGES_MAX: Threshold = Threshold::new("auth/cached-ranges-max", 1 << 16, 1);

/// A kind of access to keys.
#[derive(Clone, Copy, Debug)]
pub(super) enum Access {
    Read,
    Write,
}

/// The keys that one or more roles may read and write.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct AllowedKeys {
    read: Ranges,
    write: Ranges,
}

impl AllowedKeys {
    pub(super) fn of(permissions: &[Permission]) -> AllowedKeys {
        let mut allowed = AllowedKeys::default();
        for permission in permissions {
            allowed.add(permission);
        }
        allowed
    }

    pub(super) fn add(&mut self, permission: &Permission) {
        let Permission { key, range_end, perm_type } = permission;
        // READWRITE is neither type, so it is added to both.
        if *perm_type != i32::from(Type::Write) {
            self.read.insert(key, range_end);
        }
        if *perm_type != i32::from(Type::Read) {
            self.write.insert(key, range_end);
        }
    }

    pub(super) fn ranges(&self, access: Access) -> &Ranges {
        match access {
            Access::Read => &self.read,
            Access::Write => &self.write,
        }
    }

    fn range_count(&self) -> usize {
        self.read.len() + self.write.len()
    }
}

/// The combined permissions of users, computed on first use and discarded at each change.
///
/// The size is limited because users share roles, so all unions together could be far larger than
/// the auth store. Authorization decisions do not depend on what is cached.
#[derive(Debug, Default)]
pub(super) struct UnionCache {
    by_user: BTreeMap<String, Arc<AllowedKeys>>,
    /// The number of ranges that were merged into the unions.
    pub(super) range_count: usize,
}

impl UnionCache {
    pub(super) fn get(&self, user: &str) -> Option<Arc<AllowedKeys>> {
        self.by_user.get(user).cloned()
    }

    /// Computes and caches the union of a user's roles. Returns `None` if it does not fit.
    pub(super) fn insert(
        &mut self,
        user: &str,
        roles: &[&AllowedKeys],
    ) -> Option<Arc<AllowedKeys>> {
        let range_count: usize = roles.iter().map(|role| role.range_count()).sum();
        if self.range_count + range_count > CACHED_RANGES_MAX.get() {
            return None;
        }
        self.range_count += range_count;

        let mut union = AllowedKeys::default();
        for role in roles {
            union.read.union(role.read.clone());
            union.write.union(role.write.clone());
        }

        let union = Arc::new(union);
        self.by_user.insert(user.to_string(), union.clone());
        Some(union)
    }
}
